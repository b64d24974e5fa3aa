package ddljournal

import (
	"cmp"
	"context"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// FinishEvent must follow a CREATE, ALTER or DROP EVENT that has succeeded. Such a statement takes
// no claims, so this makes up for the checks that other DDL may miss. The error is a warning for
// the client. See docs/design/scheduled-events.md.
func (r *Runner) FinishEvent(ctx context.Context, c Client, st *Statement) error {
	x := newExecution(r, c, st)
	schema, err := c.Schema(ctx, nil, nil)
	if err != nil {
		return err
	}
	db := schema.VSchema.Database(x.database)
	if db == nil {
		return nil
	}
	hasBody := ddl.DefinesEventBody(x.ddl)
	replacesBody := hasBody && (x.ddl.Verb == "ALTER" || x.ddl.OrReplace)
	if replacesBody || x.ddl.Verb == "DROP" {
		err = withConn(ctx, c, AsSystem, Session{}, db.Name, shardOf(db, db.Home), func(conn *Conn) error {
			return eventqueue.NoteOrphans(ctx, conn.Conn)
		})
	}
	if hasBody && constraint.EventsMayNeedGateway(schema.VSchema, db) {
		err = cmp.Or(x.recheckEvent(ctx, db), err)
	}
	if err != nil {
		return errcode.Refused("cannot make sure that event %s sees all shards: %v; run `pelorus doctor`",
			x.ddl.Name.Name.Name, err)
	}
	return nil
}

// recheckEvent hands the statement's event to the gateways if concurrent DDL may have overlooked
// it. That DDL either still has its claims, or has changed the catalog by now.
func (x *execution) recheckEvent(ctx context.Context, db *vschema.Database) error {
	if _, isInert := ddl.WithOriginalEvent(x.SQL, x.Mode); isInert {
		return nil
	}
	// Without etcd, no other statement can use the journal.
	open, _ := x.conflicts(ctx, claim.CopiesSchema.On(claim.Path{Keyspace: db.Keyspace, Database: db.Name}))
	schema, err := x.client.Schema(ctx, []string{db.Name}, []string{})
	if err != nil {
		return err
	}
	current := schema.Catalog.Database(db.Name)
	draft := ddl.NewDraft(catalog.Merge(db.Name, &catalog.Shard{Properties: current.Properties}), x.Mode)
	draft.Apply(x.SQL, x.ddl)
	for _, event := range draft.Routines {
		if f := schema.EventFault(db.Name, event); len(open) == 0 && (f == nil || f.Deferred) {
			continue
		}
		if _, err := program.OfRoutine(current, event); err != nil {
			return err
		}
		name := cmp.Or(x.ddl.Stored.RenameTo.Name.Name, event.Name)
		x.handOver = &migrationv1.Spec{Keyspace: &db.Name, InertEvents: []string{name}}
		return x.handEventsOver(ctx)
	}
	return nil
}
