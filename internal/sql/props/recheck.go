package props

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Recheck finds the conditions that a query must repeat, as "(term) IS TRUE", if it selects the
// rows of an UPDATE or DELETE of one table.
//
// A server rounds a value to the type of an index that it searches. Its UPDATE and DELETE then test
// the condition again, but its SELECT does not. It thus finds a DATETIME of 10:00:00 for
// '10:00:00.4', and the gateway would write a row that one server leaves alone.
type Recheck struct {
	Table *catalog.Table
	Mode  parse.Mode
	// Column returns the column of Table that a name stands for, or nil, as for a variable.
	Column func(*parse.ColumnRef) *catalog.Column
	// IsInteger reports whether an expression is known to have an integer type.
	IsInteger func(parse.Expr) bool
	// Function returns the definition of a stored function, or nil.
	Function func(*parse.FuncCall) *catalog.Routine
}

// Filter returns the query's condition for where. Each piece is a string, or a parse.Span of the
// statement.
func (r Recheck) Filter(where parse.Expr) []any {
	var checks []any
	for _, term := range Conjuncts(where) {
		if check, isNeeded := r.check(term); isNeeded && r.isRepeatable(term) {
			checks = slices.Concat(checks, []any{" AND ("}, check, []any{") IS TRUE"})
		}
	}
	if checks == nil {
		return []any{where.Range()}
	}
	return append([]any{"(", where.Range(), ")"}, checks...)
}

// check returns the pieces that repeat a condition, and whether a lookup for it can find rows that
// do not satisfy it.
func (r Recheck) check(condition parse.Expr) (pieces []any, isNeeded bool) {
	if x, ok := semantics.Unparen(condition).(*parse.Binary); ok && (x.Op == "AND" || x.Op == "OR") {
		left, needsLeft := r.check(x.Left)
		right, needsRight := r.check(x.Right)
		return slices.Concat([]any{"("}, left, []any{") " + x.Op + " ("}, right, []any{")"}), needsLeft || needsRight
	}
	pieces = []any{condition.Range()}
	for _, pair := range equalities(condition) {
		column := r.roundingColumn(pair[0], pair[1])
		if column == nil {
			continue
		}
		isNeeded = true
		// MariaDB replaces such a column with the key in the repeated condition, but not in a call.
		isInteger := slices.Contains([]value.Kind{value.KindInt, value.KindUint, value.KindBit}, column.Kind)
		if r.Mode.MariaDB && !isInteger {
			pieces = append(pieces, " AND (COALESCE(", pair[0].Range(), ") <> (", pair[1].Range(), ")) IS NOT TRUE")
		}
	}
	return pieces, isNeeded
}

// equalities returns the pairs of operands that a condition requires to be equal, in both orders.
func equalities(condition parse.Expr) (pairs [][2]parse.Expr) {
	var add func(a, b parse.Expr)
	add = func(a, b parse.Expr) {
		row, isRow := semantics.Unparen(a).(*parse.Tuple)
		if !isRow {
			pairs = append(pairs, [2]parse.Expr{a, b})
			return
		}
		others, _ := semantics.Unparen(b).(*parse.Tuple)
		for i, item := range row.Items {
			if others != nil && i < len(others.Items) {
				add(item, others.Items[i])
			} else {
				add(item, b) // a subquery
			}
		}
	}
	switch x := semantics.Unparen(condition).(type) {
	case *parse.InExpr: // a server turns a list of one value into an equality
		if len(x.List) == 1 && !x.Not {
			add(x.Expr, x.List[0])
		}
	case *parse.Binary:
		if x.Op == "=" || x.Op == "<=>" {
			add(x.Left, x.Right)
			add(x.Right, x.Left)
		}
	}
	return pairs
}

// roundingColumn returns the column that e names, if only a query may round key to look it up in an
// index of that column. Otherwise it returns nil.
func (r Recheck) roundingColumn(e, key parse.Expr) *catalog.Column {
	name, isName := semantics.Unparen(e).(*parse.ColumnRef)
	if !isName {
		return nil
	}
	column := r.Column(name)
	if column == nil || !r.Table.IsIndexed(column.Name) {
		return nil
	}
	if _, isSubquery := semantics.Unparen(key).(*parse.Subquery); isSubquery && r.Mode.MariaDB {
		return nil // its writes round that too
	}
	mayRound := false
	switch column.Kind {
	case value.KindDate, value.KindDateTime, value.KindTime, value.KindBit:
		mayRound = true
	case value.KindYear:
		mayRound = !r.Mode.MariaDB
	case value.KindInt, value.KindUint, value.KindDecimal:
		// MySQL compares a literal exactly. MariaDB does so for the one row of a unique key.
		isExact := isLiteral(key) && (!r.Mode.MariaDB || r.isUnique(column))
		mayRound = !isExact && !r.IsInteger(key)
	}
	if !mayRound {
		return nil
	}
	return column
}

// isLiteral reports whether key reaches the server as a literal. A name is that of a variable, or
// of a column, which prevents a lookup.
func isLiteral(key parse.Expr) bool {
	switch x := semantics.Unparen(key).(type) {
	case *parse.Literal, *parse.Param, *parse.ColumnRef:
		return true
	case *parse.Unary:
		return isLiteral(x.Expr)
	}
	return false
}

func (r Recheck) isUnique(c *catalog.Column) bool {
	return slices.ContainsFunc(r.Table.Indexes, func(x catalog.Index) bool {
		return x.Unique && len(x.Parts) == 1 && x.Parts[0].Column == c.Name
	})
}

// isRepeatable reports whether a second evaluation of term has the same result and no effect. Any
// other term is no constant, so a server does not use it for a lookup either.
func (r Recheck) isRepeatable(term parse.Expr) bool {
	isRepeatable := true
	parse.Walk(term, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Binary:
			isRepeatable = isRepeatable && x.Op != ":="
		case *parse.FuncCall:
			varies := Call(x).Is(Nondeterministic | Sleep)
			if IsStored(x, r.Mode) {
				def := r.Function(x)
				varies = def == nil || !def.Deterministic
			}
			isRepeatable = isRepeatable && !varies
		}
		return isRepeatable
	})
	return isRepeatable
}
