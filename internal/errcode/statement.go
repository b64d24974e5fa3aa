package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Statements that the gateway cannot run as they are written.
const (
	Unsupported        Code = 1001 // feature, workaround
	SyntaxError        Code = 1002 // detail
	CrossShardSubquery Code = 1004 // location
	CrossKeyspace      Code = 1006 // keyspaces
	EmptyQuery         Code = 1008
	NotOnReplica       Code = 1009
	BadParameterCount  Code = 1011 // want, got
	ColumnCount        Code = 1012 // row
	UnsafeUpdate       Code = 1013
	AggregateScatter   Code = 1017 // function
	MultiStatementsOff Code = 1018
	DatabaseOnShard    Code = 1019 // verb, name
	AccountManaged     Code = 1020 // statement
	PartialDDL         Code = 1021 // shards, failed shards, next step
	UnsafeDefault      Code = 1022
	DuplicateColumn    Code = 1023 // column, table
	UnsafeForReplicas  Code = 1024 // feature, workaround
	MisreadByReplicas  Code = 1025 // feature, workaround
)

func statementErrors() []Info {
	return []Info{
		{Code: Unsupported, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text: "%s is not supported on a sharded keyspace; %s", Args: []string{"feature", "workaround"},
			Cause: "The statement combines rows from several shards in a way that this release does not support.",
			Hint: "Use the workaround in the message. Usually this means filtering on the sharding key or splitting " +
				"the statement."},
		{Code: SyntaxError, Errno: errno.Syntax, RPC: InvalidArgument,
			Text: "syntax error: %s", Args: []string{"detail"},
			Cause: "The gateway cannot parse the statement well enough to route it.",
			Hint: "Correct the statement. A query that uses only unsharded tables is forwarded, so " +
				"the client sees the server's error instead."},
		{Code: CrossShardSubquery, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text:  "the subquery %s needs rows from different shards than the outer statement",
			Args:  []string{"location"},
			Cause: "No equality between sharding keys ties the subquery and the outer statement to the same shard.",
			Hint: "Correlate them on their primary vindex columns, or run the subquery first and substitute " +
				"its results."},
		{Code: CrossKeyspace, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text: "the statement needs several databases (%s) on one server, but their shards differ",
			Args: []string{"keyspaces"},
			Cause: "One server runs a view, a stored function, DDL or table maintenance by itself. The databases " +
				"are in different keyspaces, or one is spread over more shards than the other.",
			Hint: "Use a statement for each database, or bring the tables together with \"pelorus database " +
				"move-tables\"."},
		{Code: EmptyQuery, Errno: errno.EmptyQuery, RPC: InvalidArgument,
			Text:  "the statement is empty",
			Cause: "The client sent no statement, or only white space or a semicolon.",
			Hint:  "Send a non-empty statement. The connection remains usable."},
		{Code: NotOnReplica, Errno: errno.OptionPrevents, RPC: FailedPrecondition,
			Text:  "%s writes or locks, but the session reads from replicas (USE ...@replica)",
			Args:  []string{"statement"},
			Cause: "The session targets replicas, which do not accept writes or locking reads.",
			Hint:  "USE the database without @replica for this statement."},
		{Code: BadParameterCount, Errno: errno.WrongArguments, RPC: InvalidArgument,
			Text: "wrong number of parameters: expected %d, got %d", Args: []string{"expected", "given"},
			Cause: "A prepared statement was executed with the wrong number of parameters.",
			Hint:  "Bind one value per question mark."},
		{Code: ColumnCount, Errno: errno.ValueCount, RPC: InvalidArgument,
			Text: "column count doesn't match value count at row %d", Args: []string{"row"},
			Cause: "A row of an INSERT has more or fewer values than columns.",
			Hint: "Give one value per column. If the statement names no columns, the vschema must list them " +
				"all in order."},
		{Code: UnsafeUpdate, Errno: errno.UnsafeUpdate, RPC: FailedPrecondition,
			Text: "safe update mode: the statement has no WHERE clause that uses a key column, and would touch " +
				"every shard",
			Cause: "sql_safe_updates is on in the session.",
			Hint:  "Add a WHERE clause with a key, add a LIMIT, or SET sql_safe_updates = 0."},
		{Code: AggregateScatter, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text: "%s across shards cannot be computed from partial results", Args: []string{"function"},
			Cause: "The function needs all of its input rows on one server.",
			Hint:  "Filter on the sharding key in the WHERE clause, or group by the sharding key."},
		{Code: MultiStatementsOff, Errno: errno.Syntax, RPC: InvalidArgument,
			Text:  "the query contains several statements, but the client did not enable multi-statement support",
			Cause: "The client connected without CLIENT_MULTI_STATEMENTS.",
			Hint:  "Send one statement at a time, or turn multiple statements on in the driver."},
		{Code: DatabaseOnShard, Errno: errno.DatabaseAccessDenied, RPC: PermissionDenied,
			Text:  "%s DATABASE %s applies to the whole cluster, but the session has selected a shard",
			Args:  []string{"verb", "name"},
			Cause: "A database cannot be created or dropped on one shard only.",
			Hint:  "Select a database without a shard, and repeat the statement."},
		{Code: AccountManaged, Errno: errno.NotSupportedYet, RPC: InvalidArgument,
			Text: "%s is not supported for gateway accounts", Args: []string{"feature"},
			Cause: "Gateway accounts are separate from server accounts. They have no password policies " +
				"or privileges that administer a server.",
			Hint: "See the users guide for the supported statements and privileges."},
		{Code: PartialDDL, Errno: errno.Unknown, RPC: Aborted,
			Text: "the schema change succeeded on shards %s, but failed on %s; %s",
			Args: []string{"shards", "shards with their errors", "next step"},
			Cause: "With ddl_strategy = 'direct', each shard commits DDL by " +
				"itself. A failure on one shard does not roll back the others.",
			Hint: "Fix the cause on the failed shards, then follow the instructions in the message. Until then, the " +
				"schema differs between shards."},
		{Code: UnsafeDefault, Errno: errno.NotSupportedYet, RPC: InvalidArgument,
			Text: "cannot add a column whose default differs between servers; add it without the default, " +
				"then use ALTER COLUMN ... SET DEFAULT and UPDATE",
			Cause: "ALTER TABLE is logged as a statement. With a default such as UUID(), replicas and restores " +
				"would compute other values for the existing rows.",
			Hint: "Add the column without a default, set the default, and fill the existing rows with UPDATE."},
		{Code: DuplicateColumn, Errno: errno.DuplicateColumn, RPC: InvalidArgument,
			Text: "duplicate column name '%s' in %s", Args: []string{"column", "table"},
			Cause: "A derived table or a WITH query has two columns with the same name.",
			Hint:  "Give one of the columns an alias, or list the columns instead of using a star."},
		{Code: UnsafeForReplicas, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text: "%s is not supported on MariaDB; %s", Args: []string{"feature", "workaround"},
			Cause: "MariaDB would run the function on each replica too, whose rows could then differ.",
			Hint:  "Use the workaround in the message."},
		{Code: MisreadByReplicas, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text: "%s is refused, because replicas could run another statement than the primary; %s",
			Args: []string{"feature", "workaround"},
			Cause: "A server logs DDL with the current sql_mode and character set, even if it has parsed the text " +
				"under others. A replica could then take part of a string for code, and run it with all privileges.",
			Hint: "Use the workaround in the message, or have an administrator create the code."},
	}
}
