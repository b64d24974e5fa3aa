package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// The placement of tables.
const (
	BadShardingKey     Code = 1805 // table, columns, reason
	PlacementRefused   Code = 1806 // operation, cause, next step
	PlacementObstacles Code = 1807 // obstacles
	EntryDiscarded     Code = 1808 // table
)

func placementErrors() []Info {
	return []Info{
		{Code: BadShardingKey, Errno: errno.NotSupportedYet, RPC: InvalidArgument,
			Text: "cannot shard table %s by (%s): %s", Args: []string{"table", "columns", "reason"},
			Cause: "Gateways could not compute the shard of each row from those columns.",
			Hint:  "Choose columns with numbers, strings or dates that the application supplies."},
		{Code: PlacementRefused, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "cannot %s: %s; %s", Args: []string{"operation", "cause", "next step"},
			Cause: "The statement would leave rows on the wrong shards, or a vschema invalid.",
			Hint:  "Take the step that the message names, and repeat the statement."},
		{Code: PlacementObstacles, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text:  "cannot move the rows, because these objects would not work afterwards: %s",
			Args:  []string{"obstacles"},
			Cause: "Stored code, a foreign key or a vindex depends on where the rows are now.",
			Hint:  "Apply the fix that follows each object, or choose another placement."},
		{Code: EntryDiscarded, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "the old vschema entry of table %s does not fit the new table, and was removed",
			Args:  []string{"table"},
			Cause: "This is a warning. The entry was written before the table existed, and names other columns.",
			Hint:  "Use ALTER TABLE ... SHARD BY to shard the table."},
	}
}
