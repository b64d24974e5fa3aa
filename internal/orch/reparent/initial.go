package reparent

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// factReplicas lists the tablets to point at the first primary. With force, tablets at a different
// position are left out.
const factReplicas = "replicas"

// factTerm is the first term, if that is not 1. The agents may have stored terms from a topology
// that was lost.
const factTerm = "term"

// setupTimeout is how long to wait for a complete status from a new agent that is still setting up
// its server.
const setupTimeout = 5 * time.Second

// initialSteps returns the steps that give a shard its first primary.
func (j *job) initialSteps() []run.Step {
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "precheck", Changes: "checks preconditions and selects the first primary",
				ReadOnly: true,
			},
			Do: j.chooseInitial,
		},
		j.swapStep(func(context.Context, *run.Work) error { return nil }),
		j.establishStep(),
		j.retypeStep(),
	}
}

func (j *job) chooseInitial(ctx context.Context, w *run.Work) error {
	shard, err := j.records(ctx)
	if err != nil {
		return err
	}
	var plan recovery.Plan
	// Only missing evidence is retried, because a new agent may still be setting up its server.
	for end := time.Now().Add(setupTimeout); ; {
		shard.Poll(ctx, discovery.StatusTimeout)
		plan, err = recovery.PlanInitial(shard.Shard, j.spec.GetNewPrimary(), j.spec.GetForce())
		if !errcode.Has(err, errcode.EvidenceMissing) || time.Now().After(end) || retry.Sleep(ctx, retryDelay) != nil {
			break
		}
	}
	if err != nil {
		return run.Permanent(err)
	}
	if err := w.Set(factReplicas, workflow.Texts(plan.Replicas)); err != nil {
		return err
	}
	if plan.Term != j.spec.GetTerm()+1 {
		if err := w.Set(factTerm, workflow.Number(int64(plan.Term))); err != nil {
			return err
		}
	}
	return recordPlan(w, plan)
}
