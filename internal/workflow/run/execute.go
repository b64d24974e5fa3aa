package run

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// Created is a new workflow whose locks this process holds.
type Created struct{ driver *driver }

// Create records a workflow, which the caller must pass to Execute at once. It takes the locks
// first, so that the first record can name its owner. Its errors are those of Begin.
func (r *Runner) Create(ctx context.Context, req Request) (*Created, error) {
	now := time.Now()
	p, op, err := r.plan(req, now)
	if err != nil {
		return nil, err
	}
	w, err := workflow.New(p, now)
	if err != nil {
		return nil, err
	}
	locks, err := r.lockNew(ctx, w.GetId(), op)
	if err != nil {
		return nil, err
	}
	d := &driver{r: r, op: op, locks: locks, isCreator: true, log: r.cfg.Log.With("workflow", w.GetId())}
	w, err = workflow.Apply(w, workflow.TakeOver{Owner: r.cfg.Owner, Token: locks.token, Delay: d.delay()}, time.Now())
	if err == nil {
		d.entry, err = r.journal.create(ctx, w)
	}
	if err != nil {
		locks.current().unlock()
		return nil, err
	}
	return &Created{d}, nil
}

// lockNew repeats lock until ctx is done, so that a new workflow outlasts an election in etcd.
func (r *Runner) lockNew(ctx context.Context, id string, op Operation) (_ *operationLocks, failure error) {
	for {
		locks, err := r.lock(ctx, id, op)
		if err == nil || errors.Is(err, topo.ErrInvalid) {
			return locks, err
		}
		// An attempt that the deadline has cut short says less than the one before it.
		if failure == nil || ctx.Err() == nil {
			failure = err
		}
		if retry.Sleep(ctx, topoRetryDelay) != nil {
			return nil, failure
		}
	}
}

// Execute runs one workflow in the calling goroutine, for a process that does not call Run. It
// returns when the workflow is final or needs an operator, or when ctx is done. If a control node
// takes the workflow over, Execute follows its record instead.
//
// The result is the last record that Execute has seen. A workflow that is still open stays in the
// journal, where control nodes find it.
func (r *Runner) Execute(ctx context.Context, c *Created) *workflowv1.Workflow {
	isSettled := func(w *workflowv1.Workflow) bool { return workflow.Next(w).Type == workflow.Nothing }
	_ = c.driver.run(ctx) // the record shows whether work is left
	w := c.driver.entry.Record
	if workflow.Final(w.GetState()) {
		return w
	}
	for ctx.Err() == nil {
		current, _, err := r.cfg.Topo.Workflow(ctx, w.GetId())
		if errors.Is(err, topo.ErrNotFound) {
			current, err = r.journal.finalRecord(ctx, w)
			if errors.Is(err, topo.ErrNotFound) { // it has been pruned already
				return w
			}
		}
		if err == nil {
			w = current
		}
		if isSettled(w) {
			return w
		}
		if owner := w.GetOwner().GetName(); owner != "" && owner != r.cfg.Owner {
			if last, _ := r.journal.Follow(ctx, w.GetId(), isSettled); last != nil { // the error is that of ctx
				return last
			}
		}
		_ = retry.Sleep(ctx, topoRetryDelay) // the loop checks ctx
		r.drive(ctx, w.GetId())
	}
	return w
}
