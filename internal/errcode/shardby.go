package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about changing the placement of a table.
const (
	RowsDoNotFit Code = 1866 // table, cause
)

func shardByErrors() []Info {
	return []Info{
		{Code: RowsDoNotFit, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "table %s is unchanged, because its rows do not all fit the new placement: %s",
			Args: []string{"table", "cause"},
			Cause: "Usually two rows on different shards have the same value in a unique key, and would now be on " +
				"one shard.",
			Hint: "Find the rows with \"pelorus workflow show\", correct them, and repeat the statement."},
	}
}
