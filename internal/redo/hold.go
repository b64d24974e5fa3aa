package redo

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// A server rolls back the transaction of an idle connection whose client has gone, but it does not
// interrupt a running procedure. A prepared participant therefore waits for the decision inside the
// hold step, and keeps its row locks and its rows even if the gateway dies.
//
// Decisions reach the procedure through named locks. A gateway's signal connection holds a ticket,
// for which the procedure waits. To signal, it takes the ticket's outcome lock and releases the
// ticket. Any user can take named locks, so the procedure checks which connection has that lock. If
// the ticket is released without a signal, the procedure polls for a lock whose name is derived
// from the key.

// Ticket is the name of a lock that a signal connection holds for one transaction.
type Ticket string

// NewTicket returns a ticket for the signal connection connID. random has up to 40 letters and
// digits.
func NewTicket(connID uint32, random string) Ticket { return Ticket(fmt.Sprint(connID, ".", random)) }

// Lock returns the name of the ticket's own lock.
func (t Ticket) Lock() string { return string(t) }

// Outcome returns the name of the lock that signals v.
func (t Ticket) Outcome(v Decision) string { return string(t) + "." + string(v) }

// Hold returns the call that deletes a record like Delete, sends a result set, and then waits for a
// signal. It commits or rolls back before it returns.
func (s Steps) Hold(txnID string, t Ticket) string {
	// MariaDB would apply the client's time limit to the whole call.
	return s.call("hold", txnID, string(t), "max_statement_time = 0")
}

// ChangeLocks returns the statement that takes named locks without waiting, and then releases
// others. The names need no quoting, and there must be at least one.
func ChangeLocks(take, release []string) string {
	var b strings.Builder
	separator := "DO "
	for _, name := range take {
		b.WriteString(separator + "GET_LOCK('" + name + "', 0)")
		separator = ", "
	}
	for _, name := range release {
		b.WriteString(separator + "RELEASE_LOCK('" + name + "')")
		separator = ", "
	}
	return b.String()
}

// Signal returns the statement that signals a decision without a ticket. The connection must stay
// open until the procedure has returned. keys must not be empty.
func Signal(txnID string, v Decision, keys ...[]byte) string {
	names := make([]string, len(keys))
	for i, key := range keys {
		names[i] = fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, string(key), string(v), txnID)))
	}
	return ChangeLocks(names, nil)
}

// The procedure takes these locks to show its state. They are only hints.
const (
	waitingLock  = "waiting"  // its first wait ended without a signal
	orphanedLock = "orphaned" // its signal connection is gone
)

func stateLock(state, txnID string) string {
	return "SHA2(CONCAT('" + state + "', " + txnID + "), 256)"
}

// SelectHolds returns a query with one row and a column per transaction. It is HoldOrphaned,
// HoldWaiting or empty. The list must not be empty.
func SelectHolds(txnIDs []string) string {
	columns := make([]string, len(txnIDs))
	for i, id := range txnIDs {
		columns[i] = fmt.Sprintf("IF(IS_USED_LOCK(%s), '%s', IF(IS_USED_LOCK(%s), '%s', ''))",
			stateLock(orphanedLock, hex(id)), HoldOrphaned, stateLock(waitingLock, hex(id)), HoldWaiting)
	}
	return "SELECT " + strings.Join(columns, ", ")
}

// SelectHolder returns a query for the ID of the connection in a waiting or orphaned hold step, or
// NULL.
func SelectHolder(txnID string) string {
	return "SELECT IS_USED_LOCK(" + stateLock(waitingLock, hex(txnID)) + ")"
}

// States of a transaction in the hold step.
const (
	HoldWaiting  = waitingLock
	HoldOrphaned = orphanedLock
)

// AwaitHold returns a query that yields 1 once a waiting or orphaned hold step has ended, or 0
// after the timeout. It does not wait for a step that has only just begun.
func AwaitHold(txnID string, seconds int) string {
	name := stateLock(waitingLock, hex(txnID))
	return fmt.Sprintf("SELECT GET_LOCK(%s, %d) AND RELEASE_LOCK(%[1]s)", name, seconds)
}

// holdBody returns the statements of the hold step after the record is deleted. The parameter
// shards has the ticket. Waits are short, because servers abort longer ones if the client is gone.
func holdBody() string {
	const free = "(GET_LOCK(shards, 1) AND RELEASE_LOCK(shards))"
	byTicket := func(v Decision) string {
		return "(IS_USED_LOCK(CONCAT(shards, '." + string(v) + "')) & 4294967295) = " +
			"CAST(SUBSTRING_INDEX(shards, '.', 1) AS UNSIGNED)"
	}
	signaled := func(v Decision) string {
		byKey := func(key string) string {
			return " OR IS_USED_LOCK(SHA2(CONCAT(" + key + ", '" + string(v) + "', id), 256))"
		}
		return byTicket(v) + byKey("LEFT(k, 32)") + byKey("RIGHT(k, 32)")
	}
	waiting, orphaned := stateLock(waitingLock, "id"), stateLock(orphanedLock, "id")
	// No error may end a wait, because the connection may be closed afterwards.
	const ignoreErrors = "DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "
	return "SELECT 1 LIMIT 1; " +
		// The normal case has as few statements as possible. It sets n from 1 to 2.
		"BEGIN " + ignoreErrors + "SET n = IF(" + free + " IS TRUE AND " + byTicket(Commit) + ", 2, 1); END; " +
		"IF n = 2 THEN COMMIT" + plainEnd + "; LEAVE steps; END IF; " +
		"BEGIN DECLARE k varbinary(64); DECLARE outcome, alone int DEFAULT 0; " +
		"BEGIN " + ignoreErrors + readKeys + "; DO GET_LOCK(" + waiting + ", 0); " +
		"WHILE outcome = 0 DO " +
		"SET outcome = IF(" + signaled(Commit) + ", 1, IF(" + signaled(Abort) + ", 2, 0)); " +
		"SET outcome = IFNULL(outcome, 0); " + // MySQL assigns NULL after an error
		"IF outcome > 0 THEN BEGIN END; " +
		"ELSEIF alone THEN SET alone = LEAST(alone + 1, 100); DO SLEEP(alone / 500); " +
		"ELSE SET alone = " + free + " IS TRUE; IF alone THEN DO GET_LOCK(" + orphaned + ", 0); END IF; " +
		"END IF; END WHILE; END; " +
		"IF outcome = 1 THEN COMMIT" + plainEnd + "; ELSE ROLLBACK" + plainEnd + "; END IF; " +
		"DO RELEASE_LOCK(" + orphaned + "), RELEASE_LOCK(" + waiting + "); LEAVE steps; END;"
}
