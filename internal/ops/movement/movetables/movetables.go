// Package movetables implements the workflow that moves tables online to another database, which
// can have different shards and vindexes. The common steps are in package movement. This package
// manages the routing rules and the write blocks of the moved tables, and leaves all other tables
// alone.
//
// A table that the vschema of the target does not declare is unsharded there.
package movetables

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "movetables"

// MaxTables limits the tables in one workflow, because all must be blocked within 3 s. Open
// transactions can take 1 s of that and cross-shard commits about 0.5 s. In the remaining time, 16
// sessions block tables at up to 80 ms each.
const MaxTables = 300

// maxStepAttempts limits the attempts of steps that can conflict with concurrent changes.
const maxStepAttempts = 6

// Deps holds the dependencies of the workflow.
type Deps struct {
	movement.Deps
	// Trusted lists the accounts that are exempt from write blocks: the stream and agent accounts.
	Trusted []string
	Fence   gatewayfence.Fence
	// VSchema compiles the current vschemas of all databases.
	VSchema func(ctx context.Context) (*vschema.Cluster, error)
}

// Kinds returns the movetables workflow kind.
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
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			"the tables are already in database "+spec.GetTarget()+"; specify a different source")
	}
	if n := len(spec.GetSourceShards()) + len(spec.GetTargetShards()); len(spec.GetSourceShards()) == 0 ||
		len(spec.GetTargetShards()) == 0 || n > movement.MaxShards {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			fmt.Sprintf("both databases must have serving shards, at most %d in total", movement.MaxShards))
	}
	if name == movement.Complete && args != nil {
		complete := new(reshardv1.CompleteArgs)
		if err := args.UnmarshalTo(complete); err == nil && complete.GetRemoveShards() {
			return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
				"the shards of "+spec.GetSource()+
					" may hold other tables, so --remove-shards is not supported when moving tables")
		}
	}
	j := k.newJob(w, spec)
	op, err := j.Operation(w, name, args)
	// A switch of reads alone has no such step.
	if slices.ContainsFunc(op.Steps, func(s run.Step) bool { return s.Name == "stop writes" }) {
		op.Steps = movement.WithProgressTimeouts(j.blocker().ExtendCutover(op.Steps, nil))
	}
	return op, err
}

// job holds the state of one operation.
type job struct {
	*movement.Job
	deps Deps
	spec *reshardv1.MoveTablesSpec
}

// Locks implements movement.TrafficSwitcher. The shard locks prevent reparents while writes are
// blocked.
func (j *job) Locks() []string {
	var out []string
	for _, s := range j.spec.GetSourceShards() {
		out = append(out, topo.ShardLock(j.spec.GetSourceKeyspace(), s))
	}
	for _, s := range j.spec.GetTargetShards() {
		// Two databases of a keyspace can share shards.
		if lock := topo.ShardLock(j.spec.GetTargetKeyspace(), s); !slices.Contains(out, lock) {
			out = append(out, lock)
		}
	}
	return out
}

// Extend implements movement.TrafficSwitcher. Routing rules point to the source from before the
// target tables are created until after a cancel drops them.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	switch operation {
	case run.FirstOperation:
		at := slices.IndexFunc(steps, func(s run.Step) bool { return s.Name == "create tables" })
		return slices.Insert(steps, at, run.Step{
			Step: workflow.Step{
				Name:    "route",
				Changes: "routes queries for these tables to the source, regardless of the database they name",
				Tries:   maxStepAttempts,
			},
			Do: j.routeToSource, Undo: j.restoreRules,
		})
	case movement.Complete, run.CancelOperation:
		if operation == movement.Complete && (!j.Completing.GetKeepData() || j.Completing.GetRenameTables()) {
			// The old tables are about to disappear, so the first step begins by checking that
			// nothing has come to use them since the cutover.
			switchReads := steps[0].Do
			steps[0].Do = func(ctx context.Context, w *run.Work) error {
				if err := j.checkNewDependents(ctx, w); err != nil {
					return err
				}
				return switchReads(ctx, w)
			}
		}
		lift := run.Step{
			Step: workflow.Step{Name: "unblock writes", Changes: "removes the write blocks and routing rules"},
			Do:   j.removeBlocksAndRules,
		}
		if operation == movement.Complete {
			lift.NoReturn = "the old tables can accept writes again"
			lift.Done = movement.Repeatable
			steps = slices.Insert(steps, 0, j.blocker().OldSideStep())
		}
		// The last step deletes the movement, which lists the tables that this step needs.
		return slices.Insert(steps, len(steps)-1, lift)
	}
	return steps
}
