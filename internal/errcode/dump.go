package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors of the clients that read a merged binlog through a gateway.
const (
	NoBinlog          Code = 2650 // subject
	AmbiguousBinlog   Code = 2651 // keyspaces
	DumpRefused       Code = 2652 // reason
	BinlogUnavailable Code = 2653 // keyspace, cause
	BinlogCommand     Code = 2654 // statement, reason
)

func dumpErrors() []Info {
	return []Info{
		{Code: NoBinlog, Errno: errno.BinlogReadFailed, RPC: FailedPrecondition,
			Text: "Binary log is not open: %s has no merged binlog; run \"pelorus changes binlog enable KEYSPACE\"",
			Args: []string{"subject"},
			Cause: "A client asked a gateway for a binlog, and none is enabled for the keyspace of its database, " +
				"or for any keyspace.",
			Hint: "Enable it, and start the consumer from a dump."},
		{Code: AmbiguousBinlog, Errno: errno.BinlogReadFailed, RPC: FailedPrecondition,
			Text: "the user may read the binlogs of several keyspaces (%s); select a database, or grant " +
				"REPLICATION SLAVE ON keyspace.* instead of *.*",
			Args:  []string{"keyspaces"},
			Cause: "Each keyspace has its own binlog, and nothing says which one the client wants.",
			Hint:  "A replica cannot name a database, so create one user for each keyspace."},
		{Code: DumpRefused, Errno: errno.BinlogReadFailed, RPC: OutOfRange,
			Text: "%s", Args: []string{"reason"},
			Cause: "The consumer's position has expired or is not in this binlog, it cannot read the format, or " +
				"another consumer has connected with its server ID.",
			Hint: "Follow the message. A consumer whose position is lost must start again from a dump."},
		// Replicas connect again after this number, and stop after most others.
		{Code: BinlogUnavailable, Errno: errno.NetReadTimeout, RPC: Unavailable, Retry: true,
			Text: "cannot read the binlog of keyspace %s now: %v", Args: []string{"keyspace", "cause"},
			Cause: "No control node serves the binlog, or the gateway lacks the memory for a large event.",
			Hint:  "Connect again; the position stays valid. Check `pelorus changes binlog status`."},
		{Code: BinlogCommand, Errno: errno.CommandFailed, RPC: InvalidArgument,
			Text: "Error when executing command %s: %s", Args: []string{"statement", "reason"},
			Cause: "The binlog has no such file, or no event starts at that position.",
			Hint:  "SHOW BINARY LOGS lists the files."},
	}
}
