package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// One server stores an assigned value at once. The gateway selects it first, often through a
// derived table, and a server changes some values on that way. This file finds the expressions that
// can have such a value, so that they are widened or refused.

// widened is exact.Widened. The derived table of modifier.query could otherwise cut the string off.
func widened(text *plan.Text) *plan.Text {
	return plan.Wrap(exact.WidenedPrefix, text, exact.WidenedSuffix)
}

// mayOutgrowType is false for the parts of a string expression that are known to fit their types.
// A number is not among them, because the text of a DOUBLE can be longer than its type says.
func mayOutgrowType(u *semantics.Unit, n parse.Node) bool {
	switch x := n.(type) {
	case *parse.FuncCall:
		fitting := []string{"CONCAT", "CONCAT_WS", "COALESCE", "IFNULL", "IF", "MIN", "MAX", "UUID"}
		return !slices.Contains(fitting, x.Name)
	case *parse.Paren, *parse.Subquery, *parse.CaseExpr:
		return false
	case parse.Expr:
		return u.TypeOf(x).Class != semantics.Text
	}
	return false
}

// outgrowsType reports whether a function's result is known to be too long for its type at times.
func (p *assignmentPlanner) outgrowsType(function string) bool {
	if p.b.env.Mode.MariaDB {
		return slices.Contains(readersOfArguments[function], plan.ReadAsElement) // JSON_SET and its like
	}
	return function == "REPLACE"
}

// mayBeCutString reports whether e may return a string that has outgrown its type, from a function
// whose result type is unknown.
func (p *assignmentPlanner) mayBeCutString(u *semantics.Unit, e parse.Expr) bool {
	u, e = resultOf(u, e)
	if operands := returnedOperands(e); len(operands) > 0 {
		return slices.ContainsFunc(operands, func(operand parse.Expr) bool { return p.mayBeCutString(u, operand) })
	}
	call, ok := e.(*parse.FuncCall)
	if !ok || call.CastType != "" || u.TypeOf(e).Class != semantics.Unknown {
		return false
	}
	others := []string{"COUNT", "SUM", "AVG", "STR_TO_DATE", "INSTR", "LOCATE", "FIND_IN_SET", "JSON_LENGTH"}
	reader := readerOfFunction[call.Name]
	isNoString := reader == plan.ReadAsNumber || reader == plan.ReadAsDate || slices.Contains(others, call.Name)
	return !isNoString && callsAny(u, e, p.outgrowsType)
}

// callsAny reports whether e, or a view or derived table that it reads, calls a matching function.
func callsAny(u *semantics.Unit, e parse.Expr, matches func(function string) bool) bool {
	return dependsOn(u, e, func(_ *semantics.Unit, n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		return ok && matches(call.Name)
	})
}

// dependsOn reports whether a node matches in e, or in the expression behind any of its columns. Of
// a subquery, it searches only the select list.
func dependsOn(u *semantics.Unit, e parse.Expr, matches func(*semantics.Unit, parse.Node) bool) (found bool) {
	u.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
		found = found || matches(u, n)
		if ref, ok := n.(*parse.ColumnRef); ok && !found {
			inner, result := resultOf(u, ref)
			found = result != parse.Expr(ref) && dependsOn(inner, result, matches)
		}
		if block, ok := n.(*parse.SelectStmt); ok {
			found = found || slices.ContainsFunc(block.Items, func(item parse.SelectItem) bool {
				return item.Expr != nil && dependsOn(u, item.Expr, matches)
			})
			return false
		}
		return !found
	})
	return found
}

// mayBeAltered reports whether e may be a string that does not fit its own type, so that the
// derived table of modifier.query would change it. A server underestimates the length of a
// subquery's FLOAT, and MariaDB also that of a number that is computed from a FLOAT or DOUBLE(M,D).
// A server also lets JSON functions return bytes that are no characters.
func (p *assignmentPlanner) mayBeAltered(e parse.Expr) (found bool) {
	isNoUTF8 := func(c *semantics.Column) bool {
		isText := c != nil && c.Type != nil && c.Type.Charset != ""
		return hasKind(c, value.KindBytes) || isText && !strings.HasPrefix(c.Type.Charset, "utf8")
	}
	isWide := func(u *semantics.Unit, n parse.Node) bool {
		ref, ok := n.(*parse.ColumnRef)
		return ok && u.ColumnOf(ref) != nil && isWideText(u.ColumnOf(ref).Type)
	}
	isShortened := func(c *semantics.Column) bool {
		return isFloat(c) || hasKind(c, value.KindDouble) && hasFixedScale(c.Type)
	}
	mayBeString := !p.TypeOf(e).Numeric() && !mayBeRoundedDouble(p.Unit, e)
	p.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Subquery:
			found = found || mayBeString && mayReturn(u, x, isFloat)
		case *parse.FuncCall:
			if x.Name == "JSON_UNQUOTE" && len(x.Args) == 1 {
				found = found || mayReturn(u, x.Args[0], isNoUTF8)
			}
			found = found || strings.HasPrefix(x.Name, "JSON_") && dependsOn(u, x, isWide)
		}
		for _, operand := range arithmeticOperands(n, func(parse.Expr) bool { return true }) {
			mayBeCut := mayBeString && p.b.env.Mode.MariaDB
			found = found || mayBeCut && mayReturn(u, operand, isShortened)
		}
		return !found
	})
	return found
}

// timeInDocument describes what putsTimeIntoDocument finds, for an error.
const timeInDocument = "a JSON document with a TIME without CAST"

// putsTimeIntoDocument reports whether n is a call that makes a TIME a part of a JSON document.
// MySQL changes the hours of a long TIME each time that it copies such a document.
func putsTimeIntoDocument(u *semantics.Unit, n parse.Node) bool {
	call, isCall := n.(*parse.FuncCall)
	if !isCall || !strings.HasPrefix(call.Name, "JSON_") && call.CastType != "JSON" {
		return false
	}
	return slices.ContainsFunc(call.Args, func(arg parse.Expr) bool { return mayBeLongTime(u, arg) })
}

func mayBeLongTime(u *semantics.Unit, e parse.Expr) bool {
	u, e = resultOf(u, e)
	return hasKind(u.ColumnOf(e), value.KindTime) || props.MayComputeLongTime(e) ||
		slices.ContainsFunc(returnedOperands(e), func(result parse.Expr) bool { return mayBeLongTime(u, result) })
}

// checkDocuments refuses an INSERT whose gathered rows may have such a document.
func (ins *insertPlanner) checkDocuments(source parse.Node) error {
	found := false
	ins.Walk(source, func(u *semantics.Unit, n parse.Node) bool {
		// Only a select list can pass a document on to the rows.
		if block, isBlock := n.(*parse.SelectStmt); isBlock {
			found = found || slices.ContainsFunc(block.Items, func(item parse.SelectItem) bool {
				return item.Expr != nil && dependsOn(u, item.Expr, putsTimeIntoDocument)
			})
		}
		return !found
	})
	if e, isValue := source.(parse.Expr); isValue {
		found = found || dependsOn(ins.Unit, e, putsTimeIntoDocument)
	}
	if found && !ins.b.env.Mode.MariaDB {
		return errcode.New(errcode.Unsupported, "across shards, "+timeInDocument, "use CAST(value AS CHAR)")
	}
	return nil
}

// computesWithLongBit reports whether e has arithmetic on a BIT(64), other than by bit operators.
// It depends on the plan of the query whether MariaDB takes the highest bit for a sign.
func (p *assignmentPlanner) computesWithLongBit(e parse.Expr) (found bool) {
	isLongBit := func(c *semantics.Column) bool { return isBit(c) && c.Type.Length == 64 }
	p.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
		if part, ok := n.(parse.Expr); ok {
			p.markOperands(part, func(reader plan.Reader, operands ...parse.Expr) {
				computes := reader == plan.ReadAsNumber || reader == plan.ReadToNegate
				for _, operand := range operands {
					found = found || computes && mayReturn(u, operand, isLongBit)
				}
			})
		}
		return !found
	})
	return found
}
