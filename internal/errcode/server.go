package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about the MySQL and MariaDB servers that agents manage, and the databases on them.
const (
	ServerVersion   Code = 1801 // version
	BadDatabaseName Code = 1802 // database, reason
	NotOnShard      Code = 1803 // database, shard, home shard
	NotBeside       Code = 1804 // object, other object, remedy
)

func serverErrors() []Info {
	return []Info{
		{Code: ServerVersion, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "server version %s is not supported: %s", Args: []string{"version", "requirement"},
			Cause: "Pelorus supports MySQL 8.0.20 and later and MariaDB 10.6 and later. Older servers, starting with " +
				"MySQL 5.7.20 and MariaDB 10.4.6, can be adopted in order to migrate their tables.",
			Hint: "Upgrade the server."},
		{Code: BadDatabaseName, Errno: errno.WrongDatabaseName, RPC: InvalidArgument,
			Text: "incorrect database name '%s': %s", Args: []string{"database", "reason"},
			Cause: "A server would refuse the name, or Pelorus could not address the database.",
			Hint:  "Choose another name."},
		{Code: NotOnShard, Errno: errno.NoSuchDatabase, RPC: NotFound,
			Text: "database '%s' is not on shard %s, but only on %s", Args: []string{"database", "shard", "home shard"},
			Cause: "A database without sharded or reference tables exists only on its home shard.",
			Hint:  "Use the database without naming a shard."},
		{Code: NotBeside, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "%s cannot use %s, which is not always on the same shard: %s",
			Args: []string{"object", "other object", "remedy"},
			Cause: "One server runs a view, stored code or a schema change by itself, and needs all its tables. " +
				"Only databases with the same home stay together through a reshard.",
			Hint: "Give the databases the same home with `pelorus database move DATABASE --beside OTHER`."},
	}
}
