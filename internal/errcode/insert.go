package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Inserts and unique keys across shards.
const (
	KeyWaitTimeout        Code = 1651 // key
	InsertUnknownColumn   Code = 1653 // column
	InsertAmbiguousColumn Code = 1654 // column
	InsertReadsTarget     Code = 1655 // table
	NotInsertable         Code = 1656 // view
)

func insertErrors() []Info {
	return []Info{
		{Code: KeyWaitTimeout, Errno: errno.LockWaitTimeout, RPC: DeadlineExceeded,
			Text: "Lock wait timeout exceeded for a value of key %s; try restarting transaction",
			Args: []string{"key"},
			Cause: "Another transaction writes the same unique value on another shard, and did not end within " +
				"innodb_lock_wait_timeout.",
			Hint: "Retry the statement."},
		{Code: InsertUnknownColumn, Errno: errno.BadField, RPC: InvalidArgument,
			Text: "Unknown column '%s' in 'field list'", Args: []string{"column"},
			Cause: "The target of an INSERT lacks a column that the statement or the vschema names.",
			Hint:  "Correct the name."},
		{Code: InsertAmbiguousColumn, Errno: errno.AmbiguousName, RPC: InvalidArgument,
			Text: "Column '%s' in field list is ambiguous", Args: []string{"column"},
			Cause: "ON DUPLICATE KEY UPDATE reads a column that both the target and the query have.",
			Hint:  "Qualify the column with its table."},
		{Code: InsertReadsTarget, Errno: errno.TargetTableRead, RPC: InvalidArgument,
			Text: "You can't specify target table '%s' for update in FROM clause", Args: []string{"table"},
			Cause: "A subquery in the values of an INSERT reads the target, which MySQL does not allow.",
			Hint:  "Use INSERT ... SELECT."},
		{Code: NotInsertable, Errno: errno.NotInsertable, RPC: InvalidArgument,
			Text: "The target table %s of the INSERT is not insertable-into", Args: []string{"view"},
			Cause: "The columns of the view are not distinct plain columns of a table.",
			Hint:  "Insert into the table."},
	}
}
