package recovery_test

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// TestTermEndProof checks that a term ends only by fencing, confirmed process death, or expiry of
// the lease and all grants. Silence alone is never a proof.
func TestTermEndProof(t *testing.T) {
	gone, soon := time.Unix(100, 0), 700*time.Millisecond
	none := time.Duration(0)
	expired := func() recovery.TermEnd {
		return recovery.TermEnd{AgentGone: fact.False, Termination: leadership.Termination{
			Primary: old, Tablets: []string{old, one, two}, LeaseGoneAt: gone,
			Revocations: map[string]leadership.Revocation{
				one: {At: gone, GrantRemaining: &none}, two: {At: gone, GrantRemaining: &soon},
			},
		}}
	}
	with := func(change func(*recovery.TermEnd)) recovery.TermEnd {
		e := expired()
		change(&e)
		return e
	}
	tests := []struct {
		name  string
		e     recovery.TermEnd
		proof recovery.Proof
		at    time.Time
		why   string
	}{
		{"nothing is known", recovery.TermEnd{
			Termination: leadership.Termination{Primary: old, Tablets: []string{old, one, two}},
		}, recovery.Unproven, time.Time{}, "has not been contacted"},
		{"agent not contacted", with(func(e *recovery.TermEnd) { e.AgentGone = fact.Unknown }), recovery.Unproven,
			time.Time{}, "has not been contacted"},
		{"its agent fenced it", recovery.TermEnd{Fenced: true}, recovery.Fenced, time.Time{}, ""},
		{"dead", recovery.TermEnd{Dead: true, AgentGone: fact.True}, recovery.Dead, time.Time{}, ""},
		{"lease expired", expired(), recovery.LeaseExpired, gone.Add(soon), ""},
		{"the lease is held", with(func(e *recovery.TermEnd) { e.LeaseGoneAt = time.Time{} }), recovery.Unproven,
			time.Time{}, "may still hold its lease"},
		{"a voter may confirm leadership", with(func(e *recovery.TermEnd) { delete(e.Revocations, two) }),
			recovery.Unproven, time.Time{}, two + " may confirm"},
		{"a voter did not report its grant", with(func(e *recovery.TermEnd) {
			e.Revocations[two] = leadership.Revocation{At: gone}
		}), recovery.Unproven, time.Time{}, two + " may confirm"},
		{"agent down", with(func(e *recovery.TermEnd) { e.AgentGone = fact.True }), recovery.Unproven, time.Time{},
			"has not been fenced"},
		{"agent down, fenced remotely", with(func(e *recovery.TermEnd) {
			e.AgentGone, e.RemotelyFenced = fact.True, true
		}), recovery.LeaseExpired, gone.Add(soon), ""},
		{"agent silent, server alive", with(func(e *recovery.TermEnd) { e.ServerAlive = true }), recovery.Unproven,
			time.Time{}, "running unfenced"},
		{"agent silent, server fenced remotely", with(func(e *recovery.TermEnd) {
			e.ServerAlive, e.RemotelyFenced = true, true
		}), recovery.LeaseExpired, gone.Add(soon), ""},
		{"fenced remotely while the lease is held", with(func(e *recovery.TermEnd) {
			e.RemotelyFenced, e.LeaseGoneAt = true, time.Time{}
		}), recovery.Unproven, time.Time{}, "may still hold its lease"},
	}
	leaseOnly := map[string]bool{"the lease is held": true, "fenced remotely while the lease is held": true}
	for _, tt := range tests {
		if tt.e.OnlyLeaseRemains() != leaseOnly[tt.name] {
			t.Errorf("%s: OnlyLeaseRemains() = %v", tt.name, tt.e.OnlyLeaseRemains())
		}
		proof, at, why := tt.e.Prove()
		if proof != tt.proof || !at.Equal(tt.at) || (why == "") != (tt.why == "") || !strings.Contains(why, tt.why) {
			t.Errorf("%s: %v at %v, %q", tt.name, proof, at, why)
		}
	}
}

// TestWaiter feeds the waiter a sequence of states. Late replicas are skipped only after the
// evidence has been sufficient for the whole grace period.
func TestWaiter(t *testing.T) {
	begin := time.Unix(100, 0)
	at := func(ms int) time.Time { return begin.Add(time.Duration(ms) * time.Millisecond) }
	type moment struct {
		ms    int
		known recovery.Progress
		next  recovery.WaitAction
		until time.Time
	}
	proven := recovery.Progress{Proof: recovery.LeaseExpired, At: at(100), FenceAttempted: true}
	all := proven
	all.AllReplied = true
	leaseOnly := recovery.Progress{FenceAttempted: true, OnlyLeaseRemains: true}
	ms := int(recovery.LeaseRevokeDelay(0).Milliseconds())
	for name, moments := range map[string][]moment{
		"all replied": {{0, all, recovery.Wait, at(100)},
			{100, all, recovery.Proceed, time.Time{}}},
		"one is late": {{200, proven, recovery.Wait, at(450)},
			{449, proven, recovery.Wait, at(450)}, {450, proven, recovery.Proceed, time.Time{}}},
		"one replies within the grace period": {{200, proven, recovery.Wait, at(450)},
			{300, all, recovery.Proceed, time.Time{}}},
		"the lease is taken again while one is late": {
			{200, proven, recovery.Wait, at(450)},
			{300, recovery.Progress{Proof: recovery.Unproven, FenceAttempted: true}, recovery.Wait, time.Time{}},
			{450, recovery.Progress{Proof: recovery.Unproven, FenceAttempted: true}, recovery.Wait, time.Time{}},
			{500, proven, recovery.Wait, at(750)},
			{750, proven, recovery.Proceed, time.Time{}},
		},
		"a late reply rules out the candidate": {
			{200, proven, recovery.Wait, at(450)},
			{300, recovery.Progress{Refused: true, Proof: recovery.LeaseExpired, At: at(100), FenceAttempted: true},
				recovery.Wait, time.Time{}},
			{460, recovery.Progress{
				Refused: true, Proof: recovery.LeaseExpired, At: at(100), FenceAttempted: true, AllReplied: true,
			}, recovery.Abort, time.Time{}},
		},
		"fencing not attempted yet": {{200, recovery.Progress{Refused: true, AllReplied: true}, recovery.Wait,
			time.Time{}}},
		"term ended but no candidate": {{200, recovery.Progress{
			Refused: true, Proof: recovery.Dead, FenceAttempted: true,
		}, recovery.Wait, time.Time{}}},
		"the lease is renewed": {
			{200, leaseOnly, recovery.Wait, at(200 + ms)}, {199 + ms, leaseOnly, recovery.Wait, at(200 + ms)},
			{200 + ms, leaseOnly, recovery.RevokeLease, time.Time{}},
			{300 + ms, leaseOnly, recovery.Wait, at(200 + 2*ms)}, {400 + ms, all, recovery.Proceed, time.Time{}},
		},
		"a replica may temporarily confirm leadership": {
			{200, leaseOnly, recovery.Wait, at(200 + ms)}, {300, recovery.Progress{FenceAttempted: true}, recovery.Wait,
				time.Time{}}, {400, leaseOnly, recovery.Wait, at(400 + ms)},
		},
		"confirmed death needs no wait": {{0, recovery.Progress{
			Proof: recovery.Dead, AllReplied: true, FenceAttempted: true,
		}, recovery.Proceed, time.Time{}}},
	} {
		var h recovery.Waiter
		for _, m := range moments {
			if next, until := h.Next(m.known, at(m.ms)); next != m.next || !until.Equal(m.until) {
				t.Errorf("%s, after %d ms: %d until %v, want %d until %v", name, m.ms, next, until, m.next, m.until)
			}
		}
	}
}
