package vschema

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

func TestImport(t *testing.T) {
	files := vindex.Options{ReadFile: func(string) ([]byte, error) { return []byte(` {"1": 2}`), nil }}
	doc, err := Import(`{"sharded": true, "foreignKeyMode": 2, "draft": {"a": 1},
		"multiTenantSpec": {"tenantIdColumnType": 265},
		"vindexes": {
			"h": {"type": "hash", "params": {"table": "x"}, "owner": "gone"},
			"m": {"type": "multicol", "params": {"column_count": "2", "x": "y"}},
			"r": {"type": "region_json", "params": {"region_bytes": "1", "region_map": "countries.json"}},
			"s": {"type": "numeric_static_map", "params": {"json_path": "map.json"}}},
		"tables": {
			"ref": {"type": "reference", "columnVindexes": [{"column": "a", "name": "h"}]},
			"t": {"columnVindexes": [{"columns": ["a", "b"], "name": "h", "note": ""}], "autoIncrement": null,
				"source": "x.y", "columnListAuthoritative": true,
				"columns": [{"name": "c", "type": 6165, "size": "20"}, {"name": "d", "type": 7}]}}}`, files)
	if err != nil {
		t.Fatal(err)
	}
	var paths []string
	for _, w := range doc.Warnings {
		path, _, _ := strings.Cut(w, ": ")
		paths = append(paths, path)
	}
	const want = "draft vindexes.h.params.table vindexes.m.params.x tables.t.columnVindexes[0].note " +
		"tables.t.columns[1].type tables.ref.column_vindexes tables.t.source " +
		"tables.t.column_vindexes[0].columns[1:] tables.t.column_list_authoritative vindexes.h.owner"
	if got := strings.Join(paths, " "); got != want {
		t.Errorf("warnings for %s, want %s", got, want)
	}
	if c := doc.Tables["t"].Columns[0]; c.Type != "VARCHAR" || c.Size != 20 || doc.ForeignKeyMode != "unmanaged" {
		t.Errorf("numbers were misread: %s", doc.Encode())
	}
	if again, err := Import(doc.Encode(), vindex.Options{}); err != nil || again.Warnings != nil {
		t.Errorf("the canonical form is not clean: %v, %v", again, err)
	}
	if _, problems := NewCluster(map[string]Input{"ks": {JSON: doc.Encode()}}, "", 0); problems != nil {
		t.Error(problems)
	}
}

func TestDeferrable(t *testing.T) {
	build := func(tables string) (*Cluster, []error) {
		text := `{"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {` + tables + `}}`
		return NewCluster(map[string]Input{"ks": {JSON: text}}, "", 0)
	}
	const table = `"t": {"column_vindexes": [{"column": "a", "name": "h"}]`
	empty, _ := build("")
	working, _ := build(table + "}")
	_, unresolved := build(table + `, "auto_increment": {"column": "a", "sequence": "later.seq"}}`)
	_, invalid := build(`"t": {"source": "main.t"}`)
	if !Deferrable(unresolved[0], empty) || Deferrable(unresolved[0], working) || Deferrable(invalid[0], empty) {
		t.Error("only a new table may refer to a missing sequence")
	}
}

func TestVitessSpellings(t *testing.T) {
	doc, err := Import(strings.ReplaceAll(`{"sharded": true, "foreignKeyMode": "FK_UNMANAGED",
		"vindexes": {"h": {"type": "hash"}, "draft": {"type": "lookup_unique"}},
		"tables": {
			"unit": {"type": "reference", "source": "unit"},
			"rate": {"type": "reference", "source": "'old-db'.rate"},
			"'order'": {"columnVindexes": [{"column": "'key'", "name": "h"}],
				"autoIncrement": {"column": "'key'", "sequence": "'old-db'.'ids'"}}}}`, "'", "`"), vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	c, problems := NewCluster(map[string]Input{
		"ks": {JSON: doc.Encode()}, "old-db": {JSON: `{"tables": {"unit": {}}}`},
	}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	if order := c.Database("ks").Table("order"); order.Primary().Index("key") != 0 || !order.ShardLocal(ForeignKeys) {
		t.Errorf("misread: %s", doc.Encode())
	}
	for _, name := range []string{"unit", "rate"} {
		if source, err := c.FindTable("old-db", "", name); err != nil || len(source.ReferencedBy) != 1 {
			t.Errorf("%s does not know its copy: %v", name, err)
		}
	}
}

func TestShardLocalRoundTrip(t *testing.T) {
	doc, err := Parse(`{"shard_local": ["unique_keys"], "tables": {"t": {"shard_local": ["foreign_keys"]}, "u": {}}}`)
	if err != nil {
		t.Fatal(err)
	}
	again, err := Parse(doc.Encode())
	if err != nil || again.Encode() != doc.Encode() || !again.IsShardLocal("u", UniqueKeys) ||
		!again.IsShardLocal("t", ForeignKeys) || again.IsShardLocal("u", ForeignKeys) {
		t.Errorf("got %s, %v", again.Encode(), err)
	}
}
