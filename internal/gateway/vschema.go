package gateway

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// vschemaCheckTimeout limits the time that ALTER VSCHEMA spends on reading schemas and rows.
const vschemaCheckTimeout = 30 * time.Second

// compileWith compiles the vschemas with another document for one keyspace.
func (g *gateway) compileWith(keyspace, text string) *vschema.Cluster {
	inputs := maps.Clone(g.targets.VSchemas())
	inputs[keyspace] = vschema.Input{JSON: text, Shards: inputs[keyspace].Shards}
	c, _ := vschema.NewCluster(inputs, "", 0) // the caller has reported the problems
	return c
}

// checkVSchemaChange refuses a vschema that would break a constraint or hide rows.
func (g *gateway) checkVSchemaChange(ctx context.Context, keyspace string, before, after *vschema.Cluster) error {
	ctx, cancel := context.WithTimeout(ctx, vschemaCheckTimeout)
	defer cancel()
	if !constraint.Applies(after.Keyspace(keyspace)) {
		return nil
	}
	movements, err := g.topo.Movements(ctx)
	if err == nil {
		err = move.CheckVSchemaChange(movements, before.Keyspace(keyspace), after.Keyspace(keyspace))
	}
	if err != nil {
		return err
	}
	if err := g.schemas.Load(ctx, keyspace, true); err != nil {
		return errcode.Wrap(errcode.SchemaUnavailable, err, keyspace)
	}
	g.schemas.Check(ctx, keyspace, shardschema.Changes{})
	for _, name := range linkedKeyspaces(after, keyspace) {
		_ = g.schemas.Load(ctx, name, false) // the check covers the keyspaces that the catalog has
	}
	snap := g.targets.Current()
	schema := constraint.Schema{VSchema: before, Catalog: snap.Catalog}
	return schema.CheckVSchema(after, func(keyspace, sql string) (_ map[string][]string, err error) {
		k, out := snap.Keyspaces[keyspace], map[string][]string{}
		for i := 0; k != nil && err == nil && i < len(k.Shards); i++ {
			out[k.Shards[i].Name], err = readColumn(ctx, k.Shards[i], sql)
		}
		return out, err
	})
}

// linkedKeyspaces returns the other keyspaces that have lookup tables or copies of a keyspace's
// tables, or whose tables have theirs in it.
func linkedKeyspaces(c *vschema.Cluster, keyspace string) []string {
	names := map[string]bool{}
	for _, k := range c.Keyspaces() {
		for _, t := range k.Tables() {
			for _, linked := range plan.Linked(t) {
				if k.Name == keyspace || linked.Keyspace.Name == keyspace {
					names[k.Name] = true
					names[linked.Keyspace.Name] = true
				}
			}
		}
	}
	delete(names, keyspace)
	return slices.Sorted(maps.Keys(names))
}

func readColumn(ctx context.Context, sh *discovery.Shard, sql string) (values []string, _ error) {
	if sh.Primary == nil {
		return nil, errcode.New(errcode.NoPrimary, sh.Keyspace.Name+"/"+sh.Name)
	}
	conn, err := sh.Primary.Pool.Acquire(ctx, pool.Request{
		Use: pool.Held, Identity: backend.SharedIdentity(sh.Primary.Keyspace),
		Settings: &pool.Settings{SQL: "SET NAMES utf8mb4", Key: "row check"},
	})
	if busy := backend.BusyError(sh.Primary, err); busy != nil {
		return nil, busy
	}
	if err != nil {
		return nil, errcode.Wrap(errcode.ServerUnreachable, err, sh.Primary.Addr)
	}
	defer conn.Discard() // a view may have changed its state
	_, rows, err := conn.QueryAll(ctx, sql)
	for _, row := range rows {
		values = append(values, row[0].String())
	}
	return values, err
}
