package movement

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// completeSteps returns the steps that make a cutover permanent.
func (j *Job) completeSteps() []run.Step {
	// Replica reads may still go to the old shards, which become stale once the streams stop.
	steps := []run.Step{j.switchReadsStep(readTypes, false), {
		Step: workflow.Step{Name: "stop streams", Changes: "stops reverse replication", Tries: maxStepAttempts},
		Do:   j.stopForGood, Undo: j.undoStopForGood,
	}}
	if j.Completing.GetKeepData() { // the step may scan the tables for duplicates
		steps[1].ProgressTimeout = indexBuildTimeout
	}
	if !j.Completing.GetKeepData() {
		steps = append(steps, run.Step{
			Step: workflow.Step{
				Name: "drop tables", Changes: "drops the moved tables on the old shards",
				NoReturn: "traffic cannot be reversed without the old tables",
			},
			Do: j.dropOldTables, Done: Repeatable,
		})
	}
	if j.Completing.GetRenameTables() {
		steps = append(slices.Insert(steps, 1, run.Step{
			Step: workflow.Step{
				Name: "check names", Changes: "checks that the tables on the old shards can be renamed",
				ReadOnly: true, Tries: maxStepAttempts,
			},
			Do: j.checkRetiredNames,
		}), run.Step{
			Step: workflow.Step{
				Name: "rename tables", Changes: "renames the tables on the old shards to " + move.RetiredName("NAME"),
				NoReturn: "traffic cannot be reversed without the old tables",
			},
			Do: j.renameOldTables, Done: Repeatable,
		})
	}
	return append(steps, run.Step{
		Step: workflow.Step{
			Name: "remove movement", Changes: "removes the streams and their positions",
			NoReturn: "the old shards lack the writes made since reverse replication stopped",
		},
		Do: j.removeStreamsAndMovement, Done: j.movementRemoved,
	})
}

// stopForGood stops reverse replication. Old tables that keep their names get their triggers back.
func (j *Job) stopForGood(ctx context.Context, w *run.Work) error {
	if err := j.stop(ctx, w); err != nil || !j.Completing.GetKeepData() {
		return err
	}
	if err := j.restoreKeysOfKept(ctx, w); err != nil || j.Completing.GetRenameTables() {
		return err
	}
	return j.restoreTriggers(ctx, w)
}

func (j *Job) undoStopForGood(ctx context.Context, w *run.Work) error {
	if j.Completing.GetKeepData() {
		if err := j.relaxKeysBeforeStart(ctx, w); err != nil {
			return err
		}
	}
	return j.startStreams(ctx, w)
}

// dropOldTables drops the moved tables on the shards that no longer serve them.
func (j *Job) dropOldTables(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.dropObjects(ctx, w, leftBehind); err != nil {
		return err
	}
	if err := j.dropFurtherDatabases(ctx, w); err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "drop the tables that were moved",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			return applier.RemoveTables(ctx, conn, m.GetTargets()[at].GetDatabase(), TableNames(m), nil)
		})
}

// maxTableNameLength is the server's limit for table names, in characters.
const maxTableNameLength = 64

// checkRetiredNames checks in advance that renameOldTables can rename every table.
func (j *Job) checkRetiredNames(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "check that the new table names are available",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			for part, e := range partsOn(m, at) {
				w.Progress()
				for _, table := range TableNames(part) {
					name := move.RetiredName(table)
					if utf8.RuneCountInString(name) > maxTableNameLength {
						return run.Permanent(errcode.New(errcode.RefusedByState,
							name+" is too long for a table name; use --keep-data instead"))
					}
					exists, err := applier.TableExists(ctx, conn, e.GetDatabase(), name)
					if err != nil {
						return err
					}
					if exists {
						return TableExistsError(p, name)
					}
				}
			}
			return nil
		})
}

// partsOn returns the parts of m that a target has, each with its end on that shard.
func partsOn(m *reshardv1.Movement, target int) iter.Seq2[*reshardv1.Movement, *reshardv1.MovementEnd] {
	return func(yield func(*reshardv1.Movement, *reshardv1.MovementEnd) bool) {
		for _, part := range move.Parts(m) {
			if e := move.EndOn(part.GetTargets(), m.GetTargets()[target]); e != nil && !yield(part, e) {
				return
			}
		}
	}
}

// renameOldTables renames the moved tables on the shards that no longer serve them. Tables on
// unreachable shards keep their names.
func (j *Job) renameOldTables(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.dropObjects(ctx, w, leftBehind); err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "rename the tables that were moved",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			for part, e := range partsOn(m, at) {
				w.Progress()
				if err := applier.RetireTables(ctx, conn, e.GetDatabase(), TableNames(part)); err != nil {
					return err
				}
			}
			return nil
		})
}

// removeStreamsAndMovement removes the forward and reverse streams and then the movement.
func (j *Job) removeStreamsAndMovement(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	drop := func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
		return forEachStream(ctx, conn, m, applier.DropStream)
	}
	// The serving shards must answer. The old ones may be gone, and then clean up when they return.
	if err := j.Each(ctx, w, m.GetSources(), "remove streams", drop); err != nil {
		return err
	}
	if err := j.Cleanup(ctx, w, m.GetTargets(), "remove streams", drop); err != nil {
		return err
	}
	return j.finishMovement(ctx, w)
}

func (j *Job) movementRemoved(ctx context.Context, _ *run.Work) fact.Truth {
	m, _, err := j.Movement(ctx)
	if err != nil {
		return fact.Unknown
	}
	return fact.Of(m == nil || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING)
}

// indexBuildTimeout is the progress timeout for building the indexes of one table, which is a
// single statement.
const indexBuildTimeout = 6 * time.Hour

// keepStep is the name of the step that runs keepTables.
const keepStep = "build indexes"

// cancelSteps returns the steps that undo createSteps. The movement record goes last, so that
// everything else can still be found.
func (j *Job) cancelSteps(keepData bool) []run.Step {
	// Replica reads may have been switched to the targets, so they leave before the tables do.
	steps := []run.Step{j.switchReadsStep(readTypes, false), {
		Step: workflow.Step{Name: "stop streams", Changes: "stops copying and replication"},
		Do:   j.stopAndDropStreams,
	}}
	if keepData {
		steps = append(steps, run.Step{
			Step: workflow.Step{
				Name: keepStep, Changes: "builds the missing indexes of the tables on the targets, if they are kept",
			},
			Do: j.keepTables, ProgressTimeout: indexBuildTimeout,
		})
	} else {
		steps = append(steps, run.Step{
			Step: workflow.Step{
				Name: "drop tables", Changes: "drops only the target tables that this workflow created",
			},
			Do: j.dropCreatedTables,
		})
	}
	return append(steps, run.Step{
		Step: workflow.Step{Name: "remove movement", Changes: "removes the movement from the topology"},
		Do:   j.finishMovement,
	})
}

func (j *Job) stopAndDropStreams(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.setState(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_STOPPED); err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(),
		"remove streams", func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			return j.dropStreamsAndBuilds(ctx, conn, m)
		})
}

func (j *Job) dropStreamsAndBuilds(ctx context.Context, conn *client.Conn, m *reshardv1.Movement) error {
	// An index build keeps running on the server after its stream is gone, and locks the table.
	return errors.Join(forEachStream(ctx, conn, m, applier.DropStream), tabledef.Kill(ctx, j.ID, conn))
}

// keepTables prepares the tables of a cancel for clients, or drops them if the operator has given
// them up since (see hasKeepingSteps).
func (j *Job) keepTables(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	args := new(reshardv1.CancelArgs)
	if _, err := w.CancelArgs(args); err != nil {
		return err
	}
	// Only these kinds wait because of their keys. Others may remove their copies in another way.
	if !args.GetKeepData() && move.FillsLoggedTables(m) {
		return j.dropCreatedTables(ctx, w)
	}
	// The check across the shards sees only the unique keys that they have.
	if err := j.requireUniqueKeys(ctx, w, m); err != nil {
		return err
	}
	if err := j.buildDeferredIndexes(ctx, w, m); err != nil {
		return err
	}
	return j.restoreKeysOfKept(ctx, w)
}

// finishMovement deletes the movement. If some targets were unreachable, it instead records a
// pending cleanup for each, which lists what the operation would have done there.
func (j *Job) finishMovement(ctx context.Context, w *run.Work) error {
	facts := w.Facts()
	unreachable, _ := facts.Texts(factUnreachable)
	if len(unreachable) == 0 {
		return j.deleteMovement(ctx, w)
	}
	m, rev, err := j.Movement(ctx)
	if m == nil || err != nil || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
		return err
	}
	cancel := new(reshardv1.CancelArgs)
	if _, err := w.CancelArgs(cancel); err != nil {
		return err
	}
	m.State = reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING.Enum()
	m.PendingCleanups = nil
	var ifFurther *bool
	if len(m.GetDatabases()) > 0 {
		ifFurther = new(true)
	}
	for _, e := range m.GetTargets() {
		if !slices.Contains(unreachable, shardPath(e.GetKeyspace(), e.GetShard())) {
			continue
		}
		d := &reshardv1.PendingCleanup{
			Keyspace: e.Keyspace, Shard: e.Shard, Database: e.Database, Since: timestamppb.Now(),
		}
		switch {
		case j.Completing != nil && !j.Completing.GetKeepData():
			d.Drop = TableNames(m)
			d.DropDatabases = ifFurther
		case j.Completing == nil && !cancel.GetKeepData():
			d.Drop = createdTables(facts, m, e.GetShard())
			d.Empty = tableList(facts, m, factPreexisting+e.GetShard())
			d.DropDatabases = ifFurther
		case j.Completing == nil:
			for _, t := range move.DeferredTables(move.Parts(m), e) {
				d.Index = append(d.Index, t.ID())
			}
		}
		if j.ExtraCleanupTables != nil {
			d.Drop = append(d.Drop, j.ExtraCleanupTables(w, m, e.GetShard(), cancel.GetKeepData())...)
		}
		m.PendingCleanups = append(m.PendingCleanups, d)
	}
	return w.Act(ctx, j.ID, "leave the remaining cleanup to the agents", func(ctx context.Context) error {
		_, err := j.Topo.PutMovement(ctx, m, rev, w.Fence()...)
		return err
	})
}
