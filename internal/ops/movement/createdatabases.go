package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// factBegin, followed by the name of a source, is its position before the first table was
	// created.
	factBegin = "begin "
	// minDeferredRows is the estimated size from which a table of a further database gets its
	// indexes after the copy. For a small table, the second DDL statement would cost more than it
	// saves.
	minDeferredRows = 10_000
)

// recordFirstPositions records where the streams of a reshard, or of a movement with further
// databases, start. They must see the DDL of the time in which the tables are created. That takes
// minutes for thousands of tables, and during a reshard a migration can swap a table at any moment.
func (j *Job) recordFirstPositions(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	startsEarly := move.Reshards(m) || len(m.GetDatabases()) > 0
	if !startsEarly || w.Dry() {
		return nil
	}
	positions, err := j.readPositions(ctx, w, m)
	if err != nil {
		return err
	}
	facts := w.Facts()
	for i, e := range m.GetSources() {
		// An earlier attempt may have created tables since its position.
		if _, known := facts.Text(factBegin + e.GetShard()); !known {
			err = errors.Join(err, w.Set(factBegin+e.GetShard(), workflow.Text(positions[i].String())))
		}
	}
	return errors.Join(err, w.Save(ctx))
}

// createFurtherDatabases creates the further databases and their tables on the targets.
func (j *Job) createFurtherDatabases(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if len(m.GetDatabases()) == 0 || err != nil || w.Dry() {
		return err
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	// The indexes are recorded first, because a table without them would look complete.
	if !j.EarlyIndexes {
		if err := j.deferLargeIndexes(ctx, w, m); err != nil {
			return err
		}
	}
	m, revision, err := j.Movement(ctx)
	if err != nil {
		return err
	}
	parts := move.Parts(m)[1:]
	if err := j.syncDatabases(ctx, m, revision, parts); err != nil {
		return err
	}
	before := proto.CloneOf(m)
	create := func(i int) error { return j.createPart(ctx, m, parts[i]) }
	if err := cmp.Or(ForEachPart(ctx, parts, create)...); err != nil {
		return err
	}
	if !proto.Equal(m, before) {
		_, err = j.Topo.PutMovement(ctx, m, revision, w.Fence()...)
	}
	return err
}

// deferLargeIndexes stores the MovedTable.keys of the large tables of further databases. It keeps
// those of an earlier attempt.
func (j *Job) deferLargeIndexes(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	parts := move.Parts(m)[1:]
	var mu sync.Mutex
	keys := map[string]string{}
	if err := cmp.Or(ForEachPart(ctx, parts, func(i int) error {
		source := parts[i].GetSources()[0]
		return j.OnPrimary(ctx, source, func(_ *shards.Primary, conn *client.Conn) error {
			rows, err := tabledef.EstimateRows(ctx, conn, source.GetDatabase())
			if err != nil {
				return err
			}
			for _, name := range TableNames(parts[i]) {
				if rows[name] < minDeferredRows {
					continue
				}
				// A table that has just been dropped keeps its indexes.
				text, err := tabledef.ReadDefinition(ctx, conn, source.GetDatabase(), name)
				if err != nil && !IsRejected(err) {
					return err
				}
				mu.Lock()
				keys[move.TableID(parts[i], name)] = tabledef.DeferredIndexes(text)
				mu.Unlock()
			}
			return nil
		})
	})...); err != nil {
		return err
	}
	return j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (changed bool, _ error) {
		remaining := maxRecordedIndexBytes
		for id, t := range move.AllTables(m) {
			if text := keys[id]; t.GetKeys() == "" && text != "" && len(text) <= remaining {
				t.Keys = &text
				changed = true
			}
			remaining -= len(t.GetKeys())
		}
		return changed, nil
	}, w.Fence()...)
}

// createPart creates the missing tables of a further database on its targets. It leaves those that
// a client has just dropped to the adapter, by marking them as preparing.
func (j *Job) createPart(ctx context.Context, m, part *reshardv1.Movement) error {
	createErr := j.createTablesOf(ctx, part)
	if !IsRejected(createErr) {
		return createErr
	}
	// A database that was created again can have another home, and so no grants on these targets.
	wanted, err := j.FurtherDatabases(ctx, m)
	if err != nil || !slices.Contains(leavingDatabases(m, wanted), move.SourceDatabase(part)) {
		return cmp.Or(err, createErr)
	}
	for _, t := range part.GetTables() {
		t.Recopy = &reshardv1.Recopy{Reason: new("its database was dropped"), Preparing: new(true)}
	}
	return nil
}

// createTablesOf is createPart for a database that still exists.
func (j *Job) createTablesOf(ctx context.Context, part *reshardv1.Movement) error {
	if len(part.GetTables()) == 0 {
		return nil
	}
	source := part.GetSources()[0]
	definitions := map[string]string{}
	if err := j.OnPrimary(ctx, source, func(_ *shards.Primary, conn *client.Conn) error {
		for _, t := range part.GetTables() {
			text, err := readSettledDefinition(ctx, conn, source.GetDatabase(), t.GetName())
			if IsRejected(err) {
				t.Recopy = &reshardv1.Recopy{Reason: new("it could not be read on the source"), Preparing: new(true)}
				continue
			}
			if err != nil {
				return err
			}
			// The target may have other default collations than the source.
			text = tabledef.WithExplicitCollations(text)
			if t.GetKeys() != "" {
				text = tabledef.StripDeferredIndexes(text)
			}
			definitions[t.GetName()] = text
		}
		return nil
	}); err != nil || len(definitions) == 0 {
		return err
	}
	return cmp.Or(shards.ForEach(ctx, len(part.GetTargets()), func(at int) error {
		e := part.GetTargets()[at]
		return j.OnPrimary(ctx, e, func(p *shards.Primary, conn *client.Conn) error {
			if err := prepareForDDL(ctx, conn, e.GetDatabase()); err != nil {
				return fmt.Errorf("%s: %w", p.Path(), err)
			}
			for _, name := range sortedNames(definitions) {
				shards.ReportProgress(ctx)
				if err := createPlaceholders(ctx, conn, definitions[name]); err != nil {
					return fmt.Errorf("%s: %w", p.Path(), err)
				}
				// Only an earlier attempt can have created the table.
				if _, err := conn.Exec(ctx, definitions[name]); err != nil && !errno.Is(err, errno.TableExists) {
					return fmt.Errorf("create table %s on %s: %w", name, p.Path(), err)
				}
			}
			return preflight.CheckTarget(ctx, conn, e.GetDatabase(), sortedNames(definitions))
		})
	})...)
}
