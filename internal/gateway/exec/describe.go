package exec

import (
	"context"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Describe returns the result columns of a Gather whose statement may contain placeholders. It
// prepares the final query over empty tables and reads no rows.
func Describe(ctx context.Context, op *plan.Gather, in Input, s Session) ([]wire.Column, error) {
	r := NewExecutor(nil, in, s)
	g, err := r.buildTables(ctx, op, (*Gathering).createEmpty)
	if err != nil {
		return nil, err
	}
	cols, err := g.finisher.Workspace().ResultColumns(ctx, g.Fill(op.Final))
	return g.resultColumns(cols), g.Close(err)
}

// DefineColumns returns the column definitions that CREATE TABLE ... SELECT derives from a Gather
// with LIMIT 0, separated by commas.
func DefineColumns(ctx context.Context, op *plan.Gather, in Input, s Session) (string, error) {
	g, err := NewExecutor(nil, in, s).buildTables(ctx, op, (*Gathering).createEmpty)
	if err != nil {
		return "", err
	}
	columns, err := g.finisher.Workspace().Describe(ctx, g.Fill(op.Final))
	definitions := make([]string, len(columns))
	for i, c := range columns {
		sql := value.Ident(c.Name) + " " + c.Definition()
		if !c.Nullable {
			sql += " NOT"
		}
		definitions[i] = sql + " NULL"
		if len(op.Origins) != len(columns) {
			continue
		}
		o := op.Origins[i]
		if def := g.s.Catalog().Table(o.Keyspace, o.OrgTable).Column(o.OrgName); def != nil {
			definitions[i] += gather.DefaultClause(def)
		}
	}
	return strings.Join(definitions, ", "), g.Close(err)
}

func (g *Gathering) createEmpty(ctx context.Context, i int) error {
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
