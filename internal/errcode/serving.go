package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about shard availability and connections to servers.
const (
	NoPrimary          Code = 1301 // shard
	NoReplica          Code = 1302 // type, shard
	PoolExhausted      Code = 1303 // tablet, size
	ServerUnreachable  Code = 1304 // address
	BufferFull         Code = 1306 // shard
	KeyspaceIncomplete Code = 1308 // keyspace, missing key range
	ServerLost         Code = 1310 // address
	NotReady           Code = 1312
	ServerFull         Code = 1313 // address
	ServerStalled      Code = 1314 // cause
	AccountNotReady    Code = 1790 // tablet, account
)

func servingErrors() []Info {
	return []Info{
		{Code: NoPrimary, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "shard %s has no serving primary", Args: []string{"shard"},
			Cause: "The primary is down, a reparent is in progress, or the shard has never had a primary.",
			Hint: "Wait for the recovery to finish. Check \"pelorus status\" and \"pelorus orchestrator recovery " +
				"list\"."},
		{Code: NoReplica, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "no healthy %s serves shard %s", Args: []string{"tablet type", "shard"},
			Cause: "The shard has no tablets of this type, or all of them are down or lagging too far behind.",
			Hint:  "See \"pelorus tablet list\", add replicas, or read from the primary."},
		{Code: PoolExhausted, Errno: errno.OutOfResources, RPC: ResourceExhausted, Retry: true,
			Text: "no free connection to tablet %s in a pool of %d", Args: []string{"tablet", "size"},
			Cause: "All connections in the gateway's pool for the server were busy or reserved for other users, " +
				"and the statement timed out waiting for one.",
			Hint: "Look for slow statements and long transactions (SHOW PROCESSLIST), or raise the pool size."},
		{Code: ServerUnreachable, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "cannot connect to the server at %s", Args: []string{"address"},
			Cause: "The server is down or unreachable over the network.",
			Hint:  "Check \"pelorus status\". Recovery of a dead primary starts automatically."},
		{Code: BufferFull, Errno: errno.ServerUnavailable, RPC: ResourceExhausted, Retry: true,
			Text: "shard %s is being reparented and the failover buffer is full", Args: []string{"shard"},
			Cause: "The gateway buffers a limited number of statements during a failover.",
			Hint:  "Retry in a second."},
		{Code: KeyspaceIncomplete, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "keyspace '%s' has no serving shard for %s", Args: []string{"keyspace", "key range"},
			Cause: "The serving shards do not cover all keyspace ids.",
			Hint:  "Check \"pelorus shard list KEYSPACE\" and mark the missing shard as serving."},
		{Code: ServerLost, Errno: errno.ServerUnavailable, RPC: Unavailable,
			Text: "lost connection to the server at %s during the query", Args: []string{"address"},
			Cause: "The server went down or closed the connection during a read. The client may already have " +
				"received some rows.",
			Hint: "Retry the statement. No data was changed."},
		{Code: NotReady, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "the gateway is not ready: %s", Args: []string{"reason"},
			Cause: "The gateway has not read the topology yet.",
			Hint:  "Wait until the gateway's /healthz reports that it is ready. Check that etcd is reachable."},
		{Code: ServerFull, Errno: errno.OutOfResources, RPC: ResourceExhausted, Retry: true,
			Text: "the server at %s has reached its connection limit", Args: []string{"address"},
			Cause: "The server's connections stayed in use for --pool-wait, apart from those that gateways leave " +
				"for commits and administration, or an account has reached its limit.",
			Hint: "Retry later. Look for long transactions (pelorus user connections) and for clients that " +
				"connect to the server directly, or raise max_connections."},
		{Code: ServerStalled, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "the shard is unavailable and the statement had no effect: %s", Args: []string{"cause"},
			Cause: "The server has not responded, or has completed no commit, for the gateway's --stall-timeout. " +
				"While only commits are blocked, reads still work.",
			Hint: "Retry later. \"pelorus status\" shows the cause and the state of the recovery."},
	}
}
