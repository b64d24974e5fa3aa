package topo

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// MaxConcurrentReads limits the requests that one operation sends to the store at once.
const MaxConcurrentReads = 32

// MaxSingleReads is the number of records up to which reading each is cheaper than listing their
// whole range.
const MaxSingleReads = 16

// VSchemaInputs reads the vschema and the serving shards of every keyspace.
func (t *Topo) VSchemaInputs(ctx context.Context) (map[string]vschema.Input, error) {
	names, err := t.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	inputs := make([]vschema.Input, len(names))
	// The reads are concurrent, so that their time does not grow with the number of keyspaces.
	var reads errgroup.Group
	reads.SetLimit(MaxConcurrentReads)
	for i, name := range names {
		reads.Go(func() error {
			rec, _, err := t.VSchema(ctx, name)
			if errors.Is(err, ErrNotFound) {
				return nil
			}
			inputs[i].JSON = rec.GetJson()
			return err
		})
		reads.Go(func() error {
			shards, err := t.Shards(ctx, name)
			for _, shard := range shards {
				if shard.GetServing() {
					inputs[i].Shards = append(inputs[i].Shards, shard.GetName())
				}
			}
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, err
	}
	out := make(map[string]vschema.Input, len(names))
	for i, name := range names {
		out[name] = inputs[i]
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
