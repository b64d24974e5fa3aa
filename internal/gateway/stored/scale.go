package stored

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// A server prints a FLOAT(M,D) or DOUBLE(M,D), and what it computes from one, with a fixed number
// of decimals. It also ignores the further digits in a comparison. No literal or CAST has such a
// type, but a column of JSON_TABLE does.

// hasFixedScale reports whether t, which may be nil, is FLOAT(M,D) or DOUBLE(M,D).
func hasFixedScale(t *catalog.Type) bool {
	return t != nil && isFloating(t) && strings.Contains(t.SQL, ",")
}

// textWithScale returns d, which is not NULL, as a server prints it.
func (d datum) textWithScale() string {
	number, _ := strconv.ParseFloat(string(d.data), 64) // a server has sent it as a DOUBLE
	return strconv.FormatFloat(number, 'f', d.typ.Scale, 64)
}

// withFixedScale returns a subquery with the value and the type of d. For NULL it has no row.
func (d datum) withFixedScale() string {
	return fmt.Sprintf("(SELECT v FROM JSON_TABLE(_utf8mb4'[%s]', '$[*]' COLUMNS (v %s(%d,%d) PATH '$')) scaled)",
		d.data, d.typ.Base, d.typ.Length, d.typ.Scale)
}

// isComputedIntoNumber reports whether the value at a place is only an operand of arithmetic whose
// result a write stores in a numeric column, as in SET total = total + NEW.price. The scale then
// has no effect, and a literal spares the write a subquery.
func (r *Runner) isComputedIntoNumber(s *program.SQL, at parse.Span) bool {
	switch s.Tree.(type) {
	case *parse.InsertStmt, *parse.UpdateStmt:
	default:
		return false
	}
	whole := at
	for r.passesNumberOn(s, whole) {
		whole = parentOf(s.Tree, whole).Range()
	}
	if whole == at {
		return false
	}
	// A variable in place of the whole expression shows where its result goes.
	text := slices.Concat(s.Text[:whole.Start], []byte(" result "), s.Text[whole.End:])
	tree, err := parse.Parse(text, r.back.Mode)
	if err != nil {
		return false
	}
	probe := program.NewSQL(text, tree, func(name *parse.ColumnRef) *program.Variable {
		if name.Start != whole.Start+1 {
			return nil
		}
		return &program.Variable{Type: typeNamed("double")}
	})
	return slices.ContainsFunc(probe.Refs, func(ref program.Ref) bool {
		return ref.Use == program.Stored && takesNumber(r.columnOf(tree, ref))
	})
}

// passesNumberOn reports whether the expression around a place uses only the number at that place,
// and returns a number.
func (r *Runner) passesNumberOn(s *program.SQL, at parse.Span) bool {
	parent := parentOf(s.Tree, at)
	if choice, alternatives := outermostChoice(s.Tree, at); choice != at {
		return !slices.ContainsFunc(alternatives, func(e parse.Expr) bool { return r.isString(s, e) })
	}
	switch x := parent.(type) {
	case *parse.Binary:
		return slices.Contains([]string{"+", "-", "*", "/"}, x.Op) && !addsInterval(x)
	case *parse.Unary:
		return x.Op == "-"
	case *parse.FuncCall:
		return x.Schema.Name == "" && (x.Name == "ABS" || x.Name == "ROUND")
	}
	return false
}

// isInFilter reports whether a place is in a WHERE or ON clause of its own query.
func isInFilter(tree parse.Statement, at parse.Span) (found bool) {
	encloses := func(n parse.Node) bool { return n.Range().Start <= at.Start && at.End <= n.Range().End }
	parse.Walk(tree, func(n parse.Node) bool {
		var filter parse.Expr
		switch x := n.(type) {
		case *parse.SelectStmt:
			filter = x.Where
		case *parse.UpdateStmt:
			filter = x.Where
		case *parse.DeleteStmt:
			filter = x.Where
		case *parse.JoinExpr:
			filter = x.On
		default:
			return true
		}
		if encloses(n) { // the walk visits the innermost one last
			found = filter != nil && encloses(filter)
		}
		return true
	})
	return found
}
