package workflowtest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/anypb"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var quiet = slog.New(slog.NewTextHandler(io.Discard, nil))

// fakeCluster simulates three servers: which have the table, whether writes are fenced, and which
// is primary.
type fakeCluster struct {
	mu      sync.Mutex
	tables  map[string]bool
	fenced  bool
	primary string
	opened  bool
	streams bool
}

func newFakeCluster() *fakeCluster {
	return &fakeCluster{tables: map[string]bool{}, primary: "old", opened: true}
}

func (s *fakeCluster) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf("tables %v fenced %v primary %s opened %v streams %v",
		slices.Sorted(maps.Keys(s.tables)), s.fenced, s.primary, s.opened, s.streams)
}

// set applies a change unless ctx is done, like an agent RPC.
func (s *fakeCluster) set(ctx context.Context, fn func()) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
	return nil
}

func (s *fakeCluster) is(cond func() bool) func(context.Context, *run.Work) fact.Truth {
	return func(context.Context, *run.Work) fact.Truth {
		s.mu.Lock()
		defer s.mu.Unlock()
		return fact.Of(cond())
	}
}

// act returns a Do or Undo function for one target.
func (s *fakeCluster) act(target, detail string, fn func()) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		return w.Act(ctx, target, detail, func(ctx context.Context) error {
			return s.set(ctx, fn)
		})
	}
}

// mover is a reshard-like kind with the operations create, switch and cancel.
type mover struct {
	cluster *fakeCluster
	// bug selects a deliberate defect that the sweep must detect.
	bug string
}

// Name implements run.Kind.
func (mover) Name() string { return "mover" }

// Operation implements run.Kind.
func (m mover) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	switch {
	case name == "create" && w.GetStage() == "":
		return run.Operation{
			NextStage: "created", Steps: []run.Step{m.check(), m.createTables(), m.startStreams()},
		}, nil
	case name == "switch" && w.GetStage() == "created":
		return run.Operation{
			NextStage: "switched", CancelHint: "switch back first", Locks: []string{"shards/a", "shards/b"},
			Steps: m.switching(),
		}, nil
	case name == run.CancelOperation && w.GetStage() == "created":
		return run.Operation{Cancels: true, Steps: m.cancel()}, nil
	}
	return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), w.GetStage(), "not now")
}

func (m mover) check() run.Step {
	return run.Step{
		Step: workflow.Step{Name: "check", Changes: "nothing: it chooses the targets", ReadOnly: true},
		Do: func(_ context.Context, w *run.Work) error {
			return w.Set("targets", workflow.Texts([]string{"a", "b", "c"}))
		},
	}
}

func (m mover) createTables() run.Step {
	do := func(ctx context.Context, w *run.Work) error {
		targets, known := w.Facts().Texts("targets")
		if !known {
			return run.Permanent(errors.New("no targets were chosen"))
		}
		for i, target := range targets {
			if err := w.Act(ctx, target, "create the table", func(ctx context.Context) error {
				return m.cluster.set(ctx, func() { m.cluster.tables[target] = true })
			}); err != nil {
				return err
			}
			if i == 0 {
				if err := w.Point("one table"); err != nil {
					return err
				}
			}
		}
		return nil
	}
	undo := func(ctx context.Context, w *run.Work) error {
		targets, known := w.Facts().Texts("targets")
		if !known || m.bug == "undo forgets" {
			return nil
		}
		return w.Each(ctx, targets, run.Quorum{}, "drop the table", func(ctx context.Context, target string) error {
			return m.cluster.set(ctx, func() { delete(m.cluster.tables, target) })
		})
	}
	return run.Step{
		Step: workflow.Step{Name: "create tables", Changes: "a table on each target"}, Do: do, Undo: undo,
		Done: m.cluster.is(func() bool { return len(m.cluster.tables) == 3 }),
	}
}

func (m mover) startStreams() run.Step {
	return run.Step{
		Step: workflow.Step{Name: "start streams", Changes: "the targets replicate from the source"},
		Do:   m.cluster.act("c", "start the stream", func() { m.cluster.streams = m.bug != "do lies" }),
		Undo: m.cluster.act("c", "stop the stream", func() { m.cluster.streams = false }),
		Done: m.cluster.is(func() bool { return m.cluster.streams }),
	}
}

func (m mover) switching() []run.Step {
	fence := run.Step{
		Step: workflow.Step{Name: "fence", Changes: "the source takes no writes", Urgent: true},
		Do:   m.cluster.act("old", "fence", func() { m.cluster.fenced, m.cluster.opened = true, false }),
		Undo: m.cluster.act("old", "lift the fence", func() {
			if m.bug != "undo is half" {
				m.cluster.opened = true
			}
			m.cluster.fenced = false
		}),
	}
	swap := run.Step{
		Step: workflow.Step{
			Name: "swap", Changes: "the target becomes primary", Urgent: true, NoReturn: "writes go to the target",
		},
		Do:   m.cluster.act("record", "swap", func() { m.cluster.primary = "new" }),
		Done: m.cluster.is(func() bool { return m.cluster.primary == "new" }),
	}
	if m.bug == "blind" {
		swap.Done = func(context.Context, *run.Work) fact.Truth { return fact.False }
	}
	open := run.Step{
		Step: workflow.Step{Name: "open", Changes: "the target takes writes", Urgent: true},
		Do:   m.cluster.act("new", "open", func() { m.cluster.opened, m.cluster.fenced = true, false }),
	}
	if m.bug == "toggles" {
		open.Do = m.cluster.act("new", "open", func() { m.cluster.opened = !m.cluster.opened })
	}
	return []run.Step{fence, swap, open}
}

func (m mover) cancel() []run.Step {
	return []run.Step{
		{
			Step: workflow.Step{Name: "stop streams", Changes: "no stream runs"},
			Do:   m.cluster.act("c", "stop", func() { m.cluster.streams = false }),
		},
		{
			Step: workflow.Step{Name: "drop tables", Changes: "the tables are dropped"},
			Do:   m.cluster.act("all", "drop", func() { clear(m.cluster.tables) }),
		},
	}
}

const id = "shop.move"

// trial creates a cluster and advances the workflow to the stage in which the operation can start.
func trial(t *testing.T, operation, bug string) workflowtest.Trial {
	t.Helper()
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	cluster := newFakeCluster()
	fresh := cluster.String()
	tp := topo.New(store).WithLogger(quiet)
	out := workflowtest.Trial{
		Topo: tp, Kind: func() run.Kind { return mover{cluster: cluster, bug: bug} },
		State: func(*testing.T) string { return cluster.String() },
	}
	req := run.Request{ID: id, Kind: "mover", Operation: "create", Reservations: []string{"range -80"}, By: "ann"}
	if operation == "create" {
		out.Start = func(ctx context.Context, r *run.Runner) (string, error) {
			_, err := r.Begin(ctx, req)
			return id, err
		}
		out.DryRun = func(ctx context.Context, r *run.Runner) error { _, err := r.DryRun(ctx, req); return err }
		return out
	}
	create(t, tp, cluster, req)
	out.AfterCancel = fresh
	out.Start = func(ctx context.Context, r *run.Runner) (string, error) {
		if operation == run.CancelOperation {
			_, err := r.Cancel(ctx, id, nil, "ann")
			return id, err
		}
		_, err := r.Operate(ctx, id, operation, nil, "ann", 0)
		return id, err
	}
	out.DryRun = func(ctx context.Context, r *run.Runner) error {
		_, err := r.DryOperate(ctx, id, operation, nil)
		return err
	}
	return out
}

// create runs the workflow's first operation to completion.
func create(t *testing.T, tp *topo.Topo, cluster *fakeCluster, req run.Request) {
	t.Helper()
	r, err := run.New(run.Config{
		Topo: tp, Owner: "first", Kinds: []run.Kind{mover{cluster: cluster}}, Log: quiet,
		PollInterval: time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	defer func() { cancel(); <-done }()
	if _, err := r.Begin(ctx, req); err != nil {
		t.Fatal(err)
	}
	w, err := r.Journal().Follow(ctx, id, func(w *workflowv1.Workflow) bool {
		return workflow.Next(w).Type == workflow.Nothing
	})
	if err != nil || w.GetStage() != "created" {
		t.Fatalf("create: %v, %v", w, err)
	}
}

func TestSweep(t *testing.T) {
	for _, operation := range []string{"create", "switch", run.CancelOperation} {
		t.Run(operation, func(t *testing.T) {
			workflowtest.Sweep(t, workflowtest.Options{Synctest: true}, func(t *testing.T) workflowtest.Trial {
				return trial(t, operation, "")
			})
		})
	}
}

// A scenario that has fewer points than Options.Every must still be tested with a crash.
func TestSparseSweepTriesEveryScenario(t *testing.T) {
	trials := map[string]int{}
	workflowtest.Sweep(t, workflowtest.Options{Every: math.MaxInt32, Random: 1}, func(t *testing.T) workflowtest.Trial {
		trials[path.Base(t.Name())]++
		return trial(t, "switch", "")
	})
	// Each "fails at" subtest begins with two trials that have no crash.
	for name, want := range map[string]int{"crash": 1, "fails_at_fence": 3, "fails_at_swap": 3, "fails_at_open": 3} {
		if trials[name] < want {
			t.Errorf("%s ran %d trials, want at least %d", name, trials[name], want)
		}
	}
}

// The sweep must detect broken kinds. It runs in a subprocess because it reports defects as test
// failures.
func TestSweepFindsFaults(t *testing.T) {
	bugs := map[string]string{
		"undo forgets": "create", // Undo leaves the tables behind
		"do lies":      "create", // Do reports success without effect
		"undo is half": "switch", // Undo restores only part of the state
		"blind":        "switch", // Done misses an irreversible step
		"toggles":      "switch", // Do is not idempotent
	}
	for bug, operation := range bugs {
		t.Run(bug, func(t *testing.T) {
			if os.Getenv(plantedBug) == bug {
				workflowtest.Sweep(t, workflowtest.Options{Synctest: true}, func(t *testing.T) workflowtest.Trial {
					return trial(t, operation, bug)
				})
				return
			}
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run",
				"^TestSweepFindsFaults$/^"+strings.ReplaceAll(bug, " ", "_")+"$")
			cmd.Env = append(os.Environ(), plantedBug+"="+bug)
			out, err := cmd.CombinedOutput()
			var exit *exec.ExitError
			if !errors.As(err, &exit) || !strings.Contains(string(out), "--- FAIL: TestSweepFindsFaults/") {
				t.Errorf("the sweep did not detect the bug: %v\n%s", err, out)
			}
		})
	}
}

const plantedBug = "PELORUS_TEST_PLANTED_BUG"
