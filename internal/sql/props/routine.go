package props

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// CanEvaluateFirst reports whether a query can compute all calls of stored functions in a write
// before any row changes, with the same results and without side effects. src is the write's text.
func (e Env) CanEvaluateFirst(stmt parse.Statement, src []byte) bool {
	return !contains(stmt, func(n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		return ok && IsStored(call, e.Mode) && !e.onlyReads(call, e.changesOf(stmt, src))
	})
}

// changes describes what a write may change.
type changes struct {
	// target is the table of a simple UPDATE, of which only columns change. It may be nil.
	target  *catalog.Table
	columns []string
	// tables has the names of all others.
	tables []string
}

func (e Env) changesOf(stmt parse.Statement, src []byte) (c changes) {
	db := e.Catalog.Database(e.Database)
	f := newVolatilityFinder(db, e.Mode)
	w := writeOf(Body(stmt), Verbatim)
	for _, x := range parse.Lexemes(src, e.Mode) {
		c.tables = append(c.tables, x.Name)
		w.table = x.Name
		f.addWrite(w)
	}
	c.tables = slices.AppendSeq(c.tables, maps.Keys(f.written)) // those of the triggers

	update, isUpdate := Body(stmt).(*parse.UpdateStmt)
	if !isUpdate || len(update.Tables)+len(update.From) != 1 {
		return c
	}
	ref, isTable := update.Tables[0].(*parse.TableRef)
	if !isTable || ref.Table.Schema.Name != "" {
		return c
	}
	t := db.Table(ref.Table.Name.Name)
	if t == nil || t.View != nil {
		return c
	}
	c.target = t
	c.tables = slices.DeleteFunc(c.tables, func(name string) bool { return name == t.Name })
	for _, a := range update.Set {
		c.columns = append(c.columns, a.Column.Name.Name)
	}
	for _, column := range t.Columns {
		if column.Generated != "" || column.OnUpdate != "" || e.TriggerAssignsOn("UPDATE", t, column.Name) {
			c.columns = append(c.columns, column.Name)
		}
	}
	return c
}

// onlyReads reports whether a stored function changes nothing, and reads nothing that its
// statement changes.
func (e Env) onlyReads(call *parse.FuncCall, changed changes) bool {
	db, routine := e.function(call)
	if routine == nil || routine.Body == "" || e.ChangesState(call) {
		return false
	}
	code := tokensOf(routine.Body, routine.SQLMode, e.Mode)
	readsTarget := changed.target != nil &&
		slices.ContainsFunc(code, func(x parse.Lexeme) bool { return db.Table(x.Name) == changed.target })
	for i, x := range code {
		// INSERT() and REPLACE() are string functions.
		writes := isWrite(x) && code.At(i+1).Word != "("
		// The analysis follows neither other routines nor views.
		t := db.Table(x.Name)
		isView := t != nil && t.View != nil
		callsCode := x.Word == "CALL" || db.Function(x.Name) != nil || isView
		if writes || callsCode || e.namesOtherDatabase(db, code, i) {
			return false
		}
		// In SET pos = next_pos(), the function sees the rows that have been changed so far.
		isNamed := func(name string) bool { return strings.EqualFold(name, x.Name) }
		isStar := x.Word == "*" && slices.Contains([]string{"FROM", "INTO", ","}, code.At(i+1).Word)
		readsChangedColumn := isStar || x.Word == "NATURAL" || slices.ContainsFunc(changed.columns, isNamed)
		readsChangedTable := t != nil && slices.ContainsFunc(changed.tables, isNamed)
		if readsTarget && readsChangedColumn || readsChangedTable {
			return false
		}
	}
	return true
}

// namesOtherDatabase reports whether token i may qualify an object of another database than db.
func (e Env) namesOtherDatabase(db *catalog.Database, code parse.Cursor, i int) bool {
	if code.At(i+1).Word != "." || code[i].Name == db.Name {
		return false
	}
	// That database need not be in the catalog, so the position decides: elsewhere, the qualifier
	// is a table or an alias.
	beforeObject := []string{"FROM", "JOIN", "INTO", "UPDATE", "CALL", "INSERT", "REPLACE", "IGNORE"}
	isCall := code.At(i+3).Word == "("
	return isCall || slices.Contains(beforeObject, code.At(i-1).Word) || e.Catalog.Database(code[i].Name) != nil
}

// callSeesTimePass returns Properties.SeesTimePass for a CALL that isRepeatableCall accepts.
func (e Env) callSeesTimePass(call *parse.CallStmt) bool {
	db := e.Catalog.Database(cmp.Or(call.Name.Schema.Name, e.Database))
	return e.maySeeTimePass(db, db.Procedure(call.Name.Name.Name))
}

// isRepeatableCall returns Properties.RepeatableCall, without regard to the clock. effects are
// those of the statement.
func (e Env) isRepeatableCall(s Statement, effects *Effects) bool {
	call, ok := s.Tree.(*parse.CallStmt)
	if !ok {
		return false
	}
	if effects != nil {
		keepsResources := effects.Locks || effects.TempTables
		if keepsResources || effects.Dynamic || len(effects.Settings) > 0 {
			return false
		}
	}
	db := e.Catalog.Database(cmp.Or(call.Name.Schema.Name, e.Database))
	procedure := db.Procedure(call.Name.Name.Name)
	if procedure == nil || len(procedure.Params) != len(call.Args) {
		return false
	}
	for i, param := range procedure.Params {
		// A replay has a constant in the place of a placeholder, which cannot receive a value.
		_, isVariable := call.Args[i].(*parse.Variable)
		if param.Mode != "IN" && !isVariable {
			return false
		}
	}
	// The tables that it writes can add generated keys, defaults and triggers.
	f := newVolatilityFinder(db, e.Mode)
	summary := f.summarize(tokensOf(procedure.Body, procedure.SQLMode, e.Mode))
	f.addNested(summary.writes, "")
	return summary.source == "" && len(f.causes) == 0
}
