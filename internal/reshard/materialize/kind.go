// Package materialize is a kind of workflow: it keeps a table up to date with what a query of one table in another keyspace returns, also sums and counts over groups, until it is
// cancelled. The steps are those of package moves.
//
// The rows are copied and followed as they are, into a table of its own on the target, and triggers there turn them into the result: in the same transaction, so that it is
// right at every moment, whoever dies. It never writes to the source.
package materialize

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/reshard/movable"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// Kind is the kind's name.
const Kind = "materialize"

// Kinds returns the kind.
func Kinds(d moves.Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ moves.Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	spec := new(reshardv1.MaterializeSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	switch name {
	case moves.Switch, moves.Reverse, moves.Complete:
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateWord(w.GetState()), "it keeps a table up to date and moves none: `cancel` ends it, with --keep-data the table stays")
	}
	v, err := parseView(spec.GetQuery())
	if err != nil {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, err.Error())
	}
	if spec.GetSource() == spec.GetTarget() || len(spec.GetSourceShards()) == 0 || len(spec.GetTargetShards()) == 0 {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "name two keyspaces whose shards serve")
	}
	if err := topo.ValidateKeyspaceName(spec.GetInto()); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the name of the table: "+err.Error())
	}
	j := &job{Job: &moves.Job{Deps: k.Deps, ID: w.GetId(), EarlyIndexes: true, Fresh: true}, spec: spec, view: v}
	j.Front, j.Owes = j, j.owes
	return j.Job.Operation(w, name, args)
}

// job is one operation.
type job struct {
	*moves.Job
	spec *reshardv1.MaterializeSpec
	view *view
}

func refused(format string, args ...any) error {
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(format, args...)))
}

// Plan implements moves.Front.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	sources, err := j.Side(ctx, j.spec.GetSource(), j.spec.GetSourceShards(), true)
	if err != nil {
		return nil, err
	}
	targets, err := j.Side(ctx, j.spec.GetTarget(), j.spec.GetTargetShards(), true)
	if err != nil {
		return nil, err
	}
	if err := j.Able(ctx, sources, targets, []string{j.view.table}); err != nil {
		return nil, err
	}
	m := &reshardv1.Movement{Workflow: &j.ID, Leg: proto.Uint32(1), State: reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(), FullSpeed: j.spec.FullSpeed, Priority: j.spec.Priority}
	if m.Sources, err = j.Ends(ctx, sources); err != nil {
		return nil, err
	}
	if m.Targets, err = j.Ends(ctx, targets); err != nil {
		return nil, err
	}
	from, err := j.Document(ctx, j.spec.GetSource())
	if err != nil {
		return nil, err
	}
	to, err := j.Document(ctx, j.spec.GetTarget())
	if err != nil {
		return nil, err
	}
	t, err := j.table(ctx, sources[0], m.GetSources()[0].GetDatabase())
	if err != nil {
		return nil, err
	}
	if err := j.distinct(ctx, sources[0], m.GetSources()[0].GetDatabase(), t, from); err != nil {
		return nil, err
	}
	moved := &reshardv1.MovedTable{Name: &t.Name, Into: proto.String(move.CopiedPrefix + j.spec.GetInto())}
	if moved.OnSources, err = moves.Placement(t, j.spec.GetSource(), from); err == nil {
		moved.OnTargets, err = moves.PlacementAs(t, j.spec.GetInto(), j.view.sourceOf, j.spec.GetTarget(), to)
	}
	if err != nil {
		return nil, refused("%v", err)
	}
	m.Tables = []*reshardv1.MovedTable{moved}
	return m, nil
}

// table describes the table that is selected from.
func (j *job) table(ctx context.Context, p *servers.Primary, database string) (*move.Table, error) {
	conn, err := servers.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := diff.Tables(ctx, conn, database, []string{j.view.table})
	if errors.Is(err, diff.ErrNoTable) {
		return nil, refused("%v", err)
	}
	if err != nil {
		return nil, err
	}
	if err := movable.Followable(ctx, conn, database, []string{j.view.table}); err != nil {
		return nil, err
	}
	if err = j.view.check(list[0]); err == nil {
		_, err = j.view.define("t", "t", list[0].Key())
	}
	if err != nil {
		return nil, refused("%v", err)
	}
	return list[0], nil
}

// distinct refuses rows to which several shards give the same key: the copy has room for one of them.
func (j *job) distinct(ctx context.Context, p *servers.Primary, database string, t *move.Table, doc *vschema.Document) error {
	if len(j.spec.GetSourceShards()) < 2 || doc.Tables[t.Name].AutoIncrement != nil || doc.Tables[t.Name].Type == vschema.TypeReference {
		return nil
	}
	conn, err := servers.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, "SELECT column_name FROM information_schema.columns WHERE table_schema = "+value.String(database)+" AND table_name = "+value.String(t.Name)+" AND extra LIKE '%auto_increment%'")
	if err != nil {
		return err
	}
	for _, r := range rows {
		if key := t.Key(); len(key) == 1 && strings.EqualFold(key[0], r[0].String()) {
			return refused("each shard counts column %s of table %s by itself, so that rows may have the same key: give the table an `auto_increment` with a sequence in the vschema of %s", r[0], t.Name, j.spec.GetSource())
		}
	}
	return nil
}

// owes are the tables that are left on a target which can't be reached, besides those that were copied.
func (j *job) owes(w *run.Work, shard string, keepData bool) []string {
	if keepData {
		return []string{move.CopiedPrefix + j.spec.GetInto()}
	}
	if _, mine := w.Facts().Text(factMade + shard); mine {
		return []string{j.spec.GetInto()}
	}
	return nil
}

// Locks implements moves.Front.
func (*job) Locks() []string { return nil }

// errOnlyCopies is for what such a workflow has no operation for.
var errOnlyCopies = run.NeverHeals(errors.New("the source serves its own tables"))

// Look implements moves.Front.
func (*job) Look(context.Context, *run.Work, *reshardv1.Movement) error { return errOnlyCopies }

// Close implements moves.Front.
func (*job) Close(context.Context, *run.Work, *reshardv1.Movement) error { return errOnlyCopies }

// Reopen implements moves.Front.
func (*job) Reopen(context.Context, *run.Work, *reshardv1.Movement) error { return errOnlyCopies }

// Opened implements moves.Front.
func (*job) Opened(context.Context, *run.Work, *reshardv1.Movement) error { return errOnlyCopies }

// Lead implements moves.Front: statements go where they went.
func (*job) Lead(context.Context, *run.Work, *reshardv1.Movement, []topov1.TabletType, bool) (topo.Change, error) {
	return topo.Change{}, nil
}

// Extend implements moves.Front.
func (j *job) Extend(operation string, steps []run.Step) []run.Step {
	switch operation {
	case run.FirstOperation:
		at := slices.IndexFunc(steps, func(s run.Step) bool { return s.Name == "make streams" })
		return slices.Insert(steps, at, run.Step{
			Step: workflow.Step{Name: "make result", Changes: "the targets get the result's table, without rows, and triggers that fill it", Tries: 3},
			Do:   j.make, Undo: j.drop,
		})
	case run.CancelOperation:
		return slices.Insert(steps, len(steps)-1, run.Step{
			Step: workflow.Step{Name: "end result", Changes: "the targets lose the result, or the rows as they were if it is kept"}, Do: j.end,
		})
	}
	return steps
}

// factMade, followed by a shard, says that the result's table there is this workflow's.
const factMade = "result "

// make makes the result's table on each target, and what fills it.
func (j *job) make(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if err != nil || m == nil {
		return err // a dry run
	}
	source, err := servers.Find(ctx, j.Topo, m.GetSources()[0].GetKeyspace(), m.GetSources()[0].GetShard())
	if err != nil {
		return err
	}
	t, err := j.table(ctx, source, m.GetSources()[0].GetDatabase())
	if err != nil {
		return err
	}
	name := m.GetTables()[0].GetInto()
	return j.Each(ctx, w, m.GetTargets(), "make the result's table", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		database := m.GetTargets()[at].GetDatabase()
		result := value.Ident(database) + "." + value.Ident(j.spec.GetInto())
		if _, mine := w.Facts().Text(factMade + p.Shard.GetName()); !mine {
			there, err := diff.Tables(ctx, conn, database, nil)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(there, func(t *move.Table) bool { return t.Name == j.spec.GetInto() }) {
				return refused("%s has a table %s already: choose another name", p.Path(), j.spec.GetInto())
			}
			if err := errors.Join(w.Set(factMade+p.Shard.GetName(), workflow.Text("made")), w.Save(ctx)); err != nil {
				return err
			}
		}
		define, err := j.view.define(result, value.Ident(database)+"."+value.Ident(name), t.Key())
		if err != nil {
			return refused("%v", err)
		}
		// Whatever an earlier attempt has left is made anew: no row was copied yet.
		statements := []string{"DROP TABLE IF EXISTS " + result, define}
		for _, s := range j.view.triggers(database, name, j.spec.GetInto(), t.Key()) {
			statements = append(statements, "DROP TRIGGER IF EXISTS "+triggerOf(s), s)
		}
		for _, s := range statements {
			if _, err := conn.Exec(ctx, s); err != nil {
				return fmt.Errorf("%.200s: %w", s, err)
			}
		}
		return nil
	})
}

// drop drops the result where it is this workflow's. The triggers go with the table that they belong to.
func (j *job) drop(ctx context.Context, w *run.Work) error {
	return j.remove(ctx, w, func(p *servers.Primary) string {
		if _, mine := w.Facts().Text(factMade + p.Shard.GetName()); mine {
			return j.spec.GetInto()
		}
		return ""
	})
}

// end leaves either nothing, or the result alone.
func (j *job) end(ctx context.Context, w *run.Work) error {
	cancel := new(reshardv1.CancelArgs)
	if _, err := w.Cancelling(cancel); err != nil {
		return err
	}
	if !cancel.GetKeepData() {
		return j.drop(ctx, w)
	}
	return j.remove(ctx, w, func(*servers.Primary) string { return move.CopiedPrefix + j.spec.GetInto() })
}

func (j *job) remove(ctx context.Context, w *run.Work, table func(*servers.Primary) string) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "drop what is not to stay", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		name := table(p)
		if name == "" {
			return nil
		}
		_, err := conn.Exec(ctx, "DROP TABLE IF EXISTS "+value.Ident(m.GetTargets()[at].GetDatabase())+"."+value.Ident(name))
		return err
	})
}
