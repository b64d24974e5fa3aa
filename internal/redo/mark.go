package redo

import (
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
	MovesRows      Mark = ".moves"    // it has moved a row to another shard
)

// SelectMarked is SelectAwaited for the records that have the mark.
func SelectMarked(m Mark, tables footprint.Set) string {
	return SelectAwaited(tables) + " AND txn_id LIKE " + hex("%"+string(m)+"%")
}

// SelectUnheld is like SelectMarked, but omits the records of hold steps that are waiting or
// orphaned. Those have all their row locks.
func SelectUnheld(m Mark, tables footprint.Set) string {
	return SelectMarked(m, tables) + " AND IS_USED_LOCK(" + stateLock(waitingLock, "txn_id") + ") IS NULL"
}
