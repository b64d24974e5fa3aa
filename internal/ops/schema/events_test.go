package schema

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestEventShards(t *testing.T) {
	vschemas, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {
		JSON: `{"sharded": true, "vindexes": {"h": {"type": "hash"}},
			"tables": {"orders": {"column_vindexes": [{"column": "id", "name": "h"}]}}}`,
		Shards: []string{"-80", "80-"},
	}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	withEvents := func(events ...*catalog.Routine) *catalog.Database {
		shard := catalogtest.Shard(catalogtest.MySQL, "shop", "orders (id int primary key)", "log (id int primary key)")
		shard.Routines = events
		return catalog.Merge("shop", shard)
	}
	tick := &catalog.Routine{Kind: catalog.Event, Name: "tick", Body: "DELETE FROM log"}
	sweep := &catalog.Routine{Kind: catalog.Event, Name: "sweep", Body: "DELETE FROM orders"}
	schema, elsewhere := schemaOf(vschemas, withEvents(tick, sweep)), withEvents(sweep)

	const create = "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO "
	for _, c := range []struct {
		statements string
		isRetry    bool
		atHome     []int
		refused    bool
	}{
		{statements: "DROP EVENT sweep; ALTER EVENT Tick DISABLE; DROP EVENT tick", atHome: []int{1, 2}},
		{statements: "CREATE TABLE t (id INT); " + create + "DELETE FROM t; DROP EVENT e", atHome: []int{1, 2}},
		{statements: create + "DELETE FROM log; DROP EVENT e; " + create + "DELETE FROM orders", atHome: []int{0, 1}},
		{statements: "DROP EVENT gone"},
		{statements: "DROP EVENT gone", isRetry: true, atHome: []int{0}},
		{statements: "ALTER EVENT tick DO DELETE FROM orders", refused: true},
		{statements: "ALTER EVENT sweep DO INSERT INTO log VALUES (1)", refused: true},
	} {
		onlyOn, err := eventShards(schema, elsewhere, strings.Split(c.statements, "; "), c.isRetry)
		if got := slices.Sorted(maps.Keys(onlyOn)); !slices.Equal(got, c.atHome) || (err != nil) != c.refused {
			t.Errorf("%s: got %v, %v", c.statements, onlyOn, err)
		}
	}
}
