package stored

import (
	"fmt"
	"math"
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
	// A server pads the shortest digits that identify the number with zeros, and not with the
	// further digits of its binary fraction.
	whole, decimals, _ := strings.Cut(strconv.FormatFloat(number, 'f', -1, 64), ".")
	if len(decimals) > d.typ.Scale || d.typ.Scale == 0 {
		return strconv.FormatFloat(number, 'f', d.typ.Scale, 64)
	}
	return whole + "." + decimals + strings.Repeat("0", d.typ.Scale-len(decimals))
}

// exceededLimit returns the end of its type's range that d lies beyond, as a literal, or "". For
// example, a FLOAT(8,2) rounds 999999.99 to 1000000, but rejects that number as out of its range.
func (d datum) exceededLimit() string {
	largest := "0" + strings.Repeat("9", d.typ.Length-d.typ.Scale) + "." + strings.Repeat("9", d.typ.Scale) + "e0"
	limit, _ := strconv.ParseFloat(largest, 64)
	number, _ := strconv.ParseFloat(string(d.data), 64)
	switch {
	case number > limit:
		return largest
	case number < -limit:
		return "-" + largest
	}
	return ""
}

// withFixedScale returns a subquery with the value and the type of d. For NULL it has no row.
func (d datum) withFixedScale() string {
	// MySQL's parser of JSON numbers can change the last digit. Its conversion of strings cannot.
	element := ""
	if !d.isNull() {
		element = `"` + string(d.data) + `"`
	}
	length := d.typ.Length
	if d.exceededLimit() != "" {
		length++
	}
	return fmt.Sprintf("(SELECT v FROM JSON_TABLE(_utf8mb4'[%s]', '$[*]' COLUMNS (v %s(%d,%d) PATH '$')) scaled)",
		element, d.typ.Base, length, d.typ.Scale)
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

// checkFixedScale refuses the uses of a variable with a fixed scale that no other expression is
// known to match.
func (r *Runner) checkFixedScale(d datum, s *program.SQL, ref program.Ref) error {
	if !hasFixedScale(d.typ) || d.isNull() {
		return nil
	}
	const variable = "a FLOAT(M,D) or DOUBLE(M,D) variable "
	number, _ := strconv.ParseFloat(string(d.data), 64)
	choice, _ := outermostChoice(s.Tree, ref.Span)
	// MySQL's IF(c, v, 'a') is a string, but gives an addition all digits of the FLOAT.
	isChosenAsNumber := choice != ref.Span && r.printsNumber(s, ref.Span) && r.passesNumberOn(s, choice)
	switch {
	// As an integer, the number of a subquery would wrap around, unlike that of a variable.
	case math.Abs(number) >= math.MaxInt64 && ref.Use != program.Stored:
		return refuse(variable + "beyond the range of BIGINT in an expression")
	case r.mariaDB:
		return nil
	case isChosenAsNumber:
		return refuse(variable + "in a choice with a string that is used as a number")
	case isFilteredIndirectly(s.Tree, ref.Span, ref.Use):
		return refuse(variable + "that is compared in HAVING, in a row or with a subquery")
	}
	return nil
}

// isFilteredIndirectly reports whether a place is an operand of a comparison for which it is not
// known if MySQL uses the scale of a variable. That depends on how its optimizer rewrites a HAVING
// clause, or a filter that compares rows or has a subquery.
func isFilteredIndirectly(tree parse.Statement, at parse.Span, use program.Use) bool {
	encloses := func(n parse.Node) bool { return n.Range().Start <= at.Start && at.End <= n.Range().End }
	isInHaving := contains(tree, func(n parse.Node) bool {
		query, ok := n.(*parse.SelectStmt)
		return ok && query.Having != nil && encloses(query.Having)
	})
	isInRowOrBeforeSubquery := false
	switch x := parentOf(tree, at).(type) {
	case *parse.Tuple:
		isInRowOrBeforeSubquery = true
	case *parse.InExpr:
		isInRowOrBeforeSubquery = x.Query != nil
	case *parse.Binary:
		subquery, ok := x.Right.(*parse.Subquery)
		isInRowOrBeforeSubquery = ok && subquery.Kind != ""
	}
	if isInRowOrBeforeSubquery {
		return isInHaving || isInFilter(tree, at)
	}
	return isInHaving && use == program.Compared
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
