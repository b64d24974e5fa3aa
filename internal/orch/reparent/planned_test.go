package reparent_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

func TestInitial(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, true)
		_, err := f.perform(reparent.Initial, nil)
		must(t, err)
		f.wantPrimary(a, 1)
		rec, _, err := f.topo.TabletByAlias(t.Context(), a)
		must(t, err)
		if rec.GetType() != topov1.TabletType_TABLET_TYPE_PRIMARY {
			t.Errorf("type of the primary: %s", rec.GetType())
		}
		_, err = f.perform(reparent.Initial, to(b))
		wantCode(t, err, errcode.RefusedByState)
		f.wantPrimary(a, 1)
	})
}

// TestInitialAfterTopologyLoss checks that the first term is higher than any term that the agents
// have stored.
func TestInitialAfterTopologyLoss(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, true)
		f.SetPrimary(b, 4)
		f.Do(c, func(s *orchtest.Server) { s.StoreTerm(6, "") })
		_, err := f.perform(reparent.Initial, to(a))
		must(t, err)
		f.wantPrimary(a, 7)
	})
}

func TestInitialRefusesDifferentServers(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, true)
		f.Do(c, (*orchtest.Server).Write)
		_, err := f.perform(reparent.Initial, nil)
		wantCode(t, err, errcode.RefusedByState)
		if f.record().GetTerm() != 0 {
			t.Error("a refused operation changed the record")
		}
		_, err = f.perform(reparent.Initial, force)
		must(t, err)
		f.wantPrimary(a, 1, c)
		if f.Inspect(c).Source != "" {
			t.Error("a server with foreign transactions was attached")
		}
	})
}

func TestInitialNeedsAllAgents(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, true)
		f.Do(b, (*orchtest.Server).Mute)
		_, err := f.perform(reparent.Initial, nil)
		wantCode(t, err, errcode.EvidenceMissing)
	})
}

func TestPlanned(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		_, err := f.perform(reparent.Planned, to(c))
		must(t, err)
		f.wantPrimary(c, 2)
		_, err = f.perform(reparent.Planned, nil)
		must(t, err)
		f.wantPrimary(a, 3) // no other tablet in zone2, so the lowest alias wins
		w, err := f.perform(reparent.Planned, nil)
		must(t, err)
		f.wantPrimary(b, 4) // the same cell
		want := []string{
			"catch up " + b, "attach replica " + c, "demote " + a, "demote " + b, "update shard record shop/0",
		}
		if did := steps(w); len(did) < len(want) || !slices.Equal(did[:len(want)], want) {
			t.Errorf("steps = %q", did)
		}
		for alias, want := range map[string]topov1.TabletType{
			a: topov1.TabletType_TABLET_TYPE_REPLICA, b: topov1.TabletType_TABLET_TYPE_PRIMARY,
		} {
			if rec, _, err := f.topo.TabletByAlias(t.Context(), alias); err != nil || rec.GetType() != want {
				t.Errorf("%s is %v, %v", alias, rec.GetType(), err)
			}
		}
	})
}

// TestPlannedWaitsForCommits checks that transactions still committing on the primary are not
// treated as errant on the replicas.
func TestPlannedWaitsForCommits(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, func(s *orchtest.Server) { s.Commit(3) })
		_, err := f.perform(reparent.Planned, to(b))
		must(t, err)
		f.wantPrimary(b, 2)
	})
}

// TestPlannedRecordsIdleSessions checks that the shard record lists the idle sessions of the
// previous term only.
func TestPlannedRecordsIdleSessions(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, func(s *orchtest.Server) { s.IdleSessions = []uint32{7, 9} })
		_, err := f.perform(reparent.Planned, to(b))
		must(t, err)
		want := &topov1.Switchover{Term: proto.Uint64(1), Idle: &topov1.IdleSessions{Ids: []uint32{7, 9}}}
		if got := f.record().GetSwitchover(); !proto.Equal(got, want) {
			t.Errorf("idle sessions in term 2 = %v, want %v", got, want)
		}
		f.Do(b, func(s *orchtest.Server) { s.IdleSessions = []uint32{8} })
		_, err = f.perform(reparent.Planned, to(a))
		must(t, err)
		if got := f.record().GetSwitchover(); got.GetTerm() != 2 || !slices.Equal(got.GetIdle().GetIds(), []uint32{8}) {
			t.Errorf("idle sessions in term 3 = %v", got)
		}
		f.Do(a, (*orchtest.Server).Kill)
		_, err = f.perform(reparent.Emergency, nil)
		must(t, err)
		if got := f.record().GetSwitchover(); got != nil {
			t.Errorf("idle sessions after a failover = %v, want none", got)
		}
	})
}

func TestPlannedRejectsWrongTerm(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		_, err := f.perform(reparent.Planned, func(s *orchv1.RecoverySpec) { s.Term = proto.Uint64(7) })
		wantCode(t, err, errcode.RefusedByState)
		f.wantPrimary(a, 1)
	})
}

func TestPlannedDryRunTouchesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		list, err := f.node.DryRun(t.Context(), f.request(reparent.Planned, to(b)))
		must(t, err)
		f.wantPrimary(a, 1)
		did := steps(&workflowv1.Workflow{Operation: &workflowv1.Operation{Steps: list}})
		for _, want := range []string{
			"demote " + a, "update shard record shop/0", "promote " + b, "promote " + c, "set tablet types " + b,
		} {
			if !slices.Contains(did, want) {
				t.Errorf("%q is missing in %q", want, did)
			}
		}
		for _, s := range []string{a, b, c} {
			for _, call := range f.Inspect(s).Calls {
				if call != "GetFullStatus" {
					t.Errorf("a dry run called %s of %s", call, s)
				}
			}
		}
	})
}

func TestPlannedRefusals(t *testing.T) {
	tests := []struct {
		name      string
		setup     func(*fixture)
		requested string
		code      errcode.Code
	}{
		{"already primary", func(*fixture) {}, a, errcode.RefusedByState},
		{"not in the shard", func(*fixture) {}, "zone1-999", errcode.RefusedByState},
		{"primary dead", func(f *fixture) { f.Do(a, (*orchtest.Server).Kill) }, b, errcode.RefusedByState},
		{"primary unknown", func(f *fixture) { f.Do(a, (*orchtest.Server).Mute) }, b, errcode.EvidenceMissing},
		{"candidate dead", func(f *fixture) { f.Do(b, (*orchtest.Server).Kill) }, b, errcode.RefusedByState},
		{"candidate unknown", func(f *fixture) { f.Do(b, (*orchtest.Server).Mute) }, b, errcode.EvidenceMissing},
		{"candidate stopped", func(f *fixture) { f.Do(b, (*orchtest.Server).StopReceiving) }, b,
			errcode.RefusedByState},
		{"candidate errant", func(f *fixture) { f.Do(b, (*orchtest.Server).Write) }, b, errcode.RefusedByState},
		{"no candidate", func(f *fixture) {
			f.Do(b, (*orchtest.Server).StopReceiving)
			f.Do(c, (*orchtest.Server).Write)
		}, "", errcode.NoCandidate},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				f := newFixture(t, false)
				tt.setup(f)
				_, err := f.perform(reparent.Planned, to(tt.requested))
				wantCode(t, err, tt.code)
				if rec := f.record(); rec.GetTerm() != 1 || rec.GetPrimary() != a {
					t.Errorf("the record was changed: %v", rec)
				}
				if slices.Contains(f.Inspect(a).Calls, "Demote") {
					t.Error("the primary was demoted although the operation was refused")
				}
			})
		})
	}
}

// TestRestoredTopology checks that a shard record from an old backup blocks reparents, which would
// reuse a term.
func TestRestoredTopology(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		for _, kind := range []string{reparent.Planned, reparent.Emergency} {
			f := newFixture(t, false)
			f.SetPrimary(b, 2) // not reflected in the record
			_, err := f.perform(kind, func(s *orchv1.RecoverySpec) { force(s); s.NewPrimary = new(c) })
			wantCode(t, err, errcode.RefusedByState)
			if !strings.Contains(err.Error(), b+" is primary in term 2") {
				t.Error(err)
			}
			if rec := f.record(); rec.GetTerm() != 1 || f.Inspect(b).ReadOnly || !f.Inspect(c).Receiver {
				t.Errorf("%s has changed something: %v", kind, rec)
			}
		}
	})
}

func TestPlannedFailureRollsBack(t *testing.T) {
	boom := connect.NewError(connect.CodeInternal, errors.New("boom"))
	tests := []struct {
		name  string
		setup func(*fixture)
	}{
		{"demote fails", func(f *fixture) { f.Do(a, func(s *orchtest.Server) { s.Fail("Demote", boom) }) }},
		{"candidate does not catch up", func(f *fixture) {
			f.Do(b, (*orchtest.Server).StopApplying)
			f.Do(a, (*orchtest.Server).Write)
		}},
		{"the new primary is gone before the record is written", func(f *fixture) {
			f.store.onRecord = func(func() (int64, error)) (int64, error) {
				must(f.t, f.topo.DeleteTablet(f.t.Context(), b))
				return 0, topo.ErrConflict
			}
		}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				f := newFixture(t, false)
				tt.setup(f)
				_, err := f.perform(reparent.Planned, func(s *orchv1.RecoverySpec) {
					s.NewPrimary, s.Timeout = new(b), durationpb.New(3*time.Second)
				})
				if err == nil {
					t.Fatal("want an error")
				}
				f.wantPrimary(a, 1)
			})
		})
	}
}

// TestUncertainSwap checks that a lost topology response or a transient conflict is resolved by
// rereading the record.
func TestUncertainSwap(t *testing.T) {
	lost := errors.New("the answer was lost")
	for name, fault := range map[string]func(write func() (int64, error)) (int64, error){
		"written":     func(write func() (int64, error)) (int64, error) { _, _ = write(); return 0, lost },
		"not written": func(func() (int64, error)) (int64, error) { return 0, lost },
		"conflict":    func(func() (int64, error)) (int64, error) { return 0, topo.ErrConflict },
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				f := newFixture(t, false)
				f.store.onRecord = fault
				_, err := f.perform(reparent.Planned, to(b))
				must(t, err)
				f.wantPrimary(b, 2)
			})
		})
	}
}

func TestNoRollbackAfterSwap(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(b, func(s *orchtest.Server) {
			s.Fail("Promote", connect.NewError(connect.CodeFailedPrecondition, errors.New("boom")))
		})
		w, err := f.perform(reparent.Planned, to(b))
		must(t, err)
		if why, known := workflow.Facts(w.GetFacts()).Text(recovery.FactNotWritable); !known ||
			!strings.Contains(why, "term 2") || !strings.Contains(why, "boom") {
			t.Errorf("reason for the read-only primary = %q", why)
		}
		if rec := f.record(); rec.GetPrimary() != b || rec.GetTerm() != 2 {
			t.Errorf("record %v", rec)
		}
		if slices.Contains(f.Inspect(a).Calls, "UndoDemote") {
			t.Error("the old primary was reinstated after the record swap")
		}
	})
}

// TestOneAtATime checks that a second recovery of a shard is rejected while the first is running.
func TestOneAtATime(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		lock, err := f.topo.Lock(t.Context(), topo.ShardLock("shop", "0"), "other node", 5*time.Second)
		must(t, err)
		first, err := f.node.Begin(t.Context(), f.request(reparent.Planned, to(b)))
		must(t, err)
		if _, err := f.node.Begin(t.Context(), f.request(reparent.Emergency, nil)); !errcode.Has(err,
			errcode.WorkflowConflict) {
			t.Errorf("a second one: %v", err)
		}
		if calls := f.Inspect(a).Calls; len(calls) != 0 {
			t.Errorf("without the shard's lock it called %v", calls)
		}
		lock.Unlock()
		_, err = f.node.Journal().Follow(t.Context(), first.GetId(), func(*workflowv1.Workflow) bool { return false })
		must(t, err)
		f.wantPrimary(b, 2)
	})
}

// TestPlannedWithoutPreattach checks that a planned reparent succeeds if no replica can be attached
// in advance.
func TestPlannedWithoutPreattach(t *testing.T) {
	for name, setup := range map[string]func(*orchtest.Server){
		"it does not answer": (*orchtest.Server).Mute,
		"it refuses": func(s *orchtest.Server) {
			s.Fail("SetSource", connect.NewError(connect.CodeFailedPrecondition, errors.New("boom")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				f := newFixture(t, false)
				f.Do(c, setup)
				_, err := f.perform(reparent.Planned, to(b))
				must(t, err)
				f.wantPrimary(b, 2, c)
			})
		})
	}
}

// TestPreattachRollback checks that a rollback points the preattached replica back at the old
// primary, even if it sends no ACKs to that primary.
func TestPreattachRollback(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		must(t, f.topo.UpdateKeyspace(t.Context(), "shop", func(rec *topov1.Keyspace) error {
			rec.Durability = topov1.Durability_DURABILITY_CROSS_CELL.Enum()
			return nil
		}))
		f.Do(a, func(s *orchtest.Server) {
			s.Fail("Demote", connect.NewError(connect.CodeInternal, errors.New("boom")))
		})
		w, err := f.perform(reparent.Planned, func(s *orchv1.RecoverySpec) {
			s.NewPrimary, s.Timeout = new(c), durationpb.New(3*time.Second)
		})
		if err == nil {
			t.Fatal("want an error")
		}
		if did := steps(w); !slices.Contains(did, "attach replica "+b) {
			t.Errorf("no replica was preattached: %q", did)
		}
		f.wantPrimary(a, 1)
	})
}
