package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about gateway clients: accounts, connections and the protocol.
const (
	TooManyConnections Code = 1402 // limit
	PacketTooLarge     Code = 1403 // limit
	PacketOutOfOrder   Code = 1404
	MalformedPacket    Code = 1405 // detail
	UnknownCommand     Code = 1406 // number
	ForbiddenObject    Code = 1407 // object
	Killed             Code = 1409
	NoSuchThread       Code = 1410 // id
	UnknownStatement   Code = 1411 // id
	DatabaseDenied     Code = 1415 // user, keyspace
	PrivilegeNeeded    Code = 1416 // privilege
	LocalInfileRefused Code = 1417
	NotThreadOwner     Code = 1418 // id
	TooManyStatements  Code = 1421 // limit
	NoOpenCursor       Code = 1424 // id
	GatewayShutdown    Code = 1425
	ConnectionAge      Code = 1426
	BadProxyHeader     Code = 1427 // address, cause
)

func clientErrors() []Info {
	return []Info{
		{Code: TooManyConnections, Errno: errno.TooManyConnections, RPC: ResourceExhausted, Retry: true, Closes: true,
			Text: "too many connections: the gateway's limit is %d", Args: []string{"limit"},
			Cause: "The number of connected clients has reached the gateway's limit.",
			Hint:  "Close idle connections, raise the limit, or add gateways."},
		{Code: PacketTooLarge, Errno: errno.PacketTooLarge, RPC: ResourceExhausted, Closes: true,
			Text: "got a packet bigger than 'max_allowed_packet' (%d bytes)", Args: []string{"limit"},
			Cause: "A statement or row is larger than the gateway accepts.",
			Hint:  "Split the statement, or raise max_allowed_packet on the gateway and the servers."},
		{Code: PacketOutOfOrder, Errno: errno.PacketsOutOfOrder, RPC: InvalidArgument, Closes: true,
			Text:  "got packets out of order",
			Cause: "A packet has an unexpected sequence number: the client and the gateway are out of sync.",
			Hint:  "This is a bug in the driver or in a proxy between the driver and the gateway. Reconnect."},
		{Code: MalformedPacket, Errno: errno.MalformedPacket, RPC: InvalidArgument, Closes: true,
			Text: "malformed communication packet: %s", Args: []string{"detail"},
			Cause: "The packet does not conform to the MySQL protocol.",
			Hint:  "Check that the peer is a MySQL client. If it is, this is a bug in the driver."},
		{Code: UnknownCommand, Errno: errno.UnknownCommand, RPC: Unimplemented,
			Text: "unknown command %d", Args: []string{"number"},
			Cause: "The client sent a protocol command that Pelorus does not implement.",
			Hint:  "Use the equivalent SQL statement. The session remains usable."},
		{Code: ForbiddenObject, Errno: errno.TableAccessDenied, RPC: PermissionDenied,
			Text: "access to %s is denied: it is reserved for Pelorus", Args: []string{"object"},
			Cause: "The _pelorus sidecar database stores state that failover and atomic commit rely on. " +
				"Tables whose names start with _pelorus store global indexes. Names that start with _plr_, " +
				"_rows_of_ or pelorus_block_ belong to workflows, and backups and binlog readers skip them.",
			Hint: "Use the pelorus commands to inspect it."},
		{Code: Killed, Errno: errno.Interrupted, RPC: Canceled,
			Text:  "query execution was interrupted",
			Cause: "The statement was interrupted by KILL, or the client disconnected.",
			Hint:  "No action is needed."},
		{Code: NoSuchThread, Errno: errno.NoSuchThread, RPC: NotFound,
			Text: "unknown thread id: %d", Args: []string{"id"},
			Cause: "This gateway has no connection with that ID.",
			Hint: "Connection IDs are local to each gateway. Run SHOW PROCESSLIST on the gateway that has the " +
				"connection."},
		{Code: UnknownStatement, Errno: errno.UnknownStatement, RPC: NotFound,
			Text: "unknown prepared statement handler (%v)", Args: []string{"id or name"},
			Cause: "The statement was never prepared in this session, it was closed, or the session was reset.",
			Hint:  "Prepare the statement again."},
		{Code: DatabaseDenied, Errno: errno.DatabaseAccessDenied, RPC: PermissionDenied,
			Text: "access denied for user '%s' to database '%s'", Args: []string{"user", "keyspace"},
			Cause: "The user is not allowed to use the database.",
			Hint:  "Grant access to the database with GRANT or \"pelorus user grant\"."},
		{Code: PrivilegeNeeded, Errno: errno.PrivilegeNeeded, RPC: PermissionDenied,
			Text: "access denied; you need the %s privilege for this operation", Args: []string{"privilege"},
			Cause: "The statement affects entire servers or the whole cluster.",
			Hint:  "Use the pelorus commands, or connect as a user with that privilege."},
		{Code: LocalInfileRefused, Errno: errno.LocalFilesDisabled, RPC: FailedPrecondition,
			Text:  "loading local data is disabled; it must be enabled on the client too",
			Cause: "The client did not enable LOCAL INFILE when it connected.",
			Hint:  "Enable it in the client, for example with mysql --local-infile=1."},
		{Code: NotThreadOwner, Errno: errno.KillDenied, RPC: PermissionDenied,
			Text: "you are not owner of thread %d", Args: []string{"id"},
			Cause: "KILL named a connection that belongs to another user.",
			Hint:  "Connect as that user or as one with CONNECTION_ADMIN, or run \"pelorus user kill\"."},
		{Code: TooManyStatements, Errno: errno.TooManyStatements, RPC: ResourceExhausted,
			Text: "can't create more than %d prepared statements in a session", Args: []string{"limit"},
			Cause: "The client prepares statements without closing them.",
			Hint:  "Close statements, or let the driver reuse them."},
		{Code: NoOpenCursor, Errno: errno.NoOpenCursor, RPC: FailedPrecondition,
			Text: "the statement (%d) has no open cursor", Args: []string{"id"},
			Cause: "The client sent COM_STMT_FETCH for a statement that was executed without a cursor, or whose " +
				"cursor is exhausted. The gateway opens at most eight cursors for a session.",
			Hint: "Read the rows from the COM_STMT_EXECUTE response. Execute the statement again to get a " +
				"new result."},
		{Code: GatewayShutdown, Errno: errno.ServerShutdown, RPC: Unavailable, Retry: true, Closes: true,
			Text: "this gateway is shutting down and did not run the statement; reconnect",
			Cause: "The gateway is shutting down. It responded to the client's earlier statements, but did not run " +
				"the statement that received this error.",
			Hint: "Reconnect, to another gateway if one is available, and retry the statement."},
		{Code: ConnectionAge, Errno: errno.ServerShutdown, RPC: Unavailable, Retry: true, Closes: true,
			Text:  "the connection has reached its maximum age, and the command did not run; reconnect",
			Cause: "The connection was older than the gateway's --max-connection-age, and was idle or sent a ping.",
			Hint:  "Reconnect. Let the application's pool check idle connections before it uses them."},
		{Code: BadProxyHeader, Errno: errno.BadHandshake, RPC: InvalidArgument, Closes: true,
			Text:  "a connection from %s must begin with a PROXY protocol header: %s",
			Args:  []string{"address", "cause"},
			Cause: "The address is in the gateway's --proxy-protocol-networks, but sent no valid header.",
			Hint:  "Turn on the PROXY protocol in the load balancer, and list only the balancer's addresses."},
	}
}
