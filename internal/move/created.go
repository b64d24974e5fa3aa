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

// BuildsIndexes reports whether a pending cleanup keeps the tables, and builds their indexes.
func BuildsIndexes(d *reshardv1.PendingCleanup) bool {
	return len(d.GetIndex()) > 0
}

// DeferredTable is a table that a target may have without its secondary indexes, whose definitions
// are in Spec.Keys.
type DeferredTable struct {
	// Part is the result of Parts that has Spec.
	Part *reshardv1.Movement
	Spec *reshardv1.MovedTable
	// Database and Name locate the table on the target.
	Database, Name string
}

// ID returns the table's TableID.
func (t DeferredTable) ID() string { return TableID(t.Part, t.Spec.GetName()) }

// DeferredTables returns the tables that get their indexes after the copy on a target. parts is
// the result of Parts.
func DeferredTables(parts []*reshardv1.Movement, target *reshardv1.MovementEnd) (out []DeferredTable) {
	for _, part := range parts {
		end := EndOn(part.GetTargets(), target)
		for _, t := range part.GetTables() {
			if end != nil && t.GetKeys() != "" {
				out = append(out, DeferredTable{part, t, end.GetDatabase(), cmp.Or(t.GetInto(), t.GetName())})
			}
		}
	}
	return out
}

// DefersIndexes reports whether a table of one part gets its indexes after the copy.
func DefersIndexes(part *reshardv1.Movement) bool {
	return slices.ContainsFunc(part.GetTables(), func(t *reshardv1.MovedTable) bool { return t.GetKeys() != "" })
}
