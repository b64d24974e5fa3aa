package ddldriver

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestPlaceEvent(t *testing.T) {
	vschemas, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {
		JSON: `{"sharded": true, "vindexes": {"h": {"type": "hash"}},
			"tables": {"orders": {"column_vindexes": [{"column": "id", "name": "h"}]}}}`,
		Shards: []string{"-80", "80-"},
	}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	shard := catalogtest.Shard(catalogtest.MySQL, "shop", "orders (id int primary key)", "log (id int primary key)")
	schema := constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, catalog.Merge("shop", shard))}
	nowhere := map[string][]string{"-80": nil, "80-": nil}
	onHome := map[string][]string{"-80": {"1"}, "80-": nil}
	everywhere := map[string][]string{"-80": {"1"}, "80-": {"1"}}

	const create = "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO "
	for _, c := range []struct {
		sql                               string
		found                             map[string][]string
		isFirst, isRetry, atHome, refused bool
	}{
		{sql: "DROP EVENT e", found: everywhere},
		{sql: "DROP EVENT e", found: onHome, atHome: true},
		{sql: "DROP EVENT e", found: nowhere, atHome: true},
		{sql: "DROP EVENT e", found: nowhere, isRetry: true, atHome: true},
		{sql: "DROP EVENT e", found: nowhere, isFirst: true},
		{sql: create + "DELETE FROM log", found: nowhere, isFirst: true, atHome: true},
		{sql: "ALTER EVENT e DISABLE", found: onHome, atHome: true},
		{sql: create + "DELETE FROM log", found: nowhere, atHome: true},
		{sql: create + "DELETE FROM orders", found: nowhere},
		{sql: create + "DELETE FROM orders", found: onHome, atHome: true},
		{sql: create + "DELETE FROM orders", found: onHome, isRetry: true},
		{sql: "ALTER EVENT e DO DELETE FROM orders", found: onHome, refused: true},
		{sql: "ALTER EVENT e DO INSERT INTO log VALUES (1)", found: everywhere, refused: true},
	} {
		tree, err := parse.Parse([]byte(c.sql), schema.Mode)
		if err != nil {
			t.Fatal(err)
		}
		atHome, err := PlaceEvent(schema, Event{
			SQL: []byte(c.sql), Tree: ddl.Of(tree), Database: "shop", Found: c.found,
			MayBeRepeated: c.isFirst, IsRetry: c.isRetry,
		})
		if atHome != c.atHome || (err != nil) != c.refused {
			t.Errorf("%+v: got %t, %v", c, atHome, err)
		}
	}
}
