package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about names used by a client or a vschema.
const (
	NoSuchDatabase    Code = 1101 // keyspace
	NoDatabase        Code = 1102
	NoSuchTable       Code = 1103 // keyspace, table
	NoSuchShard       Code = 1105 // keyspace, shard
	InvalidVSchema    Code = 1106 // keyspace
	UnknownTargetType Code = 1108 // text
	BadVariableValue  Code = 1111 // variable, value
	NoSuchSavepoint   Code = 1113 // savepoint
	NoPrimaryVindex   Code = 1114 // keyspace, table
	TableDisabled     Code = 1116 // table
	InvalidView       Code = 1125 // keyspace, view
	MissingTable      Code = 1126 // keyspace, table
	SchemaDrift       Code = 1130 // object, difference
	SchemaUnavailable Code = 1131 // keyspace
	ReplicaLacksDDL   Code = 1132 // tablet, column
	SettingRefused    Code = 1139 // setting, workaround
)

func nameErrors() []Info {
	return []Info{
		{Code: NoSuchDatabase, Errno: errno.NoSuchDatabase, RPC: NotFound,
			Text: "unknown database '%s'", Args: []string{"keyspace"},
			Cause: "There is no database of this name in the topology.",
			Hint:  "List the databases with SHOW DATABASES, or create it with CREATE DATABASE."},
		{Code: NoDatabase, Errno: errno.NoDatabaseSelected, RPC: InvalidArgument,
			Text:  "no database selected",
			Cause: "The statement names a table or routine without its database, and the session has none.",
			Hint:  "USE a database, name it when connecting (--database), or write DATABASE.TABLE."},
		{Code: NoSuchTable, Errno: errno.NoSuchTable, RPC: NotFound,
			Text: "table '%s.%s' is not in the vschema", Args: []string{"keyspace", "table"},
			Cause: "The name is that of an index table, or of another table that clients cannot use.",
			Hint:  "Check the name. \"pelorus schema index list\" shows the global indexes."},
		{Code: NoSuchShard, Errno: errno.NoSuchDatabase, RPC: NotFound,
			Text: "keyspace '%s' has no shard '%s'", Args: []string{"keyspace", "shard"},
			Cause: "The shard was named in USE or in a command, and is not in the topology; it may have " +
				"been resharded. Gateways know only serving shards.",
			Hint: "List the shards with \"pelorus shard list KEYSPACE\"."},
		{Code: InvalidVSchema, Errno: errno.Unknown, RPC: InvalidArgument,
			Text: "the vschema of database '%s' is invalid: %s", Args: []string{"keyspace", "detail"},
			Cause: "A vschema entry conflicts with another entry or refers to an object that does not exist.",
			Hint:  "Correct the vschema and apply it again. Until then, the gateways use the last valid vschema."},
		{Code: UnknownTargetType, Errno: errno.NoSuchDatabase, RPC: InvalidArgument,
			Text: "unknown tablet type '@%s'", Args: []string{"type"},
			Cause: "The tablet type in USE DATABASE@TYPE is not recognized.",
			Hint:  "Use primary, replica or rdonly."},
		{Code: BadVariableValue, Errno: errno.WrongVariableValue, RPC: InvalidArgument,
			Text: "variable '%s' can't be set to the value of '%s'", Args: []string{"variable", "value"},
			Cause: "The value is not valid for the variable.",
			Hint:  "See the variable's documentation for the permitted values."},
		{Code: NoSuchSavepoint, Errno: errno.NoSuchRoutine, RPC: NotFound,
			Text: "SAVEPOINT %s does not exist", Args: []string{"savepoint"},
			Cause: "The savepoint was never set, was released, or its transaction has ended.",
			Hint:  "Set it in the same transaction first."},
		{Code: NoPrimaryVindex, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "table '%s.%s' has no primary vindex, so its rows cannot be routed to a shard",
			Args:  []string{"keyspace", "table"},
			Cause: "The vschema does not say where the table's rows are.",
			Hint:  "Give the table a column vindex, or remove its entry to make it unsharded."},
		{Code: TableDisabled, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "table '%s' is disabled by a routing rule", Args: []string{"table"},
			Cause: "The table's routing rule has no target. This happens while a table is being moved or is about to " +
				"be dropped.",
			Hint: "Check \"pelorus vschema routing-rules show\". Use the table's new database, or remove the rule."},
		{Code: InvalidView, Errno: errno.InvalidView, RPC: FailedPrecondition,
			Text: "view '%s.%s' cannot be expanded", Args: []string{"keyspace", "view"},
			Cause: "The view refers to objects that no longer exist, or the gateway cannot read its definition.",
			Hint:  "Check it with SHOW CREATE VIEW, and create it again."},
		{Code: MissingTable, Errno: errno.NoSuchTable, RPC: NotFound,
			Text: "table '%s.%s' doesn't exist", Args: []string{"keyspace", "table"},
			Cause: "The servers do not have the table.",
			Hint:  "Check the name, or create the table through a gateway."},
		{Code: SchemaDrift, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "the shards disagree about %s: %s; finish or revert the schema change with USE `KEYSPACE:SHARD` " +
				"(see SHOW PELORUS DRIFT)",
			Args: []string{"object", "difference"},
			Cause: "The statement depends on a definition that differs between shards. A schema change is still " +
				"running, has failed on some shards, or was applied to only some of them.",
			Hint: "Wait for a running change, or see docs/runbooks/unfinished-ddl.md. " +
				"Statements that do not use the difference keep working."},
		{Code: SchemaUnavailable, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "cannot read the schema of database %s", Args: []string{"keyspace"},
			Cause: "No server of the database has responded since the gateway first used it. The gateway needs the " +
				"column types to route statements on sharded tables.",
			Hint: "Check \"pelorus status\", and retry when a server is up."},
		{Code: ReplicaLacksDDL, Errno: errno.TableDefinitionChanged, RPC: Unavailable, Retry: true,
			Text: "cannot read from replica %s, where column %s has another type than on the primary; " +
				"retry when it has caught up",
			Args: []string{"tablet", "column"},
			Cause: "The replica has yet to apply a schema change. The gateway would sort or group the rows of " +
				"several shards wrongly.",
			Hint: "Wait for the replica, or read from the primary."},
		{Code: SettingRefused, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text: "SET %s is not supported through a gateway; %s", Args: []string{"setting", "workaround"},
			Cause: "The setting links consecutive statements of a server connection, which clients share.",
			Hint:  "Use the workaround in the message."},
	}
}
