package planner

import (
	"bytes"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A server converts a constant to the type of a date, time, YEAR, BIGINT or DECIMAL column that it
// is compared with. It converts neither another column, nor a constant beside a constant. A
// comparison can therefore change when a write replaces one of its columns with a constant. This
// file lists the operands that are known to be safe beside each of those types.

// convertsConstants reports whether a comparison of operands can have another result if a constant
// replaces a column in one of them. isNumber and typeOf are as for operandUses.
func (a *analysis) convertsConstants(
	operands []parse.Expr, isNumber func(parse.Expr) bool, typeOf func(parse.Node) *catalog.Type,
) bool {
	var hasDate, hasTime, hasYear, hasLongNumber bool
	var others []parse.Expr
	for _, e := range operands {
		e = semantics.Unparen(e)
		t := typeOf(e)
		switch {
		case t == nil:
			others = append(others, e)
		case t.Kind == value.KindDate, t.Kind == value.KindDateTime:
			hasDate = true
		case t.Kind == value.KindTime:
			hasTime = true
		case t.Kind == value.KindYear:
			hasYear = true
		default:
			hasLongNumber = hasLongNumber || t.Base == "bigint" || t.Kind == value.KindDecimal
			others = append(others, e)
		}
	}
	isMySQL := !a.b.env.Mode.MariaDB
	switch {
	case hasDate || hasTime:
		return hasYear || slices.ContainsFunc(others, func(e parse.Expr) bool {
			if !mayBeConstant(e) {
				return isNumber(e)
			}
			// MySQL reads a string as a time only beside the column.
			mayBecomeTime := hasTime && isMySQL && !a.isTimeOrNull(e)
			return !isNeverNumber(e) || mayBecomeTime
		})
	case hasYear:
		return !all(others, a.isSafeBesideYear)
	}
	return hasLongNumber && slices.ContainsFunc(others, a.changesBesideLongNumber)
}

// mayBeConstant reports whether e reads no variable, and no column apart from those of its
// subqueries.
func mayBeConstant(e parse.Expr) bool {
	varies := false
	parse.Walk(e, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			varies = true
		case *parse.Variable:
			varies = varies || !x.System
		case parse.Query:
			return false
		}
		return !varies
	})
	return !varies
}

// timeFunctions are common functions that return a TIME.
var timeFunctions = []string{"CURTIME", "CURRENT_TIME", "UTC_TIME", "TIME", "MAKETIME", "SEC_TO_TIME"}

// isNeverNumber reports whether a constant is known not to be a number. A parameter takes the type
// of what it is compared with.
func isNeverNumber(e parse.Expr) bool {
	if chosen := chosenOperands(e); len(chosen) > 0 {
		return all(chosen, isNeverNumber)
	}
	switch x := e.(type) {
	case *parse.Param:
		return true
	case *parse.Literal:
		return slices.Contains([]parse.LitKind{parse.LitString, parse.LitTemporal, parse.LitNull}, x.Kind)
	case *parse.FuncCall:
		others := []string{"ADDTIME", "SUBTIME", "DATE_FORMAT", "CONCAT"}
		isListed := x.Schema.Name == "" && slices.Contains(slices.Concat(timeFunctions, others), x.Name)
		if isListed || x.CastType == "TIME" || x.CastType == "CHAR" {
			return true
		}
	}
	return props.ReturnsDate(e)
}

// isTimeOrNull reports whether a constant is known to have the type TIME, or to be NULL.
func (a *analysis) isTimeOrNull(e parse.Expr) bool {
	switch x := e.(type) {
	case *parse.Param:
		return true
	case *parse.Literal:
		isTimestamp := bytes.HasPrefix(bytes.ToUpper(x.Text(a.b.src)), []byte("TIMESTAMP"))
		isTime := bytes.HasPrefix(bytes.ToUpper(x.Text(a.b.src)), []byte("TIME")) && !isTimestamp
		return x.Kind == parse.LitNull || x.Kind == parse.LitTemporal && isTime
	case *parse.FuncCall:
		return x.CastType == "TIME" || x.Schema.Name == "" && slices.Contains(timeFunctions, x.Name)
	}
	return false
}

// isSafeBesideYear reports whether e means the same beside a YEAR column as beside a number. The
// server takes 20 and '20' for 2020 only beside the column.
func (a *analysis) isSafeBesideYear(e parse.Expr) bool {
	switch x := e.(type) {
	case *parse.Literal:
		text := a.decidingText(x)
		isIntegerOrString := x.Kind == parse.LitInt || x.Kind == parse.LitString
		if !isIntegerOrString {
			return x.Kind == parse.LitNull
		}
		isZeroString := x.Kind == parse.LitString && len(text) < len("0000") // it means 2000
		return !props.IsShortYear(text) && !isZeroString
	case *parse.FuncCall:
		return x.Schema.Name == "" && x.Name == "YEAR" && all(x.Args, isClock)
	}
	return false
}

func isClock(e parse.Expr) bool {
	call, ok := e.(*parse.FuncCall)
	return ok && len(call.Args) == 0 && props.ReturnsDate(call)
}

// changesBesideLongNumber reports whether e is a constant date, or a string or double that may have
// more digits than a double keeps. A server compares those exactly with a BIGINT or DECIMAL column,
// but as dates or doubles with another constant.
func (a *analysis) changesBesideLongNumber(e parse.Expr) bool {
	if !mayBeConstant(e) {
		return false
	}
	whole, _ := e.(*parse.Literal)
	found := props.ReturnsDate(e) || whole != nil && whole.Kind == parse.LitTemporal
	parse.Walk(e, func(n parse.Node) bool {
		if literal, ok := n.(*parse.Literal); ok {
			const exactDigits = 15
			text := a.decidingText(literal) // an integer has the fingerprint of a double
			number, err := strconv.ParseFloat(text, 64)
			isLongString := err == nil && literal.Kind == parse.LitString && len(text) > exactDigits
			isLargeDouble := math.Abs(number) >= math.Pow10(exactDigits) && strings.ContainsAny(text, "eE")
			found = found || isLongString || isLargeDouble
		}
		_, isQuery := n.(parse.Query)
		return !isQuery
	})
	return found
}

// decidingText returns a literal without its quotes, for a decision that depends on its value. The
// fingerprint omits the value, so a guard keeps the plan from being used for another.
func (a *analysis) decidingText(literal *parse.Literal) string {
	a.b.guard(literal.Span)
	return string(bytes.Trim(literal.Text(a.b.src), `'"`))
}
