package planner_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// tenantEnv has the spread databases shop and wide, whose table s is sharded, and the compact ones
// a, a2, b and b2. The last two have the same home.
func tenantEnv(t *testing.T, shards ...string) plan.Env {
	t.Helper()
	const spread = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
		"tables": {"s": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "r": {"type": "reference"}}}`
	inputs := map[string]vschema.Input{}
	var schemas []*catalog.Database
	for name, home := range map[string]byte{"shop": 0, "wide": 0xa0, "a": 0x10, "a2": 0x50, "b": 0x90, "b2": 0x90} {
		in := vschema.Input{Keyspace: "shop", Shards: shards, Home: []byte{home}}
		if name == "shop" || name == "wide" {
			in.JSON = spread
		}
		inputs[name] = in
		const columns = " (id bigint primary key, v int)"
		shard := catalogtest.Shard(catalogtest.MySQL, name, "t"+columns, "s"+columns, "r"+columns)
		shard.Routines = []*catalog.Routine{function("f", "RETURN p")}
		schemas = append(schemas, catalog.Merge(name, shard))
	}
	cluster, problems := vschema.NewCluster(inputs, "", 1)
	if len(problems) > 0 {
		t.Fatal(problems)
	}
	return plan.Env{VSchema: cluster, Catalog: catalog.New(1, schemas...), Mode: parse.Mode{Version: 90700}}
}

// destination says where a statement goes, in which default database, and with which edits.
func destination(env plan.Env, sql string) string {
	stmt, err := parse.Parse([]byte(sql), env.Mode)
	if err != nil {
		return err.Error()
	}
	slots, _ := parse.Slots([]byte(sql), env.Mode)
	p, err := planner.Build([]byte(sql), slots, stmt, env)
	if err != nil {
		return fmt.Sprint("error ", int(errcode.Force(err).Code()))
	}
	if f := p.Fast; f != nil {
		out := "whole in " + f.Database
		if f.Kind == plan.Pinned {
			out += fmt.Sprintf(" at %x", f.ID)
		}
		if f.Rewrite != nil && p.Class == plan.DDL {
			out += ": " + string(f.Rewrite.Append(nil, []byte(sql), slots))
		}
		return out
	}
	if route, ok := p.Root.(*plan.Route); ok {
		return "each shard in " + route.Database
	}
	if g := plan.AsGather(p.Root); g != nil && p.Class == plan.Read {
		var inputs []string
		for _, table := range g.Tables {
			inputs = append(inputs, table.Input.Database)
		}
		return "gather " + strings.Join(inputs, " ")
	}
	return "steps"
}

func TestStatementsOverDatabases(t *testing.T) {
	env := tenantEnv(t, "-80", "80-")
	for _, c := range [][3]string{
		{"a", "SELECT 1 FROM a2.t AS o JOIN t USING (id)", "whole in a"},
		{"b", "SELECT 1 FROM a2.t AS o JOIN a.t USING (id)", "whole in a2"},
		{"a", "SELECT COUNT(*) FROM t JOIN b.t AS o USING (id)", "gather a b"},
		{"a", "SELECT 1 FROM shop.t AS o JOIN t USING (id)", "whole in a"},
		{"shop", "SELECT 1 FROM a.t AS o JOIN t USING (id)", "whole in shop at 10"},
		{"wide", "SELECT 1 FROM a.t JOIN r USING (id)", "whole in wide at 10"},
		{"a", "SELECT COUNT(*) FROM t JOIN wide.t AS o USING (id)", "gather a wide"},
		{"a", "SELECT COUNT(*) FROM t JOIN shop.s USING (id)", "gather a shop"},
		// Every shard has wide.r, but only one has the table of the subquery.
		{"a", "SELECT COUNT(*) FROM shop.s, wide.r WHERE r.v IN (SELECT v FROM t)", "gather shop wide a"},
		{"shop", "SELECT 1 FROM wide.s AS o JOIN s USING (id)", "each shard in shop"},
		{"shop", "SELECT 1 FROM wide.s AS o JOIN s USING (id) WHERE s.id = 5", "whole in shop"},
		{"shop", "DELETE s FROM wide.s AS o JOIN s USING (id)", "each shard in shop"},
		{"shop", "INSERT INTO s SELECT * FROM wide.s", "each shard in shop"},
		{"a", "INSERT INTO t SELECT * FROM a2.t", "whole in a"},
		{"a", "INSERT INTO t SELECT * FROM b.t", "steps"},
		{"a", "UPDATE t JOIN a2.t AS o USING (id) SET t.v = 1, o.v = 1", "whole in a"},
		{"a", "UPDATE t JOIN b.t AS o USING (id) SET t.v = o.v", "steps"},

		{"a", "SELECT f(id) FROM a2.t", "whole in a"},
		{"a", "SELECT a2.f(id) FROM t", "whole in a"},
		{"a", "SELECT f(id) FROM b.t", "gather b"},
		{"a", "SELECT f(id) FROM shop.s", "gather shop"},
		{"a", "SELECT f(1), a2.f(1)", "whole in a"},
		{"a", "SELECT f(1), b.f(1)", "error 1006"},

		{"a", "CREATE TABLE a2.c AS SELECT * FROM t", "whole in a2: CREATE TABLE a2.c AS SELECT * FROM `a`.t"},
		{"a", "CREATE TABLE a2.c LIKE t", "whole in a2: CREATE TABLE a2.c LIKE `a`.t"},
		{"a", "CREATE TABLE b.c AS SELECT * FROM t", "steps"},
		{"b", "CREATE VIEW b2.w AS SELECT * FROM t", "whole in b2: CREATE VIEW b2.w AS SELECT * FROM `b`.t"},
		{"a", "CREATE VIEW w AS SELECT * FROM a2.t", "error 1804"},
		{"shop", "CREATE VIEW w AS SELECT * FROM a.t", "error 1804"},
		{"b2", "RENAME TABLE t TO b.u", "whole in b2"},
		{"a", "RENAME TABLE t TO b.u", "error 1804"},
		{"b", "CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW DELETE FROM b2.t", "whole in b"},
		{"b", "CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW DELETE FROM shop.t", "error 1804"},
		{"b", "CREATE PROCEDURE p() SELECT a.id FROM t AS a", "whole in b"},

		{"a", "SELECT * FROM information_schema.tables WHERE table_schema = 'b'", "whole in b"},
		{"a", "SELECT * FROM information_schema.tables WHERE table_schema IN ('b', 'b2')", "whole in b"},
		{"a", "SELECT * FROM information_schema.tables", "each shard in a"},
		{"a", "SHOW PROCEDURE STATUS WHERE Db = 'b' AND Name = 'p'", "whole in b"},
		{"b", "SHOW FUNCTION STATUS LIKE 'f'", "each shard in a"},

		{"dropped", "SELECT 1", "whole in "},
		{"dropped", "SHOW STATUS", "whole in "},
		{"dropped", "SELECT * FROM a.t", "whole in a"},
		{"dropped", "SHOW FULL TABLES", "error 1101"},
		{"dropped", "DESCRIBE t", "error 1101"},
		{"dropped", "SELECT f(1)", "error 1101"},
	} {
		env.Database = c[0]
		if got := destination(env, c[1]); got != c[2] {
			t.Errorf("in %s: %s: %q, want %q", c[0], c[1], got, c[2])
		}
	}
}

func TestReshardSeparatesDatabases(t *testing.T) {
	env := tenantEnv(t, "-40", "40-80", "80-")
	if got := destination(env, "SELECT COUNT(*) FROM a.t JOIN a2.t AS o USING (id)"); got != "gather a a2" {
		t.Errorf("got %q", got)
	}
}

// A route that joins two databases has only one of them as its default database.
func TestGatherQualifiesTablesOfOtherDatabases(t *testing.T) {
	env := tenantEnv(t, "-80", "80-")
	env.Database = "a"
	const sql = "SELECT COUNT(*) FROM a2.t AS o LEFT JOIN t ON t.id = o.id JOIN b.t AS x ON x.v > o.v + t.v"
	if got := planIn(t, env, sql).Explain(); !strings.Contains(got, "a2.t AS o LEFT JOIN a.t") {
		t.Errorf("the plan is\n%s", got)
	}
}

func TestSequencesOfOtherDatabases(t *testing.T) {
	env := tenantEnv(t, "-80", "80-")
	env.Mode = parse.Mode{MariaDB: true, Version: 101114}
	for _, c := range [][3]string{
		{"a", "SELECT NEXTVAL(b.ids)", "whole in b"},
		{"", "SELECT NEXT VALUE FOR b.ids", "whole in b"},
		{"shop", "DO SETVAL(b.ids, 5)", "whole in b"},
		{"a", "SELECT NEXTVAL(wide.ids)", "whole in wide at a0"},
		{"a", "SELECT NEXTVAL(a2.ids) FROM t", "whole in a"},
		{"a", "SELECT NEXTVAL(ids) FROM a2.t", "whole in a"},
		{"a", "SELECT NEXTVAL(b.ids) FROM t", "gather a"},
		{"a", "INSERT INTO t VALUES (NEXTVAL(a2.ids), 1)", "whole in a"},
		{"a", "INSERT INTO t VALUES (NEXTVAL(b.ids), 1)", "steps"},
	} {
		env.Database = c[0]
		if got := destination(env, c[1]); got != c[2] {
			t.Errorf("in %q, %s: got %s, want %s", c[0], c[1], got, c[2])
		}
	}
}
