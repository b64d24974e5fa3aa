package gateway

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// vschemaCheckTimeout limits the time that ALTER VSCHEMA spends on reading schemas and rows.
const vschemaCheckTimeout = 30 * time.Second

// compileWith compiles the vschemas with another document for one database.
func (g *gateway) compileWith(database, text string) *vschema.Cluster {
	inputs := maps.Clone(g.targets.VSchemas())
	inputs[database] = inputs[database].WithJSON(text)
	c, _ := g.targets.Current().VSchema.Recompile(inputs, "", 0) // the caller has reported the problems
	return c
}

// checkVSchemaChange refuses a vschema that would break a constraint or hide rows. It returns a
// value for gatewayfence.CheckedVSchema.Check.
func (g *gateway) checkVSchemaChange(
	ctx context.Context, database string, before, after *vschema.Cluster,
) (checkRows func(context.Context) error, _ error) {
	ctx, cancel := context.WithTimeout(ctx, vschemaCheckTimeout)
	defer cancel()
	if !constraint.Applies(before.Database(database)) && !constraint.Applies(after.Database(database)) {
		return nil, nil
	}
	movements, err := g.topo.Movements(ctx)
	if err == nil {
		err = move.CheckVSchemaChange(movements, before.Database(database), after.Database(database))
	}
	if err != nil {
		return nil, err
	}
	if err := g.schemas.Load(ctx, database, true); err != nil {
		return nil, errcode.Wrap(errcode.SchemaUnavailable, err, database)
	}
	g.schemas.Check(ctx, database, shardschema.Changes{})
	for _, name := range linkedDatabases(after, database) {
		_ = g.schemas.Load(ctx, name, false) // the check covers the databases that the catalog has
	}
	snap := g.targets.Current()
	schema := constraint.Schema{VSchema: before, Catalog: snap.Catalog}
	readsRows := false
	check := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, vschemaCheckTimeout)
		defer cancel()
		return schema.CheckVSchema(after, func(database, sql string) (_ map[string][]string, err error) {
			readsRows = true
			db, out := g.targets.Current().Databases[database], map[string][]string{}
			for i := 0; db != nil && err == nil && i < len(db.Shards); i++ {
				out[db.Shards[i].Name], err = readColumn(ctx, db.Shards[i], sql)
			}
			return out, err
		})
	}
	if err := check(ctx); err != nil {
		return nil, err
	}
	if readsRows {
		checkRows = check
	}
	next := constraint.Schema{VSchema: after, Catalog: snap.Catalog}
	return checkRows, checkEvents(ctx, snap, schema, next, database)
}

// checkEvents refuses a vschema under which gateways would have to take over an event. Only a
// control node can hand it to them.
func checkEvents(ctx context.Context, snap *discovery.Snapshot, before, after constraint.Schema, name string) error {
	db := before.VSchema.Database(name)
	if db == nil || len(db.Shards) == 0 || before.Catalog.Database(name) == nil {
		return nil
	}
	events, err := readEvents(ctx, snap, name, cmp.Or(ddldriver.HomeOfEvents(db), db.Shards[0].Name))
	if err != nil {
		return err
	}
	affected, err := before.EventsToHandOver(after, name, events)
	if len(affected) > 0 {
		return errcode.New(errcode.Unsupported, "ALTER VSCHEMA on a table of event "+affected[0],
			"use ALTER TABLE ... SHARD BY, or pelorus vschema apply")
	}
	return err
}

func readEvents(ctx context.Context, snap *discovery.Snapshot, database, shard string) ([]*catalog.Routine, error) {
	db := snap.Databases[database]
	if db == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	at := slices.IndexFunc(db.Shards, func(sh *discovery.Shard) bool { return sh.Name == shard })
	if at < 0 { // a reshard has just ended
		return nil, errcode.New(errcode.VSchemaChanged, database)
	}
	reader := infoschema.Reader{DBName: snap.Catalog.Database(database).DBName}
	// A server shows events only to an account with the EVENT privilege, as the gateway's own has.
	reader.Query = func(sql string, row func([]string)) error { return readRows(ctx, db.Shards[at], nil, sql, row) }
	return reader.Events()
}

// linkedDatabases returns the other databases that have lookup tables or copies of a database's
// tables, or whose tables have theirs in it.
func linkedDatabases(c *vschema.Cluster, database string) []string {
	names := map[string]bool{}
	for _, db := range c.Databases() {
		for _, t := range db.Tables() {
			for _, linked := range plan.Linked(t) {
				if db.Name == database || linked.Database.Name == database {
					names[db.Name] = true
					names[linked.Database.Name] = true
				}
			}
		}
	}
	delete(names, database)
	return slices.Sorted(maps.Keys(names))
}

func readColumn(ctx context.Context, sh *discovery.Shard, sql string) (values []string, _ error) {
	identity := backend.SharedIdentity(sh.Keyspace.Name)
	err := readRows(ctx, sh, identity, sql, func(fields []string) { values = append(values, fields[0]) })
	return values, err
}

// readRows runs a query on a primary. A nil identity selects the gateway's own account.
func readRows(ctx context.Context, sh *discovery.Shard, identity *pool.Identity, sql string, row func([]string)) error {
	if sh.Primary == nil {
		return errcode.New(errcode.NoPrimary, sh.Keyspace.Name+"/"+sh.Name)
	}
	conn, err := sh.Primary.Pool.Acquire(ctx, pool.Request{
		Use: pool.Held, Identity: identity, Database: sh.Database.OnServers(),
		Settings: &pool.Settings{SQL: "SET NAMES utf8mb4", Key: "row check"},
	})
	if busy := backend.BusyError(sh.Primary, err); busy != nil {
		return busy
	}
	if err != nil {
		return errcode.Wrap(errcode.ServerUnreachable, err, sh.Primary.Addr)
	}
	defer conn.Discard() // a view may have changed its state
	_, rows, err := conn.QueryAll(ctx, sql)
	for _, values := range rows {
		fields := make([]string, len(values))
		for i, v := range values {
			fields[i] = v.String()
		}
		row(fields)
	}
	return err
}
