package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Query statistics and query rules.
const (
	CrashSuspected    Code = 1320 // address, digest
	CrashBlocked      Code = 1321 // rule, digest, time, crashes
	QueryBlocked      Code = 1540 // rule
	QueryThrottled    Code = 1541 // rule, limit
	BadQueryRequest   Code = 1542 // detail
	NoSuchDigest      Code = 1543 // digest
	StatisticsMissing Code = 1544 // gateway, reason

	ScatterForbidden Code = 1330 // rule
	TxnTooOld        Code = 1331 // rule, limit
	RuleWarning      Code = 1332 // rule, effect
	DirectiveIgnored Code = 1333 // directive, reason
	BatchDelayed     Code = 1334 // duration, tablet
)

func queryErrors() []Info {
	return []Info{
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
		{Code: QueryBlocked, Errno: errno.CommandNotAllowed, RPC: FailedPrecondition,
			Text: "query rule %s blocks this statement", Args: []string{"rule"},
			Cause: "An operator has blocked the statement's digest or its user.",
			Hint:  "See the rule with `pelorus queries rule list`, and delete it if it is no longer needed."},
		{Code: QueryThrottled, Errno: errno.UserLimitReached, RPC: ResourceExhausted, Retry: true,
			Text: "query rule %s limits such statements to %d at once", Args: []string{"rule", "limit"},
			Cause: "The statement waited a second for its turn on this gateway and was not run.",
			Hint:  "Retry later, lower the concurrency, or raise the rule's limit."},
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
		{Code: BadQueryRequest, Errno: errno.WrongArguments, RPC: InvalidArgument,
			Text: "%s", Args: []string{"detail"},
			Cause: "A query rule, digest, period or statement in a request is not valid.",
			Hint:  "Correct the value that the message names."},
		{Code: NoSuchDigest, Errno: errno.Unknown, RPC: NotFound,
			Text: "no gateway knows digest %s", Args: []string{"digest"},
			Cause: "The statement has not run in the period or since the gateways started, or was evicted.",
			Hint:  "List the known digests with `pelorus queries top`."},
		{Code: StatisticsMissing, Errno: errno.Unknown, RPC: Unavailable,
			Text: "cannot read the query statistics of a gateway (%s): %s", Args: []string{"gateway", "reason"},
			Cause: "The gateway has just stopped, or its HTTP port is not reachable.",
			Hint:  "Give each gateway an --http address that control nodes and other gateways can reach."},
	}
}
