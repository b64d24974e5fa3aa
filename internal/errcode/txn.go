package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about transactions and the outcome of writes.
const (
	MultiShardInSingle  Code = 1201 // open shard, other shard
	OutcomeUnknown      Code = 1202 // detail
	OutcomeUnknownClose Code = 1203
	TxnRolledBack       Code = 1204 // reason
	PrepareFailed       Code = 1208 // shard
	XAForbidden         Code = 1209
	RedoTooLarge        Code = 1211 // bytes
	PartialWrite        Code = 1212 // committed, total
	TxnStateChange      Code = 1213
	NotReplayable       Code = 1215 // shard, reason
	SessionLost         Code = 1216
	LockedCommit        Code = 1217 // shard, other shard
	PartialCommand      Code = 1218 // parts, cause
	SplitTxnOnlyReads   Code = 1219
	Deadlock            Code = 1230
	NoSnapshot          Code = 1231 // reason
	NoReadLock          Code = 1232 // keyspace, reason
	ReadLockExpires     Code = 1233 // keyspace, duration
	ReadLockMissed      Code = 1234 // keyspace, reason
)

func txnErrors() []Info {
	return []Info{
		{Code: MultiShardInSingle, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "the transaction is on shard %s and would now write to %s, but transaction_mode is 'single'",
			Args:  []string{"shard", "other shard"},
			Cause: "The session allows transactions on one shard only.",
			Hint: "SET transaction_mode = 'atomic', or keep the transaction to one sharding key. The transaction is " +
				"still open, unless COMMIT has returned this error."},
		{Code: OutcomeUnknown, Errno: errno.CommitFailed, RPC: Unknown,
			Text: "the outcome of the COMMIT is not known: %s", Args: []string{"detail"}, Closes: true,
			Cause: "The gateway lost its connection to a server after sending COMMIT, or the server reported a " +
				"shutdown or a killed statement. The transaction may or may not have committed. If the message " +
				"says that it is committed, one of its shards was unavailable for 30 seconds afterward.",
			Hint: "Reconnect and check whether the transaction's changes are present before retrying. An atomic " +
				"transaction is committed or rolled back on all shards within seconds."},
		// Errno 2013 would fit best, but MariaDB's client library treats a server error in the
		// range 2000 to 2999 as a malformed packet.
		{Code: OutcomeUnknownClose, Errno: errno.CommitFailed, RPC: Unknown,
			Text:  "lost connection to the server during the query; whether it took effect is not known",
			Cause: "The gateway lost its connection to a server during an autocommit write.", Closes: true,
			Hint: "Reconnect and check whether the change is present before retrying."},
		{Code: TxnRolledBack, Errno: errno.Deadlock, RPC: Aborted, Retry: true,
			Text: "the transaction was rolled back: %s", Args: []string{"reason"},
			Cause: "A server aborted the transaction because of a deadlock, a reparent, or a lost connection " +
				"before COMMIT.",
			Hint: "Retry the whole transaction."},
		{Code: PrepareFailed, Errno: errno.CommitFailed, RPC: Aborted, Retry: true,
			Text:  "shard %s could not prepare the transaction, so it was rolled back on all shards",
			Args:  []string{"shard"},
			Cause: "The prepare phase of a cross-shard commit failed on one shard. No shard committed.",
			Hint:  "Retry the whole transaction. The server's error is appended to the message."},
		{Code: XAForbidden, Errno: errno.XAWrongState, RPC: Unimplemented,
			Text: "XA statements are not accepted: a prepared XA transaction could bypass server fencing",
			Cause: "MySQL and MariaDB allow XA transactions to commit on read-only servers, and may lose them " +
				"in a crash.",
			Hint: "Use ordinary transactions. They are atomic across shards."},
		{Code: RedoTooLarge, Errno: errno.TransactionCacheFull, RPC: ResourceExhausted,
			Text: "the cross-shard transaction has %d bytes of statements, more than the limit of %d",
			Args: []string{"bytes", "limit"},
			Cause: "Atomic commit stores the statements until all shards have committed. Beyond this limit, a " +
				"gateway keeps them in a temporary file, which it could not write. The cause is " +
				"appended to the message. The statement had no effect, and the transaction stays open.",
			Hint: "Make room in the gateway's TMPDIR, or split the transaction."},
		{Code: PartialWrite, Errno: errno.CommitFailed, RPC: Aborted,
			Text:  "the transaction was committed on %d of %d shards only (transaction_mode is 'multi')",
			Args:  []string{"committed", "total"},
			Cause: "In mode 'multi' shards commit one after another; one of them failed.",
			Hint:  "Repair the data manually, and use transaction_mode = 'atomic'."},
		{Code: TxnStateChange, Errno: errno.TransactionInProgress, RPC: FailedPrecondition,
			Text:  "transaction characteristics can't be changed while a transaction is in progress",
			Cause: "SET TRANSACTION and transaction_mode apply to transactions that begin later.",
			Hint:  "COMMIT or ROLLBACK first."},
		{Code: NotReplayable, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "a transaction cannot be unsafe for replay on both %s (%s) and %s (%s)",
			Args: []string{"shard", "reason", "other shard", "other reason"},
			Cause: "Atomic commit stores the writes of a cross-shard transaction so that recovery can replay " +
				"them. All shards but one must get writes by key with known values. The gateway could not rewrite " +
				"this statement into that form, usually because of a trigger or a stored routine. The statement " +
				"had no effect, and the transaction stays open.",
			Hint: "If a reason ends in \"below REPEATABLE READ\", use that isolation level. Otherwise, have stored " +
				"code address its rows by a unique key, read generated values after the COMMIT, or " +
				"give up atomicity with SET transaction_mode = 'multi'."},
		{Code: SessionLost, Errno: errno.ServerShutdown, RPC: Aborted, Retry: true, Closes: true,
			Text: "this session's named locks, table locks or temporary tables were lost with their server; reconnect",
			Cause: "This session state exists on a single server, which was fenced, has failed or is no longer the " +
				"primary. Other sessions may have acquired the locks since. The statement that received this error " +
				"did not run.",
			Hint: "Reconnect, then reacquire the locks or recreate the temporary tables before continuing."},
		{Code: LockedCommit, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "writes to %s and %s cannot commit atomically under LOCK TABLES, and were rolled back; use a " +
				"transaction instead of the locks, or SET transaction_mode = 'multi'",
			Args: []string{"shard", "other shard"},
			Cause: "Under LOCK TABLES, a server does not let the connection write the records of an atomic commit. " +
				"A crash could therefore leave the writes on only some shards.",
			Hint: "Lock the rows with SELECT ... FOR UPDATE in a transaction. A default dump is not affected."},
		{Code: PartialCommand, Errno: errno.Unknown, RPC: Aborted,
			Text: "do not repeat this command, because %d of its parts may have changed data before another failed: %s",
			Args: []string{"parts", "cause"},
			Cause: "A multi-statement query, a bulk execution, SET, DO or a query whose function writes on several " +
				"shards met a temporary failure after it had written. The appended error describes only the part " +
				"that failed.",
			Hint: "Roll back any open transaction, check which changes are present, and send only the rest."},
		{Code: SplitTxnOnlyReads, Errno: errno.ReadOnlyTransaction, RPC: FailedPrecondition,
			Text: "cannot write or take a lock in a READ ONLY transaction that read/write splitting has begun; " +
				"run the statement outside the transaction, or SET read_splitting = 'off' before it",
			Cause: "The transaction reads from replicas, where a lock would not stop any writer.",
			Hint:  "The transaction is still open. One whose first statement takes a lock stays on the primaries."},
		{Code: Deadlock, Errno: errno.Deadlock, RPC: Aborted, Retry: true,
			Text: "Deadlock found when trying to get lock across shards; try restarting transaction",
			Cause: "Transactions waited for each other's row locks on different shards. The gateway rolled back " +
				"the youngest one on all shards.",
			Hint: "Retry the whole transaction. Lock rows in a consistent order to avoid deadlocks."},
		{Code: NoSnapshot, Errno: errno.Unknown, RPC: Unavailable, Retry: true,
			Text: "no consistent snapshot across shards: %s", Args: []string{"reason"},
			Cause: "The statement needs a shard that was unavailable, or had not finished a cross-shard " +
				"transaction, when the snapshot was taken. Or it needs another keyspace that can no longer join.",
			Hint: "Start the transaction again. If the error persists, see `pelorus queries transaction list`."},
		{Code: NoReadLock, Errno: errno.Unknown, RPC: Unavailable, Retry: true,
			Text: "cannot lock keyspace %s at a position of its binlog: %s", Args: []string{"keyspace", "reason"},
			Cause: "FLUSH TABLES WITH READ LOCK needs etcd, every primary of the keyspace, a merged binlog that is " +
				"up to date, and a moment without commits.",
			Hint: "See `pelorus changes binlog status`, and try again."},
		{Code: ReadLockExpires, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "a read lock stops the writes to keyspace %s for only %s; after that, only its own session reads " +
				"the rows at its binlog position",
			Args: []string{"keyspace", "duration"},
			Cause: "This is a warning of FLUSH TABLES WITH READ LOCK. UNLOCK TABLES returns it as an error if writes " +
				"have resumed and the session has read nothing, because the lock was then meant for another program.",
			Hint: "Dump with --single-transaction --source-data."},
		{Code: ReadLockMissed, Errno: errno.Unknown, RPC: Aborted, Retry: true,
			Text: "the snapshot is not at the position of this user's read lock on keyspace %s: %s",
			Args: []string{"keyspace", "reason"},
			Cause: "Another session of the user has run FLUSH TABLES WITH READ LOCK. A program such as mydumper then " +
				"expects all its snapshots to be the same, but a write has committed since.",
			Hint: "Start the dump again. Give dumps an account of their own."},
	}
}
