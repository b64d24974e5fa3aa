package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Describe returns the result columns of a Gather whose statement may contain placeholders. It
// prepares the final query over empty tables and reads no rows.
func Describe(ctx context.Context, op *plan.Gather, in Input, s Session) ([]wire.Column, error) {
	g, err := NewExecutor(nil, in, s).buildTables(ctx, op, (*Gathering).createEmpty)
	if err != nil {
		return nil, err
	}
	// The final query decides the types, so only a server can tell them.
	cols, err := g.finisher.Workspace().ResultColumns(ctx, g.Fill(op.Final))
	return g.resultColumns(cols), g.Close(err)
}

// DefineColumns returns the column definitions that CREATE TABLE ... SELECT derives from a Gather
// with LIMIT 0.
func DefineColumns(ctx context.Context, op *plan.Gather, in Input, s Session) ([]plan.ColumnDefinition, error) {
	g, err := NewExecutor(nil, in, s).buildTables(ctx, op, (*Gathering).createEmpty)
	if err != nil {
		return nil, err
	}
	columns, err := g.finisher.Define(ctx, g.Fill(op.Final))
	if err := g.Close(err); err != nil {
		return nil, err
	}
	definitions := make([]plan.ColumnDefinition, len(columns))
	for i, column := range columns {
		// NULL is spelled out, because a TIMESTAMP can be NOT NULL by default.
		nullability := " NOT NULL"
		if column.Nullable {
			nullability = " NULL"
		}
		definitions[i] = plan.ColumnDefinition{Name: column.Name, SQL: column.Definition() + nullability}
		// A server gives a copied column the default of its original. The described table has only
		// that of the gathered copy, so the catalog is preferred.
		origin := g.originOf(i, len(columns))
		original := s.Catalog().Table(origin.Database, origin.OrgTable).Column(origin.OrgName)
		switch {
		case original == nil: // it is an expression, or belongs to a temporary table
			clause, err := shownDefault(&column.Shown)
			if err != nil {
				return nil, err
			}
			definitions[i].SQL += clause
		case original.AutoIncrement: // the copy generates no values
			definitions[i].SQL += " DEFAULT 0"
		case original.Default == "":
		// A server copies the default of a FLOAT as text, and so rounds it like the catalog.
		case !original.DefaultMayBeInexact(), original.Kind == value.KindFloat:
			definitions[i].SQL += " DEFAULT " + original.DefaultSQL()
		default:
			shards, err := s.Shards(origin.Database)
			if err != nil {
				return nil, err
			}
			literal, err := s.ExactDefault(ctx, AnyOf(origin.Database, shards), origin.OrgTable, original, false)
			if err != nil {
				return nil, err
			}
			definitions[i].SQL += " DEFAULT " + literal
		}
	}
	return definitions, nil
}

// shownDefault returns the DEFAULT clause that SHOW CREATE TABLE has given a column, or "". It
// fails if that text may not mean the same in the new table.
func shownDefault(c *catalog.Column) (string, error) {
	if c.Default == "" {
		return "", nil
	}
	// A server copies the default of a FLOAT as text too. MySQL gives an expression an empty one.
	isExact := !c.DefaultMayBeInexact() || c.Kind == value.KindFloat || c.Default == "''"
	if !isExact || props.IsFilledFromSequence(c, parse.Mode{MariaDB: true}) {
		return "", errcode.New(errcode.Unsupported, "copying the default of column "+c.Name+" in this statement",
			"create the table first, and fill it with INSERT ... SELECT")
	}
	return " DEFAULT " + c.DefaultSQL(), nil
}

// createEmpty creates table i without reading its rows.
func (g *Gathering) createEmpty(ctx context.Context, i int) error {
	// The route's values may be placeholders, so it is not routed.
	table, err := g.defineUnrouted(ctx, i)
	if err != nil {
		return err
	}
	return g.finisher.Workspace().Create(ctx, table)
}

// defineUnrouted is define for a table whose shards are not known. Any shard knows the types.
func (g *Gathering) defineUnrouted(ctx context.Context, i int) (*gather.Table, error) {
	route := g.op.Tables[i].Input
	database := route.Database
	// A route over information_schema has several databases, whose servers have the same columns.
	if route.Dest.Kind == plan.DestEachDatabase {
		database = g.op.Database
	}
	shards, err := g.session.Shards(database)
	if err != nil {
		return nil, err
	}
	return g.define(ctx, i, AnyOf(database, shards))
}
