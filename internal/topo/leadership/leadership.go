// Package leadership defines when a primary that cannot reach the topology may remain primary, and
// when a failover can be certain that it has fenced itself. Agents and control nodes share these
// rules.
//
// A primary confirms its leadership either by holding the shard's etcd lease or with lease grants
// from a quorum of the shard's tablets, itself included. A tablet whose receiver was stopped by a
// failover issues no more grants for that term. It resumes only after it reads from the topology
// that the term is still current and no failover is in progress. Stopping enough receivers
// therefore denies the primary a quorum for the duration of the failover.
//
//	tablets  quorum  behavior while etcd is unreachable
//	1        1       the primary continues alone, since no tablet could replace it
//	2        2       the primary needs the other tablet and fences itself without it
//	3        2       the primary needs one of the other two
//	5        3       the primary needs two of the other four
//
// The package performs no I/O and does not read the clock. The rules do not cover tablets that
// joined the shard while the primary was partitioned from the topology. They also do not cover a
// running server whose agent is down, which must be fenced directly.
package leadership

import (
	"slices"
	"time"
)

const (
	// LeaseTTL is the default lifetime of the primary lease after its last renewal.
	LeaseTTL = 3 * time.Second
	// GrantTTL is how long a tablet's lease grant remains valid.
	GrantTTL = 2 * time.Second
)

// Quorum returns how many of a shard's tablets, including the primary, must confirm leadership.
func Quorum(tablets int) int { return tablets/2 + 1 }

// Revocation records that a tablet has stopped issuing lease grants to the old primary for the
// duration of a failover.
type Revocation struct {
	// At is when the tablet's response arrived.
	At time.Time
	// GrantRemaining is how long after At an earlier grant may remain valid. It is nil if the
	// tablet did not report it, in which case the revocation does not count.
	GrantRemaining *time.Duration
}

// Termination holds the evidence that a failover has collected about the end of a primary term.
type Termination struct {
	Primary string
	// Tablets lists all tablets of the shard, including the primary.
	Tablets []string
	// LeaseGoneAt is when the primary lease was observed to be absent, or zero if it has not been.
	// The shard record update that ends the term must verify that the lease has not been acquired
	// since.
	LeaseGoneAt time.Time
	// LeaseValidUntil is the time until which the primary may still rely on a revoked lease. It is
	// zero if the lease expired by itself.
	LeaseValidUntil time.Time
	// Revocations is keyed by tablet alias.
	Revocations map[string]Revocation
}

// FencedAt returns the time by which the old primary is certain to have fenced itself, provided
// that its agent was running or its server was down. If there is no such guarantee yet, ok is false
// and missing lists the tablets whose revocations could provide it. missing is empty if the lease
// may still be held.
func (e Termination) FencedAt() (at time.Time, missing []string, ok bool) {
	if e.LeaseGoneAt.IsZero() {
		return time.Time{}, nil, false
	}
	at = e.LeaseGoneAt
	if e.LeaseValidUntil.After(at) {
		at = e.LeaseValidUntil
	}
	for _, alias := range e.Tablets {
		if alias == e.Primary {
			continue
		}
		r, revoked := e.Revocations[alias]
		if !revoked || r.GrantRemaining == nil {
			missing = append(missing, alias)
			continue
		}
		if end := r.At.Add(*r.GrantRemaining); end.After(at) {
			at = end
		}
	}
	if 1+len(missing) >= Quorum(len(e.Tablets)) {
		slices.Sort(missing)
		return time.Time{}, missing, false
	}
	return at, nil, true
}

// MaxLeaseTTL is the longest lease that an agent accepts.
const MaxLeaseTTL = time.Minute

// HangTimeout returns how long a server may make no progress before it counts as hung. It exceeds
// the lease, which is the pause that the operator tolerates from a whole host.
func HangTimeout(lease time.Duration) time.Duration { return lease + 3*time.Second }
