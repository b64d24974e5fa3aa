package suggest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const readings = `
20000 reading (sensor int not null, at int not null, micros int not null, primary key (sensor, at, micros))
50 login (id int primary key, reading int)
1000: SELECT * FROM reading WHERE sensor = ? AND at > ?
`

func TestKeyIgnoresOtherTables(t *testing.T) {
	var many strings.Builder
	for i := range maxQueries {
		fmt.Fprintf(&many, "5000: SELECT id AS a%d FROM login\n", i)
	}
	for name, others := range map[string]string{
		"few calls":       "1: SELECT * FROM login WHERE id = ?",
		"many calls":      "100000: SELECT * FROM login WHERE id = ?",
		"beyond rounding": "9000000000000000000: SELECT * FROM login WHERE id = ?",
		"many statements": many.String(),
	} {
		in := input(readings + others)
		in.Sizes["reading"].Distinct["sensor"] = 200
		in.Sizes["reading"].Distinct["at"] = 100
		in.Sizes["reading"].Distinct["micros"] = 20000
		if _, got := suggest(t, in); got != "reading=sensor" {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

func TestUsesOfATable(t *testing.T) {
	for statement, want := range map[string]int{
		"SELECT reading FROM login":                                     1000,
		"SELECT 1 FROM login AS reading":                                1000,
		"WITH reading AS (SELECT id FROM login) SELECT * FROM reading":  1000,
		"CALL p(1)\nprocedure p SELECT reading FROM login WHERE id = k": 1000,
		"WITH reading AS (SELECT * FROM reading) SELECT * FROM reading": 1007,
		"SELECT (SELECT MAX(at) FROM shop.reading) FROM login":          1007,
		"CALL p(1)\nprocedure p SELECT 1 FROM reading WHERE sensor = k": 1007,
	} {
		r, _ := suggest(t, input(readings+"7: "+statement))
		if got := strings.Join(r.Tables[0].Reasons, " "); !strings.Contains(got, fmt.Sprintf("of the %d calls", want)) {
			t.Errorf("%s: got %q, want %d calls", statement, got, want)
		}
	}
}

const tasks = `
10 org (id int primary key)
10 project (id int primary key, org int)
100 task (id int primary key, project int, up int)
100 note (id int primary key, task int)
fk project.org org.id CASCADE
fk task.project project.id CASCADE
fk task.up task.id CASCADE
fk note.task task.id CASCADE
`

// Gateways take over the cascades above a remote key, so those are no obstacle.
func TestCascadesAboveARemoteKey(t *testing.T) {
	in := input(tasks)
	in.Tables = []string{"note"}
	in.Fixed = map[string]string{"task": Unsharded}
	r, got := suggest(t, in)
	if !strings.Contains(got, "note=") {
		t.Errorf("got %v", r.Tables)
	}
	apply(t, in, r)
}

// tangledSchema has n small tables with cascades, cycles and stored code.
func tangledSchema(random func(int) int, n int) string {
	pick := func(list ...string) string { return list[random(len(list))] }
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "100 t%d (id bigint primary key, a bigint, b bigint)\n", i)
	}
	for i := range n {
		for _, column := range []string{"a", "b"}[:random(3)] {
			fmt.Fprintf(&b, "fk t%d.%s t%d.id %s\n", i, column, random(n), pick("CASCADE", "CASCADE", "RESTRICT"))
		}
		body := fmt.Sprintf(pick("DO %d", "DELETE FROM t%d WHERE id = k", "INSERT INTO t%d VALUES (k, k, 1)",
			"UPDATE t%d SET b = 1 WHERE a = k"), random(n))
		switch random(12) {
		case 0, 1, 2:
			fmt.Fprintf(&b, "trigger t%d:%s %s\n", i, pick("DELETE", "UPDATE"), strings.ReplaceAll(body, "k", "OLD.id"))
		case 3, 4:
			fmt.Fprintf(&b, "procedure p%d %s\n", i, body)
		case 5:
			fmt.Fprintf(&b, "event e%d %s\n", i, strings.ReplaceAll(body, "k", "1"))
		case 6, 7: // gateways cannot run this one
			fmt.Fprintf(&b, "event e%d BEGIN XA START 'x'; %s; END\n", i, strings.ReplaceAll(body, "k", "1"))
		}
	}
	return b.String()
}

// TestObstaclesAreThoseOfShardBy moves one table after another, while the others must stay.
func TestObstaclesAreThoseOfShardBy(t *testing.T) {
	const tables = 5
	random := testenv.Rand(t)
	outcomes := map[bool]int{}
	for range 60 {
		script := tangledSchema(random.IntN, tables)
		in := input(script)
		in.NoIndexes = true
		in.Fixed = map[string]string{}
		for i := range tables {
			in.Fixed[fmt.Sprint("t", i)] = Unsharded
		}
		for _, i := range random.Perm(tables) {
			name := fmt.Sprint("t", i)
			key := []string{"id", "id", "a", Reference}[random.IntN(4)]
			sql := strings.Replace("ALTER TABLE "+name+" SHARD BY ("+key+")", "(reference)", "REFERENCE", 1)
			script += sql + "\n"
			in.Fixed[name] = key
			r, _ := suggest(t, in)
			got := r.Tables[i]
			after, err := runDDL(in.Schema, sql)
			if got.Changes != (err == nil) || len(got.Reasons) == 0 {
				t.Fatalf("%sreturns %v, but the proposal is %+v", script, err, got)
			}
			outcomes[got.Changes]++
			if got.Changes {
				in.Schema = after
				continue
			}
			in.Fixed[name] = Unsharded
			for _, reason := range got.Reasons {
				if obstacle, _, _ := strings.Cut(reason, ". Fix: "); !strings.Contains(err.Error(), obstacle) {
					t.Fatalf("%sreturns %v, but the proposal names %s", script, err, obstacle)
				}
			}
		}
	}
	if outcomes[true] < 20 || outcomes[false] < 20 {
		t.Errorf("%d moves were accepted and %d refused, want many of each", outcomes[true], outcomes[false])
	}
}

// TestTablesStayOnlyIfRefused leaves the keys, and the tables that follow, to the search.
func TestTablesStayOnlyIfRefused(t *testing.T) {
	random := testenv.Rand(t).IntN
	for range 30 {
		script := tangledSchema(random, 5)
		in := input(script)
		in.NoIndexes = true
		in.Tables = []string{"t0", "t1", "t2"}
		r, _ := suggest(t, in)
		after := apply(t, in, r).Schema
		for _, table := range r.Tables {
			if table.Changes || !slices.Contains(in.Tables, table.Name) {
				continue
			}
			for _, key := range []string{"id", "a", "b"} {
				if _, err := runDDL(after, "ALTER TABLE "+table.Name+" SHARD BY ("+key+")"); err == nil {
					t.Fatalf("%s%s can be sharded by %s, but stays for %q", script, table.Name, key, table.Reasons)
				}
			}
		}
	}
}

// Gateways run a chain of cascades while its tables are copied, even if it then fits the servers
// again. They must take over the triggers that such a cascade would fire.
func TestTriggerDuringTheCopy(t *testing.T) {
	in := input(`9 a (id bigint primary key)
		9 b (id bigint primary key)
		9 c (id bigint primary key)
		fk b.id a.id CASCADE
		fk c.id b.id CASCADE
		trigger b:DELETE DO 1`)
	in.Tables = []string{"a", "b", "c"}
	r, got := suggest(t, in)
	after := apply(t, in, r).Schema
	if got != "a=id b=id c=id" || !after.Catalog.Table("shop", "b").HasGatewayTriggers() {
		t.Errorf("the proposal %v leaves the trigger to the servers, or a table where it is", r.Tables)
	}
}
