package undo

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
)

func TestRevertNotes(t *testing.T) {
	change := func(workflow, database, table string, generation uint32) *migrationv1.SchemaChange {
		return &migrationv1.SchemaChange{
			Workflow: &workflow, Keyspace: new("shop"), DatabaseName: &database, Table: &table, Generation: &generation,
		}
	}
	notes := revertNotes([]*table{{database: "shop", name: "item"}}, []*migrationv1.SchemaChange{
		change("shop.copying", "", "item", 1), change("shop.switched", "", "item", 2),
		change("shop.other_table", "", "customer", 2), change("shop.other_database", "crm", "item", 2),
	})
	if len(notes) != 1 || !strings.Contains(notes[0], "shop.switched") {
		t.Errorf("got %q", notes)
	}
}
