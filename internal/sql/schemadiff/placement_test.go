package schemadiff

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestDiffPlaced(t *testing.T) {
	vschemas, problems := vschema.NewCluster(map[string]vschema.Input{"db": {Shards: []string{"-80", "80-"}, JSON: `{
		"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {"t": {
			"column_vindexes": [{"column": "id", "name": "hash"}],
			"foreign_keys": [{"name": "k", "columns": ["v"], "parent_database": "far", "parent_table": "p",
				"parent_columns": ["id"]}]}}}`}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	current := catalog.Merge("db", catalogtest.Shard(catalogtest.MySQL, "db", "t (id int, v int)"))
	s := constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, current), Mode: constraint.ModeOf(current)}
	const (
		key   = ", CONSTRAINT k FOREIGN KEY (v) REFERENCES far.p (id)"
		table = "CREATE TABLE t (id int, v int" + key + ")"
	)
	for file, want := range map[string]string{
		table:                                            "",
		table + " SHARD BY (ID)":                         "",
		table + " SHARD BY (id) USING hash":              "",
		table + " SHARD BY (id) USING xxhash":            "ALTER TABLE t SHARD BY (id) USING xxhash",
		table + " /*!999999 SHARD BY (v) */;":            "ALTER TABLE t SHARD BY (v)",
		table + "; ALTER TABLE t SHARD BY NONE":          "ALTER TABLE t SHARD BY NONE",
		"CREATE TABLE t (id int, v int)":                 "ALTER TABLE t DROP FOREIGN KEY k",
		"CREATE TABLE t (v int" + key + ") SHARD BY (v)": "ALTER TABLE t SHARD BY (v); ALTER TABLE t DROP COLUMN id",
		"CREATE TABLE t (id int, v int, w int" + key + ") SHARD BY (w)": "ALTER TABLE t ADD COLUMN w int; " +
			"ALTER TABLE t SHARD BY (w)",
		table +
			"; CREATE TABLE n (a int) SHARD BY REFERENCE": "CREATE TABLE n ( a int ) /*!999999 SHARD BY REFERENCE */",
	} {
		statements, err := ParseFile(file, s.Mode, "db")
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		// The statements stand in for their definitions in a scratch database.
		var to Schema
		for _, st := range statements {
			if strings.Contains(st.SQL, "SHARD") || strings.Contains(st.SQL, " far.") {
				t.Errorf("a server would refuse %s", st.SQL)
			}
			if words := strings.Fields(st.SQL); words[0] == "CREATE" {
				to.Objects = append(to.Objects, Object{Kind: Table, Name: words[2], Create: st.SQL})
			}
		}
		changes, err := DiffPlaced(s, "db", oneTable("CREATE TABLE `t` (\n  id int,\n  v int\n)"), to, file, s.Mode)
		var got []string
		for _, c := range changes {
			got = append(got, strings.Join(strings.Fields(strings.ReplaceAll(c.SQL, "`", "")), " "))
		}
		if err != nil || strings.Join(got, "; ") != want {
			t.Errorf("%s: got %q, %v, want %q", file, got, err, want)
		}
	}
}
