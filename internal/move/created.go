package move

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
)

// NameSet returns the set of the given names. A movement can have tens of thousands of tables, so
// code that visits each of them must not search a list.
func NameSet(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}

// InitialTables returns the names on the targets of the tables that a movement has had from its
// start, without those in except.
func InitialTables(m *reshardv1.Movement, except []string) []string {
	excluded := NameSet(slices.Concat(except, m.GetJoinedTables()))
	var out []string
	for _, t := range m.GetTables() {
		if name := cmp.Or(t.GetInto(), t.GetName()); !excluded[name] {
			out = append(out, name)
		}
	}
	return out
}

// CreatedTables returns the tables of a target that get their indexes after the copy.
func CreatedTables(m *reshardv1.Movement, target *reshardv1.MovementEnd) []string {
	if target.GetCreatedAll() {
		return InitialTables(m, target.GetNotCreatedTables())
	}
	return target.GetCreatedTables()
}

// MayHaveCreatedTables reports whether CreatedTables can have a result, without computing it.
func MayHaveCreatedTables(target *reshardv1.MovementEnd) bool {
	return target.GetCreatedAll() || len(target.GetCreatedTables()) > 0
}

// ForgetCreatedTable removes a table from the CreatedTables of a target.
func ForgetCreatedTable(m *reshardv1.Movement, target *reshardv1.MovementEnd, table string) {
	target.CreatedTables = slices.DeleteFunc(target.CreatedTables, func(name string) bool { return name == table })
	excluded := slices.Contains(target.GetNotCreatedTables(), table) || slices.Contains(m.GetJoinedTables(), table)
	if target.GetCreatedAll() && !excluded {
		target.NotCreatedTables = append(target.NotCreatedTables, table)
	}
}

// BuildsIndexes reports whether a pending cleanup keeps the tables, and builds their indexes.
func BuildsIndexes(d *reshardv1.PendingCleanup) bool {
	return len(d.GetIndex()) > 0 || d.GetIndexDatabases()
}
