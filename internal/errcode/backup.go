package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about backups and restores.
const (
	BackupsOff        Code = 2301 // process
	BackupUnavailable Code = 2302 // storage
	BackupDamaged     Code = 2303 // object, reason
	BackupKey         Code = 2304 // storage, reason
	NotRestorable     Code = 2305 // object, reason
	BackupRefused     Code = 2306 // reason
)

func backupErrors() []Info {
	return []Info{
		{Code: BackupsOff, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "%s has no backup storage; start it with --backup-url", Args: []string{"process"},
			Cause: "Backups need the same storage on every control node and agent.",
			Hint:  "See docs/guides/backups.md."},
		{Code: BackupUnavailable, Errno: errno.Unknown, RPC: Unavailable,
			Text: "backup storage %s is unavailable", Args: []string{"storage"},
			Cause: "The storage is unreachable, full or not mounted, or it rejects the credentials.",
			Hint:  "Repair the storage. Archiving continues by itself; resume a workflow that waits."},
		{Code: BackupDamaged, Errno: errno.Unknown, RPC: DataLoss,
			Text: "backup object %s is unusable: %s", Args: []string{"object", "reason"},
			Cause: "The object is missing, corrupt or forged. Nothing was restored from it.",
			Hint: "Take a new backup. To restore, select an older backup with --backup, or a time before the " +
				"damaged log."},
		{Code: BackupKey, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot use backup storage %s: %s", Args: []string{"storage", "reason"},
			Cause: "A storage location is either encrypted or not, from its first use on.",
			Hint:  "Give every process the --backup-key-file with which the storage was created."},
		{Code: NotRestorable, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot restore %s: %s", Args: []string{"object", "reason"},
			Cause: "No backup and unbroken sequence of archived binlogs leads to the requested point.",
			Hint:  "Choose a time from the ranges that \"pelorus backup list\" shows."},
		{Code: BackupRefused, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "%s", Args: []string{"reason"},
			Cause: "The backup operation would lose or overwrite data, or the cluster's state does not allow it.",
			Hint:  "Follow the advice in the message."},
	}
}
