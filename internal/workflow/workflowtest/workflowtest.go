// Package workflowtest tests that a kind of workflow is crash-safe. It crashes the control node at
// every failpoint of an operation and of its rollback, lets another node take over, and checks that
// the operation took effect completely or not at all. Failpoints are derived from the steps, so new
// steps are covered automatically.
//
// The system under test is compared only through the string that Trial.State returns.
package workflowtest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Trial is a fresh test environment and an operation to run in it.
type Trial struct {
	Topo *topo.Topo
	// Kind creates the kind for one node. Only the environment and the topology may outlive a node.
	Kind func() run.Kind
	// Start starts the operation on r and returns the workflow ID.
	Start func(ctx context.Context, r *run.Runner) (id string, err error)
	// DryRun runs the same operation in dry-run mode. If it is nil, dry runs are not tested.
	DryRun func(ctx context.Context, r *run.Runner) error
	// State describes everything that the operation might change. Equal strings mean equal states.
	State func(t *testing.T) string
	// AfterCancel is the expected state after a cancel if the operation is not the workflow's
	// first. Empty means the state before Start.
	AfterCancel string
	// Disturb lists transient faults that can be injected at any point. The environment must
	// recover from them by itself.
	Disturb []Disturbance
}

// Disturbance is a fault injected into the environment during an operation.
type Disturbance struct {
	Name string
	Do   func()
}

// Options limit a sweep whose trials are expensive.
type Options struct {
	// Every tests only every nth point, starting at a random offset. Each scenario is tested with
	// at least one crash, even if it has fewer than n points. Zero tests all points.
	Every int
	// Random is the number of trials that combine random crashes with a step failure or a cancel.
	// The default is 50.
	Random int
	// Disturbed is the number of trials with a transient fault from Trial.Disturb, such as a
	// failover, at a random point. Zero injects every disturbance at every step boundary.
	Disturbed int
	// Timeout limits one trial. The default is two minutes.
	Timeout time.Duration
	// Synctest runs each trial on the virtual clock of testing/synctest. The trial must not use
	// sockets or other processes.
	Synctest bool
}

const (
	defaultTimeout = 2 * time.Minute
	// pollInterval is how often a node polls for the workflow of a crashed node.
	pollInterval  = 5 * time.Millisecond
	defaultRandom = 50
	// lockTTL is long enough that a busy machine does not cause a takeover.
	lockTTL = 30 * time.Second
	// maxCrashes limits the crashes in a random trial. One further node must then finish the
	// workflow.
	maxCrashes = 3
)

// Sweep runs the operation under every supported fault scenario, each as a subtest. open creates a
// fresh trial.
func Sweep(t *testing.T, opts Options, open func(t *testing.T) Trial) {
	s := &sweep{opts: opts, open: open}
	if s.opts.Every == 0 {
		s.opts.Every = 1
	}
	if s.opts.Random == 0 {
		s.opts.Random = defaultRandom
	}
	if s.opts.Timeout == 0 {
		s.opts.Timeout = defaultTimeout
	}
	var baseline outcome
	t.Run("baseline", func(t *testing.T) { baseline = s.baseline(t) })
	if baseline.record == nil {
		t.Fatal(`the sweep needs the result of its "baseline" subtest, which failed or did not run`)
	}
	if baseline.hasDryRun {
		t.Run("dry run", func(t *testing.T) { s.withTrial(t, s.dryRun) })
	}
	t.Run("crash", func(t *testing.T) { s.crashAtEachPoint(t, scenario{}, baseline, baseline) })
	irreversible := false
	for _, step := range baseline.record.GetOperation().GetSteps() {
		irreversible = irreversible || step.NoReturn != nil || baseline.record.GetOperation().GetCancels()
		name := step.GetName()
		t.Run("fails at "+name, func(t *testing.T) { s.failAtStep(t, name, irreversible, baseline) })
		t.Run("canceled at "+name, func(t *testing.T) { s.cancelAtStep(t, name, baseline) })
	}
	t.Run("random", func(t *testing.T) { s.random(t, baseline) })
	if len(baseline.disturbances) > 0 {
		t.Run("disturbed", func(t *testing.T) { s.disturbed(t, baseline) })
	}
}

type sweep struct {
	opts Options
	open func(t *testing.T) Trial
	// operation is the name of the operation under test.
	operation string
}

// scenario specifies the faults of one trial.
type scenario struct {
	// crashAt lists, for each successive node, the point at which it crashes. Points count from 1
	// on each node.
	crashAt []int
	// failAt names a step whose Do fails until the failure is recorded. If after is set, it fails
	// after taking effect. If permanent is set, the error is not retryable.
	failAt           string
	after, permanent bool
	// cancelAt names the step before which the workflow is canceled.
	cancelAt string
	// disturbAt is the point at which Trial.Disturb[disturbance] is injected. Zero means never.
	disturbAt, disturbance int
}

// outcome is the result of a trial.
type outcome struct {
	record        *recordView
	points        []run.Point
	before, after string
	afterCancel   string
	cancelErr     error
	crashes       int // nodes that crashed
	disturbances  []Disturbance
	hasDryRun     bool
}

// endState returns the part of the result that crashes must not affect.
func (o outcome) endState() string {
	return fmt.Sprint(o.record.GetState(), o.record.GetStage(), o.record.GetOperation().GetName(),
		o.record.GetOperation().GetRollback(), o.after)
}

func (s *sweep) dryRun(t *testing.T, trial Trial) {
	r := s.runner(t, trial, trial.Kind(), "dry", nil)
	before := trial.State(t)
	ctx, cancel := context.WithTimeout(t.Context(), s.opts.Timeout)
	defer cancel()
	if err := trial.DryRun(ctx, r); err != nil {
		t.Errorf("the dry run was refused: %v", err)
	}
	if after := trial.State(t); after != before {
		t.Errorf("the dry run changed the state:\nfrom %s\nto   %s", before, after)
	}
}

func (s *sweep) baseline(t *testing.T) outcome {
	out := s.try(t, scenario{})
	s.operation = out.record.GetOperation().GetName()
	if !s.done(out) {
		t.Fatalf("without any fault it ended %s", out.record)
	}
	t.Logf("%d steps, %d points", len(out.record.GetOperation().GetSteps()), len(out.points))
	return out
}

// crashAtEachPoint repeats a scenario with a crash at each point and expects the reference result.
// The baseline result is also accepted: if a node crashes before recording a step's failure, its
// successor may find the step done.
func (s *sweep) crashAtEachPoint(t *testing.T, w scenario, reference, baseline outcome) {
	if len(reference.points) == 0 {
		t.Fatalf("%+v: the operation passed no failpoint", w)
	}
	crashAt := func(at int) int {
		w.crashAt = []int{at}
		out := s.try(t, w)
		if out.endState() != reference.endState() && out.endState() != baseline.endState() {
			t.Errorf("crash at %s: ended %s\nin   %s\nbut without the crash %s\nin   %s",
				formatPoint(reference.points[at-1]), out.record, out.after, reference.record, reference.after)
		}
		return out.crashes
	}
	offset := testenv.Rand(t).IntN(min(s.opts.Every, len(reference.points)))
	crashes := 0
	for at := 1 + offset; at <= len(reference.points); at += s.opts.Every {
		crashes += crashAt(at)
	}
	if crashes == 0 {
		// Retries vary the number of points, so a trial can finish before the chosen point. Every
		// trial reaches the first point.
		crashes = crashAt(1)
	}
	if crashes == 0 {
		t.Errorf("%+v: no trial crashed a node", w)
	}
}

// failAtStep makes a step fail and crashes the node at each point of the rollback.
func (s *sweep) failAtStep(t *testing.T, step string, irreversible bool, baseline outcome) {
	for _, w := range []scenario{{failAt: step, permanent: true}, {failAt: step, permanent: true, after: true}} {
		out := s.try(t, w)
		s.wantAllOrNothing(t, fmt.Sprintf("%s failed (after taking effect: %v)", step, w.after), out, baseline)
		if irreversible && w.after && !s.done(out) {
			t.Errorf("%s cannot be rolled back, but the workflow ended %s", step, out.record)
		}
		if w.after {
			s.crashAtEachPoint(t, w, out, baseline)
		}
	}
}

// cancelAtStep cancels the workflow just before the step.
func (s *sweep) cancelAtStep(t *testing.T, step string, baseline outcome) {
	out := s.try(t, scenario{cancelAt: step})
	switch {
	case out.cancelErr != nil && !errcode.Has(out.cancelErr, errcode.WorkflowNoReturn):
		t.Errorf("cancel failed with an error other than WorkflowNoReturn: %v", out.cancelErr)
	case out.cancelErr != nil:
		if !s.done(out) || out.after != baseline.after {
			t.Errorf("the cancel was refused, and it ended %s in %s", out.record, out.after)
		}
	default:
		s.wantAllOrNothing(t, "canceled at "+step, out, baseline)
	}
}

// done reports whether the operation completed all of its steps.
func (s *sweep) done(out outcome) bool {
	op := out.record.GetOperation()
	return op.GetName() == s.operation && op.GetEndedAt() != nil && !op.GetRollback()
}

// random combines several faults per trial.
func (s *sweep) random(t *testing.T, baseline outcome) {
	steps := baseline.record.GetOperation().GetSteps()
	for i := range s.opts.Random {
		rnd := testenv.Rand(t, i)
		w := scenario{permanent: rnd.IntN(4) > 0, after: rnd.IntN(2) == 0}
		for range 1 + rnd.IntN(maxCrashes) {
			w.crashAt = append(w.crashAt, 1+rnd.IntN(len(baseline.points)))
		}
		if rnd.IntN(2) == 0 {
			w.failAt = steps[rnd.IntN(len(steps))].GetName()
		}
		if rnd.IntN(3) == 0 {
			w.cancelAt = steps[rnd.IntN(len(steps))].GetName()
		}
		s.wantAllOrNothing(t, fmt.Sprintf("trial %d, %+v", i, w), s.try(t, w), baseline)
	}
}

// disturbed injects the trial's disturbances at points of the operation.
func (s *sweep) disturbed(t *testing.T, baseline outcome) {
	kinds := len(baseline.disturbances)
	var scenarios []scenario
	rnd := testenv.Rand(t)
	first := rnd.IntN(kinds)
	for i := range s.opts.Disturbed {
		scenarios = append(scenarios, scenario{
			disturbAt: 1 + rnd.IntN(len(baseline.points)), disturbance: (first + i) % kinds,
		})
	}
	if s.opts.Disturbed == 0 {
		for _, at := range boundaries(baseline.points) {
			for by := range kinds {
				scenarios = append(scenarios, scenario{disturbAt: at, disturbance: by})
			}
		}
	}
	for _, w := range scenarios {
		s.wantAllOrNothing(t, fmt.Sprintf("%s at %s", baseline.disturbances[w.disturbance].Name,
			formatPoint(baseline.points[w.disturbAt-1])), s.try(t, w), baseline)
	}
	t.Logf("%d trials", len(scenarios))
}

// boundaries returns the numbers of the points before each step and after the last one.
func boundaries(points []run.Point) (out []int) {
	last := 0
	for i, p := range points {
		switch p.At {
		case run.BeforeDo:
			out = append(out, i+1)
		case run.AfterDo:
			last = i + 1
		}
	}
	if last > 0 {
		out = append(out, last)
	}
	return out
}

func (s *sweep) wantAllOrNothing(t *testing.T, what string, out, baseline outcome) {
	t.Helper()
	want := baseline.after
	if !s.done(out) {
		want = out.before
	}
	if out.record.GetState() == workflowv1.State_STATE_CANCELLED && out.afterCancel != "" && !s.done(out) {
		want = out.afterCancel
	}
	if out.after != want {
		t.Errorf("%s: it ended %s\nin   %s\nwant %s", what, out.record, out.after, want)
	}
}

// try runs one scenario in a fresh environment.
func (s *sweep) try(t *testing.T, w scenario) (out outcome) {
	t.Helper()
	s.withTrial(t, func(t *testing.T, trial Trial) { out = s.tryIn(t, trial, w) })
	return out
}

// withTrial calls f with a fresh trial.
func (s *sweep) withTrial(t *testing.T, f func(*testing.T, Trial)) {
	t.Helper()
	if s.opts.Synctest {
		testenv.Bubble(t, func(t *testing.T) { f(t, s.open(t)) })
		return
	}
	f(t, s.open(t))
}

func (s *sweep) tryIn(t *testing.T, trial Trial, w scenario) outcome {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), s.opts.Timeout)
	defer cancel()
	p := &trialRun{
		t: t, sweep: s, trial: trial, scenario: w,
		out: outcome{
			before: trial.State(t), afterCancel: trial.AfterCancel, disturbances: trial.Disturb,
			hasDryRun: trial.DryRun != nil,
		},
	}
	for n := 1; p.out.record == nil; n++ {
		if n > len(w.crashAt)+1 {
			t.Fatalf("%+v: the workflow did not finish after %d nodes", w, n-1)
		}
		p.runNode(ctx, n)
	}
	p.out.after = trial.State(t)
	return p.out
}

func (s *sweep) runner(t *testing.T, trial Trial, kind run.Kind, name string, failpoint run.Failpoint) *run.Runner {
	t.Helper()
	r, err := run.New(run.Config{
		Topo: trial.Topo, Owner: name, Kinds: []run.Kind{kind}, PollInterval: pollInterval, Failpoint: failpoint,
		LockTTL: lockTTL, Log: slog.New(slog.NewTextHandler(io.Discard, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func formatPoint(p run.Point) string {
	direction := "forward"
	if p.Rollback {
		direction = "during rollback"
	}
	return fmt.Sprintf("%s %q %s %s", p.At, p.Step, p.Name, direction)
}

// recordView is a workflow's last record.
type recordView struct{ *workflowv1.Workflow }

// String summarizes the record.
func (r *recordView) String() string {
	op := r.GetOperation()
	return fmt.Sprintf("%s at %q, operation %s, back %v (%s)", workflow.StateName(r.GetState()), r.GetStage(),
		op.GetName(), op.GetRollback(), op.GetError())
}

var errInjected = errors.New("injected fault")
