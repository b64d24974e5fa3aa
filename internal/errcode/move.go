package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about a database that is being moved.
const (
	DatabaseMoving Code = 1891 // object, database, workflow
)

func moveErrors() []Info {
	return []Info{
		{Code: DatabaseMoving, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot change %s while the unsharded tables of database %s are being moved by workflow %s",
			Args: []string{"object", "database", "workflow"},
			Cause: "DDL in a spread database runs on all shards. One of them holds a copy of the unsharded tables, " +
				"without their triggers, which only the workflow may change.",
			Hint: "Repeat the statement after the move has been completed or canceled."},
	}
}
