package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Global indexes.
const (
	GlobalIndexRefused  Code = 1680 // index, table, reason
	GlobalIndexChanged  Code = 1681 // table
	GlobalIndexPending  Code = 1682 // table, reason
	GlobalIndexBypassed Code = 1683 // table
)

func globalIndexErrors() []Info {
	return []Info{
		{Code: GlobalIndexRefused, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text:  "index %s of table %s cannot be global: %s",
			Args:  []string{"index", "table", "reason"},
			Cause: "Gateways could not keep the index complete, or could not find rows with it.",
			Hint:  "Remove the cause, or create an ordinary index."},
		{Code: GlobalIndexChanged, Errno: errno.TableDefinitionChanged, RPC: Aborted,
			Text:  "a global index of table %s changed while the statement ran; run the statement again",
			Args:  []string{"table"},
			Cause: "DDL or a repair replaced the index, and the gateway could not repeat the statement by itself.",
			Hint:  "Retry the statement."},
		{Code: GlobalIndexPending, Errno: errno.Unknown, RPC: Unavailable,
			Text:  "a global index of table %s is not built yet: %s",
			Args:  []string{"table", "reason"},
			Cause: "The DDL succeeded. Until a control node has built the index, statements use all shards instead.",
			Hint:  "Check that a control node runs, and see pelorus workflow list."},
		{Code: GlobalIndexBypassed, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "this write to a selected shard does not maintain the global indexes of table %s",
			Args:  []string{"table"},
			Cause: "After USE KEYSPACE:SHARD, rows get no index entries, so queries by an indexed value can miss them.",
			Hint:  "Repair the indexes with pelorus verify."},
	}
}
