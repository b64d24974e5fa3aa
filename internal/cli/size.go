package cli

import (
	"errors"
	"math/big"
	"regexp"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
)

// sizeHelp is part of the help of every command that has a size flag.
const sizeHelp = "A size is a number of bytes with an optional unit, such as 64MiB. KiB, MiB and GiB\n" +
	"are powers of 1024, and so are K, M and G, as in MySQL. kB, MB and GB are powers of 1000."

var (
	errSizeSyntax   = errors.New("expected a number of bytes or a size such as 64MiB")
	errSizeNegative = errors.New("the size must not be negative")
	errSizeTooLarge = errors.New("the size is too large")

	// sizeWithUnit is stricter than humanize, which reads "1,5GiB" as 15 GiB and "1.5" as one byte.
	sizeWithUnit = regexp.MustCompile(`^(?i)(\d+ ?b|\d+(\.\d+)? ?[kmgtpe]i?b?)$`)
)

// sizeValue implements pflag.Value for a number of bytes.
type sizeValue[T int | int64 | uint64] struct{ bytes *T }

func newSizeValue[T int | int64 | uint64](bytes *T) sizeValue[T] { return sizeValue[T]{bytes} }

func (sizeValue[T]) Type() string { return "size" }

// String uses the largest unit that represents the value exactly. humanize.IBytes would round it.
func (s sizeValue[T]) String() string {
	n, unit := uint64(*s.bytes), ""
	for _, next := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if n == 0 || n%humanize.KiByte != 0 {
			break
		}
		n, unit = n/humanize.KiByte, next
	}
	return strconv.FormatUint(n, 10) + unit
}

func (s sizeValue[T]) Set(text string) error {
	n, err := parseSize(text)
	if err != nil {
		return err
	}
	bytes := T(n.Uint64())
	if !n.IsUint64() || bytes < 0 || uint64(bytes) != n.Uint64() {
		return errSizeTooLarge
	}
	*s.bytes = bytes
	return nil
}

// parseSize parses a size with a unit, or a number in any notation that integer flags accept.
func parseSize(text string) (*big.Int, error) {
	if n, ok := new(big.Int).SetString(text, 0); ok && n.Sign() >= 0 {
		return n, nil
	}
	if strings.HasPrefix(text, "-") {
		return nil, errSizeNegative
	}
	if !sizeWithUnit.MatchString(text) {
		return nil, errSizeSyntax
	}
	// MySQL reads 64M as 64 MiB, whereas humanize reads it as 64 MB.
	if !strings.ContainsAny(text, "iIbB") {
		text += "iB"
	}
	return humanize.ParseBigBytes(text)
}
