package movement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file lets a reshard run beside online schema changes. A migration works only on the serving
// shards. The streams see its swap as a RENAME TABLE, and copy the table again. See
// docs/design/recopy.md.

const (
	// DefaultMigrationWait is the default for SwitchArgs.migration_wait.
	DefaultMigrationWait = 12 * time.Hour
	// MigrationsStep is the name of the step in which a switch waits for its turn.
	MigrationsStep = "wait for migrations"
	// factEndedWindows is the warning about the revert windows that this switch has ended.
	factEndedWindows = "ended_revert_windows"
	// swapWait limits the wait for a swap to move the foreign keys of its table's children.
	swapWait = 10 * time.Second
)

// openMigrations returns the operations whose helper tables and streams this switch would leave on
// shards that no longer serve. The workflow's claims keep new ones from starting.
func (j *Job) openMigrations(ctx context.Context, w *run.Work) (claim.Conflicts, error) {
	if !slices.Contains(j.types, primaryType) {
		return nil, nil
	}
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || !move.Reshards(m) {
		return nil, err
	}
	return run.Conflicts(ctx, j.Topo, j.ID, claim.RetiresShards.On(claim.Path{
		Keyspace: m.GetSources()[0].GetKeyspace(), Shards: ShardNames(slices.Concat(m.GetSources(), m.GetTargets())),
	}))
}

// WithMigrationSteps adds the steps that concern migrations to an operation that switches writes.
func (j *Job) WithMigrationSteps(steps []run.Step) []run.Step {
	if !slices.Contains(j.types, primaryType) {
		return steps
	}
	// This is as late as possible, so that a switch that fails a check costs no window.
	steps = slices.Insert(steps, StepIndex(steps, "stop writes"), run.Step{
		Step: workflow.Step{
			Name: "end revert windows", Changes: "completes the migrations that can still be reverted",
			Tries: maxStepAttempts,
		},
		Do: j.endRevertWindows, ProgressTimeout: ProgressTimeout + j.maxLag(),
		// The old tables are gone, so a rollback can only say so.
		Undo: func(_ context.Context, w *run.Work) error {
			if ended, _ := w.Facts().Text(factEndedWindows); ended != "" {
				w.Warn(ended)
			}
			return nil
		},
	})
	// This comes first, because the swap of a migration causes a recopy.
	return slices.Insert(steps, 0, run.Step{
		Step: workflow.Step{
			Name: MigrationsStep, Changes: "lets running migrations finish, while no new one starts",
			ReadOnly: true, Tries: maxStepAttempts,
		},
		Do: j.whileStreaming(j.awaitMigrations), ProgressTimeout: ProgressTimeout + j.maxLag(),
	})
}

// awaitMigrations returns when the open migrations have ended, or have swapped their tables and
// those have been copied again. If one needs an operator or takes too long, it returns a permanent
// *claim.Error. A switch that gave up early would let the next migration start, and might never
// get its turn.
func (j *Job) awaitMigrations(ctx context.Context, w *run.Work) error {
	limit := DefaultMigrationWait
	if d := j.Switching.GetMigrationWait(); d != nil {
		limit = d.AsDuration()
	}
	deadline := time.Now().Add(limit)
	// A migration that has just swapped its table, also in an earlier attempt, leaves a recopy.
	open, err := j.openMigrations(ctx, w)
	if err != nil || len(open) == 0 && w.Attempt() == 1 {
		return err
	}
	unfinished, err := j.runningMigrations(ctx, w)
	if err != nil {
		return err
	}
	for _, c := range unfinished {
		w.Note(c.Holder.GetId(), fmt.Sprintf("wait up to %s for this workflow", limit))
	}
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	// The precheck would refuse this only after hours in which no migration could start.
	if err := j.checkCopyComplete(ctx, w, m); err != nil {
		return err
	}
	for ; len(unfinished) > 0; w.Progress() {
		if time.Now().After(deadline) {
			return run.Permanent(unfinished.Err())
		}
		if err := retry.Sleep(ctx, recopyPollInterval); err != nil {
			return err
		}
		if unfinished, err = j.runningMigrations(ctx, w); err != nil {
			return err
		}
	}
	return j.awaitRecopiesFor(ctx, w, max(time.Until(deadline), j.maxLag()))
}

// runningMigrations returns the open migrations that have yet to swap their tables. It returns a
// permanent error if one of them is postponed, paused or stuck.
func (j *Job) runningMigrations(ctx context.Context, w *run.Work) (claim.Conflicts, error) {
	open, err := j.openMigrations(ctx, w)
	if err != nil {
		return nil, err
	}
	unfinished := open.With(claim.Wait, claim.Refuse)
	if idle := unfinished.Idle(); len(idle) > 0 {
		return nil, run.Permanent(idle.Err())
	}
	for _, c := range unfinished {
		holder, _, err := j.Topo.Workflow(ctx, c.Holder.GetId())
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return nil, err
		}
		change, _, err := j.Topo.SchemaChange(ctx, c.Holder.GetId())
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return nil, err
		}
		isPaused := change.GetPaused() || holder.GetState() == workflowv1.State_STATE_PAUSED
		if isPaused || holder.GetState() == workflowv1.State_STATE_WAITING {
			return nil, run.Permanent(fmt.Errorf("%w; it continues only after `pelorus workflow resume %s`",
				claim.Conflicts{c}.Err(), holder.GetId()))
		}
	}
	return unfinished, nil
}

// endRevertWindows completes the migrations that can still be reverted. It fails if any migration
// is open afterward.
func (j *Job) endRevertWindows(ctx context.Context, w *run.Work) error {
	if w.Attempt() == 1 { // the fact is that of an earlier switch
		if err := w.Set(factEndedWindows, nil); err != nil {
			return err
		}
	}
	open, err := j.openMigrations(ctx, w)
	if err != nil || len(open) == 0 {
		return err
	}
	var ids []string
	for _, c := range open {
		ids = append(ids, c.Holder.GetId())
	}
	const maxListed = 5
	warning := "this switch ends the revert window of " + prose.List(ids, maxListed) + ", even if it is rolled back"
	w.Warn(warning)
	if err := w.Set(factEndedWindows, workflow.Text(warning)); err != nil {
		return err
	}
	for _, c := range open {
		w.Note(c.Holder.GetId(), "complete this workflow, which ends its revert window")
		if w.Dry() {
			continue
		}
		// After a failure, the check below reports the workflow.
		_ = bus.Call(ctx, j.Topo, &busv1.EndRevertWindow{Workflow: c.Holder.Id}, new(busv1.Done))
		w.Progress()
	}
	if open, err = j.openMigrations(ctx, w); err != nil || w.Dry() {
		return err
	}
	if len(open) > 0 {
		return open.Err()
	}
	// That has taken some seconds, in which a table may have been replaced.
	return j.whileStreaming(j.reduceLag)(ctx, w)
}

// readSettledDefinition is tabledef.ReadDefinition for a table that is about to be created on the
// targets. It waits while a swap of the table's parent moves their foreign key. Streams skip the
// statements that put the key back, so a target would keep a key to a helper table.
func readSettledDefinition(ctx context.Context, conn *client.Conn, database, table string) (string, error) {
	for began := time.Now(); time.Since(began) < swapWait; {
		text, err := tabledef.ReadDefinition(ctx, conn, database, table)
		if err != nil || !shadow.HasMovingKey(text) {
			return text, err
		}
		if err := retry.Sleep(ctx, 10*pollInterval); err != nil {
			return "", err
		}
	}
	return "", fmt.Errorf("read the definition of table %s: %w", table, shadow.ErrParentIsMoving)
}

// addChildrenOfRenamedColumns adds to p.tables the children whose foreign keys name other columns
// of such a table on the targets than on the sources. No statement suspends them when a swap
// renames the column, but a target cannot create the parent beside their old keys.
func (p *partChanges) addChildrenOfRenamedColumns(ctx context.Context, s *Sessions) error {
	isReplaced := func(c *tableChange) bool { return !c.joins }
	if !move.Reshards(p.part) || !slices.ContainsFunc(p.tables, isReplaced) {
		return nil
	}
	onSource, err := tabledef.Reader(ctx, s.Sources[0], p.part.GetSources()[0].GetDatabase()).ForeignKeys()
	if err != nil || len(onSource) == 0 {
		return err
	}
	onTarget, err := tabledef.Reader(ctx, s.Targets[0], p.part.GetTargets()[0].GetDatabase()).ForeignKeys()
	if err != nil {
		return err
	}
	isListed := func(table string) bool {
		return slices.ContainsFunc(p.tables, func(c *tableChange) bool { return c.spec.GetName() == table })
	}
	specs := tablesByName(p.part)
	for _, old := range onTarget {
		child := specs[old.ChildTable]
		if child == nil || isListed(old.ChildTable) || !isListed(old.ParentTable) {
			continue
		}
		for _, key := range onSource {
			if key.ChildTable == old.ChildTable && shadow.IsMovingKey(key) { // its final columns are unknown
				return fmt.Errorf("table %s: %w", key.ChildTable, shadow.ErrParentIsMoving)
			}
		}
		if slices.ContainsFunc(onSource, func(key catalog.Reference) bool {
			isSameKey := key.ChildTable == old.ChildTable && key.Name == old.Name
			return isSameKey && !slices.Equal(key.ParentColumns, old.ParentColumns)
		}) {
			p.tables = append(p.tables, &tableChange{
				spec: proto.CloneOf(child), reason: "a column of its parent " + old.ParentTable + " was renamed",
			})
		}
	}
	return nil
}
