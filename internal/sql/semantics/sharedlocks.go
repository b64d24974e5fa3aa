package semantics

import (
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// AddSharedLocks adds the edits that make each SELECT of a statement lock the rows that it reads,
// as a subquery does on a server in SET, DO and the expressions of stored code. A SELECT with its
// own locking clause keeps that. No clause reaches into a view or a recursive WITH query, so the
// planner locks their tables; see plan.Env.LocksInFunctions. database is the default one.
func AddSharedLocks(edits *parse.Edits, tree parse.Statement, database string, mode parse.Mode) {
	needsParentheses, isRecursive := map[parse.Node]bool{}, map[parse.Node]bool{}
	isWithQuery := map[string]bool{} // by name
	parse.Walk(tree, func(n parse.Node) bool {
		if q, ok := n.(parse.Query); ok && ClausesOf(q).With != nil {
			for _, cte := range ClausesOf(q).With.CTEs {
				isWithQuery[strings.ToLower(cte.Name.Name)] = true
			}
		}
		return true
	})
	isSystem := func(t parse.TableName) bool {
		mayBeWithQuery := t.Schema.Name == "" && isWithQuery[strings.ToLower(t.Name.Name)]
		return !mayBeWithQuery && IsSystemSchema(cmp.Or(t.Schema.Name, database))
	}
	parse.Walk(tree, func(n parse.Node) bool {
		// A recursive WITH query allows no parentheses around its parts.
		if isRecursive[n] {
			return false
		}
		if with := WithOf(n); with != nil && with.Recursive {
			for _, cte := range with.CTEs {
				isRecursive[cte.Query] = true
			}
		}
		switch x := n.(type) {
		case *parse.SetOpStmt:
			needsParentheses[x.Left], needsParentheses[x.Right] = true, true
		case parse.Query:
			clause, span := MissingSharedLock(x, mode), x.Range()
			if clause == "" || readsOnlySystemTables(x, isSystem) {
				break
			}
			if needsParentheses[x] {
				edits.Insert(span.Start, "(")
				clause += ")"
			}
			edits.Insert(span.End, clause)
		}
		// A WITH query is walked as a part of the statement that has it.
		return true
	})
}

// MissingSharedLock returns the clause, with a leading space, that makes a SELECT or TABLE lock the
// rows of its own tables in shared mode. It returns "" if q has a locking clause or no such table.
func MissingSharedLock(q parse.Query, mode parse.Mode) string {
	if ClausesOf(q).Lock != nil {
		return ""
	}
	switch x := q.(type) {
	case *parse.SelectStmt:
		return sharedLockClause(x, mode)
	case *parse.TableStmt:
		return " LOCK IN SHARE MODE"
	}
	return ""
}

// readsOnlySystemTables reports whether a SELECT or TABLE has no other tables than those of system
// schemas. They have no row locks, and a server can ask for a privilege to lock them.
func readsOnlySystemTables(q parse.Query, isSystem func(parse.TableName) bool) bool {
	if x, ok := q.(*parse.TableStmt); ok {
		return isSystem(x.Table)
	}
	hasSystemTable, hasOtherTable := false, false
	for _, item := range q.(*parse.SelectStmt).From {
		parse.Walk(item, func(n parse.Node) bool {
			if ref, ok := n.(*parse.TableRef); ok {
				hasSystemTable = hasSystemTable || isSystem(ref.Table)
				hasOtherTable = hasOtherTable || !isSystem(ref.Table)
			}
			return true
		})
	}
	return hasSystemTable && !hasOtherTable
}
