// Package suspend decides when a primary suspends writes so that it can donate a clone.
//
// A clone waits for the donor's commits in progress. If those commits wait for a semi-sync ACK, and
// the only replica that could send one is the clone's recipient, none of them ever finishes. The
// primary breaks the cycle: it disconnects its clients, releases their commits and stays fenced
// until a replica can acknowledge again. See docs/design/liveness.md.
//
// The package is pure. The agent and the simulator run the same code.
package suspend

import "time"

const (
	// After is how long a commit must have waited with no semi-sync replica connected. It lets a
	// replica reconnect without any client being disconnected.
	After = 5 * time.Second
	// AfterSilence applies instead while the server counts a semi-sync replica as connected. That
	// replica may be hung or partitioned, but it may also be receiving a very large transaction.
	AfterSilence = 30 * time.Second
)

// Reason is the fence reason of a suspended primary.
const Reason = "no replica can acknowledge commits, so writes are suspended until a replica has been cloned"

// State describes a primary. The zero value of each field also stands for unknown.
type State struct {
	// Suspended is the previous result of Needed in this term.
	Suspended bool
	// Cloning is true if a semi-sync replica is out of service for a clone, and the durability
	// policy allows semi-sync.
	Cloning bool
	// NoAcker is true if the server counts no connected semi-sync replica. A primary that suspends
	// writes disconnects its replicas, so from then on it counts only those that respond.
	NoAcker bool
	// AckWait is how long the heartbeat commit has been waiting for an ACK.
	AckWait time.Duration
}

// Needed reports whether writes must be suspended.
func (s State) Needed() bool {
	switch {
	case !s.Cloning:
		return false
	case s.Suspended:
		return s.NoAcker
	case s.NoAcker:
		return s.AckWait >= After
	}
	return s.AckWait >= AfterSilence
}
