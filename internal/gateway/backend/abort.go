package backend

import "slices"

// OnServers reports whether a server may have a transaction or table locks of the session.
func (t *Txn) OnServers() bool {
	return t.locked || slices.ContainsFunc(t.shardSessions, (*ShardSession).mayBeInTxn)
}

// MayBeOpen is like Open, but is also true if a failed statement may have begun a transaction.
func (t *Txn) MayBeOpen() bool {
	return t.explicit || slices.ContainsFunc(t.shardSessions, (*ShardSession).mayBeInTxn)
}

// OnReplicas reports whether the session holds a connection to a server that is not a primary.
func (t *Txn) OnReplicas() bool {
	return slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool {
		return p.shard.Primary == nil || p.shard.Primary.Pool != p.server
	})
}

// Abort rolls the transaction back on all shards and returns the error for the client.
func (b *Backend) Abort(cause error) error {
	b.abortErr = cause
	return b.HandleError(cause)
}

// LossReason explains to the client that the connection of its transaction was lost.
func (p *ShardSession) LossReason() string {
	return "lost the connection to the server at " + p.server.Addr() + p.replicaLossHint()
}

// replicaLossHint names the usual reason for which a working replica closes a connection. KILL
// carries no message, so the gateway cannot tell whether it applies.
func (p *ShardSession) replicaLossHint() string {
	if p.endpoint == nil || p.endpoint.Type == "primary" {
		return ""
	}
	return " (the replica " + p.endpoint.Alias + ", which ends transactions that block replication)"
}
