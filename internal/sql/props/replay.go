package props

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func isNondeterministic(f *parse.FuncCall) bool {
	seeded := f.Name == "RAND" && len(f.Args) > 0 // RAND(3) always returns the same sequence
	return Call(f).Is(Nondeterministic) && !seeded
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
	f := finder{mode: e.Mode, env: e}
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
