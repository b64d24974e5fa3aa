package run

import (
	"context"
	"slices"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"google.golang.org/protobuf/proto"
)

// DryRun runs the steps of a new workflow in dry-run mode and returns what each would do to which
// target. It records nothing and takes no locks. It stops at the first step that fails and returns
// that error.
func (r *Runner) DryRun(ctx context.Context, req Request) ([]*workflowv1.Step, error) {
	now := time.Now()
	p, op, err := r.plan(req, now)
	if err != nil {
		return nil, err
	}
	w, err := workflow.New(p, now)
	if err != nil {
		return nil, err
	}
	yielding, err := r.dryClaim(ctx, w.GetId(), topo.HeldClaims(w))
	if err != nil {
		return nil, err
	}
	if !isRecovery(w) { // the claims of recoveries come and go within seconds
		if err := r.journal.checkAvailable(ctx, w); err != nil {
			return nil, err
		}
	}
	steps, err := r.dryRun(ctx, w, op)
	for _, c := range yielding {
		steps[0].Parts = append(steps[0].Parts,
			&workflowv1.Part{Target: c.Holder.Id, Detail: new("complete this workflow, which ends its revert window")})
	}
	return steps, err
}

// DryOperate is like DryRun for the next operation of an idle workflow.
func (r *Runner) DryOperate(ctx context.Context, id, name string, args proto.Message) ([]*workflowv1.Step, error) {
	packed, err := pack(args)
	if err != nil {
		return nil, err
	}
	w, err := r.journal.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	if workflow.Final(w.GetState()) {
		return nil, errcode.New(errcode.WorkflowRefused, id, workflow.StateName(w.GetState()),
			"it has already finished")
	}
	ev, err := r.start(w, name, packed, "", 0)
	if err != nil {
		return nil, err
	}
	idle := w
	if w, err = workflow.Apply(w, ev, time.Now()); err != nil {
		return nil, err
	}
	if _, err := r.dryClaim(ctx, id, claimsToCheck(idle, w)); err != nil {
		return nil, err
	}
	op, err := r.kinds.currentOperation(w)
	if err != nil {
		return nil, err
	}
	return r.dryRun(ctx, w, op)
}

// DryCancel is the dry run of Cancel. While an operation is in progress, it lists the steps to roll
// back and those of the cancel operation by their descriptions. It cannot run the latter, because
// they depend on the result of the rollback.
func (r *Runner) DryCancel(ctx context.Context, id string, args proto.Message) ([]*workflowv1.Step, error) {
	packed, err := pack(args)
	if err != nil {
		return nil, err
	}
	w, err := r.journal.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	ev, err := r.cancelEvent(w, packed, "")
	if err != nil {
		return nil, err
	}
	if _, starts := ev.(workflow.Start); starts {
		return r.DryOperate(ctx, id, CancelOperation, args)
	}
	var steps []*workflowv1.Step
	add := func(name, detail string) {
		steps = append(steps, &workflowv1.Step{Name: &name, Parts: []*workflowv1.Part{{Target: &id, Detail: &detail}}})
	}
	if current := w.GetOperation(); !current.GetCancels() && w.GetState() != workflowv1.State_STATE_IDLE {
		add("stop", "stops the operation "+current.GetName())
		for _, step := range slices.Backward(current.GetSteps()) {
			if !step.GetReadOnly() && step.GetState() > workflowv1.StepState_STEP_STATE_PENDING {
				add("roll back "+step.GetName(), "undoes the step that "+step.GetChanges())
			}
		}
	}
	if w.GetStage() != "" {
		op, err := r.kinds.operation(w, CancelOperation, packed)
		if err != nil {
			return nil, err
		}
		for _, step := range op.Steps {
			add(step.Name, step.Changes)
		}
	}
	if _, err := workflow.Apply(w, ev, time.Now()); err != nil {
		return nil, err
	}
	return steps, nil
}

func (r *Runner) dryRun(ctx context.Context, w *workflowv1.Workflow, op Operation) ([]*workflowv1.Step, error) {
	steps := w.GetOperation().GetSteps()
	for i, step := range op.Steps {
		work := newWork(w)
		work.dry = true
		work.claim = func(ctx context.Context, claims []*claim.Claim) error {
			_, err := r.dryClaim(ctx, w.GetId(), slices.DeleteFunc(slices.Clone(claims), (*claim.Claim).GetUrgent))
			return err
		}
		err := r.dryStep(ctx, step, work)
		var out workflow.Outcome
		work.fillOutcome(&out)
		steps[i].Parts = out.Parts
		if err != nil {
			steps[i].LastError = new(err.Error())
			return steps[:i+1], err
		}
		// Later steps read the facts of earlier ones, as in a real run.
		if w.Facts == nil && len(out.Facts) > 0 {
			w.Facts = workflow.Facts{}
		}
		for name, v := range out.Facts {
			w.Facts[name] = v
			if v == nil {
				delete(w.Facts, name)
			}
		}
	}
	return steps, nil
}

func (r *Runner) dryStep(ctx context.Context, step Step, work *Work) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = panicError(p)
		}
	}()
	if step.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = r.cfg.Topo.WithTimeout(ctx, step.Timeout, requestsPerStep)
		defer cancel()
	}
	return step.Do(ctx, work)
}
