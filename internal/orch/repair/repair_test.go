package repair_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/repair"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const a, b, c = "zone1-101", "zone1-102", "zone2-103"

var quiet = slog.New(slog.NewTextHandler(io.Discard, nil))

// fixture is a shard in term 1 whose primary is a.
type fixture struct {
	*orchtest.Fixture
	deps repair.Deps
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	s := &fixture{Fixture: orchtest.NewFixture(t, a, b, c)}
	s.deps = repair.Deps{Topo: s.Topo, Agents: s.Agents, Name: "test", Release: version.Version}
	return s
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// state formats everything that repairs change.
func (s *fixture) state(t *testing.T) string {
	t.Helper()
	var out []string
	for _, alias := range []string{a, b, c} {
		rec, _, err := s.Topo.TabletByAlias(t.Context(), alias)
		must(t, err)
		out = append(out, fmt.Sprintf("%s %s %s", alias, rec.GetType(), s.Settings(alias)))
	}
	rec, _, err := s.Topo.Shard(t.Context(), "shop", "0")
	must(t, err)
	return strings.Join(append(out, fmt.Sprintf("%s is primary in term %d", rec.GetPrimary(), rec.GetTerm())), "\n")
}

// runner starts a workflow runner.
func (s *fixture) runner(t *testing.T) *run.Runner {
	t.Helper()
	return s.runnerWith(t, nil)
}

// runnerWith is like runner, with a failpoint callback.
func (s *fixture) runnerWith(t *testing.T, failpoint run.Failpoint) *run.Runner {
	t.Helper()
	r, err := run.New(run.Config{
		Topo: s.Topo, Owner: "test", Kinds: repair.Kinds(s.deps), Failpoint: failpoint, Log: quiet,
	})
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return r
}

func request(action analysis.Recovery, cause analysis.Code, tablet string) run.Request {
	spec := &orchv1.RecoverySpec{Keyspace: new("shop"), Shard: new("0"), Term: proto.Uint64(1)}
	if cause != "" {
		spec.Cause = new(string(cause))
	}
	if tablet != "" {
		spec.Tablet = &tablet
	}
	return run.Request{
		ID: "shop.repair", Kind: string(action), Title: "a test", Spec: spec,
		Reservations: []string{"recovery shop/0"}, By: "test",
	}
}

// perform runs a repair to its end.
func (s *fixture) perform(t *testing.T, req run.Request) *workflowv1.Workflow {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	r := s.runner(t)
	_, err := r.Begin(ctx, req)
	must(t, err)
	w, err := r.Journal().Follow(ctx, req.ID, func(w *workflowv1.Workflow) bool {
		return workflow.Next(w).Type == workflow.Nothing
	})
	must(t, err)
	return w
}

// fault is a problem that a repair fixes.
type fault struct {
	code   analysis.Code
	action analysis.Recovery
	tablet string
	// inject causes the problem in a healthy shard.
	inject func(t *testing.T, s *fixture)
	// adjustWant, if not nil, applies the expected effect of a repair that does not simply undo the
	// fault.
	adjustWant func(s *fixture)
}

func server(alias string, fn func(*orchtest.Server)) func(*testing.T, *fixture) {
	return func(_ *testing.T, s *fixture) { s.Do(alias, fn) }
}

func faults() []fault {
	disableDurability := func(t *testing.T, s *fixture) {
		must(t, s.Topo.UpdateKeyspace(t.Context(), "shop", func(ks *topov1.Keyspace) error {
			ks.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			return nil
		}))
	}
	// restored starts a new term that the topology has no record of.
	restored := func(_ *testing.T, s *fixture) {
		s.SetPrimary(b, 2)
		for _, alias := range []string{a, b, c} {
			s.Do(alias, func(s *orchtest.Server) { s.SetRecordPrimary(a) })
		}
	}
	return []fault{
		{
			code: analysis.RecordOutdated, action: analysis.RestoreRecord, tablet: c, inject: restored,
			adjustWant: func(s *fixture) {
				_ = s.Topo.UpdateShard(context.Background(), "shop", "0", func(rec *topov1.Shard) error {
					rec.Term, rec.Primary = proto.Uint64(2), new(b)
					return nil
				})
			},
		},
		{
			code: analysis.StalePrimary, action: analysis.FenceTablet, tablet: b,
			inject: server(b, func(s *orchtest.Server) { s.ActAsPrimary(true); s.MakeWritable() }),
		},
		{
			code: analysis.ReplicaWritable, action: analysis.FenceTablet, tablet: b,
			inject: server(b, (*orchtest.Server).MakeWritable),
		},
		{
			code: analysis.PrimaryReadOnly, action: analysis.SetWritable, tablet: a,
			inject: server(a, (*orchtest.Server).MakeReadOnly),
		},
		{
			code: analysis.PrimaryHasSource, action: analysis.DetachPrimary, tablet: a,
			inject: server(a, func(s *orchtest.Server) { s.Replicate(b) }),
		},
		{
			code: analysis.PrimarySemiSyncOff, action: analysis.SetSemiSync, tablet: a,
			inject: server(a, func(s *orchtest.Server) { s.RequireAcks(false) }),
		},
		{
			code: analysis.PrimarySemiSyncOn, action: analysis.SetSemiSync, tablet: a, inject: disableDurability,
			adjustWant: func(s *fixture) { s.Do(a, func(s *orchtest.Server) { s.RequireAcks(false) }) },
		},
		{
			code: analysis.ReplicaSemiSyncOff, action: analysis.SetSemiSync, tablet: b,
			inject: server(b, func(s *orchtest.Server) { s.SendAcks(false) }),
		},
		{
			code: analysis.ReplicaSemiSyncOn, action: analysis.SetSemiSync, tablet: b,
			inject:     func(t *testing.T, s *fixture) { s.SetType(t, b, topov1.TabletType_TABLET_TYPE_RDONLY) },
			adjustWant: func(s *fixture) { s.Do(b, func(s *orchtest.Server) { s.SendAcks(false) }) },
		},
		{
			code: analysis.TypeMismatch, action: analysis.SetType, tablet: b,
			inject: func(t *testing.T, s *fixture) { s.SetType(t, b, topov1.TabletType_TABLET_TYPE_PRIMARY) },
		},
		{
			code: analysis.TypeMismatch, action: analysis.SetType, tablet: a,
			inject: func(t *testing.T, s *fixture) { s.SetType(t, a, topov1.TabletType_TABLET_TYPE_REPLICA) },
		},
		{
			code: analysis.ReplicationNotSet, action: analysis.SetSource, tablet: b,
			inject: server(b, func(s *orchtest.Server) { s.Replicate("") }),
		},
		{
			code: analysis.ReplicaWrongSource, action: analysis.SetSource, tablet: b,
			inject: server(b, func(s *orchtest.Server) { s.Replicate(c) }),
		},
		{
			code: analysis.ReplicaStopped, action: analysis.StartReplication, tablet: c,
			inject: server(c, (*orchtest.Server).StopReceiving),
		},
	}
}

// want returns the expected state after the repair.
func (f fault) want(t *testing.T, s *fixture) string {
	t.Helper()
	healthy := newFixture(t)
	if f.adjustWant != nil {
		f.inject(t, healthy)
		f.adjustWant(healthy)
	}
	return healthy.state(t)
}

func TestRepairs(t *testing.T) {
	for _, f := range faults() {
		for _, named := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s of %s, named %v", f.code, f.tablet, named), func(t *testing.T) {
				testenv.Bubble(t, func(t *testing.T) {
					s := newFixture(t)
					f.inject(t, s)
					req := request(f.action, f.code, f.tablet)
					if !named {
						req = request(f.action, "", f.tablet)
					}
					w := s.perform(t, req)
					if w.GetState() != workflowv1.State_STATE_DONE {
						t.Errorf("state %s: %s", workflow.StateName(w.GetState()), w.GetOperation().GetError())
					}
					if got, want := s.state(t), f.want(t, s); got != want {
						t.Errorf("the shard is\n%s\nwant\n%s", got, want)
					}
					if first := w.GetOperation().GetSteps()[0].GetParts()[0]; !strings.Contains(first.GetDetail(),
						string(f.code)) {
						t.Errorf("the journal does not name the finding: %v", first)
					}
				})
			})
		}
	}
}

// TestNothingToDo checks that a repair changes no server if its finding has cleared.
func TestNothingToDo(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		for _, f := range faults() {
			s := newFixture(t)
			before := s.state(t)
			if w := s.perform(t, request(f.action, f.code, f.tablet)); w.GetState() != workflowv1.State_STATE_DONE {
				t.Errorf("%s: state %s: %s", f.code, workflow.StateName(w.GetState()), w.GetOperation().GetError())
			}
			if after := s.state(t); after != before {
				t.Errorf("%s: a healthy shard was changed:\n%s", f.code, after)
			}
			s.untouched(t)
		}
	})
}

// untouched checks that the agents received only status requests.
func (s *fixture) untouched(t *testing.T) {
	t.Helper()
	for _, alias := range []string{a, b, c} {
		for _, call := range s.Inspect(alias).Calls {
			if !slices.Contains([]string{"GetFullStatus", "WatchStatus"}, call) {
				t.Errorf("%s got the call %s", alias, call)
			}
		}
	}
}

// TestRefuses checks that a repair fails without changes if a fresh analysis does not confirm it.
func TestRefuses(t *testing.T) {
	stopped := faults()[len(faults())-1]
	for name, tt := range map[string]struct {
		problem fault
		also    func(t *testing.T, s *fixture, req *run.Request)
		why     string
	}{
		"the primary's server is dead": {stopped,
			func(_ *testing.T, s *fixture, _ *run.Request) { s.Do(a, (*orchtest.Server).Kill) },
			"precondition not met: the primary " + a + " does not respond"},
		"the primary is unreachable": {stopped,
			func(_ *testing.T, s *fixture, _ *run.Request) { s.Do(a, (*orchtest.Server).Mute) },
			"cannot determine whether the primary responds"},
		"the tablet is unreachable": {stopped,
			func(_ *testing.T, s *fixture, _ *run.Request) { s.Do(c, (*orchtest.Server).Mute) }, "unknown"},
		"the tablet has errant transactions": {stopped,
			func(_ *testing.T, s *fixture, _ *run.Request) { s.Do(c, (*orchtest.Server).Write) },
			"errant_transactions must be resolved first"},
		"the term has changed": {stopped, func(t *testing.T, s *fixture, _ *run.Request) {
			must(t, s.Topo.UpdateShard(t.Context(), "shop", "0", func(rec *topov1.Shard) error {
				rec.Term = proto.Uint64(2)
				return nil
			}))
		}, "is now in term 2"},
		"the tablet is gone": {stopped, func(t *testing.T, _ *fixture, req *run.Request) {
			*req = request(stopped.action, stopped.code, "zone1-999")
		}, "no longer has tablet zone1-999"},
		"the receiver is kept stopped": {
			fault{
				code: analysis.ReplicaWrongSource, action: analysis.SetSource, tablet: b,
				inject: server(b, func(s *orchtest.Server) { s.Replicate(c); s.KeepReceiverStopped() }),
			},
			func(*testing.T, *fixture, *run.Request) {}, "kept stopped",
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				req := request(tt.problem.action, tt.problem.code, tt.problem.tablet)
				tt.problem.inject(t, s)
				tt.also(t, s, &req)
				before := s.state(t)
				w := s.perform(t, req)
				if got := w.GetOperation().GetError(); w.GetState() != workflowv1.State_STATE_FAILED ||
					!strings.Contains(got, tt.why) {
					t.Errorf("state %s: %s; want a failure containing %q",
						workflow.StateName(w.GetState()), got, tt.why)
				}
				if after := s.state(t); after != before {
					t.Errorf("it was changed from\n%s\nto\n%s", before, after)
				}
				s.untouched(t)
			})
		})
	}
}

// TestRestoresOnlyWhatIsCertain checks that the shard record is restored only if all other tablets
// agree on the latest term. That term's primary may be unreachable.
func TestRestoresOnlyWhatIsCertain(t *testing.T) {
	f := faults()[0]
	for name, tt := range map[string]struct {
		also func(t *testing.T, s *fixture)
		term uint64
		why  string
	}{
		"latest primary unreachable": {server(b, (*orchtest.Server).Mute), 2, ""},
		"another tablet unreachable": {server(a, (*orchtest.Server).Mute), 1, a + " term"},
		"another tablet has a newer term": {server(a, func(s *orchtest.Server) { s.StoreTerm(3, "") }), 1,
			"precondition not met"},
		"latest primary unknown": {server(c, func(s *orchtest.Server) { s.StoreTerm(3, "") }), 1,
			"term_primary"},
		"tablets disagree on the primary": {server(a, func(s *orchtest.Server) { s.StoreTerm(2, c) }), 1,
			"precondition not met"},
		"another tablet has an older term": {server(a, func(s *orchtest.Server) { s.StoreTerm(1, a) }), 1,
			"precondition not met"},
		"latest primary unregistered": {server(c, func(s *orchtest.Server) { s.StoreTerm(2, "zone1-9") }), 1,
			"precondition not met"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				f.inject(t, s)
				tt.also(t, s)
				w := s.perform(t, request(f.action, f.code, f.tablet))
				if got := w.GetOperation().GetError(); !strings.Contains(got, tt.why) || (got == "") != (tt.why == "") {
					t.Errorf("it ended with %q, want %q", got, tt.why)
				}
				rec, _, err := s.Topo.Shard(t.Context(), "shop", "0")
				must(t, err)
				if rec.GetTerm() != tt.term {
					t.Errorf("record term = %d, want %d", rec.GetTerm(), tt.term)
				}
				s.untouched(t)
			})
		})
	}
}

// TestPreemptedByPrimaryFailure checks that a hanging repair ends as soon as the primary dies or
// becomes unreachable.
func TestPreemptedByPrimaryFailure(t *testing.T) {
	for name, lose := range map[string]func(*orchtest.Server){
		"its server dies": (*orchtest.Server).Kill, "its agent falls silent": (*orchtest.Server).Mute,
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				s.Do(b, func(s *orchtest.Server) { s.Replicate(c); s.Hang("SetSource", true) })
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				defer cancel()
				r := s.runner(t)
				_, err := r.Begin(ctx, request(analysis.SetSource, analysis.ReplicaWrongSource, b))
				must(t, err)
				s.Await(t, b, "SetSource")
				s.Do(a, lose)
				w, err := r.Journal().Follow(ctx, "shop.repair", func(w *workflowv1.Workflow) bool {
					return w.GetOperation().GetRollback()
				})
				if err != nil || !strings.Contains(w.GetOperation().GetError(), "primary") {
					t.Errorf("the repair was not preempted: %v, %v", err, w)
				}
				if w.GetOperation().GetErrorClass() != workflowv1.ErrorClass_ERROR_CLASS_PERMANENT {
					t.Errorf("want a permanent error, got %v", w)
				}
			})
		})
	}
}

// TestFenceWithoutAgent checks that another agent or the control node fences a server whose own
// agent is unreachable.
func TestFenceWithoutAgent(t *testing.T) {
	older := func(s *orchtest.Server) { s.Fail("FenceServer", errors.New("unimplemented")) }
	for name, tt := range map[string]struct {
		peers func(*orchtest.Server)
		here  bool
		state workflowv1.State
	}{
		"by another agent":    {nil, false, workflowv1.State_STATE_DONE},
		"by this node":        {older, true, workflowv1.State_STATE_DONE},
		"no method available": {older, false, workflowv1.State_STATE_FAILED},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				s.Do(b, func(s *orchtest.Server) { s.MakeWritable(); s.Mute() })
				if tt.peers != nil {
					s.Do(a, tt.peers)
					s.Do(c, tt.peers)
				}
				if tt.here {
					s.deps.Fence = func(_ context.Context, rec *topov1.Tablet) (bool, error) {
						s.Do(rec.GetAlias(), (*orchtest.Server).MakeReadOnly)
						return true, nil
					}
				}
				w := s.perform(t, request(analysis.FenceTablet, analysis.ReplicaWritable, b))
				if w.GetState() != tt.state {
					t.Errorf("state %s: %s", workflow.StateName(w.GetState()), w.GetOperation().GetError())
				}
				if readOnly := s.Inspect(b).ReadOnly; readOnly != (tt.state == workflowv1.State_STATE_DONE) {
					t.Errorf("read-only %v, state %s", readOnly, workflow.StateName(w.GetState()))
				}
			})
		})
	}
}

// TestKilled crashes the control node at every failpoint of each repair.
func TestKilled(t *testing.T) {
	tried := map[analysis.Recovery]bool{}
	for _, f := range faults() {
		if tried[f.action] {
			continue
		}
		tried[f.action] = true
		t.Run(string(f.action), func(t *testing.T) {
			workflowtest.Sweep(t, workflowtest.Options{Random: 5, Synctest: true},
				func(t *testing.T) workflowtest.Trial {
					s := newFixture(t)
					f.inject(t, s)
					req := request(f.action, f.code, f.tablet)
					return workflowtest.Trial{
						Topo: s.Topo,
						Kind: func() run.Kind {
							kinds := repair.Kinds(s.deps)
							return kinds[slices.IndexFunc(kinds, func(k run.Kind) bool {
								return k.Name() == string(f.action)
							})]
						},
						Start: func(ctx context.Context, r *run.Runner) (string, error) {
							_, err := r.Begin(ctx, req)
							return req.ID, err
						},
						DryRun: func(ctx context.Context, r *run.Runner) error {
							_, err := r.DryRun(ctx, req)
							return err
						},
						State: s.state,
					}
				})
		})
	}
}

// TestTabletDeletedDuringCancel checks that a canceled repair terminates, and so releases the
// shard, even if the tablet record is deleted.
func TestTabletDeletedDuringCancel(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		i := slices.IndexFunc(faults(), func(f fault) bool { return f.action == analysis.SetType })
		f, s := faults()[i], newFixture(t)
		f.inject(t, s)
		req := request(f.action, f.code, f.tablet)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		reached := make(chan struct{})
		gone := make(chan struct{})
		r := s.runnerWith(t, func(p run.Point) error {
			if p.At == run.AfterDo && !p.Rollback {
				close(reached)
				<-gone
			}
			return nil
		})
		_, err := r.Begin(ctx, req)
		must(t, err)
		<-reached
		_, err = r.Cancel(ctx, req.ID, nil, "operator")
		must(t, err)
		must(t, s.Topo.DeleteTablet(ctx, f.tablet))
		close(gone)
		w, err := r.Journal().Follow(ctx, req.ID, func(w *workflowv1.Workflow) bool {
			return workflow.Next(w).Type == workflow.Nothing
		})
		must(t, err)
		if w.GetState() != workflowv1.State_STATE_CANCELLED {
			t.Errorf("state %s: %s", workflow.StateName(w.GetState()), w.GetOperation().GetError())
		}
	})
}

// TestEveryActionHasKind checks that this package implements every recovery action except reparents
// and clones.
func TestEveryActionHasKind(t *testing.T) {
	otherPackages := []analysis.Recovery{
		analysis.NoRecovery, analysis.EmergencyReparent, analysis.PlannedReparent, analysis.Rejoin, analysis.Clone,
	}
	var names []string
	for _, k := range repair.Kinds(repair.Deps{}) {
		names = append(names, k.Name())
	}
	for _, rule := range analysis.Rules() {
		if !slices.Contains(otherPackages, rule.Action) && !slices.Contains(names, string(rule.Action)) {
			t.Errorf("%s needs action %s, which has no workflow kind", rule.Code, rule.Action)
		}
	}
}

// TestSpec checks that an incomplete spec is rejected and that repairs take the same lock as
// reparents.
func TestSpec(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newFixture(t)
		r := s.runner(t)
		for _, unset := range []func(*orchv1.RecoverySpec){
			func(spec *orchv1.RecoverySpec) { spec.Term = nil },
			func(spec *orchv1.RecoverySpec) { spec.Shard = nil },
			func(spec *orchv1.RecoverySpec) { spec.Keyspace = nil },
		} {
			req := request(analysis.SetType, "", a)
			unset(req.Spec.(*orchv1.RecoverySpec))
			if _, err := r.Begin(t.Context(), req); !errcode.Has(err, errcode.WorkflowInvalid) {
				t.Errorf("%v: %v", req.Spec, err)
			}
		}
		for _, k := range repair.Kinds(s.deps) {
			w, err := workflow.New(workflow.Plan{
				ID: "shop.repair", Kind: k.Name(), Spec: pack(t, request(analysis.SetType, "", a).Spec),
				Operation: workflow.Operation{
					Name: run.FirstOperation, Steps: []workflow.Step{{Name: "step", Changes: "nothing"}},
				},
			}, time.Now())
			must(t, err)
			op, err := k.Operation(w, run.FirstOperation, nil)
			if err != nil || !slices.Equal(op.Locks, []string{topo.ShardLock("shop", "0")}) {
				t.Errorf("%s holds %v, %v", k.Name(), op.Locks, err)
			}
			if _, err := k.Operation(w, run.CancelOperation, nil); !errcode.Has(err, errcode.WorkflowRefused) {
				t.Errorf("%s has a second operation: %v", k.Name(), err)
			}
		}
	})
}

func pack(t *testing.T, m proto.Message) *anypb.Any {
	t.Helper()
	out, err := anypb.New(m)
	must(t, err)
	return out
}
