package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about changing the placement of a table.
const (
	PlacementSwitching Code = 1865 // object, workflow
	RowsDoNotFit       Code = 1866 // table, cause
)

func shardByErrors() []Info {
	return []Info{
		{Code: PlacementSwitching, Errno: errno.LockWaitTimeout, RPC: Unavailable, Retry: true,
			Text: "%s is unavailable until workflow %s has switched its shards", Args: []string{"object", "workflow"},
			Cause: "The cutover of ALTER TABLE ... SHARD BY has been decided, or DDL is waiting for a database to " +
				"be created on more shards. That needs a control node, and a primary on every shard.",
			Hint: "Retry, and see \"pelorus workflow show\" and docs/runbooks/stuck-placement.md."},
		{Code: RowsDoNotFit, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "table %s is unchanged, because its rows do not all fit the new placement: %s",
			Args: []string{"table", "cause"},
			Cause: "Usually two rows on different shards have the same value in a unique key, and would now be on " +
				"one shard.",
			Hint: "Find the rows with \"pelorus workflow show\", correct them, and repeat the statement."},
	}
}
