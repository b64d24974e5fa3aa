package props

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Nontransactional describes a statement's writes to tables whose engine has no transactions, such
// as MyISAM. Those writes outlast a rollback and a crash, so a replay would apply them twice.
type Nontransactional struct {
	// Table names one such table that the statement may write. It is "" if there is none.
	Table string
	// Only is true if the statement certainly writes no other kind of table.
	Only bool
}

// IsNontransactional is false for a view and for a table whose definition is unknown.
func IsNontransactional(t *catalog.Table) bool {
	return t != nil && t.View == nil && cmp.Or(t.Engine, "InnoDB") != "InnoDB"
}

// nontransactional returns Properties.Nontransactional.
func (e Env) nontransactional(s Statement, uses Uses, indirect []routineIn) (n Nontransactional) {
	finders := map[*catalog.Database]*volatilityFinder{}
	finderOf := func(db *catalog.Database) *volatilityFinder {
		if finders[db] == nil {
			finders[db] = newVolatilityFinder(db, e.Mode)
		}
		return finders[db]
	}
	var routines []*catalog.Routine
	addRoutine := func(db *catalog.Database, routine *catalog.Routine) {
		if routine != nil {
			routines = append(routines, routine)
			f := finderOf(db)
			f.addNested(f.summarize(tokensOf(routine.Body, routine.SQLMode, e.Mode)).writes, "")
		}
	}

	mayWriteOthers := uses&CallsStored != 0 || s.Class != Write || len(indirect) > 0
	if s.Class == Write {
		write, target := writeOf(s.Tree, s.Form), onlyTarget(s.Tree)
		for _, name := range s.Tables {
			db, t := e.table(name)
			_, write.table, _ = strings.Cut(name, ".")
			if target != "" && !strings.EqualFold(write.table, target) {
				continue
			}
			// The analysis does not follow a trigger into another database.
			mayWriteOthers = mayWriteOthers || !IsNontransactional(t) || len(t.Triggers) > 0
			if t != nil {
				finderOf(db).addWrite(write)
			}
		}
	}
	if call, isCall := s.Tree.(*parse.CallStmt); isCall {
		db := e.Catalog.Database(cmp.Or(call.Name.Schema.Name, e.Database))
		addRoutine(db, db.Procedure(call.Name.Name.Name))
	}
	if uses&CallsStored != 0 && s.Tree != nil {
		parse.Walk(s.Tree, func(node parse.Node) bool {
			if call, ok := node.(*parse.FuncCall); ok && IsStored(call, e.Mode) {
				addRoutine(e.function(call))
			}
			return true
		})
	}

	if found := e.nontransactionalIn(finders, routines); len(found) > 0 {
		return Nontransactional{Table: slices.Min(found), Only: !mayWriteOthers}
	}
	for _, r := range indirect {
		addRoutine(r.database, r.routine)
	}
	// The user may have no right to know this table's name.
	if len(indirect) > 0 && len(e.nontransactionalIn(finders, routines)) > 0 {
		return Nontransactional{Table: "of a stored routine"}
	}
	return Nontransactional{}
}

// nontransactionalIn returns the nontransactional tables that the finders' writes and the routines
// may change.
func (e Env) nontransactionalIn(
	finders map[*catalog.Database]*volatilityFinder, routines []*catalog.Routine,
) (found []string) {
	for db, f := range finders {
		for name := range maps.Keys(f.written) {
			t := db.Table(name)
			if IsNontransactional(t) {
				found = append(found, name)
			}
			for _, trigger := range t.Triggers {
				found = append(found, e.nontransactionalElsewhere(db, trigger.Body, trigger.SQLMode)...)
			}
		}
	}
	for _, routine := range routines {
		found = append(found, e.nontransactionalElsewhere(nil, routine.Body, routine.SQLMode)...)
	}
	return found
}

// nontransactionalElsewhere returns the nontransactional tables that stored code names together
// with a database other than own, which may be nil. The code may only read them.
func (e Env) nontransactionalElsewhere(own *catalog.Database, body, sqlMode string) (tables []string) {
	code := tokensOf(body, sqlMode, e.Mode)
	for _, i := range qualifiedObjects(code, e.Mode) {
		db, name := e.Catalog.Database(code[i-2].Name), code[i].Name
		if db != own && IsNontransactional(db.Table(name)) {
			tables = append(tables, name)
		}
	}
	return tables
}

// onlyTarget returns the name of the one table that a write changes itself, or "" if any of its
// tables may be a target.
func onlyTarget(stmt parse.Statement) string {
	var tables []parse.TableExpr
	switch x := stmt.(type) {
	case *parse.InsertStmt:
		return x.Table.Name.Name
	case *parse.UpdateStmt:
		tables = x.Tables
	case *parse.DeleteStmt:
		tables = x.From
	}
	if len(tables) != 1 {
		return ""
	}
	if ref, isTable := tables[0].(*parse.TableRef); isTable {
		return ref.Table.Name.Name
	}
	return ""
}
