package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about a database that is being moved.
const (
	DatabaseSwitching Code = 1890 // database, workflow
	DatabaseMoving    Code = 1891 // object, database, workflow
)

func moveErrors() []Info {
	return []Info{
		{Code: DatabaseSwitching, Errno: errno.LockWaitTimeout, RPC: Unavailable, Retry: true,
			Text: "DDL in database %s must wait for the cutover of workflow %s",
			Args: []string{"database", "workflow"},
			Cause: "The database is moving to another shard, which would miss the change. A gateway waits for up " +
				"to a minute.",
			Hint: "Retry the statement. `pelorus workflow show` says what delays the cutover."},
		{Code: DatabaseMoving, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot change %s while the unsharded tables of database %s are being moved by workflow %s",
			Args: []string{"object", "database", "workflow"},
			Cause: "DDL in a spread database runs on all shards. One of them holds a copy of the unsharded tables, " +
				"without their triggers, which only the workflow may change.",
			Hint: "Repeat the statement after the move has been completed or canceled."},
	}
}
