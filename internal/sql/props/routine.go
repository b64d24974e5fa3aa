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
	if !ok || e.ReplayUnsafeReason(call, false) != "" {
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
	if !e.hasRepeatableBody(db, procedure, map[*catalog.Routine]bool{}) {
		return false
	}
	// The tables that it writes can add generated keys, defaults and triggers.
	f := newVolatilityFinder(db, e.Mode)
	summary := f.summarize(tokensOf(procedure.Body, procedure.SQLMode, e.Mode))
	f.addNested(summary.writes, "")
	return summary.source == "" && len(f.causes) == 0
}

// hasRepeatableBody reports whether a routine, and those that it calls, depend only on their
// arguments, the session, the clock and rows that they lock.
func (e Env) hasRepeatableBody(db *catalog.Database, r *catalog.Routine, seen map[*catalog.Routine]bool) bool {
	if r == nil || seen[r] {
		return true
	}
	seen[r] = true
	// A LIMIT or a cursor depends on the order of rows, and a handler on errors such as a timeout.
	// The others end the transaction, or may.
	unsafeWords := []string{
		"LIMIT", "CURSOR", "HANDLER", "COMMIT", "ROLLBACK", "TRANSACTION", "CREATE", "ALTER", "DROP", "RENAME",
		"TRUNCATE", "ANALYZE", "OPTIMIZE", "REPAIR", "FLUSH", "GRANT", "REVOKE",
	}
	code := tokensOf(r.Body, r.SQLMode, e.Mode)
	for i, x := range code {
		varies := Function(x.Word).Is(Nondeterministic | ConnectionID | ClientUser | Account)
		if varies || slices.Contains(unsafeWords, x.Word) || e.namesOtherDatabase(db, code, i) {
			return false
		}
		if x.Word == "SELECT" && usesUnlockedRows(code, i) {
			return false
		}
		if !e.hasRepeatableBody(db, db.Function(x.Name), seen) || !e.hasRepeatableBody(db, db.Procedure(x.Name), seen) {
			return false
		}
	}
	return r.Body != ""
}

// usesUnlockedRows reports whether the SELECT at token i may pass rows to the code that other
// transactions can change before a replay.
func usesUnlockedRows(code parse.Cursor, i int) bool {
	// The query ends with its statement, or with the parenthesis around it.
	end := i
	for depth := 0; end < len(code) && code[end].Word != ";" && depth >= 0; end++ {
		switch code[end].Word {
		case "(":
			depth++
		case ")":
			depth--
		}
	}
	query := code[i:end]
	if !query.Has("FROM") || query.Has("UPDATE", "SHARE") { // FOR UPDATE, FOR SHARE or IN SHARE MODE
		return false
	}
	// A write locks the rows of its queries. Its verb comes after the last word of control flow.
	start := i
	for start > 0 && !code[start-1:].Is(";", "BEGIN", "THEN", "ELSE", "DO", "LOOP", "REPEAT") {
		start--
	}
	inWrite := isWrite(code[start])
	goesToClient := start == i && !query.Has("INTO")
	return !inWrite && !goesToClient
}
