// Package reshard implements the workflow that moves rows online from one set of shards to another
// with the same key range. The common steps are in package movement. This package validates the
// shards and switches their serving state.
//
// Target shards are never removed from the topology, even if the workflow is canceled.
package reshard

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/types/known/anypb"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "reshard"

// Kinds returns the reshard workflow kind.
func Kinds(d movement.Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ movement.Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	spec := new(reshardv1.ReshardSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	if n := len(spec.GetSourceShards()) + len(spec.GetTargetShards()); len(spec.GetSourceShards()) == 0 ||
		len(spec.GetTargetShards()) == 0 || n > movement.MaxShards {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			fmt.Sprintf("specify source and target shards, at most %d in total", movement.MaxShards))
	}
	j := k.newJob(w, spec)
	op, err := j.Operation(w, name, args)
	if err == nil {
		op.Steps = j.WithMigrationSteps(op.Steps)
	}
	return op, err
}

// job holds the state of one operation.
type job struct {
	*movement.Job
	spec *reshardv1.ReshardSpec
	// paused has the databases for which this node has last called pauseCalls.
	paused []string
}

// Locks implements movement.TrafficSwitcher.
func (j *job) Locks() []string {
	return j.locks(slices.Concat(j.spec.GetSourceShards(), j.spec.GetTargetShards()))
}

func (j *job) shardCount() int { return len(j.spec.GetSourceShards()) + len(j.spec.GetTargetShards()) }

func (j *job) locks(shards []string) []string {
	var out []string
	for _, s := range shards {
		out = append(out, topo.ShardLock(j.spec.GetKeyspace(), s))
	}
	return out
}

// Extend implements movement.TrafficSwitcher.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	if operation == run.FirstOperation {
		first := steps[0].Do
		steps[0].Do = func(ctx context.Context, w *run.Work) error {
			if err := first(ctx, w); err != nil {
				return err
			}
			return j.warnOfTrash(ctx, w)
		}
	}
	if operation == movement.Complete && j.Stranded != nil {
		steps = slices.Insert(steps, 0, run.Step{
			Step: workflow.Step{
				Name: "check trash", Changes: "checks that the trash can be restored on the new shards",
				ReadOnly: true, Tries: trashAttempts,
			},
			Do: j.checkTrash,
		})
	}
	if operation != movement.Complete || !j.Completing.GetRemoveShards() {
		return steps
	}
	return append(append([]run.Step{{
		Step: workflow.Step{
			Name: "check transactions",
			Changes: "checks that no transaction on another shard needs a commit decision from " +
				"the old shards",
			ReadOnly: true, Tries: 3,
		},
		Do: j.checkNoDependentTransactions,
	}, {
		Step: workflow.Step{
			Name: "check undo", Changes: "checks that the old shards are not needed to undo mistakes",
			ReadOnly: true, Tries: 3,
		},
		Do: j.checkUndo,
	}}, steps...), run.Step{
		Step: workflow.Step{
			Name:    "remove shards",
			Changes: "stops the old shards' servers and removes the shards and their tablets from the topology",
		},
		Do: j.removeShards, Locks: j.locks(j.spec.GetSourceShards()),
	})
}

func (j *job) checkUndo(ctx context.Context, w *run.Work) error {
	if j.CheckDeletion == nil {
		return nil
	}
	warnings, err := j.CheckDeletion(ctx, j.spec.GetKeyspace(), j.spec.GetSourceShards(), j.Completing.GetDiscardUndo())
	for _, warning := range warnings {
		w.Note("warning", warning)
	}
	if errcode.Has(err, errcode.RefusedByState) {
		return run.Permanent(err)
	}
	return err
}

// trashAttempts lets checkTrash outlast a reparent or the restart of an agent.
const trashAttempts = 8

// checkTrash refuses to complete while an entry of the trash can be restored only on the old
// shards. Until now, reversing the traffic brings it back. Those shards no longer serve, so no
// entry can appear after the check, as it could after one before the cutover.
func (j *job) checkTrash(ctx context.Context, w *run.Work) error {
	stranded, unread, err := j.Stranded(ctx, j.spec.GetKeyspace(), j.spec.GetSourceShards(), true)
	if err != nil {
		return err
	}
	force, err := j.Force(w)
	switch {
	case err != nil:
		return err
	case j.Completing.GetDiscardUndo():
	case len(stranded) > 0:
		return run.Permanent(errcode.New(errcode.DroppedUnavailable, "all of the trash if "+j.ID+" completes now",
			prose.List(stranded, 3)+" (`reverse-traffic`), wait until it has expired, or give it up with "+
				"`pelorus undo trash purge` or --discard-undo"))
	case len(unread) > 0 && !force:
		return fmt.Errorf("%s; repair the shard, or repeat the command with --force-unreachable", unread[0])
	}
	for _, warning := range append(stranded, unread...) {
		w.Warn(warning)
	}
	return nil
}

// warnOfTrash names the entries of the trash that cannot be restored on the new shards.
func (j *job) warnOfTrash(ctx context.Context, w *run.Work) error {
	if j.Stranded == nil {
		return nil
	}
	// Only the side that serves counts, which is that of the targets before a reversal.
	both := slices.Concat(j.spec.GetSourceShards(), j.spec.GetTargetShards())
	warnings, unread, err := j.Stranded(ctx, j.spec.GetKeyspace(), both, false)
	for _, warning := range append(warnings, unread...) {
		w.Warn(warning)
	}
	return err
}
