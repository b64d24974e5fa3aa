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
	_, invalid := build(`"t": {}`)
	if !Deferrable(unresolved[0], empty) || Deferrable(unresolved[0], working) || Deferrable(invalid[0], empty) {
		t.Error("only a new table may refer to a missing sequence")
	}
}
