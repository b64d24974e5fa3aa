package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Describe returns the result columns of a Gather whose statement may contain placeholders. It
// prepares the final query over empty tables and reads no rows.
func Describe(ctx context.Context, op *plan.Gather, in Input, s Session) ([]wire.Column, error) {
	r := &run{in: in, s: s}
	g, err := r.buildTables(ctx, op, (*gathering).createEmpty)
	if err != nil {
		return nil, err
	}
	cols, err := g.finisher.Workspace().ResultColumns(ctx, g.fill(op.Final))
	return g.resultColumns(cols), g.close(err)
}

func (g *gathering) createEmpty(ctx context.Context, i int) error {
	route := g.op.Tables[i].Input
	keyspace := route.Keyspace
	if route.Dest.Kind == plan.DestEachKeyspace {
		keyspace = route.Dest.Keyspaces[0]
	}
	shards, err := g.s.Shards(keyspace)
	if err != nil {
		return err
	}
	table, err := g.define(ctx, i, ShardRef{keyspace, shards[0].Name})
	if err != nil {
		return err
	}
	return g.finisher.Workspace().Writer(table, 0, 1).Close(ctx, 0)
}
