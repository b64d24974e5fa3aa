package props

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// CanEvaluateFirst reports whether a query can compute all calls of stored functions in a write
// before any row changes, with the same results and without side effects. src is the write's text.
func (e Env) CanEvaluateFirst(stmt parse.Statement, src []byte) bool {
	own := parse.Lexemes(src, e.Mode)
	return !contains(stmt, func(n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		return ok && IsStored(call, e.Mode) && !e.onlyReads(call, own)
	})
}

// onlyReads reports whether a stored function changes nothing, and reads no table that the tokens
// of statement name.
func (e Env) onlyReads(call *parse.FuncCall, statement parse.Cursor) bool {
	db, routine := e.function(call)
	if routine == nil || routine.Body == "" || e.ChangesState(call) {
		return false
	}
	code := tokensOf(routine.Body, routine.SQLMode, e.Mode)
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
		isSameTable := func(y parse.Lexeme) bool { return strings.EqualFold(y.Name, x.Name) }
		if t != nil && slices.ContainsFunc(statement, isSameTable) {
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

// callsWriter returns Properties.CallsWriter.
func (e Env) callsWriter(s Statement) bool {
	return contains(s.Tree, func(n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		if !ok || !IsStored(call, e.Mode) {
			return false
		}
		db, routine := e.function(call)
		if routine == nil {
			return false
		}
		summary := newVolatilityFinder(db, e.Mode).summarize(tokensOf(routine.Body, routine.SQLMode, e.Mode))
		return len(summary.writes) > 0
	})
}

// isRepeatableCall returns Properties.RepeatableCall. effects are those of the statement.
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
