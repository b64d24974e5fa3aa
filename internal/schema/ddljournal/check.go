package ddljournal

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// check refuses a statement that would break a constraint, an event or a move, or hide rows.
func (d *decision) check(ctx context.Context) error {
	x := d.x
	if err := placement.CheckNotMoving(d.before, x.statement()); err != nil {
		return err
	}
	if err := d.CheckOnceInert(x.query(ctx)); err != nil {
		return err
	}
	// As on a server, DROP may leave an event without its table. No event depends on another.
	defines := slices.Contains([]string{"CREATE", "ALTER", "RENAME"}, x.ddl.Verb)
	if !defines || x.ddl.Object == catalog.Event {
		return nil
	}
	for _, database := range d.databasesWithAffectedEvents() {
		if err := d.checkEvents(ctx, database); err != nil {
			return err
		}
	}
	return d.checkNeighbors(ctx)
}

// checkNeighbors is like checkEvents for the other databases, when a spread one gets its first
// object. Until then servers run their dynamic SQL, which on MariaDB can define an event.
func (d *decision) checkNeighbors(ctx context.Context) error {
	x, known := d.x, d.before.Catalog.Database(d.x.database)
	isEmpty := known != nil && len(known.Tables())+len(known.Routines()) == 0
	if !isEmpty || !d.db.Sharded || !d.before.Mode.MariaDB {
		return nil
	}
	const query = "SELECT DISTINCT EVENT_SCHEMA FROM information_schema.EVENTS WHERE EVENT_SCHEMA <> DATABASE()"
	var neighbors []string
	for _, shard := range d.db.Shards {
		err := withConn(ctx, x.client, AsSystem, Session{}, x.database, shard.Name, func(c *Conn) error {
			return c.EachRow(ctx, query, func(f []string) { neighbors = append(neighbors, f[0]) })
		})
		if err != nil {
			return err
		}
	}
	for _, name := range neighbors {
		db := d.before.VSchema.Database(name)
		if db == nil || db.Keyspace != d.db.Keyspace {
			continue
		}
		if err := d.checkStrandedEvents(ctx, db); err != nil {
			return err
		}
	}
	return nil
}

// checkStrandedEvents is like checkEvents for those that gateways should be running already.
func (d *decision) checkStrandedEvents(ctx context.Context, db *vschema.Database) error {
	events, err := d.readEvents(ctx, db.Name, shardOf(db, db.Home))
	if err != nil || len(events) == 0 {
		return err
	}
	schema, err := d.x.client.Schema(ctx, []string{db.Name}, []string{})
	if err != nil {
		return err
	}
	var names []string
	for _, event := range events {
		// The event of one tenant must not block the DDL of another.
		if isStranded, _ := schema.GatewaysRunEvent(db.Name, event); isStranded {
			names = append(names, event.Name)
		}
	}
	if names == nil {
		return nil
	}
	d.x.handOver = &migrationv1.Spec{Keyspace: &db.Name, InertEvents: names}
	return errStale
}

// databasesWithAffectedEvents returns the databases whose events may need gateways because of the
// statement.
func (d *decision) databasesWithAffectedEvents() (names []string) {
	x, after := d.x, d.After.VSchema
	for _, database := range x.databases {
		isTarget := func(o ddl.Object) bool { return o.IsTarget && o.Database == database }
		db := after.Database(database)
		// A new remote key also concerns the database of its other table.
		mayGetRemoteKey := db != nil && db.HasForeignKeys && len(d.Documents) > 0
		if mayGetRemoteKey || constraint.Applies(db) && slices.ContainsFunc(x.objects, isTarget) {
			names = append(names, database)
		}
	}
	// In any other database, only other code can lead an event out of it. RENAME can put a view, or
	// a table with triggers, under a name that the event uses.
	changesCode := x.ddl.Stored != nil || MayRename(x.Tree)
	if changesCode && !slices.Contains(names, x.database) && constraint.HasDistantNeighbor(after, d.db) {
		names = append(names, x.database)
	}
	return names
}

// checkEvents returns errStale if gateways must first take over some events of a database. It notes
// those for handEventsOver.
func (d *decision) checkEvents(ctx context.Context, database string) error {
	x, before, after := d.x, d.before, d.After
	db := before.VSchema.Database(database)
	events, err := d.readEvents(ctx, database, shardOf(db, db.Home))
	if err != nil || len(events) == 0 {
		return err
	}
	// The plan for a plain database has neither loaded its catalog nor predicted the next.
	if len(placement.Databases(before.VSchema, x.statement())) == 0 {
		if before, err = x.client.Schema(ctx, []string{database}, []string{}); err != nil {
			return err
		}
		draft := ddl.NewDraft(before.Catalog.Database(database), before.Mode)
		draft.Apply(x.SQL, x.ddl)
		after = before
		after.Catalog = catalog.New(0, append(before.Catalog.Databases(), catalog.Merge(database, &draft.Shard))...)
	}
	names, err := before.EventsToHandOver(after, database, events)
	if err != nil || len(names) == 0 {
		return err
	}
	x.handOver = &migrationv1.Spec{Keyspace: &database, InertEvents: names}
	return errStale
}

// handEventsOver has a control node make the events inert that checkEvents has noted. Only its
// agents can alter an event and keep any definer.
func (x *execution) handEventsOver(ctx context.Context) error {
	if !x.hasControlNode(ctx) {
		return errcode.New(errcode.Unsupported, "a change after which gateways run an event without a control node",
			"start one, or drop the event and create it again afterward")
	}
	waiting, cancel := x.interruptible(ctx)
	defer cancel()
	err := x.client.Migrate(waiting, x.handOver, "")
	isNeighbor := !slices.Contains(x.databases, x.handOver.GetKeyspace())
	if err == nil || !isNeighbor || waiting.Err() != nil {
		return err
	}
	// The cause names the database and the events of another tenant.
	x.runner.Log.Warn("events_not_handed_over", "database", x.handOver.GetKeyspace(), "error", err)
	return errcode.Refused("cannot create the first object of database %s, because gateways could not take over the "+
		"events of another database on its servers; see events_not_handed_over in the gateway's log", x.database)
}

// hasEventsBeside reports whether the one server of a database has events in other databases.
func (x *execution) hasEventsBeside(ctx context.Context, db *vschema.Database) (isFound bool, _ error) {
	const query = "SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA <> DATABASE() LIMIT 1"
	err := withConn(ctx, x.client, AsSystem, Session{}, db.Name, shardOf(db, db.Home), func(c *Conn) error {
		_, rows, err := c.QueryAll(ctx, query)
		isFound = len(rows) > 0
		return err
	})
	return isFound, err
}

// readEvents does not use the author's account, from which a server may hide the events. It
// waits for the executions that have no event any more.
func (d *decision) readEvents(ctx context.Context, database, shard string) (events []*catalog.Routine, _ error) {
	err := withConn(ctx, d.x.client, AsSystem, Session{}, database, shard, func(c *Conn) (err error) {
		var reader infoschema.Reader
		if known := d.before.Catalog.Database(database); known != nil {
			reader.DBName = known.DBName
		} else if err := c.EachRow(ctx, "SELECT DATABASE()", func(f []string) { reader.DBName = f[0] }); err != nil {
			return err
		}
		reader.Query = func(sql string, row func([]string)) error {
			_, rows, err := c.QueryAll(ctx, sql)
			for _, values := range rows {
				fields := make([]string, len(values))
				for i, v := range values {
					fields[i] = v.String()
				}
				row(fields)
			}
			return err
		}
		if events, err = reader.Events(); err != nil {
			return err
		}
		return eventqueue.AwaitOrphans(ctx, reader.Query, reader.DBName)
	})
	return events, err
}
