package show

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery/discoverytest"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func testShowContext() *showContext {
	shop := []*discovery.Shard{
		{Name: "-80", Term: 3, Primary: &discovery.Endpoint{Alias: "z1-100", Addr: "h:1"}},
		{
			Name: "80-", Term: 4,
			Replicas: []*discovery.Endpoint{{Alias: "z1-201", Addr: "h:2", Type: "rdonly"}},
		},
	}
	main := []*discovery.Shard{
		{Name: "0", Term: 1, Primary: &discovery.Endpoint{Alias: "z1-300", Addr: "h:3"}},
	}
	snap := discoverytest.Snapshot(discoverytest.Keyspace("shop", shop...), discoverytest.Keyspace("main", main...))
	return &showContext{
		Snapshot: snap,
		Database: "shop", Grants: grant.Administrator(),
		Warnings: []backend.Warning{{Level: "Note", Code: 1051, Text: "n"}, {Level: "Error", Code: 1062, Text: "e"}},
		Visible:  func(db string) bool { return db == "shop" },
		Plans:    func() int { return 17 },
		Pools: func() map[string]pool.Stats {
			return map[string]pool.Stats{"h:2": {Open: 2}, "h:1": {Open: 5, Idle: 4, Waiting: 1}}
		},
		Clients: func() []clients.Info {
			return []clients.Info{
				{ID: 1, User: "ann", Host: "h", Command: "Sleep", Time: 90 * time.Second},
				{
					ID: 2, User: "bob", Host: "h", Database: "shop", Command: "Query", Text: strings.Repeat("ä", 101),
					Time: 1500 * time.Millisecond,
				},
			}
		},
	}
}

// formatTextResult formats a result as lines of values separated by "|".
func formatTextResult(t *Result) string {
	lines := []string{strings.Join(t.Names, "|")}
	for _, r := range t.Rows {
		var cells []string
		for _, c := range r {
			if c.Null {
				c.Text = "NULL"
			}
			cells = append(cells, c.Text)
		}
		lines = append(lines, strings.Join(cells, "|"))
	}
	return strings.Join(lines, "\n")
}

func TestLocalShow(t *testing.T) {
	for sql, want := range map[string]string{
		"SHOW DATABASES":          "Database\ninformation_schema\nperformance_schema\nshop",
		"show schemas like 's%'":  "Database (s%)\nshop",
		"SHOW WARNINGS":           "Level|Code|Message\nNote|1051|n\nError|1062|e",
		"SHOW ERRORS":             "Level|Code|Message\nError|1062|e",
		"SHOW COUNT(*) WARNINGS":  "@@session.warning_count\n2",
		"SHOW COUNT(*) ERRORS":    "@@session.error_count\n1",
		"SHOW BINARY LOGS":        "File|Position|Binlog_Do_DB|Binlog_Ignore_DB",
		"SHOW PELORUS  KEYSPACES": "Keyspace|Shards\nshop|2",
		"SHOW PELORUS SHARDS":     "Keyspace|Shard|Term|Primary|Address|Replicas\nshop|-80|3|z1-100|h:1|0\nshop|80-|4|||1",
		"SHOW PELORUS TABLETS":    "Alias|Keyspace|Shard|Type|Address\nz1-100|shop|-80|primary|h:1\nz1-201|shop|80-|rdonly|h:2",
		"SHOW PELORUS PLANS":      "Plans\n17",
		"SHOW PELORUS POOLS":      "Server|Open|Idle|Waiting|Dials|Resets|Waits|Timeouts\nh:1|5|4|1|0|0|0|0\nh:2|2|0|0|0|0|0|0",
		"SHOW PROCESSLIST": processlistHeader +
			"\n1|ann|h|NULL|Sleep|90||NULL\n2|bob|h|shop|Query|1|executing|" + strings.Repeat("ä", 100),
		"SHOW FULL PROCESSLIST": processlistHeader +
			"\n1|ann|h|NULL|Sleep|90||NULL\n2|bob|h|shop|Query|1|executing|" + strings.Repeat("ä", 101),
		"SHOW CREATE TABLE customer": "not known",
		"SHOW VARIABLES":             "not known",
	} {
		stmt, err := parse.Parse([]byte(sql), parse.Mode{})
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		got, st := "not known", stmt.(*parse.ShowStmt)
		if IsLocal(st) {
			got = formatTextResult(localShow(st, testShowContext()))
		}
		if got != want {
			t.Errorf("%s:\n%s\nwant\n%s", sql, got, want)
		}
	}
}

const processlistHeader = "Id|User|Host|db|Command|Time|State|Info"

// recordingSink records the rows it receives.
type recordingSink struct{ rows []string }

func (k *recordingSink) Columns([]wire.Column) error { return nil }

// A raw row would bypass the overrides.
func (k *recordingSink) RawRow([]byte) error { return wire.ErrMalformed }
func (k *recordingSink) Row(values [][]byte) error {
	k.rows = append(k.rows, string(values[0])+"="+string(values[1]))
	return nil
}

func TestShowVariablesSink(t *testing.T) {
	k := &recordingSink{}
	v := &VariablesSink{Sink: k, Version: "9.7.4-pelorus", WaitTimeout: time.Minute}
	for _, row := range [][2]string{
		{"version", "9.7.4"}, {"read_only", "ON"}, {"gtid_executed", "x:1"}, {"wait_timeout", "28800"},
		{"sql_mode", "ANSI"},
	} {
		if err := v.RawRow(wire.AppendTextRow(nil, [][]byte{[]byte(row[0]), []byte(row[1])})); err != nil {
			t.Fatal(err)
		}
	}
	if got, want := strings.Join(k.rows, " "),
		"version=9.7.4-pelorus read_only=OFF gtid_executed= wait_timeout=60 sql_mode=ANSI"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
