package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// mixesTypes reports whether e makes a server convert between types that have little in common.
// The digits and warnings of such a conversion depend on which operands are constant, and on
// whether the result passes through a temporary table. A write that the gateway takes apart changes
// both. typeOf is as for needsColumn.
func (a *analysis) mixesTypes(e parse.Expr, typeOf func(parse.Node) *catalog.Type) bool {
	return dependsOn(a.Unit, e, func(u *semantics.Unit, n parse.Node) bool {
		operands := arithmeticOperands(n, func(parse.Expr) bool { return false }) // without GREATEST
		takes := isUsedAsNumber
		if addsInteger(n) { // d + 0 is the usual way to get the digits of a date
			takes = func(t *catalog.Type) bool {
				return isUsedAsNumber(t) || semantics.Classify(t).Class == semantics.Temporal
			}
		}
		isUnusual := func(operand parse.Expr) bool { return !all(resultTypes(u, operand, typeOf), takes) }
		if !slices.ContainsFunc(operands, isInterval) && slices.ContainsFunc(operands, isUnusual) {
			return true
		}
		// A server drops a plus sign, and then copies its column by special rules.
		if sign, ok := n.(*parse.Unary); ok && sign.Op == "+" {
			return len(resultTypes(u, sign.Expr, typeOf)) > 0
		}
		if call, ok := n.(*parse.FuncCall); ok && call.Name == "NULLIF" && len(call.Args) == 2 {
			return convertsConstant(u, call.Args[0], call.Args[1], typeOf)
		}
		choice, ok := n.(parse.Expr)
		if !ok || len(chosenOperands(n)) < 2 {
			return false
		}
		types := resultTypes(u, choice, typeOf)
		isSpatial := func(t *catalog.Type) bool { return t.Kind == value.KindGeometry }
		if slices.ContainsFunc(types, isSpatial) && slices.ContainsFunc(chosenOperands(n), isValueLiteral) {
			return true
		}
		return !all(types, func(t *catalog.Type) bool { return choiceClass(t) == choiceClass(types[0]) })
	})
}

// convertsConstant reports whether a constant for e would change its type if it were compared with
// other. A server converts a constant to the type of a BIGINT, YEAR, date or time column beside it,
// and NULLIF then returns the converted value: 2 for 2.000, or 2002 beside a YEAR.
func convertsConstant(u *semantics.Unit, e, other parse.Expr, typeOf func(parse.Node) *catalog.Type) bool {
	column := u.ColumnOf(semantics.Unparen(other))
	if column == nil || column.Type == nil {
		return false
	}
	to := column.Type
	isBigint := to.Base == "bigint"
	if !isBigint && to.Kind != value.KindYear && semantics.Classify(to).Class != semantics.Temporal {
		return false
	}
	keepsValue := func(t *catalog.Type) bool {
		isInteger := t.Kind == value.KindInt || t.Kind == value.KindUint
		isSameType := t.Kind == to.Kind && t.Scale == to.Scale
		return isSameType || isBigint && isInteger
	}
	inner, result := resultOf(u, e)
	if t := inner.TypeOf(result); isBigint && t.Class == semantics.Exact && t.Scale == 0 {
		return false
	}
	types := resultTypes(u, e, typeOf)
	return len(types) == 0 || !all(types, keepsValue)
}

func isValueLiteral(e parse.Expr) bool {
	lit, ok := semantics.Unparen(e).(*parse.Literal)
	return ok && lit.Kind != parse.LitNull
}

func addsInteger(n parse.Node) bool {
	sum, ok := n.(*parse.Binary)
	if !ok || sum.Op != "+" {
		return false
	}
	lit, ok := sum.Right.(*parse.Literal)
	return ok && lit.Kind == parse.LitInt
}

// resultTypes returns the types of the columns, and of the casts to a binary string, whose values e
// may return. It has nothing for literals and for the results of other functions.
func resultTypes(u *semantics.Unit, e parse.Expr, typeOf func(parse.Node) *catalog.Type) (types []*catalog.Type) {
	if t := typeOf(semantics.Unparen(e)); t != nil {
		return []*catalog.Type{t}
	}
	u, e = resultOf(u, e)
	if c := u.ColumnOf(e); c != nil && c.Type != nil {
		return []*catalog.Type{c.Type}
	}
	if call, ok := e.(*parse.FuncCall); ok && call.CastType == "BINARY" {
		return []*catalog.Type{{Kind: value.KindBytes}}
	}
	for _, operand := range returnedOperands(e) {
		types = append(types, resultTypes(u, operand, typeOf)...)
	}
	return types
}

// isUsedAsNumber reports whether applications commonly keep numbers in columns of a type.
func isUsedAsNumber(t *catalog.Type) bool {
	others := []value.Kind{value.KindEnum, value.KindSet, value.KindJSON}
	isPlainText := t.Kind == value.KindString && !isWideText(t)
	return storesNumbers(t) || slices.Contains(others, t.Kind) || isPlainText
}

// choiceClass is equal for the types between which a choice has a predictable result.
func choiceClass(t *catalog.Type) value.Kind {
	switch t.Kind {
	case value.KindBit, value.KindJSON, value.KindTime, value.KindGeometry, value.KindVector, value.KindNull:
		return t.Kind
	}
	return value.KindString // numbers, dates and members all become their ordinary text
}
