package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// splitter divides the expressions of one target between Modify.Select and the row's own shard. The
// shard keeps all that it can compute, so that its conversions and warnings are the usual ones.
type splitter struct {
	*modifier
	target   *dmlTarget
	out      *plan.ModifyTarget
	assigned []*semantics.Column // by the assignments so far
	// known holds the literals that assigned columns are certain to contain.
	known map[*semantics.Column]parse.Expr
}

func (s *splitter) split() {
	var set, returning []*plan.Text
	s.known = map[*semantics.Column]parse.Expr{}
	for _, a := range s.target.set {
		set = append(set, plan.Wrap(value.Ident(a.column.Name)+" = ", s.local(a.value, a.column), ""))
		s.assigned, s.known[a.column] = append(s.assigned, a.column), nil
		if x, ok := a.value.(*parse.Literal); ok && x.Kind == parse.LitInt &&
			strings.HasSuffix(a.column.Type.Base, "int") &&
			!a.column.Type.Zerofill && x.End-x.Start < semantics.Classify(a.column.Type).Digits-1 && s.sequential() {
			s.known[a.column] = x
		}
	}
	for _, o := range s.Root.Outputs {
		item := plan.FixedText("NULL")
		if o.Expr != nil {
			item = s.local(o.Expr, nil)
			s.b.guard(o.Item.Span)
		} else if c := baseColumn(o.Column); c != nil && c.Source == s.target.Source {
			item = plan.FixedText(value.Ident(c.Name))
		} else {
			s.refuse("RETURNING * of a view with computed columns")
		}
		returning = append(returning, plan.Wrap("", item, " AS "+value.Ident(o.Name)))
	}
	s.out.Set, s.out.Returning = plan.JoinTexts(set, ", "), plan.JoinTexts(returning, ", ")
}

func (s *splitter) refuse(what string) {
	s.err = cmp.Or[error](s.err, errcode.New(errcode.Unsupported, "across shards, "+what, "split the statement"))
}

// sequential reports whether an assignment sees the results of the earlier ones. A server that
// joins tables updates only the first in place, and only if it does not read that table again.
func (s *splitter) sequential() bool {
	for t := s.target.Source; t != nil; t = t.Block.View {
		if t != t.Block.Sources[0] {
			return false
		}
	}
	return !slices.ContainsFunc(s.Sources, func(o *semantics.Source) bool {
		return o != s.target.Source && o.Def == s.target.Def &&
			(o.Block == s.target.Block || s.b.env.Mode.MariaDB && o.Block.Parent != nil)
	})
}

// needs describes where an expression can be evaluated.
type needs struct {
	selected bool // it has a part that only Select can compute
	row      bool // it depends on the progress of the update
	inexact  bool // its text may be rounded, or may be the label of a number
}

func (s *splitter) needsOf(e parse.Node) (n needs) {
	copied := hasCopies(s.target.Source)
	parse.Walk(e, func(node parse.Node) bool {
		switch x := node.(type) {
		case parse.Query:
			n.selected = true
		case *parse.ColumnRef:
			s.columnNeeds(s.ColumnOf(x), &n)
		case *parse.Default:
			n.row = true
		case *parse.Variable:
			if x.System || s.changesState() { // the copies must not each read their own
				n.selected, n.row = n.selected || copied, n.row || !copied && !x.System
			}
		case *parse.Binary:
			n.inexact = n.inexact || x.Op == "/"
		case *parse.FuncCall:
			n.inexact = n.inexact || x.Name == "AVG"
			if x.Name == "LAST_INSERT_ID" && len(x.Args) > 0 {
				n.row = true
			} else if s.EffectOfCall(x) != logical.Pure && (copied || !props.IsStored(x, s.b.env.Mode)) {
				n.selected = true
			}
		}
		return true
	})
	return n
}

func (s *splitter) columnNeeds(named *semantics.Column, n *needs) {
	c := baseColumn(named)
	switch {
	case c == nil || c.Source != s.target.Source:
		n.selected = true
		n.row = n.row || s.sequential() && s.readsAssigned(named)
	case !slices.Contains(s.assigned, c) || s.known[c] != nil:
	case s.sequential():
		n.row = true
	default:
		n.selected = true
	}
	if named != nil && named.Type != nil {
		n.inexact = n.inexact || named.Type.Kind == value.KindFloat || named.Type.Values != nil
	}
}

// readsAssigned reports whether a column of a view is computed from an assigned column.
func (s *splitter) readsAssigned(c *semantics.Column) (found bool) {
	if c == nil || !updatable(c.Source) {
		return slices.Contains(s.assigned, c)
	}
	q := c.Source.Query
	parse.Walk(q.Outputs[slices.Index(c.Source.Columns, c)].Expr, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			found = found || s.readsAssigned(q.ColumnOf(ref))
		}
		return !found
	})
	return found
}

// local returns e as the row's shard evaluates it. column receives the value, and may be nil.
func (s *splitter) local(e parse.Expr, column *semantics.Column) *plan.Text {
	ed, operands := s.uncommented(), map[parse.Node]bool{}
	parse.Walk(e, func(node parse.Node) bool {
		n := s.needsOf(node)
		whole := n.selected && !n.row
		switch x := node.(type) {
		case parse.Query:
			s.refuse("a subquery that uses a column or variable that the same SET assigns")
			return false
		case *parse.Tuple, *parse.Interval, *parse.Collate, *parse.RawExpr:
			return true
		case *parse.Paren:
			operands[x.Expr] = operands[x]
			return true
		case *parse.Subquery:
			whole = whole && (x.Kind == "EXISTS" || x.Kind == "" && len(s.Queries[x.Query].Outputs) < 2)
		case *parse.Binary:
			if n.inexact && slices.Contains([]string{"+", "-", "*", "/"}, x.Op) { // keep the hidden digits
				operands[x.Left], operands[x.Right] = true, true
				return true
			}
		}
		x, ok := node.(parse.Expr)
		if !ok || !whole {
			s.keep(ed, node, column)
			return true
		}
		numeric := operands[x] || column != nil && holdsNumbers(column.Type)
		if c := s.ColumnOf(e); c != nil && c.Type != nil && c.Type.Kind == value.KindFloat && !s.b.env.Mode.MariaDB {
			numeric = true // MySQL stores all digits even in a string column
		}
		padded := !numeric && column != nil && x == unparenExpr(e) && s.isQuotient(x)
		ed.substitute(x.Range(), s.selectValue(x, padded || numeric && n.inexact))
		s.out.Values[len(s.out.Values)-1].Padded = padded
		return false
	})
	return ed.compile(e.Range())
}

// keep adapts a node that stays in the shard's statement, which names only the target's table.
func (s *splitter) keep(ed *editor, node parse.Node, column *semantics.Column) {
	copied := hasCopies(s.target.Source)
	switch x := node.(type) {
	case *parse.ColumnRef:
		if c := baseColumn(s.ColumnOf(x)); c != nil {
			ed.substitute(x.Span, plan.FixedText(value.Ident(c.Name)))
		} else {
			s.refuse("a computed column of a view that uses a column that the same SET assigns")
		}
	case *parse.Default:
		if x.Column.Name != "" {
			if column = s.target.Column(x.Column.Name); column == nil ||
				slices.ContainsFunc(s.Root.Block.Sources, func(o *semantics.Source) bool {
					return o.Def != s.target.Def && o.Column(x.Column.Name) != nil
				}) {
				s.refuse("DEFAULT() of a column of another table or a view")
				return
			}
			ed.replace(x.Span, "DEFAULT("+value.Ident(column.Name)+")")
		}
		if copied && column != nil && column.Def.DefaultIsExpr && s.b.env.Props().VariesByServer(nil, column.Def.Default) {
			s.err = errcode.New(errcode.CopiesDiffer, s.target.Table.String(),
				"the default of "+column.Name+" is nondeterministic")
		}
	case *parse.Binary:
		if x.Op == ":=" && copied {
			s.refuse("assigning a variable from an updated column of a reference table")
		}
	case *parse.FuncCall:
		if x.Name == "LAST_INSERT_ID" || s.EffectOfCall(x) == logical.Pure {
			return
		}
		if copied || !props.IsStored(x, s.b.env.Mode) {
			s.refuse(x.Name + "() of a column that the same SET assigns")
		} else {
			s.b.keptCalls = append(s.b.keptCalls, x)
		}
	}
}

func (s *splitter) isQuotient(e parse.Expr) bool {
	if sub, ok := e.(*parse.Subquery); ok && len(s.Queries[sub.Query].Outputs) == 1 {
		e = s.Queries[sub.Query].Outputs[0].Expr
	}
	return s.TypeOf(e).Class == semantics.Quotient
}

func holdsNumbers(t *catalog.Type) bool {
	return semantics.Classify(t).Numeric() || t.Kind == value.KindBit || t.Kind == value.KindYear
}

// selectValue adds e to Select and returns its placeholder. precise requests SelectedValue.Precise.
func (s *splitter) selectValue(e parse.Expr, precise bool) *plan.Text {
	parse.Walk(e, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			if c := baseColumn(s.ColumnOf(ref)); s.known[c] != nil {
				s.op.Sequential = s.b.env.Mode.MariaDB
				s.b.guard(s.known[c].Range())
				s.ed.substitute(ref.Span,
					plan.Wrap("CAST(", s.ed.compile(s.known[c].Range()), " AS "+castTarget(c.Type)+")"))
			}
		}
		return true
	})
	text, class := plan.Wrap("(", s.ed.compile(e.Range()), ")"), s.TypeOf(e).Class
	v, c := plan.SelectedValue{At: len(s.items)}, s.ColumnOf(e)
	switch {
	case c != nil && c.Type != nil && (class == semantics.Text || c.Type.Kind == value.KindJSON):
		v.Type, s.items = c.Type, append(s.items, transferText(text, c.Type))
	case precise && class != semantics.Text && s.EffectOf(s.Unit, e) != logical.Serial:
		v.Precise, s.items = v.At+1, append(s.items, text, plan.Wrap("", text, " * 1.000000000000000000"))
	default:
		s.items = append(s.items, text)
		if class == semantics.Unknown || class == semantics.Text {
			v.Bytes = -1 // the position is known when all items are
		}
	}
	s.out.Values = append(s.out.Values, v)
	return plan.TableText(len(s.out.Values) - 1)
}
