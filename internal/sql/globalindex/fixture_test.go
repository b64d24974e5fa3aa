package globalindex

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

var testMode = parse.Mode{Version: parse.AnyVersion}

// testVSchema shards most tables by the column s. options is inserted at the top of the document.
func testVSchema(tb testing.TB, options string) *vschema.Cluster {
	tb.Helper()
	c, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {JSON: `{` + options + `"sharded": true,
		"vindexes": {"h": {"type": "hash"}, "x": {"type": "xxhash"},
			"m": {"type": "lookup_unique", "owner": "mail", "params": {"table": "lookup", "from": "a", "to": "k"}}},
		"tables": {
			"t": {"column_vindexes": [{"column": "s", "name": "h"}]},
			"u": {"column_vindexes": [{"column": "s", "name": "h"}]},
			"v": {"column_vindexes": [{"column": "s", "name": "h"}]},
			"other": {"column_vindexes": [{"column": "s", "name": "x"}]},
			"mail": {"column_vindexes": [{"column": "s", "name": "h"}, {"column": "a", "name": "m"}]},
			"visit": {"column_vindexes": [{"column": "a", "name": "m"}]},
			"lookup": {"column_vindexes": [{"column": "a", "name": "h"}]},
			"ref": {"type": "reference"}}}`}}, "", 0)
	if problems != nil {
		tb.Fatal(problems)
	}
	return c
}

func parseDDL(tb testing.TB, sql string) *parse.DDLStmt {
	tb.Helper()
	stmt, err := parse.Parse([]byte(sql), testMode)
	if err != nil {
		tb.Fatalf("%s: %v", sql, err)
	}
	return stmt.(*parse.DDLStmt)
}

// expand replaces the abbreviations of the test cases.
var expand = strings.NewReplacer("$C", "CREATE TABLE", "$G", "COMMENT 'pelorus:global'", "$E", "FOR EACH ROW").Replace

// shardAfter returns the schema that results from statements that "&&" separates.
func shardAfter(tb testing.TB, script string) *catalog.Shard {
	tb.Helper()
	d := ddl.NewDraft(catalog.Merge("shop", catalogtest.Shard(catalogtest.MySQL, "shop")), testMode)
	for sql := range strings.SplitSeq(expand(script), "&&") {
		d.Apply([]byte(sql), parseDDL(tb, sql))
	}
	return &d.Shard
}

func schemaOf(v *vschema.Cluster, shards ...*catalog.Shard) constraint.Schema {
	return constraint.Schema{VSchema: v, Catalog: catalog.New(1, catalog.Merge("shop", shards...)), Mode: testMode}
}

// addTable gives a shard an index table, whose name ends with suffix.
func addTable(shard *catalog.Shard, suffix string, state catalog.IndexState, identities ...catalog.IndexIdentity) {
	t := catalogtest.IndexTable(reserved.IndexTablePrefix+suffix, state, identities...)
	shard.Tables[t.Name] = t
}

// addWanted gives a shard a readable table for each wanted index, named like "t.PRIMARY".
func addWanted(v *vschema.Cluster, shard *catalog.Shard) {
	for _, x := range Compare(schemaOf(v, shard), "shop").Wanted {
		addTable(shard, x.Table.Name+"."+x.Names[0], catalog.Readable, x.Identity)
	}
}

func suffixes(tables []*catalog.IndexTable) string {
	var names []string
	for _, t := range tables {
		names = append(names, strings.TrimPrefix(t.Name, reserved.IndexTablePrefix))
	}
	return strings.Join(names, " ")
}

// indexOn returns the only wanted index of a table t with the given elements.
func indexOn(tb testing.TB, elements string) *Index {
	tb.Helper()
	c := Compare(schemaOf(testVSchema(tb, ""), shardAfter(tb, "$C t ("+elements+", s INT)")), "shop")
	if len(c.Wanted) != 1 {
		tb.Fatalf("%s: wanted %v, refused %v", elements, c.Wanted, c.Refused)
	}
	return c.Wanted[0]
}
