package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Limits that protect the gateway and the servers.
const (
	RowLimit         Code = 1501 // limit
	ByteLimit        Code = 1502 // limit
	TimeLimit        Code = 1503 // duration
	StatementLimit   Code = 1505 // what, limit
	MemoryLimit      Code = 1506 // bytes
	WriteRowLimit    Code = 1507 // rows, limit
	ClientStalled    Code = 1509 // duration, what
	GatherLimit      Code = 1520 // limit, unit, flag
	GatherBusy       Code = 1521 // limit
	GatherValue      Code = 1522
	RowsKeepChanging Code = 1529 // attempts
	PlanningLimit    Code = 1530 // limit, unit
	PlanningBusy     Code = 1531 // user, duration
)

func limitErrors() []Info {
	return []Info{
		{Code: RowLimit, Errno: errno.SelectTooBig, RPC: ResourceExhausted,
			Text: "the statement needs more than %d rows in the gateway", Args: []string{"limit"},
			Cause: "The gateway keeps rows in memory to sort, group or compare them across shards, up to a limit.",
			Hint:  "Select fewer rows with WHERE or LIMIT, or raise the limit."},
		{Code: ByteLimit, Errno: errno.SelectTooBig, RPC: ResourceExhausted,
			Text: "the statement needs more than %d bytes in the gateway", Args: []string{"limit"},
			Cause: "The gateway keeps rows in memory to sort, group or compare them across shards, up to a limit.",
			Hint:  "Select fewer rows, select fewer or smaller columns, or raise the limit."},
		{Code: TimeLimit, Errno: errno.QueryTimeout, RPC: DeadlineExceeded,
			Text:  "query execution was interrupted, maximum statement execution time of %v exceeded",
			Args:  []string{"duration"},
			Cause: "The statement exceeded the session's max_execution_time or a time limit set in the gateway.",
			Hint:  "Optimize the statement, or raise the time limit."},
		{Code: StatementLimit, Errno: errno.TooManyPlaceholders, RPC: ResourceExhausted,
			Text: "the statement has too many %s: the limit is %d", Args: []string{"elements", "limit"},
			Cause: "Planning a statement of this size would use too much memory.",
			Hint:  "Split the statement."},
		{Code: MemoryLimit, Errno: errno.OutOfResources, RPC: ResourceExhausted, Retry: true,
			Text: "the gateway has reached its statement memory limit of %d bytes", Args: []string{"bytes"},
			Cause: "The combined memory use of all running statements exceeds the gateway's limit.",
			Hint:  "Retry, lower the concurrency, or raise the limit."},
		{Code: WriteRowLimit, Errno: errno.SelectTooBig, RPC: ResourceExhausted,
			Text: "the statement would change more than %d rows through the gateway", Args: []string{"limit"},
			Cause: "The rows of a cross-shard INSERT ... SELECT and of lookup vindex updates pass through the " +
				"gateway, up to a limit.",
			Hint: "Split the statement by key, or raise the limit."},
		{Code: ClientStalled, Errno: errno.NetWriteTimeout, RPC: DeadlineExceeded, Closes: true,
			Text: "the client stalled for %v while other sessions waited for %s",
			Args: []string{"duration", "a connection or memory"},
			Cause: "The client stopped reading its results or did not finish sending a large command. It was using a " +
				"pooled connection or memory that other sessions needed.",
			Hint: "Find out what blocks the client. It should read results as they arrive and send each command " +
				"without pausing."},
		{Code: GatherLimit, Errno: errno.SelectTooBig, RPC: ResourceExhausted,
			Text: "the statement gathers more than %d %s from the shards (%s)", Args: []string{"limit", "unit", "flag"},
			Cause: "No shard can answer the query alone, so the gateway copies the rows that it needs to one " +
				"server. They must fit on its disk, and within any limit that the gateway's flags set.",
			Hint: "Add filters, join on the sharding key, free disk space, or raise the limit. " +
				"EXPLAIN FORMAT=PELORUS shows what is copied."},
		{Code: GatherBusy, Errno: errno.OutOfResources, RPC: ResourceExhausted, Retry: true,
			Text: "too many statements are gathering rows from the shards; the limit is %d", Args: []string{"limit"},
			Cause: "The statement waited longer than --pool-wait for its turn.",
			Hint:  "Retry, lower the concurrency, or raise --gather-concurrency."},
		{Code: GatherValue, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "cannot copy a value between shards without changing it",
			Cause: "The column's type has just changed, two shards have the same value of a unique key, or a " +
				"JSON document contains a value taken from a BLOB or BIT column.",
			Hint: "Retry after a schema change. Otherwise correct the rows, or query one shard."},
		{Code: RowsKeepChanging, Errno: errno.LockWaitTimeout, RPC: Aborted, Retry: true,
			Text: "cannot read one snapshot of each shard: the rows changed during each of %d attempts",
			Args: []string{"attempts"},
			Cause: "The statement reads a shard several times, in a READ COMMITTED transaction that has written " +
				"or locked rows there. Or it has met a cross-shard commit, and could not be repeated on a " +
				"consistent snapshot. Only the statement has failed.",
			Hint: "Retry, run the statement before the transaction's writes, or use REPEATABLE READ."},
		{Code: PlanningLimit, Errno: errno.SelectTooBig, RPC: ResourceExhausted,
			Text: "planning the statement needs more than %d %s", Args: []string{"limit", "unit"},
			Cause: "With its stars, views and WITH queries expanded, the statement is too large or too complex " +
				"for the gateway to plan. It has had no effect.",
			Hint: "Split the statement, or store the result of a repeated view or WITH query in a table."},
		{Code: PlanningBusy, Errno: errno.OutOfResources, RPC: ResourceExhausted, Retry: true,
			Text: "user %s is still planning another complex statement after %v", Args: []string{"user", "duration"},
			Cause: "A gateway plans one unusually complex statement of each user at a time, so that one user " +
				"cannot take all its memory and processors.",
			Hint: "Retry, send fewer such statements at once, or simplify them."},
	}
}
