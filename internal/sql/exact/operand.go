package exact

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const maxDecimalDigits = 65

// AppendOperand is like AppendLiteral, but the result can replace the column in an expression. It
// has the column's collation, signedness or temporal type. An ENUM or SET is its text.
func AppendOperand(dst, v []byte, t *catalog.Type) ([]byte, error) {
	literal, err := AppendLiteral(nil, v, t)
	switch {
	case err != nil:
	case v == nil:
		return appendNull(dst, t), nil
	case t.Base == "timestamp" && t.Scale > 0 && literal[0] == '\'': // the zero timestamp
		return fmt.Appendf(dst, "('0000-00-00 00:00:00.%0*d')", t.Scale, 0), nil
	case t.Kind == value.KindBytes: // a literal would adopt the collation of a text column
		return fmt.Appendf(dst, "CAST(%s AS BINARY)", literal), nil
	case t.Base != "timestamp" && !Comparable(v, t): // CAST may turn an invalid date into NULL
	case t.Kind == value.KindString && t.Collation != "":
		return fmt.Appendf(dst, "(%s COLLATE %s)", literal, t.Collation), nil
	case t.Kind == value.KindUint, t.Kind == value.KindYear: // a small literal would be signed
		return fmt.Appendf(dst, "CAST(%s AS UNSIGNED)", literal), nil
	case t.Kind == value.KindDecimal && t.Scale == 0: // the literal would be an integer
		return fmt.Appendf(dst, "CAST(%s AS DECIMAL(%d))", literal, cmp.Or(t.Length, maxDecimalDigits)), nil
	case t.Base == "datetime" || t.Base == "time":
		return fmt.Appendf(dst, "CAST(%s AS %s(%d))", literal, t.Base, t.Scale), nil
	case t.Kind == value.KindDate || t.Kind == value.KindFloat || t.Kind == value.KindNull:
		return fmt.Appendf(dst, "CAST(%s AS %s)", literal, t.Base), nil
	case t.Kind == value.KindEnum || t.Kind == value.KindSet:
		n, err := strconv.ParseUint(string(literal), 10, 64)
		var members []string
		for i, member := range t.Values {
			if HasMember(t, n, i) {
				members = append(members, member)
			}
		}
		text := fmt.Sprintf("_utf8mb4 x'%x'", strings.Join(members, ","))
		if t.Charset == "" || t.Collation == "" {
			return append(dst, text...), err
		}
		// With its default collation, the text could not be compared with a literal in another one.
		return fmt.Appendf(dst, "(CONVERT(%s USING %s) COLLATE `%s`)", text, t.Charset, t.Collation), err
	}
	return fmt.Appendf(dst, "(%s)", literal), err // so that a - -1 does not start a comment
}

// LongDoubleText returns the string into which MySQL converts a DOUBLE column or variable, if it
// would convert a constant with that value into another. Otherwise it returns nil. v is the number
// as a server sends it.
//
// MySQL allows a column 24 characters, but an expression only 22. It uses an exponent if the number
// does not fit otherwise, and then drops digits.
func LongDoubleText(v []byte) []byte {
	const ofExpression, ofColumn = 22, 24
	x, err := strconv.ParseFloat(string(v), 64)
	if err != nil || len(v) <= ofExpression {
		return nil
	}
	if len(v) <= ofColumn {
		return v
	}
	digits, exponent, _ := strings.Cut(strconv.FormatFloat(x, 'e', -1, 64), "e")
	power, _ := strconv.Atoi(exponent) // this drops its plus sign and its leading zero
	if text := fmt.Appendf(nil, "%se%d", digits, power); len(text) > ofExpression {
		return text
	}
	return nil
}

// appendNull appends a NULL that gives an expression such as COALESCE the same type as a column of
// type t does.
func appendNull(dst []byte, t *catalog.Type) []byte {
	switch t.Kind {
	case value.KindInt:
		return append(dst, "CAST(NULL AS SIGNED)"...)
	case value.KindUint, value.KindYear:
		return append(dst, "CAST(NULL AS UNSIGNED)"...)
	case value.KindBytes:
		return append(dst, "CAST(NULL AS BINARY)"...)
	case value.KindJSON:
		return append(dst, "CAST(NULL AS JSON)"...)
	case value.KindNull: // MariaDB's UUID, INET4 and INET6
		if t.Base != "" {
			return fmt.Appendf(dst, "CAST(NULL AS %s)", t.Base)
		}
	case value.KindString, value.KindEnum, value.KindSet:
		// Unlike a CAST, this is as weak as a literal if t has no collation.
		null := fmt.Sprintf("IF(0, _%s x'', NULL)", cmp.Or(t.Charset, "utf8mb4"))
		if t.Collation == "" {
			return append(dst, null...)
		}
		return fmt.Appendf(dst, "(%s COLLATE `%s`)", null, t.Collation)
	case value.KindDecimal:
		return fmt.Appendf(dst, "CAST(NULL AS DECIMAL(%d, %d))", max(t.Length, t.Scale, 1), t.Scale)
	// MySQL takes CAST(NULL AS DOUBLE) for zero if it converts that to a time.
	case value.KindFloat:
		return append(dst, "IF(0, CAST(0 AS FLOAT), NULL)"...)
	case value.KindDouble:
		return append(dst, "IF(0, 0e0, NULL)"...)
	case value.KindDate:
		return append(dst, "CAST(NULL AS DATE)"...)
	case value.KindDateTime:
		return fmt.Appendf(dst, "CAST(NULL AS DATETIME(%d))", t.Scale)
	case value.KindTime:
		return fmt.Appendf(dst, "CAST(NULL AS TIME(%d))", t.Scale)
	}
	return append(dst, "(NULL)"...)
}

// Substitute returns an expression of the catalog with the values of a row in place of the columns,
// so LOWER(`a`) becomes (LOWER('Ab')). row has a result of Select for each column of def.
func Substitute(expression string, def *catalog.Table, row [][]byte) ([]byte, error) {
	var edits parse.Edits
	for _, token := range parse.Lexemes([]byte(expression), parse.Mode{}) {
		// A server quotes every column in an expression that it prints.
		at := def.ColumnIndex(token.Name)
		if token.Word != "" || at < 0 {
			continue
		}
		v, err := AppendOperand(nil, row[at], &def.Columns[at].Type)
		if err != nil {
			return nil, err
		}
		edits.Replace(token.Span, string(v))
	}
	return append(edits.Apply([]byte("("), []byte(expression)), ')'), nil
}

// HasMember reports whether the ENUM or SET value with the number n includes t.Values[i].
func HasMember(t *catalog.Type, n uint64, i int) bool {
	if t.Kind == value.KindEnum { // 0 is the empty string of an invalid value
		return n == uint64(i+1)
	}
	return n>>i&1 != 0
}
