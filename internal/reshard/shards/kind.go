// Package shards is a kind of workflow: it gives the rows of some shards to other shards of the same key ranges, while applications go on. The steps are those of package moves;
// here is known which shards fit together, and how gateways and servers are told which of them serve.
//
// A target shard stays in the topology whatever happens.
package shards

import (
	"fmt"
	"slices"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/types/known/anypb"
)

// Kind is the kind's name.
const Kind = "reshard"

// MaxShards bounds both sides together: their records change in one transaction.
const MaxShards = 80

// Kinds returns the kind.
func Kinds(d moves.Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ moves.Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	spec := new(reshardv1.ReshardSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	if n := len(spec.GetSourceShards()) + len(spec.GetTargetShards()); len(spec.GetSourceShards()) == 0 || len(spec.GetTargetShards()) == 0 || n > MaxShards {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, fmt.Sprintf("name source shards and target shards, at most %d together", MaxShards))
	}
	j := &job{Job: &moves.Job{Deps: k.Deps, ID: w.GetId(), EarlyIndexes: moves.EarlyIndexes(spec)}, spec: spec}
	j.Front = j
	return j.Job.Operation(w, name, args)
}

// job is one operation.
type job struct {
	*moves.Job
	spec *reshardv1.ReshardSpec
}

// Locks implements moves.Front.
func (j *job) Locks() []string {
	return j.locks(slices.Concat(j.spec.GetSourceShards(), j.spec.GetTargetShards()))
}

func (j *job) locks(shards []string) []string {
	var out []string
	for _, s := range shards {
		out = append(out, topo.ShardLock(j.spec.GetKeyspace(), s))
	}
	return out
}

// Extend implements moves.Front.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	if operation != moves.Complete || !j.Completing.GetRemoveShards() {
		return steps
	}
	return append(append([]run.Step{{
		Step: workflow.Step{Name: "look elsewhere", Changes: "nothing: it makes sure that no transaction on other shards waits for a decision that is on the old ones", ReadOnly: true, Tries: 3},
		Do:   j.lookElsewhere,
	}}, steps...), run.Step{
		Step: workflow.Step{Name: "remove shards", Changes: "the old shards' servers are stopped, and they and their tablets leave the topology"},
		Do:   j.removeShards, Locks: j.locks(j.spec.GetSourceShards()),
	})
}
