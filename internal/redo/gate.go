package redo

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"
)

// A consistent snapshot of several shards needs a moment at which no transaction has committed on
// only some of them. Gap locks on the decision table stop new decisions, and the transactions that
// are already decided are then awaited.

// isolationVariable has another name in MariaDB, which ignores comments for MySQL 5.7 and later.
const isolationVariable = "/*!50720 transaction_isolation */ /*M! tx_isolation */"

// GateSettings returns the statement that readies a connection for LockDecisions. It turns
// autocommit off, and makes the server close the connection if it is idle for three seconds.
// snapshotIsolation is true if the server has innodb_snapshot_isolation.
func GateSettings(snapshotIsolation bool) string {
	settings := "SET SESSION autocommit = 0, wait_timeout = 3, innodb_lock_wait_timeout = 1, lock_wait_timeout = 1, " +
		isolationVariable + " = 'REPEATABLE-READ'"
	if snapshotIsolation {
		settings += ", " + NoSnapshotIsolation // SelectRecords locks rows that have changed
	}
	return settings
}

// ResetSettings returns the statement that undoes GateSettings. Turning autocommit on also ends the
// transaction, and so releases its locks.
func ResetSettings(snapshotIsolation bool) string {
	reset := "SET SESSION autocommit = 1, wait_timeout = DEFAULT, innodb_lock_wait_timeout = DEFAULT, " +
		"lock_wait_timeout = DEFAULT, " + isolationVariable + " = DEFAULT"
	if snapshotIsolation {
		reset += ", innodb_snapshot_isolation = DEFAULT"
	}
	return reset
}

// LockDecisions returns the query that blocks new decisions and peer markers until the transaction
// ends. It waits for uncommitted ones. Each row has the ID of a commit decision and an empty
// string, or the ID of a marker and the keyspace that it names.
//
// future must sort after the IDs in use. Locking that gap first keeps the scan from chasing new
// rows.
func LockDecisions(future string) string {
	const committed = "state = '" + string(Commit) + "'"
	const from = "(SELECT txn_id, IF(" + committed + ", '', participants) FROM " + decisionTable +
		" FORCE INDEX (PRIMARY) WHERE "
	return from + "txn_id >= " + hex(future) + " AND " + committed + " LIMIT 1 LOCK IN SHARE MODE) UNION ALL " +
		from + committed + " OR txn_id LIKE '" + PeerPrefix + "%' LOCK IN SHARE MODE)"
}

// A peer marker on a shard says that transactions write to both that shard and another keyspace, so
// that a snapshot of one must also pause the other. It is a row of the decision table, which has
// the properties that it needs: LockDecisions reads and blocks it, and agents delete it when it is
// old. Its state is abort, and its only participant is the keyspace.
const (
	// PeerPrefix starts the ID of a marker. The ID of a transaction starts with a digit.
	PeerPrefix = "keyspace-"
	// PeerPeriod is how often a gateway must insert a marker while it commits such transactions.
	PeerPeriod = time.Hour
	// PeerLifetime is how long a marker lasts at least after a transaction has relied on it.
	PeerLifetime = 24 * time.Hour
)

// InsertPeer returns the statement that adds the marker for a keyspace, unless it exists. period
// counts the PeerPeriods since the Unix epoch.
func InsertPeer(keyspace string, period int64) string {
	// Each period has a row of its own. An agent could be about to delete a row that is renewed.
	sum := sha256.Sum256([]byte(keyspace)) // the name could be too long for an ID
	id := fmt.Sprintf("%s%x-%d", PeerPrefix, sum[:16], period)
	// Agents judge a row's age by created_at.
	return fmt.Sprintf("INSERT IGNORE INTO "+decisionTable+" (txn_id, state, participants, created_at) "+
		"VALUES (%s, '%s', %s, NOW(6) + INTERVAL %d SECOND)",
		hex(id), Abort, hex(keyspace), (PeerLifetime+PeerPeriod)/time.Second)
}

// TurnLock returns the name of the lock with which gateways take turns to pause a shard's commits.
// Any user can take named locks, so the name derives from the key; see the function Key.
func TurnLock(key []byte, shard string) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, string(key), "turn ", shard)))
}

// SelectCoordinators returns a query for txn_id and coordinator of all records.
func SelectCoordinators() string {
	return "SELECT txn_id, coordinator FROM " + redoTable + " WHERE seq = 0"
}

// SelectFootprints is like SelectCoordinators, but adds the footprint, and 1 if MarkFailing has
// run.
func SelectFootprints() string {
	return "SELECT txn_id, coordinator, footprint, " + isFailing + " FROM " + redoTable + " WHERE seq = 0"
}

// A transaction that writes one shard has no decision that a pause could block. If it relies on a
// parent, or on the absence of children, on another shard, it waits for the pause's named lock
// instead. A snapshot then cannot have it without the commit on which it relies.
func pauseLock(shard string, key []byte) string { return TurnLock(key, "pause "+shard) }

// TakePause returns a query that takes that lock, and yields 1 if it has.
func TakePause(shard string, key []byte) string {
	return "SELECT GET_LOCK('" + pauseLock(shard, key) + "', 1)"
}

// ReleasePause returns the statement that releases it.
func ReleasePause(shard string, key []byte) string {
	return ChangeLocks(nil, []string{pauseLock(shard, key)})
}

// SelectPause returns a query that has a row while it is taken.
func SelectPause(shard string, key []byte) string {
	return "SELECT 'pause' FROM DUAL WHERE IS_USED_LOCK('" + pauseLock(shard, key) + "')"
}

// SelectRecords returns a query that lists which of the transactions have a record. If wait is set,
// it first waits for those that are locked. The list must not be empty.
func SelectRecords(txnIDs []string, wait bool) string {
	const query = "SELECT txn_id FROM " + redoTable + " FORCE INDEX (PRIMARY) WHERE seq = 0 AND txn_id "
	if !wait {
		return query + "IN (" + literals(txnIDs) + ")"
	}
	// For a list, a server may scan the whole of this small table. It would then wait for undecided
	// transactions, which the caller's pause keeps from finishing.
	lookups := make([]string, len(txnIDs))
	for i, id := range txnIDs {
		lookups[i] = "(" + query + "= " + hex(id) + " LOCK IN SHARE MODE)"
	}
	return strings.Join(lookups, " UNION ALL ")
}
