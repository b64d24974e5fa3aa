package reparent_test

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// failRPC makes an RPC fail with an error that implies nothing about the server.
func failRPC(call string) func(*orchtest.Server) {
	return func(s *orchtest.Server) { s.Fail(call, connect.NewError(connect.CodeInternal, errors.New("boom"))) }
}

// killProcesses stops a tablet's server and agent. The host stays up.
func killProcesses(s *orchtest.Server) { s.Kill(); s.Close() }

// readOnlyTablet sets a tablet's type to RDONLY, so that it is not promotable and sends no ACKs.
func (f *fixture) readOnlyTablet(alias string) {
	f.t.Helper()
	f.retype(alias, topov1.TabletType_TABLET_TYPE_RDONLY)
}

func (f *fixture) retype(alias string, to topov1.TabletType) {
	f.t.Helper()
	must(f.t, f.topo.UpdateTablet(f.t.Context(), alias, func(rec *topov1.Tablet) error {
		rec.Type = &to
		return nil
	}))
}

// noted reports whether a step recorded a detail containing text for target.
func noted(w *workflowv1.Workflow, target, text string) bool {
	for _, s := range w.GetOperation().GetSteps() {
		if slices.ContainsFunc(s.GetParts(), func(p *workflowv1.Part) bool {
			return p.GetTarget() == target && strings.Contains(p.GetDetail(), text)
		}) {
			return true
		}
	}
	return false
}

func TestEmergencyDeadServer(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.holdLease(a, 1) // its agent is still running
		// c has received more than b.
		f.Do(b, (*orchtest.Server).StopReceiving)
		f.Do(a, (*orchtest.Server).Write)
		f.Do(a, (*orchtest.Server).Kill)
		_, err := f.perform(reparent.Emergency, to(b))
		wantCode(t, err, errcode.RefusedByState)
		began := time.Now()
		_, err = f.perform(reparent.Emergency, nil)
		must(t, err)
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("took %v although the server was confirmed dead", took)
		}
		f.wantPrimary(c, 2, a)
	})
}

// TestEmergencyBusyAgent checks that the most advanced replica is promoted even if its agent missed
// the first status poll.
func TestEmergencyBusyAgent(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(b, (*orchtest.Server).StopReceiving)
		f.Do(a, (*orchtest.Server).Write)
		f.Do(a, (*orchtest.Server).Kill)
		f.Do(c, func(s *orchtest.Server) { s.Hang("GetFullStatus", true) })
		var asked sync.WaitGroup
		asked.Go(func() {
			f.Await(t, c, "GetFullStatus")
			f.Do(c, func(s *orchtest.Server) { s.Hang("GetFullStatus", false) })
		})
		_, err := f.perform(reparent.Emergency, nil)
		asked.Wait()
		must(t, err)
		f.wantPrimary(c, 2, a)
	})
}

func TestEmergencyNeedsEveryAcknowledger(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, (*orchtest.Server).Kill)
		f.Do(c, failRPC("StopReceiver"))
		w, err := f.perform(reparent.Emergency, nil)
		wantCode(t, err, errcode.EvidenceMissing)
		if unresponsive, _ := workflow.Facts(w.GetFacts()).Texts(recovery.FactUnresponsive); !slices.Equal(unresponsive,
			[]string{c}) {
			t.Errorf("recorded %v as unresponsive, want %s", unresponsive, c)
		}
		if v := f.Inspect(b); !v.Receiver || v.Source != a {
			t.Errorf("a refused emergency reparent left a receiver stopped: %+v", v)
		}
		if v := f.Inspect(a); v.Demoted != 0 {
			t.Errorf("a refused emergency reparent left the primary demoted: %+v", v)
		}
		w, err = f.perform(reparent.Emergency, force)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !noted(w, workflow.WarningTarget, c) {
			t.Errorf("force is not noted: %v", w.GetOperation())
		}
	})
}

// TestEmergencyRecordsUnresponsiveCandidate checks that a candidate that fails after selection is
// recorded, so that its return counts as new evidence.
func TestEmergencyRecordsUnresponsiveCandidate(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.readOnlyTablet(c)
		f.Do(b, (*orchtest.Server).StopReceiving)
		f.Do(a, (*orchtest.Server).Write)
		f.Do(a, (*orchtest.Server).Kill)
		f.Do(b, failRPC("WaitPosition"))
		w, err := f.perform(reparent.Emergency, nil)
		if unresponsive, _ := workflow.Facts(w.GetFacts()).Texts(recovery.FactUnresponsive); err == nil ||
			!slices.Contains(unresponsive, b) {
			t.Errorf("recorded %v as unresponsive, want %s: %v", unresponsive, b, err)
		}
	})
}

// TestPromotionPositionRecorded checks that the shard record has the promotion position, including
// transactions fetched from another replica.
func TestPromotionPositionRecorded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		want := func(term uint64, alias string) {
			t.Helper()
			shard, err := discovery.Refresher{Topo: f.topo, Agents: f.deps.Agents}.Records(t.Context(), "shop", "0")
			must(t, err)
			shard.Poll(t.Context(), discovery.StatusTimeout)
			has := shard.Tablets[alias].Executed()
			if got := f.record().GetPromotionPosition(); has.Empty() || got.GetTerm() != term ||
				got.GetPosition() != has.String() {
				t.Errorf("promotion position = %v, want term %d and %s", got, term, has)
			}
		}
		f.Do(a, (*orchtest.Server).Write)
		f.Do(a, func(s *orchtest.Server) { s.Fail("SetSource", errors.New("keep the final position")) })
		_, err := f.perform(reparent.Planned, to(b))
		must(t, err)
		want(2, a)

		f = newFixture(t, false)
		f.readOnlyTablet(c)
		f.Do(b, (*orchtest.Server).StopReceiving)
		f.Do(a, (*orchtest.Server).Write)
		f.Do(a, (*orchtest.Server).Kill)
		f.Do(c, func(s *orchtest.Server) { s.Fail("SetSource", errors.New("keep the final position")) })
		_, err = f.perform(reparent.Emergency, nil)
		must(t, err)
		want(2, c)
	})
}

// TestSuccessorDies checks that the workflow does not wait for a new primary that dies during
// promotion, which would delay the next recovery.
func TestSuccessorDies(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, killProcesses)
		f.Do(b, func(s *orchtest.Server) { s.Hang("Promote", true) })
		w, err := f.node.Begin(t.Context(), f.request(reparent.Emergency, to(b)))
		must(t, err)
		f.Await(t, b, "Promote")
		f.Do(b, killProcesses)
		w, err = f.node.Journal().Follow(t.Context(), w.GetId(), func(*workflowv1.Workflow) bool { return false })
		must(t, err)
		if why, _ := workflow.Facts(w.GetFacts()).Text(recovery.FactNotWritable); !strings.Contains(why,
			"refuse connections") {
			t.Errorf("reason = %q", why)
		}
	})
}

// TestEmergencyIgnoresRestoringReplica checks that a replica that is down for a restore neither
// delays nor fails an emergency reparent.
func TestEmergencyIgnoresRestoringReplica(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		policy := topov1.Durability_DURABILITY_SEMI_SYNC
		must(t, f.topo.UpdateKeyspace(t.Context(), "shop", func(k *topov1.Keyspace) error {
			k.Durability = &policy
			return nil
		}))
		f.retype(c, topov1.TabletType_TABLET_TYPE_RESTORE)
		f.Do(c, func(s *orchtest.Server) { s.Kill(); s.Hang("StopReceiver", true) })
		f.Do(a, (*orchtest.Server).Kill)
		_, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a, c)
	})
}

// TestEmergencyUnneeded checks that an automatic failover, such as one resumed by another node,
// does not replace a primary that accepts writes again.
func TestEmergencyUnneeded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		w, err := f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) {
			s.Cause = proto.String(string(analysis.PrimaryServerDead))
		})
		wantCode(t, err, errcode.RefusedByState)
		f.wantPrimary(a, 1)
		if _, ok := w.GetFacts()[recovery.FactUnneeded]; !ok || slices.Contains(f.Inspect(a).Calls, "Demote") {
			t.Errorf("calls to the primary: %v, workflow facts: %v", f.Inspect(a).Calls, w.GetFacts())
		}
	})
}

// TestEmergencyWithoutAgent checks that a healthy server without an agent is fenced before the
// replicas stop sending ACKs.
func TestEmergencyWithoutAgent(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, (*orchtest.Server).Close)
		_, err := f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) {
			s.Cause = proto.String(string(analysis.PrimaryAgentDead))
		})
		must(t, err)
		f.wantPrimary(b, 2, a)
		calls := f.Inspect(b).Calls
		if fenced := slices.Index(calls, "FenceServer"); fenced < 0 || fenced > slices.Index(calls, "StopReceiver") {
			t.Errorf("the calls were %v", calls)
		}
	})
}

// TestRollbackWithSlowTopology checks that the old primary is reinstated even if the topology is
// slow.
func TestRollbackWithSlowTopology(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.store.hangLeaseUnblock = true
		f.Do(a, (*orchtest.Server).Kill)
		f.Do(c, failRPC("StopReceiver"))
		_, err := f.perform(reparent.Emergency, nil)
		wantCode(t, err, errcode.EvidenceMissing)
		if v := f.Inspect(a); v.Demoted != 0 || !f.Inspect(b).Receiver {
			t.Errorf("the primary is left as %+v, a replica as %+v", v, f.Inspect(b))
		}
	})
}

// TestEmergencyFencesALivePrimary checks that the old primary's final position makes up for an
// unresponsive semi-sync replica.
func TestEmergencyFencesALivePrimary(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(c, failRPC("StopReceiver"))
		_, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2)
	})
}

func TestEmergencySkipsErrant(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(b, (*orchtest.Server).Write)
		f.Do(a, (*orchtest.Server).Kill)
		_, err := f.perform(reparent.Emergency, to(b))
		wantCode(t, err, errcode.RefusedByState)
		_, err = f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(c, 2, a)
	})
}

// TestEmergencySkipsSlowNonAcker checks that the reparent does not wait for a tablet whose position
// it does not need.
func TestEmergencySkipsSlowNonAcker(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newIdleFixture(t, false)
		f.deps.RepointTimeout = 0 // use the production default
		f.startRunner(t)
		f.readOnlyTablet(c)
		f.Do(c, func(s *orchtest.Server) { s.Hang("StopReceiver", true); s.Hang("SetSource", true) })
		f.Do(a, (*orchtest.Server).Kill)
		began := time.Now()
		_, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a, c)
		if took := time.Since(began); took > 8*time.Second {
			t.Errorf("took %v because of a slow tablet", took)
		}
	})
}

// TestEmergencyPrimaryComesBack has the old primary's agent reacquire its lease just before the
// record swap. The swap must fail and succeed only after a new check.
func TestEmergencyPrimaryComesBack(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.holdLease(a, 1)
		f.Do(a, killProcesses)
		f.store.onRecord = func(write func() (int64, error)) (int64, error) {
			f.holdLease(a, 1)
			rev, err := write()
			if !errors.Is(err, topo.ErrConflict) {
				t.Errorf("the record was changed although the lease had been taken: %v", err)
			}
			return rev, err
		}
		w, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if got := w.GetOperation().GetSteps()[3]; got.GetAttempts() != 2 {
			t.Errorf("the record was written in %d attempts", got.GetAttempts())
		}
	})
}

// TestEmergencyCatchesUp checks that the candidate catches up from a more advanced non-promotable
// replica.
func TestEmergencyCatchesUp(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.readOnlyTablet(c)
		f.Do(b, (*orchtest.Server).StopReceiving)
		f.Do(a, (*orchtest.Server).Write)
		want := f.Inspect(a).Applied
		f.Do(a, (*orchtest.Server).Kill)
		w, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if got := f.Inspect(b).Applied; !strings.Contains(got, want) {
			t.Errorf("the new primary has %s, and %s had %s", got, c, want)
		}
		if !slices.Contains(steps(w), "catch up "+b) {
			t.Errorf("steps %q", steps(w))
		}
	})
}

func TestEmergencyDryRun(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, (*orchtest.Server).Kill)
		list, err := f.node.DryRun(t.Context(), f.request(reparent.Emergency, nil))
		must(t, err)
		did := steps(&workflowv1.Workflow{Operation: &workflowv1.Operation{Steps: list}})
		for _, want := range []string{
			"revoke " + a, "revoke " + b, "revoke " + c, "update shard record shop/0", "promote " + b,
		} {
			if !slices.Contains(did, want) {
				t.Errorf("%q is missing in %q", want, did)
			}
		}
		for _, s := range []string{a, b, c} {
			if calls := f.Inspect(s).Calls; len(calls) != 1 || calls[0] != "GetFullStatus" {
				t.Errorf("a dry run called %v of %s", calls, s)
			}
		}
	})
}

func TestEmergencyRefusedByTheRecords(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		_, err := f.perform(reparent.Emergency, to(a))
		wantCode(t, err, errcode.RefusedByState)
		fresh := newFixture(t, true)
		_, err = fresh.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) { s.Term = proto.Uint64(0) })
		wantCode(t, err, errcode.RefusedByState)
		for _, s := range []string{a, b, c} {
			if calls := f.Inspect(s).Calls; len(calls) != 0 {
				t.Errorf("it called %v of %s", calls, s)
			}
		}
	})
}

// TestEmergencyAppliesRelayLogFirst checks that the candidate gets a bounded time to apply its
// relay log before the record swap.
func TestEmergencyAppliesRelayLogFirst(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(c, (*orchtest.Server).StopReceiving)
		f.Do(b, (*orchtest.Server).StopApplying)
		f.Do(a, (*orchtest.Server).Write)
		f.Do(a, (*orchtest.Server).Kill)
		w, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !noted(w, b, "apply the relay log") || !noted(w, b, "far behind") {
			t.Errorf("the reparent did not wait for the relay log: %v", w.GetOperation())
		}
	})
}

// TestEmergencyCandidateLosesRelayLog checks that a candidate is not promoted if it loses its relay
// log during the reparent, as MariaDB does on restart.
func TestEmergencyCandidateLosesRelayLog(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(c, (*orchtest.Server).StopReceiving)
		f.Do(b, (*orchtest.Server).StopApplying)
		f.Do(a, (*orchtest.Server).Write)
		f.Do(a, (*orchtest.Server).Kill)
		f.Do(b, (*orchtest.Server).LoseRelayLog)
		_, err := f.perform(reparent.Emergency, nil)
		if err == nil || !strings.Contains(err.Error(), "no longer has") {
			t.Errorf("want an error for the lost relay log, got %v", err)
		}
		f.wantPrimary(a, 1, a, c)
	})
}

func TestLossesAreRecorded(t *testing.T) {
	perform := func(kind string, change func(*orchv1.RecoverySpec)) func(*fixture) error {
		return func(f *fixture) error {
			_, err := f.perform(kind, change)
			return err
		}
	}
	edit := func(change func(*topov1.Shard)) func(*fixture) error {
		return func(f *fixture) error {
			return f.topo.UpdateShard(f.t.Context(), "shop", "0", func(s *topov1.Shard) error {
				change(s)
				return nil
			})
		}
	}
	// The primary dies with a commit that no replica has.
	var since *string
	crash := func(semiSyncBegins string) func(*fixture) error {
		return func(f *fixture) error {
			position := func() *string {
				rec, _, err := f.topo.Tablet(f.t.Context(), "shop", "0", a)
				must(f.t, err)
				res, err := f.deps.Agents.Agent(rec).GetFullStatus(f.t.Context(),
					connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
				must(f.t, err)
				return res.Msg.GetStatus().GetServer().Executed
			}
			before := position()
			f.Do(b, (*orchtest.Server).StopReceiving)
			f.Do(c, (*orchtest.Server).StopReceiving)
			f.Do(a, (*orchtest.Server).Write)
			since = map[string]*string{"before": before, "after": position()}[semiSyncBegins]
			f.Do(a, (*orchtest.Server).Kill)
			return perform(reparent.Emergency, nil)(f)
		}
	}
	accept := func(f *fixture) error { return f.topo.RecordLoss(f.t.Context(), "shop", "0", "a start") }
	for name, tt := range map[string]struct {
		event   func(*fixture) error
		isLossy bool
	}{
		"planned":       {perform(reparent.Planned, nil), false},
		"semi-sync":     {perform(reparent.Emergency, nil), false},
		"forced":        {perform(reparent.Emergency, force), true},
		"commit waited": {crash("before"), false},
		"enabled late":  {crash("after"), true},
		"not applied":   {crash("never"), true},
		"accepted":      {accept, true},
		"same term":     {edit(func(s *topov1.Shard) { s.Serving = new(false) }), false},
		"unknown term":  {edit(func(s *topov1.Shard) { *s.Term += 2 }), true},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			since = nil
			f := newIdleFixture(t, false)
			f.deps.SemiSyncSince = func(string, uint64) *string { return since }
			f.startRunner(t)
			must(t, edit(func(s *topov1.Shard) { s.Serving = new(true) })(f))
			f.Do(a, (*orchtest.Server).Write)
			must(t, tt.event(f))
			if got := f.record().GetCommitsLost(); got != tt.isLossy {
				t.Errorf("%s: commits_lost is %v", name, got)
			}
			loss, err := f.topo.LastLoss(t.Context(), "shop")
			if err != nil || (loss != topo.NoLoss) != tt.isLossy {
				t.Errorf("%s: the last loss is %q: %v", name, loss, err)
			}
		})
	}
}
