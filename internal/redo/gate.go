package redo

// A consistent snapshot of several shards needs a moment at which no transaction has committed on
// only some of them. Gap locks on the decision table stop new decisions, and the transactions that
// are already decided are then awaited.

// LockDecisions returns the statements that block new decisions until the transaction ends. They
// wait for uncommitted ones. The last lists the IDs of the commit decisions. The server ends the
// transaction if the connection is idle for three seconds.
//
// future must sort after the IDs in use. Locking that gap first keeps the scan from chasing new
// rows. snapshotIsolation is true if the server has innodb_snapshot_isolation.
func LockDecisions(future string, snapshotIsolation bool) []string {
	settings := "SET SESSION wait_timeout = 3, innodb_lock_wait_timeout = 1, lock_wait_timeout = 1"
	if snapshotIsolation {
		settings += ", " + NoSnapshotIsolation // SelectRecords locks rows that have changed
	}
	const from = "SELECT txn_id FROM " + decisionTable + " FORCE INDEX (PRIMARY) WHERE "
	return []string{
		settings,
		"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
		"BEGIN",
		"DO (" + from + "txn_id >= " + hex(future) + " LIMIT 1 LOCK IN SHARE MODE)",
		from + "state = '" + string(Commit) + "' LOCK IN SHARE MODE",
	}
}

// ResetSettings returns the statement that undoes the settings of LockDecisions.
func ResetSettings(snapshotIsolation bool) string {
	reset := "SET SESSION wait_timeout = DEFAULT, innodb_lock_wait_timeout = DEFAULT, lock_wait_timeout = DEFAULT"
	if snapshotIsolation {
		reset += ", innodb_snapshot_isolation = DEFAULT"
	}
	return reset
}

// SelectCoordinators returns a query for txn_id and coordinator of all records.
func SelectCoordinators() string { return "SELECT txn_id, coordinator FROM " + redoTable }

// SelectRecords returns a query that lists which of the transactions have a record. If wait is set,
// it first waits for those that are locked. The list must not be empty.
func SelectRecords(txnIDs []string, wait bool) string {
	sql := "SELECT txn_id FROM " + redoTable + " FORCE INDEX (PRIMARY) WHERE seq = 0 AND txn_id IN (" +
		literals(txnIDs) + ")"
	if wait {
		sql += " LOCK IN SHARE MODE"
	}
	return sql
}
