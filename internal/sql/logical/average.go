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
	use := Computed
	isCall := func(e parse.Expr) bool { return semantics.Unparen(e) == parse.Expr(f) }
	// Through an alias, another clause may compute with the value.
	aliased := s.usesAliasOf(f)

	// Only the client is certain to see no more than the printed digits.
	goesToClient := s.Query == t.Root.Unparen() && s.Into == nil && !aliased
	for _, o := range s.Outputs {
		if isCall(t.withoutDefault(s.Unit, o.Expr)) && goesToClient {
			use = Printed
		}
	}
	if slices.ContainsFunc(s.OrderBy, func(key parse.OrderItem) bool { return isCall(key.Expr) }) {
		use = Printed
	}

	// In x > (SELECT AVG(a) FROM t), the subquery stands for the call.
	isValueOfCall := func(u *semantics.Unit, e parse.Expr) bool {
		sub, ok := e.(*parse.Subquery)
		if !ok || sub.Kind != "" || u.Queries[sub.Query] != s.Query {
			return isCall(e)
		}
		onlyResult := len(s.Outputs) == 1 && len(s.Group) == 0 && !aliased
		return onlyResult && isCall(s.Outputs[0].Expr)
	}
	t.Walk(t.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			// Rounding to few digits hides those in which SUM / COUNT differs.
			if x.Name != "ROUND" || len(x.Args) == 0 || !isCall(x.Args[0]) {
				break
			}
			fewDigits := all(x.Args[1:], func(e parse.Expr) bool {
				digits, ok := t.number(u, e)
				return ok && digits <= shortScale
			})
			if fewDigits {
				use = Rounded
			}
		case *parse.Binary:
			// So does a comparison with a number that has few digits.
			for _, sides := range [][2]parse.Expr{{x.Left, x.Right}, {x.Right, x.Left}} {
				if isComparison(x.Op) && isValueOfCall(u, sides[0]) && t.isShort(u, sides[1]) {
					use = Compared
				}
			}
		}
		return true
	})
	return use
}

// withoutDefault returns x for IFNULL(x, 0) and COALESCE(x, 0), which print x unchanged. It returns
// any other expression as it is.
func (t *Tree) withoutDefault(u *semantics.Unit, e parse.Expr) parse.Expr {
	f, ok := e.(*parse.FuncCall)
	if !ok || len(f.Args) != 2 {
		return e
	}
	// A default with a larger scale would raise that of the result.
	if (f.Name == "IFNULL" || f.Name == "COALESCE") && t.isShort(u, f.Args[1]) {
		return f.Args[0]
	}
	return e
}

// isShort reports whether e is an exact number with at most shortScale digits after the point.
func (t *Tree) isShort(u *semantics.Unit, e parse.Expr) bool {
	t.ctx.Guard(semantics.Expr{Unit: u, Node: e}) // 1.5 and 1.55555 have the same fingerprint
	typ := u.TypeOf(e)
	return typ.Class == semantics.Exact && typ.Scale <= shortScale
}

// usesAliasOf reports whether a name refers to the select item that contains f, other than as a
// whole sort key.
func (s *Select) usesAliasOf(f *parse.FuncCall) bool {
	for name, ref := range s.Refs {
		if ref.Output == nil || ref.Output.Item == nil {
			continue
		}
		containsCall := ref.Output.Item.Start <= f.Start && f.End <= ref.Output.Item.End
		// ORDER BY mean sorts the printed values, but ORDER BY mean * 3 does not.
		isSortKey := slices.ContainsFunc(s.OrderBy, func(key parse.OrderItem) bool { return key.Expr == name })
		if containsCall && !isSortKey {
			return true
		}
	}
	return false
}

func isComparison(op string) bool {
	return slices.Contains([]string{"=", "<>", "<", "<=", ">", ">="}, op)
}
