package semantics_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// TestBind lists the meaning of each column and aggregate, in source order. A block is named after
// its first table.
func TestBind(t *testing.T) {
	cluster, errs := vschema.NewCluster(map[string]vschema.Input{"k": {JSON: "{}", Shards: []string{"0"}}}, "", 1)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	env := semantics.Env{
		VSchema: cluster, Database: "k",
		Catalog: catalogtest.New(map[string][]string{"k": {"t (id int, a int)", "u (id int, b int)"}}),
	}
	for sql, want := range map[string]string{
		"select t.id as x from t, u order by id":                "t.id ?",
		"select id, a, b, c from t, u":                          "? t.a u.b ?",
		"select id from t right join u using (id)":              "u.id",
		"select 1 from t, u join u v on a":                      "?",
		"select (select id + a from u, (select 1) d) from t":    "u.id t.a",
		"select (select id from temporary_table) from t":        "?",
		"select 1 from t, (select a z) d, lateral (select a) l": "? t.a",
		"select -id as a from t group by a order by a, a + 1":   "t.id t.a alias t.a",
		"select -id as a from t having a > sum(a)":              "t.id alias SUM@t t.a",
		"select (select max(a) + min(a + b) from u) from t":     "MAX@t t.a MIN@u t.a u.b",
		"select 1 from t where (select max(a) from u)":          "MAX@u t.a",
		"with t as (select a as b from t) select a, b from t x": "? x.b t.a",
	} {
		stmt, err := parse.Parse([]byte(sql), env.Mode)
		if err != nil {
			t.Fatal(err)
		}
		bound, err := semantics.Bind([]byte(sql), stmt, env)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		bound.Walk(stmt, func(u *semantics.Unit, n parse.Node) bool {
			c, isColumn := n.(*parse.ColumnRef)
			f, isCall := n.(*parse.FuncCall)
			switch ref := u.Refs[c]; {
			case isCall:
				got = append(got, f.Name+"@"+u.Aggregates[f].Sources[0].Name)
			case ref.Column != nil:
				got = append(got, ref.Column.Source.Name+"."+ref.Column.Name)
			case ref.Output != nil:
				got = append(got, "alias")
			case isColumn:
				got = append(got, "?")
			}
			return true
		})
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, want %s", sql, got, want)
		}
	}
}

// TestFlaggedView binds views for which MySQL lists no columns.
func TestFlaggedView(t *testing.T) {
	const doc = `{"sharded": true, "vindexes": {"h": {"type": "xxhash"}},
		"tables": {"t": {"column_vindexes": [{"column": "id", "name": "h"}]}}}`
	cluster, errs := vschema.NewCluster(map[string]vschema.Input{"k": {JSON: doc, Shards: []string{"-80", "80-"}}}, "",
		1)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	for _, tc := range []struct{ definition, columnList, want string }{
		{"select id as a, twice(id) as b from t", "", "a b"},
		{"select id as a, twice(id) as b from t", "x\x00y", "x y"},
		{"select dropped as a from t", "", "invalid"},
	} {
		known := catalogtest.New(map[string][]string{"k": {"t (id int)", "v (a int)"}})
		view := known.Table("k", "v")
		view.Columns = nil
		view.View = &catalog.View{Definition: tc.definition, Flagged: true, ColumnList: tc.columnList}
		src := []byte("select * from v")
		stmt, err := parse.Parse(src, parse.Mode{})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		bound, err := semantics.Bind(src, stmt, semantics.Env{VSchema: cluster, Database: "k", Catalog: known})
		if e, ok := errcode.Of(err); ok && e.Code() == errcode.InvalidView {
			got = []string{"invalid"}
		} else if err == nil {
			for _, c := range bound.Sources[0].Columns {
				got = append(got, c.Name)
			}
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: %q, %v; want %s", tc.definition, got, err, tc.want)
		}
	}
}
