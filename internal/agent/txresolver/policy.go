package txresolver

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/retry"
)

// action is how the resolver handles a redo record.
type action int

const (
	// actionSkip leaves the record, because a gateway may still be committing it.
	actionSkip action = iota
	// actionResolve resolves the record unless it is locked.
	actionResolve
	// actionKill is like actionResolve but kills the connection that holds the lock.
	actionKill
)

// chooseAction picks the action for a record from its age and whether its connection exists. The
// connection is only a hint, because connections are reused and their IDs restart with the server.
// Only the lock on the record proves that the transaction is active.
func chooseAction(age time.Duration, alive bool, t Timings) action {
	switch {
	case !alive:
		return actionResolve
	case age >= t.KillAfter:
		return actionKill
	case age >= t.Grace:
		return actionResolve
	}
	return actionSkip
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
