package backend

import "slices"

// OnServers reports whether a server may have a transaction or table locks of the session.
func (t *Txn) OnServers() bool {
	return t.locked || slices.ContainsFunc(t.shardSessions, (*ShardSession).mayBeInTxn)
}

// Abort rolls the transaction back on all shards and returns the error for the client.
func (b *Backend) Abort(cause error) error {
	b.abortErr = cause
	return b.HandleError(cause)
}
