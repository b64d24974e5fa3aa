package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors of CREATE DATABASE and DROP DATABASE.
const (
	DatabaseExists     Code = 1835 // database
	DatabaseMissing    Code = 1836 // database
	UnmanagedDatabase  Code = 1837 // database, shard
	DatabaseInUse      Code = 1838 // database, user
	DatabaseReferenced Code = 1839 // database, constraint, table
	DatabaseUnchanged  Code = 1840 // database, cause
	DatabasePending    Code = 1841 // database, cause
)

func databaseErrors() []Info {
	return []Info{
		{Code: DatabaseExists, Errno: errno.DatabaseExists, RPC: AlreadyExists,
			Text: "can't create database '%s'; database exists", Args: []string{"database"},
			Cause: "A database or a keyspace has this name. Names are unique in the cluster.",
			Hint:  "Choose another name, or use IF NOT EXISTS."},
		{Code: DatabaseMissing, Errno: errno.DropMissingDatabase, RPC: NotFound,
			Text: "can't drop database '%s'; database doesn't exist", Args: []string{"database"},
			Cause: "The cluster has no database of this name.",
			Hint:  "Check the name, or use IF EXISTS."},
		{Code: UnmanagedDatabase, Errno: errno.DatabaseExists, RPC: AlreadyExists,
			Text: "the servers have a database '%s' on shard %s that Pelorus does not manage; register it with " +
				"\"pelorus database adopt\", or choose another name",
			Args:  []string{"database", "shard"},
			Cause: "The database was there before the servers were adopted, or was created on them directly.",
			Hint:  "Pelorus neither uses nor drops it until it is registered."},
		{Code: DatabaseInUse, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot drop database '%s', because %s uses it", Args: []string{"database", "user"},
			Cause: "A workflow, a routing rule or the vschema of another database needs its tables.",
			Hint:  "Complete or cancel the workflow, or remove the reference, and repeat the statement."},
		{Code: DatabaseReferenced, Errno: errno.CannotDropParent, RPC: FailedPrecondition,
			Text:  "cannot drop database '%s', because foreign key '%s' of table %s refers to it",
			Args:  []string{"database", "constraint", "table"},
			Cause: "A table in another database has a parent in this one. On MariaDB, the error number is 1451.",
			Hint:  "Drop the foreign key first, or set foreign_key_checks to 0."},
		{Code: DatabaseUnchanged, Errno: errno.Unknown, RPC: Unavailable, Retry: true,
			Text: "database '%s' was not changed: %s", Args: []string{"database", "cause"},
			Cause: "Creating or dropping a database needs etcd, and the primaries of its shards with their agents.",
			Hint:  "Check \"pelorus status\", and repeat the statement."},
		{Code: DatabasePending, Errno: errno.Unknown, RPC: Unavailable,
			Text: "the change of database '%s' has not ended yet, and may go on by itself: %s",
			Args: []string{"database", "cause"},
			Cause: "The statement had passed its checks when a shard or etcd stopped responding, or a server " +
				"failed to drop the database. The agents finish it when they can.",
			Hint: "Remove the cause. A statement on the same name waits for this one, so it can be repeated with " +
				"IF EXISTS or IF NOT EXISTS."},
	}
}
