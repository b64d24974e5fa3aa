package movetables

import (
	"maps"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestRemoveEntries(t *testing.T) {
	doc, err := vschema.Parse(`{"sharded": true, "vindexes": {"hash": {"type": "xxhash"},
		"own": {"type": "lookup", "owner": "moved"}, "shared": {"type": "lookup", "owner": "moved"}}, "tables": {
		"moved": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "a", "name": "own"},
			{"column": "b", "name": "shared"}]},
		"stays": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "b", "name": "shared"}]}}}`)
	if err != nil {
		t.Fatal(err)
	}
	if removeEntries(doc, []string{"undeclared"}) {
		t.Error("a table without an entry changed the vschema")
	}
	if !removeEntries(doc, []string{"moved"}) || len(doc.Tables) != 1 {
		t.Errorf("the tables are %v", doc.Tables)
	}
	names := slices.Sorted(maps.Keys(doc.Vindexes))
	if !slices.Equal(names, []string{"hash", "shared"}) || doc.Vindexes["shared"].Owner != "" {
		t.Errorf("the vindexes are %v", doc.Vindexes)
	}
}
