package exec

import (
	"context"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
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

// DefineColumns returns the column definitions that CREATE TABLE ... SELECT derives from a Gather
// with LIMIT 0, separated by commas.
func DefineColumns(ctx context.Context, op *plan.Gather, in Input, s Session) (string, error) {
	g, err := (&run{in: in, s: s}).buildTables(ctx, op, (*gathering).createEmpty)
	if err != nil {
		return "", err
	}
	columns, err := g.finisher.Workspace().Describe(ctx, g.fill(op.Final))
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
		if def := g.session.Catalog().Table(o.Keyspace, o.OrgTable).Column(o.OrgName); def != nil {
			definitions[i] += defaultClause(def)
		}
	}
	return strings.Join(definitions, ", "), g.close(err)
}

// defaultClause returns the DEFAULT clause for a copy of a column, or a space if it has none.
func defaultClause(c *catalog.Column) string {
	switch {
	case c.AutoIncrement:
		return " DEFAULT 0"
	case c.DefaultIsExpr && !strings.HasPrefix(strings.ToUpper(c.Default), "CURRENT_TIMESTAMP"):
		return " DEFAULT (" + c.Default + ")"
	case c.Default != "":
		return " DEFAULT " + c.Default
	}
	return " "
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
