package run

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// combineWithNext tries to commit the next step's Write and the outcomes of both steps in one
// transaction, and reports whether it succeeded. On false, the transaction did not commit or its
// result is unknown. The caller then writes the first outcome alone against the same revision,
// which resolves the ambiguity.
func (d *driver) combineWithNext(ctx context.Context, run workflow.Run, out workflow.Outcome) (bool, error) {
	i := run.Step + 1
	advances := out.Err == "" && !run.Rollback
	if !advances || i >= len(d.op.Steps) || d.op.Steps[i].Write == nil {
		return false, nil
	}
	step := d.op.Steps[i]
	between, err := workflow.Apply(d.entry.Record, out, time.Now())
	if err != nil {
		return false, nil // the caller's own write reports the error
	}
	next := workflow.Next(between)
	if next.Type != workflow.ToPerform || next.Run.Rollback || next.Run.Step != i {
		return false, nil // paused or canceled
	}
	if err := d.failpoint.hit(Point{At: BeforeDo, Step: step.Name}); err != nil {
		return false, err
	}
	work := newWork(between)
	work.locks = d.locks
	work.stepFence = d.stepFence()
	stepCtx, cancel := d.stepContext(ctx, step, next.Run)
	defer cancel()
	began := time.Now()
	second := workflow.Outcome{Run: next.Run, Delay: out.Delay}
	change, err := d.stepChange(stepCtx, step, work)
	if err == nil {
		work.fillOutcome(&second)
		second.Took = time.Since(began)
		err = d.writeBoth(stepCtx, out, second, change)
	}
	if err != nil {
		d.log.LogAttrs(ctx, slog.LevelDebug, "cannot commit step with the previous one; running it separately",
			slog.String("step", step.Name), obs.Err(err))
		return false, nil
	}
	d.logOutcome(ctx, step, second)
	if err := d.failpoint.hit(Point{At: AfterDo, Step: step.Name}); err != nil {
		return true, err
	}
	return true, d.failpoint.hit(Point{At: AfterWrite, Name: fmt.Sprintf("%T", second)})
}

// stepChange calls Step.Write and recovers from a panic.
func (d *driver) stepChange(ctx context.Context, step Step, work *Work) (_ topo.Change, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = panicError(p)
			d.log.Error("workflow step panicked", "step", step.Name, "panic", p, "stack", string(debug.Stack()))
		}
	}()
	return step.Write(ctx, work)
}

// writeBoth commits two outcomes and a topology change in one transaction, without retrying.
func (d *driver) writeBoth(ctx context.Context, first, second workflow.Outcome, change topo.Change) error {
	now := time.Now()
	record, err := workflow.Apply(d.entry.Record, first, now)
	if err == nil {
		record, err = workflow.Apply(record, second, now)
	}
	if err == nil {
		err = checkLarge(record)
	}
	if err != nil {
		return err
	}
	if workflow.Final(record.GetState()) {
		return fmt.Errorf("step %d finishes the workflow and cannot be combined", second.Run.Step)
	}
	claims, err := topo.ClaimOps(d.entry.Record, record)
	if err != nil {
		return err
	}
	change = topo.Combine(change, topo.Change{Do: claims})
	rev, err := d.r.cfg.Topo.PutWorkflowWith(ctx, record, d.entry.Revision, change, d.locks.current().fence()...)
	if err == nil {
		d.entry = topo.WorkflowEntry{Record: record, Revision: rev}
	}
	return err
}
