package sqlfuzz

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// This file finds out whether a statement that has not returned is waiting for a row lock.

// call is a statement that runs in the background.
type call struct {
	done chan struct{}
	answer
}

func (c *cluster) begin(s *session, st script.Statement) *call {
	k := &call{done: make(chan struct{})}
	go func() {
		defer close(k.done)
		k.answer = s.run(c.t.Context(), st)
	}()
	return k
}

// finished reports whether the answer may be read.
func (k *call) finished() bool {
	select {
	case <-k.done:
		return true
	default:
		return false
	}
}

// finishesWithin is like finished, but waits up to d.
func (k *call) finishesWithin(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-k.done:
		return true
	case <-timer.C:
		return false
	}
}

// pollInterval is how often the servers are asked about a statement that has not returned.
const pollInterval = 5 * time.Millisecond

var waitingThread = regexp.MustCompile(`(?m)^LOCK WAIT .*\n\w+ thread id ([0-9]+),`)

// waiters returns the IDs of a server's connections that wait for a row lock. A connection is
// absent as soon as its lock is granted, even if its thread has not run since.
//
// It avoids innodb_trx, which is a cached copy. Reading that often would also keep the copy from
// being refreshed for the gateways' deadlock detectors.
func (c *cluster) waiters(s server) (ids []string) {
	if !s.conn.IsMariaDB() {
		// MySQL's InnoDB status omits the transactions that have only shared locks.
		for _, row := range c.rows(s, "SELECT t.PROCESSLIST_ID FROM performance_schema.data_lock_waits w "+
			"JOIN performance_schema.threads t ON t.THREAD_ID = w.REQUESTING_THREAD_ID") {
			ids = append(ids, row[0].String())
		}
		return ids
	}
	status := c.rows(s, "SHOW ENGINE INNODB STATUS")[0][2].String()
	// The report of the latest deadlock comes first, and also has waiting transactions.
	_, transactions, _ := strings.Cut(status, "LIST OF TRANSACTIONS")
	for _, m := range waitingThread.FindAllStringSubmatch(transactions, -1) {
		ids = append(ids, m[1])
	}
	return ids
}

// shardWaiters identifies the waiting connections of all shards.
func (c *cluster) shardWaiters() (all []string) {
	for i, s := range c.shards {
		for _, id := range c.waiters(s) {
			all = append(all, fmt.Sprint(i, "/", id))
		}
	}
	return all
}

// waitsOnReference returns false when a statement has returned on the reference server, and true
// when it waits there.
func (c *cluster) waitsOnReference(op *operation) bool {
	for !op.want.finishesWithin(pollInterval) {
		// MariaDB implements NOWAIT as a wait with a timeout of zero.
		if op.neverWaits() {
			continue
		}
		if slices.Contains(c.waiters(c.reference), fmt.Sprint(op.actor.want.conn.ConnectionID())) {
			return true
		}
	}
	return false
}

// waitsOnShards returns false when a gateway's statement has returned, and true when it has waited
// for at least the duration d. The servers do not show which client a connection serves, so the
// caller names the waiters that belong to another statement.
func (c *cluster) waitsOnShards(k *call, others []string, d time.Duration) bool {
	for !k.finishesWithin(pollInterval) {
		isNew := func(waiter string) bool { return !slices.Contains(others, waiter) }
		if slices.ContainsFunc(c.shardWaiters(), isNew) {
			return !k.finishesWithin(d)
		}
	}
	return false
}

// interrupt ends a statement that waits. control is another connection to the same address.
func (c *cluster) interrupt(k *call, victim, control *session) {
	// The statement may not have reached the server on which it will wait, so one KILL may be
	// early.
	for !k.finished() {
		execute(c.t, control.conn, fmt.Sprint("KILL QUERY ", victim.conn.ConnectionID()))
		k.finishesWithin(5 * time.Second)
	}
}
