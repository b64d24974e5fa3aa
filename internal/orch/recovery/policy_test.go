package recovery_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// knownHistory returns a history in which all facts are known.
func knownHistory(p recovery.Policy, running string, past ...recovery.Attempt) recovery.History {
	now := et.New("mysql").Now
	return recovery.History{
		Policy: fact.Known(p, now, "topology"), Running: fact.Known(running, now, "topology"),
		Past: fact.Known(past, now, "topology"),
	}
}

func TestDecide(t *testing.T) {
	const minute = time.Minute
	s := et.New("mysql")
	w, now := s.Build(), s.Now
	emergency := analysis.Finding{
		Code: analysis.PrimaryServerDead, Tablet: et.Primary, Status: analysis.Repair,
		Action: analysis.EmergencyReparent,
	}
	repair := analysis.Finding{
		Code: analysis.ReplicaStopped, Tablet: et.Near, Status: analysis.Repair, Action: analysis.StartReplication,
		After: 3 * time.Second,
	}
	shop, other := recovery.Scope{Keyspace: "shop"}, recovery.Scope{Keyspace: "blog"}
	shard := recovery.Scope{Keyspace: "shop", Shard: "0"}
	window := func(scope recovery.Scope, freeze bool, until time.Duration) recovery.Policy {
		return recovery.Policy{
			Windows: []recovery.Window{
				{Scope: scope, Freeze: freeze, Owner: "ann", Reason: "upgrade", Until: now.Add(until)},
			},
		}
	}
	mode := func(modes ...recovery.Mode) recovery.History { return knownHistory(recovery.Policy{Modes: modes}, "") }
	// The writer's clock is behind, so Ended must not be used for timing or ordering.
	past := func(
		code analysis.Code, tablet string, ago time.Duration, outcome recovery.Outcome, evidence ...string,
	) recovery.Attempt {
		return recovery.Attempt{
			Cause: code, Tablet: tablet, Term: et.Term, Order: int64(time.Hour - ago), Ended: now.Add(ago - 10*minute),
			ObservedEnd: now.Add(-ago), Outcome: outcome, Evidence: evidence,
		}
	}
	all := recovery.Statements(w)
	failed := past(analysis.PrimaryServerDead, et.Primary, 20*time.Second, recovery.Failed, all...)
	acknowledged, earlier := failed, failed
	acknowledged.Acknowledged, earlier.Term = true, et.Term-1
	// A later attempt failed on different evidence, optionally after a success in between.
	later := past(analysis.PrimaryServerDead, et.Primary, 15*time.Second, recovery.Failed, all[1:]...)
	succeeded := past(analysis.PrimaryServerDead, et.Primary, 18*time.Second, recovery.Done)
	skewed := knownHistory(window(shop, true, -minute), "")
	skewed.Skew = 2 * minute
	pastUnknown, policyUnknown, runningUnknown := knownHistory(recovery.Policy{}, ""),
		knownHistory(recovery.Policy{}, ""), knownHistory(recovery.Policy{}, "")
	policyUnknown.Policy = fact.Missing[recovery.Policy](fact.Unreachable, "no leader")
	runningUnknown.Running = fact.Missing[string](fact.Unreachable, "no lock")
	pastUnknown.Past = fact.Missing[[]recovery.Attempt](fact.Unreachable, "no quorum")
	copies := analysis.Finding{
		Code: analysis.ReplicaNeedsClone, Scope: analysis.TabletScope, Tablet: et.Near, Status: analysis.Repair,
		Action: analysis.Clone,
	}
	copied := func(term uint64) recovery.History {
		var all []recovery.Attempt
		for _, ago := range []time.Duration{40 * time.Second, 3 * minute, 5 * minute} {
			p := past(analysis.ReplicaNeedsClone, et.Near, ago, recovery.Done)
			p.Term = term
			all = append(all, p)
		}
		return knownHistory(recovery.Policy{}, "", all...)
	}
	copying := func(alias string) recovery.History {
		l := knownHistory(recovery.Policy{}, "")
		l.Copying = map[string]string{alias: "r-18"}
		return l
	}
	tests := []struct {
		name    string
		finding analysis.Finding
		lasted  time.Duration
		history recovery.History
		why     string // empty if the recovery runs
		until   time.Duration
	}{
		{"not blocked", emergency, 0, knownHistory(recovery.Policy{}, ""), "", 0},
		{"within the grace period", repair, 2 * time.Second, knownHistory(recovery.Policy{}, ""),
			"must persist", time.Second},
		{"after the grace period", repair, 3 * time.Second, knownHistory(recovery.Policy{}, ""), "", 0},
		{"nothing is known", emergency, 0, recovery.History{}, "cannot read", 0},
		{"policy unknown", emergency, 0, policyUnknown, "no leader", 0},
		{"running recovery unknown", emergency, 0, runningUnknown, "no lock", 0},
		{"history unknown", emergency, 0, pastUnknown, "no quorum", 0},
		{"the cluster is observed", emergency, 0, mode(recovery.Mode{Observe: true, By: "ann"}),
			"the cluster is in observe mode (set by ann)", 0},
		{"narrower wins", emergency, 0, mode(recovery.Mode{Observe: true}, recovery.Mode{Scope: shop}), "", 0},
		{"narrowest wins", emergency, 0, mode(recovery.Mode{Scope: shard, Observe: true}, recovery.Mode{Scope: shop}),
			"shard shop/0 is in observe mode", 0},
		{"another keyspace is observed", emergency, 0, mode(recovery.Mode{Scope: other, Observe: true}), "", 0},
		{"frozen", emergency, 0, knownHistory(window(shop, true, minute), ""), "frozen", minute},
		{"maintenance does not leave a shard without primary", emergency, 0,
			knownHistory(window(shop, false, minute), ""), "", 0},
		{"maintenance", repair, minute, knownHistory(window(shard, false, minute), ""), "under maintenance", minute},
		{"maintenance is over", repair, minute, knownHistory(window(shard, false, 0), ""), "", 0},
		{"another keyspace is frozen", emergency, 0, knownHistory(window(other, true, minute), ""), "", 0},
		{"one at a time", emergency, 0, knownHistory(recovery.Policy{}, "r-17"), "r-17", 0},
		{"a tablet is being copied", emergency, 0, copying(et.Near), "", 0},
		{"the tablet is being copied", copies, minute, copying(et.Near), "r-18", 0},
		{"another tablet is being copied", copies, minute, copying(et.Far), "", 0},
		{"repeated clones", copies, minute, copied(et.Term), "the same recovery succeeded at", 80 * time.Second},
		{"clones in an earlier term", copies, minute, copied(et.Term - 1), "", 0},
		{"just done", emergency, 0,
			knownHistory(recovery.Policy{}, "", past(analysis.PrimaryServerDead, "z-9", 4*time.Second, recovery.Done)),
			"the same recovery succeeded at", 6 * time.Second},
		{"done a while ago", emergency, 0,
			knownHistory(recovery.Policy{}, "", past(analysis.PrimaryServerDead, "z-9", 10*time.Second, recovery.Done)),
			"", 0},
		{"last attempt was unneeded", emergency, 0,
			knownHistory(recovery.Policy{}, "",
				past(analysis.PrimaryServerDead, et.Primary, time.Second, recovery.Unneeded)), "", 0},
		{"success followed by an unneeded attempt", emergency, 0,
			knownHistory(recovery.Policy{}, "", past(analysis.PrimaryServerDead, "z-9", 4*time.Second, recovery.Done),
				past(analysis.PrimaryServerDead, et.Primary, time.Second, recovery.Unneeded)),
			"the same recovery succeeded at", 6 * time.Second},
		{"another cause", emergency, 0,
			knownHistory(recovery.Policy{}, "", past(analysis.PrimaryHostDead, et.Primary, time.Second, recovery.Done)),
			"", 0},
		{"another tablet", repair, minute,
			knownHistory(recovery.Policy{}, "", past(analysis.ReplicaStopped, et.Far, time.Second, recovery.Done)), "",
			0},
		{"repeated repair failures", repair, minute,
			knownHistory(recovery.Policy{}, "", past(analysis.ReplicaStopped, et.Near, 40*time.Second, recovery.Failed),
				past(analysis.ReplicaStopped, et.Near, 2*minute, recovery.Failed),
				past(analysis.ReplicaStopped, et.Near, 3*minute, recovery.Done)), "the same recovery failed at",
			20 * time.Second},
		{"failed, nothing new", emergency, 0, knownHistory(recovery.Policy{}, "", failed), "an operator",
			10 * time.Second},
		{"failed, and the retry delay has passed", emergency, 0,
			knownHistory(recovery.Policy{}, "",
				past(analysis.PrimaryServerDead, et.Primary, 30*time.Second, recovery.Failed, all...)), "", 0},
		{"failed on this evidence, then on other evidence", emergency, 0,
			knownHistory(recovery.Policy{}, "", failed, later), "an operator", 45 * time.Second},
		{"a success resets earlier failures", emergency, 0,
			knownHistory(recovery.Policy{}, "", failed, succeeded, later), "", 0},
		{"freeze is still active within the clock skew", emergency, 0, skewed, "frozen", -minute},
		{"failed and acknowledged", emergency, 0, knownHistory(recovery.Policy{}, "", acknowledged), "", 0},
		{"failed in an earlier term", emergency, 0, knownHistory(recovery.Policy{}, "", earlier), "", 0},
		{"failed, and another tablet now responds", emergency, 0,
			knownHistory(recovery.Policy{}, "",
				past(analysis.PrimaryServerDead, et.Primary, 20*time.Second, recovery.Failed, all[1:]...)), "", 0},
		{"no recovery", analysis.Finding{Status: analysis.Observed, Reason: "none exists"}, minute, recovery.History{},
			"none exists", 0},
	}
	for _, tt := range tests {
		got := recovery.Decide(tt.finding, now.Add(-tt.lasted), w, tt.history)
		until := time.Time{}
		if tt.until != 0 {
			until = now.Add(tt.until)
		}
		if got.Run != (tt.why == "") || !strings.Contains(got.Reason, tt.why) || !got.Until.Equal(until) {
			t.Errorf("%s: %+v", tt.name, got)
		}
	}
}

// TestIndependentFailureSkipsCooldown checks that an emergency reparent skips the cooldown if the
// shard fully recovered from the previous one.
func TestIndependentFailureSkipsCooldown(t *testing.T) {
	all := func(*et.Shard) {}
	for _, tt := range []struct {
		name    string
		code    analysis.Code
		outcome recovery.Outcome
		term    uint64
		change  func(*et.Shard)
		run     bool
	}{
		{"the server died again", analysis.PrimaryServerDead, recovery.Done, et.Term - 1, all, true},
		{"server and agent died again", analysis.PrimaryProcessesDead, recovery.Done, et.Term - 1, all, true},
		{"the primary does not report its term", analysis.PrimaryServerDead, recovery.Done, et.Term - 1,
			func(s *et.Shard) { s.Status(et.Primary).PrimaryTerm = nil }, true},
		{"overload may look like a dead host", analysis.PrimaryHostDead, recovery.Done, et.Term - 1, all, false},
		{"the previous attempt failed", analysis.PrimaryServerDead, recovery.Failed, et.Term - 1, all, false},
		{"the previous attempt was in this term", analysis.PrimaryServerDead, recovery.Done, et.Term, all, false},
		{"a replica has not joined", analysis.PrimaryServerDead, recovery.Done, et.Term - 1,
			func(s *et.Shard) { s.Status(et.Far).PrimaryTerm = proto.Uint64(et.Term - 1) }, false},
		{"a replica is down", analysis.PrimaryServerDead, recovery.Done, et.Term - 1,
			func(s *et.Shard) { s.Status(et.Far).Server.Responding = new(false) }, false},
		{"a replica does not report its term", analysis.PrimaryServerDead, recovery.Done, et.Term - 1,
			func(s *et.Shard) { s.Status(et.Near).PrimaryTerm = nil }, false},
	} {
		s := et.New("mysql")
		tt.change(s)
		f := analysis.Finding{
			Code: tt.code, Tablet: et.Primary, Status: analysis.Repair, Action: analysis.EmergencyReparent,
		}
		past := recovery.Attempt{
			Cause: tt.code, Tablet: "z-9", Term: tt.term, ObservedEnd: s.Now.Add(-time.Second), Outcome: tt.outcome,
		}
		if got := recovery.Decide(f, s.Now, s.Build(), knownHistory(recovery.Policy{}, "", past)); got.Run != tt.run {
			t.Errorf("%s: %+v", tt.name, got)
		}
	}
}

// TestRetryWhenReplicaReturns checks that a failed emergency reparent is retried without an
// operator when a briefly unresponsive replica returns.
func TestRetryWhenReplicaReturns(t *testing.T) {
	for _, tt := range []struct {
		name     string
		failures int
		ago      time.Duration
		responds *bool
		want     recovery.BlockReason
	}{
		{"replica responds again", 1, 20 * time.Second, new(true), recovery.NotBlocked},
		{"within the cooldown", 1, time.Second, new(true), recovery.ByCooldown},
		{"replica still down", 1, 20 * time.Second, new(false), recovery.ByFailure},
		{"replica state unknown", 1, 20 * time.Second, nil, recovery.ByFailure},
		{"for the fourth time", 4, time.Minute, new(true), recovery.NotBlocked},
		{"too many failures", 5, time.Minute, new(true), recovery.ByFailure},
	} {
		s := et.New("mysql")
		f := analysis.Finding{
			Code: analysis.PrimaryHostDead, Tablet: et.Primary, Status: analysis.Repair,
			Action: analysis.EmergencyReparent,
		}
		failed := recovery.Attempt{
			Cause: f.Code, Term: et.Term, ObservedEnd: s.Now.Add(-tt.ago), Outcome: recovery.Failed,
			Evidence: recovery.Statements(s.Build()), Unresponsive: []string{et.Near},
		}
		s.Status(et.Near).Server.Responding = tt.responds
		got := recovery.Decide(f, s.Now, s.Build(),
			knownHistory(recovery.Policy{}, "", slices.Repeat([]recovery.Attempt{failed}, tt.failures)...))
		if got.BlockedBy != tt.want || got.Run != (tt.want == recovery.NotBlocked) {
			t.Errorf("%s: %+v", tt.name, got)
		}
		f.Code, failed.Cause = analysis.PrimaryAgentDead, analysis.PrimaryAgentDead
		if got := recovery.Decide(f, s.Now, s.Build(),
			knownHistory(recovery.Policy{}, "", failed)); got.BlockedBy != recovery.ByFailure {
			t.Errorf("%s, with a serving primary: %+v", tt.name, got)
		}
	}
}

// TestCooldownIsBounded checks that a repair is eventually retried, however often it has failed.
func TestCooldownIsBounded(t *testing.T) {
	s := et.New("mysql")
	f := analysis.Finding{
		Code: analysis.ReplicaStopped, Tablet: et.Near, Status: analysis.Repair, Action: analysis.StartReplication,
	}
	var past []recovery.Attempt
	for i := range 100 {
		past = append(past, recovery.Attempt{
			Cause: f.Code, Tablet: f.Tablet, Order: int64(-i), ObservedEnd: s.Now.Add(-time.Duration(i) * time.Hour),
			Outcome: recovery.Failed,
		})
	}
	if got := recovery.Decide(f, s.Now, s.Build(), knownHistory(recovery.Policy{}, "", past...)); got.Run ||
		!got.Until.Equal(s.Now.Add(time.Hour)) {
		t.Errorf("%+v", got)
	}
}

// TestFewerFactsMakeNoNewEvidence checks that hiding facts never produces a new statement.
func TestFewerFactsMakeNoNewEvidence(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := et.New("mysql")
		if rapid.Bool().Draw(t, "dead") {
			s.KillServer(et.Primary)
		}
		full := recovery.Statements(s.Build())
		for _, a := range et.Aliases() {
			st := s.Status(a)
			switch rapid.IntRange(0, 5).Draw(t, "hide") {
			case 0:
				st.Server = nil
			case 1:
				st.Replication = nil
			case 2:
				st.Server.Responding = nil
			case 3:
				if st.Replication != nil {
					st.Replication.Receiver = nil
				}
			}
		}
		for _, statement := range recovery.Statements(s.Build()) {
			if !strings.Contains(strings.Join(full, "\n"), statement) {
				t.Fatalf("%q is new", statement)
			}
		}
	})
	s := et.New("mysql")
	before := recovery.Statements(s.Build())
	s.Status(et.Near).Server.Responding = new(false)
	if len(recovery.Statements(s.Build())) >= len(before) {
		t.Error("statements do not depend on what is known")
	}
}
