package compare

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// scope evaluates the freedom of expressions in one block.
type scope struct {
	*analysis
	block *semantics.Block
	unit  *semantics.Unit
	// group is set if the expressions are evaluated once for each group.
	group *determined
}

func (s scope) ofOutput(o *semantics.Output) freedom {
	if o.Column != nil {
		return s.ofReference(o.Column)
	}
	return s.of(o.Expr)
}

func (s scope) ofTerm(term semantics.Term) freedom {
	switch {
	case term.Column != nil:
		return s.ofReference(term.Column)
	case term.Expr == nil:
		return open
	}
	return s.of(term.Expr)
}

// ofColumn returns the freedom that a column has in its source.
func (a *analysis) ofColumn(c *semantics.Column) freedom {
	source := c.Source
	if source.Kind == semantics.System {
		return open
	}
	if inner := a.source(source); inner != nil {
		return inner.column(slices.Index(source.Columns, c))
	}
	return fixed
}

func (s scope) ofReference(c *semantics.Column) freedom {
	own := s.ofColumn(c)
	switch {
	case s.group == nil, c.Source.Block != s.block, s.group.sources[c.Source]:
		return own
	case s.group.columns[c]:
		return max(own, representative(semantics.Classify(c.Type)))
	}
	return open // it comes from any row of the group
}

// of returns the freedom of an expression, which may be nil.
func (s scope) of(e parse.Expr) freedom {
	if e == nil {
		return fixed
	}
	isGroupKey := func(term semantics.Term) bool { return isTerm(s.block, term, nil, e) }
	if s.group != nil && slices.ContainsFunc(s.block.Group, isGroupKey) {
		return max(s.perRow().of(e), representative(s.unit.TypeOf(e)))
	}
	switch x := e.(type) {
	case *parse.Paren:
		return s.of(x.Expr)
	case *parse.ColumnRef:
		return s.ofName(x)
	case *parse.Variable:
		return open
	case *parse.Match: // relevance depends on the other rows of a shard
		return open
	case *parse.FuncCall:
		return s.ofCall(x)
	case *parse.Subquery:
		if q := s.unit.Queries[x.Query]; q != nil && x.Kind == "EXISTS" && !s.query(q).openRows {
			return s.ofCorrelation(q) // it does not matter which rows a LIMIT chooses
		}
		return s.ofOperands(e)
	case *parse.Binary:
		if slices.Contains([]string{"=", "<=>", "<>", "<", "<=", ">", ">="}, x.Op) {
			return compared(s.ofOperands(e))
		}
	case *parse.InExpr, *parse.Between, *parse.IsExpr:
		return compared(s.ofOperands(e))
	}
	return computed(s.ofOperands(e))
}

// compared returns the freedom of a comparison, which cannot tell equal values apart.
func compared(operands freedom) freedom {
	if operands == collated {
		return fixed
	}
	return operands
}

// computed returns the freedom of any other operation. HEX('a') and HEX('A') are not equal.
func computed(operands freedom) freedom {
	if operands == collated {
		return open
	}
	return operands
}

func (s scope) perRow() scope {
	s.group = nil
	return s
}

func (s scope) ofName(name *parse.ColumnRef) freedom {
	switch ref := s.unit.Refs[name]; {
	case ref.Column != nil:
		return s.ofReference(ref.Column)
	case ref.Output != nil && slices.Contains(s.block.Outputs, ref.Output):
		// An alias cannot be used in its own expression, so this ends.
		return s.of(ref.Output.Expr)
	}
	return open
}

// ofOperands returns the greatest freedom among the direct operands of e.
func (s scope) ofOperands(e parse.Expr) (greatest freedom) {
	parse.Walk(e, func(n parse.Node) bool {
		if n == parse.Node(e) {
			return true
		}
		switch x := n.(type) {
		case parse.Query:
			greatest = max(greatest, s.ofSubquery(x))
		case parse.Expr:
			greatest = max(greatest, s.of(x))
		default:
			return true
		}
		return false
	})
	return greatest
}

func (s scope) ofSubquery(node parse.Query) freedom {
	q := s.unit.Queries[node]
	if q == nil || s.query(q).choosesRows() {
		return open
	}
	return max(s.query(q).freestColumn(), s.ofCorrelation(q))
}

// ofCorrelation returns the freedom that a subquery gets from the columns of a group.
func (s scope) ofCorrelation(q *semantics.Query) (greatest freedom) {
	if s.group == nil {
		return fixed
	}
	q.Walk(q.Node, func(u *semantics.Unit, n parse.Node) bool {
		if name, ok := n.(*parse.ColumnRef); ok {
			if c := u.Refs[name].Column; c != nil && c.Source.Block == s.block {
				greatest = max(greatest, computed(s.ofReference(c)))
			}
		}
		return true
	})
	return greatest
}

func (s scope) ofCall(f *parse.FuncCall) freedom {
	// A stored function can call any of the others, whatever it declares.
	if props.Call(f)&^props.Sleep != 0 || props.IsStored(f, s.env.Mode) {
		return open
	}
	if f.Name == "ANY_VALUE" && s.group == nil {
		return s.ofOperands(f)
	}
	if f.Over != nil {
		return s.ofWindow(f)
	}
	if !semantics.IsAggregate(f) {
		return computed(s.ofOperands(f))
	}
	return s.ofAggregate(f, s.perRow().ofOperands(f))
}

func (s scope) ofAggregate(f *parse.FuncCall, operands freedom) freedom {
	var argument semantics.Type
	if len(f.Args) == 1 {
		argument = s.unit.TypeOf(f.Args[0])
	}
	switch f.Name {
	case "COUNT":
		return compared(operands)
	case "MIN", "MAX":
		return max(operands, representative(argument))
	case "BIT_AND", "BIT_OR", "BIT_XOR":
		return computed(operands)
	case "SUM", "AVG":
		// The rounding of a floating-point sum depends on the order of its terms.
		if argument.Class == semantics.Exact {
			return computed(operands)
		}
	case "GROUP_CONCAT":
		sortsItsValues := len(f.Args) == 1 && len(f.OrderBy) == 1 &&
			slices.Equal(f.Args[0].Range().Text(s.unit.Src), f.OrderBy[0].Expr.Range().Text(s.unit.Src))
		if sortsItsValues && representative(argument) == fixed {
			return computed(operands)
		}
	}
	return open
}

// ofWindow returns the freedom of a window function. Most depend on the order of ties.
func (s scope) ofWindow(f *parse.FuncCall) freedom {
	operands := s.ofOperands(f)
	switch {
	case f.Over.Name.Name != "", operands == open:
		return open
	case f.Name == "RANK", f.Name == "DENSE_RANK":
		return fixed
	}
	// The tree lacks frames, so only an empty OVER () is known to have none.
	const emptyOver = len("OVER ()")
	if f.Over.End-f.Over.Start <= emptyOver {
		return s.ofAggregate(f, operands)
	}
	return open
}
