package lease_test

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// simulation models a primary, the topology, the shard's other tablets and a control node that
// tries to end the term. Messages are delayed or lost. All parties share one clock.
type simulation struct {
	t    *rapid.T
	now  lease.Instant
	core *lease.Core
	// leaseEnd is when the lease expires in the topology, or 0 if there is no lease.
	leaseEnd lease.Instant
	// reparenting is true once the control node starts to end the term. swapped is true once the
	// shard record names the next primary.
	reparenting, swapped bool
	// leaseRevoked is true if the lease was revoked and cannot be reacquired.
	leaseRevoked bool
	// topoUnreachable partitions the primary from the topology. partitioned holds the tablets that
	// the primary cannot reach.
	topoUnreachable bool
	partitioned     map[string]bool
	// paused is when the primary's current pause ends.
	paused   lease.Instant
	peers    []string
	voters   map[string]*lease.Voter
	known    map[string]lease.TermState
	messages []message

	ending leadership.Termination
	// renewals and grants hold the full history for the reference implementation.
	renewals []lease.Instant
	grants   map[string][]lease.Instant
}

type message struct {
	at lease.Instant
	do func()
}

// TestOldPrimaryNeverLeadsAfterReparent runs random simulations. The shard record is swapped when
// no lease exists and the leadership rules guarantee that the old primary is fenced. From then on
// it must not hold leadership. It must also never hold leadership that the reference implementation
// denies.
func TestOldPrimaryNeverLeadsAfterReparent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sim := newSimulation(t)
		for range rapid.IntRange(20, 300).Draw(t, "steps") {
			sim.injectFault()
			sim.advance(time.Duration(rapid.IntRange(1, 400).Draw(t, "ms")) * ms)
			sim.stepReparent()
			holds := sim.core.Holds(sim.now, 7)
			if holds && sim.swapped {
				t.Fatalf("at %v the old primary leads although the shard record names another", sim.now.Sub(start))
			}
			if holds && !sim.referenceHolds() {
				t.Fatalf("at %v the primary leads without a lease or quorum: %+v", sim.now.Sub(start), sim.core.View())
			}
		}
	})
}

func newSimulation(t *rapid.T) *simulation {
	sim := &simulation{
		t: t, now: start, core: lease.New(ttl), partitioned: map[string]bool{}, voters: map[string]*lease.Voter{},
		known: map[string]lease.TermState{}, grants: map[string][]lease.Instant{},
	}
	sim.peers = []string{"b", "c", "d", "e"}[:rapid.IntRange(1, 4).Draw(t, "peers")]
	for _, p := range sim.peers {
		sim.voters[p], sim.known[p] = lease.NewVoter(start.Add(-time.Hour)), lease.TermState{Seen: 7}
	}
	sim.ending = leadership.Termination{
		Primary: "a", Tablets: append([]string{"a"}, sim.peers...), Revocations: map[string]leadership.Revocation{},
	}
	sim.step(lease.Peers{Aliases: sim.peers})
	sim.step(lease.Campaign{Term: 7})
	return sim
}

// injectFault occasionally toggles a partition, pauses the primary or starts a reparent.
func (sim *simulation) injectFault() {
	switch rapid.IntRange(0, 12).Draw(sim.t, "disturbance") {
	case 0:
		sim.topoUnreachable = !sim.topoUnreachable
	case 1:
		p := rapid.SampledFrom(sim.peers).Draw(sim.t, "cut")
		sim.partitioned[p] = !sim.partitioned[p]
	case 2:
		sim.paused = max(sim.paused, sim.now.Add(time.Duration(rapid.IntRange(1, 6000).Draw(sim.t, "pause"))*ms))
	case 3:
		if rapid.IntRange(0, 3).Draw(sim.t, "end") == 0 {
			sim.reparenting = true
		}
	}
}

// advance advances the clock, delivers due messages and sends the ticks that the primary requested.
func (sim *simulation) advance(d time.Duration) {
	for end := sim.now.Add(d); sim.now < end; sim.now = sim.now.Add(5 * ms) {
		if sim.leaseEnd != 0 && sim.now >= sim.leaseEnd {
			sim.leaseEnd = 0
		}
		if sim.now < sim.paused {
			continue
		}
		due := sim.messages
		sim.messages = nil
		for _, l := range due {
			if l.at <= sim.now {
				l.do()
			} else {
				sim.messages = append(sim.messages, l)
			}
		}
		if next, ok := sim.core.Next(); ok && sim.now >= next {
			sim.step(lease.Tick{})
		}
	}
}

func (sim *simulation) after(f func()) {
	sim.messages = append(sim.messages, message{
		sim.now.Add(time.Duration(rapid.IntRange(0, 60).Draw(sim.t, "delay")) * 10 * ms), f,
	})
}

func (sim *simulation) step(e lease.Event) {
	for _, a := range sim.core.Step(sim.now, e) {
		sent := sim.now
		switch a := a.(type) {
		case lease.Acquire:
			sim.request(a.Attempt, func() lease.Event {
				if sim.swapped {
					return lease.Denied{Attempt: a.Attempt, Deposed: true}
				}
				if sim.leaseRevoked {
					return lease.Denied{Attempt: a.Attempt, Revoked: true}
				}
				sim.leaseEnd = sim.now.Add(ttl)
				return lease.Renewed{Attempt: a.Attempt, Sent: sent}
			})
		case lease.Renew:
			sim.request(a.Attempt, func() lease.Event {
				if sim.leaseEnd == 0 {
					return lease.Lost(a)
				}
				sim.leaseEnd = sim.now.Add(ttl)
				return lease.Renewed{Attempt: a.Attempt, Sent: sent}
			})
		case lease.RequestGrants:
			for _, p := range a.Aliases {
				sim.after(func() { sim.requestGrant(p, sent) })
			}
		}
	}
}

// request simulates a topology request, which fails during a partition.
func (sim *simulation) request(attempt uint64, answer func() lease.Event) {
	sim.after(func() {
		if sim.topoUnreachable {
			sim.step(lease.Failed{Attempt: attempt})
			return
		}
		e := answer()
		if renewed, ok := e.(lease.Renewed); ok {
			sim.renewals = append(sim.renewals, renewed.Sent)
		}
		sim.after(func() { sim.step(e) })
	})
}

func (sim *simulation) requestGrant(p string, sent lease.Instant) {
	if sim.partitioned[p] {
		return
	}
	grant, refusal := sim.voters[p].Grant(sim.now, 7, sim.known[p])
	if refusal == "" {
		sim.grants[p] = append(sim.grants[p], sent.Add(grant))
	}
	sim.after(func() {
		if refusal != "" {
			sim.step(lease.Refused{Term: 7, Alias: p, Reason: refusal})
		} else {
			sim.step(lease.Granted{Term: 7, Alias: p, Sent: sent, For: grant})
		}
	})
}

// stepReparent runs one step of the reparent. It asks one tablet to revoke the term and checks the
// lease. The swap of the shard record also requires that no lease exists.
func (sim *simulation) stepReparent() {
	if !sim.reparenting || sim.swapped {
		return
	}
	clock := time.Time{}.Add(time.Duration(sim.now))
	if sim.leaseEnd != 0 && !sim.leaseRevoked && rapid.IntRange(0, 9).Draw(sim.t, "take away") == 0 {
		sim.leaseEnd, sim.leaseRevoked, sim.ending.LeaseValidUntil = 0, true, clock.Add(ttl)
	}
	switch {
	case sim.leaseEnd != 0:
		sim.ending.LeaseGoneAt = time.Time{}
	case sim.ending.LeaseGoneAt.IsZero():
		sim.ending.LeaseGoneAt = clock
	}
	p := rapid.SampledFrom(sim.peers).Draw(sim.t, "revoke")
	if _, done := sim.ending.Revocations[p]; !done && rapid.Bool().Draw(sim.t, "reached") {
		k := sim.known[p]
		k.Revoked = 7
		sim.known[p] = k
		bound := sim.voters[p].Remaining(sim.now)
		sim.ending.Revocations[p] = leadership.Revocation{At: clock, GrantRemaining: &bound}
	}
	if at, _, ok := sim.ending.FencedAt(); ok && !clock.Before(at) {
		sim.swapped = true
	}
}

// referenceHolds is the reference implementation. It checks every renewal and grant in the history.
func (sim *simulation) referenceHolds() bool {
	for _, sent := range sim.renewals {
		if sim.now < sent.Add(ttl) {
			return true
		}
	}
	have := 1
	for _, p := range sim.peers {
		if slices.ContainsFunc(sim.grants[p], func(end lease.Instant) bool { return sim.now < end }) {
			have++
		}
	}
	return have >= leadership.Quorum(len(sim.peers)+1)
}
