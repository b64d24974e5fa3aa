package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// UPDATE and DELETE across shards.
const (
	RowMove      Code = 1640 // table, reason
	CopiesDiffer Code = 1641 // table, reason
)

func writeErrors() []Info {
	return []Info{
		{Code: RowMove, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text:  "cannot change the key of a row of %s across shards: %s; delete and insert the row instead",
			Args:  []string{"table", "reason"},
			Cause: "The gateway moves a row with DELETE and INSERT, which would not have the effect of the UPDATE.",
			Hint:  "Insert the row with the new key and delete the old one in one transaction."},
		{Code: CopiesDiffer, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text:  "cannot keep the copies of reference table %s identical: %s; compute the values in the statement",
			Args:  []string{"table", "reason"},
			Cause: "Every copy runs its own triggers, which could store different values.",
			Hint:  "Give all copies the same deterministic triggers, or drop the triggers."},
	}
}
