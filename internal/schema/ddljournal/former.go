package ddljournal

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// This file runs the moves that precede or follow a statement; see placement.Step.

// takeDetour unshards the table of an ALTER TABLE that would leave rows on the wrong shards, and
// then returns ErrRestart. It returns nil if the statement needs no detour or can take none. The
// journal's own check then reports any refusal.
func (x *execution) takeDetour(ctx context.Context, d *decision) error {
	// A cutover would wait for the session's own locks.
	if d.Detour == nil || x.HoldsLocks || !errcode.Has(d.CheckOnceInert(x.query(ctx)), errcode.PlacementChange) {
		return nil
	}
	if x.Progress.detour != nil { // this process has yet to learn that the table is unsharded
		return errStale
	}
	if !x.hasControlNode(ctx) {
		return nil
	}
	if err := placement.CheckNotMoving(d.before, x.statement()); err != nil {
		return err
	}
	if err := x.awaitDatabase(ctx, d); err != nil {
		return err
	}
	// The move outlasts a client that leaves, so the vschema must have the placement first.
	if err := x.storeFormer(ctx, d.Detour.Former.Table, &d.Detour.Former); err != nil {
		return err
	}
	if err := x.runStep(ctx, d, d.Detour.Out); err != nil {
		return err
	}
	x.Progress.detour = d
	x.Progress.began = time.Now() // the move was no wait for a lock
	return ErrRestart
}

// storeFormer calls SetFormer on the stored vschema of the statement's database. That changes no
// route, so it needs no fence.
func (x *execution) storeFormer(ctx context.Context, table string, f *vschema.FormerDoc) error {
	ctx, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 4)
	defer cancel()
	stored, err := x.runner.Topo.ResolveDatabase(ctx, x.database)
	if err != nil {
		return x.withoutEtcd(err)
	}
	doc, err := vschema.Parse(stored.VSchema)
	if err != nil {
		return errcode.Wrap(errcode.InvalidVSchema, err, x.database)
	}
	doc.SetFormer(table, f)
	change, _, err := stored.Change(topo.DatabaseEdit{VSchema: new(doc.Encode())})
	if err != nil {
		return err
	}
	switch err := x.runner.Topo.Commit(ctx, change); {
	case errors.Is(err, topo.ErrConflict):
		return errStale
	case err != nil:
		return x.withoutEtcd(err)
	}
	return nil
}

func (x *execution) runStep(ctx context.Context, d *decision, step placement.Step) error {
	if x.HoldsLocks { // the cutover would wait for the session itself
		return errors.New("the session holds table locks")
	}
	if err := x.awaitClaims(ctx, claim.RunsDDL.On(d.pathOf(step.Database))); err != nil {
		return err
	}
	return x.migrate(ctx, d, &migrationv1.Spec{Keyspace: &step.Database, Sql: new(step.SQL())}, step.Table)
}

// runFollowups returns a warning for each step that fails. The statement has its outcome already,
// so no step may fail or restart it.
func (x *execution) runFollowups(ctx context.Context, d *decision, steps ...placement.Step) (warnings []error) {
	for _, step := range steps {
		x.Progress.began = time.Now()
		err := ErrRestart
		for i := 0; i < maxRestarts && (errors.Is(err, ErrRestart) || errors.Is(err, errStale)); i++ {
			err = x.runStep(ctx, d, step)
		}
		if err != nil {
			x.runner.Log.Warn("a table has not kept its placement", "database", step.Database, "table", step.Table,
				"error", err)
			warnings = append(warnings, step.Warning(rowdata.Strip(err.Error())))
		}
	}
	return warnings
}

// undoDetour shards the table again after its statement has failed. The client gets the statement's
// error, so only the log and pelorus doctor report a table that stays unsharded.
func (x *execution) undoDetour(ctx context.Context, failure error) {
	d := x.Progress.detour
	mayTakeEffect := errors.Is(failure, ErrRestart) || errcode.Has(failure, errcode.DDLOutcomeUnknown)
	if d != nil && !mayTakeEffect {
		x.runFollowups(ctx, d, d.Detour.Back)
	}
}
