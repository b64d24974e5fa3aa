package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// AverageUse says how a statement uses the result of AVG. A server computes with more digits of an
// average than it prints, and SUM / COUNT does not reproduce them in every context.
type AverageUse uint8

// Uses of an average. Only the first one needs the individual rows.
const (
	Computed AverageUse = iota
	Printed             // returned or sorted at its declared scale
	Rounded             // the argument of ROUND, with at most shortScale digits
	Compared            // compared with an exact number that has at most shortScale digits after the point
)

// shortScale is the default of div_precision_increment, and so the least scale of an average.
const shortScale = 4

// UseOfAverage classifies a call of AVG in s.
func (t *Tree) UseOfAverage(s *Select, f *parse.FuncCall) AverageUse {
	use, is := Computed, func(e parse.Expr) bool { return semantics.Unparen(e) == parse.Expr(f) }
	alias := s.aliasUses(f)
	for _, o := range s.Outputs {
		e := o.Expr
		if c, ok := e.(*parse.FuncCall); ok && (c.Name == "IFNULL" || c.Name == "COALESCE") && len(c.Args) == 2 &&
			t.isShort(s.Unit, c.Args[1]) {
			e = c.Args[0]
		}
		if is(e) && alias == 0 && s.Query == t.Root.Unparen() && s.Into == nil {
			use = Printed
		}
	}
	if slices.ContainsFunc(s.OrderBy, func(o parse.OrderItem) bool { return is(o.Expr) }) {
		use = Printed
	}
	t.Walk(t.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			if x.Name == "ROUND" && len(x.Args) > 0 && is(x.Args[0]) && all(x.Args[1:], func(e parse.Expr) bool {
				digits, ok := t.number(u, e)
				return ok && digits <= shortScale
			}) {
				use = Rounded
			}
		case *parse.Binary:
			for _, sides := range [][2]parse.Expr{{x.Left, x.Right}, {x.Right, x.Left}} {
				if sub, ok := sides[0].(*parse.Subquery); ok && sub.Kind == "" && u.Queries[sub.Query] == s.Query &&
					len(s.Outputs) == 1 && len(s.Group)+alias == 0 {
					sides[0] = s.Outputs[0].Expr
				}
				if is(sides[0]) && isComparison(x.Op) && t.isShort(u, sides[1]) {
					use = Compared
				}
			}
		}
		return true
	})
	return use
}

func (t *Tree) isShort(u *semantics.Unit, e parse.Expr) bool {
	t.ctx.Guard(semantics.Expr{Unit: u, Node: e})
	x := u.TypeOf(e)
	return x.Class == semantics.Exact && x.Scale <= shortScale
}

// aliasUses counts the references to the select item that contains f, except whole sort keys.
func (s *Select) aliasUses(f *parse.FuncCall) (n int) {
	for c, ref := range s.Refs {
		if o := ref.Output; o != nil && o.Item != nil && o.Item.Start <= f.Start && f.End <= o.Item.End &&
			!slices.ContainsFunc(s.OrderBy, func(key parse.OrderItem) bool { return key.Expr == parse.Expr(c) }) {
			n++
		}
	}
	return n
}

func isComparison(op string) bool {
	return slices.Contains([]string{"=", "<>", "<", "<=", ">", ">="}, op)
}
