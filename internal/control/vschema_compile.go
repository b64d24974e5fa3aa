package control

import (
	"context"
	"errors"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// vschemaInputs reads the vschema and the serving shards of every keyspace.
func vschemaInputs(ctx context.Context, tp *topo.Topo) (map[string]vschema.Input, error) {
	names, err := tp.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	out := make(map[string]vschema.Input, len(names))
	for _, name := range names {
		rec, _, err := tp.VSchema(ctx, name)
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return nil, err
		}
		shards, err := tp.Shards(ctx, name)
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
func CompileVSchemas(ctx context.Context, tp *topo.Topo) (*vschema.Cluster, error) {
	in, err := vschemaInputs(ctx, tp)
	if err != nil {
		return nil, err
	}
	rules, _, err := tp.RoutingRules(ctx)
	if err != nil {
		return nil, err
	}
	out, _ := vschema.NewCluster(in, rules.GetJson(), 0)
	return out, nil
}

// checkVSchemaChange compiles the vschemas before and after a change. It returns all problems in
// the changed part, whose messages start with changedPrefix, and any new problems elsewhere.
// Existing problems elsewhere are ignored so that they cannot block a repair.
//
// A reference to a table that is not declared yet is only a warning, unless it breaks a working
// table. Vschemas can thus be applied in any order.
func checkVSchemaChange(
	before, after map[string]vschema.Input, rulesBefore, rulesAfter, changedPrefix string,
) (warnings []string, _ error) {
	known := make(map[string]bool)
	old, problems := vschema.NewCluster(before, rulesBefore, 0)
	for _, p := range problems {
		known[p.Error()] = true
	}
	_, problems = vschema.NewCluster(after, rulesAfter, 0)
	var errs []error
	for _, p := range problems {
		switch {
		case known[p.Error()] && !strings.HasPrefix(p.Error(), changedPrefix):
		case vschema.Deferrable(p, old):
			warnings = append(warnings, p.Error()+"; the table cannot be used until this is resolved")
		default:
			errs = append(errs, p)
		}
	}
	return warnings, errors.Join(errs...)
}
