package txresolver

import (
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// This file has the resolver's decisions. They do no I/O of their own.

// mayBeAbandoned reports whether a record deserves a job. connected tells whether the connection
// that saved it still exists.
func (h *header) mayBeAbandoned(connected bool, t Timings) bool {
	// A connection in the hold step outlives its gateway.
	gatewayGone := !connected || h.hold == redo.HoldOrphaned
	// The connection is only a hint, because connections are reused and their IDs restart with the
	// server. Only the lock on the record proves that the transaction is active, and a job tests
	// it.
	return gatewayGone || h.age >= t.Grace
}

// overdue reports whether a gateway that is still connected loses the transaction.
func (h *header) overdue(t Timings) bool { return h.age >= t.KillAfter }

// abandonedInHold reports whether the transaction waits for a gateway that is gone or too slow.
func (h *header) abandonedInHold(t Timings) bool {
	return h.hold == redo.HoldOrphaned || (h.hold == redo.HoldWaiting && h.overdue(t))
}

// allowsJob reports whether a job may start in this phase. opening is true for a job of BeforeOpen.
func (p phase) allowsJob(opening bool) bool {
	// The two kinds use different accounts: only a job of BeforeOpen can write to a fenced server.
	if opening {
		return p == phaseOpening
	}
	return p == phaseOpen
}

// decisionLog is the place on the coordinator's shard where one transaction's decision is stored.
type decisionLog interface {
	// read returns the decision, or "" if there is none.
	read() (redo.Decision, error)
	// insertAbort stores an abort. It returns the server's error if a decision exists or is locked.
	insertAbort() error
	// barrier waits until the commits that are visible have been acknowledged by a replica.
	barrier() error
}

// settle returns a transaction's decision, which is durable and final. If there is none, it records
// an abort. The result is meaningless with an error.
func settle(log decisionLog) (redo.Decision, error) {
	decision, err := log.read()
	if err != nil {
		return "", fmt.Errorf("read the decision: %w", err)
	}
	if decision == "" {
		// The gateway may be committing right now. The table's primary key picks the winner.
		err := log.insertAbort()
		switch {
		case err == nil:
			return redo.Abort, nil
		case errno.Is(err, errno.LockWaitTimeout, errno.Deadlock):
			return "", errUndecided // the gateway has inserted its decision but not committed it
		case !errno.Is(err, errno.DuplicateEntry):
			return "", err
		}
		if decision, err = log.read(); err != nil {
			return "", fmt.Errorf("read the decision: %w", err)
		}
		if decision == "" {
			return "", errUndecided
		}
	}
	// A commit can be visible before a replica has it, and a failover would then lose it after the
	// participant has committed. A lost abort is harmless: its transaction is lost with it.
	if decision == redo.Commit {
		return decision, log.barrier()
	}
	return decision, nil
}

// after returns the state that follows a failed job.
func (t retryState) after(err error, now time.Time) retryState {
	_, replayFailed := errors.AsType[*replayError](err)
	next := retryState{attempts: t.attempts + 1, err: err, replayFailed: replayFailed}
	next.acceptsDifference = t.acceptsDifference
	// A locked record is not a failure. Its gateway may die at any moment, and the rows are
	// unprotected from then until the next job, so the delay must not grow.
	if errors.Is(err, errBusy) {
		next.attempts = 0
		next.next = now.Add(minRetryDelay)
		return next
	}
	next.next = now.Add(retryDelay(next.attempts))
	return next
}

const (
	minRetryDelay = 250 * time.Millisecond
	maxRetryDelay = 10 * time.Second
)

// retryDelay returns the backoff after the given number of attempts.
func retryDelay(attempts int) time.Duration {
	return retry.Backoff{Min: minRetryDelay, Max: maxRetryDelay}.Delay(attempts)
}

// canDeleteDecision reports whether every participant except the first, the coordinator, has
// confirmed that it has no redo record. gone holds the shards that no longer exist.
func canDeleteDecision(
	txnID string, participants []string, clean map[string]map[string]bool, gone map[string]bool,
) bool {
	for _, p := range participants[min(1, len(participants)):] {
		if !gone[p] && !clean[p][txnID] {
			return false
		}
	}
	return true
}
