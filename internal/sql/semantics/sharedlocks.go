package semantics

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// AddSharedLocks adds the edits that make each SELECT of a statement lock the rows that it reads,
// as a subquery does on a server in SET, DO and the expressions of stored code. A SELECT with its
// own locking clause keeps that. No clause reaches into a view or a recursive WITH query, so the
// planner locks their tables; see plan.Env.LocksInFunctions. database is the default one.
func AddSharedLocks(edits *parse.Edits, tree parse.Statement, database string, mode parse.Mode) {
	needsParentheses, isRecursive := map[parse.Node]bool{}, map[parse.Node]bool{}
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
		case *parse.SelectStmt:
			clause := SharedLockClause(x, mode)
			if clause == "" || x.Lock != nil || readsOnlySystemTables(x, database) {
				break
			}
			if needsParentheses[x] {
				edits.Insert(x.Start, "(")
				edits.Insert(x.End, clause+")")
			} else {
				edits.Insert(x.End, clause)
			}
		}
		return true
	})
}

// readsOnlySystemTables reports whether FROM has no other tables than those of system schemas. They
// have no row locks, and a server can ask for a privilege to lock them.
func readsOnlySystemTables(x *parse.SelectStmt, database string) bool {
	hasSystemTable, hasOtherTable := false, false
	for _, item := range x.From {
		parse.Walk(item, func(n parse.Node) bool {
			if ref, ok := n.(*parse.TableRef); ok {
				isSystem := IsSystemSchema(cmp.Or(ref.Table.Schema.Name, database))
				hasSystemTable, hasOtherTable = hasSystemTable || isSystem, hasOtherTable || !isSystem
			}
			return true
		})
	}
	return hasSystemTable && !hasOtherTable
}
