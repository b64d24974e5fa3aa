package value

import (
	"bytes"
	"cmp"
	"strconv"
)

// Compare orders two text protocol values of one column as the server's ORDER BY does, and returns
// a negative number, zero or a positive number. A nil value is NULL and sorts first. Kinds that are
// not Comparable are ordered bytewise, which groups identical values but differs from the server's
// order. Text that is invalid for the type is also compared bytewise.
func Compare(a, b []byte, t *Type) int {
	if a == nil || b == nil {
		switch {
		case a != nil:
			return 1
		case b != nil:
			return -1
		}
		return 0
	}
	switch t.Kind() {
	case KindInt, KindUint, KindYear, KindDecimal:
		// A DECIMAL has up to 65 digits, so these are compared as text and not converted.
		return CompareNumbers(a, b)
	case KindFloat, KindDouble:
		x, err1 := strconv.ParseFloat(string(a), 64)
		y, err2 := strconv.ParseFloat(string(b), 64)
		if err1 == nil && err2 == nil {
			return cmp.Compare(x, y)
		}
	case KindTime:
		// A TIME can be negative and have three digits of hours, so its text does not sort.
		x, ok1 := parseTime(a)
		y, ok2 := parseTime(b)
		if ok1 && ok2 {
			return cmp.Compare(x, y)
		}
	case KindDate, KindDateTime:
		return compareDateTimes(a, b)
	case KindBit:
		// The text protocol sends BIT as big-endian bytes.
		return compareMagnitudes(bytes.TrimLeft(a, "\x00"), bytes.TrimLeft(b, "\x00"))
	}
	return bytes.Compare(a, b)
}

// compareMagnitudes compares unsigned big-endian numbers, or digits, without leading zeros.
func compareMagnitudes(a, b []byte) int {
	if len(a) != len(b) {
		return len(a) - len(b)
	}
	return bytes.Compare(a, b)
}

// CompareNumbers compares two decimal numbers of any length (-12, 3.50, .5, +7) exactly.
// Non-numeric text is compared bytewise.
func CompareNumbers(a, b []byte) int {
	x, ok1 := splitNumber(a)
	y, ok2 := splitNumber(b)
	if !ok1 || !ok2 {
		return bytes.Compare(a, b)
	}
	if x.neg != y.neg {
		if x.neg {
			return -1
		}
		return 1
	}
	c := compareMagnitudes(x.whole, y.whole)
	if c == 0 {
		c = bytes.Compare(x.frac, y.frac) // no trailing zeros, so a prefix is the smaller one
	}
	if x.neg {
		return -c
	}
	return c
}

// number is a decimal number split into integer digits without leading zeros and fractional digits
// without trailing zeros.
type number struct {
	neg         bool // false for zero
	whole, frac []byte
}

func splitNumber(s []byte) (n number, ok bool) {
	if len(s) > 0 && (s[0] == '-' || s[0] == '+') {
		n.neg = s[0] == '-'
		s = s[1:]
	}
	point := len(s)
	for i, c := range s {
		switch {
		case c == '.' && point == len(s):
			point = i
		case c < '0' || c > '9':
			return n, false
		}
	}
	if len(s) == 0 || len(s) == 1 && point == 0 {
		return n, false
	}
	n.whole = bytes.TrimLeft(s[:point], "0")
	if point < len(s) {
		n.frac = bytes.TrimRight(s[point+1:], "0")
	}
	// -0.00 equals 0.
	if len(n.whole) == 0 && len(n.frac) == 0 {
		n.neg = false
	}
	return n, true
}

// compareDateTimes compares dates and datetimes, such as 2026-01-31 and 2026-01-31 12:00:00.5.
// Missing trailing components count as zero.
func compareDateTimes(a, b []byte) int {
	n := min(len(a), len(b))
	// All components have a fixed width and the most significant comes first, so the text sorts.
	if c := bytes.Compare(a[:n], b[:n]); c != 0 {
		return c
	}
	switch {
	case hasNonzeroDigit(a[n:]):
		return 1
	case hasNonzeroDigit(b[n:]):
		return -1
	}
	return 0
}

// hasNonzeroDigit reports whether s contains a digit other than zero.
func hasNonzeroDigit(s []byte) bool {
	for _, c := range s {
		if c >= '1' && c <= '9' {
			return true
		}
	}
	return false
}

// parseTime reads [-]HHH:MM:SS[.ffffff] as microseconds.
func parseTime(s []byte) (int64, bool) {
	neg := len(s) > 0 && s[0] == '-'
	if neg {
		s = s[1:]
	}
	var parts [3]int64
	part, digits := 0, 0
	for len(s) > 0 && s[0] != '.' {
		switch c := s[0]; {
		case c == ':' && digits > 0 && part < 2:
			part, digits = part+1, 0
		case c >= '0' && c <= '9' && digits < 4:
			parts[part] = parts[part]*10 + int64(c-'0')
			digits++
		default:
			return 0, false
		}
		s = s[1:]
	}
	if part != 2 || digits == 0 {
		return 0, false
	}
	us := ((parts[0]*60+parts[1])*60 + parts[2]) * 1e6
	if len(s) > 0 {
		scale := int64(1e5)
		for _, c := range s[1:] {
			if c < '0' || c > '9' {
				return 0, false
			}
			us += int64(c-'0') * scale
			scale /= 10
		}
	}
	if neg {
		us = -us
	}
	return us, true
}
