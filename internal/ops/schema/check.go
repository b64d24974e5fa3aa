package schema

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func servingShardNames(db *vschema.Database) (names []string) {
	for _, shard := range db.Shards {
		names = append(names, shard.Name)
	}
	return names
}

// checkedShardNames returns the shards whose schemas a check reads. It assumes one schema for the
// whole keyspace, so in a large one an evenly spaced sample is enough.
func checkedShardNames(db *vschema.Database) []string {
	all := servingShardNames(db)
	sample := make([]string, min(len(all), fanout.Shards))
	for i := range sample {
		sample[i] = all[i*len(all)/len(sample)]
	}
	return sample
}

// CheckPlacement refuses a vschema that would break a constraint or hide rows. If the servers
// cannot be read, a vschema that changes no table's placement is accepted with a warning.
// Unless isDryRun is true, it hands to the gateways the events that the servers could no longer
// run. checkRows is a value for gatewayfence.CheckedVSchema.Check.
func (c Client) CheckPlacement(
	ctx context.Context, keyspace string, from, to map[string]vschema.Input, isDryRun bool,
) (checkRows func(context.Context) error, warnings []string, _ error) {
	before, _ := vschema.NewCluster(from, "", 0) // the caller has reported the problems
	after, _ := vschema.NewCluster(to, "", 0)
	old, next := before.Database(keyspace), after.Database(keyspace)
	movements, err := c.Topo.Movements(ctx)
	if err != nil {
		return nil, nil, err
	}
	if err := move.CheckVSchemaChange(movements, old, next); err != nil {
		return nil, nil, err
	}
	if old == nil || !constraint.Applies(old) && !constraint.Applies(next) {
		return nil, nil, nil
	}
	shards, err := c.Topo.Shards(ctx, cmp.Or(old.Keyspace, keyspace))
	if err != nil {
		return nil, nil, err
	}
	// A keyspace that has never had a primary has no rows, and no server to ask.
	if !slices.ContainsFunc(shards, func(shard *topov1.Shard) bool { return shard.GetTerm() > 0 }) {
		return nil, nil, nil
	}

	// The checks also need the keyspaces of reference sources and lookup tables.
	related := map[*vschema.Database]bool{next: true}
	changesPlacement := false
	for _, t := range next.Tables() {
		previous := old.Table(t.Name)
		if old.Sharded && previous != nil && !constraint.SamePlacement(previous, t) {
			changesPlacement = true
		}
		changesPlacement = changesPlacement || constraint.GainsLookup(previous, t)
		related[cmp.Or(t.Source, t).Database] = true
		for _, cv := range t.ColumnVindexes {
			related[cmp.Or(cv.Lookup, t).Database] = true
		}
	}
	// A table that loses its entry becomes unsharded.
	for _, previous := range old.Tables() {
		if t := next.Resolve(previous.Name); t != nil && previous.Placement() != vschema.Unsharded {
			changesPlacement = changesPlacement || t.Placement() == vschema.Unsharded
		}
	}
	var loaded []*catalog.Database
	for db := range related {
		limited, cancel := c.Topo.WithTimeout(ctx, ReadTimeout+time.Duration(len(db.Tables()))*readTimePerTable, 8)
		schema, err := c.ReadCatalog(limited, db.Name, checkedShardNames(db)...)
		cancel()
		switch {
		case err == nil:
			loaded = append(loaded, schema)
		case db == next && changesPlacement:
			// Existing rows would stay where the new vschema does not look for them.
			return nil, nil, errcode.Refused("cannot check that the tables whose vindexes change are empty: %v; "+
				"repeat the command later, or use --force", err)
		default:
			warnings = append(warnings, fmt.Sprintf("the tables of %s were not checked: %v", db.Name, err))
		}
	}
	schema := constraint.Schema{VSchema: before, Catalog: catalog.New(0, loaded...)}
	readsRows := false
	check := func(ctx context.Context) error {
		return schema.CheckVSchema(after, func(database, sql string) (map[string][]string, error) {
			readsRows = true
			return c.shardQuery(ctx, after)(database, sql)
		})
	}
	err = check(ctx)
	if err == nil && !isDryRun && schema.Catalog.Database(keyspace) != nil {
		err = c.handEventsOverFor(ctx, schema, after, keyspace)
	}
	if err != nil || !readsRows {
		return nil, warnings, err
	}
	return check, warnings, nil
}

// checkDDL refuses statements that would break a constraint, hide rows or declare a useless global
// index.
func (c Client) checkDDL(ctx context.Context, vschemas *vschema.Cluster, keyspace string, statements []string) error {
	db := vschemas.Database(keyspace)
	if err := checkIndexSyntax(statements); err != nil || db == nil {
		return err
	}
	// Reading the catalog takes many requests, so skip it if no rule can apply.
	hasShardedTables := constraint.Applies(db) && len(db.Tables()) > 0
	if !hasShardedTables && db.ForeignKeyMode != "disallow" {
		return nil
	}
	current, err := c.ReadCatalog(ctx, keyspace, checkedShardNames(db)...)
	if err != nil {
		return err
	}
	schema := schemaOf(vschemas, current)
	if err := globalindex.CheckDeclarations(schema, keyspace, statements); err != nil {
		return err
	}
	return schema.CheckDDL(keyspace, statements, c.shardQuery(ctx, vschemas))
}

func schemaOf(vschemas *vschema.Cluster, db *catalog.Database) constraint.Schema {
	return constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, db), Mode: constraint.ModeOf(db)}
}

func (c Client) shardQuery(ctx context.Context, vschemas *vschema.Cluster) constraint.Query {
	return func(database, sql string) (map[string][]string, error) {
		d, err := c.Topo.Database(ctx, database)
		if err != nil {
			return nil, err
		}
		primaries, err := shards.Primaries(ctx, c.Topo, database, servingShardNames(vschemas.Database(database)))
		if err != nil {
			return nil, err
		}
		var mu sync.Mutex
		out := map[string][]string{}
		err = fanout.UntilError(ctx, fanout.Shards, primaries,
			func(ctx context.Context, _ int, p shards.Primary) error {
				values, err := c.ReadColumn(ctx, p, d.DBName, sql, true)
				mu.Lock()
				defer mu.Unlock()
				out[p.Shard] = values
				return err
			})
		return out, err
	}
}
