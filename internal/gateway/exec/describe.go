package exec

import (
	"cmp"
	"context"
	"strings"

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
		// A server gives a copied column the attributes of its original. The described table has
		// them only for a temporary table, which the final query reads directly.
		origin := cmp.Or(g.originOf(i, len(columns)), op.KnownOrigins[strings.ToLower(column.Name)])
		original := s.Catalog().Table(origin.Database, origin.OrgTable).Column(origin.OrgName)
		var defaultSQL string
		if original != nil {
			defaultSQL, err = copiedDefault(ctx, s, origin, original)
		} else {
			original = &column.Shown
			defaultSQL, err = shownDefault(original)
		}
		if err != nil {
			return nil, err
		}
		if defaultSQL != "" {
			definitions[i].SQL += " DEFAULT " + defaultSQL
		}
		if original.OnUpdate != "" {
			definitions[i].SQL += " ON UPDATE " + original.OnUpdate
		}
		if column.JSONText { // MariaDB recognizes JSON by this constraint
			definitions[i].SQL += " CHECK (JSON_VALID(" + value.Ident(column.Name) + "))"
		}
	}
	return definitions, nil
}

// copiedDefault returns the default of a copy of a column in the catalog, or "".
func copiedDefault(ctx context.Context, s Session, origin plan.Origin, c *catalog.Column) (string, error) {
	switch {
	case c.AutoIncrement: // the copy generates no values
		return "0", nil
	// A server copies the default of a FLOAT as text, and so rounds it like the catalog.
	case !c.DefaultMayBeInexact(), c.Kind == value.KindFloat:
		return c.DefaultSQL(), nil
	}
	shards, err := s.Shards(origin.Database)
	if err != nil {
		return "", err
	}
	return s.ExactDefault(ctx, AnyOf(origin.Database, shards), origin.OrgTable, c, false)
}

// shownDefault returns the default that SHOW CREATE TABLE has reported for the column of an
// expression or of a temporary table, or "". It fails if that text may have lost characters, or
// uses a sequence, of which the new table's shard may have another copy.
func shownDefault(c *catalog.Column) (string, error) {
	// MySQL gives a NOT NULL column from an expression the zero value of its type as its default,
	// even where no statement may declare one.
	allowsLiteral := c.Kind != value.KindJSON && c.Kind != value.KindGeometry
	if !allowsLiteral && !c.DefaultIsExpr {
		return "", nil
	}
	// The session's SQL mode may not allow the escapes in the zero value of a BINARY.
	if c.Base == "binary" && strings.ReplaceAll(c.Default, `\0`, "") == "''" {
		return "''", nil
	}
	isText := c.Kind == value.KindString || c.Kind == value.KindBytes
	hasReplacement := isText && strings.Contains(c.Default, "?")
	hasRawBytes := c.Kind == value.KindBytes && strings.ContainsFunc(c.Default, func(r rune) bool { return r > '~' })
	if hasReplacement || hasRawBytes || props.IsFilledFromSequence(c, parse.Mode{MariaDB: true}) {
		return "", errcode.New(errcode.Unsupported, "copying the default of column "+c.Name+" in this statement",
			"create the table first, and fill it with INSERT ... SELECT")
	}
	return c.DefaultSQL(), nil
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
