package movement

import (
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// factCreated and factPreexisting, followed by a target shard name, list the tables that the
// workflow created there and those that already existed and were empty. With factExcept before its
// name, such a fact has the other tables of the movement instead.
const factCreated, factPreexisting, factExcept = "created ", "preexisting ", "not "

// maxListedTables is the number of tables times targets up to which the lists are always stored as
// they are. They usually hold all tables or none, so the shorter form does not grow with either.
const maxListedTables = 1000

// mayShortenLists reports whether setTableList may store the tables that are not in a list.
func mayShortenLists(m *reshardv1.Movement) bool {
	// A materialization has one table, and replaces it.
	return len(m.GetTables())*len(m.GetTargets()) > maxListedTables && !move.Materializes(m)
}

// setTableList stores a list of the movement's initial tables as a fact.
func setTableList(w *run.Work, m *reshardv1.Movement, name string, tables []string, shorten bool) error {
	stored, replaced := name, factExcept+name
	if shorten && 2*len(tables) > len(m.GetTables()) {
		stored, replaced = replaced, stored
		tables = move.InitialTables(m, tables)
	}
	if err := w.Set(stored, workflow.Texts(tables)); err != nil {
		return err
	}
	return w.Set(replaced, nil)
}

// tableList returns the list of setTableList, or nil if none was stored.
func tableList(facts workflow.Facts, m *reshardv1.Movement, name string) []string {
	if others, known := facts.Texts(factExcept + name); known {
		return move.InitialTables(m, others)
	}
	tables, _ := facts.Texts(name)
	return tables
}
