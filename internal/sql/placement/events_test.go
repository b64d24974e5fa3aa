package placement

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// twoShards returns a database with the sharded table s, and the table m, which is being moved.
func twoShards(t *testing.T) constraint.Schema {
	t.Helper()
	in := vschema.Input{JSON: `{"sharded": true, "vindexes": {"h": {"type": "hash"}},
		"moving": {"m": {"workflow": "shop.m-1"}},
		"tables": {"s": {"column_vindexes": [{"column": "id", "name": "h"}]}}}`, Shards: []string{"-80", "80-"}}
	c, problems := vschema.NewCluster(map[string]vschema.Input{"shop": in}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	return constraint.Schema{VSchema: c, Catalog: catalogtest.New(map[string][]string{"shop": {
		"s (id int primary key)", "u (id int primary key)", "m (id int primary key)", "r (n int)",
		"v (n int) as select count(*) n from u",
	}})}
}

func statementInShop(t *testing.T, sql string) Statement {
	t.Helper()
	tree, err := parse.Parse([]byte(sql), parse.Mode{})
	if err != nil {
		t.Fatal(err)
	}
	return Statement{SQL: []byte(sql), Tree: ddl.Of(tree), Database: "shop"}
}

func TestDDLUnderEvent(t *testing.T) {
	const create = "CREATE TABLE x (id INT PRIMARY KEY) SHARD BY (id)"
	for _, c := range []struct {
		body, sql    string
		isHandedOver bool
	}{
		{"INSERT INTO r SELECT COUNT(*) FROM u", "RENAME TABLE u TO old, s TO u", true},
		{"INSERT INTO r SELECT COUNT(*) FROM u", "RENAME TABLE u TO old", false},
		{"INSERT INTO r SELECT n FROM v", "ALTER VIEW v AS SELECT COUNT(*) n FROM s", true},
		{"INSERT INTO r SELECT n FROM v", "ALTER VIEW v AS SELECT COUNT(*) n FROM m", false},
		{"INSERT INTO r SELECT id FROM w", "CREATE VIEW w AS SELECT * FROM s", true},
		{"DELETE FROM x", create, true},
		{"DELETE FROM s", create, false}, // it is faulty already
		{"CALL p(1)", "CREATE PROCEDURE p(k INT) DELETE FROM s WHERE id = k", true},
		{"DO f(1)", "CREATE FUNCTION f(k INT) RETURNS INT RETURN (SELECT id FROM s WHERE id = k)", true},
	} {
		s := twoShards(t)
		change, err := Plan(s, statementInShop(t, c.sql))
		if err != nil {
			t.Fatal(err)
		}
		events := []*catalog.Routine{{Kind: catalog.Event, Name: "e", Body: c.body}}
		names, err := s.EventsToHandOver(change.After, "shop", events)
		if err != nil || (len(names) > 0) != c.isHandedOver {
			t.Errorf("%s under the event %s: got %v, %v", c.sql, c.body, names, err)
		}
	}
}

func TestCheckNotMoving(t *testing.T) {
	for sql, refused := range map[string]bool{
		"ALTER TABLE m ADD y INT":                             true,
		"CREATE INDEX i ON m (id)":                            true,
		"DROP TABLE u, shop.m":                                true,
		"RENAME TABLE m TO x":                                 true,
		"TRUNCATE m":                                          false,
		"CREATE TABLE IF NOT EXISTS m (id INT)":               false,
		"ALTER TABLE u ADD FOREIGN KEY (id) REFERENCES m(id)": false,
	} {
		err := CheckNotMoving(twoShards(t), statementInShop(t, sql))
		if strings.Contains(fmt.Sprint(err), "workflow cancel shop.m-1") != refused {
			t.Errorf("%s: got %v", sql, err)
		}
	}
}
