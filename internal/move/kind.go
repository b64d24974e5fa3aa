package move

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
)

// The kinds of movement. Only the targets of a reshard do not serve. The other kinds therefore
// block writes by table, and each of their sources streams to all targets.
const (
	KindReshard     = reshardv1.MovementKind_MOVEMENT_KIND_RESHARD
	KindTables      = reshardv1.MovementKind_MOVEMENT_KIND_TABLES
	KindMaterialize = reshardv1.MovementKind_MOVEMENT_KIND_MATERIALIZE
	KindPlacement   = reshardv1.MovementKind_MOVEMENT_KIND_PLACEMENT
	KindDatabase    = reshardv1.MovementKind_MOVEMENT_KIND_DATABASE
	KindImport      = reshardv1.MovementKind_MOVEMENT_KIND_IMPORT
)

// KindOf returns the kind of a movement. A record need not state a kind that its ends and tables
// imply.
func KindOf(m *reshardv1.Movement) reshardv1.MovementKind {
	// Only the first table counts, because a materialization has one and a reshard thousands.
	isRenamed := len(m.GetTables()) > 0 && m.GetTables()[0].GetInto() != ""
	switch {
	case m.GetKind() != reshardv1.MovementKind_MOVEMENT_KIND_UNSPECIFIED:
		return m.GetKind()
	case isRenamed:
		return KindMaterialize
	case AcrossDatabases(m):
		return KindTables
	}
	return KindReshard
}

// Reshards reports whether a movement moves whole shards to others that do not serve.
func Reshards(m *reshardv1.Movement) bool { return KindOf(m) == KindReshard }

// Imports reports whether a movement is between an external server and a keyspace, in either
// direction. It is false for the parts of its further databases.
func Imports(m *reshardv1.Movement) bool { return KindOf(m) == KindImport }

// IsReverse reports whether the streams flow back to the workflow's original sources.
func IsReverse(m *reshardv1.Movement) bool { return m.GetGeneration()%2 == 0 }

// Materializes reports whether a movement feeds the staging table of a materialized query.
func Materializes(m *reshardv1.Movement) bool { return KindOf(m) == KindMaterialize }

// MovesObjects reports whether views, routines, triggers and events move with the tables. A
// materialization and a change of placement copy only rows.
func MovesObjects(m *reshardv1.Movement) bool { return !Materializes(m) && KindOf(m) != KindPlacement }

// DatabaseOf returns the name by which clients know the database of a source or target.
func DatabaseOf(e *reshardv1.MovementEnd) string {
	return cmp.Or(e.GetLogicalDatabase(), e.GetKeyspace())
}

// SourceDatabase returns DatabaseOf the sources, of which m must have one.
func SourceDatabase(m *reshardv1.Movement) string { return DatabaseOf(m.GetSources()[0]) }

// TargetDatabase returns DatabaseOf the targets, of which m must have one.
func TargetDatabase(m *reshardv1.Movement) string { return DatabaseOf(m.GetTargets()[0]) }

func hasEnds(m *reshardv1.Movement) bool { return len(m.GetSources()) > 0 && len(m.GetTargets()) > 0 }

// AcrossDatabases reports whether the rows move into another database.
func AcrossDatabases(m *reshardv1.Movement) bool {
	return hasEnds(m) && SourceDatabase(m) != TargetDatabase(m)
}

// AcrossKeyspaces reports whether the rows move into another keyspace.
func AcrossKeyspaces(m *reshardv1.Movement) bool {
	return hasEnds(m) && m.GetSources()[0].GetKeyspace() != m.GetTargets()[0].GetKeyspace()
}

// UsesDatabase reports whether a movement reads or writes a database.
func UsesDatabase(m *reshardv1.Movement, database string) bool {
	isEnd := func(e *reshardv1.MovementEnd) bool { return DatabaseOf(e) == database }
	return slices.ContainsFunc(m.GetSources(), isEnd) ||
		slices.ContainsFunc(m.GetTargets(), isEnd) ||
		FindDatabase(m, database) != nil
}

// WritesToSource reports whether a shard is both a source and a target of a movement.
func WritesToSource(m *reshardv1.Movement) bool {
	if Reshards(m) {
		return false
	}
	return commonShard(&reshardv1.Movement{Sources: m.GetSources()},
		&reshardv1.Movement{Targets: m.GetTargets()}) != nil
}

// IsHiddenFromFeeds reports whether change feeds omit the rows that a movement writes. They are
// copies within one database, under the names that its feed reports.
func IsHiddenFromFeeds(m *reshardv1.Movement) bool { return KindOf(m) == KindDatabase }

// KeepsSchema reports whether clients see the same tables before and after a movement. A merged
// binlog omits the DDL of such a movement.
func KeepsSchema(m *reshardv1.Movement) bool {
	kind := KindOf(m)
	return kind == KindReshard || kind == KindPlacement || kind == KindDatabase
}

// FillsLoggedTables reports whether a merged binlog shows the tables on the targets as the streams
// fill them, while clients read those on the sources under the same names.
func FillsLoggedTables(m *reshardv1.Movement) bool { return KindOf(m) == KindTables || Imports(m) }
