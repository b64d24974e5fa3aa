package stored

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// datum is a value with its type. It is immutable.
type datum struct {
	// typ is nil for a constant whose type only a server knows. data is then its SQL.
	typ *catalog.Type
	// data is nil for NULL. A number, a BIT or a time is text, and JSON is as from exact.Select.
	data []byte
	// charset is that of data for a string, ENUM or SET. It can differ from the type's.
	charset string
	// number is the index of an ENUM or the bits of a SET, if typ lacks the members. For a
	// TIMESTAMP it has the seconds since the epoch, if data means an earlier time because clocks
	// were set back.
	number []byte
	// isField is true for the value of a variable or column. A server copies some of those to
	// another type differently than the result of an expression.
	isField bool
}

func typeNamed(sql string) *catalog.Type { return new(catalog.ParseType(sql, "")) }

func textType() *catalog.Type { return new(catalog.ParseType("longtext", "utf8mb4_bin")) }

func textDatum(text string) datum {
	return datum{typ: textType(), data: append([]byte{}, text...), charset: "utf8mb4"}
}

func intDatum(n int64) datum {
	return datum{typ: typeNamed("bigint"), data: strconv.AppendInt(nil, n, 10)}
}

func (d datum) isNull() bool { return d.data == nil }

func (d datum) size() int { return len(d.data) }

func isInteger(t *catalog.Type) bool { return t.Kind == value.KindInt || t.Kind == value.KindUint }

func isFloating(t *catalog.Type) bool { return t.Kind == value.KindFloat || t.Kind == value.KindDouble }

// takesNumber reports whether a column of type t, which may be nil, reads other types as numbers.
func takesNumber(t *catalog.Type) bool {
	if t == nil {
		return false
	}
	others := []value.Kind{value.KindDecimal, value.KindYear, value.KindBit}
	return isInteger(t) || isFloating(t) || slices.Contains(others, t.Kind)
}

func isText(t *catalog.Type) bool {
	return t.Kind == value.KindString || t.Kind == value.KindEnum || t.Kind == value.KindSet
}

func isTemporal(t *catalog.Type) bool {
	return t.Kind == value.KindDate || t.Kind == value.KindDateTime || t.Kind == value.KindTime
}

func isASCII(b []byte) bool {
	return !slices.ContainsFunc(b, func(c byte) bool { return c >= utf8.RuneSelf })
}

// extendsASCII reports whether a character set is known to encode ASCII as it is.
func extendsASCII(charset string) bool {
	return strings.HasPrefix(charset, "utf8") ||
		strings.HasPrefix(charset, "latin") ||
		strings.HasPrefix(charset, "cp125") ||
		charset == "ascii"
}

// survivesUnicode reports whether the strings of a character set are known to keep their bytes when
// they are converted to Unicode and back. In cp932, for example, some characters have two codes.
// An ascii column can have bytes above 127, which all become question marks.
func survivesUnicode(charset string) bool {
	return strings.HasPrefix(charset, "utf") || slices.Contains([]string{"", "ucs2", "latin1"}, charset)
}

// hasEmptyMember reports whether two values of an ENUM or SET can have the same text.
func hasEmptyMember(t *catalog.Type) bool { return slices.Contains(t.Values, "") }

// isEnumError reports whether d is the value with the number 0, which an ENUM has instead of an
// invalid one. Its text is empty.
func (d datum) isEnumError() bool {
	if d.isNull() || d.typ == nil || d.typ.Kind != value.KindEnum {
		return false
	}
	if d.number != nil {
		return string(d.number) == "0"
	}
	return len(d.data) == 0 && !hasEmptyMember(d.typ)
}

// enumErrorSQL returns a literal that gives an ENUM column its error value without a condition.
func enumErrorSQL(column *catalog.Type) (string, error) {
	if sql, ok := exact.EnumError(column); ok {
		return sql, nil
	}
	return "", refuse("an invalid value for an ENUM with a wide character set, or with members that may equal zero")
}

// literal returns SQL for d in a context. column is the type of the column that the value is stored
// in or compared with, or nil. isExact is false for a string that needs its collation there.
func (d datum) literal(use program.Use, column *catalog.Type, mariaDB bool) (sql string, isExact bool, err error) {
	t := d.typ
	isPlain := use == program.Stored || use == program.Compared
	switch {
	case use == program.Count:
		return d.rowCount(), true, nil
	case d.isNull() && use == program.Compared && collationsDiffer(t, column): // the mix can be illegal
		return "NULL", false, nil
	case d.isNull() && (isPlain || t == nil):
		return "NULL", true, nil
	case t == nil:
		return string(d.data), true, nil
	}
	asNumber := use == program.Operand || isPlain && takesNumber(column)
	needsWarning := use == program.Operand && isShortString(t) && !mariaDB
	storesInEnum := use == program.Stored && column != nil && column.Kind == value.KindEnum
	switch {
	case storesInEnum && d.isField && d.isEnumError(): // a server copies it from any ENUM field
		sql, err = enumErrorSQL(column)
	case isText(t):
		if t.Kind != value.KindString && asNumber {
			return d.memberNumber()
		}
		agreesWithColumn := column != nil && (column.Collation == t.Collation || !hasCollation(column))
		adoptsColumn := use == program.Compared && agreesWithColumn
		return d.stringSQL(), use == program.Stored || use == program.Operand || adoptsColumn, nil
	case t.Kind == value.KindJSON && !d.isNull():
		becomesTime := use == program.Stored && column != nil && isTemporal(column)
		if becomesTime && d.isField {
			return "", false, refuse("a JSON variable or column that is assigned to a date or time")
		}
		sql, err := exact.AppendLiteral(nil, d.data, t)
		return string(sql), true, err
	case t.Kind == value.KindJSON:
		return "CAST(NULL AS JSON)", true, nil
	case isTemporal(t):
		sql, err = d.timeSQL(use, column, mariaDB)
	case takesNumber(t):
		sql, err = d.numberSQL(use, column, asNumber, mariaDB)
	case t.Kind == value.KindNull && t.Base != "null": // MariaDB's UUID, INET4 and INET6
		sql = "CAST(" + d.hex("_ascii") + " AS " + t.Base + ")"
	case use == program.Stored, use == program.Compared && column != nil && !isText(column), t.Kind != value.KindBytes:
		sql = d.hex("_binary")
	case needsWarning && !d.isNull(): // a CAST would not warn; see stringUse
		sql = d.hex("_binary")
	default: // unlike a literal, this overrides the collation of a column, as a variable does
		sql = "CAST(" + d.hex("_binary") + " AS BINARY)"
		if mariaDB { // it would divide the result of CAST to only four decimals
			sql = "CONCAT(" + sql + ")"
		}
	}
	return sql, true, err
}

// collationsDiffer reports whether two types, which may be nil, are strings of two collations.
func collationsDiffer(a, b *catalog.Type) bool {
	if a == nil || b == nil {
		return false
	}
	return isText(a) && isText(b) && a.Collation != b.Collation
}

func hasCollation(t *catalog.Type) bool { return isText(t) || t.Kind == value.KindJSON }

// hex returns data as a string literal that means the same under any settings.
func (d datum) hex(introducer string) string {
	if d.isNull() {
		return "NULL"
	}
	return fmt.Sprintf("%s x'%x'", introducer, d.data)
}

// rowCount returns a number for LIMIT. A server reads NULL as 0, and a negative number as unsigned.
func (d datum) rowCount() string {
	if n, err := strconv.ParseInt(string(d.data), 10, 64); err == nil || d.isNull() {
		return strconv.FormatUint(uint64(n), 10)
	}
	return string(d.data)
}

// stringSQL returns a string in the character set of its type, with the precedence of a literal if
// that needs no conversion.
func (d datum) stringSQL() string {
	own := cmp.Or(d.typ.Charset, d.charset)
	isSharedASCII := isASCII(d.data) && extendsASCII(d.charset) && extendsASCII(own)
	isSubset := isSharedASCII || strings.HasPrefix(d.charset, "utf8") && strings.HasPrefix(own, "utf8")
	switch {
	case d.isNull():
		return "NULL"
	case isSubset:
		return d.hex("_utf8mb4")
	case own == d.charset:
		return d.hex("_" + own)
	}
	return "CONVERT(" + d.hex("_"+d.charset) + " USING " + own + ")"
}

// collatedSQL returns a string with the collation of its type, which overrides any other.
func (d datum) collatedSQL() string {
	t := d.typ
	if t.Collation == "" {
		return d.stringSQL()
	}
	text := d.hex("_" + d.charset)
	if d.isNull() || d.charset != t.Charset {
		text = "CONVERT(" + text + " USING " + t.Charset + ")"
	}
	return "(" + text + " COLLATE " + t.Collation + ")"
}

// memberNumber returns the number that an ENUM or SET has in a numeric context.
func (d datum) memberNumber() (sql string, isExact bool, err error) {
	switch {
	case d.isNull():
		return "NULL", true, nil
	case d.number != nil:
		return string(d.number), true, nil
	case len(d.data) == 0 && !slices.Contains(d.typ.Values, ""):
		return "0", true, nil
	}
	labels := []string{string(d.data)}
	if d.typ.Kind == value.KindSet {
		labels = strings.Split(labels[0], ",")
	}
	var n uint64
	for _, label := range labels {
		i := slices.Index(d.typ.Values, label)
		switch {
		case i < 0:
			return "", false, refuse("the use of this " + strings.ToUpper(d.typ.Base) + " value as a number")
		case d.typ.Kind == value.KindSet:
			n |= 1 << i
		default:
			n = uint64(i + 1)
		}
	}
	return strconv.FormatUint(n, 10), true, nil
}

func (d datum) numberSQL(use program.Use, column *catalog.Type, asNumber, mariaDB bool) (string, error) {
	t, text := d.typ, cmp.Or(string(d.data), "NULL")
	isPlain := use == program.Stored || use == program.Compared
	if isFloating(t) && !d.isNull() && !strings.Contains(text, "e") {
		text += "e0" // otherwise it is a DECIMAL
	}
	mayBecomeText := !asNumber && use != program.Compared
	copiesField := use == program.Stored && d.isField
	storesInLongString := copiesField && column != nil && maxBytes(column) >= 0
	columnHasOwnType := column != nil && column.SQL == t.SQL
	storesInOwnType := use == program.Stored && columnHasOwnType
	isComparedWithOwnType := use == program.Compared && columnHasOwnType
	isExactAsLiteral := use == program.Stored || isComparedWithOwnType
	isYearZero := t.Kind == value.KindYear && strings.Trim(text, "0") == ""
	switch {
	case t.Zerofill && mayBecomeText && !d.isNull():
		return "", refuse("a ZEROFILL value that may be used as a string")
	case isYearZero && mayBecomeText: // as a number it would lose three digits
		return "", refuse("the YEAR 0000 where it may be used as a string")
		// A server copies the bytes of a BIT into a TEXT or BLOB, but its digits into a shorter
		// string.
	case t.Kind == value.KindBit && storesInLongString:
		return d.bits(), nil
	case hasFixedScale(t) && !isExactAsLiteral:
		return d.withFixedScale(), nil
	case hasFixedScale(t) && storesInOwnType && d.exceededLimit() != "":
		return d.exceededLimit(), nil
	case hasFixedScale(t) && storesInLongString:
		return "'" + d.textWithScale() + "'", nil
	case storesInLongString && d.longDoubleText(mariaDB) != nil:
		return "'" + string(d.longDoubleText(mariaDB)) + "'", nil
	case t.Kind == value.KindFloat && storesInLongString:
		return "CONCAT(CAST(" + text + " AS FLOAT))", nil
	// Where MySQL converts a CAST of NULL to a date, it warns as if the value were zero.
	case t.Kind == value.KindFloat && d.isNull():
		return "IF(FALSE, CAST(0 AS FLOAT), NULL)", nil
	case t.Kind == value.KindFloat && mayBecomeText: // it is printed with six digits
		return "CAST(" + text + " AS FLOAT)", nil
	case isPlain:
		return text, nil
	case isFloating(t) && !d.isNull(): // where MySQL needs an integer, it would truncate a CAST
		return "(" + text + ")", nil
	case isFloating(t):
		return "IF(FALSE, 0e0, NULL)", nil
	case t.Kind == value.KindDecimal:
		return fmt.Sprintf("CAST(%s AS DECIMAL(%d, %d))", text, cmp.Or(t.Length, 65), t.Scale), nil
	case t.Kind == value.KindInt && !t.Unsigned:
		return "CAST(" + text + " AS SIGNED)", nil
	}
	return "CAST(" + text + " AS UNSIGNED)", nil
}

// longDoubleText is exact.LongDoubleText. It returns nil for any other value than a DOUBLE without
// a fixed number of decimals on MySQL.
func (d datum) longDoubleText(mariaDB bool) []byte {
	isPlainDouble := d.typ != nil && d.typ.Kind == value.KindDouble && d.typ.Length == 0
	if mariaDB || !isPlainDouble || d.typ.Zerofill {
		return nil
	}
	return exact.LongDoubleText(d.data)
}

// bits returns a BIT as the literal for its bytes.
func (d datum) bits() string {
	n, _ := strconv.ParseUint(string(d.data), 10, 64) // a server has printed it
	return fmt.Sprintf("b'%0*b'", d.typ.Length, n)
}

// isCopiedAsDigits reports whether a column, which may be nil, gets a date or time as one number,
// with the digits of a time after a DATE. MySQL does that for a variable or another column. From a
// literal, it would store only the date in an integer, and the year in a YEAR.
func (d datum) isCopiedAsDigits(column *catalog.Type, mariaDB bool) bool {
	if column == nil || mariaDB || !d.isField {
		return false
	}
	return column.Kind == value.KindYear || isInteger(column) && d.typ.Kind == value.KindDate
}

func (d datum) timeSQL(use program.Use, column *catalog.Type, mariaDB bool) (string, error) {
	t := d.typ
	keywords := map[value.Kind]string{value.KindDate: "DATE", value.KindDateTime: "TIMESTAMP", value.KindTime: "TIME"}
	keyword := keywords[t.Kind]
	mayStoreTimestamp := use == program.Stored && (column == nil || column.Base == "timestamp")
	keepsInstant := d.number != nil && mayStoreTimestamp
	switch {
	case d.isNull() && t.Kind == value.KindDate:
		return "CAST(NULL AS DATE)", nil
	case d.isNull():
		return fmt.Sprintf("CAST(NULL AS %s(%d))", strings.Replace(keyword, "TIMESTAMP", "DATETIME", 1), t.Scale), nil
	case keepsInstant && (mariaDB || column == nil):
		return "", errRepeatedHour()
	case keepsInstant:
		sql, err := exact.AppendWithOffset(nil, d.number)
		return string(sql), err
	}
	digits := strings.NewReplacer("-", "", ":", "", " ", "").Replace
	if use == program.Stored && d.isCopiedAsDigits(column, mariaDB) {
		switch t.Kind {
		case value.KindDate:
			return digits(string(d.data)) + "000000", nil
		case value.KindTime:
			return strings.ReplaceAll(string(d.data), ":", ""), nil
		}
		return digits(string(d.data)), nil
	}
	// A strict server rejects the typed literal of a zero date, which a variable can still have.
	isNumber := use == program.Operand || use == program.Stored && takesNumber(column)
	if isNumber && t.Kind != value.KindTime && !exact.Comparable(d.data, t) {
		return digits(string(d.data)), nil
	}
	hasSameKind := column != nil && column.Kind == t.Kind
	if hasSameKind || !exact.Comparable(d.data, t) {
		return "'" + string(d.data) + "'", nil
	}
	return keyword + "'" + string(d.data) + "'", nil
}

// constant returns the value of an expression that is a literal, without asking a server. hasUTF8
// is true if literals are read and kept in utf8mb4.
func constant(e parse.Expr, src []byte, mode parse.Mode, hasUTF8 bool) (_ datum, ok bool) {
	text := bytes.Clone(e.Range().Text(src))
	lit, _ := e.(*parse.Literal)
	if sign, isUnary := e.(*parse.Unary); isUnary && sign.Op == "-" {
		lit, _ = sign.Expr.(*parse.Literal)
		if lit == nil || lit.Kind != parse.LitInt && lit.Kind != parse.LitDecimal {
			return datum{}, false
		}
	}
	if lit == nil {
		return datum{}, false
	}
	switch lit.Kind {
	case parse.LitNull:
		return datum{}, true
	case parse.LitTrue:
		return intDatum(1), true
	case parse.LitFalse:
		return intDatum(0), true
	case parse.LitInt, parse.LitDecimal:
		if whole, fraction, isCanonical := splitNumber(text); isCanonical && len(whole)+len(fraction) <= 30 {
			return datum{typ: typeNamed(fmt.Sprintf("decimal(65,%d)", len(fraction))), data: text}, true
		}
	case parse.LitString:
		tokens := parse.Lexemes(text, mode)
		data := []byte(tokens.At(0).Value)
		// MariaDB has an sql_mode in which the empty string is NULL.
		mayBeNull := len(data) == 0 && mode.MariaDB
		isPlain := len(tokens) == 1 && lit.Introducer == "" && !mayBeNull
		isText := isASCII(data) || hasUTF8 && utf8.Valid(data)
		if isPlain && isText {
			return textDatum(string(data)), true
		}
	case parse.LitHex:
		var data []byte
		if n, _ := fmt.Sscanf(string(text), "_utf8mb4 x'%x'", &data); n == 1 && utf8.Valid(data) {
			return textDatum(string(data)), true
		}
	}
	return datum{data: text}, true
}

// splitNumber returns the digits before and after the point. isCanonical is false unless text is a
// number as a server prints it, without an exponent.
func splitNumber(text []byte) (whole, fraction []byte, isCanonical bool) {
	unsigned, isNegative := bytes.CutPrefix(text, []byte("-"))
	whole, fraction, hasPoint := bytes.Cut(unsigned, []byte("."))
	isDigits := func(b []byte) bool { return len(b) > 0 && len(bytes.Trim(b, "0123456789")) == 0 }
	isNegativeZero := isNegative && len(bytes.Trim(unsigned, "0.")) == 0
	hasLeadingZero := len(whole) > 1 && whole[0] == '0'
	hasDigits := isDigits(whole) && (!hasPoint || isDigits(fraction))
	return whole, fraction, hasDigits && !hasLeadingZero && !isNegativeZero
}
