package redo

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/redo/footprint"
)

// Mark is a suffix of a transaction's ID. It lets other transactions find the records that matter
// to a remote foreign key, or to a search for rows that move. See "Lost locks" in
// docs/design/foreign-keys.md.
type Mark string

// The marks. An ID can have all of them.
const (
	AddsChildren   Mark = ".children" // the transaction has given a row a parent
	RemovesParents Mark = ".parents"  // it has deleted a parent, or changed its key
	MovesRows      Mark = ".moves"    // it has moved a row or a unique value to another shard
)

// Search is a pair of queries for the IDs of some records. Usually there are none, which the first
// query shows at a lower cost.
type Search struct {
	Superset, Exact string
}

// Append returns the search with more SQL at the end of both queries.
func (s Search) Append(sql string) Search { return Search{s.Superset + sql, s.Exact + sql} }

// SearchMarked finds those records of SelectAwaited that have the mark.
func SearchMarked(m Mark, tables footprint.Set) Search {
	return Search{selectIDs, SelectAwaited(tables)}.Append(" AND " + m.condition())
}

// SearchUnheld is like SearchMarked, but omits the records of hold steps that are waiting or
// orphaned. Those have all their row locks.
func SearchUnheld(m Mark, tables footprint.Set) Search {
	return SearchMarked(m, tables).Append(" AND IS_USED_LOCK(" + stateLock(waitingLock, "txn_id") + ") IS NULL")
}

const selectIDs = "SELECT txn_id FROM " + redoTable + " WHERE seq = 0"

func (m Mark) condition() string { return "txn_id LIKE " + hex("%"+string(m)+"%") }

// The times of a read lease. All gateways must agree on them, so they are part of upgrade.Format.
const (
	// LeaseTerm is how long a lease lasts, from before SelectLease was sent.
	LeaseTerm = 20 * time.Millisecond
	// LeaseWait is how long a record with MovesRows must have existed until no gateway has a lease
	// for its server. The margin is for monotonic clocks that run at different rates.
	LeaseWait = LeaseTerm + LeaseTerm/4
)

// SelectLease returns a query that has a row if the server grants a read lease. A read-only server
// grants none, because it may lack the primary's records. Neither does one whose default is READ
// UNCOMMITTED, which hides a record as soon as its hold step has deleted it.
func SelectLease() string {
	return "SELECT 1 FROM DUAL WHERE CONCAT(@@GLOBAL.read_only) IN ('0', 'OFF') AND NOT EXISTS (" +
		selectIDs + " AND " + MovesRows.condition() + ") AND " +
		"/*!50720 @@transaction_isolation */ /*M! @@tx_isolation */ <> 'READ-UNCOMMITTED' LIMIT 1"
}
