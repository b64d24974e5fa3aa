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

// Create records a workflow for Execute. Its errors are those of Begin.
func (r *Runner) Create(ctx context.Context, req Request) (*workflowv1.Workflow, error) {
	now := time.Now()
	p, _, err := r.plan(req, now)
	if err != nil {
		return nil, err
	}
	w, err := workflow.New(p, now)
	if err != nil {
		return nil, err
	}
	return w, r.journal.create(ctx, w)
}

// Execute runs one workflow in the calling goroutine, for a process that does not call Run. It
// returns when the workflow is final or needs an operator, or when ctx is done. If a control node
// takes the workflow over, Execute follows its record instead.
//
// The result is the last record that Execute has seen. A workflow that is still open stays in the
// journal, where control nodes find it.
func (r *Runner) Execute(ctx context.Context, w *workflowv1.Workflow) *workflowv1.Workflow {
	isSettled := func(w *workflowv1.Workflow) bool { return workflow.Next(w).Type == workflow.Nothing }
	for ctx.Err() == nil {
		r.drive(ctx, w.GetId())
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
	}
	return w
}
