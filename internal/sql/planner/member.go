package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// An ENUM or SET is its text in one context and its number in another. No literal is both, so a
// plan that replaces such a column must know which of them a server would read.

// numericOperands returns the parts of an assigned value that an operator takes as numbers.
func (a *analysis) numericOperands(assigned parse.Expr) map[parse.Node]bool {
	numbers := map[parse.Node]bool{}
	a.b.walk(assigned, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Unary:
			numbers[semantics.Unparen(x.Expr)] = x.Op == "-" || x.Op == "~"
		case *parse.Binary:
			switch x.Op {
			case "+", "-", "*", "/", "%", "DIV", "MOD", "|", "&", "^", "<<", ">>":
				numbers[semantics.Unparen(x.Left)] = true
				numbers[semantics.Unparen(x.Right)] = true
			case "=", "<=>", "<>", "!=", "<", "<=", ">", ">=":
				numbers[semantics.Unparen(x.Left)] = a.TypeOf(x.Right).Numeric()
				numbers[semantics.Unparen(x.Right)] = a.TypeOf(x.Left).Numeric()
			}
		}
		return true
	})
	return numbers
}

// textOperands returns the parts of an assigned value that are known to be read as strings,
// unless numericOperands has them too.
func (a *analysis) textOperands(assigned parse.Expr, mayBeNumber func(parse.Expr) bool) map[parse.Node]bool {
	texts := map[parse.Node]bool{semantics.Unparen(assigned): true}
	mark := func(isText bool, operands ...parse.Expr) {
		for _, e := range operands {
			texts[semantics.Unparen(e)] = isText
		}
	}
	markCompared := func(operands ...parse.Expr) { mark(!slices.ContainsFunc(operands, mayBeNumber), operands...) }
	// The walk visits an expression before its operands.
	a.b.walk(assigned, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Binary:
			switch x.Op {
			case "=", "<=>", "<>", "!=", "<", "<=", ">", ">=":
				markCompared(x.Left, x.Right)
			case "LIKE", "NOT LIKE", "REGEXP", "NOT REGEXP", "||":
				mark(true, x.Left, x.Right)
			}
		case *parse.InExpr:
			if x.Query == nil {
				markCompared(append([]parse.Expr{x.Expr}, x.List...)...)
			}
		case *parse.Between:
			markCompared(x.Expr, x.Low, x.High)
		case *parse.IsExpr:
			mark(x.What == "NULL", x.Expr)
		case *parse.CaseExpr: // like IF, it reads a result in the way in which it is read itself
			compared := []parse.Expr{x.Operand}
			for _, when := range x.Whens {
				compared = append(compared, when.Cond)
				mark(texts[x], when.Result)
			}
			if x.Else != nil {
				mark(texts[x], x.Else)
			}
			if x.Operand != nil {
				markCompared(compared...)
			}
		case *parse.FuncCall:
			switch x.Name {
			case "IF":
				mark(texts[x], x.Args[min(1, len(x.Args)):]...)
			case "FIELD", "GREATEST", "LEAST", "NULLIF":
				markCompared(x.Args...)
			case "COALESCE", "IFNULL", "ISNULL", "CONCAT", "CONCAT_WS", "REPLACE", "UPPER", "LOWER", "TRIM", "LENGTH",
				"CHAR_LENGTH", "FIND_IN_SET", "JSON_ARRAY", "JSON_OBJECT":
				mark(true, x.Args...)
			}
		}
		return true
	})
	return texts
}

// mayBeNumber is false for an expression that is known to be a string, an ENUM or a SET.
func (a *analysis) mayBeNumber(e parse.Expr) bool {
	e = semantics.Unparen(e)
	if c := a.ColumnOf(e); c != nil && c.Type != nil {
		return storesNumbers(c.Type)
	}
	return a.TypeOf(e).Class != semantics.Text
}
