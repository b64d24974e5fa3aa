package bootstrap

import (
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

func schemaOf(tables []Table, version int) SidecarSchema {
	e := SidecarSchema{Columns: map[string]map[string]bool{}, Indexes: map[string]map[string]bool{}, Version: version}
	for _, t := range tables {
		e.Columns[t.Name], e.Indexes[t.Name] = map[string]bool{}, map[string]bool{"PRIMARY": true}
		for _, c := range t.Columns {
			e.Columns[t.Name][c.Name] = true
		}
		for _, i := range t.Indexes {
			e.Indexes[t.Name][i.Name] = true
		}
	}
	return e
}

// TestSidecarMatchesMoveTables checks the definitions of the two tables that package move reads
// and writes.
func TestSidecarMatchesMoveTables(t *testing.T) {
	definitions := map[string]string{
		move.StreamTable: move.StreamTableDefinition, move.ConflictTable: move.ConflictTableDefinition,
		move.WritePassTable: move.WritePassTableDefinition,
	}
	for _, table := range SidecarTables() {
		definition, ok := definitions[SidecarDatabase+"."+table.Name]
		if !ok {
			continue
		}
		delete(definitions, SidecarDatabase+"."+table.Name)
		for _, c := range table.Columns {
			if want := c.Name + " " + c.Definition; !strings.Contains(definition, want) {
				t.Errorf("%s: package move defines it as %q, which lacks %q", table.Name, definition, want)
			}
		}
	}
	if len(definitions) > 0 {
		t.Errorf("the sidecar lacks tables: %v", definitions)
	}
}

func TestPlanSidecar(t *testing.T) {
	fresh := PlanSidecar(SidecarTables(), SidecarSchema{}, SidecarVersion)
	if len(fresh) != len(SidecarTables())+2 || !strings.HasPrefix(fresh[0], "CREATE DATABASE") ||
		!strings.HasPrefix(fresh[len(fresh)-1], "REPLACE") {
		t.Fatalf("a fresh server gets the database, each table, and the version last; got %q", fresh)
	}
	if p := PlanSidecar(SidecarTables(), schemaOf(SidecarTables(), SidecarVersion), SidecarVersion); len(p) != 0 {
		t.Fatalf("nothing is missing, but: %q", p)
	}
	if p := PlanSidecar(SidecarTables(), schemaOf(SidecarTables(), SidecarVersion+1), SidecarVersion); len(p) != 0 {
		t.Fatalf("a newer sidecar must be left alone, but: %q", p)
	}
	old := schemaOf(SidecarTables(), SidecarVersion)
	delete(old.Columns["redo"], "conn_id")
	delete(old.Indexes["redo"], "created_at")
	newer := PlanSidecar(SidecarTables(), old, SidecarVersion+1)
	want := []string{
		"ALTER TABLE _pelorus.`redo` ADD COLUMN `conn_id` bigint unsigned NOT NULL DEFAULT 0, ADD KEY `created_at` " +
			"(`created_at`)",
		"REPLACE INTO _pelorus.meta (name, value) VALUES ('version', '" + strconv.Itoa(SidecarVersion+1) + "')",
	}
	if strings.Join(newer, "\n") != strings.Join(want, "\n") {
		t.Fatalf("got %q\nwant %q", newer, want)
	}
}
