package moves

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/index"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// complete are the steps that make a switch final.
func (j *Job) complete() []run.Step {
	steps := []run.Step{j.leadReads(reads, false), {
		Step: workflow.Step{Name: "stop streams", Changes: "the old side follows no more", Tries: tries},
		Do:   j.stop, Undo: j.startStreams,
	}}
	if !j.Completing.GetKeepData() {
		steps = append(steps, run.Step{
			Step: workflow.Step{Name: "drop tables", Changes: "the old side loses the tables that were moved", NoReturn: "there is nothing to turn the traffic back to"},
			Do:   j.dropOld, Done: j.droppedOld,
		})
	}
	if j.Completing.GetRenameTables() {
		steps = append(slices.Insert(steps, 1, run.Step{
			Step: workflow.Step{Name: "look at names", Changes: "nothing: it makes sure that the old side's tables can be renamed", ReadOnly: true, Tries: tries},
			Do:   j.lookAtNames,
		}), run.Step{
			Step: workflow.Step{Name: "rename tables", Changes: "the old side's tables are called " + move.Retired("NAME"), NoReturn: "there is nothing to turn the traffic back to"},
			Do:   j.renameOld, Done: j.droppedOld,
		})
	}
	return append(steps, run.Step{
		Step: workflow.Step{Name: "forget", Changes: "nobody knows any more from where to follow", NoReturn: "the old side does not have what was written since"},
		Do:   j.forgetAll, Done: j.forgotten,
	})
}

// dropOld drops the moved tables on the side that serves no more.
func (j *Job) dropOld(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "drop the tables that were moved", func(ctx context.Context, at int, _ *servers.Primary, conn *client.Conn) error {
		return apply.Remove(ctx, conn, m.GetTargets()[at].GetDatabase(), TableNames(m), nil)
	})
}

// longestName is how many characters the name of a table may have.
const longestName = 64

// lookAtNames refuses to begin what renameOld could not end.
func (j *Job) lookAtNames(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "has room for the names", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		for _, table := range TableNames(m) {
			name := move.Retired(table)
			if utf8.RuneCountInString(name) > longestName {
				return run.NeverHeals(errcode.New(errcode.RefusedByState, name+" is too long for a table's name: say --keep-data instead"))
			}
			there, err := apply.Has(ctx, conn, m.GetTargets()[at].GetDatabase(), name)
			if err != nil {
				return err
			}
			if there {
				return Taken(p, name)
			}
		}
		return nil
	})
}

// renameOld puts the moved tables aside on the side that serves no more. Where nobody answers they keep their names.
func (j *Job) renameOld(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "rename the tables that were moved", func(ctx context.Context, at int, _ *servers.Primary, conn *client.Conn) error {
		return apply.Retire(ctx, conn, m.GetTargets()[at].GetDatabase(), TableNames(m))
	})
}

// droppedOld can't say that nothing was dropped, which a name in a list would not prove; running the step again does no harm.
func (j *Job) droppedOld(context.Context, *run.Work) fact.Truth { return fact.Unknown }

// forgetAll removes the streams of all directions on both sides, and then the movement.
func (j *Job) forgetAll(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	drop := func(ctx context.Context, _ int, _ *servers.Primary, conn *client.Conn) error {
		return forStreams(ctx, conn, m, apply.Drop)
	}
	if err := j.Each(ctx, w, m.GetSources(), "forget its streams", drop); err != nil {
		return err
	}
	if err := j.Cleanup(ctx, w, m.GetTargets(), "forget its streams", drop); err != nil {
		return err
	}
	return j.settleDebts(ctx, w)
}

func (j *Job) forgotten(ctx context.Context, _ *run.Work) fact.Truth {
	m, _, err := j.Movement(ctx)
	if err != nil {
		return fact.Unknown
	}
	return fact.Of(m == nil || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_OWED)
}

// cancel are the steps that take back what create did: in the order in which every part can still be reached.
func (j *Job) cancel(keepData bool) []run.Step {
	steps := []run.Step{j.leadReads(reads, false), {
		Step: workflow.Step{Name: "stop streams", Changes: "no row is copied or followed any more"},
		Do:   j.stopAll,
	}}
	if keepData {
		steps = append(steps, run.Step{
			Step: workflow.Step{Name: "make indexes", Changes: "the tables that stay on the targets get the indexes that they still lack"},
			Do:   j.makeIndexes,
		})
	} else {
		steps = append(steps, run.Step{
			Step: workflow.Step{Name: "drop tables", Changes: "the targets lose the tables that this workflow has made, and no others"},
			Do:   j.dropMade,
		})
	}
	return append(steps, run.Step{
		Step: workflow.Step{Name: "forget", Changes: "the topology knows nothing of it any more"},
		Do:   j.settleDebts,
	})
}

func (j *Job) stopAll(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.set(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_STOPPED); err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "forget its streams", func(ctx context.Context, _ int, _ *servers.Primary, conn *client.Conn) error {
		return errors.Join(forStreams(ctx, conn, m, apply.Drop), index.End(ctx, j.ID, conn))
	})
}

// makeIndexes finishes what the streams had left for later. A cancel must come to its end, so an index that a server goes on refusing is left out.
func (j *Job) makeIndexes(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil || w.Dry() || j.EarlyIndexes {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "make indexes", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		made, _ := w.Facts().Texts(factMade + p.Shard.GetName())
		into := m.GetTargets()[at].GetDatabase()
		keys, unknown := move.Keys(m, made)
		plan, err := index.PlanFor(ctx, conn, into, keys)
		if err != nil {
			return err
		}
		if len(unknown) > 0 {
			more, err := j.asSource(ctx, m, conn, into, unknown)
			if err != nil {
				w.Note(p.Shard.GetName(), fmt.Sprintf("indexes may be missing: %v", err))
			}
			plan = append(plan, more...)
		}
		for _, alter := range plan {
			err := index.Build(ctx, j.ID, conn, []string{alter})
			_, refused := errors.AsType[*wire.MySQLError](err)
			if refused && w.Attempt() >= tries {
				if _, closed := servers.Position(ctx, conn, true); closed == nil { // else it refuses everything for a while
					w.Note(p.Shard.GetName(), fmt.Sprintf("indexes are missing: %v", err))
					continue
				}
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// asSource plans the indexes that the first source has now, for tables of which the movement's record does not have them.
func (j *Job) asSource(ctx context.Context, m *reshardv1.Movement, conn *client.Conn, into string, tables []string) ([]string, error) {
	e := m.GetSources()[0]
	source, err := servers.Find(ctx, j.Topo, e.GetKeyspace(), e.GetShard())
	if err != nil {
		return nil, err
	}
	from, err := servers.Dial(ctx, source.Tablet, j.Login)
	if err != nil {
		return nil, fmt.Errorf("nobody answers on %s, which has them: %w", source.Path(), err)
	}
	defer from.Close()
	return index.Plan(ctx, from, e.GetDatabase(), conn, into, tables)
}

// settleDebts removes the movement, or leaves in it what agents are still to remove. With each debt stands what the operation would have removed there.
func (j *Job) settleDebts(ctx context.Context, w *run.Work) error {
	owed, _ := w.Facts().Texts(factOwed)
	if len(owed) == 0 {
		return j.forget(ctx, w)
	}
	m, rev, err := j.Movement(ctx)
	if m == nil || err != nil || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_OWED {
		return err
	}
	cancel := new(reshardv1.CancelArgs)
	if _, err := w.Cancelling(cancel); err != nil {
		return err
	}
	m.State, m.Debts = reshardv1.MovementState_MOVEMENT_STATE_OWED.Enum(), nil
	for _, e := range m.GetTargets() {
		if !slices.Contains(owed, path(e.GetKeyspace(), e.GetShard())) {
			continue
		}
		d := &reshardv1.Debt{Keyspace: e.Keyspace, Shard: e.Shard, Database: e.Database, Since: timestamppb.Now()}
		switch {
		case j.Completing != nil && !j.Completing.GetKeepData():
			d.Drop = TableNames(m)
		case j.Completing == nil && !cancel.GetKeepData():
			d.Drop, _ = w.Facts().Texts(factMade + e.GetShard())
			d.Empty, _ = w.Facts().Texts(factFound + e.GetShard())
		case j.Completing == nil && !j.EarlyIndexes:
			d.Index, _ = w.Facts().Texts(factMade + e.GetShard())
		}
		if j.Owes != nil {
			d.Drop = append(d.Drop, j.Owes(w, e.GetShard(), cancel.GetKeepData())...)
		}
		m.Debts = append(m.Debts, d)
	}
	return w.Act(ctx, j.ID, "the rest is for agents", func(ctx context.Context) error {
		_, err := j.Topo.PutMovement(ctx, m, rev, w.Fence()...)
		return err
	})
}
