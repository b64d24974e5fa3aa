package recovery

import (
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// Proof is the kind of evidence that the old primary can no longer accept writes.
type Proof uint8

const (
	// Unproven means that the tablet may still be primary.
	Unproven Proof = iota
	// Fenced means that the agent has fenced its server or knows that it is down. The agent will
	// not make it writable again in this term.
	Fenced
	// Dead means that the host refuses connections to both the agent and the server. After a
	// restart, the agent must reacquire the lease before the server becomes writable.
	Dead
	// LeaseExpired means that the lease is not held and that all lease grants from other tablets
	// have expired.
	LeaseExpired
)

// TermEnd holds the evidence about a primary term that must end without the primary's cooperation.
type TermEnd struct {
	leadership.Termination
	// Fenced and Dead are set when the proofs of the same names hold.
	Fenced, Dead bool
	// AgentGone is true if the agent's port refuses connections, so that the agent cannot fence its
	// server. RemotelyFenced is true if another process has fenced the server over SQL.
	AgentGone      fact.Truth
	RemotelyFenced bool
	// ServerAlive is true if the server sent a MySQL handshake and does not use semi-sync. Only the
	// agent may have failed, and the server could keep accepting writes after the replicas'
	// receivers are stopped.
	ServerAlive bool
}

// Prove returns the proof that the term has ended and the time from which it holds. If there is no
// proof, why describes what is missing.
func (e TermEnd) Prove() (proof Proof, at time.Time, why string) {
	switch {
	case e.Fenced:
		return Fenced, time.Time{}, ""
	case e.Dead:
		return Dead, time.Time{}, ""
	// The expiry of a lease proves something only if an agent is alive to fence its server, or
	// if another process has done that.
	case e.AgentGone == fact.Unknown && !e.RemotelyFenced:
		return Unproven, time.Time{}, fmt.Sprintf("the agent of %s has not been contacted yet", e.Primary)
	case e.AgentGone == fact.True && !e.RemotelyFenced:
		return Unproven, time.Time{}, fmt.Sprintf("the agent of %s is down and its server has not been fenced",
			e.Primary)
	// The agent may be paused. Without semi-sync, stopping the receivers does not stop commits.
	case e.ServerAlive && !e.RemotelyFenced:
		return Unproven, time.Time{},
			fmt.Sprintf("the agent of %s is unreachable, and its server is running unfenced without semi-sync",
				e.Primary)
	}
	at, missing, ok := e.Termination.FencedAt()
	switch {
	case ok:
		return LeaseExpired, at, ""
	case len(missing) > 0:
		return Unproven, time.Time{}, fmt.Sprintf("the lease of %s has expired, but %s may confirm its leadership",
			e.Primary, strings.Join(missing, ", "))
	}
	return Unproven, time.Time{}, fmt.Sprintf("%s may still hold its lease", e.Primary)
}

// OnlyLeaseRemains reports whether the lease is the only obstacle to a proof. Either the primary's
// agent is renewing it, or it has not expired yet.
func (e TermEnd) OnlyLeaseRemains() bool {
	if !e.LeaseGoneAt.IsZero() {
		return false
	}
	// e is a copy, so this only asks whether there would be a proof without the lease.
	e.LeaseGoneAt = time.Unix(0, 0)
	proof, _, _ := e.Prove()
	return proof == LeaseExpired
}

// PartialFenceIsSafe reports whether the primary counts as fenced when remote fencing disconnected
// its clients but could not set read_only. Under semi-sync it does, because no commit can be
// acknowledged. On MySQL it also does, because clients cannot reconnect. MariaDB lets them
// reconnect and accepts their writes.
func (s Shard) PartialFenceIsSafe() bool {
	primary := s.Record.GetPrimary()
	return durability.SemiSync(s.Keyspace, s.records(), primary) || s.Tablets[primary].gtidFlavor() == gtid.MySQL
}

// StragglerGracePeriod is how long to wait for the remaining replicas once the evidence is
// sufficient without them.
const StragglerGracePeriod = 250 * time.Millisecond

// LeaseRevokeDelay returns how long to wait for a lease of the given TTL to expire when it is the
// only obstacle. By then an unrenewed lease has expired or is visibly running out. Otherwise the
// primary's agent is alive and reaches the topology but is itself unreachable, for example because
// a firewall blocks inbound connections.
func LeaseRevokeDelay(lease time.Duration) time.Duration {
	return max(lease, leadership.LeaseTTL)/2 + 3*time.Second
}

// LeaseAllowance returns how much longer than with the default lease it can take to end the term of
// a primary. The failover waits for LeaseRevokeDelay and then for one whole lease.
func LeaseAllowance(lease time.Duration) time.Duration {
	return max(0, lease-leadership.LeaseTTL) * 3 / 2
}

// Progress is the current state of an attempt to end a primary term.
type Progress struct {
	// Refused is true if PlanEmergency finds no safe candidate with the current evidence.
	Refused bool
	// Proof and At are the results of TermEnd.Prove.
	Proof Proof
	At    time.Time
	// OnlyLeaseRemains is the result of TermEnd.OnlyLeaseRemains.
	OnlyLeaseRemains bool
	// AllReplied is true if the call to every replica has returned or failed. FenceAttempted is
	// true after the first attempt to fence the old primary.
	AllReplied, FenceAttempted bool
}

// WaitAction is the next step of an emergency reparent that is collecting evidence.
type WaitAction uint8

// WaitAction values.
const (
	Wait        WaitAction = iota // wait for more evidence or until a deadline
	Proceed                       // the term has ended and a candidate is selected
	Abort                         // no candidate, and no more evidence can arrive
	RevokeLease                   // revoke the lease, then keep waiting
)

// Waiter decides when an emergency reparent has waited long enough for the replicas and the old
// primary. The zero value is ready to use.
type Waiter struct {
	// Lease is the TTL of the primary's lease. Zero means the default.
	Lease time.Duration
	// readySince is the time since which the evidence has been continuously sufficient. It is zero
	// while it is not.
	readySince time.Time
	// leaseOnlySince is the time since which the lease has been the only obstacle.
	leaseOnlySince time.Time
}

// Next returns the action for the current progress. For Wait, until is when to call Next again if
// no evidence arrives, or zero if only new evidence can change the result.
func (h *Waiter) Next(k Progress, now time.Time) (next WaitAction, until time.Time) {
	// Revoking the lease fences the primary, so the delay runs only while there is a candidate to
	// replace it.
	if k.Refused || !k.OnlyLeaseRemains {
		h.leaseOnlySince = time.Time{}
	} else if h.leaseOnlySince.IsZero() {
		h.leaseOnlySince = now
	}
	switch {
	case k.Refused && k.AllReplied && k.FenceAttempted:
		return Abort, time.Time{}
	case !h.leaseOnlySince.IsZero():
		h.readySince = time.Time{}
		if until = h.leaseOnlySince.Add(LeaseRevokeDelay(h.Lease)); now.Before(until) {
			return Wait, until
		}
		h.leaseOnlySince = now // retry later if the revocation fails
		return RevokeLease, time.Time{}
	case k.Refused || k.Proof == Unproven:
		h.readySince = time.Time{}
		return Wait, time.Time{}
	// The proof holds only from the time when the lease and the last grant have expired.
	case now.Before(k.At):
		h.readySince = time.Time{}
		return Wait, k.At
	case k.AllReplied:
		return Proceed, time.Time{}
	case h.readySince.IsZero():
		h.readySince = now
	}
	// The evidence is sufficient, but a slow replica may still turn out to be a better candidate.
	if until = h.readySince.Add(StragglerGracePeriod); now.Before(until) {
		return Wait, until
	}
	return Proceed, time.Time{}
}
