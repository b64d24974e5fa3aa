package param

import (
	"bytes"
	"encoding/hex"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Value is the value of one parameter, with the type in which the client sent it.
type Value struct {
	kind kind
	// data is the bytes of a string, and the text of any other value. That of a double can be
	// parsed without loss.
	data []byte
	sql  []byte // the constant as the client wrote it, if it is not a number
}

// FromProtocol converts a parameter of COM_STMT_EXECUTE. The result may refer to p.Raw. It fails if
// p is malformed.
func FromProtocol(p *wire.Param) (Value, error) {
	k := kindOf(p.Type, p.Unsigned)
	if p.Null || k == null {
		return Value{kind: null}, nil
	}
	if f, ok := p.Float(); ok {
		if math.IsNaN(f) || math.IsInf(f, 0) { // SQL has no such values
			return Value{kind: null}, nil
		}
		return Value{kind: double, data: formatDouble(f)}, nil
	}
	if !p.IsBytes() {
		data, err := p.AppendText(nil)
		return Value{kind: k, data: data}, err
	}
	switch p.Type {
	case wire.TypeTinyBlob, wire.TypeBlob, wire.TypeMediumBlob, wire.TypeLongBlob,
		wire.TypeGeometry, wire.TypeBit, wire.TypeVector:
		k = blob
	}
	// The digits of a decimal are written without quotes, so they must be nothing else.
	if k == decimal && !isDecimal(string(p.Raw)) {
		k = text
	}
	return Value{kind: k, data: p.Raw}, nil
}

// FromSQL converts a value of EXECUTE ... USING. sql is a constant.
func FromSQL(sql string, mode parse.Mode) Value {
	_, signedErr := strconv.ParseInt(sql, 10, 64)
	_, unsignedErr := strconv.ParseUint(sql, 10, 64)
	f, isDouble := parseDouble(sql)
	switch {
	case strings.EqualFold(sql, "NULL"):
		return Value{kind: null}
	case strings.EqualFold(sql, "TRUE"):
		return Value{kind: signed, data: []byte("1")}
	case strings.EqualFold(sql, "FALSE"):
		return Value{kind: signed, data: []byte("0")}
	case signedErr == nil:
		return Value{kind: signed, data: []byte(sql)}
	case unsignedErr == nil:
		return Value{kind: unsigned, data: []byte(sql)}
	case isDecimal(sql):
		return Value{kind: decimal, data: []byte(sql)}
	case isDouble:
		return Value{kind: double, data: formatDouble(f)}
	}
	return fromString([]byte(sql), mode)
}

// fromString is FromSQL for the remaining constants. Its result is of unknown kind unless sql is
// one quoted string, or an introducer followed by hexadecimal digits.
func fromString(sql []byte, mode parse.Mode) Value {
	introducer, digits, isHex := bytes.Cut(bytes.TrimSuffix(sql, []byte("'")), []byte(" x'"))
	if isHex && bytes.HasPrefix(sql, []byte("_")) {
		data, err := hex.AppendDecode(nil, digits)
		switch {
		case err != nil:
		case string(introducer) == "_binary":
			return Value{kind: blob, data: data, sql: sql}
		default:
			return Value{kind: text, data: data, sql: sql}
		}
	}
	slots, _ := parse.Slots(sql, mode)
	if len(slots) == 1 && slots[0].Kind == parse.SlotString && slots[0].Start == 0 {
		return Value{kind: text, data: parse.Unquote(sql, slots[0], mode, nil), sql: sql}
	}
	return Value{kind: unknown, sql: sql}
}

// FromKeyword converts DEFAULT and IGNORE, which MariaDB accepts in EXECUTE ... USING. ok is false
// for any other expression. src is the text of the statement.
func FromKeyword(e parse.Expr, src []byte) (_ Value, ok bool) {
	sql := e.Range().Text(src)
	ok = bytes.EqualFold(sql, []byte("DEFAULT")) || bytes.EqualFold(sql, []byte("IGNORE"))
	return Value{kind: keyword, sql: sql}, ok
}

// WithType returns a result of FromSQL with the protocol type of its source, where the constant
// does not show that type. It ignores other types, and the zero value.
func (v Value) WithType(protocolType byte, isUnsigned bool) Value {
	if protocolType == 0 {
		return v
	}
	k := kindOf(protocolType, isUnsigned)
	switch {
	case v.kind.isInteger() && (k == unsigned || k == decimal):
		v.kind = k
	case v.kind.isString() && k.isTemporal():
		return Value{kind: k, data: v.data}
	}
	return v
}

// Size returns about the length of the expression for v.
func (v Value) Size() int { return max(len(v.data), len(v.sql)) }

// formatDouble writes an exponent, without which the literal would be a decimal.
func formatDouble(f float64) []byte { return strconv.AppendFloat(nil, f, 'e', -1, 64) }

// maxNumberLength exceeds the length of any number that a server represents exactly.
const maxNumberLength = 400

// isDecimal reports whether s consists of digits, with an optional sign and point.
func isDecimal(s string) bool {
	if s != "" && (s[0] == '-' || s[0] == '+') {
		s = s[1:]
	}
	whole, fraction, _ := strings.Cut(s, ".")
	return isDigits(whole + fraction)
}

func isDigits(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }

// parseDouble accepts only the syntax of SQL, which lacks Go's "Inf" and hexadecimal forms.
func parseDouble(s string) (float64, bool) {
	if strings.Trim(s, "0123456789+-.eE") != "" {
		return 0, false
	}
	f, err := strconv.ParseFloat(s, 64)
	return f, err == nil
}

// convert returns v as MySQL reads it for a placeholder of the derived kind. A string that is not
// entirely a value of that kind stays a string.
func (v Value) convert(derived kind) Value {
	if !v.kind.isString() || len(v.data) > maxNumberLength {
		return v
	}
	s := string(bytes.Trim(v.data, " "))
	switch {
	case derived.isNumber():
		if number, ok := parseNumber(s, derived); ok {
			return number
		}
	case derived == date, derived == datetime:
		if _, err := time.Parse(time.DateOnly, s); err == nil {
			return Value{kind: date, data: []byte(s)}
		}
		// Go also accepts a comma before the fraction, and digits that a server would round.
		isCanonical := !strings.Contains(s, ",") && len(s) <= len(time.DateTime+".000000")
		if _, err := time.Parse(time.DateTime, s); err == nil && isCanonical {
			return Value{kind: datetime, data: []byte(s)}
		}
	}
	return v
}

// parseNumber converts a string to the derived kind, or to a decimal if it is not such an integer.
func parseNumber(s string, derived kind) (Value, bool) {
	f, ok := parseDouble(s)
	switch {
	case !ok:
		return Value{}, false
	case derived == double:
		return Value{kind: double, data: formatDouble(f)}, true
	}
	// MySQL reads a negative integer as a decimal too.
	if n, err := strconv.ParseUint(strings.TrimPrefix(s, "+"), 10, 64); err == nil && derived.isInteger() {
		digits := strconv.AppendUint(nil, n, 10)
		if derived != signed {
			return Value{kind: unsigned, data: digits}, true
		}
		if n <= math.MaxInt64 {
			return Value{kind: signed, data: digits}, true
		}
	}
	if isDecimal(s) {
		return Value{kind: decimal, data: []byte(s)}, true
	}
	digits, ok := withoutExponent(s)
	if !ok {
		return Value{kind: double, data: formatDouble(f)}, true
	}
	return Value{kind: decimal, data: []byte(digits)}, true
}

// withoutExponent moves the point of a number such as 1.5e3. It fails if the result would be too
// long for a DECIMAL.
func withoutExponent(s string) (string, bool) {
	const maxPrecision = 65
	mantissa, exponent, _ := strings.Cut(strings.ToLower(s), "e")
	shift, err := strconv.Atoi(exponent)
	if err != nil || shift < -maxPrecision || shift > maxPrecision {
		return "", false
	}
	magnitude := strings.TrimLeft(mantissa, "+-")
	sign := mantissa[:len(mantissa)-len(magnitude)]
	whole, fraction, _ := strings.Cut(magnitude, ".")
	digits := whole + fraction
	switch point := len(whole) + shift; {
	case point <= 0:
		return sign + "0." + strings.Repeat("0", -point) + digits, true
	case point >= len(digits):
		return sign + digits + strings.Repeat("0", point-len(digits)), true
	default:
		return sign + digits[:point] + "." + digits[point:], true
	}
}

// fits reports whether MySQL executes a statement with this converted value as it was prepared.
// Otherwise it prepares the statement again, with the types of the values.
func (v Value) fits(derived kind) bool {
	switch {
	case v.kind == null, v.kind == unknown, v.kind.isString():
		return true
	case derived == year:
		return v.kind.isInteger()
	case derived == decimal:
		return v.kind.isInteger() || v.kind == decimal
	case derived == double:
		return v.kind.isNumber()
	case derived == datetime && v.kind == date:
		return true
	case derived.isTemporal() && v.kind.isNumber():
		return true
	}
	return v.kind == derived
}
