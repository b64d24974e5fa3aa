package reshard

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A keyspace with several shards has a spread first database. If its vschema does not say so, the
// first switch of any traffic to the targets adds that. All its tables stay unsharded.

// spreadVSchema returns the vschema with which the first database becomes spread, or an Obstacle.
// It returns "" if the database is spread already.
func (j *job) spreadVSchema(ctx context.Context, first *movement.Database) (string, error) {
	if first.Doc.Sharded {
		return "", nil
	}
	object := "the vschema of " + first.Name
	if j.Compile == nil {
		return "", preflight.Obstacle(object, "it is not sharded",
			"set `sharded` and a vindex for each table with `pelorus vschema apply`")
	}
	compiled, err := j.Compile(ctx)
	if err != nil {
		return "", err
	}
	text, err := placement.SpreadDocument(compiled, first.Name)
	if err != nil {
		return "", preflight.Obstacle(object, "it cannot be used on several shards: "+err.Error(),
			"correct it with `pelorus vschema apply`")
	}
	return text, nil
}

// spreadChange returns the topology change that spreads the first database, if that is needed.
func (j *job) spreadChange(ctx context.Context) (topo.Change, error) {
	first, err := j.ResolveForReshard(ctx, j.spec.GetKeyspace())
	if err != nil {
		return topo.Change{}, err
	}
	text, err := j.spreadVSchema(ctx, first)
	if text == "" || err != nil {
		return topo.Change{}, err
	}
	change, _, err := first.Change(topo.DatabaseEdit{VSchema: &text})
	return change, err
}
