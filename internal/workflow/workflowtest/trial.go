package workflowtest

import (
	"context"
	"fmt"
	"sync"
	"testing"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/types/known/anypb"
)

// trialRun is one execution of a trial.
type trialRun struct {
	t        *testing.T
	sweep    *sweep
	trial    Trial
	scenario scenario
	id       string
	out      outcome

	mu         sync.Mutex
	injected   bool // the fault has been injected
	failed     bool // the failure is recorded; stop injecting
	cancelSent bool // Cancel has been called
	runner     *run.Runner
	passed     int // points passed by the current node
}

// runNode runs one node until the workflow has nothing to do or the node crashes.
func (p *trialRun) runNode(ctx context.Context, n int) {
	p.t.Helper()
	dead := make(chan struct{})
	// Operator requests must outlive the node, so they use the trial's context.
	operatorCtx := ctx
	failpoint := func(point run.Point) error { return p.point(operatorCtx, n, dead, point) }
	ctx, cancel := context.WithCancel(ctx)
	r := p.sweep.runner(p.t, p.trial, &checkedKind{Kind: p.trial.Kind(), trial: p}, fmt.Sprint("node", n), failpoint)
	p.mu.Lock()
	p.runner, p.passed = r, 0
	p.mu.Unlock()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		r.Run(ctx)
	}()
	defer func() {
		cancel()
		<-stopped
	}()
	if p.id == "" {
		id, err := p.trial.Start(ctx, r)
		if err != nil {
			p.t.Fatalf("%+v: the operation was refused: %v", p.scenario, err)
		}
		p.id = id
	}
	watch, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		select {
		case <-dead:
			stop()
		case <-watch.Done():
		}
	}()
	resumed := false
	w, err := r.Journal().Follow(watch, p.id, func(w *workflowv1.Workflow) bool {
		if w.GetState() != workflowv1.State_STATE_WAITING || resumed {
			return workflow.Next(w).Type == workflow.Nothing
		}
		resumed = true // the fault was transient, so resume as an operator would
		if _, err := r.Resume(ctx, p.id); err != nil {
			p.t.Errorf("resume: %v", err)
		}
		return false
	})
	switch {
	case err == nil:
		p.out.record = &recordView{w}
	case !p.isDead(dead):
		p.t.Fatalf("%+v: workflow did not finish: %v; last record: %v", p.scenario, err, w)
	}
}

func (p *trialRun) isDead(dead <-chan struct{}) bool {
	select {
	case <-dead:
		return true
	default:
		return false
	}
}

// point is the failpoint callback. It counts points and cancels the workflow or crashes the node as
// the scenario specifies. A crashed node stays down.
func (p *trialRun) point(ctx context.Context, n int, dead chan struct{}, point run.Point) error {
	if p.isDead(dead) {
		return run.ErrCrashed
	}
	p.mu.Lock()
	atCancelStep := point.At == run.BeforeDo && point.Step == p.scenario.cancelAt && !point.Rollback
	sendCancel := atCancelStep && !p.cancelSent
	p.cancelSent = p.cancelSent || sendCancel
	outcomeWritten := point.At == run.AfterWrite && point.Name == "workflow.Outcome"
	p.failed = p.failed || p.injected && outcomeWritten
	r, id := p.runner, point.Workflow
	if n == 1 {
		p.out.points = append(p.out.points, point)
	}
	p.passed++
	crash := n <= len(p.scenario.crashAt) && p.scenario.crashAt[n-1] == p.passed
	if crash {
		p.out.crashes++
	}
	disturb := n == 1 && p.scenario.disturbAt == p.passed
	p.mu.Unlock()
	if disturb {
		p.trial.Disturb[p.scenario.disturbance].Do()
	}
	if sendCancel {
		for range 2 { // the second call must be a no-op
			_, p.out.cancelErr = r.Cancel(ctx, id, nil, "an operator")
		}
	}
	if crash {
		close(dead)
		return run.ErrCrashed
	}
	return nil
}

// fault returns the error to inject before or after this attempt of a step, or nil.
func (p *trialRun) fault(step string, after bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failed || step != p.scenario.failAt || after != p.scenario.after {
		return nil
	}
	p.injected = true
	if p.scenario.permanent {
		return run.Permanent(errInjected)
	}
	return errInjected
}

// checkedKind wraps a kind and verifies that each step's result agrees with its Done check.
type checkedKind struct {
	run.Kind
	trial *trialRun
}

// Operation implements run.Kind.
func (s *checkedKind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	op, err := s.Kind.Operation(w, name, args)
	if err != nil {
		return op, err
	}
	steps := make([]run.Step, len(op.Steps))
	for i, step := range op.Steps {
		steps[i] = step
		steps[i].Do = s.do(step)
		if step.Undo != nil {
			steps[i].Undo = s.undo(step)
		}
	}
	op.Steps = steps
	return op, nil
}

func (s *checkedKind) do(step run.Step) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		if w.Dry() {
			return step.Do(ctx, w)
		}
		if err := s.trial.fault(step.Name, false); err != nil {
			return err
		}
		if err := step.Do(ctx, w); err != nil {
			return err
		}
		if step.Done != nil && step.Done(ctx, w) == fact.False {
			s.trial.t.Errorf("step %q succeeded, but its Done check returns false", step.Name)
		}
		return s.trial.fault(step.Name, true)
	}
}

func (s *checkedKind) undo(step run.Step) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		if err := step.Undo(ctx, w); err != nil {
			return err
		}
		if step.Done != nil && step.Done(ctx, w) == fact.True {
			s.trial.t.Errorf("step %q was undone, but its Done check returns true", step.Name)
		}
		return nil
	}
}
