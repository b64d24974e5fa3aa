package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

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

// factBegin, followed by the name of a source, is its position before the first table was created.
const factBegin = "begin "

// recordFirstPositions records where the streams start, if they must see the DDL of the time in
// which the tables are created. That takes minutes for thousands of tables, and a client can add an
// index or a migration swap a table at any moment.
func (j *Job) recordFirstPositions(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	startsEarly := move.Reshards(m) || move.FillsLoggedTables(m) || len(m.GetDatabases()) > 0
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
func (j *Job) createFurtherDatabases(ctx context.Context, w *run.Work, large deferrals) error {
	m, revision, err := j.Movement(ctx)
	if len(m.GetDatabases()) == 0 || err != nil || w.Dry() {
		return err
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	parts := move.Parts(m)[1:]
	if err := j.syncDatabases(ctx, m, revision, parts); err != nil {
		return err
	}
	before := proto.CloneOf(m)
	create := func(i int) error { return j.createPart(ctx, m, parts[i], large) }
	if err := cmp.Or(ForEachPart(ctx, parts, create)...); err != nil {
		return err
	}
	if !proto.Equal(m, before) {
		_, err = j.Topo.PutMovement(ctx, m, revision, w.Fence()...)
	}
	return err
}

// createPart creates the missing tables of a further database on its targets. It leaves those that
// a client has just dropped to the adapter, by marking them as preparing.
func (j *Job) createPart(ctx context.Context, m, part *reshardv1.Movement, large deferrals) error {
	createErr := j.createTablesOf(ctx, part, large)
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
func (j *Job) createTablesOf(ctx context.Context, part *reshardv1.Movement, large deferrals) error {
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
			definitions[t.GetName()] = large.apply(move.TableID(part, t.GetName()), text)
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
