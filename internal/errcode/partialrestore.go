package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about restoring a table or a database.
const (
	NotInArchive        Code = 2430 // object, time
	RestoreTargetExists Code = 2431 // object, flag
	CannotCopy          Code = 2432 // object, reason
)

func partialRestoreErrors() []Info {
	return []Info{
		{Code: NotInArchive, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "%s did not exist at %s; use the name that it had then, or choose another time",
			Args: []string{"object", "time"},
			Cause: "It had been dropped or renamed by the restore point, or was created later. Without --to-time " +
				"and --before, the restore point is the present.",
			Hint: "Find the statement with \"pelorus backup find\", and pass its GTID to --before."},
		{Code: RestoreTargetExists, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "%s exists, and a restore never overwrites data; choose another name with %s",
			Args:  []string{"object", "flag"},
			Cause: "The name of the copy was in use when the restore began, or was taken while it ran.",
			Hint:  "Restore under a new name. RENAME TABLE can then exchange the copy for the original."},
		{Code: CannotCopy, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot restore %s: %s", Args: []string{"object", "reason"},
			Cause: "The archive has the data, but it cannot be copied into the live keyspace as it is.",
			Hint:  "Follow the advice in the message, or restore the whole keyspace with --into."},
	}
}
