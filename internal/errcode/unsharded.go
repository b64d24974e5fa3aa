package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Objects that exist only on a database's home shard.
const (
	HiddenByTemporary Code = 1850 // table
)

func unshardedErrors() []Info {
	return []Info{
		{Code: HiddenByTemporary, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "the statement needs the permanent table %s, which a temporary table of this session hides; " +
				"use the temporary table in a separate statement, or drop it first",
			Args: []string{"table"},
			Cause: "The gateway would have to use that table by name, as for a view, a lookup vindex, a foreign " +
				"key or DDL on all shards. On the home shard, the name means the temporary table.",
			Hint: "Give the temporary table a name of its own."},
	}
}
