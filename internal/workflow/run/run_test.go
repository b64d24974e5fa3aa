package run_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/anypb"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var quiet = slog.New(slog.NewTextHandler(io.Discard, nil))

// waitTimeout limits each wait for an expected event.
const waitTimeout = 2 * time.Minute

// script is a workflow kind with a fixed set of operations.
type script map[string]run.Operation

func (script) Name() string { return "script" }

func (s script) Operation(_ *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	op, ok := s[name]
	if !ok {
		return run.Operation{}, errors.New("no such operation")
	}
	return op, nil
}

// singleOp returns a kind whose only operation has these steps.
func singleOp(steps ...run.Step) script { return script{run.FirstOperation: {Steps: steps}} }

// stepLog records the actions of steps in order.
type stepLog struct {
	mu    sync.Mutex
	lines []string
}

func (d *stepLog) add(line string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lines = append(d.lines, line)
}

func (d *stepLog) String() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return fmt.Sprint(d.lines)
}

// step returns a step that logs its Do and Undo calls.
func (d *stepLog) step(name string) run.Step {
	return run.Step{
		Step: workflow.Step{Name: name, Changes: "the step log"},
		Do:   func(context.Context, *run.Work) error { d.add(name); return nil },
		Undo: func(context.Context, *run.Work) error { d.add("un" + name); return nil },
	}
}

// blocked returns a step that blocks until its context is done or release is closed.
func (d *stepLog) blocked(name string, begun chan<- struct{}, release <-chan struct{}) run.Step {
	s := d.step(name)
	s.Do = func(ctx context.Context, _ *run.Work) error {
		select {
		case begun <- struct{}{}:
		case <-ctx.Done():
		}
		select {
		case <-ctx.Done():
			d.add(name + " stopped")
			return context.Cause(ctx)
		case <-release:
			d.add(name)
			return nil
		}
	}
	return s
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newMem(t *testing.T) *topo.Topo {
	t.Helper()
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	return topo.New(store).WithLogger(quiet)
}

// node starts a runner; stop shuts it down and waits. The lock TTL is long enough to survive
// delayed renewals on a busy machine.
func node(t testing.TB, tp *topo.Topo, name string, k run.Kind) (r *run.Runner, stop func()) {
	t.Helper()
	return nodeWithTTL(t, tp, name, k, 30*time.Second)
}

// nodeWithTTL is like node with the given lock TTL.
func nodeWithTTL(
	t testing.TB, tp *topo.Topo, name string, k run.Kind, lockTTL time.Duration,
) (r *run.Runner, stop func()) {
	t.Helper()
	r, err := run.New(run.Config{Topo: tp, Owner: name, Kinds: []run.Kind{k}, Log: quiet, LockTTL: lockTTL})
	must(t, err)
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	stop = sync.OnceFunc(func() { cancel(); <-done })
	t.Cleanup(stop)
	return r, stop
}

const id = "shop.w"

func begin(t *testing.T, r *run.Runner, reservations ...string) *workflowv1.Workflow {
	t.Helper()
	w, err := r.Begin(t.Context(), run.Request{
		ID: id, Kind: "script", Title: "a test", By: "ann", Reservations: reservations,
	})
	must(t, err)
	return w
}

// awaitState waits until the workflow reaches the given state.
func awaitState(t *testing.T, r *run.Runner, want workflowv1.State) *workflowv1.Workflow {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	w, err := r.Journal().Follow(ctx, id, func(w *workflowv1.Workflow) bool { return w.GetState() == want })
	if err != nil || w.GetState() != want {
		t.Fatalf("state is %s, want %s: %v\n%v", workflow.StateName(w.GetState()), workflow.StateName(want), err, w)
	}
	return w
}

const (
	pending  = workflowv1.State_STATE_PENDING
	running  = workflowv1.State_STATE_RUNNING
	paused   = workflowv1.State_STATE_PAUSED
	waiting  = workflowv1.State_STATE_WAITING
	idle     = workflowv1.State_STATE_IDLE
	done     = workflowv1.State_STATE_DONE
	canceled = workflowv1.State_STATE_CANCELLED
	failed   = workflowv1.State_STATE_FAILED
)

func wantSteps(t *testing.T, d *stepLog, want string) {
	t.Helper()
	if got := d.String(); got != want {
		t.Errorf("step log is %s, want %s", got, want)
	}
}
