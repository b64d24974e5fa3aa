package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors of the trash.
const (
	NotKept            Code = 2400 // reason
	NoSuchDropped      Code = 2401 // id
	RestoreNameTaken   Code = 2402 // object, reason
	DroppedUnavailable Code = 2403 // id, reason
)

func trashErrors() []Info {
	return []Info{
		{Code: NotKept, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "the rows were not kept in the trash, because %s", Args: []string{"reason"},
			Cause: "This is a warning. DROP TABLE or TRUNCATE has succeeded, but cannot be undone.",
			Hint:  "If the rows are needed, restore them from a backup."},
		{Code: NoSuchDropped, Errno: errno.Unknown, RPC: NotFound,
			Text: "the trash has no entry %s", Args: []string{"id"},
			Cause: "The entry has expired, has been restored or purged, or was released because a disk ran short.",
			Hint:  `Check the ID with "pelorus undo trash list". Older data is in the backups.`},
		{Code: RestoreNameTaken, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "cannot restore %s, because %s; choose another name with --into",
			Args:  []string{"object", "reason"},
			Cause: "A restore overwrites nothing. It replaces only an empty table with the same definition.",
			Hint:  "Restore under another name, and copy the rows that you need with INSERT ... SELECT."},
		{Code: DroppedUnavailable, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot restore %s: %s", Args: []string{"id", "reason"},
			Cause: "A shard lacks its part of the entry, or the rows belong on other shards by now.",
			Hint:  "Bring the shard back or reverse the move if that is possible. Otherwise use a backup."},
	}
}
