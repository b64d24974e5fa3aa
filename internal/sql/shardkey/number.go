package shardkey

import (
	"bytes"
	"math"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// doubleDigits is the number of decimal digits that survive a conversion to DOUBLE, in which
	// servers compare strings with numbers.
	doubleDigits = 15
	// maxDigits is the precision of DECIMAL. Servers treat longer numbers in different ways.
	maxDigits = 65
)

// number is a decimal number that refers to the text it was parsed from.
type number struct {
	negative        bool
	whole, fraction []byte // whole has no leading zeros
	exponent        int
	clean           bool // the text had digits and nothing after the number but spaces
}

func cutDigits(text []byte) (digits, rest []byte) {
	n := 0
	for n < len(text) && text[n] >= '0' && text[n] <= '9' {
		n++
	}
	return text[:n], text[n:]
}

func cutSign(text []byte) (negative bool, rest []byte) {
	if len(text) > 0 && (text[0] == '-' || text[0] == '+') {
		return text[0] == '-', text[1:]
	}
	return false, text
}

// atoi returns the value of at most 18 digits.
func atoi(digits []byte) (n int) {
	for _, d := range digits {
		n = n*10 + int(d-'0')
	}
	return n
}

// parseNumber reads the longest prefix of text that is a number, or 0 if there is none. ok is false
// for input that servers disagree about.
func parseNumber(text []byte) (n number, ok bool) {
	text = bytes.TrimLeft(text, " \t")
	if len(text) > 0 && (text[0] < ' ' || text[0] > '~') { // some conversions skip other spaces too
		return n, false
	}
	n.negative, text = cutSign(text)
	n.whole, text = cutDigits(text)
	if len(text) > 0 && text[0] == '.' {
		n.fraction, text = cutDigits(text[1:])
	}
	digits := len(n.whole) + len(n.fraction)
	hasExponent := len(text) > 0 && (text[0] == 'e' || text[0] == 'E')
	if digits > 0 && hasExponent {
		negative, rest := cutSign(text[1:])
		var exponent []byte
		exponent, text = cutDigits(rest)
		if len(exponent) == 0 || len(exponent) > 2 { // incomplete, or beyond maxDigits
			return n, false
		}
		n.exponent = atoi(exponent)
		if negative {
			n.exponent = -n.exponent
		}
	}
	n.whole = bytes.TrimLeft(n.whole, "0")
	n.clean = digits > 0 && len(bytes.TrimLeft(text, " ")) == 0
	return n, digits+max(n.exponent, -n.exponent) <= maxDigits
}

// hasScale reports whether the text was a number and nothing else, with at most scale significant
// fractional digits.
func (n *number) hasScale(scale int) bool { return n.clean && n.fits(scale) }

// digit returns the digit with the weight 10^power.
func (n *number) digit(power int) byte {
	switch at := len(n.whole) - 1 - power + n.exponent; {
	case at >= 0 && at < len(n.whole):
		return n.whole[at]
	case at >= len(n.whole) && at < len(n.whole)+len(n.fraction):
		return n.fraction[at-len(n.whole)]
	}
	return '0'
}

// width returns an upper bound for the number of digits before the decimal point.
func (n *number) width() int { return max(len(n.whole)+n.exponent, 0) }

// fits reports whether n has at most scale significant fractional digits.
func (n *number) fits(scale int) bool {
	for power := n.exponent - len(n.fraction); power < -scale; power++ {
		if n.digit(power) != '0' {
			return false
		}
	}
	return true
}

// format writes n into buf with scale fractional digits, rounded half away from zero.
func (n *number) format(buf []byte, scale int) []byte {
	out := append(buf[:0], "00"...) // room for the sign and a carry
	for power := max(n.width()-1, 0); power >= -scale; power-- {
		if power == -1 {
			out = append(out, '.')
		}
		out = append(out, n.digit(power))
	}
	// Rounding up can carry through all digits, as from 9.99 to 10.0.
	carry := n.digit(-scale-1) >= '5'
	for i := len(out) - 1; carry; i-- {
		switch out[i] {
		case '.':
		case '9':
			out[i] = '0'
		default:
			out[i]++
			carry = false
		}
	}
	start := len(out) - len(trimZeros(out))
	if n.negative && bytes.ContainsAny(out, "123456789") { // a zero has no sign
		start--
		out[start] = '-'
	}
	return out[start:]
}

// trimZeros removes leading zeros, except the last digit before a decimal point or the end.
func trimZeros(text []byte) []byte {
	for len(text) > 1 && text[0] == '0' && text[1] != '.' {
		text = text[1:]
	}
	return text
}

func isString(v vindex.Value) bool { return v.Kind == vindex.Text || v.Kind == vindex.Binary }

func isHexOrBits(v vindex.Value) bool {
	return v.Kind == vindex.HexLiteral || v.Kind == vindex.BitLiteral
}

// numberOf returns v in a numeric context. approximate is true if a comparison uses floating point.
func (c *column) numberOf(v vindex.Value) (n number, approximate, ok bool) {
	text := v.Raw
	switch {
	case v.Kind == vindex.HexLiteral && c.mariaDB && !bytes.HasPrefix(text, []byte("0")):
		decoded, err := v.Bytes() // in MariaDB, x'32' is a string
		n, ok = parseNumber(decoded)
		return n, true, ok && err == nil
	case isHexOrBits(v):
		bits, ok := vindex.LiteralNumber(v)
		// Whether such a literal is negative depends on its context.
		if !ok || bits > math.MaxInt64 {
			return n, false, false
		}
		text = strconv.AppendUint(nil, bits, 10)
	case v.Kind == vindex.Float:
		f, err := strconv.ParseFloat(string(text), 64)
		if err != nil {
			return n, false, false
		}
		precision := -1
		if c.Kind == value.KindInt || c.Kind == value.KindUint {
			precision = 0 // rounds half to even, as the server does
		}
		text = strconv.AppendFloat(nil, f, 'f', precision, 64)
	}
	n, ok = parseNumber(text)
	return n, v.Kind == vindex.Float || isString(v) || isHexOrBits(v), ok
}

func integer(text []byte) vindex.Value {
	if text[0] == '-' {
		return vindex.Value{Kind: vindex.Int, Raw: text}
	}
	return vindex.Value{Kind: vindex.Uint, Raw: text}
}

func (c *column) toInteger(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	// Servers compare a string of digits with an integer column exactly, even if it is long.
	text := v.Raw
	digits, rest := cutDigits(bytes.TrimPrefix(text, []byte("-")))
	isCanonical := len(digits) > 0 && len(rest) == 0 && digits[0] != '0'
	if !isCanonical || v.Kind == vindex.Float {
		n, approximate, ok := c.numberOf(v)
		// An assignment rounds 1.5 and ignores the x of '1x'. For a comparison, all shards are
		// asked instead, also if a DOUBLE is too coarse to tell neighboring integers apart.
		tooCoarse := approximate && n.width() > doubleDigits
		namesOneKey := n.hasScale(0) && !tooCoarse
		if !ok || u == comparison && !namesOneKey {
			return v, false
		}
		text = n.format(buf, 0)
	}
	if u == assignment || len(text) > doubleDigits {
		clamped, changed := c.clamp(text, buf)
		// As a DOUBLE, a value beyond a limit can equal the keys near it.
		isInteger := v.Kind == vindex.Int || v.Kind == vindex.Uint
		if changed && u == comparison && !isInteger {
			return v, false
		}
		text = clamped
	}
	return integer(text), true
}

// clamp limits an integer to the range of the column.
func (c *column) clamp(text, buf []byte) (_ []byte, changed bool) {
	bits := 64
	switch c.Base {
	case "tinyint":
		bits = 8
	case "smallint":
		bits = 16
	case "mediumint":
		bits = 24
	case "int":
		bits = 32
	}
	// The parsers return the nearest limit on overflow, and ParseUint returns 0 for a negative
	// number.
	if c.Unsigned {
		if n, err := strconv.ParseUint(string(text), 10, bits); err != nil {
			return strconv.AppendUint(buf[:0], n, 10), true
		}
	} else if n, err := strconv.ParseInt(string(text), 10, bits); err != nil {
		return strconv.AppendInt(buf[:0], n, 10), true
	}
	return text, false
}

func (c *column) toDecimal(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	n, approximate, ok := c.numberOf(v)
	// As in toInteger, an assignment rounds, but a comparison must name exactly one stored value.
	tooCoarse := approximate && n.width()+c.Scale > doubleDigits
	namesOneKey := n.hasScale(c.Scale) && !tooCoarse
	if !ok || u == comparison && !namesOneKey {
		return v, false
	}
	// A server stores the nearest value in the column's range: 0, or 999.99 in a DECIMAL(5,2).
	if n.negative && c.Unsigned {
		n = number{}
	}
	text := n.format(buf, c.Scale)
	if whole, _ := cutDigits(bytes.TrimLeft(text, "-0")); len(whole) > c.Length-c.Scale {
		limit := number{negative: n.negative, whole: bytes.Repeat([]byte("9"), c.Length), exponent: -c.Scale}
		text = limit.format(buf, c.Scale)
	}
	return vindex.Value{Kind: vindex.Decimal, Raw: text}, true
}

// toFloat handles values that need no clamping and no rounding to a declared scale.
func (c *column) toFloat(v vindex.Value, buf []byte) (vindex.Value, bool) {
	n, _, ok := c.numberOf(v)
	hasScale := c.Length > 0 // FLOAT(M,D) or DOUBLE(M,D)
	text := v.Raw
	switch {
	case n.negative && c.Unsigned:
		return v, false
	case !ok && v.Kind == vindex.Float && !hasScale:
		// 1e300 is beyond the range of a number, but ParseFloat reads it.
	case !ok || !n.clean:
		return v, false
	case hasScale && (!n.fits(c.Scale) || n.width() > c.Length-c.Scale):
		return v, false
	default:
		text = n.format(buf, max(len(n.fraction)-n.exponent, 0))
	}
	// The key is the text that a server prints for the nearest binary value.
	f, err := strconv.ParseFloat(string(text), 64)
	decimals := 31 // the protocol's mark for a scale that is not fixed
	if hasScale {
		decimals = c.Scale
	}
	if c.Kind == value.KindDouble {
		return vindex.Value{Kind: vindex.Float, Raw: value.AppendDouble(buf[:0], f, decimals)}, err == nil
	}
	if err != nil || math.Abs(f) > math.MaxFloat32 {
		return v, false
	}
	return vindex.Value{Kind: vindex.Float, Raw: value.AppendFloat(buf[:0], float32(f), decimals)}, true
}

// normalizeNumber removes ZEROFILL padding and the sign of a zero. For a vindex that takes
// integers, it also removes a fraction of zeros.
func (c *column) normalizeNumber(v vindex.Value) vindex.Value {
	v.Raw = trimZeros(v.Raw)
	if c.Kind == value.KindInt || c.Kind == value.KindUint {
		return v
	}
	// -0.0 equals 0.0, so both must have one key.
	if !bytes.ContainsAny(v.Raw, "123456789") {
		v.Raw = bytes.TrimPrefix(v.Raw, []byte("-"))
	}
	if c.input == vindex.InputNumber {
		// A DECIMAL 5.00 then goes to the same shard as the integer 5.
		whole, fraction, _ := bytes.Cut(v.Raw, []byte("."))
		if len(whole) > 0 && !bytes.ContainsRune(whole, 'e') && len(bytes.TrimLeft(fraction, "0")) == 0 {
			return integer(whole)
		}
	}
	return v
}

// toBits returns the bytes of a BIT column, with the most significant first.
func (c *column) toBits(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	var n uint64
	ok := false
	// A column stores the bytes of a binary string, but may be compared with it as with a number.
	assignsBytes := u == assignment && (v.Kind == vindex.Binary || v.Kind == vindex.HexLiteral)
	switch {
	case v.Kind == vindex.Int || v.Kind == vindex.Uint:
		var err error
		n, err = strconv.ParseUint(string(v.Raw), 10, 64)
		ok = err == nil
	case v.Kind == vindex.BitLiteral || assignsBytes:
		n, ok = vindex.LiteralNumber(v)
	}
	if c.Length < 64 { // a larger value sets all bits
		n = min(n, 1<<c.Length-1)
	}
	for i := (c.Length+7)/8 - 1; i >= 0; i-- {
		buf = append(buf, byte(n>>(8*i)))
	}
	return vindex.Value{Kind: vindex.Binary, Raw: buf}, ok
}

// Separable reports whether column IN (values) matches the same rows as the equalities with each
// value. MySQL may compare a list with strings or floats as DOUBLE, where a long number also equals
// its neighbors. It does not if all values are quoted integers that fit in BIGINT.
func Separable(values []vindex.Value) bool {
	hasLong := false    // a value has more digits than a DOUBLE keeps
	asDouble := false   // a value makes the server compare in floating point
	allIntegers := true // every value is a quoted integer
	for _, v := range values {
		n, _ := parseNumber(v.Raw)
		if n.clean && n.width()+len(n.fraction) > doubleDigits {
			hasLong = true
		}
		if isString(v) || isHexOrBits(v) || v.Kind == vindex.Float {
			asDouble = true
		}
		allIntegers = allIntegers && isString(v) && n.clean
		if allIntegers { // tested last, because a failed parse allocates
			_, err := strconv.ParseUint(string(v.Raw), 10, 63)
			allIntegers = err == nil
		}
	}
	return !hasLong || !asDouble || allIntegers
}
