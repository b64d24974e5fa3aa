package decision_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"

	"google.golang.org/protobuf/types/known/durationpb"
	"pgregory.net/rapid"
)

// node is a control node that watches one shard.
type node struct {
	shard   *et.Shard
	state   decision.State
	history recovery.History
	last    decision.Actions
	start   time.Time
	// notOwnerReason and takeoverDelay set the Input fields of the same names.
	notOwnerReason string
	takeoverDelay  time.Duration
	// suspended is the host suspension to report in the next step.
	suspended time.Duration
	// starting and refused hold the outcome of start requests.
	starting bool
	refused  map[string]time.Time
}

// newNode returns a node that has finished warming up on a healthy shard. Elapsed times are
// measured from that point.
func newNode(flavor string) *node {
	n := &node{shard: et.New(flavor)}
	now := n.shard.Now
	n.history = recovery.History{
		Policy: fact.Known(recovery.Policy{}, now, "topology"), Running: fact.Known("", now, "topology"),
		Past: fact.Known[[]recovery.Attempt](nil, now, "topology"),
	}
	n.start = n.shard.Now.Add(-time.Hour)
	n.run(2 * time.Second)
	n.start = n.shard.Now
	return n
}

func (n *node) step() *decision.StartRequest {
	in := decision.Input{
		Evidence: n.shard.Input, History: n.history, NotOwnerReason: n.notOwnerReason, TakeoverDelay: n.takeoverDelay,
		Suspended: n.suspended, Starting: n.starting, Refused: n.refused,
	}
	n.state, n.last = decision.Step(n.state, in, n.shard.Now)
	n.suspended = 0
	return n.last.Start
}

// run advances time by up to d until a recovery starts, and returns the request and the elapsed
// time. It steps every 50 ms at first and less often later.
func (n *node) run(d time.Duration) (*decision.StartRequest, time.Duration) {
	for end := n.shard.Now.Add(d); n.shard.Now.Before(end); {
		step := 50 * ms
		if n.shard.Now.Sub(n.start) >= 4*time.Second {
			step = 200 * ms
		}
		n.shard.Tick(min(step, end.Sub(n.shard.Now)))
		if b := n.step(); b != nil {
			return b, n.shard.Now.Sub(n.start)
		}
	}
	return nil, 0
}

// event is an observation that arrives at a given time after the fault.
type event struct {
	at time.Duration
	do func(*et.Shard)
}

// play delivers the events and returns the first recovery that starts, with the elapsed time.
func (n *node) play(events []event, total time.Duration) (*decision.StartRequest, time.Duration) {
	for _, e := range append(events, event{at: total, do: func(*et.Shard) {}}) {
		if b, at := n.run(e.at - n.shard.Now.Sub(n.start)); b != nil {
			return b, at
		}
		e.do(n.shard)
		if b := n.step(); b != nil {
			return b, n.shard.Now.Sub(n.start)
		}
	}
	return nil, 0
}

const ms = time.Millisecond

// TestDetection replays the observations that follow each fault, with the delays measured on real
// agents and servers.
func TestDetection(t *testing.T) {
	loseAll := func(how et.LossKind) func(*et.Shard) {
		return func(s *et.Shard) { s.Disconnect(how, et.Replicas()...) }
	}
	quietly := func(f func(*et.Shard)) func(*et.Shard) { // the replicas have not noticed yet
		return func(s *et.Shard) { f(s); s.Reconnect(et.Replicas()...) }
	}
	refusedServer := func(s *et.Shard) {
		s.KillServer(et.Primary)
		s.Reconnect(et.Replicas()...)
		s.KillAgent(et.Primary)
	}
	tests := []struct {
		name   string
		events []event
		cause  analysis.Code
		action analysis.Recovery
		from   time.Duration
		within time.Duration
	}{
		{"server killed", []event{
			{50 * ms, quietly(func(s *et.Shard) { s.KillServer(et.Primary) })},
			{80 * ms, func(s *et.Shard) { s.Disconnect(et.LostRefused, et.Near) }},
		}, analysis.PrimaryServerDead, analysis.EmergencyReparent, 80 * ms, 400 * ms},
		{"server and agent killed", []event{
			{10 * ms, func(s *et.Shard) { s.Silence(et.Primary) }},
			{80 * ms, loseAll(et.LostRefused)},
			{300 * ms, func(s *et.Shard) { refusedServer(s); s.Disconnect(et.LostRefused, et.Replicas()...) }},
		}, analysis.PrimaryProcessesDead, analysis.EmergencyReparent, 300 * ms, time.Second},
		{"host vanishes", []event{
			{1500 * ms, func(s *et.Shard) { s.Silence(et.Primary) }},
			{2000 * ms, loseAll(et.LostQuiet)},
			{3000 * ms, (*et.Shard).ExpireLease},
		}, analysis.PrimaryHostDead, analysis.EmergencyReparent, 3000 * ms, 3200 * ms},
		{"host vanishes and one of three replicas does not notice", []event{
			{1500 * ms, func(s *et.Shard) { s.Silence(et.Primary) }},
			{2000 * ms, func(s *et.Shard) { s.Disconnect(et.LostSilent, et.Near, et.Far) }},
			{3000 * ms, (*et.Shard).ExpireLease},
		}, analysis.PrimaryHostDead, analysis.EmergencyReparent, 3000 * ms, 3200 * ms},
		{"only this node is partitioned", []event{
			{1500 * ms, func(s *et.Shard) { s.Silence(et.Primary) }},
		}, "", "", 0, 0},
		{"only this node is partitioned and the lease expires", []event{
			{1500 * ms, func(s *et.Shard) { s.Silence(et.Primary); s.ExpireLease() }},
		}, "", "", 0, 0},
		{"the primary can reach only the topology", []event{
			{2000 * ms, func(s *et.Shard) { s.KillHost(et.Primary) }},
		}, analysis.PrimaryIsolated, analysis.EmergencyReparent, 12 * time.Second, 12400 * ms},
		{"one replica is partitioned", []event{
			{2000 * ms, func(s *et.Shard) { s.Disconnect(et.LostSilent, et.Near) }},
		}, "", "", 0, 0},
		{"only the agent is killed", []event{
			{10 * ms, func(s *et.Shard) { s.KillAgent(et.Primary) }}, {3000 * ms, (*et.Shard).ExpireLease},
		}, analysis.PrimaryAgentDead, analysis.EmergencyReparent, 33 * time.Second, 34 * time.Second},
		{"overloaded", []event{
			{2000 * ms, func(s *et.Shard) { s.Overload(et.Primary) }},
		}, "", "", 0, 0},
		{"overloaded and two replicas receive nothing for a while", []event{
			{2000 * ms, func(s *et.Shard) { s.Overload(et.Primary); s.Disconnect(et.LostQuiet, et.Near, et.Far) }},
		}, "", "", 0, 0},
		{"etcd is down", []event{
			{0, func(s *et.Shard) { s.Lease = fact.Missing[evidence.Lease](fact.Unreachable, "no leader") }},
		}, "", "", 0, 0},
		{"the disk stalls", []event{
			{15 * time.Second, func(s *et.Shard) {
				sv := s.Status(et.Primary).Server
				sv.DiskBlockedFor, sv.CommitBlockedFor = durationpb.New(16*time.Second), durationpb.New(16*time.Second)
				sv.Stall = tabletv1.Stall_STALL_DISK.Enum()
			}},
		}, analysis.PrimaryDiskStalled, analysis.EmergencyReparent, 15 * time.Second, 15400 * ms},
	}
	for _, tt := range tests {
		for _, flavor := range []string{"mysql", "mariadb"} {
			b, at := newNode(flavor).play(tt.events, 16*time.Second)
			if tt.from > 16*time.Second {
				b, at = newNode(flavor).play(tt.events, time.Minute)
			}
			switch {
			case b == nil && tt.cause != "":
				t.Errorf("%s: no recovery started", tt.name)
			case b == nil:
			case b.Code != tt.cause || b.Action != tt.action || at < tt.from || at > tt.within:
				t.Errorf("%s: %s for %s after %s, want %s between %s and %s",
					tt.name, b.Action, b.Code, at, tt.cause, tt.from, tt.within)
			case len(b.Statements) == 0 || len(b.Facts) == 0:
				t.Errorf("%s: without evidence", tt.name)
			}
		}
	}
}

// TestFreshNode checks that a node that starts during a failure reaches the usual decision after
// its warm-up period.
func TestFreshNode(t *testing.T) {
	n := newNode("mysql")
	n.shard.KillServer(et.Primary)
	n.state = decision.State{}
	b, at := n.run(10 * time.Second)
	if b == nil || b.Code != analysis.PrimaryServerDead || at < 1500*ms || at > 1700*ms {
		t.Fatalf("%+v after %s", b, at)
	}
	if fresh := newNode("mysql"); fresh.last.Start != nil || len(fresh.last.Findings) != 0 {
		t.Errorf("a healthy shard: %+v", fresh.last)
	}
}

// TestPausedNode checks that a node that was paused acts neither on earlier reports nor on reports
// that were buffered during the pause.
func TestPausedNode(t *testing.T) {
	n := newNode("mysql")
	n.shard.KillHost(et.Primary)
	n.shard.ExpireLease()
	n.shard.Now = n.shard.Now.Add(20 * time.Second) // no reports arrive during the pause
	if b := n.step(); b != nil {
		t.Fatalf("just resumed: %+v", b)
	}
	n.shard.KillServer(et.Primary) // an old report, from the buffer
	n.shard.Tick(0)
	if b := n.step(); b != nil {
		t.Fatalf("on an old report: %+v", b)
	}
	n = newNode("mysql")
	n.shard.KillServer(et.Primary)
	n.shard.Now = n.shard.Now.Add(20 * time.Second)
	if b, at := n.run(5 * time.Second); b == nil || at < 21500*ms {
		t.Errorf("a primary that is dead: %+v after %s", b, at)
	}
	// The clock stops while a host is suspended, so no report appears stale.
	for suspended, earliest := range map[time.Duration]time.Duration{
		0: 0, time.Second: 0, 20 * time.Second: 1500 * ms,
	} {
		n = newNode("mysql")
		n.shard.KillServer(et.Primary)
		n.suspended = suspended
		if b, at := n.run(5 * time.Second); b == nil || at < earliest || earliest == 0 && at > 1000*ms {
			t.Errorf("suspended for %v: %+v after %v", suspended, b, at)
		}
	}
	n = newNode("mysql")
	n.shard.Now = n.shard.Now.Add(-time.Minute)
	n.step()
	if b, _ := n.run(5 * time.Second); b != nil {
		t.Errorf("the clock stepped back: %+v", b)
	}
}

// TestOneAtATime checks that a recovery is not started twice, for each state of the history.
func TestOneAtATime(t *testing.T) {
	n := newNode("mysql")
	n.shard.KillServer(et.Primary)
	first, began := n.run(time.Second)
	if first == nil {
		t.Fatal("no recovery started")
	}
	if b, at := n.run(10 * time.Second); b == nil || at-began < 5*time.Second {
		t.Errorf("recovery never appeared in the history: %+v after %s", b, at-began)
	}
	n.history.Running = fact.Known("r-1", n.shard.Now, "topology")
	if b, at := n.run(time.Minute); b != nil {
		t.Errorf("while a recovery is running: %+v after %s", b, at)
	}
	n.history.Running = fact.Known("", n.shard.Now, "topology")
	n.history.Past = fact.Known([]recovery.Attempt{{
		Cause: first.Code, Action: first.Action, Tablet: first.Tablet, Term: et.Term, Ended: n.shard.Now,
		ObservedEnd: n.shard.Now, Outcome: recovery.Failed, Evidence: first.Statements,
	}}, n.shard.Now, "topology")
	if b, at := n.run(14 * time.Second); b != nil {
		t.Errorf("after a failure without new evidence: %+v after %s", b, at)
	}
	n.shard.KillAgent(et.Far)
	n.shard.KillAgent(et.Reader)
	if b, at := n.run(14 * time.Second); b != nil {
		t.Errorf("less is known than before: %+v after %s", b, at)
	}
	if b, _ := n.run(5 * time.Second); b == nil {
		t.Error("the failover was not repeated after the retry delay")
	}
}

// TestVetoDoesNotBlockOtherRepairs checks that a vetoed recovery does not block other repairs on
// the shard and is retried later.
func TestVetoDoesNotBlockOtherRepairs(t *testing.T) {
	n := newNode("mysql")
	n.shard.Status(et.Near).Server.ReadOnly = new(false)
	n.shard.Status(et.Far).Replication.Configured = new(false)
	first, _ := n.run(time.Minute)
	if first == nil || first.Tablet != et.Near {
		t.Fatalf("%+v", first)
	}
	n.starting = true
	if b, at := n.run(10 * time.Second); b != nil {
		t.Fatalf("while the hook is running: %+v after %s", b, at)
	}
	refused := n.shard.Now
	n.starting, n.refused = false, map[string]time.Time{first.Key(): refused}
	if b, _ := n.run(time.Second); b == nil || b.Tablet != et.Far {
		t.Fatalf("the next in order: %+v", b)
	}
	n.shard.Status(et.Far).Replication.Configured = new(true)
	if b, _ := n.run(time.Minute); b == nil || b.Key() != first.Key() ||
		n.shard.Now.Sub(refused) < decision.RetryDelay {
		t.Errorf("retry: %+v after %s", b, n.shard.Now.Sub(refused))
	}
}

// TestCloneDoesNotDelayFailover checks that a failed primary is replaced immediately while a clone
// is running.
func TestCloneDoesNotDelayFailover(t *testing.T) {
	n := newNode("mysql")
	n.shard.Status(et.Near).Server.Executed = new(n.shard.GTIDs(10, 2, 1))
	b, _ := n.run(time.Minute)
	if b == nil || !b.Action.MayClone() {
		t.Fatalf("%+v", b)
	}
	n.history.Copying = map[string]string{b.Tablet: "r-1"}
	n.shard.KillServer(et.Primary)
	if b, _ := n.run(time.Second); b == nil || b.Action != analysis.EmergencyReparent {
		t.Errorf("%+v", b)
	}
}

// TestBlockedReasonReportedOnce checks that a blocked recovery has a reason, is reported once, and
// never requests the lock.
func TestBlockedReasonReportedOnce(t *testing.T) {
	n := newNode("mysql")
	n.history.Policy = fact.Known(recovery.Policy{Modes: []recovery.Mode{{Observe: true, By: "ann"}}},
		n.shard.Now, "topology")
	n.shard.KillServer(et.Primary)
	changes := 0
	for range 40 {
		n.shard.Tick(50 * ms)
		if b := n.step(); b != nil {
			t.Fatalf("in observe mode: %+v", b)
		}
		if n.last.Changed {
			changes++
		}
	}
	if changes != 1 {
		t.Errorf("reported %d times, want 1", changes)
	}
	i := slices.IndexFunc(n.last.Findings, func(d decision.Decided) bool {
		return d.Code == analysis.PrimaryServerDead
	})
	if i < 0 || !strings.Contains(n.last.Findings[i].Decision.Reason, "observe mode (set by ann)") ||
		n.last.Findings[i].Since.IsZero() {
		t.Errorf("%+v", n.last.Findings)
	}
}

// TestOrderOfRepairs checks that the most urgent repair runs first and the others wait.
func TestOrderOfRepairs(t *testing.T) {
	n := newNode("mysql")
	n.shard.Status(et.Near).Server.ReadOnly = new(false)
	n.shard.Status(et.Far).Replication.Configured = new(false)
	b, _ := n.run(time.Minute)
	if b == nil || b.Code != analysis.ReplicaWritable || b.Tablet != et.Near {
		t.Fatalf("%+v", b)
	}
	n.shard.Status(et.Near).Server.ReadOnly = new(true)
	n.history.Past = fact.Known([]recovery.Attempt{
		{Cause: b.Code, Tablet: b.Tablet, Term: et.Term, Ended: n.shard.Now.Add(1)},
	}, n.shard.Now, "topology")
	if b, _ = n.run(time.Minute); b == nil || b.Code != analysis.ReplicationNotSet || b.Tablet != et.Far {
		t.Fatalf("%+v", b)
	}
}

// TestProbes checks that only servers not reported as healthy are probed over SQL, at the expected
// rate.
func TestProbes(t *testing.T) {
	n := newNode("mysql")
	if len(n.last.Probe) != 0 {
		t.Errorf("a healthy shard: %v", n.last.Probe)
	}
	n.shard.KillAgent(et.Primary)
	n.shard.KillAgent(et.Near)
	count := map[string]int{}
	for range 80 {
		n.shard.Tick(50 * ms)
		n.step()
		for _, alias := range n.last.Probe {
			count[alias]++
		}
	}
	if count[et.Primary] != 40 || count[et.Near] != 2 || len(count) != 2 {
		t.Errorf("in four seconds: %v", count)
	}
}

// TestPollsReplicasToConfirmFailure checks that replica agents are polled, for a limited time,
// while no replica has confirmed a reported primary failure.
func TestPollsReplicasToConfirmFailure(t *testing.T) {
	n := newNode("mysql")
	n.shard.KillServer(et.Primary)
	n.shard.Reconnect(et.Replicas()...)
	n.shard.KillAgent(et.Far)
	count := map[string]int{}
	for range 1000 {
		n.shard.Tick(10 * ms)
		n.step()
		for _, alias := range n.last.Poll {
			count[alias]++
		}
	}
	if n := count[et.Near]; n != 61 || count[et.Far] != 0 || count[et.Primary] != 0 {
		t.Errorf("in ten seconds: %v", count)
	}
	n.shard.Disconnect(et.LostRefused, et.Near)
	if b := n.step(); b == nil || b.Action != analysis.EmergencyReparent || len(n.last.Poll) != 0 {
		t.Errorf("a replica has noticed: %+v, asked %v", b, n.last.Poll)
	}
}

func TestNext(t *testing.T) {
	n := newNode("mysql")
	if got := n.last.Next.Sub(n.shard.Now); got != decision.IdleInterval {
		t.Errorf("idle: %s", got)
	}
	n.shard.Status(et.Near).Host = nil
	n.step()
	if got := n.last.Next.Sub(n.shard.Now); got != decision.IdleInterval || len(n.last.Findings) == 0 {
		t.Errorf("an older agent: %s, %v", got, n.last.Findings)
	}
	n.shard.KillAgent(et.Near)
	n.step()
	if got := n.last.Next.Sub(n.shard.Now); got != decision.AlertInterval {
		t.Errorf("alert: %s", got)
	}
}

// TestHidingFactsNeverStartsRecovery injects a sequence of faults. A node with fewer facts must
// never start a recovery that a node with all facts would not consider justified at that time.
func TestHidingFactsNeverStartsRecovery(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	faults := []func(*et.Shard){
		func(s *et.Shard) { s.KillServer(et.Primary) }, func(s *et.Shard) { s.KillAgent(et.Primary) },
		func(s *et.Shard) { s.KillHost(et.Primary) }, (*et.Shard).ExpireLease,
		func(s *et.Shard) { s.Silence(et.Primary) },
		func(s *et.Shard) { s.Disconnect(et.LostSilent, et.Near) }, func(s *et.Shard) { s.KillAgent(et.Far) },
		func(s *et.Shard) { s.Record(et.Near).Type = topov1.TabletType_TABLET_TYPE_DRAINED.Enum() },
		func(s *et.Shard) { s.Status(et.Far).Server.ReadOnly = new(false) },
		func(s *et.Shard) { s.Overload(et.Primary) },
	}
	hidings := []func(*et.Shard, string){
		func(s *et.Shard, a string) { s.Status(a).Server.Responding = nil },
		func(s *et.Shard, a string) { s.Status(a).Server = nil },
		func(s *et.Shard, a string) { s.Status(a).Replication = nil },
		func(s *et.Shard, a string) { s.Status(a).Term = nil },
		func(s *et.Shard, a string) { delete(s.Servers, a) }, func(s *et.Shard, a string) { s.OmitDetails(a) },
		func(s *et.Shard, _ string) { s.Lease = fact.Fact[evidence.Lease]{} },
		func(s *et.Shard, a string) { s.Status(a).OwnType = nil },
	}
	begun := 0
	rapid.Check(t, func(t *rapid.T) {
		full, hidden := newNode("mysql"), newNode("mysql")
		var hide []func(*et.Shard)
		for range rapid.IntRange(0, 4).Draw(t, "hidden") {
			h, a := rapid.SampledFrom(hidings).Draw(t, "what"), rapid.SampledFrom(et.Aliases()).Draw(t, "of")
			hide = append(hide, func(s *et.Shard) { h(s, a) })
		}
		for range 60 {
			if rapid.IntRange(0, 9).Draw(t, "event") == 0 {
				injectFault(full.shard, rapid.SampledFrom(faults).Draw(t, "fault"))
			}
			full.shard.Tick(500 * ms)
			full.step()
			hidden.shard = full.shard.Clone()
			for _, h := range hide {
				injectFault(hidden.shard, h)
			}
			b := hidden.step()
			if b == nil {
				continue
			}
			begun++
			justified := slices.ContainsFunc(full.last.Findings, func(d decision.Decided) bool {
				return d.Key() == b.Key() && d.Status == analysis.Repair && d.Action == b.Action &&
					!d.Since.After(b.Since)
			})
			if !justified {
				t.Fatalf("started with facts hidden: %v; with all facts: %v", b.Finding, full.last.Findings)
			}
		}
	})
	if begun == 0 {
		t.Error("no recovery ever started")
	}
}

// injectFault applies f and ignores the panic that results if an earlier fault removed the state
// that f modifies.
func injectFault(s *et.Shard, f func(*et.Shard)) {
	defer func() { _ = recover() }()
	f(s)
}

// BenchmarkStep measures a step on a healthy shard, which a control node runs twice a second.
func BenchmarkStep(b *testing.B) {
	n := newNode("mysql")
	b.ReportAllocs()
	for b.Loop() {
		n.step()
	}
}

// BenchmarkStepWithoutTopology measures a step while the topology is down and no records are known.
func BenchmarkStepWithoutTopology(b *testing.B) {
	n := newNode("mysql")
	n.shard.RecordsAt = time.Time{}
	b.ReportAllocs()
	for b.Loop() {
		n.step()
	}
}

// TestNonOwnerDoesNotAct checks that a non-owner reaches the same findings as the owner, reports
// why it does not act, and acts as soon as it becomes the owner.
func TestNonOwnerDoesNotAct(t *testing.T) {
	n := newNode("mysql")
	n.notOwnerReason = "c2 owns the shard"
	n.shard.KillServer(et.Primary)
	if b, _ := n.run(10 * time.Second); b != nil {
		t.Fatalf("started: %+v", b)
	}
	if d := n.last.Findings[0]; d.Code != analysis.PrimaryServerDead || d.Status != analysis.Repair ||
		d.Decision.Reason != n.notOwnerReason {
		t.Errorf("%+v", d)
	}
	n.notOwnerReason = ""
	if b := n.step(); b == nil || b.Code != analysis.PrimaryServerDead {
		t.Errorf("taken over: %+v", b)
	}
}

// TestTakeover checks that a non-owner starts an overdue recovery after the takeover delay, and no
// sooner.
func TestTakeover(t *testing.T) {
	for name, tt := range map[string]struct {
		// meanwhile happens three seconds after the primary has died.
		meanwhile func(n *node)
		from, to  time.Duration
	}{
		"the owner does nothing": {func(*node) {}, 5 * time.Second, 5500 * ms},
		"the finding is not certain for a moment": {func(n *node) {
			n.shard.Reconnect(et.Replicas()...)
			n.step()
			n.shard.Disconnect(et.LostRefused, et.Replicas()...)
		}, 8 * time.Second, 8500 * ms},
		"this node is paused": {func(n *node) { n.suspended = 20 * time.Second },
			8 * time.Second, 8500 * ms},
		"this node has just started": {func(n *node) { n.state = decision.State{} },
			8 * time.Second, 8500 * ms},
		"the owner copies data to a replica": {func(n *node) { n.history.Copying = map[string]string{et.Far: "r-1"} },
			8 * time.Second, 8500 * ms},
		"the owner has just finished another recovery": {func(n *node) {
			n.history.Past = fact.Known([]recovery.Attempt{
				{
					Cause: analysis.ReplicaWritable, Action: analysis.FenceTablet, Tablet: et.Near, Order: 7,
					ObservedEnd: n.shard.Now,
				},
			}, n.shard.Now, "topology")
		}, 8 * time.Second, 8500 * ms},
		"the owner is running a recovery": {func(n *node) {
			n.history.Running = fact.Known("r-1", n.shard.Now, "topology")
		}, 0, 0},
		"this node loses its registration": {func(n *node) { n.takeoverDelay = 0 }, 0, 0},
		"policy forbids recovery": {func(n *node) {
			n.history.Policy = fact.Known(recovery.Policy{Modes: []recovery.Mode{{Observe: true}}},
				n.shard.Now, "topology")
		}, 0, 0},
		"running recoveries are unknown": {func(n *node) { n.history.Running = fact.Fact[string]{} }, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode("mysql")
			n.notOwnerReason, n.takeoverDelay = "c2 owns the shard", 5*time.Second
			n.shard.KillServer(et.Primary)
			if b, at := n.run(3 * time.Second); b != nil {
				t.Fatalf("%+v after %s", b, at)
			}
			if d := n.last.Findings[0]; !strings.HasPrefix(d.Decision.Reason,
				n.notOwnerReason+"; this node takes over if no recovery starts within 5s") ||
				d.Decision.Until.IsZero() || d.Takeover {
				t.Errorf("missing reason for waiting: %+v", d)
			}
			tt.meanwhile(n)
			b, at := n.run(time.Minute)
			if (b != nil) != (tt.to > 0) || at < tt.from || at > tt.to {
				t.Fatalf("%+v after %s, want it between %s and %s", b, at, tt.from, tt.to)
			}
			if b != nil && (b.Code != analysis.PrimaryServerDead || !b.Takeover ||
				!strings.Contains(b.Decision.Reason, "c2 owns the shard but has started no recovery for 5s")) {
				t.Errorf("started: %+v", b)
			}
		})
	}
}

// TestTakeoverHonorsVeto checks that a non-owner does not take over a recovery that the owner's
// hook vetoed, until the veto expires.
func TestTakeoverHonorsVeto(t *testing.T) {
	n := newNode("mysql")
	n.notOwnerReason, n.takeoverDelay = "control node c2 owns the shard", 5*time.Second
	n.shard.KillServer(et.Primary)
	n.history.Vetoed = map[string]time.Time{string(analysis.PrimaryServerDead) + "@" + et.Primary: n.shard.Now}
	if b, after := n.run(5 * time.Minute); b != nil {
		t.Fatalf("%+v started after %v", b, after)
	}
	if why := n.last.Findings[0].Decision.Reason; !strings.Contains(why, "a hook there vetoes the recovery") {
		t.Errorf("reason = %q", why)
	}
	if b, after := n.run(2 * time.Minute); b == nil {
		t.Errorf("no recovery started after %v", after)
	}
}
