package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about the MySQL and MariaDB servers that agents manage.
const (
	ServerVersion Code = 1801 // version
)

func serverErrors() []Info {
	return []Info{
		{Code: ServerVersion, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "server version %s is not supported: %s", Args: []string{"version", "requirement"},
			Cause: "Pelorus supports MySQL 8.0.20 and later and MariaDB 10.6 and later. Older servers, starting with " +
				"MySQL 5.7.20 and MariaDB 10.4.6, can be adopted in order to migrate their tables.",
			Hint: "Upgrade the server."},
	}
}
