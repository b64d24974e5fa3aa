package rewrite

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Comparison is a user variable that a statement compares with a column, alone or within an
// expression.
type Comparison struct {
	Column  string // the name without its table, or "" for any column
	Literal string // the variable's value
}

// DependsOnLiteral reports whether the comparison can have another result with the literal than
// with the variable, if the column is of the given kind. A server converts a constant to the type
// of the column, but not a variable: a YEAR of 2020 equals 20, and differs from a variable with 20.
func (c Comparison) DependsOnLiteral(column value.Kind) bool {
	isString := strings.HasSuffix(c.Literal, "'")
	switch column {
	case value.KindYear, value.KindTime:
		return true
	case value.KindDate, value.KindDateTime:
		return !isString
	case value.KindInt, value.KindUint, value.KindDecimal, value.KindBit:
		// A string or a double in a variable makes the server compare doubles.
		const exactDigitsOfDouble = 15
		isLongString := isString && len(c.Literal) > exactDigitsOfDouble+len("''")
		return isLongString || strings.ContainsAny(c.Literal, "eE")
	}
	return false
}

// mayCompareLiteral reports whether literal can replace a variable in the comparisons that contain
// it. If so, it records those.
func (w *rewriter) mayCompareLiteral(x *parse.Variable, literal string) bool {
	var comparisons []Comparison
	for _, column := range w.compared[x] {
		comparisons = append(comparisons, Comparison{Column: column, Literal: literal})
	}
	if w.v.ConvertsLiteral != nil && slices.ContainsFunc(comparisons, w.v.ConvertsLiteral) {
		return false
	}
	w.out.Comparisons = append(w.out.Comparisons, comparisons...)
	return true
}

// comparedOperands returns the operands that n compares with each other, or nil.
func comparedOperands(n parse.Node) []parse.Expr {
	switch x := n.(type) {
	case *parse.Binary:
		if slices.Contains([]string{"=", "<=>", "<>", "!=", "<", "<=", ">", ">="}, x.Op) {
			return []parse.Expr{x.Left, x.Right}
		}
	case *parse.Between:
		return []parse.Expr{x.Expr, x.Low, x.High}
	case *parse.InExpr:
		return append([]parse.Expr{x.Expr}, x.List...)
	case *parse.FuncCall:
		if x.Name == "NULLIF" {
			return x.Args
		}
	}
	return nil
}

// markCompared fills w.compared for the operands of one comparison.
func (w *rewriter) markCompared(operands []parse.Expr) {
	columns := columnsAmong(operands)
	if len(columns) == 0 {
		return
	}
	// Otherwise a long list of columns and variables would take quadratic time.
	const maxColumns = 16
	if len(columns) > maxColumns {
		columns = []string{""}
	}
	for _, operand := range operands {
		parse.Walk(operand, func(n parse.Node) bool {
			if x, ok := n.(*parse.Variable); ok && !x.System {
				w.compared[x] = columns
			}
			// A query with tables is no constant. The walk of collect reaches inner comparisons.
			query, isQuery := n.(*parse.SelectStmt)
			readsTables := isQuery && len(query.From) > 0
			return !readsTables && comparedOperands(n) == nil
		})
	}
}

// columnsAmong returns the names of the operands that are columns, also within rows.
func columnsAmong(operands []parse.Expr) (names []string) {
	for _, operand := range operands {
		switch x := operand.(type) {
		case *parse.ColumnRef:
			names = append(names, x.Name.Name)
		case *parse.Paren:
			names = append(names, columnsAmong([]parse.Expr{x.Expr})...)
		case *parse.Tuple:
			names = append(names, columnsAmong(x.Items)...)
		}
	}
	return names
}
