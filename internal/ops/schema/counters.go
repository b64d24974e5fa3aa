package schema

import (
	"context"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// resetTimeout limits the reset of one counter.
const resetTimeout = 10 * time.Second

// ResetCounters makes a sharded table's counter follow an AUTO_INCREMENT in a statement that has
// run. It only logs failures: a lower value then leaves a gap, and the agents pass on a higher one.
func (c Client) ResetCounters(ctx context.Context, name, dbName, sql string) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		c.Log.Info("cannot reset AUTO_INCREMENT counters", "database", name, "error", err)
		return
	}
	stmt, _ := parse.Parse([]byte(sql), parse.Mode{})
	c.resetCountersOf(ctx, vschemas.Database(name), dbName, ddl.ResetTables(stmt))
}

// resetCountersOf sorts tables, and resets their counters. db may be nil.
func (c Client) resetCountersOf(ctx context.Context, db *vschema.Database, dbName string, tables []string) {
	if !constraint.HasCounters(db) || len(tables) == 0 {
		return
	}
	servers, err := c.counterServers(ctx, db)
	if err != nil {
		c.Log.Info("cannot reset AUTO_INCREMENT counters", "database", db.Name, "error", err)
		return
	}
	defer servers.Close()
	slices.Sort(tables)
	for _, name := range slices.Compact(tables) {
		// The copies of a reference table use the counter of their source.
		if t := db.Table(name); t != nil && t.Source != nil {
			continue
		}
		t := autoinc.Table{Database: db.Name, DBName: dbName, Name: name, Servers: servers}
		limited, cancel := context.WithTimeout(ctx, resetTimeout)
		err := t.Reset(limited)
		timedOut := limited.Err() != nil
		cancel()
		if err != nil {
			c.Log.Info("cannot reset an AUTO_INCREMENT counter", "database", db.Name, "table", name, "error", err)
		}
		if timedOut { // each further table would wait for the same server
			return
		}
	}
}

func (c Client) counterServers(ctx context.Context, db *vschema.Database) (*autoinc.Direct, error) {
	primaries, err := shards.Primaries(ctx, c.Topo, db.Keyspace, nil)
	if err != nil {
		return nil, err
	}
	servers := make([]autoinc.Primary, len(primaries))
	for i, p := range primaries {
		hasDatabase := slices.ContainsFunc(db.Shards, func(s vschema.ShardInfo) bool { return s.Name == p.Shard })
		login := shards.Login(p.Tablet, c.Streams)
		servers[i] = autoinc.Primary{Shard: p.Shard, Login: login, OnlyRecords: !hasDatabase}
	}
	return autoinc.NewDirect(servers)
}
