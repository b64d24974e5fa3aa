// Package tables is a kind of workflow: it gives tables of one keyspace to another, with other shards or another vindex, while applications go on. The steps are those of
// package moves; here is known how statements for a table are led to one keyspace or the other, and how the servers themselves are told who may write to it.
//
// Only tables that it moves are closed, and only routing rules for them are changed. It makes no vschema: where rows belong in the target keyspace is said there before.
package tables

import (
	"context"
	"fmt"
	"slices"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/types/known/anypb"
)

// Kind is the kind's name.
const Kind = "movetables"

// MaxShards bounds both sides together: their locks are held at the same time.
const MaxShards = 80

// MaxTables bounds what one workflow moves: all its tables are closed within 3 s, of which transactions in progress may take 1 s, and commits across shards some 0.5 s. In the rest
// each is closed in one of 16 sessions, for up to 80 ms.
const MaxTables = 300

// tries is how often a step is tried that others may have stood in the way of.
const tries = 6

// Deps are what the steps work with.
type Deps struct {
	moves.Deps
	// Trusted are the accounts that may write to a table that is closed: those of streams and of agents.
	Trusted []string
	// VSchema compiles the vschemas of all keyspaces as they are now.
	VSchema func(ctx context.Context) (*vschema.Cluster, error)
}

// Kinds returns the kind.
func Kinds(d Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	spec := new(reshardv1.MoveTablesSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	if spec.GetSource() == spec.GetTarget() {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "the tables are in keyspace "+spec.GetTarget()+" already: name another source")
	}
	if n := len(spec.GetSourceShards()) + len(spec.GetTargetShards()); len(spec.GetSourceShards()) == 0 || len(spec.GetTargetShards()) == 0 || n > MaxShards {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, fmt.Sprintf("both keyspaces must have shards that serve, at most %d together", MaxShards))
	}
	if name == moves.Complete && args != nil {
		complete := new(reshardv1.CompleteArgs)
		if err := args.UnmarshalTo(complete); err == nil && complete.GetRemoveShards() {
			return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "the shards of "+spec.GetSource()+" have other tables, so --remove-shards is not for moved tables")
		}
	}
	j := &job{Job: &moves.Job{Deps: k.Deps.Deps, ID: w.GetId(), EarlyIndexes: moves.EarlyIndexes(spec), Fresh: true}, deps: k.Deps, spec: spec}
	j.Front = j
	return j.Job.Operation(w, name, args)
}

// job is one operation.
type job struct {
	*moves.Job
	deps Deps
	spec *reshardv1.MoveTablesSpec
}

// Locks implements moves.Front: no shard changes its primary while tables are closed.
func (j *job) Locks() []string {
	var out []string
	for _, s := range j.spec.GetSourceShards() {
		out = append(out, topo.ShardLock(j.spec.GetSource(), s))
	}
	for _, s := range j.spec.GetTargetShards() {
		out = append(out, topo.ShardLock(j.spec.GetTarget(), s))
	}
	return out
}

// Extend implements moves.Front. Statements for the target's tables go to the source before these tables are there, and until they are gone.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	switch operation {
	case run.FirstOperation:
		at := slices.IndexFunc(steps, func(s run.Step) bool { return s.Name == "make tables" })
		return slices.Insert(steps, at, run.Step{
			Step: workflow.Step{Name: "route", Changes: "statements for these tables go to the source, whichever keyspace they name", Tries: tries},
			Do:   j.route, Undo: j.unroute,
		})
	case moves.Complete, run.CancelOperation:
		if operation == moves.Complete && (!j.Completing.GetKeepData() || j.Completing.GetRenameTables()) { // in the first step: another one would stop workflows that an earlier release has begun to complete
			lead := steps[0].Do
			steps[0].Do = func(ctx context.Context, w *run.Work) error {
				if err := j.unused(ctx, w); err != nil {
					return err
				}
				return lead(ctx, w)
			}
		}
		lift := run.Step{Step: workflow.Step{Name: "lift", Changes: "no table is closed any more, and none is routed specially"}, Do: j.lift}
		if operation == moves.Complete {
			lift.NoReturn, lift.Done = "the old side may be written to", j.lifted
		}
		return slices.Insert(steps, len(steps)-1, lift)
	}
	return steps
}
