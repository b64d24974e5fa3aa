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
	// TableNamed returns the definition of a table or a view, or nil.
	TableNamed func(parse.TableName) *catalog.Table
	// Function returns the definition of a stored function, or nil.
	Function func(*parse.FuncCall) *catalog.Routine
}

// Filter returns the query's condition for where. Each piece is a string, or a parse.Span of the
// statement.
func (r Recheck) Filter(where parse.Expr) (pieces []any) {
	isChanged := false
	for i, term := range Conjuncts(where) {
		if i > 0 {
			pieces = append(pieces, " AND ")
		}
		pieces = append(pieces, "(", term.Range(), ")")
		check, isNeeded := r.appendCheck(nil, term)
		switch {
		case !isNeeded:
			continue
		case r.isRepeatable(term):
			pieces = append(append(append(pieces, " AND ("), check...), ") IS TRUE")
		case len(tablesIn(term)) > 0: // in this form, the term cannot be used for a lookup
			pieces = append(pieces, " IS TRUE")
		default: // it is no constant, so a server does not look it up either
			continue
		}
		isChanged = true
	}
	if !isChanged {
		return []any{where.Range()}
	}
	return pieces
}

// appendCheck appends the pieces that repeat a condition. isNeeded is true if a lookup for the
// condition can find rows that do not satisfy it.
func (r Recheck) appendCheck(pieces []any, condition parse.Expr) (_ []any, isNeeded bool) {
	// The client's own parentheses are enough, and more could exceed the parser's limit on nesting.
	switch x := condition.(type) {
	case *parse.Paren:
		pieces, isNeeded = r.appendCheck(append(pieces, "("), x.Expr)
		return append(pieces, ")"), isNeeded
	case *parse.Binary:
		if x.Op == "AND" || x.Op == "OR" {
			var needsLeft, needsRight bool
			pieces, needsLeft = r.appendCheck(pieces, x.Left)
			pieces, needsRight = r.appendCheck(append(pieces, " "+x.Op+" "), x.Right)
			return pieces, needsLeft || needsRight
		}
	}
	// MariaDB replaces a date or a DECIMAL with the key in the repetition, except inside a call.
	isReplaced := func(c *catalog.Column) bool {
		return r.Mode.MariaDB && !slices.Contains([]value.Kind{value.KindInt, value.KindUint, value.KindBit}, c.Kind)
	}
	pieces = append(pieces, condition.Range())
	for _, pair := range equalities(condition) {
		column := r.roundingColumn(pair[0], pair[1])
		isNeeded = isNeeded || column != nil
		if column != nil && isReplaced(column) {
			pieces = append(pieces, " AND (COALESCE(", pair[0].Range(), ") <> (", pair[1].Range(), ")) IS NOT TRUE")
		}
	}
	// A server takes a range with equal limits for an equality.
	if x, ok := condition.(*parse.Between); ok && !x.Not {
		column := r.roundingColumn(x.Expr, x.Low)
		isNeeded = column != nil
		if isNeeded && isReplaced(column) {
			pieces = append(pieces, " AND (COALESCE(", x.Expr.Range(), ") < (", x.Low.Range(), ") OR COALESCE(",
				x.Expr.Range(), ") > (", x.High.Range(), ")) IS NOT TRUE")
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
	case *parse.Unary:
		if negated, ok := semantics.Unparen(x.Expr).(*parse.Binary); ok && negated.Op == "<>" {
			if x.Op == "NOT" || x.Op == "!" {
				add(negated.Left, negated.Right)
				add(negated.Right, negated.Left)
			}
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
	// MariaDB's writes round the result of a subquery too.
	if sub, ok := semantics.Unparen(key).(*parse.Subquery); ok && (r.Mode.MariaDB || r.fits(sub, column)) {
		return nil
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
		mayRound = !isExact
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

// fits reports whether a subquery returns a value of a column that needs no rounding to become one
// of c, as in (SELECT MAX(id) FROM t).
func (r Recheck) fits(sub *parse.Subquery, c *catalog.Column) bool {
	query, isSimple := sub.Query.(*parse.SelectStmt)
	if !isSimple || len(query.Items) != 1 {
		return false
	}
	item := query.Items[0].Expr
	if call, ok := item.(*parse.FuncCall); ok && len(call.Args) == 1 {
		if call.Name == "MIN" || call.Name == "MAX" {
			item = call.Args[0]
		}
	}
	name, isColumn := item.(*parse.ColumnRef)
	if !isColumn || len(query.From) != 1 {
		return false
	}
	ref, isTable := query.From[0].(*parse.TableRef)
	if !isTable {
		return false
	}
	source := r.TableNamed(ref.Table).Column(name.Name.Name)
	if source == nil {
		return false
	}
	isInteger := func(c *catalog.Column) bool { return c.Kind == value.KindInt || c.Kind == value.KindUint }
	areIntegers := isInteger(source) && isInteger(c)
	return areIntegers || source.Kind == c.Kind && source.Scale <= c.Scale
}

// isRepeatable reports whether a second evaluation of term has the same result and no effect.
func (r Recheck) isRepeatable(term parse.Expr) bool {
	// A view or a WITH query can hide a call of RAND().
	isRepeatable := !slices.ContainsFunc(tablesIn(term), func(name parse.TableName) bool {
		def := r.TableNamed(name)
		return def == nil || def.View != nil
	})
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

// tablesIn returns the names that the subqueries of e read.
func tablesIn(e parse.Expr) (names []parse.TableName) {
	parse.Walk(e, func(n parse.Node) bool {
		if ref, ok := n.(*parse.TableRef); ok {
			names = append(names, ref.Table)
		}
		return true
	})
	return names
}
