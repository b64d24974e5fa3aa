package planner

import (
	"fmt"
	"math"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// addComputedKeys adds the columns from which other tables take the values of their key filters.
func (g *gatherer) addComputedKeys(t *tableBuilder, r *logical.Route) {
	for i, key := range g.parts.ComputedKeys(r) {
		// A star in the final query must not show the column.
		name := fmt.Sprintf("_join%d_%d", t.Number+1, i+1)
		t.add(plan.GatherColumn{Name: name, Type: key.Type, Nullable: true, Invisible: true}, g.computedKey(r, key))
		g.keyNames[key] = name
	}
}

// computedKey returns the expression by which the shards of r compute a key.
func (g *gatherer) computedKey(r *logical.Route, key *logical.ComputedKey) *plan.Text {
	if key.Type.Kind == value.KindString {
		return g.shardText(r, key.Unit, key.Node)
	}
	// A result outside the range of the type equals no value of the filtered column. The nearest
	// bound takes its place, which avoids the warning of CAST and at worst fetches other rows too.
	bounds := fmt.Sprintf(", %d.0), %d.0) AS SIGNED)", int64(math.MinInt64), int64(math.MaxInt64))
	if key.Type.Unsigned {
		bounds = fmt.Sprintf(", 0.0), %d.0) AS UNSIGNED)", uint64(math.MaxUint64))
	}
	return plan.Wrap("CAST(LEAST(GREATEST(", g.decimalArithmetic(r, key.Unit, key.Node), bounds)
}

// decimalArithmetic returns integer arithmetic with DECIMAL operands. It has the same value, but
// cannot fail with error 1690 for a row that the join would have rejected first.
func (g *gatherer) decimalArithmetic(r *logical.Route, u *semantics.Unit, e parse.Expr) *plan.Text {
	switch x := semantics.Unparen(e).(type) {
	case *parse.Binary:
		operands := []*plan.Text{g.decimalArithmetic(r, u, x.Left), g.decimalArithmetic(r, u, x.Right)}
		return plan.Wrap("(", plan.JoinTexts(operands, " "+x.Op+" "), ")")
	case *parse.Unary:
		return plan.Wrap("("+x.Op, g.decimalArithmetic(r, u, x.Expr), ")")
	}
	return plan.Wrap("CAST(", g.shardText(r, u, e), fmt.Sprintf(" AS DECIMAL(%d))", logical.OperandDigits))
}
