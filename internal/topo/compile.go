package topo

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// MaxConcurrentReads limits the requests that one operation sends to the store at once.
const MaxConcurrentReads = 32

// MaxSingleReads is the number of records up to which reading each is cheaper than listing their
// whole range.
const MaxSingleReads = 16

// VSchemaInputs reads the definitions of the visible databases of all keyspaces, by name.
func (t *Topo) VSchemaInputs(ctx context.Context) (map[string]vschema.Input, error) {
	keyspaces, err := t.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	databases := make([][]*Database, len(keyspaces))
	serving := make([][]string, len(keyspaces))
	// The reads are concurrent, so that their time does not grow with the number of keyspaces.
	if err := fanout.All(MaxConcurrentReads, keyspaces, func(i int, keyspace string) error {
		found, shards, err := t.readKeyspace(ctx, keyspace)
		if errors.Is(err, ErrNotFound) { // it has just been deleted
			return nil
		}
		databases[i] = found
		for _, shard := range shards {
			if shard.GetServing() {
				serving[i] = append(serving[i], shard.GetName())
			}
		}
		return err
	}); err != nil {
		return nil, err
	}
	inputs := map[string]vschema.Input{}
	for i := range keyspaces {
		for _, d := range databases[i] {
			if !d.IsVisible() {
				continue
			}
			in := d.Input()
			in.Shards = serving[i]
			inputs[d.Name] = in
		}
	}
	return inputs, nil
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
