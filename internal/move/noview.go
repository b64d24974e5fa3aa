package move

import "strings"

// A user can replace a table with a view while a workflow uses it. With SQL SECURITY INVOKER, the
// view and its functions would run with the workflow's privileges, which cover all tenants. Every
// statement of a workflow on a user's table must therefore either have an index hint, which servers
// refuse for a view, or follow HoldTablesSQL in its transaction.

// NoView is an index hint that leaves the choice of indexes for finding rows to the server. It
// follows the name and the alias of a table.
const NoView = " USE INDEX FOR GROUP BY ()"

// HoldTablesSQL returns a statement that fails unless all tables, given as SQL, are base tables.
// Its metadata locks keep them so until the transaction ends. It is for INSERT and DELETE, which
// take no index hint.
func HoldTablesSQL(tables ...string) string {
	// FOR UPDATE takes the metadata lock of a write at once. Upgrading a reader's lock could
	// deadlock with DDL that has started to wait in between.
	const start, end = "(SELECT 1 FROM ", NoView + " LIMIT 0 FOR UPDATE)"
	return "DO " + start + strings.Join(tables, end+", "+start) + end
}
