package orch_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// killPrimary kills the primary's server.
func killPrimary(s *et.Shard) { s.KillServer(et.Primary) }

// wantOne advances time, expects exactly one recovery of the given kind, and returns its ID.
func (b *fixture) wantOne(kind string, within time.Duration) string {
	b.t.Helper()
	b.advance(within)
	got := b.recoveries()
	if len(got) != 1 || got[0].Kind != kind {
		b.t.Fatalf("started: %+v, want one %s", got, kind)
	}
	return got[0].ID
}

// wantNone advances time and expects no recovery.
func (b *fixture) wantNone(d time.Duration) {
	b.t.Helper()
	b.advance(d)
	if got := b.recoveries(); len(got) != 0 {
		b.t.Fatalf("started: %+v, want none", got)
	}
}

// setNotOwner sets the reason why the node does not own the shard. An empty reason makes it the
// owner.
func (b *fixture) setNotOwner(why string) {
	b.locked(func() { b.notOwnerReason = why })
	b.loop.Notify("", "")
}

// TestStartsRecoveryOnce checks that a recovery starts once, with its evidence, and that the next
// one waits for the cooldown.
func TestStartsRecoveryOnce(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.change(killPrimary)
		b.advance(50 * time.Millisecond)
		got := b.recoveries()
		if len(got) != 1 {
			t.Fatalf("started: %+v", got)
		}
		req := got[0]
		spec, _ := req.Spec.(*orchv1.RecoverySpec)
		if req.Kind != "emergency_reparent" || !slices.Equal(req.Reservations, []string{"recovery shop/0"}) ||
			!strings.HasPrefix(req.ID, "shop.emergency-reparent-") ||
			spec.GetKeyspace() != "shop" || spec.GetShard() != "0" || spec.GetTerm() != et.Term ||
			spec.GetCause() != "primary_server_dead" ||
			spec.GetTablet() != et.Primary || len(spec.GetStatements()) == 0 {
			t.Errorf("request %+v with spec %v", req, spec)
		}
		e := req.Evidence
		if e.GetProblem() != "primary_server_dead" || e.GetScope() != "shop/0" || e.GetDecision() == "" ||
			len(e.GetObservations()) == 0 {
			t.Errorf("evidence %v", e)
		}
		for _, o := range e.GetObservations() {
			if o.GetSource() == "" || o.GetAt() == nil || o.GetValue() == "" {
				t.Errorf("observation lacks a source, time or value: %v", o)
			}
		}
		var fired []hooks.Event
		b.locked(func() { fired = slices.Clone(b.fired) })
		if len(fired) == 0 || fired[0].Moment != hooks.Detected || fired[0].Finding != "primary_server_dead" ||
			!*fired[0].WillRun || len(fired[0].Evidence) == 0 {
			t.Errorf("hook events: %+v", fired)
		}
		b.wantNone(time.Minute) // the recovery is still running
		b.end(req.ID, workflowv1.State_STATE_DONE)
		b.wantNone(9 * time.Second)
		b.wantOne("emergency_reparent", 3*time.Second)
	})
}

// TestPollsReplicas checks that the orchestrator polls replicas for state that they have not yet
// reported, and acts on it.
func TestPollsReplicas(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.change(func(s *et.Shard) { killPrimary(s); s.Reconnect(et.Replicas()...) })
		b.wantNone(50 * time.Millisecond)
		b.locked(func() { b.onPoll = func(s *et.Shard, alias string) { s.Disconnect(et.LostRefused, alias) } })
		b.wantOne("emergency_reparent", 100*time.Millisecond)
	})
}

// TestFailedEmergencyBacksOff checks that a failed emergency reparent is not retried at once
// without new evidence, even by a newly started node.
func TestFailedEmergencyBacksOff(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.setNotOwner("another node acts")
		b.change(killPrimary)
		b.wantNone(time.Second) // collect all evidence before the recovery starts
		b.setNotOwner("")
		id := b.wantOne("emergency_reparent", time.Second)
		b.end(id, workflowv1.State_STATE_FAILED)
		b.wantNone(12 * time.Second)
		if len(b.declined()) != 1 || !strings.Contains(b.declined()[0].GetEvidence().GetDecision(),
			"unless an operator allows it earlier") {
			t.Fatalf("declined records: %+v", b.declined())
		}
		b.kill()
		b.start()
		b.wantNone(15 * time.Second)
		if list := b.declined(); len(list) != 1 || list[0].GetDeclineCount() != 2 {
			t.Errorf("want one record with count 2 after a restart, got %+v", list)
		}
		b.setPolicy(&orchv1.Policy{
			Acknowledgements: []*orchv1.Acknowledgement{
				{Keyspace: new("shop"), Shard: new("0"), Revision: proto.Int64(math.MaxInt64)},
			},
		})
		b.wantOne("emergency_reparent", time.Second)
	})
}

// TestObserveMode checks that no recovery starts in observe mode and that the reason is recorded
// once.
func TestObserveMode(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.setPolicy(&orchv1.Policy{Modes: []*orchv1.Mode{{Observe: new(true), By: new("ann")}}})
		b.advance(time.Second)
		b.change(killPrimary)
		b.wantNone(5 * time.Minute)
		if len(b.declined()) != 1 || b.declined()[0].GetKind() != "emergency_reparent" ||
			b.declined()[0].GetEvidence().GetDecision() != "the cluster is in observe mode (set by ann); enable "+
				"automatic recovery with \"pelorus orchestrator mode act\"" {
			t.Fatalf("declined records: %+v", b.declined())
		}
		b.setPolicy(&orchv1.Policy{})
		b.wantOne("emergency_reparent", time.Second)
	})
}

// TestWindows checks that a recovery blocked by a maintenance window is recorded with the
// operator's reason and runs when the window ends.
func TestWindows(t *testing.T) {
	for name, test := range map[string]struct {
		freeze bool
		change func(*et.Shard)
		action string
		want   string
	}{
		"frozen": {
			freeze: true, change: killPrimary, action: "emergency_reparent",
			want: "the cluster is frozen until 2000-01-01 00:02:05Z by ann: a move (end it with \"pelorus " +
				"orchestrator maintenance end w\")",
		},
		"under maintenance": {
			change: func(s *et.Shard) { s.Status(et.Near).Replication.Configured = new(false) },
			action: "set_source",
			want: "the cluster is under maintenance until 2000-01-01 00:02:05Z by ann: a move (end it with \"pelorus " +
				"orchestrator maintenance end w\")",
		},
	} {
		t.Run(name, func(t *testing.T) {
			runFixture(t, func(b *fixture) {
				b.setPolicy(&orchv1.Policy{Windows: []*orchv1.Window{{
					Id: new("w"), Freeze: &test.freeze, From: timestamppb.Now(),
					Until: timestamppb.New(time.Now().Add(2 * time.Minute)),
					Owner: new("ann"), Reason: new("a move"),
				}}})
				b.advance(time.Second)
				b.change(test.change)
				b.wantNone(time.Minute)
				if list := b.declined(); len(list) != 1 || list[0].GetKind() != test.action ||
					list[0].GetEvidence().GetDecision() != test.want {
					b.t.Fatalf("declined records: %+v", list)
				}
				b.wantOne(test.action, 2*time.Minute)
			})
		})
	}
}

// TestNonOwnerDoesNotAct checks that a node watches a shard that it does not own and acts as soon
// as it becomes the owner.
func TestNonOwnerDoesNotAct(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.setNotOwner("control node c2 owns the shard")
		b.change(killPrimary)
		b.wantNone(time.Minute)
		v, ok := b.loop.Shard("shop", "0")
		if !ok || len(v.Findings) == 0 || v.Findings[0].Code != analysis.PrimaryServerDead ||
			v.Findings[0].Decision.Reason != "control node c2 owns the shard" {
			t.Errorf("findings: %+v", v.Findings)
		}
		if len(b.declined()) != 0 {
			t.Errorf("a non-owner recorded declined recoveries: %+v", b.declined())
		}
		b.setNotOwner("")
		b.wantOne("emergency_reparent", 50*time.Millisecond)
	})
}

// TestTopologyOutage checks that no recovery starts during a topology outage and that remaining
// problems are repaired afterward.
func TestTopologyOutage(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.store.set(true)
		b.advance(8 * time.Second)
		b.change(killPrimary)
		b.wantNone(time.Minute)
		b.store.set(false)
		b.wantOne("emergency_reparent", 3*time.Second)
	})
}

// TestFreshNode checks that a node that starts during a failure recovers the shard after its
// warm-up period.
func TestFreshNode(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.kill()
		b.change(killPrimary)
		b.start()
		b.wantNone(time.Second)
		b.wantOne("emergency_reparent", time.Second)
	})
}

// TestStartFailureIsRetried checks that a recovery that failed to start is retried after a delay
// rather than on every pass.
func TestStartFailureIsRetried(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.locked(func() { b.startErr = errors.New("no such kind") })
		b.change(killPrimary)
		b.wantNone(20 * time.Second)
		b.locked(func() { b.startErr = nil })
		b.wantOne("emergency_reparent", 6*time.Second)
	})
}

// TestRecheckAfterHooks checks that a recovery delayed by hooks starts only if it is still
// justified and allowed.
func TestRecheckAfterHooks(t *testing.T) {
	runFixture(t, func(b *fixture) {
		var still error
		var req run.Request
		b.locked(func() {
			b.onStart = func(asked run.Request) error {
				req, still = asked, asked.Precondition()
				return errors.New("not now")
			}
		})
		b.change(killPrimary)
		b.advance(time.Second)
		if still != nil || req.CreateTimeout == 0 {
			t.Fatalf("at once: %v, to be written within %s", still, req.CreateTimeout)
		}
		b.setPolicy(window(true))
		b.advance(time.Second)
		if err := req.Precondition(); err == nil || !strings.Contains(err.Error(), "frozen") {
			t.Errorf("in a freeze: %v", err)
		}
		b.setPolicy(new(orchv1.Policy))
		b.change(func(s *et.Shard) { *s = *et.New("mysql") })
		b.advance(time.Second)
		if err := req.Precondition(); err == nil {
			t.Error("want an error after the primary has recovered")
		}
	})
}

// TestVeto checks that repeated vetoes produce one record with the hook's latest reason.
func TestVeto(t *testing.T) {
	runFixture(t, func(b *fixture) {
		veto := func(why string) {
			b.locked(func() {
				b.startErr = fmt.Errorf("workflow shop.x-%s was not begun: %w",
					why, errcode.New(errcode.HookRefused, "gate", why))
			})
		}
		written := func(want ...string) {
			t.Helper()
			var got []string
			for _, p := range b.declined() {
				got = append(got, p.GetKind()+" "+p.GetEvidence().GetDecision())
			}
			if !slices.Equal(got, want) {
				t.Errorf("declined records: %q, want %q", got, want)
			}
		}
		veto("friday")
		b.change(killPrimary)
		b.advance(20 * time.Second)
		const prefix = "emergency_reparent PLR2101: hook gate does not allow the recovery: "
		written(prefix + "friday")
		veto("saturday")
		b.advance(2 * time.Minute)
		written(prefix + "saturday")
		if b.writes > 3 {
			t.Errorf("written %d times in two minutes", b.writes)
		}
	})
}

// TestOverloaded checks that a slow primary is never replaced, however long it stays slow.
func TestOverloaded(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.change(func(s *et.Shard) { s.Overload(et.Primary) })
		b.wantNone(2 * time.Minute)
		b.locked(func() {
			if b.probes[et.Primary] == 0 || b.probes[et.Near] != 0 {
				t.Errorf("probes: %v", b.probes)
			}
		})
	})
}

// TestFailoverWaitsForLease checks that a silent primary is replaced only once its lease is gone.
func TestFailoverWaitsForLease(t *testing.T) {
	gone := func(s *et.Shard) { s.KillHost(et.Primary) }
	endLease := func(b *fixture) {
		_, rev, err := b.topo.Lease(t.Context(), "shop", "0")
		b.must(err)
		if rev == 0 {
			t.Fatal("no lease")
		}
		kv, err := b.topo.Get(t.Context(), "leases/shop/0")
		b.must(err)
		b.must(b.topo.Revoke(t.Context(), kv.Lease))
	}
	runFixture(t, func(b *fixture) {
		b.change(gone)
		b.wantNone(5 * time.Second)
		endLease(b)
		b.wantOne("emergency_reparent", time.Second)
	})
}

// TestUnconfirmedFindingRecordedOnce checks that a persistent finding that is not repaired is
// recorded once, after a delay.
func TestUnconfirmedFindingRecordedOnce(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runFixture(t, func(b *fixture) {
		b.change(func(s *et.Shard) {
			s.KillHost(et.Primary)
			s.Shard.Primary = proto.String(et.Primary)
			s.Keyspace.Durability = nil
		})
		b.advance(5 * time.Second)
		if len(b.declined()) != 0 {
			t.Fatalf("recorded without a delay: %+v", b.declined())
		}
		b.advance(10 * time.Minute)
		count := map[string]int{}
		for _, p := range b.declined() {
			count[p.GetEvidence().GetProblem()]++
		}
		for code, n := range count {
			if n > 1 {
				t.Errorf("%s was recorded %d times in ten minutes", code, n)
			}
		}
		if count["primary_host_dead"] == 0 {
			t.Errorf("declined records: %v", count)
		}
	})
}

// TestShardDeletedAndRecreated checks that watchers stop and start as shards are deleted and
// created.
func TestShardDeletedAndRecreated(t *testing.T) {
	runFixture(t, func(b *fixture) {
		set := func(gone bool) {
			b.locked(func() { b.deleted = gone })
			b.loop.Notify("shop", "")
			b.advance(time.Second)
		}
		set(true)
		if _, ok := b.loop.Shard("shop", "0"); ok {
			t.Error("a deleted shard is watched")
		}
		b.change(killPrimary)
		b.wantNone(10 * time.Second)
		set(false)
		b.wantOne("emergency_reparent", 5*time.Second)
	})
}

// TestMetrics checks the names of the metrics exported after a recovery.
func TestMetrics(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.change(killPrimary)
		id := b.wantOne("emergency_reparent", time.Second)
		b.end(id, workflowv1.State_STATE_DONE)
		b.advance(time.Second)
		reg := prometheus.NewRegistry()
		b.must(reg.Register(b.loop.Collector()))
		gathered, err := reg.Gather()
		b.must(err)
		var names []string
		for _, f := range gathered {
			names = append(names, f.GetName())
		}
		want := []string{
			"pelorus_orchestrator_findings",
			"pelorus_orchestrator_recoveries_declined_total",
			"pelorus_orchestrator_recoveries_ended_total",
			"pelorus_orchestrator_recoveries_started_total",
			"pelorus_orchestrator_shards",
			"pelorus_orchestrator_step_seconds",
		}
		if !slices.Equal(names, want) {
			t.Errorf("metrics %v", names)
		}
	})
}
