package stored

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// A server keeps a variable in a column of an internal table, so an assignment converts a value as
// an INSERT does. Unless the value is known to stay as it is, a server converts it here in the same
// way.

// destination is a variable or column that receives a value.
type destination struct {
	name string // for a server's errors
	typ  *catalog.Type
	// ignores is true if errors become warnings, as with INSERT IGNORE.
	ignores   bool
	isNotNull bool
}

// convert returns the value that a destination has after d was assigned to it.
func (r *Runner) convert(d datum, to destination) (datum, error) {
	dialect, err := r.vars.Dialect()
	if err != nil {
		return datum{}, err
	}
	if same, ok := unchanged(d, to.typ, dialect); ok && !to.isNotNull {
		return same, nil
	}
	if d, err = r.withDateType(d, place{use: program.Stored, column: to.typ}); err != nil {
		return datum{}, err
	}
	literal, _, err := d.literal(program.Stored, to.typ, r.mariaDB)
	if err != nil {
		return datum{}, err
	}
	s := source{typ: to.typ, form: exactForm}
	if isFloating(to.typ) {
		s.form = doubleForm
	}
	column := value.Ident(cmp.Or(to.name, "value"))
	definition, err := r.definition(to.typ, dialect)
	if err != nil {
		return datum{}, err
	}
	if to.isNotNull {
		definition += " NOT"
	}
	r.idleSteps = 0
	row, warnings, err := r.back.StoreInColumn(column+" "+definition+" NULL", literal, to.ignores,
		strings.Join(s.items(column), ", "))
	if err != nil {
		return datum{}, err
	}
	r.warn(warnings...)
	stored := s.decode(row)
	return stored, stored.check()
}

// definition returns a type for CREATE TABLE under the session's settings.
func (r *Runner) definition(t *catalog.Type, dialect variables.Dialect) (string, error) {
	if t.Kind != value.KindEnum && t.Kind != value.KindSet {
		return t.Definition(), nil
	}
	members := make([]string, len(t.Values))
	for i, member := range t.Values {
		// The catalog has the members in UTF-8. A server does not convert a hexadecimal one.
		switch {
		case isASCII([]byte(member)), strings.HasPrefix(dialect.Client, "utf8"):
			members[i] = string(value.AppendString(nil, member, r.back.Mode.NoBackslashEscapes))
		case strings.HasPrefix(t.Charset, "utf8"):
			members[i] = fmt.Sprintf("x'%x'", member)
		default:
			return "", refuse("an ENUM or SET with members outside ASCII, if neither it nor the client uses UTF-8")
		}
	}
	spelled := *t
	spelled.SQL = t.Base + "(" + strings.Join(members, ",") + ")"
	return spelled.Definition(), nil
}

// unchanged returns d with the type t, if t is known to hold that very value.
func unchanged(d datum, t *catalog.Type, dialect variables.Dialect) (_ datum, ok bool) {
	from, out := d.typ, datum{typ: t, data: d.data, charset: d.charset}
	switch {
	case d.isNull():
		return out, true
	case from == t:
		return d, true
	case from == nil, t.Zerofill, from.Zerofill:
		return datum{}, false
	}
	// A server reads the usual spelling of a number or a time from a string without any change.
	isPlainString := from.Kind == value.KindString && extendsASCII(d.charset)
	isExactNumber := isInteger(from) || from.Kind == value.KindDecimal
	switch {
	case isInteger(t):
		ok = (isExactNumber || isPlainString) && holdsInteger(t, d.data)
	case t.Kind == value.KindDecimal && (isExactNumber || isPlainString):
		out.data, ok = withScale(d.data, t)
	case isFloating(t):
		ok = from.Kind == t.Kind && !t.Unsigned && !strings.Contains(t.SQL, ",")
	case isTemporal(t) && (from.Kind == t.Kind || isPlainString):
		mayFallInGap := t.Base == "timestamp" && from.Base != "timestamp" && !dialect.HasFixedZone
		ok = holdsTime(t, d.data) && !mayFallInGap
		if t.Base == "timestamp" {
			out.number = d.number
		}
	case t.Kind == value.KindString && isInteger(from):
		out.charset = "utf8mb4"
		ok = holdsString(t, out)
	case t.Kind == value.KindString:
		ok = isText(from) && holdsString(t, d)
	case t.Kind == value.KindEnum:
		// A server copies a field of the same type, and the error value from any ENUM field.
		isSameType := from.Kind == t.Kind && from.Collation == t.Collation && slices.Equal(from.Values, t.Values)
		isErrorValue := from.Kind == t.Kind && string(d.number) == "0"
		if d.isField && (isSameType || isErrorValue) {
			out.number = d.number
			return out, true
		}
		ok = isText(from) && isUnicode(d) && slices.Contains(t.Values, string(d.data))
	case t.Base == "varbinary":
		ok = from.Kind == value.KindBytes && len(d.data) <= t.Length
	case t.Kind == value.KindBytes:
		ok = from.Kind == value.KindBytes && len(d.data) <= maxBytes(t)
	case t.Kind == value.KindJSON:
		ok = from.Kind == value.KindJSON
	}
	return out, ok
}

func holdsInteger(t *catalog.Type, text []byte) bool {
	whole, fraction, isCanonical := splitNumber(text)
	magnitude, err := strconv.ParseUint(string(whole), 10, 64)
	if !isCanonical || fraction != nil || err != nil {
		return false
	}
	return magnitude <= t.MaxInteger() && (text[0] != '-' || !t.Unsigned)
}

// withScale returns a number as a DECIMAL of type t prints it, if t holds all its digits.
func withScale(text []byte, t *catalog.Type) (_ []byte, ok bool) {
	whole, fraction, isCanonical := splitNumber(text)
	hasRoom := len(bytes.TrimLeft(whole, "0")) <= t.Length-t.Scale && len(fraction) <= t.Scale
	hasWrongSign := t.Unsigned && text[0] == '-'
	if !isCanonical || !hasRoom || hasWrongSign {
		return nil, false
	}
	if fraction == nil && t.Scale > 0 {
		text = append(slices.Clip(text), '.')
	}
	return append(slices.Clip(text), strings.Repeat("0", t.Scale-len(fraction))...), true
}

// holdsTime reports whether text is a valid time exactly as the type prints it.
func holdsTime(t *catalog.Type, text []byte) bool {
	layout := map[value.Kind]string{
		value.KindDate: time.DateOnly, value.KindDateTime: time.DateTime, value.KindTime: time.TimeOnly,
	}[t.Kind]
	if t.Scale > 0 {
		layout += "." + strings.Repeat("0", t.Scale)
	}
	at, err := time.Parse(layout, string(text))
	if err != nil || at.Format(layout) != string(text) || !exact.Comparable(text, t) {
		return false
	}
	// These years are within the range of a TIMESTAMP in any time zone.
	return t.Base != "timestamp" || at.Year() > 1970 && at.Year() < 2038
}

func isUnicode(d datum) bool {
	isValidUTF8 := strings.HasPrefix(d.charset, "utf8") && utf8.Valid(d.data)
	return isValidUTF8 || extendsASCII(d.charset) && isASCII(d.data)
}

func holdsString(t *catalog.Type, d datum) bool {
	hasAllCharacters := t.Charset == "utf8mb4" || extendsASCII(t.Charset) && isASCII(d.data)
	switch {
	case !isUnicode(d) || !hasAllCharacters:
		return false
	case t.Base == "char" && bytes.HasSuffix(d.data, []byte(" ")): // it would lose the spaces
		return false
	case t.Base == "char", t.Base == "varchar":
		return utf8.RuneCount(d.data) <= t.Length
	}
	return len(d.data) <= maxBytes(t)
}

// maxBytes returns a length that a TEXT or BLOB is known to hold, and -1 for any other type.
func maxBytes(t *catalog.Type) int {
	size := strings.TrimSuffix(strings.TrimSuffix(t.Base, "text"), "blob")
	limit, isLarge := map[string]int{"tiny": 1<<8 - 1, "": 1<<16 - 1, "medium": 1<<24 - 1, "long": 1 << 30}[size]
	if !isLarge {
		return -1
	}
	if t.Length > 0 { // TEXT(100) becomes the smallest type that has room
		return min(limit, t.Length)
	}
	return limit
}
