// Package movedatabase implements the workflow that gives a database another home. A compact
// database moves with everything in it. Of a spread one only the rows of the unsharded tables move,
// with the events that use them. The common steps are in package movement. See
// docs/design/database-move.md.
package movedatabase

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/writeblock"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "movedatabase"

const (
	// maxStepAttempts limits the attempts of steps that can fail during a reparent.
	maxStepAttempts = 6
	// maxAutomaticSwitches limits the switches that start without an operator, because each one
	// that fails stalls the database's writers. switchRetryDelay is the pause between them.
	maxAutomaticSwitches, switchRetryDelay = 3, 5 * time.Second
)

// Deps holds the dependencies of the workflow. Deps.Compile is required.
type Deps struct {
	movement.Deps
	// Trusted lists the accounts that are exempt from write blocks: the stream and agent accounts.
	Trusted []string
	Fence   gatewayfence.Fence
	// ReadCatalog reads a database with its events from the named shards, or from all.
	ReadCatalog func(ctx context.Context, database string, only ...string) (*catalog.Database, error)
}

// Kinds returns the movedatabase workflow kind.
func Kinds(d Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// SpecOf returns the spec of a workflow of this kind.
func SpecOf(w *workflowv1.Workflow) (*reshardv1.MoveDatabaseSpec, error) {
	spec := new(reshardv1.MoveDatabaseSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return nil, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	return spec, nil
}

// MovesRows reports whether the two homes are on different shards.
func MovesRows(spec *reshardv1.MoveDatabaseSpec) bool {
	return spec.GetSourceShard() != spec.GetTargetShard()
}

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	j, err := k.newJob(w)
	if err != nil {
		return run.Operation{}, err
	}
	if !MovesRows(j.spec) {
		if name != run.FirstOperation {
			return run.Operation{}, errcode.New(errcode.WorkflowInvalid, w.GetId()+" moves no rows")
		}
		return run.Operation{Steps: movement.WithProgressTimeouts(j.rehomeSteps())}, nil
	}
	if err := checkArgs(args); err != nil {
		return run.Operation{}, err
	}
	op, err := j.Operation(w, name, args)
	if err == nil && (name == movement.Switch || name == movement.Reverse) {
		op.Steps = movement.WithProgressTimeouts(j.extendCutover(op.Steps))
	}
	return op, err
}

// checkArgs refuses the options of other movements that make no sense here.
func checkArgs(packed *anypb.Any) error {
	if packed == nil {
		return nil
	}
	unpacked, err := packed.UnmarshalNew()
	if err != nil {
		return errcode.Wrap(errcode.WorkflowInvalid, err, "the arguments cannot be read")
	}
	problem := ""
	switch args := unpacked.(type) {
	case *reshardv1.SwitchArgs:
		if types := args.GetTypes(); len(types) > 0 && !slices.Contains(types, "primary") {
			problem = "a database has one home for reads and writes, so reads cannot be switched alone"
		}
	case *reshardv1.CompleteArgs:
		if args.GetRemoveShards() {
			problem = "the old shard goes on serving, so it cannot be removed"
		} else if args.GetKeepData() {
			problem = "the old copy is kept until the workflow is completed, and no longer"
		}
	case *reshardv1.ResumeArgs:
		if args.GetOnDdl() == reshardv1.OnDdl_ON_DDL_IGNORE {
			problem = "the database must arrive with the definitions that it has, so DDL cannot be ignored"
		}
	}
	_, isSwitch := unpacked.(*reshardv1.SwitchArgs)
	if args, ok := unpacked.(interface{ GetForceUnreachable() bool }); ok && !isSwitch && args.GetForceUnreachable() {
		problem = "the other shard goes on serving, so it cannot be skipped; wait until it is reachable"
	}
	if problem != "" {
		return errcode.New(errcode.WorkflowInvalid, problem)
	}
	return nil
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
	spec   *reshardv1.MoveDatabaseSpec
}

func (k kind) newJob(w *workflowv1.Workflow) (*job, error) {
	spec, err := SpecOf(w)
	if err != nil {
		return nil, err
	}
	// Every shard of a spread database has the tables already, with all their indexes.
	common := &movement.Job{
		Deps: k.Deps.Deps, ID: w.GetId(), EarlyIndexes: spec.GetSpread(), AllTables: true, HidesDDL: true,
	}
	common.RequireNewTables = !spec.GetSpread()
	// The common check of stored code would see only the moved tables. checkHome sees all.
	if spec.GetSpread() {
		common.Compile = nil
	}
	j := &job{Job: common, deps: k.Deps, record: w, spec: spec}
	j.Switcher = j
	j.Adapter = movement.TableAdapter{Job: common, Rules: j}
	return j, nil
}

func (j *job) blocker() writeblock.Blocker {
	return writeblock.Blocker{
		Job: j.Job, Trusted: j.deps.Trusted, Databases: []string{j.spec.GetDatabase()}, Fence: j.deps.Fence,
	}
}

// database reads the database, and refuses one that the workflow was not planned for.
func (j *job) database(ctx context.Context) (*movement.Database, error) {
	db, err := j.Resolve(ctx, j.spec.GetDatabase())
	switch {
	case err != nil:
		return nil, err
	case db.Record.GetId() != j.spec.GetId(), db.IsDropped():
		return nil, run.Refused("database %s was dropped after %s was requested", db.Name, j.ID)
	case db.Spread != j.spec.GetSpread():
		return nil, run.Refused("database %s is no longer on the same shards; cancel %s and move it again",
			db.Name, j.ID)
	}
	return db, nil
}

// Locks implements movement.TrafficSwitcher. The shard locks prevent reparents while writes are
// blocked.
func (j *job) Locks() []string {
	keyspace := j.spec.GetKeyspace()
	return []string{
		topo.ShardLock(keyspace, j.spec.GetSourceShard()), topo.ShardLock(keyspace, j.spec.GetTargetShard()),
	}
}

// Extend implements movement.TrafficSwitcher.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	if operation == run.FirstOperation {
		return j.extendCreate(steps)
	}
	remove := "drops the database on the shard that is not its home"
	if j.spec.GetSpread() {
		remove = "empties the unsharded tables on the shard that is not their home"
	}
	if at := slices.IndexFunc(steps, func(s run.Step) bool { return s.Name == "drop tables" }); at >= 0 {
		steps[at].Do = j.removeCopy
		steps[at].Changes = remove
	} else {
		steps = slices.Insert(steps, movement.StepIndex(steps, "remove movement"), j.keepSteps(remove)...)
	}
	steps = append(steps, run.Step{
		Step: workflow.Step{Name: "end move", Changes: "tells the gateways that the move has ended"},
		Do:   j.endMove,
	})
	if operation != movement.Complete {
		return steps
	}
	return slices.Insert(steps, 0, run.Step{
		Step: workflow.Step{
			Name: "check old copy", Changes: "checks that no table was left behind", ReadOnly: true,
			Tries: maxStepAttempts,
		},
		Do: j.checkOldCopy,
	}, j.blocker().OldSideStep())
}

func (j *job) extendCreate(steps []run.Step) []run.Step {
	last := &steps[len(steps)-1]
	start := last.Do
	last.Do = func(ctx context.Context, w *run.Work) error {
		defer j.noteNextOperations(w)
		return start(ctx, w)
	}
	at := movement.StepIndex(steps, "create tables")
	added := []run.Step{{
		Step: workflow.Step{
			Name: "announce move", Changes: "tells the gateways that the database is being moved",
			Tries: maxStepAttempts,
		},
		Do: j.announceMove, Undo: j.endMove,
	}}
	if !j.spec.GetSpread() {
		return slices.Insert(steps, at, append(added, run.Step{
			Step: workflow.Step{
				Name: "create database", Changes: "creates the database and its grants on the target",
				Tries: maxStepAttempts,
			},
			Do: j.createCopy, Undo: j.removeCopy,
		})...)
	}
	prepare := steps[at].Do
	steps[at].Changes = "checks that the tables are empty on the target, and drops their triggers there"
	steps[at].Do = func(ctx context.Context, w *run.Work) error {
		if err := prepare(ctx, w); err != nil {
			return err
		}
		return w.Set(factWasEmpty, workflow.Flag(true))
	}
	steps[at].Undo = j.removeCopy
	return slices.Insert(steps, at, added...)
}

// noteNextOperations makes a dry run show what Pending will start.
func (j *job) noteNextOperations(w *run.Work) {
	if !w.Dry() || j.spec.GetNoSwitch() {
		return
	}
	w.Note(j.spec.GetTargetShard(), "after the copy, verify the rows and switch traffic, which pauses writes briefly")
	if !j.spec.GetKeepOld() {
		w.Note(j.spec.GetSourceShard(), "then remove the old copy, which cannot be undone")
	}
}

func (j *job) extendCutover(steps []run.Step) []run.Step {
	steps = slices.Insert(steps, movement.StepIndex(steps, "reduce lag"),
		run.Step{
			Step: workflow.Step{
				Name: "wait for replicas", Changes: "waits until the replicas of the new home have the copy",
				ReadOnly: true, Tries: maxStepAttempts,
			},
			Do: j.awaitReplicas,
		})
	return append(j.blocker().ExtendCutover(steps, j.copyLastDefinitions), j.fenceStep())
}

// Pending returns the operation that an idle workflow will start without an operator, or "". A
// switch still waits for the copy. m is the workflow's movement.
func Pending(w *workflowv1.Workflow, spec *reshardv1.MoveDatabaseSpec, m *reshardv1.Movement) string {
	// An operator has paused the streams, or has given up reverse replication.
	if spec.GetNoSwitch() || m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return ""
	}
	last := w.GetOperation()
	// The first operation creates the streams.
	mayRetry := last.GetName() == movement.Switch && last.GetError() != "" &&
		last.GetNumber() <= maxAutomaticSwitches
	wasReversed := m.GetGeneration() > 1
	switch {
	case last.GetRollback() && !mayRetry:
		return ""
	case w.GetStage() == movement.Running && !wasReversed:
		return movement.Switch
	case w.GetStage() == movement.Switched && !spec.GetKeepOld():
		return movement.Complete
	}
	return ""
}

// NextOperation implements movement.Advancer.
func (j *job) NextOperation(m *reshardv1.Movement) (string, proto.Message) {
	last := j.record.GetOperation()
	if last.GetRollback() && time.Since(last.GetEndedAt().AsTime()) < switchRetryDelay {
		return "", nil
	}
	name := Pending(j.record, j.spec, m)
	if name == movement.Complete {
		return name, new(reshardv1.CompleteArgs)
	}
	return name, new(reshardv1.SwitchArgs)
}
