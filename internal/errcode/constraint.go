package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Schema objects on shards.
const (
	NotShardLocal      Code = 1660 // object, reason, fix
	PlacementChange    Code = 1661 // table, change, next step
	ForeignKeysRefused Code = 1662 // keyspace
	CounterUnavailable Code = 1663 // table
	NoSuchProcedure    Code = 1664 // keyspace, procedure
)

func constraintErrors() []Info {
	return []Info{
		{Code: NotShardLocal, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "%s cannot work on shards: %s; %s",
			Args: []string{"object", "reason", "fix"},
			Cause: "A trigger, routine or event needs the rows of several shards, and has a construct that gateways " +
				"cannot run. Or gateways could not enforce a foreign key that spans shards.",
			Hint: "Change the object or the placement as described in docs/guides/stored-code.md and " +
				"docs/guides/constraints.md."},
		{Code: PlacementChange, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text:  "table %s has rows that would be misplaced or inconsistent after %s; %s",
			Args:  []string{"table", "change", "next step"},
			Cause: "The change assigns existing rows to other shards, but does not move them.",
			Hint:  "Move the rows with ALTER TABLE ... SHARD BY, or copy them into a table with the new definition."},
		{Code: ForeignKeysRefused, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text:  "cannot create a foreign key in database %s, whose foreign_key_mode is disallow",
			Args:  []string{"keyspace"},
			Cause: "The vschema forbids new foreign keys.",
			Hint:  "Leave the foreign key out, or remove foreign_key_mode from the vschema."},
		{Code: CounterUnavailable, Errno: errno.AutoIncReadFailed, RPC: Unavailable,
			Text: "cannot use the AUTO_INCREMENT counter of table %s", Args: []string{"table"},
			Cause: "The shard that stores the table's counter is down. Creating a counter needs all shards.",
			Hint:  "Restore the shard, and repeat the statement."},
		{Code: NoSuchProcedure, Errno: errno.NoSuchRoutine, RPC: NotFound,
			Text: "PROCEDURE %s.%s does not exist", Args: []string{"keyspace", "procedure"},
			Cause: "The database has no such procedure.", Hint: "Check the name, or create the procedure."},
	}
}
