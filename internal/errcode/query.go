package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Query statistics and query rules.
const (
	QueryBlocked      Code = 1540 // rule
	QueryThrottled    Code = 1541 // rule, limit
	BadQueryRequest   Code = 1542 // detail
	NoSuchDigest      Code = 1543 // digest
	StatisticsMissing Code = 1544 // gateway, reason
	AuditedRename     Code = 1549 // table, new name
)

func queryErrors() []Info {
	return []Info{
		{Code: QueryBlocked, Errno: errno.CommandNotAllowed, RPC: FailedPrecondition,
			Text: "query rule %s blocks this statement", Args: []string{"rule"},
			Cause: "An operator has blocked the statement's digest or its user.",
			Hint:  "See the rule with `pelorus queries rule list`, and delete it if it is no longer needed."},
		{Code: QueryThrottled, Errno: errno.UserLimitReached, RPC: ResourceExhausted, Retry: true,
			Text: "query rule %s limits such statements to %d at once", Args: []string{"rule", "limit"},
			Cause: "The statement waited a second for its turn on this gateway and was not run.",
			Hint:  "Retry later, lower the concurrency, or raise the rule's limit."},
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
		{Code: AuditedRename, Errno: errno.PrivilegeNeeded, RPC: PermissionDenied,
			Text: "cannot rename %s to %s, because that would end the auditing of the table",
			Args: []string{"table", "new name"},
			Cause: "An administrator has chosen the table for the audit log by its name, and the new name is not " +
				"audited in the same way.",
			Hint: "Ask an administrator to run `pelorus security audit table set` for the new name first."},
	}
}
