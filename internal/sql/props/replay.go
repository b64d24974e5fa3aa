package props

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// replayedUnsafeReason returns Properties.ReplayUnsafeReason. Only what the shards evaluate counts.
func (e Env) replayedUnsafeReason(s Statement) string {
	if s.Form == ByKey {
		// The query has chosen the rows and computed every other call that is not pure.
		for _, call := range s.KeptCalls {
			if !e.repeatable(call) {
				return "the stored function " + call.Name
			}
		}
		return ""
	}
	if insert, ok := s.Tree.(*parse.InsertStmt); ok && s.Form == StagedRows {
		var evaluated []*parse.FuncCall
		if s.StagesUpsert {
			evaluated = UpsertCalls(insert)
		}
		return e.unsafeConstruct(&parse.InsertStmt{OnDuplicate: insert.OnDuplicate}, false, evaluated)
	}
	return e.ReplayUnsafeReason(s.Tree, s.ExactLimit)
}

// ReplayUnsafeReason names the first construct that could make a verbatim replay of a write on the
// same rows produce a different result. It returns "" if there is none. For exactLimit, see
// Statement. Triggers and column defaults are the subject of Volatility.
func (e Env) ReplayUnsafeReason(stmt parse.Statement, exactLimit bool) string {
	return e.unsafeConstruct(stmt, exactLimit, nil)
}

// unsafeConstruct is ReplayUnsafeReason for a write that has constants in place of some calls.
func (e Env) unsafeConstruct(stmt parse.Statement, exactLimit bool, evaluated []*parse.FuncCall) (reason string) {
	parse.Walk(stmt, func(n parse.Node) bool {
		// Without a total order, a server may choose other rows for LIMIT the next time.
		limited := false
		switch x := n.(type) {
		case *parse.FuncCall:
			if isNondeterministic(x) && !slices.Contains(evaluated, x) {
				reason = cmp.Or(reason, callName(x))
			} else if IsStored(x, e.Mode) && !e.repeatable(x) {
				reason = cmp.Or(reason, "the stored function "+x.Name)
			}
		case *parse.UpdateStmt:
			limited = x.Limit != nil && !exactLimit
		case *parse.DeleteStmt:
			limited = x.Limit != nil && !exactLimit
		case *parse.SelectStmt:
			limited = x.Limit != nil
		}
		if limited {
			reason = cmp.Or(reason, "LIMIT")
		}
		return reason == ""
	})
	return reason
}

// callName names a call in a message.
func callName(f *parse.FuncCall) string {
	if strings.Contains(f.Name, " ") { // NEXT VALUE FOR has no parentheses
		return f.Name + " a sequence"
	}
	return f.Name + "()"
}

func isNondeterministic(f *parse.FuncCall) bool {
	seeded := f.Name == "RAND" && len(f.Args) > 0 // RAND(3) always returns the same sequence
	return Call(f).Is(Nondeterministic) && !seeded
}

// repeatable reports whether a stored function provably depends only on its arguments, the session
// and the statement's timestamp. Its DETERMINISTIC clause proves nothing, as no server checks it.
func (e Env) repeatable(call *parse.FuncCall) bool {
	db, routine := e.function(call)
	if routine == nil || routine.Body == "" {
		return false
	}
	for _, x := range parse.Lexemes([]byte(routine.Body), e.Mode) {
		// A replay runs on another connection.
		varies := Function(x.Word).Is(Nondeterministic | ConnectionID)
		// The analysis does not follow other routines. After a dot may come another database.
		callsCode := x.Word == "CALL" || x.Word == "." || db.Function(x.Name) != nil
		if varies || callsCode || db.Table(x.Name) != nil {
			return false
		}
	}
	return true
}

// hasOrderDependentKeys reports whether a shard numbers the rows of an INSERT ... SELECT in the
// order in which its query returns them. Staged rows arrive as a list of constants instead.
func (e Env) hasOrderDependentKeys(s Statement) bool {
	insert, ok := s.Tree.(*parse.InsertStmt)
	if !ok || insert.Query == nil || s.Form == StagedRows {
		return false
	}
	t := e.insertedTable(s, insert)
	return t == nil || t.View != nil || t.AutoIncrement() != nil
}

// insertedTable returns the definition of the table of an INSERT, or nil if it is unknown.
func (e Env) insertedTable(s Statement, x *parse.InsertStmt) *catalog.Table {
	return e.Catalog.Table(cmp.Or(x.Table.Schema.Name, e.Database, s.Database), x.Table.Name.Name)
}

// keyedTable returns Properties.KeyedTable.
func (e Env) keyedTable(s Statement) *catalog.Table {
	insert, ok := s.Tree.(*parse.InsertStmt)
	if !ok {
		return nil
	}
	t := e.insertedTable(s, insert)
	column := t.AutoIncrement()
	// Only on the way to several shards can the gateway add the column.
	if column == nil || s.SingleShard && !givesColumn(insert, column.Name) {
		return nil
	}
	return t
}

// GivesKeys reports whether an INSERT into t has a value for the AUTO_INCREMENT column in each row,
// so that the server generates none. The insert ID of the response does not show that.
func GivesKeys(t *catalog.Table, sql []byte, mode parse.Mode) bool {
	stmt, _ := parse.Parse(sql, mode)
	insert, ok := stmt.(*parse.InsertStmt)
	if !ok {
		return false
	}
	asksForKey := func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Default, *parse.Variable, parse.Query: // the last two may be NULL
			return true
		case *parse.Literal:
			isZero := strings.Trim(string(x.Range().Text(sql)), `0.'"`) == ""
			return isZero || x.Kind == parse.LitNull
		}
		return false
	}
	givesAll := func() bool {
		names, tuples := valuesOf(t, insert)
		at := indexFold(names, t.AutoIncrement().Name)
		return at >= 0 && len(tuples) > 0 && !slices.ContainsFunc(tuples, func(row []parse.Expr) bool {
			return at >= len(row) || contains(row[at], asksForKey)
		})
	}
	if len(insert.Bulk) == 0 {
		return givesAll()
	}
	// A very long statement is parsed one batch at a time.
	for _, batch := range insert.Bulk {
		insert.Rows, _ = parse.Rows(sql, batch, mode) // after an error, there are none
		if !givesAll() {
			return false
		}
	}
	return true
}

// NondeterministicCalls returns the nondeterministic calls in the rows of an INSERT that can be
// replaced by a precomputed value. Such a call has constant arguments and is evaluated at most
// once.
func NondeterministicCalls(stmt parse.Statement) (calls []*parse.FuncCall) {
	insert, ok := stmt.(*parse.InsertStmt)
	if !ok {
		return nil
	}
	for _, row := range insert.Rows {
		for _, v := range row.Values {
			calls = appendGenerators(calls, v)
		}
	}
	for _, a := range insert.Set {
		calls = appendGenerators(calls, a.Value)
	}
	// With one row, ON DUPLICATE KEY UPDATE runs at most once.
	listsOneRow := len(insert.Rows) == 1 && len(insert.Bulk) == 0
	if listsOneRow || len(insert.Set) > 0 {
		calls = append(calls, UpsertCalls(insert)...)
	}
	return calls
}

// UpsertCalls returns the nondeterministic calls in ON DUPLICATE KEY UPDATE that can be replaced by
// a precomputed value for each row.
func UpsertCalls(insert *parse.InsertStmt) (calls []*parse.FuncCall) {
	for _, a := range insert.OnDuplicate {
		calls = appendGenerators(calls, a.Value)
	}
	return calls
}

// appendGenerators appends the calls in e that any server can evaluate in advance.
func appendGenerators(calls []*parse.FuncCall, e parse.Expr) []*parse.FuncCall {
	parse.Walk(e, func(n parse.Node) bool {
		switch x := n.(type) {
		case parse.Query: // it may evaluate a call once for each of its rows
			return false
		case *parse.FuncCall:
			// A lock or a sequence must be used on the shard itself, and a column exists only
			// there.
			if isNondeterministic(x) && Call(x).Is(Generator) && hasLiteralArgs(x) {
				calls = append(calls, x)
				return false
			}
		}
		return true
	})
	return calls
}

func hasLiteralArgs(f *parse.FuncCall) bool {
	for _, a := range f.Args {
		if _, ok := a.(*parse.Literal); !ok {
			return false
		}
	}
	return true
}

// VariesByServer reports whether stored code, or a routine of k that it names, may give another
// result on each server. k may be nil.
func (e Env) VariesByServer(db *catalog.Database, body string) bool {
	// Code that keeps state, such as a counter in a user variable, depends on what its connection
	// has run before.
	f := finder{mode: e.Mode}
	f.addRoutine(db, &catalog.Routine{Body: body})
	if f.result().Changes() {
		return true
	}
	seen := map[*catalog.Routine]bool{}
	for queue := []string{body}; len(queue) > 0; queue = queue[1:] {
		for _, x := range parse.Lexemes([]byte(queue[0]), e.Mode) {
			isSetting := strings.HasPrefix(x.Word, "@@") // such as @@server_id
			if isSetting || Function(x.Word).Is(Nondeterministic|ConnectionID) {
				return true
			}
			for _, routine := range []*catalog.Routine{db.Function(x.Name), db.Procedure(x.Name)} {
				if routine != nil && !seen[routine] {
					seen[routine] = true
					queue = append(queue, routine.Body)
				}
			}
		}
	}
	return false
}
