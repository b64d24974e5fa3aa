// Package materialize implements the workflow that maintains the result of a query on one table of
// another database, until it is canceled. The query can include grouped sums and counts. The common
// steps are in package movement.
//
// The source rows are copied and replicated unchanged into a staging table on the target. Triggers
// on that table update the result in the same transaction, so the result stays consistent through
// crashes. The workflow never writes to the source.
package materialize

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "materialize"

// Kinds returns the materialize workflow kind.
func Kinds(d movement.Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ movement.Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	spec := new(reshardv1.MaterializeSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	switch name {
	case movement.Switch, movement.Reverse, movement.Complete:
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"a materialize workflow has no traffic to switch; end it with `cancel`, adding --keep-data to "+
				"keep the table")
	}
	v, err := parseView(spec.GetQuery())
	if err != nil {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, err.Error())
	}
	if spec.GetSource() == spec.GetTarget() || len(spec.GetSourceShards()) == 0 || len(spec.GetTargetShards()) == 0 {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			"source and target must be different databases with serving shards")
	}
	if err := topo.ValidateKeyspaceName(spec.GetInto()); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "invalid table name: "+err.Error())
	}
	return k.newJob(w, spec, v).Operation(w, name, args)
}

// job holds the state of one operation.
type job struct {
	*movement.Job
	spec *reshardv1.MaterializeSpec
	view *view
}

// Plan implements movement.TrafficSwitcher.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	from, to, err := j.databases(ctx)
	if err != nil {
		return nil, err
	}
	sources, err := j.Primaries(ctx, from.Keyspace, j.spec.GetSourceShards(), true)
	if err != nil {
		return nil, err
	}
	targets, err := j.Primaries(ctx, to.Keyspace, j.spec.GetTargetShards(), true)
	if err != nil {
		return nil, err
	}
	if err := j.CheckTablets(ctx, sources, targets); err != nil {
		return nil, err
	}
	m := &reshardv1.Movement{
		Workflow: &j.ID, Generation: proto.Uint32(1), State: reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(),
		NoThrottle: j.spec.NoThrottle, Priority: j.spec.Priority, CopyFrom: j.spec.GetCopyFrom(),
		Sources: from.Ends(j.spec.GetSourceShards()), Targets: to.Ends(j.spec.GetTargetShards()),
	}
	moved, err := j.movedTable(ctx, sources[0], m)
	m.Tables = []*reshardv1.MovedTable{moved}
	return m, err
}

// databases returns the source and the target.
func (j *job) databases(ctx context.Context) (from, to *movement.Database, err error) {
	if from, err = j.Resolve(ctx, j.spec.GetSource()); err != nil {
		return nil, nil, err
	}
	to, err = j.Resolve(ctx, j.spec.GetTarget())
	return from, to, err
}

// movedTable validates the query against the source table and both vschemas. source is the primary
// of the movement's first source.
func (j *job) movedTable(
	ctx context.Context, source *shards.Primary, m *reshardv1.Movement,
) (*reshardv1.MovedTable, error) {
	from, to, err := j.databases(ctx)
	if err != nil {
		return nil, err
	}
	t, err := j.sourceTable(ctx, source, m.GetSources()[0].GetDatabase())
	if err != nil {
		return nil, err
	}
	if err := checkKeysUnique(m, t, from.Doc); err != nil {
		return nil, err
	}
	if !t.Copyable() {
		return nil, run.Refused("table %s: %v", t.Name, copier.ErrNoKey)
	}
	moved := &reshardv1.MovedTable{Name: &t.Name, Into: new(reserved.StagingTablePrefix + j.spec.GetInto())}
	if moved.OnSources, err = from.Placement(t); err == nil {
		moved.OnTargets, err = to.PlacementAs(t, j.spec.GetInto(), j.view.sourceColumn)
	}
	if err != nil {
		return nil, err
	}
	return moved, nil
}

// sourceTable loads the table that the query selects from and validates the query against it.
func (j *job) sourceTable(ctx context.Context, p *shards.Primary, database string) (*move.Table, error) {
	conn, err := shards.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := tabledef.Load(ctx, conn, database, []string{j.view.table})
	if errors.Is(err, tabledef.ErrNoTable) {
		return nil, run.Refused("%v", err)
	}
	if err != nil {
		return nil, err
	}
	if err := preflight.Report(preflight.CheckWithoutParents(ctx, conn, database, j.view.table)); err != nil {
		return nil, err
	}
	if err = j.view.check(list[0]); err == nil {
		_, err = j.view.createTableSQL("t", "t", list[0], nil, false)
	}
	if err != nil {
		return nil, run.Refused("%v", err)
	}
	return list[0], nil
}

// checkKeysUnique rejects a table for which several source shards can generate the same key. The
// staging table could hold only one of those rows.
func checkKeysUnique(m *reshardv1.Movement, t *move.Table, doc *vschema.Document) error {
	known := doc.Tables[t.Name]
	severalShards := len(m.GetSources()) > 1 && doc.Placement(t.Name) == vschema.Sharded
	localCounter := known.AutoIncrement == nil && doc.IsShardLocal(t.Name, vschema.AutoIncrement)
	if !severalShards || !localCounter {
		return nil
	}
	if key := t.KeyColumns(); len(key) == 1 && t.Definition.Column(key[0]).AutoIncrement {
		return preflight.CheckLocalCounter(t.Definition, nil)
	}
	return nil
}

// extraCleanupTables returns the tables that a cancel drops on a target, in addition to those that
// package movement drops.
func (j *job) extraCleanupTables(w *run.Work, m *reshardv1.Movement, shard string, keepData bool) []string {
	var out []string
	if m.GetTables()[0].GetRecopy().GetRebuilds() {
		out = []string{j.rebuiltResult(), j.rebuiltCopy(), j.replacedResult()}
	}
	if keepData {
		return append(out, reserved.StagingTablePrefix+j.spec.GetInto())
	}
	// In later generations, a reshard may have moved the result to this shard.
	if _, created := w.Facts().Text(factResultCreated + shard); created || m.GetGeneration() > 1 {
		return append(out, j.spec.GetInto())
	}
	return out
}

// Locks implements movement.TrafficSwitcher.
func (*job) Locks() []string { return nil }

// errNoCutover is returned by the cutover methods, which this workflow never uses.
var errNoCutover = run.Permanent(errors.New("a materialize workflow cannot switch traffic"))

// Precheck implements movement.TrafficSwitcher.
func (*job) Precheck(context.Context, *run.Work, *reshardv1.Movement) error { return errNoCutover }

// StopWrites implements movement.TrafficSwitcher.
func (*job) StopWrites(context.Context, *run.Work, *reshardv1.Movement) error { return errNoCutover }

// ResumeWrites implements movement.TrafficSwitcher.
func (*job) ResumeWrites(context.Context, *run.Work, *reshardv1.Movement) error { return errNoCutover }

// WaitWritable implements movement.TrafficSwitcher.
func (*job) WaitWritable(context.Context, *run.Work, *reshardv1.Movement) error { return errNoCutover }

// RoutingChange implements movement.TrafficSwitcher. Routing never changes.
func (*job) RoutingChange(
	context.Context, *run.Work, *reshardv1.Movement, []topov1.TabletType, bool,
) (topo.Change, error) {
	return topo.Change{}, nil
}

// Extend implements movement.TrafficSwitcher.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	switch operation {
	case run.FirstOperation:
		at := slices.IndexFunc(steps, func(s run.Step) bool { return s.Name == "create streams" })
		return slices.Insert(steps, at, run.Step{
			Step: workflow.Step{
				Name: "create result", Changes: "creates the empty result table and its triggers on the targets",
				Tries: 3,
			},
			Do: j.createResult, Undo: j.dropResult,
		})
	case run.CancelOperation:
		return slices.Insert(steps, len(steps)-1, run.Step{
			Step: workflow.Step{
				Name:    "drop result",
				Changes: "drops the result table on the targets, or the staging table if the result is kept",
			}, Do: j.cleanUpOnCancel,
		})
	}
	return steps
}

// factResultCreated, followed by a shard name, records that this workflow created the result table
// on that shard.
const factResultCreated = "result "

// createResult creates the result table and its triggers on each target.
func (j *job) createResult(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if err != nil || m == nil {
		return err // a dry run
	}
	source, err := shards.FindPrimary(ctx, j.Topo, m.GetSources()[0].GetKeyspace(), m.GetSources()[0].GetShard())
	if err != nil {
		return err
	}
	t, err := j.sourceTable(ctx, source, m.GetSources()[0].GetDatabase())
	if err != nil {
		return err
	}
	name := m.GetTables()[0].GetInto()
	return j.Each(ctx, w, m.GetTargets(), "create the result table",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			database := m.GetTargets()[at].GetDatabase()
			result := value.Ident(database) + "." + value.Ident(j.spec.GetInto())
			exists, err := applier.TableExists(ctx, conn, database, j.spec.GetInto())
			if err != nil {
				return err
			}
			if _, created := w.Facts().Text(factResultCreated + p.Shard); !created {
				if exists {
					return run.Refused("%s already has a table %s; choose another name", p.Path(), j.spec.GetInto())
				}
				// The claim is saved before the table is created, so that a retry can tell it from
				// a table of the application.
				if err := errors.Join(w.Set(factResultCreated+p.Shard, workflow.Text("made")),
					w.Save(ctx)); err != nil {
					return err
				}
			}
			isEncrypted, err := tabledef.ReadEncrypted(ctx, conn, database, name)
			if err != nil {
				return err
			}
			createSQL, err := j.view.createTableSQL(result, value.Ident(database)+"."+value.Ident(name), t,
				m.GetTables()[0].GetOnTargets().GetColumns(), isEncrypted)
			if err != nil {
				return run.Refused("%v", err)
			}
			// The table of an earlier attempt has no rows yet. Dropping it on this shard alone
			// would stop the replicas of a merged binlog.
			var statements []string
			if !exists {
				statements = append(statements, createSQL)
			}
			for _, s := range j.view.triggers(database, name, j.spec.GetInto(), t.KeyColumns()) {
				statements = append(statements, "DROP TRIGGER IF EXISTS "+triggerName(s), s)
			}
			for _, s := range statements {
				if _, err := conn.Exec(ctx, s); err != nil {
					return fmt.Errorf("%.200s: %w", s, err)
				}
			}
			return nil
		})
}

// dropResult drops the result table where this workflow created it. The triggers are dropped with
// the staging table.
func (j *job) dropResult(ctx context.Context, w *run.Work) error {
	return j.dropOnTargets(ctx, w, false)
}

// cleanUpOnCancel drops the result table or, with keep_data, only the staging table.
func (j *job) cleanUpOnCancel(ctx context.Context, w *run.Work) error {
	cancel := new(reshardv1.CancelArgs)
	if _, err := w.CancelArgs(cancel); err != nil {
		return err
	}
	return j.dropOnTargets(ctx, w, cancel.GetKeepData())
}

func (j *job) dropOnTargets(ctx context.Context, w *run.Work, keepData bool) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "drop the tables that are not kept",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			return applier.RemoveTables(ctx, conn, m.GetTargets()[at].GetDatabase(),
				j.extraCleanupTables(w, m, p.Shard, keepData), nil)
		})
}
