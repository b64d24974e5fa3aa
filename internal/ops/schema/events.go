package schema

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file hands scheduled events over to the gateways. See docs/design/scheduled-events.md.

// homePrimary returns the primary that has the events of db.
func (c Client) homePrimary(ctx context.Context, db *vschema.Database) (shards.Primary, error) {
	if len(db.Shards) == 0 {
		return shards.Primary{}, errcode.Refused("database %s has no serving shards", db.Name)
	}
	home := cmp.Or(ddldriver.HomeOfEvents(db), db.Shards[0].Name)
	primaries, err := shards.Primaries(ctx, c.Topo, db.Name, []string{home})
	if err != nil {
		return shards.Primary{}, err
	}
	return primaries[0], nil
}

// MakeEventsInert lets gateways run the named events of db from now on. It returns when the server
// has finished their earlier executions.
func (c Client) MakeEventsInert(ctx context.Context, db *vschema.Database, names []string) error {
	const timeout = 2 * time.Minute
	if len(names) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	record, err := c.Topo.Database(ctx, db.Name)
	if err != nil {
		return err
	}
	home, err := c.homePrimary(ctx, db)
	if err != nil {
		return err
	}
	if err := c.checkEventsRegistered(ctx, home.Tablet, record, names); err != nil {
		return err
	}
	request := &tabletv1.ApplyObjectsRequest{Database: &record.DBName, InertEvents: names}
	if _, err := c.Agents.Agent(home.Tablet).ApplyObjects(ctx, connect.NewRequest(request)); err != nil {
		return fmt.Errorf("hand the events of database %s to the gateways: %w", db.Name, err)
	}
	return nil
}

// HandEventsOver makes those events of a database inert that its home could no longer run after a
// change. It reads the events afresh, and also the catalog if before lacks the database.
func (c Client) HandEventsOver(ctx context.Context, before, after constraint.Schema, database string) error {
	db := before.VSchema.Database(database)
	if db == nil || !constraint.EventsMayNeedGateway(after.VSchema, after.VSchema.Database(database)) {
		return nil
	}
	record, err := c.Topo.Database(ctx, database)
	if err != nil {
		return err
	}
	home, err := c.homePrimary(ctx, db)
	if err != nil {
		return err
	}
	reader := infoschema.Reader{DBName: record.DBName, Paged: true}
	reader.Query = func(sql string, row func([]string)) error { return c.QueryPages(ctx, home, sql, row) }
	events, err := reader.Events()
	if err == nil {
		err = eventqueue.AwaitOrphans(ctx, reader.Query, record.DBName)
	}
	if err != nil || len(events) == 0 {
		return err
	}
	if before.Catalog.Database(database) == nil {
		current, err := c.ReadCatalog(ctx, database, home.Shard)
		if err != nil {
			return err
		}
		before, after = schemaOf(before.VSchema, current), schemaOf(after.VSchema, current)
	}
	names, err := before.EventsToHandOver(after, database, events)
	if err != nil {
		return err
	}
	// An event can have been created while an earlier step of the same change was under way.
	for _, event := range events {
		if isStranded, _ := before.GatewaysRunEvent(database, event); isStranded {
			names = append(names, event.Name)
		}
	}
	return c.MakeEventsInert(ctx, db, names)
}

// HandNeighborsOver is HandEventsOver for the other databases of a keyspace in which a database is
// about to be spread. Their dynamic SQL would see only one shard of it.
func (c Client) HandNeighborsOver(ctx context.Context, before, after *vschema.Cluster, database string) error {
	db := after.Database(database)
	wasSpread := before.Database(database) != nil && before.Database(database).Sharded
	if db == nil || !db.Sharded || wasSpread {
		return nil
	}
	// A database that is beside a spread one already has no such events on its server.
	neighbors := constraint.SpreadDatabases(before, db.Keyspace)
	switch len(neighbors) {
	case 0:
		neighbors = before.Databases()
	case 1:
	default:
		return nil
	}
	for _, other := range neighbors {
		if other.Keyspace != db.Keyspace || other.Name == database {
			continue
		}
		err := c.HandEventsOver(ctx, constraint.Schema{VSchema: before}, constraint.Schema{VSchema: after}, other.Name)
		if err != nil {
			// The cause can name an object of another tenant.
			c.Log.Warn("events_not_handed_over", "database", other.Name, "error", err)
			return errcode.Refused("cannot spread database %s, because gateways could not take over the events of "+
				"another database on its servers; see events_not_handed_over in the control node's log", database)
		}
	}
	return nil
}

// PrepareForKeyspace hands over the events that could use a new keyspace. Only a cluster with one
// keyspace has such events on its servers, so it does nothing in any other.
func (c Client) PrepareForKeyspace(ctx context.Context, name string) error {
	keyspaces, err := c.Topo.Keyspaces(ctx)
	if err != nil || len(keyspaces) != 1 || keyspaces[0] == name {
		return err
	}
	shardRecords, err := c.Topo.Shards(ctx, keyspaces[0])
	hasHadPrimary := func(s *topov1.Shard) bool { return s.GetServing() && s.GetTerm() > 0 }
	if err != nil || !slices.ContainsFunc(shardRecords, hasHadPrimary) {
		return err
	}
	inputs, err := c.Topo.VSchemaInputs(ctx)
	if err != nil {
		return err
	}
	// EventFault ignores routing rules.
	before, _ := vschema.NewCluster(inputs, "", 0)
	inputs[name] = vschema.Input{}
	after, _ := vschema.NewCluster(inputs, "", 0)
	for _, db := range before.Databases() {
		err := c.HandEventsOver(ctx, constraint.Schema{VSchema: before}, constraint.Schema{VSchema: after}, db.Name)
		if err != nil {
			return fmt.Errorf("before a second keyspace exists, gateways must take over the events of database %s "+
				"that may use it: %w", db.Name, err)
		}
	}
	return nil
}

// handEventsOverFor hands over all events that a new vschema of a database affects. before has the
// catalogs of the related databases, such as the sources of its reference tables.
func (c Client) handEventsOverFor(
	ctx context.Context, before constraint.Schema, next *vschema.Cluster, database string,
) error {
	after := before
	after.VSchema = next
	for _, related := range before.Catalog.Databases() {
		if err := c.HandEventsOver(ctx, before, after, related.Name); err != nil {
			return err
		}
	}
	return c.HandNeighborsOver(ctx, before.VSchema, next, database)
}

// makeEventInert gives the running statement an inert body if it defines an event that gateways
// must run.
func (s *script) makeEventInert(ctx context.Context) error {
	sql, tree := s.parse(s.batch.statements[s.next])
	x := ddl.Of(tree)
	if x == nil || x.Object != catalog.Event || x.Verb == "DROP" {
		return nil
	}
	schema, err := s.Schema(ctx, nil, nil)
	if err == nil {
		err = ddldriver.CheckEventRename(schema.VSchema, x, s.db.Name)
	}
	if err != nil || !constraint.EventsMayNeedGateway(schema.VSchema, schema.VSchema.Database(s.db.Name)) {
		return err
	}
	if schema, err = s.Schema(ctx, []string{s.db.Name}, nil); err != nil {
		return err
	}
	// A repeated call must send the agent the same text.
	digest := sha256.Sum256([]byte(s.c.App.Secret() + s.namePrefix() + strconv.Itoa(s.next)))
	event := ddldriver.Event{SQL: sql, Tree: x, Database: s.db.Name, ID: catalog.EventID(digest[:])}
	inert, err := ddldriver.InertEvent(schema, event)
	if inert != nil {
		s.batch.statements[s.next] = string(inert)
	}
	return err
}
