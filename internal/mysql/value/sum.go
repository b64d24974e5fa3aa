package value

import (
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"strings"
)

// ErrNotNumber is wrapped by errors about non-numeric text.
var ErrNotNumber = errors.New("not a number")

// ErrTooLarge indicates that a sum exceeds the maximum precision of DECIMAL.
var ErrTooLarge = errors.New("more than 65 digits")

const (
	maxDigits = 65 // maximum DECIMAL precision
	maxScale  = 38 // on MariaDB; MySQL allows 30
	// maxNumberText limits the length of one number's text. A server sends at most 67 bytes for a
	// DECIMAL.
	maxNumberText = 128
)

// Sum adds numbers as SUM does. Integers and decimals are added exactly, at the largest scale seen.
// Floats are added in double precision, in input order. The zero value is an empty exact sum. A Sum
// is not safe for concurrent use.
type Sum struct {
	approx   bool
	nonEmpty bool    // at least one number was added
	small    int64   // scaled by 10^scale; not yet added to total
	total    big.Int // scaled by 10^scale
	scale    int
	double   float64
}

// NewSum creates an empty Sum for partial sums of type t. It is exact unless t is FLOAT or DOUBLE.
func NewSum(t *Type) *Sum {
	k := t.Kind()
	return &Sum{approx: k == KindDouble || k == KindFloat}
}

// Add adds a number; nil (NULL) changes nothing.
func (s *Sum) Add(text []byte) error {
	if text == nil {
		return nil
	}
	if s.approx {
		f, err := strconv.ParseFloat(string(text), 64)
		if err != nil {
			return fmt.Errorf("add %q: %w", clip(text), ErrNotNumber)
		}
		s.double += f
		s.nonEmpty = true
		return nil
	}
	if n, scale, ok := parseSmall(text); ok && (scale == s.scale || !s.nonEmpty) {
		s.scale = scale
		s.addSmall(n)
		s.nonEmpty = true
		return nil
	}
	n, scale, err := parseDecimal(text)
	if err != nil {
		return err
	}
	s.flush()
	switch {
	case scale > s.scale:
		s.total.Mul(&s.total, pow10(scale-s.scale))
		s.scale = scale
	case scale < s.scale:
		n.Mul(n, pow10(s.scale-scale))
	}
	s.total.Add(&s.total, n)
	s.nonEmpty = true
	return nil
}

// addSmall adds n using int64 arithmetic, and falls back to big.Int on overflow.
func (s *Sum) addSmall(n int64) {
	sum := s.small + n
	if (sum > s.small) != (n > 0) && n != 0 {
		s.flush()
		sum = n
	}
	s.small = sum
}

// flush moves small into total. It must be called before the scale changes.
func (s *Sum) flush() {
	if s.small != 0 {
		s.total.Add(&s.total, big.NewInt(s.small))
		s.small = 0
	}
}

// Append appends the sum in the server's text format with the given number of fractional digits. If
// decimals is 39 or more, it uses the scale of the inputs; for doubles, see AppendDouble. If no
// number was added, the sum is NULL: Append appends nothing and returns false.
func (s *Sum) Append(dst []byte, decimals int) ([]byte, bool, error) {
	if !s.nonEmpty {
		return dst, false, nil
	}
	if s.approx {
		return AppendDouble(dst, s.double, decimals), true, nil
	}
	s.flush()
	if decimals > maxScale {
		decimals = s.scale
	}
	dst, err := appendScaled(dst, rescale(&s.total, s.scale, decimals), decimals)
	return dst, err == nil, err
}

// Avg computes an average from partial sums and counts. The zero value is an empty exact average.
type Avg struct {
	sum   Sum
	count uint64
}

// NewAvg creates an empty Avg for partial sums of type t.
func NewAvg(t *Type) *Avg { return &Avg{sum: *NewSum(t)} }

// Add adds a partial SUM and its COUNT.
func (a *Avg) Add(sum []byte, count []byte) error {
	n, err := strconv.ParseUint(string(count), 10, 64)
	if err != nil {
		return fmt.Errorf("count %q: %w", clip(count), ErrNotNumber)
	}
	a.count += n
	return a.sum.Add(sum)
}

// Append appends the average with the given number of fractional digits, rounded half away from
// zero as AVG does. It returns false if the average is NULL.
func (a *Avg) Append(dst []byte, decimals int) ([]byte, bool, error) {
	if !a.sum.nonEmpty || a.count == 0 {
		return dst, false, nil
	}
	if a.sum.approx {
		return AppendDouble(dst, a.sum.double/float64(a.count), decimals), true, nil
	}
	a.sum.flush()
	decimals = min(decimals, maxScale)
	num := new(big.Int).Set(&a.sum.total)
	den := new(big.Int).SetUint64(a.count)
	if shift := decimals - a.sum.scale; shift >= 0 {
		num.Mul(num, pow10(shift))
	} else {
		den.Mul(den, pow10(-shift))
	}
	dst, err := appendScaled(dst, divRound(num, den), decimals)
	return dst, err == nil, err
}

// parseSmall reads a number of up to 18 digits as an integer scaled by 10^scale.
func parseSmall(text []byte) (n int64, scale int, ok bool) {
	digits := text
	neg := len(text) > 0 && text[0] == '-'
	if neg {
		digits = text[1:]
	}
	if len(digits) == 0 || len(digits) > 18 {
		return 0, 0, false
	}
	point := -1
	for i, c := range digits {
		switch {
		case c >= '0' && c <= '9':
			n = n*10 + int64(c-'0')
		case c == '.' && point < 0 && len(digits) > 1:
			point = i
		default:
			return 0, 0, false
		}
	}
	if point >= 0 {
		scale = len(digits) - point - 1
	}
	if neg {
		n = -n
	}
	return n, scale, true
}

// parseDecimal parses an exact number as an integer scaled by 10^scale. It rejects exponents, which
// denote approximate numbers in SQL.
func parseDecimal(text []byte) (n *big.Int, scale int, err error) {
	bad := func() (*big.Int, int, error) {
		return nil, 0, fmt.Errorf("add %q: %w", clip(text), ErrNotNumber)
	}
	if len(text) > maxNumberText {
		return bad()
	}
	if _, ok := splitNumber(text); !ok {
		return bad()
	}
	s := string(text)
	if i := strings.IndexByte(s, '.'); i >= 0 {
		scale = len(s) - i - 1
		s = s[:i] + s[i+1:]
	}
	n, ok := new(big.Int).SetString(s, 10)
	if !ok {
		return bad()
	}
	return n, scale, nil
}

// rescale changes the scale of n, rounding half away from zero.
func rescale(n *big.Int, from, to int) *big.Int {
	switch {
	case to > from:
		return new(big.Int).Mul(n, pow10(to-from))
	case to < from:
		return divRound(n, pow10(from-to))
	}
	return n
}

// divRound divides, rounding half away from zero; den is positive.
func divRound(num, den *big.Int) *big.Int {
	q, r := new(big.Int).QuoRem(num, den, new(big.Int))
	if r.Abs(r).Lsh(r, 1).Cmp(den) >= 0 {
		q.Add(q, big.NewInt(int64(num.Sign())))
	}
	return q
}

// pow10 is 10^n; n is at most maxNumberText.
func pow10(n int) *big.Int {
	return new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(n)), nil)
}

// appendScaled appends n / 10^scale with all scale digits.
func appendScaled(dst []byte, n *big.Int, scale int) ([]byte, error) {
	digits := new(big.Int).Abs(n).String()
	if len(digits) > maxDigits {
		return dst, fmt.Errorf("sum of %d digits: %w", len(digits), ErrTooLarge)
	}
	if n.Sign() < 0 {
		dst = append(dst, '-')
	}
	for len(digits) <= scale {
		digits = "0" + digits
	}
	dst = append(dst, digits[:len(digits)-scale]...)
	if scale > 0 {
		dst = append(append(dst, '.'), digits[len(digits)-scale:]...)
	}
	return dst, nil
}

// clip shortens text for an error message.
func clip(b []byte) []byte { return b[:min(len(b), 64)] }
