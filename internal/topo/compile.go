package topo

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// VSchemaInputs reads the vschema and the serving shards of every keyspace.
func (t *Topo) VSchemaInputs(ctx context.Context) (map[string]vschema.Input, error) {
	names, err := t.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	out := make(map[string]vschema.Input, len(names))
	for _, name := range names {
		rec, _, err := t.VSchema(ctx, name)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
		shards, err := t.Shards(ctx, name)
		if err != nil {
			return nil, err
		}
		in := vschema.Input{JSON: rec.GetJson()}
		for _, shard := range shards {
			if shard.GetServing() {
				in.Shards = append(in.Shards, shard.GetName())
			}
		}
		out[name] = in
	}
	return out, nil
}

// CompileVSchemas compiles the current vschemas. Invalid parts of the result carry their own
// errors.
func (t *Topo) CompileVSchemas(ctx context.Context) (*vschema.Cluster, error) {
	in, err := t.VSchemaInputs(ctx)
	if err != nil {
		return nil, err
	}
	rules, _, err := t.RoutingRules(ctx)
	if err != nil {
		return nil, err
	}
	out, _ := vschema.NewCluster(in, rules.GetJson(), 0)
	return out, nil
}
