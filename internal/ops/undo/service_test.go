package undo

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
)

func TestCheckRevertWindows(t *testing.T) {
	change := func(workflow, database, table string, generation uint32) *migrationv1.SchemaChange {
		return &migrationv1.SchemaChange{
			Workflow: &workflow, Keyspace: new("shop"), DatabaseName: &database, Table: &table, Generation: &generation,
		}
	}
	deletion := &undo.Table{Changes: []*undo.Change{{Before: []byte{0}}}}
	tables := []*table{{database: "shop", name: "item", Table: deletion}}
	harmless := []*migrationv1.SchemaChange{
		change("shop.copying", "", "item", 1), change("shop.lossless", "", "item", 2),
		change("shop.other_table", "", "customer", 2), change("shop.other_database", "crm", "item", 2),
	}
	keeps := func(c *migrationv1.SchemaChange) (bool, []string) { return c.GetWorkflow() != "shop.lossless", nil }
	if err := checkRevertWindows(tables, harmless, keeps); err != nil {
		t.Error(err)
	}
	err := checkRevertWindows(tables, append(harmless, change("shop.switched", "", "item", 2)), keeps)
	if err == nil || !strings.Contains(err.Error(), "complete shop.switched") {
		t.Errorf("got %v", err)
	}
}
