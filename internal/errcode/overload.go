package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Codes for statements that would harm other clients.
const (
	Overloaded       Code = 1315 // tablet
	CrashSuspected   Code = 1320 // address, digest
	CrashBlocked     Code = 1321 // rule, digest, time, crashes
	HotRowTimeout    Code = 1325 // table
	HotRowFull       Code = 1326 // limit, table
	ScatterForbidden Code = 1330 // rule
	TxnTooOld        Code = 1331 // rule, limit
	RuleWarning      Code = 1332 // rule, effect
	DirectiveIgnored Code = 1333 // directive, reason
	BatchDelayed     Code = 1334 // duration, tablet
)

func overloadErrors() []Info {
	return []Info{
		{Code: Overloaded, Errno: errno.OutOfResources, RPC: ResourceExhausted, Retry: true,
			Text: "tablet %s is overloaded, and the statement was refused without any effect", Args: []string{"tablet"},
			Cause: "Statements like this one arrive faster than the server can run them. The gateway sheds the " +
				"excess, so that the rest finish in time.",
			Hint: "Retry after a random pause. \"pelorus status\" names the statements that cause the overload."},
		{Code: CrashSuspected, Errno: errno.ServerUnavailable, RPC: Unavailable,
			Text: "the server at %s failed while it ran this statement (digest %s), which may be the cause and " +
				"was not sent to another server",
			Args: []string{"address", "digest"},
			Cause: "The statement's digest has succeeded fewer than three times on this gateway, or the statement " +
				"was running when two servers failed in a row.",
			Hint: "Check the server's error log for the statement. If it was not the cause, retry it."},
		{Code: CrashBlocked, Errno: errno.CommandNotAllowed, RPC: FailedPrecondition,
			Text: "query rule %s blocks this statement (digest %s) until %s, because it was running at %d " +
				"server crashes",
			Args:  []string{"rule", "digest", "time", "crashes"},
			Cause: "Gateways block a statement that keeps crashing servers, for its user and database.",
			Hint: "Find the crash in the servers' error logs, and change the statement or upgrade the servers. " +
				"`pelorus queries rule delete` lifts the block."},
		{Code: HotRowTimeout, Errno: errno.LockWaitTimeout, RPC: DeadlineExceeded,
			Text: "Lock wait timeout exceeded; try restarting transaction (many statements wait for one row of %s)",
			Args: []string{"table"},
			Cause: "The statement waited in the gateway for innodb_lock_wait_timeout, behind others that lock the " +
				"same row. It did not run.",
			Hint: "Retry the statement. If the error persists, end the transaction that holds the row's lock."},
		{Code: HotRowFull, Errno: errno.LockWaitTimeout, RPC: ResourceExhausted, Retry: true,
			Text:  "%d statements already wait for the same row of %s; try restarting transaction",
			Args:  []string{"limit", "table"},
			Cause: "The gateway's queue for the row is full. The statement did not run.",
			Hint:  "Retry later. If the error persists, end the transaction that holds the row's lock."},
		{Code: ScatterForbidden, Errno: errno.CommandNotAllowed, RPC: FailedPrecondition,
			Text: "query rule %s forbids this statement, because it would search all shards", Args: []string{"rule"},
			Cause: "No sharding key or global index selects the shards of one of the statement's tables.",
			Hint: "Add a condition on such a key; EXPLAIN FORMAT=PELORUS shows the routes. The directive " +
				"ALLOW_SCATTER exempts a statement only if the rule has --scatter-override."},
		{Code: TxnTooOld, Errno: errno.IdleTimeout, RPC: Aborted, Closes: true,
			Text:  "query rule %s limits transactions to %v; the gateway rolled back and closed the connection",
			Args:  []string{"rule", "limit"},
			Cause: "The transaction had not begun to commit when it reached the rule's --max-transaction-age.",
			Hint:  "Reconnect, and divide the work into shorter transactions."},
		{Code: RuleWarning, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "query rule %s only warns, but would %s", Args: []string{"rule", "effect"},
			Cause: "This is a warning. An operator is trying a rule with --warn-only.",
			Hint:  "Change the statement or the rule before the rule is enforced."},
		{Code: DirectiveIgnored, Errno: errno.Unknown, RPC: InvalidArgument,
			Text: "comment directive %s is ignored: %s", Args: []string{"directive", "reason"},
			Cause: "This is a warning. The statement ran without one of its Vitess comment directives.",
			Hint:  "Correct or remove the directive."},
		{Code: BatchDelayed, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "this batch statement waited %v for replica %s, which is not known to have caught up",
			Args:  []string{"duration", "tablet"},
			Cause: "This is a warning. Batch writes wait while a replica lags, but run after a time limit.",
			Hint:  "Write fewer rows per statement, and check the replica with `pelorus status`."},
	}
}
