package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Reach describes the tables that a server may use through views and stored code. Code has no
// syntax tree, so the list can have tables that it never uses.
type Reach struct {
	Tables []ReachedTable
	// Qualifiers has the other databases that the code names. Some may be missing from the catalog.
	Qualifiers []string
	// IsIncomplete is true if the code may also use any other table of its server.
	IsIncomplete bool
}

// ReachedTable is a table or view that code may read, and also write if MayWrite is true.
type ReachedTable struct {
	Database, Name string
	MayWrite       bool
}

// ReachOfTable follows the definition of a view and, for a write, the triggers that servers fire.
func (e Env) ReachOfTable(db *catalog.Database, t *catalog.Table, write bool) Reach {
	return e.reach(func(f *finder) { f.addTable(db, t, write) })
}

// ReachOfRoutine follows the body of a function or procedure.
func (e Env) ReachOfRoutine(db *catalog.Database, r *catalog.Routine) Reach {
	reach := e.reach(func(f *finder) { f.addRoutine(db, r) })
	reach.IsIncomplete = reach.IsIncomplete || r.Drift != nil
	return reach
}

func (e Env) reach(start func(*finder)) (r Reach) {
	f := &finder{mode: e.Mode, env: e}
	var seen visited
	f.onTable = func(db *catalog.Database, t *catalog.Table, write bool) {
		// The catalog has only one of the definitions that the shards have.
		hasUnknownQuery := t.View != nil && (t.View.Definition == "" || t.Drift != nil)
		r.IsIncomplete = r.IsIncomplete || hasUnknownQuery
		reached := ReachedTable{db.Name, t.Name, write}
		if isInCode := f.depth+f.views > 0; isInCode && seen.add(reached) {
			r.Tables = append(r.Tables, reached)
		}
	}
	f.onBody = func(db *catalog.Database, code parse.Cursor, sqlMode string) {
		// A finder sees neither the calls of a package's routines, nor those without CALL in
		// MariaDB's Oracle mode.
		hidesCalls := strings.Contains(sqlMode, "ORACLE") || seen.add(db) && hasPackages(db)
		r.IsIncomplete = r.IsIncomplete || hidesCalls || hasLastingDDL(code)
	}
	start(f)
	r.IsIncomplete = r.IsIncomplete || f.effects.Dynamic
	for name := range f.elsewhere {
		r.Qualifiers = append(r.Qualifiers, name.Database)
	}
	slices.Sort(r.Qualifiers)
	r.Qualifiers = slices.Compact(r.Qualifiers)
	return r
}

func hasPackages(db *catalog.Database) bool {
	isPackage := func(r *catalog.Routine) bool { return strings.HasPrefix(r.Kind, "PACKAGE") }
	return slices.ContainsFunc(db.Routines(), isPackage)
}

// hasLastingDDL reports whether code may change a permanent object, after which the catalog no
// longer says what a name denotes.
func hasLastingDDL(code parse.Cursor) bool {
	for i := range code {
		next := code.At(i + 1).Word
		isTemporary := next == "TEMPORARY" || code[i:].Starts("CREATE", "OR", "REPLACE", "TEMPORARY")
		isFunction := next == "(" // TRUNCATE(x, 2)
		if code[i:].Is("CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE") && !isTemporary && !isFunction {
			return true
		}
	}
	return false
}
