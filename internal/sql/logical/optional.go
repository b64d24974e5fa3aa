package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// OptionalConstants returns derived tables that a server can merge into the optional side of an
// outer join, and that have a result column which names none of their own tables. The outer join
// makes such a column NULL in the rows without a match, although its expression stays the same. A
// table is returned if that column names an outer table, or if a subquery or a lateral table reads
// the column.
func (t *Tree) OptionalConstants() (tables []*semantics.Source) {
	add := func(table *semantics.Source) {
		if !slices.Contains(tables, table) {
			tables = append(tables, table)
		}
	}
	hasOptionalTable := false
	t.Meter.Scan(len(t.Sources))
	for _, source := range t.Sources {
		if source.Kind != semantics.Derived || !t.IsOptional(source) {
			continue
		}
		hasOptionalTable = true
		for _, c := range source.Columns {
			t.eachOptionalConstant(c, false, func(table *semantics.Source, namesOuterTable bool) {
				if namesOuterTable {
					add(table)
				}
			})
		}
	}
	for _, b := range t.Blocks {
		if !hasOptionalTable || b.Parent == nil {
			continue
		}
		for _, outer := range t.inspect(b.Unit, b.Node).columns {
			t.eachOptionalConstant(outer, false, func(table *semantics.Source, _ bool) { add(table) })
		}
	}
	return tables
}

// eachOptionalConstant follows c through mergeable derived tables. It visits each table that lies
// behind an outer join, and gives c a value which names none of that table's own tables.
func (t *Tree) eachOptionalConstant(
	c *semantics.Column, isBehindOuterJoin bool, visit func(table *semantics.Source, namesOuterTable bool),
) {
	b, output := mergeableOutput(c)
	if output == nil {
		return
	}
	isBehindOuterJoin = isBehindOuterJoin || t.IsOptional(c.Source)
	operands := []*semantics.Column{output.Column}
	if output.Column == nil {
		operands = t.inspect(b.Unit, output.Expr).columns
	}
	namesOwnTable := false
	for _, operand := range operands {
		if operand.Source.Block == b {
			namesOwnTable = true
			t.eachOptionalConstant(operand, isBehindOuterJoin, visit)
		}
	}
	if isBehindOuterJoin && !namesOwnTable {
		visit(c.Source, len(operands) > 0)
	}
}

// IsOptional reports whether a source is on the optional side of an outer join of its block.
func (t *Tree) IsOptional(source *semantics.Source) bool {
	home := t.home[source]
	return home != nil && home != t.Selects[source.Block].Join
}

// IsStoredOrLiteral reports whether a result column is a literal, or a column that stays one when a
// server merges derived tables.
func IsStoredOrLiteral(output *semantics.Output) bool {
	if output.Column != nil {
		return !isDerivedExpression(output.Column)
	}
	_, isLiteral := output.Expr.(*parse.Literal)
	return isLiteral
}
