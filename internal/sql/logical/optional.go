package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// IsOptional reports whether a source is on the optional side of an outer join of its block.
func (t *Tree) IsOptional(source *semantics.Source) bool {
	home := t.home[source]
	return home != nil && home != t.Selects[source.Block].Join
}

// IsMergeable reports whether a source is a derived table that a server need not materialize.
func IsMergeable(source *semantics.Source) bool { return mergeableBlock(source) != nil }

// OptionalConstant looks for a derived table that a server can merge into the optional side of an
// outer join, and that has a result column which names none of its own tables. The outer join makes
// such a column NULL in the rows without a match, although its expression stays the same.
//
// It returns such a table if the column names an outer table, or if the column is read by a
// subquery or a lateral table, or is compared with a subquery. Otherwise it returns nil.
func (t *Tree) OptionalConstant() (found *semantics.Source) {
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
					found = table
				}
			})
		}
	}
	if !hasOptionalTable {
		return nil
	}
	t.Walk(t.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if _, isQuery := n.(parse.Query); isQuery || comparesWithSubquery(n) {
			for _, outer := range t.inspect(u, n).columns {
				t.eachOptionalConstant(outer, false, func(table *semantics.Source, _ bool) { found = table })
			}
		}
		return found == nil
	})
	return found
}

// comparesWithSubquery reports whether n is an IN, ANY or ALL with a subquery.
func comparesWithSubquery(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.InExpr:
		return x.Query != nil
	case *parse.Binary:
		subquery, ok := x.Right.(*parse.Subquery)
		return ok && slices.Contains([]string{"ANY", "ALL"}, subquery.Kind)
	}
	return false
}

// eachOptionalConstant follows c through mergeable derived tables. It visits each table that lies
// behind an outer join, and gives c a value which names none of that table's own tables.
func (t *Tree) eachOptionalConstant(
	c *semantics.Column, isBehindOuterJoin bool, visit func(table *semantics.Source, namesOuterTable bool),
) {
	b, output := mergeableOutput(c)
	if output == nil || b.From == nil { // a server never merges a query without tables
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
