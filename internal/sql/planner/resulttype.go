package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The text of a selected value can omit a part of it. This file recognizes the expressions for
// which Select must return more, also where semantics.TypeOf knows no type.

// returnedOperands returns the operands of which e returns one, also after comparing them.
func returnedOperands(e parse.Expr) []parse.Expr {
	if call, ok := e.(*parse.FuncCall); ok {
		switch call.Name {
		case "MIN", "MAX", "ANY_VALUE", "NULLIF":
			return call.Args[:min(1, len(call.Args))]
		}
	}
	return chosenOperands(e)
}

// mayReturn reports whether the result of e may be the value of a column that matches.
func mayReturn(u *semantics.Unit, e parse.Expr, matches func(*semantics.Column) bool) bool {
	u, e = resultOf(u, e)
	return matches(u.ColumnOf(e)) ||
		slices.ContainsFunc(returnedOperands(e), func(result parse.Expr) bool { return mayReturn(u, result, matches) })
}

// returnsString reports whether e is known to be a character or binary string.
func returnsString(u *semantics.Unit, e parse.Expr) bool {
	u, e = resultOf(u, e)
	functions := []string{
		"CONCAT", "CONCAT_WS", "REPLACE", "REGEXP_REPLACE", "INSERT", "UPPER", "LOWER", "UCASE", "LCASE", "TRIM",
		"LTRIM", "RTRIM", "LEFT", "RIGHT", "MID", "SUBSTR", "SUBSTRING", "SUBSTRING_INDEX", "LPAD", "RPAD", "REPEAT",
		"REVERSE", "QUOTE", "HEX", "UNHEX", "TO_BASE64", "FROM_BASE64", "MD5", "SHA1", "SHA2", "GROUP_CONCAT",
		"JSON_UNQUOTE", "JSON_QUOTE", "JSON_PRETTY", "ELT", "MAKE_SET", "EXPORT_SET", "FORMAT", "SOUNDEX", "CONV",
		"BIN", "OCT", "CHAR", "SPACE", "REGEXP_SUBSTR", "DATE_FORMAT", "TIME_FORMAT", "COMPRESS", "UNCOMPRESS",
		"AES_ENCRYPT", "AES_DECRYPT", "WEIGHT_STRING", "SFORMAT", "TO_CHAR",
	}
	switch x := e.(type) {
	case *parse.Collate:
		return true
	case *parse.Unary:
		if x.Op == "BINARY" {
			return true
		}
	case *parse.Binary:
		return x.Op == "||"
	case *parse.FuncCall:
		isCast := slices.Contains([]string{"CHAR", "CHARACTER", "NCHAR", "VARCHAR", "BINARY"}, x.CastType)
		changesCharset := x.Name == "CONVERT" && x.CastType == "" // CONVERT(e USING charset)
		isListed := x.Schema.Name == "" && slices.Contains(functions, x.Name)
		if isCast || changesCharset || isListed {
			return true
		}
	}
	// One string among the results of a choice makes strings of them all.
	return u.TypeOf(e).Class == semantics.Text ||
		slices.ContainsFunc(returnedOperands(e), func(operand parse.Expr) bool { return returnsString(u, operand) })
}

// alwaysReturns reports whether all expressions whose result e may return match.
func alwaysReturns(u *semantics.Unit, e parse.Expr, matches func(*semantics.Unit, parse.Expr) bool) bool {
	u, e = resultOf(u, e)
	operands := returnedOperands(e)
	if len(operands) == 0 {
		return matches(u, e)
	}
	return !slices.ContainsFunc(operands, func(result parse.Expr) bool { return !alwaysReturns(u, result, matches) })
}

// isGiven reports whether e is a value that the statement does not compute.
func isGiven(_ *semantics.Unit, e parse.Expr) bool {
	switch e.(type) {
	case *parse.ColumnRef, *parse.Literal, *parse.Param, *parse.Variable:
		return true
	}
	return false
}

// isPlain reports whether e is a subquery or a choice that only passes on given values. These are
// the forms that asAssigned imitates.
func isPlain(u *semantics.Unit, e parse.Expr) bool {
	switch x := e.(type) {
	case *parse.Subquery, *parse.CaseExpr:
		return alwaysReturns(u, e, isGiven)
	case *parse.FuncCall:
		return len(chosenOperands(x)) > 0 && alwaysReturns(u, e, isGiven)
	}
	return false
}

// showsFraction reports whether a string column is known to get the decimals that Select returns
// for e. Some functions, such as UNIX_TIMESTAMP, store more or fewer than their type has.
func showsFraction(u *semantics.Unit, e parse.Expr) bool {
	u, e = resultOf(u, e)
	if call, ok := e.(*parse.FuncCall); ok {
		switch call.Name {
		case "CAST", "CONVERT", "ROUND", "TRUNCATE", "NOW", "SYSDATE", "CURRENT_TIMESTAMP", "UTC_TIMESTAMP":
			return true
		}
	}
	// computesFraction has dealt with the numbers whose type is known.
	return alwaysReturns(u, e, func(u *semantics.Unit, e parse.Expr) bool {
		return isGiven(u, e) || u.TypeOf(e).Numeric()
	})
}

// choosesString reports whether n chooses between operands of which one is known to be a string,
// a date or a time.
func choosesString(u *semantics.Unit, n parse.Node) bool {
	operands := chosenOperands(n)
	return len(operands) > 1 && slices.ContainsFunc(operands, func(operand parse.Expr) bool {
		inner, result := resultOf(u, operand)
		class := inner.TypeOf(result).Class
		isString := class == semantics.Text || class == semantics.Temporal || isMember(inner.ColumnOf(result))
		_, hasCollation := result.(*parse.Collate)
		return isString || hasCollation || choosesString(inner, result)
	})
}

// mayBeRoundedDouble reports whether e is a number that may be a DOUBLE with a fixed number of
// decimals. A server prints only those, but stores all: ROUND(d, 2) * 1.075 shows three.
func mayBeRoundedDouble(u *semantics.Unit, e parse.Expr) bool {
	u, e = resultOf(u, e)
	if c := u.ColumnOf(e); c != nil {
		return isFloat(c) || hasKind(c, value.KindDouble) && c.Type.Length > 0
	}
	operands := slices.Concat(returnedOperands(e), arithmeticOperands(e, func(parse.Expr) bool { return true }))
	if call, ok := e.(*parse.FuncCall); ok {
		switch call.Name {
		case "PI", "STD", "STDDEV", "STDDEV_POP", "STDDEV_SAMP", "VARIANCE", "VAR_POP", "VAR_SAMP":
			return true
		case "CAST", "CONVERT":
			return call.CastType == "FLOAT" || call.CastType == "DOUBLE"
		case "ROUND", "TRUNCATE", "FLOOR", "CEIL", "CEILING": // these fix the decimals of any DOUBLE
			return len(call.Args) > 0 && !isDecimalOrTime(u, call.Args[0])
		case "SUM", "AVG":
			operands = call.Args
		case "GREATEST", "LEAST": // the result is no number if an operand is a string or a time
			isStringOrTime := func(e parse.Expr) bool { return u.TypeOf(e).Class >= semantics.Temporal }
			if slices.ContainsFunc(operands, isStringOrTime) {
				return false
			}
		}
	}
	if choosesString(u, e) || slices.ContainsFunc(operands, isInterval) {
		return false
	}
	return slices.ContainsFunc(operands, func(operand parse.Expr) bool { return mayBeRoundedDouble(u, operand) })
}

// isDecimalOrTime reports whether e is known to be an integer, a DECIMAL, a date or a time.
func isDecimalOrTime(u *semantics.Unit, e parse.Expr) bool {
	u, e = resultOf(u, e)
	class := u.TypeOf(e).Class
	return class == semantics.Exact || class == semantics.Quotient || class == semantics.Temporal
}

// isDocument reports whether e is known to be a JSON value.
func isDocument(u *semantics.Unit, e parse.Expr) bool {
	u, e = resultOf(u, e)
	switch x := e.(type) {
	case *parse.ColumnRef:
		return hasKind(u.ColumnOf(x), value.KindJSON)
	case *parse.Binary:
		return x.Op == "->"
	case *parse.FuncCall:
		switch x.Name {
		case "JSON_ARRAY", "JSON_OBJECT", "JSON_SET", "JSON_INSERT", "JSON_REPLACE", "JSON_REMOVE",
			"JSON_ARRAY_APPEND", "JSON_ARRAY_INSERT", "JSON_MERGE", "JSON_MERGE_PATCH", "JSON_MERGE_PRESERVE",
			"JSON_EXTRACT", "JSON_KEYS", "JSON_SEARCH", "JSON_ARRAYAGG", "JSON_OBJECTAGG", "ST_ASGEOJSON":
			return true
		case "CAST", "CONVERT":
			return x.CastType == "JSON"
		}
	}
	// Beside any other type but NULL, a document becomes its text.
	found := false
	for _, result := range returnedOperands(e) {
		if literal, ok := result.(*parse.Literal); ok && literal.Kind == parse.LitNull {
			continue
		}
		if !isDocument(u, result) {
			return false
		}
		found = true
	}
	return found
}
