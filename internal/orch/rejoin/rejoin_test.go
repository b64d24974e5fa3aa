package rejoin_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/rejoin"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"

	"connectrpc.com/connect"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const a, b, c = "zone1-101", "zone1-102", "zone2-103"

var quiet = slog.New(slog.NewTextHandler(io.Discard, nil))

// fixture is a shard in term 1 whose primary is a. Tablet c has an errant transaction.
type fixture struct {
	*orchtest.Fixture
	deps rejoin.Deps
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	s := &fixture{Fixture: orchtest.NewFixture(t, a, b, c)}
	s.Do(c, (*orchtest.Server).Write)
	s.deps = rejoin.Deps{Topo: s.Topo, Agents: s.Agents, Name: "test", Release: version.Version}
	return s
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (s *fixture) typeOf(t *testing.T, alias string) topov1.TabletType {
	t.Helper()
	rec, _, err := s.Topo.TabletByAlias(t.Context(), alias)
	must(t, err)
	return rec.GetType()
}

// state formats everything that the workflow changes, except saved files, which a rollback keeps.
func (s *fixture) state(t *testing.T) string {
	t.Helper()
	var out []string
	for _, alias := range []string{a, b, c} {
		v := s.Inspect(alias)
		lines := strings.Split(v.Applied, ",")
		slices.Sort(lines)
		out = append(out, fmt.Sprintf("%s %s source %s receiving %v at %v",
			alias, s.typeOf(t, alias), v.Source, v.Receiver, lines))
	}
	return strings.Join(out, "\n")
}

// request builds a workflow request. An empty cause simulates an operator's request.
func request(kind analysis.Recovery, cause analysis.Code, edit func(*orchv1.RecoverySpec)) run.Request {
	spec := &orchv1.RecoverySpec{
		Keyspace: new("shop"), Shard: new("0"), Term: proto.Uint64(1), Tablet: new(c),
	}
	if cause != "" {
		spec.Cause = new(string(cause))
	}
	if edit != nil {
		edit(spec)
	}
	return run.Request{
		ID: "shop.x", Kind: string(kind), Spec: spec, Reservations: policy.RecoveryReservations(kind, "shop", "0", c),
		By: "test",
	}
}

// TestKilledAnywhere injects control node crashes, step failures and cancellations at each
// failpoint. The tablet must end up either cloned or unchanged.
func TestKilledAnywhere(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, tt := range []struct {
		kind  analysis.Recovery
		cause analysis.Code
		every int
	}{{analysis.Rejoin, analysis.ErrantTransactions, 1}, {analysis.Clone, "", 5}} {
		t.Run(string(tt.kind), func(t *testing.T) {
			workflowtest.Sweep(t, workflowtest.Options{Every: tt.every, Random: 3, Synctest: true},
				func(t *testing.T) workflowtest.Trial {
					s := newFixture(t)
					req := request(tt.kind, tt.cause, nil)
					return workflowtest.Trial{
						Topo: s.Topo, State: s.state,
						Kind: func() run.Kind {
							for _, k := range rejoin.Kinds(s.deps) {
								if k.Name() == string(tt.kind) {
									return k
								}
							}
							return nil
						},
						Start: func(ctx context.Context, r *run.Runner) (string, error) {
							_, err := r.Begin(ctx, req)
							return req.ID, err
						},
						DryRun: func(ctx context.Context, r *run.Runner) error {
							_, err := r.DryRun(ctx, req)
							return err
						},
					}
				})
		})
	}
}

// perform runs a request to its end.
func (s *fixture) perform(t *testing.T, req run.Request) *workflowv1.Workflow {
	t.Helper()
	return s.performWith(t, req, nil)
}

// performWith is like perform, with a failpoint callback.
func (s *fixture) performWith(t *testing.T, req run.Request, failpoint run.Failpoint) *workflowv1.Workflow {
	t.Helper()
	r, err := run.New(run.Config{
		Topo: s.Topo, Owner: "test", Kinds: rejoin.Kinds(s.deps), PollInterval: 10 * time.Millisecond,
		Failpoint: failpoint, Log: quiet,
	})
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	defer func() { cancel(); <-done }()
	_, err = r.Begin(ctx, req)
	must(t, err)
	limited, stop := context.WithTimeout(ctx, 30*time.Second)
	defer stop()
	w, err := r.Journal().Follow(limited, req.ID, func(w *workflowv1.Workflow) bool {
		return workflow.Next(w).Type == workflow.Nothing
	})
	must(t, err)
	return w
}

func TestOutcomes(t *testing.T) {
	const own = "00000000-0000-0000-0000-000000000103:1-1"
	const done, failed = workflowv1.State_STATE_DONE, workflowv1.State_STATE_FAILED
	force := func(spec *orchv1.RecoverySpec) { spec.Force = new(true) }
	from := func(alias string) func(*orchv1.RecoverySpec) {
		return func(spec *orchv1.RecoverySpec) { spec.Source = &alias }
	}
	for name, tt := range map[string]struct {
		kind    analysis.Recovery
		cause   analysis.Code
		edit    func(*orchv1.RecoverySpec)
		prepare func(t *testing.T, s *fixture)
		want    workflowv1.State
		// copied means that c ends up cloned, and saved that its errant transaction is in a file.
		// wantText must appear in the error.
		copied, saved bool
		wantText      string
	}{
		"errant transactions": {
			kind: analysis.Rejoin, cause: analysis.ErrantTransactions, want: done, copied: true, saved: true,
		},
		"operator request":    {kind: analysis.Clone, want: done, copied: true, saved: true},
		"from the primary":    {kind: analysis.Clone, edit: from(a), want: done, copied: true, saved: true},
		"from itself":         {kind: analysis.Clone, edit: from(c), want: failed, wantText: "must be another tablet"},
		"the finding is gone": {kind: analysis.Clone, cause: analysis.ReplicaNeedsClone, want: done},
		"another term": {
			kind: analysis.Clone, edit: func(spec *orchv1.RecoverySpec) { spec.Term = proto.Uint64(9) }, want: failed,
			wantText: "is now in term 1",
		},
		"the primary": {
			kind: analysis.Clone, edit: func(spec *orchv1.RecoverySpec) { spec.Tablet = new(a) }, want: failed,
			wantText: "it is the primary of",
		},
		"errant transactions purged": {
			kind: analysis.Rejoin, cause: analysis.ErrantTransactions, prepare: func(_ *testing.T, s *fixture) {
				s.Do(c, (*orchtest.Server).Purge)
			},
			want: failed, wantText: "no longer have",
		},
		"errant transactions purged, forced": {
			kind: analysis.Clone, edit: force, prepare: func(_ *testing.T, s *fixture) {
				s.Do(c, (*orchtest.Server).Purge)
			},
			want: done, copied: true,
		},
		"the primary is silent": {
			kind: analysis.Clone, prepare: func(_ *testing.T, s *fixture) { s.Do(a, (*orchtest.Server).Mute) },
			want: failed, wantText: "no donor is available",
		},
		"the replica is dead": {kind: analysis.Clone, prepare: func(_ *testing.T, s *fixture) {
			s.deps.EvidenceTimeout = time.Millisecond
			s.Do(b, (*orchtest.Server).Kill)
		}, want: failed, wantText: "no other semi-sync replica"},
		"last acker with semi-sync on": {kind: analysis.Clone, prepare: func(t *testing.T, s *fixture) {
			s.Do(a, func(m *orchtest.Server) { m.RequireAcks(true) })
			s.restore(t, b)
		}, want: failed, wantText: "no other semi-sync replica"},
		"last acker with semi-sync off": {kind: analysis.Clone, prepare: func(t *testing.T, s *fixture) {
			s.Do(a, func(m *orchtest.Server) { m.RequireAcks(false) })
			s.restore(t, b)
		}, want: done, copied: true, saved: true},
		"the primary is fenced": {kind: analysis.Clone, prepare: func(_ *testing.T, s *fixture) {
			s.deps.EvidenceTimeout = time.Millisecond
			s.Do(a, (*orchtest.Server).Fence)
		}, want: failed, saved: true, wantText: "is writable in the shard's current term"},
		"the agent is older": {kind: analysis.Clone, prepare: func(_ *testing.T, s *fixture) {
			s.Do(c, func(m *orchtest.Server) { m.Fail("Clone", fmt.Errorf("no such call")) })
		}, want: failed, saved: true, wantText: "no such call"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				if tt.prepare != nil {
					tt.prepare(t, s)
				}
				w := s.perform(t, request(tt.kind, tt.cause, tt.edit))
				text := w.GetOperation().GetError()
				if w.GetState() != tt.want || !strings.Contains(text, tt.wantText) {
					t.Fatalf("state %s: %s", workflow.StateName(w.GetState()), text)
				}
				if copied := !strings.Contains(s.Inspect(c).Applied, own[:36]); copied != tt.copied {
					t.Errorf("cloned: %v, at %s", copied, s.Inspect(c).Applied)
				}
				if saved := slices.Contains(s.Saved(c), own); saved != tt.saved && tt.want == done {
					t.Errorf("saved: %v", s.Saved(c))
				}
				if typ := s.typeOf(t, c); typ != topov1.TabletType_TABLET_TYPE_REPLICA {
					t.Errorf("final type = %s", typ)
				}
				if path, _ := workflow.Facts(w.GetFacts()).Text("errant_file"); (path == "/file") != tt.saved {
					t.Errorf("file in the journal = %q", path)
				}
			})
		})
	}
}

// restore takes another replica out of service, as cloning it would.
func (s *fixture) restore(t *testing.T, alias string) {
	t.Helper()
	must(t, s.Topo.UpdateTablet(t.Context(), alias, func(rec *topov1.Tablet) error {
		rec.Type = topov1.TabletType_TABLET_TYPE_RESTORE.Enum()
		return nil
	}))
}

// TestLastAckerStaysInService checks that when two replicas are to be cloned at once, the second
// stays in service under either durability policy.
func TestLastAckerStaysInService(t *testing.T) {
	for _, durability := range []topov1.Durability{
		topov1.Durability_DURABILITY_UNSPECIFIED, topov1.Durability_DURABILITY_SEMI_SYNC,
	} {
		t.Run(durability.String(), func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				s.Do(a, func(m *orchtest.Server) { m.RequireAcks(true) })
				ks, rev, err := s.Topo.Keyspace(t.Context(), "shop")
				must(t, err)
				ks.Durability = &durability
				_, err = s.Topo.PutKeyspace(t.Context(), ks, rev)
				must(t, err)
				var once atomic.Bool
				w := s.performWith(t, request(analysis.Clone, "", nil), func(p run.Point) error {
					if p.At == run.AfterDo && p.Step == "save errant transactions" && once.CompareAndSwap(false, true) {
						s.restore(t, b)
					}
					return nil
				})
				if text := w.GetOperation().GetError(); w.GetState() != workflowv1.State_STATE_FAILED ||
					!strings.Contains(text, "no other semi-sync replica") {
					t.Errorf("state %s: %s", workflow.StateName(w.GetState()), text)
				}
				if typ := s.typeOf(t, c); typ != topov1.TabletType_TABLET_TYPE_REPLICA {
					t.Errorf("final type = %s", typ)
				}
			})
		})
	}
}

// spyAgents calls onDial before it returns a client for a tablet.
type spyAgents struct {
	discovery.Agents
	onDial func(alias string)
}

func (l spyAgents) Agent(t *topov1.Tablet) tabletv1connect.TabletServiceClient {
	l.onDial(t.GetAlias())
	return l.Agents.Agent(t)
}

// TestInstallationWaits makes the other replica miss one poll when the clone is ready. The install
// step must still succeed on its first attempt.
func TestInstallationWaits(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newFixture(t)
		var silent atomic.Bool
		s.deps.Agents = spyAgents{s.Agents, func(alias string) {
			if alias == a && silent.CompareAndSwap(true, false) {
				s.Do(b, (*orchtest.Server).Unmute)
			}
		}}
		var attempts atomic.Int32
		w := s.performWith(t, request(analysis.Clone, "", nil), func(p run.Point) error {
			if p.At == run.BeforeDo && p.Step == "install clone" && attempts.Add(1) == 1 {
				s.Do(b, (*orchtest.Server).Mute)
				silent.Store(true)
			}
			return nil
		})
		if w.GetState() != workflowv1.State_STATE_DONE {
			t.Errorf("state %s: %s", workflow.StateName(w.GetState()), w.GetOperation().GetError())
		}
		if n := attempts.Load(); n != 1 || silent.Load() {
			t.Errorf("%d attempts to install clone, the other replica is silent: %v", n, silent.Load())
		}
	})
}

// TestTabletDeletedDuringClone checks that the workflow terminates if the tablet record is deleted
// while it runs.
func TestTabletDeletedDuringClone(t *testing.T) {
	for step, want := range map[string]workflowv1.State{
		"set type restore":         workflowv1.State_STATE_FAILED,
		"clone":                    workflowv1.State_STATE_FAILED,
		"wait until it replicates": workflowv1.State_STATE_DONE,
		"reset type":               workflowv1.State_STATE_DONE,
	} {
		t.Run(step, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				var deleted atomic.Bool
				w := s.performWith(t, request(analysis.Clone, "", nil), func(p run.Point) error {
					if p.At == run.BeforeDo && p.Step == step && !p.Rollback && deleted.CompareAndSwap(false, true) {
						if err := s.Topo.DeleteTablet(t.Context(), c); err != nil {
							t.Error(err)
						}
					}
					return nil
				})
				if w.GetState() != want {
					t.Errorf("state %s: %s", workflow.StateName(w.GetState()), w.GetOperation().GetError())
				}
			})
		})
	}
}

// editingClient is an agent client that passes each status through edit.
type editingClient struct {
	tabletv1connect.TabletServiceClient
	edit func(*tabletv1.FullStatus)
}

func (c editingClient) GetFullStatus(
	ctx context.Context, req *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	resp, err := c.TabletServiceClient.GetFullStatus(ctx, req)
	if err == nil {
		c.edit(resp.Msg.GetStatus())
	}
	return resp, err
}

// editingAgents returns an editingClient for tablet c.
type editingAgents struct {
	discovery.Agents
	edit func(*tabletv1.FullStatus)
}

func (l editingAgents) Agent(t *topov1.Tablet) tabletv1connect.TabletServiceClient {
	if t.GetAlias() != c {
		return l.Agents.Agent(t)
	}
	return editingClient{l.Agents.Agent(t), l.edit}
}

// TestStopsWaitingForStuckReplica checks that the workflow waits until the cloned tablet replicates
// or definitely cannot. It then releases its claim for another clone.
func TestStopsWaitingForStuckReplica(t *testing.T) {
	for name, tt := range map[string]struct {
		fault    func(*tabletv1.ReplicationStatus)
		wantText string
	}{
		"binlogs purged on the primary": {func(r *tabletv1.ReplicationStatus) {
			r.Receiver, r.LastIoErrno, r.LastIoError = new("No"), proto.Uint32(1236),
				new("the source purged required binary logs")
		}, "replica_needs_clone"},
		"primary unreachable from the replica": {func(r *tabletv1.ReplicationStatus) {
			r.Receiver, r.LastIoErrno, r.LastIoError = new("Connecting"), proto.Uint32(2003),
				new("no route")
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s := newFixture(t)
				s.deps.StuckTimeout = 100 * time.Millisecond
				var polls atomic.Int32
				s.deps.Agents = editingAgents{s.Agents, func(st *tabletv1.FullStatus) {
					if st.GetClone().GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_DONE ||
						tt.wantText == "" && polls.Add(1) > 8 {
						return
					}
					st.Clone.Phase = tabletv1.ClonePhase_CLONE_PHASE_JOINING.Enum()
					tt.fault(st.GetReplication())
				}}
				w := s.perform(t, request(analysis.Clone, "", nil))
				if w.GetState() != workflowv1.State_STATE_DONE ||
					s.typeOf(t, c) != topov1.TabletType_TABLET_TYPE_REPLICA {
					t.Errorf("state %s, tablet type %s: %s", workflow.StateName(w.GetState()), s.typeOf(t, c),
						w.GetOperation().GetError())
				}
				details := ""
				for _, step := range w.GetOperation().GetSteps() {
					for _, p := range step.GetParts() {
						if step.GetName() == "wait until it replicates" {
							details += p.GetDetail()
						}
					}
				}
				if !strings.Contains(details, tt.wantText) || (details == "") != (tt.wantText == "") {
					t.Errorf("step details = %q", details)
				}
			})
		})
	}
}

// TestPrimaryChanges checks that a clone survives a reparent, both before and after it is
// installed.
func TestPrimaryChanges(t *testing.T) {
	for _, step := range []string{"save errant transactions", "clone", "install clone", "wait until it replicates"} {
		for _, late := range []bool{false, true} {
			t.Run(fmt.Sprint(step, late), func(t *testing.T) {
				testenv.Bubble(t, func(t *testing.T) {
					s := newFixture(t)
					var changed atomic.Bool
					w := s.performWith(t, request(analysis.Clone, "", nil), func(p run.Point) error {
						if at := map[bool]run.At{false: run.BeforeDo, true: run.AfterDo}[late]; p.At != at ||
							p.Step != step || !changed.CompareAndSwap(false, true) {
							return nil
						}
						rec, rev, err := s.Topo.Shard(t.Context(), "shop", "0")
						if err == nil {
							rec.Term, rec.Primary = proto.Uint64(2), new(b)
							_, err = s.Topo.PutShard(t.Context(), rec, rev)
						}
						if err != nil {
							t.Error(err)
						}
						s.SetPrimary(b, 2)
						if late {
							return errors.New("the node has died")
						}
						return nil
					})
					if w.GetState() != workflowv1.State_STATE_DONE {
						t.Errorf("state %s: %s", workflow.StateName(w.GetState()), w.GetOperation().GetError())
					}
				})
			})
		}
	}
}
