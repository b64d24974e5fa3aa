package shardschema

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestOnServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) { testOnServer(t, s.Socket, "d") })
}

// testOnServer runs each kind of DDL. Every way of following it must arrive at the fingerprint of a
// full read, and the server must count it as predicted.
func testOnServer(t *testing.T, socket, database string) {
	ctx := t.Context()
	dial := func(user string) (*client.Conn, Reader) {
		c, err := client.Dial(ctx, client.Config{
			Network: "unix", Addr: socket, User: user, InitSQL: []string{SessionSQL},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c, Reader{DBName: database, Query: func(sql string, row func([]string)) error {
			return c.EachRow(ctx, sql, row)
		}}
	}
	root, agent := dial("root")
	agent.HashesOnly = true
	run := func(statements ...string) {
		t.Helper()
		for _, sql := range statements {
			if _, err := root.Exec(ctx, sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
	}
	fl, _, err := flavor.Detect(root.ServerVersion())
	if err != nil {
		t.Fatal(err)
	}
	// A gateway has fewer privileges than an agent, and must still see the same.
	app := database + "_app"
	privilege, object := fl.RoutineReader()
	run("CREATE DATABASE "+database, "USE "+database, "CREATE USER "+app+"@localhost",
		"GRANT ALL ON "+database+".* TO "+app+"@localhost", "GRANT "+privilege+" ON "+object+" TO "+app+"@localhost")
	_, gateway := dial(app)
	update := func(r Reader, base *Schema, c Changes, target *Summary) *Schema {
		t.Helper()
		s, err := r.Update(base, c, target)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	observe := func() Observation {
		t.Helper()
		o, err := Observe(agent.Query, fl.IsMariaDB())
		if err != nil {
			t.Fatal(err)
		}
		return o
	}

	byNames, bySummary := update(agent, nil, Changes{}, nil), update(gateway, nil, Changes{}, nil)
	byCounters := bySummary
	_, baseline := Baseline{}.Advance(observe(), Counters{})
	for _, sql := range []string{
		"CREATE TABLE parent (a int PRIMARY KEY, b int, c int, UNIQUE z (b), UNIQUE y (c))",
		"CREATE TABLE child (a int, s char(9) DEFAULT 'it''s', FOREIGN KEY (a) REFERENCES parent (a))",
		"CREATE VIEW v AS SELECT s FROM child",
		"CREATE VIEW w AS SELECT s FROM v",
		"ALTER TABLE child MODIFY s char(20)",
		"CREATE INDEX i ON child (s)",
		"RENAME TABLE parent TO mother",
		"CREATE TRIGGER tr BEFORE INSERT ON child FOR EACH ROW SET NEW.s = 'a\\\\b'",
		"DROP TRIGGER tr",
		"CREATE FUNCTION f() RETURNS char(9) DETERMINISTIC RETURN 'it''s'",
		"ALTER FUNCTION f SQL SECURITY INVOKER",
		"DROP FUNCTION f",
		"CREATE TABLE `café` (a int)",
		"CREATE TABLE _pelorus_index_1 (readable int) COMMENT 'one'",
		"ALTER TABLE _pelorus_index_1 COMMENT 'two'",
		"ALTER DATABASE " + database + " CHARACTER SET latin1 COLLATE latin1_bin",
		"DROP VIEW w",
		"DROP TABLE child, mother",
	} {
		before := byNames.Fingerprint
		run(sql)
		want := update(gateway, nil, Changes{}, nil).Fingerprint
		statement := ParseLogged([]byte(sql), database, parse.Mode{MariaDB: fl.IsMariaDB()})
		logged, counted := statement.In(byNames.DBName, byNames), statement.Counted
		byNames = update(agent, byNames, logged, nil)
		bySummary = update(gateway, bySummary, Changes{}, byNames.Summary())
		o := observe()
		if got := o.Finished.Minus(baseline.Finished); got != counted {
			t.Errorf("%s: the server counted %+v, want %+v", sql, got, counted)
		}
		var found Changes
		found, baseline = baseline.Advance(o, Counters{})
		byCounters = update(gateway, byCounters, found, nil)
		got := []uint64{byNames.Fingerprint, bySummary.Fingerprint, byCounters.Fingerprint}
		if want == before || !slices.Equal(got, []uint64{want, want, want}) {
			t.Errorf("%s: the fingerprint went from %x to %x; by names, summary and counters %x", sql, before, want,
				got)
		}
	}

	// A statement that finds a new table names only that one, but must also learn of its index.
	run("CREATE TABLE _pelorus_index_2 (readable int)", "ALTER TABLE _pelorus_index_1 COMMENT 'three'",
		"CREATE TABLE indexed (a int)")
	bySummary = update(gateway, bySummary, Changes{Names: []string{"indexed"}}, nil)
	if missed := update(gateway, nil, Changes{}, nil).Diff(bySummary); !missed.Empty() {
		t.Errorf("reading a new table has missed %+v", missed)
	}

	impossible := []string{
		"", "a\x00b", "caf\xe9", "\U0001F600", strings.Repeat("x", 300), reserved.HelperTablePrefix + "x", "../x",
	}
	if update(gateway, bySummary, Changes{Names: impossible}, nil) != bySummary {
		t.Error("names that no table has changed the schema")
	}
	if rows, err := gateway.RowEstimates([]string{"café", "absent"}); err != nil || len(rows) != 1 {
		t.Errorf("estimates %v, %v", rows, err)
	}

	// In a large schema, a few names must not make the server scan the columns of all tables.
	for i := range 2 * scannedPerLookup {
		run(fmt.Sprintf("CREATE TABLE many%d (a int) ENGINE = MEMORY", i))
	}
	run("DROP VIEW v") // every update reads an invalid view again
	large := update(gateway, nil, Changes{}, nil)
	run("ALTER TABLE many1 ADD b int", "DROP TABLE many2")
	watched := gateway
	watched.Query = func(sql string, row func([]string)) error {
		if strings.Count(sql, "'many") > 1 {
			t.Errorf("a query has a list of names: %s", sql)
		}
		return gateway.Query(sql, row)
	}
	large = update(watched, large, Changes{Names: []string{"many1", "many2"}}, nil)
	if missed := update(gateway, nil, Changes{}, nil).Diff(large); !missed.Empty() {
		t.Errorf("reading one table at a time has missed %+v", missed)
	}
}
