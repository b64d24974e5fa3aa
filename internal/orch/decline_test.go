package orch_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// stopped stops a replica's threads, which is repaired by start_replication.
func stopped(s *et.Shard) {
	s.Status(et.Near).Replication.Applier = new("No")
}

// silent makes all tablets of the shard unreachable.
func silent(s *et.Shard) {
	for _, alias := range et.Aliases() {
		s.Silence(alias)
	}
}

// window returns a policy with a one-hour maintenance window.
func window(freeze bool) *orchv1.Policy {
	return &orchv1.Policy{Windows: []*orchv1.Window{{
		Id: new("w"), Freeze: &freeze, From: timestamppb.Now(),
		Until: timestamppb.New(time.Now().Add(time.Hour)), Owner: new("ann"), Reason: new("a move"),
	}}}
}

// startOtherRecovery records another running recovery for the shard.
func startOtherRecovery(b *fixture) string {
	w := b.record("shop.other-1", "planned_reparent",
		&orchv1.RecoverySpec{Keyspace: new("shop"), Shard: new("0")})
	w.Reservations, w.State = []string{"recovery shop/0"}, workflowv1.State_STATE_RUNNING.Enum()
	_, err := b.topo.CreateWorkflow(b.t.Context(), w)
	b.must(err)
	return w.GetId()
}

// declineCases covers every reason for declining the recovery of an unhealthy shard.
var declineCases = map[string]struct {
	prepare func(b *fixture)
	// cause is the expected finding. If it is empty, no record is expected, and why gives the
	// explanation.
	cause, why string
	// soon means that the record appears within a second, and late that it takes well over ten.
	soon, late bool
}{
	"observe mode": {func(b *fixture) {
		b.setPolicy(&orchv1.Policy{Modes: []*orchv1.Mode{{Observe: new(true), By: new("ann")}}})
		b.change(killPrimary)
	}, "primary_server_dead", "the cluster is in observe mode (set by ann)", true, false},
	"freeze": {func(b *fixture) { b.setPolicy(window(true)); b.change(killPrimary) }, "primary_server_dead",
		"the cluster is frozen until", true, false},
	"maintenance window": {func(b *fixture) { b.setPolicy(window(false)); b.change(stopped) }, "replica_stopped",
		"the cluster is under maintenance until", false, false},
	"cool-down of an emergency": {func(b *fixture) {
		b.change(killPrimary)
		b.end(b.wantOne("emergency_reparent", time.Second), workflowv1.State_STATE_DONE)
	}, "primary_server_dead", "the same recovery succeeded at", true, false},
	"cool-down of a repair": {func(b *fixture) {
		b.change(stopped)
		b.end(b.wantOne("start_replication", 10*time.Second), workflowv1.State_STATE_FAILED)
	}, "replica_stopped", "the same recovery failed at", true, false},
	"failed before": {func(b *fixture) {
		b.setNotOwner("another node acts")
		b.change(killPrimary)
		b.advance(time.Second)
		b.setNotOwner("")
		b.end(b.wantOne("emergency_reparent", time.Second), workflowv1.State_STATE_FAILED)
	}, "primary_server_dead", "there is no new evidence", true, false},
	"another recovery is running": {func(b *fixture) { startOtherRecovery(b); b.change(stopped) }, "replica_stopped",
		"recovery shop.other-1 is running on the shard", false, true},
	"hook veto": {func(b *fixture) {
		b.locked(func() { b.startErr = errcode.New(errcode.HookRefused, "gate", "friday") })
		b.change(killPrimary)
	}, "primary_server_dead", "hook gate does not allow the recovery: friday", true, false},
	"start fails": {func(b *fixture) {
		b.locked(func() { b.startErr = errors.New("no such kind") })
		b.change(killPrimary)
	}, "primary_server_dead", "failed to start: no such kind", false, false},
	"precondition is false": {func(b *fixture) {
		b.change(func(s *et.Shard) {
			s.KillHost(et.Primary)
			s.Keyspace.Durability = nil
		})
	}, "primary_host_dead", "recovery precondition not met", false, false},
	"precondition is unknown": {func(b *fixture) {
		b.change(func(s *et.Shard) {
			s.KillServer(et.Primary)
			for _, alias := range et.Replicas() {
				s.Status(alias).Replication = nil
			}
		})
	}, "primary_server_dead", "cannot determine whether", false, false},
	"another finding comes first": {func(b *fixture) {
		b.change(func(s *et.Shard) {
			stopped(s)
			s.Status(et.Near).Server.Executed = new(s.GTIDs(10, 2, 1))
		})
	}, "replica_stopped", "must be resolved first", false, false},
	"primary health is unknown": {func(b *fixture) { b.change(silent) }, "primary_server_dead",
		"missing facts: a-1 server.responding", false, false},
	"facts are missing but the primary is serving": {func(b *fixture) {
		b.change(func(s *et.Shard) {
			for _, alias := range et.Aliases() {
				s.OmitDetails(alias)
				s.Status(alias).Server.Responding = nil
			}
		})
	}, "", "its server responds", false, false},
	"another node acts": {func(b *fixture) { b.setNotOwner("control node c2 owns the shard"); b.change(killPrimary) },
		"", "the owner records it", false, false},
}

// TestDeclineReasons checks that each reason for declining is recorded in the journal once, with an
// occurrence count.
func TestDeclineReasons(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for name, tt := range declineCases {
		t.Run(name, func(t *testing.T) {
			runFixture(t, func(b *fixture) {
				tt.prepare(b)
				b.advance(time.Second)
				if soon := len(b.declined()) > 0; soon != tt.soon {
					t.Errorf("recorded within a second: %v", soon)
				}
				b.advance(12 * time.Second)
				if tt.late {
					b.advance(time.Minute)
				}
				var found *workflowv1.Workflow
				for _, w := range b.declined() {
					if w.GetEvidence().GetProblem() == tt.cause &&
						strings.Contains(w.GetEvidence().GetDecision(), tt.why) {
						if found != nil {
							t.Errorf("recorded twice: %v", w)
						}
						found = w
					}
				}
				switch {
				case tt.cause == "" && len(b.declined()) > 0:
					t.Errorf("recorded although %s: %v", tt.why, b.declined())
				case tt.cause != "" && found == nil:
					t.Fatalf("%s %q is not recorded: %v", tt.cause, tt.why, b.declined())
				case found != nil && found.GetDeclineCount() != 1:
					t.Errorf("count = %d, want 1", found.GetDeclineCount())
				}
			})
		})
	}
}

// TestFlappingFindingHasOneRecord checks that a flapping finding produces one record with its first
// time, last time and count, and is not written on every pass.
func TestFlappingFindingHasOneRecord(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.setPolicy(&orchv1.Policy{Modes: []*orchv1.Mode{{Observe: new(true), By: new("ann")}}})
		b.advance(time.Second)
		began := time.Now()
		const rounds = 3
		for range rounds {
			b.change(killPrimary)
			b.advance(5 * time.Second)
			b.change(func(s *et.Shard) { *s = *et.New("mysql") })
			b.advance(55 * time.Second)
		}
		b.advance(time.Minute)
		list := b.declined()
		if len(list) != 1 {
			t.Fatalf("%d records", len(list))
		}
		w, last := list[0], time.Duration(rounds)*time.Minute
		if w.GetDeclineCount() != rounds || w.GetCreatedAt().AsTime().Sub(began) > time.Second ||
			w.GetUpdatedAt().AsTime().Sub(began) < last-2*time.Minute {
			t.Errorf("%d times, from %s to %s after it began",
				w.GetDeclineCount(), w.GetCreatedAt().AsTime().Sub(began), w.GetUpdatedAt().AsTime().Sub(began))
		}
		if b.writes > rounds+2 {
			t.Errorf("written %d times in %d minutes", b.writes, rounds)
		}
	})
}

// TestPersistentDeclineIsRefreshed checks that the record of a persistent condition is updated
// periodically.
func TestPersistentDeclineIsRefreshed(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runFixture(t, func(b *fixture) {
		b.setPolicy(&orchv1.Policy{Modes: []*orchv1.Mode{{Observe: new(true), By: new("ann")}}})
		b.change(killPrimary)
		b.advance(6 * time.Minute)
		w := b.declined()
		if len(w) != 1 || w[0].GetDeclineCount() != 1 || time.Since(w[0].GetUpdatedAt().AsTime()) > 2*time.Minute ||
			b.writes > 2 {
			t.Fatalf("after 6 minutes and %d writes: %v", b.writes, w)
		}
	})
}

// TestFailedDeclineWriteIsRetried checks that a failed write of a declined recovery is retried.
func TestFailedDeclineWriteIsRetried(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runFixture(t, func(b *fixture) {
		b.setPolicy(&orchv1.Policy{Modes: []*orchv1.Mode{{Observe: new(true), By: new("ann")}}})
		b.locked(func() { b.failWrites = true })
		b.change(killPrimary)
		b.advance(90 * time.Second)
		if b.writes != 2 {
			t.Errorf("tried %d times in 90 s", b.writes)
		}
		b.locked(func() { b.failWrites = false })
		b.advance(2 * time.Minute)
		if w := b.declined(); len(w) != 1 || w[0].GetDeclineCount() != 1 {
			t.Errorf("declined records: %v", w)
		}
	})
}

// TestLogged checks that the log has the evidence for a started recovery and reports when the
// primary's health is unknown.
func TestLogged(t *testing.T) {
	type line struct {
		Event, Reason, Status string
		Evidence              struct {
			Problem      string
			Observations []struct{ Fact, Value string }
		}
	}
	find := func(b *fixture, event string) (found []line) {
		for text := range bytes.Lines(b.log.Bytes()) {
			var l line
			if err := json.Unmarshal(text, &l); err != nil {
				b.t.Errorf("%s: %v", text, err)
			}
			if l.Event == event {
				found = append(found, l)
			}
		}
		return found
	}
	runFixture(t, func(b *fixture) {
		b.change(killPrimary)
		b.advance(time.Second)
		if l := find(b, "recovery_started"); len(l) != 1 || l[0].Evidence.Problem != "primary_server_dead" ||
			len(l[0].Evidence.Observations) == 0 || l[0].Reason == "" {
			t.Errorf("started: %+v", l)
		}
	})
	runFixture(t, func(b *fixture) {
		b.change(silent)
		b.advance(15 * time.Second)
		l := find(b, "finding")
		l = slices.DeleteFunc(l, func(l line) bool { return l.Status != "unknown" })
		if len(l) != 1 || !strings.Contains(l[0].Reason, "missing facts") {
			t.Errorf("unknown: %+v", l)
		}
	})
}
