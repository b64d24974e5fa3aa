package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about undoing a transaction.
const (
	NoSuchUndoable Code = 2480 // ID, reason
	CannotUndo     Code = 2481 // ID, reason
)

func undoErrors() []Info {
	return []Info{
		{Code: NoSuchUndoable, Errno: errno.Unknown, RPC: NotFound,
			Text: "cannot find transaction %s: %s",
			Args: []string{"id", "reason"},
			Cause: "The ID is mistyped, or the serving primaries no longer have the transaction's binlog. A reshard " +
				"or a rebuilt server starts a new one.",
			Hint: "Take the ID from `pelorus undo list`, or restore the table with `pelorus backup restore --table`."},
		{Code: CannotUndo, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot undo transaction %s: %s",
			Args: []string{"id", "reason"},
			Cause: "Rows or definitions have changed since the transaction, or its row images are incomplete. " +
				"Nothing was changed.",
			Hint: "Follow the message, or restore the table under another name with `pelorus backup restore --table`."},
	}
}
