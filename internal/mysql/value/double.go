package value

import (
	"bytes"
	"math"
	"strconv"
)

// notFixed is the lowest decimals value that denotes a variable number of fractional digits. MySQL
// sends 31 and MariaDB sends 39.
const notFixed = 31

// AppendDouble appends a double in the server's format, using the fewest digits that round-trip. It
// uses an exponent, without a plus sign, for integers of at least 1e15 and for values below 1e-15.
// If decimals is less than 31, it writes exactly that many fractional digits. For very small
// numbers the server's last digit occasionally differs by one, but both forms parse to the same
// double.
func AppendDouble(dst []byte, v float64, decimals int) []byte {
	if math.IsNaN(v) || math.IsInf(v, 0) {
		return append(dst, "NULL"...)
	}
	if decimals < notFixed {
		return appendFixed(dst, v, decimals)
	}
	if a := math.Abs(v); a >= 1e-14 && a < 1e15 { // the common case
		return strconv.AppendFloat(dst, v, 'f', -1, 64)
	}
	var buf [32]byte
	e := strconv.AppendFloat(buf[:0], v, 'e', -1, 64)
	mant, expText, _ := bytes.Cut(e, []byte{'e'})
	exp, err := strconv.Atoi(string(expText))
	if err != nil {
		return append(dst, e...)
	}
	digits := len(bytes.TrimLeft(mant, "-"))
	if digits > 1 {
		digits-- // exclude the decimal point
	}
	point := exp + 1 // digits before the point
	if point > -15 && (point <= 15 || digits > point) {
		return strconv.AppendFloat(dst, v, 'f', -1, 64)
	}
	dst = append(append(dst, mant...), 'e')
	return strconv.AppendInt(dst, int64(exp), 10)
}

// appendFixed pads the shortest form with zeros, as servers do, instead of printing more digits of
// the binary value.
func appendFixed(dst []byte, v float64, decimals int) []byte {
	out := strconv.AppendFloat(dst, v, 'f', -1, 64)
	_, fraction, hasPoint := bytes.Cut(out[len(dst):], []byte{'.'})
	if len(fraction) > decimals {
		return strconv.AppendFloat(dst, v, 'f', decimals, 64)
	}
	if !hasPoint && decimals > 0 {
		out = append(out, '.')
	}
	for range decimals - len(fraction) {
		out = append(out, '0')
	}
	return out
}

// AppendFloat is like AppendDouble for single precision, which the server prints with six
// significant digits.
func AppendFloat(dst []byte, v float32, decimals int) []byte {
	if decimals < notFixed || v != v || math.IsInf(float64(v), 0) {
		return AppendDouble(dst, float64(v), decimals)
	}
	var buf [32]byte
	rounded, err := strconv.ParseFloat(string(strconv.AppendFloat(buf[:0], float64(v), 'e', 5, 64)), 64)
	if err != nil {
		rounded = float64(v)
	}
	return AppendDouble(dst, rounded, decimals)
}
