// Package imports implements the workflow that moves whole databases from an external server into a
// keyspace. The common steps are in package movement. This package adds the record by which
// gateways forward to the source, the databases and users, and the checks that replace a fence. See
// docs/design/import.md.
package imports

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/writeblock"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "import"

// maxStepAttempts limits the attempts of steps that can fail during a reparent.
const maxStepAttempts = 6

// Deps holds the dependencies of the workflow.
type Deps struct {
	movement.Deps
	// Trusted lists the accounts that are exempt from write blocks: the stream and agent accounts.
	Trusted []string
	Fence   gatewayfence.Fence
}

// Kinds returns the import workflow kind.
func Kinds(d Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	j, err := k.newJob(w)
	if err != nil {
		return run.Operation{}, err
	}
	if args, err = adaptArgs(name, args); err != nil {
		return run.Operation{}, err
	}
	op, err := j.Operation(w, name, args)
	if err == nil && (name == movement.Switch || name == movement.Reverse) {
		op.Steps = movement.WithProgressTimeouts(j.extendCutover(name, op.Steps))
	}
	return op, err
}

// adaptArgs refuses the options of other movements that make no sense here. It makes every complete
// keep the source's tables, which are not Pelorus' to drop.
func adaptArgs(operation string, packed *anypb.Any) (*anypb.Any, error) {
	if operation == movement.Complete && packed == nil {
		return anypb.New(&reshardv1.CompleteArgs{KeepData: new(true)})
	}
	if packed == nil {
		return nil, nil
	}
	unpacked, err := packed.UnmarshalNew()
	if err != nil {
		return nil, errcode.Wrap(errcode.WorkflowInvalid, err, "the arguments cannot be read")
	}
	switch args := unpacked.(type) {
	case *reshardv1.SwitchArgs:
		if types := args.GetTypes(); len(types) > 0 && !slices.Contains(types, "primary") {
			return nil, errcode.New(errcode.WorkflowInvalid,
				"an import switches reads and writes together; try the reads with `pelorus workflow rehearse`")
		}
	case *reshardv1.CompleteArgs:
		if args.GetRemoveShards() || args.GetRenameTables() {
			return nil, errcode.New(errcode.WorkflowInvalid, "an import never removes or renames the source's tables")
		}
		args.KeepData = new(true)
		return anypb.New(args)
	}
	return packed, nil
}

// Job implements movement.AdaptingKind.
func (k kind) Job(w *workflowv1.Workflow) (*movement.Job, error) {
	j, err := k.newJob(w)
	if err != nil {
		return nil, err
	}
	return j.Job, nil
}

// job holds the state of one operation.
type job struct {
	*movement.Job
	deps   Deps
	record *workflowv1.Workflow
	spec   *reshardv1.ImportSpec
}

func specOf(w *workflowv1.Workflow) (*reshardv1.ImportSpec, error) {
	spec := new(reshardv1.ImportSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return nil, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	return spec, nil
}

func (k kind) newJob(w *workflowv1.Workflow) (*job, error) {
	spec, err := specOf(w)
	if err != nil {
		return nil, err
	}
	common := &movement.Job{
		Deps: k.Deps.Deps, ID: w.GetId(), EarlyIndexes: spec.GetEarlyIndexes(), RequireNewTables: true, AllTables: true,
		// An agent's pending cleanup would drop whole databases, while their shard serves.
		NeedsAllShards: true,
	}
	j := &job{Job: common, deps: k.Deps, record: w, spec: spec}
	j.Switcher = j
	j.Adapter = movement.TableAdapter{Job: common, Rules: j}
	return j, nil
}

func (j *job) blocker() writeblock.Blocker {
	return writeblock.Blocker{Job: j.Job, Trusted: j.deps.Trusted, Databases: j.databaseNames(), Fence: j.deps.Fence}
}

// sourceEnd returns the external server as a source or target, with the first database.
func (j *job) sourceEnd() *reshardv1.MovementEnd {
	name := j.spec.GetDatabases()[0].GetName()
	return &reshardv1.MovementEnd{
		Keyspace: new(topo.SourceKeyspace(j.ID)), Shard: new(topo.SourceShard), Database: &name, LogicalDatabase: &name,
	}
}

func (j *job) databaseNames() []string {
	var names []string
	for _, d := range j.spec.GetDatabases() {
		names = append(names, d.GetName())
	}
	return names
}

// Locks implements movement.TrafficSwitcher. The shard locks prevent reparents while writes are
// blocked. That of the source keeps the agent from removing its write blocks.
func (j *job) Locks() []string {
	locks := []string{topo.ShardLock(topo.SourceKeyspace(j.ID), topo.SourceShard)}
	for _, shard := range j.spec.GetShards() {
		locks = append(locks, topo.ShardLock(j.spec.GetIntoKeyspace(), shard))
	}
	return locks
}

// Extend implements movement.TrafficSwitcher. The import's record exists from before the first
// database until after the last table, so that gateways never serve an incomplete copy.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	if operation == run.FirstOperation {
		return j.extendCreate(steps)
	}
	steps = slices.Insert(steps, movement.StepIndex(steps, "remove movement"), run.Step{
		Step: workflow.Step{Name: "unblock writes", Changes: "removes the write blocks"},
		Do:   j.removeWriteBlocks,
	})
	if operation == movement.Complete {
		unblock := &steps[movement.StepIndex(steps, "unblock writes")]
		unblock.NoReturn = "the source can accept writes again"
		unblock.Done = movement.Repeatable
		steps = slices.Insert(steps, 0, j.blocker().OldSideStep())
	}
	steps = append(steps, run.Step{
		Step: workflow.Step{Name: "clean source", Changes: "drops the source's database _pelorus, if any"},
		Do:   j.dropSidecar,
	})
	if operation == run.CancelOperation {
		steps = append(steps, run.Step{
			Step: workflow.Step{Name: "drop databases", Changes: "drops the empty databases that the import created"},
			Do:   j.dropDatabases,
		})
	}
	// Gateways create accounts for as long as they forward, so this step comes as late as possible.
	return append(steps, run.Step{
		Step: workflow.Step{Name: "drop accounts", Changes: "drops the temporary accounts on the source"},
		Do:   j.dropAccounts,
	}, run.Step{
		Step: workflow.Step{Name: "remove import", Changes: "makes gateways and agents forget the source"},
		Do:   j.removeRecord,
	})
}

func (j *job) extendCreate(steps []run.Step) []run.Step {
	// These need the databases, which a dry run does not create.
	for i := range steps[1:] {
		step := &steps[1+i]
		do, changes := step.Do, step.Changes
		step.Do = func(ctx context.Context, w *run.Work) error {
			if w.Dry() {
				w.Note(j.ID, changes)
				return nil
			}
			return do(ctx, w)
		}
	}
	steps[0].Do = j.check
	steps[0].Changes = "checks the source's privileges and settings, and that its tables can be moved"
	added := []run.Step{{
		Step: workflow.Step{
			Name: "register import", Tries: maxStepAttempts,
			Changes: fmt.Sprintf("makes gateways forward to the source (databases: %d)", len(j.spec.GetDatabases())),
		},
		Do: j.createRecord, Undo: j.removeRecord,
	}, {
		Step: workflow.Step{
			Name: "create databases", Changes: "creates the databases and stores their vschemas",
			Tries: maxStepAttempts,
		},
		Do: j.createDatabases, Undo: j.dropDatabases,
	}}
	if j.spec.GetSkipUsers() {
		return slices.Insert(steps, 1, added...)
	}
	// This follows the checks, so that a refused import leaves no user behind. It precedes the copy
	// of views and stored code, which keep these users as their definers.
	added = append(added, run.Step{
		Step: workflow.Step{
			Name: "copy users", Changes: "creates the source's users with their grants on the databases",
			Tries: maxStepAttempts,
		},
		// Applications may already depend on a user, and it opens nothing but these databases.
		Do: j.copyUsers, Undo: func(context.Context, *run.Work) error { return nil },
	})
	return slices.Insert(steps, 1, added...)
}
