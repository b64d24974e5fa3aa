package schema

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// catalogs follows the schemas of some databases during a script. Reading all tables for each
// statement would make a long file slow.
type catalogs struct {
	Client
	// only names the shards of a repair. No other is read, because it may be down.
	only      []string
	databases map[string]*followedDatabase
}

type followedDatabase struct {
	shards  map[string]*shardschema.Schema
	events  map[string][]*catalog.Routine
	merged  *catalog.Database
	pending shardschema.Changes
	// checksIndexes makes the next read look at the index tables, even if nothing is pending.
	checksIndexes bool
}

// suspect has the next read of each database look for changes.
func (c *catalogs) suspect(changes shardschema.Changes) {
	for _, d := range c.databases {
		d.pending.Add(changes)
	}
}

// suspectIndexes has the next read of a database look for the work of a control node's builds.
func (c *catalogs) suspectIndexes(database string) {
	if d := c.databases[database]; d != nil {
		d.checksIndexes = true
	}
}

// read returns a catalog with the named databases.
func (c *catalogs) read(ctx context.Context, vschemas *vschema.Cluster, names []string) (*catalog.Catalog, error) {
	if c.databases == nil {
		c.databases = map[string]*followedDatabase{}
	}
	var list []*catalog.Database
	for _, name := range names {
		db := vschemas.Database(name)
		if db == nil {
			return nil, errcode.New(errcode.NoSuchDatabase, name)
		}
		if c.databases[name] == nil {
			c.databases[name] = &followedDatabase{pending: shardschema.Changes{All: true}}
		}
		d := c.databases[name]
		if !d.pending.Empty() || d.checksIndexes {
			if err := c.update(ctx, db, d); err != nil {
				return nil, err
			}
		}
		list = append(list, d.merged)
	}
	return catalog.New(0, list...), nil
}

func (c *catalogs) update(ctx context.Context, db *vschema.Database, d *followedDatabase) error {
	record, err := c.Topo.Database(ctx, db.Name)
	if err != nil {
		return err
	}
	names, home := checkedShardNames(db), ""
	if at := vschema.Locate(db.Shards, db.Home); at >= 0 {
		home = db.Shards[at].Name
		names = append(names, home)
	}
	if len(c.only) > 0 {
		names = c.only[:min(len(c.only), fanout.Shards)]
	}
	primaries, err := shards.Primaries(ctx, c.Topo, db.Name, names)
	if err != nil {
		return err
	}
	// Merge prefers the first definition, and only that of the home matters for an unsharded table.
	if at := slices.IndexFunc(primaries, func(p shards.Primary) bool { return p.Shard == home }); at > 0 {
		primaries[0], primaries[at] = primaries[at], primaries[0]
	}

	schemas := make([]*shardschema.Schema, len(primaries))
	events := make([][]*catalog.Routine, len(primaries))
	if err := fanout.UntilError(ctx, fanout.Shards, primaries,
		func(ctx context.Context, i int, p shards.Primary) (err error) {
			reader := infoschema.Reader{DBName: record.DBName}
			reader.Query = func(sql string, row func([]string)) error { return c.QueryPages(ctx, p, sql, row) }
			schemas[i], err = updateShard(reader, d.shards[p.Shard], d.pending)
			events[i] = d.events[p.Shard]
			if err == nil && d.pending.All {
				events[i], err = reader.Events()
			}
			if err != nil {
				return fmt.Errorf("schema of %s/%s: %w", db.Name, p.Shard, err)
			}
			return nil
		}); err != nil {
		return err
	}
	*d = followedDatabase{shards: map[string]*shardschema.Schema{}, events: map[string][]*catalog.Routine{}}
	var shards []*catalog.Shard
	for i, p := range primaries {
		d.shards[p.Shard] = schemas[i]
		d.events[p.Shard] = events[i]
		shard := schemas[i].Shard
		shard.Name = p.Shard
		shard.Routines = slices.Concat(shard.Routines, events[i])
		shards = append(shards, &shard)
	}
	d.merged = catalog.Merge(db.Name, shards...)
	return nil
}

// updateShard reads some changes and the index tables, which a control node builds meanwhile. base
// may be nil.
func updateShard(
	r infoschema.Reader, base *shardschema.Schema, changes shardschema.Changes,
) (*shardschema.Schema, error) {
	if base != nil && !changes.All {
		comments, err := r.IndexComments()
		if err != nil {
			return nil, err
		}
		var names []string
		for name, comment := range comments {
			if t := base.Tables[name]; t == nil || t.Comment != comment {
				names = append(names, name)
			}
		}
		for name := range base.Tables {
			if _, exists := comments[name]; !exists && reserved.IsIndexTable(name) {
				names = append(names, name)
			}
		}
		changes.Add(shardschema.Changes{Names: names})
		if changes.Empty() {
			return base, nil
		}
	}
	return shardschema.Reader{DBName: r.DBName, Query: r.Query}.Update(base, changes, nil)
}

// modeOf returns the mode in which a primary parses the statements of Apply.
func (c Client) modeOf(ctx context.Context, p shards.Primary, dbName string) (parse.Mode, error) {
	query := func(sql string, row func([]string)) error { return c.QueryPages(ctx, p, sql, row) }
	properties, err := infoschema.Reader{DBName: dbName, Query: query}.Properties()
	if err != nil {
		return parse.Mode{}, fmt.Errorf("read the version of shard %s: %w", p.Shard, err)
	}
	return parse.Mode{MariaDB: properties.Flavor.IsMariaDB(), Version: properties.Flavor.Version().Number()}, nil
}
