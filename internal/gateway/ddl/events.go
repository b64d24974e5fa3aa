package ddl

import (
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// inertEvent returns q with an inert body if it defines an event that gateways must run, and
// otherwise nil. See docs/design/scheduled-events.md.
func (r *Runner) inertEvent(q Statement) ([]byte, error) {
	x := sqlddl.Of(q.Tree)
	if x == nil || x.Object != catalog.Event || x.Verb == "DROP" {
		return nil, nil
	}
	// The source of an import has all rows, and a selected shard gets every statement as it is.
	db := r.checkedDatabase(q)
	if db == nil || r.changedOnSource(q) != nil {
		return nil, nil
	}
	vschemas := q.Snapshot.VSchema
	if err := ddldriver.CheckEventRename(vschemas, x, r.back.Route.Scope.Database); err != nil {
		return nil, err
	}
	if !constraint.EventsMayNeedGateway(vschemas, db) {
		return nil, nil
	}
	if err := r.meta.LoadDatabase(db.Name, true); err != nil {
		return nil, err
	}
	// Nothing checks the event again when the announcement of an earlier change arrives.
	if sqlddl.DefinesEventBody(x) {
		if err := r.meta.Schemas.Reload(r.back.WaitContext(), db.Name); err != nil {
			return nil, errcode.Wrap(errcode.SchemaUnavailable, errors.New(err.Error()), db.Name)
		}
	}
	schema := r.session.Env(r.meta.Targets.Current()).Schema()
	if schema.Catalog.Database(db.Name) == nil || schema.VSchema.Database(db.Name) == nil {
		return nil, errcode.New(errcode.SchemaUnavailable, db.Name)
	}
	return ddldriver.InertEvent(schema, ddldriver.Event{SQL: q.SQL, Tree: x, Database: db.Name, ID: eventqueue.NewID()})
}

// finishEvent runs ddljournal.Runner.FinishEvent for q.
func (r *Runner) finishEvent(q Statement) {
	if r.cfg.Journal == nil || r.meta.Schemas == nil {
		return
	}
	r.back.LeaveFence()                // the fence of the concurrent DDL would wait for this statement
	r.stmt.journal.hasRestarted = true // so the catalog is read in spite of any rate limit
	err := r.cfg.Journal.FinishEvent(r.ctx, journalClient{r, q}, &ddljournal.Statement{
		SQL: q.SQL, Tree: q.Tree, Mode: r.back.Mode, Database: r.databaseOfDDL(sqlddl.Of(q.Tree)),
		Interrupt: r.back.WaitContext(), Progress: new(ddljournal.Progress),
	})
	if err != nil {
		r.addConditions("Warning", err)
	}
}
