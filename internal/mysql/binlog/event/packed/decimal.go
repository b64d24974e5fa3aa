package packed

import "encoding/binary"

// A DECIMAL stores its integer and fractional parts separately, as big-endian 4-byte words of nine
// digits each. Remaining digits use as few bytes as possible. They come first in the integer part
// and last in the fractional part. The top bit is set for non-negative numbers, and all bits are
// inverted for negative numbers. See MySQL's decimal2bin.

// MaxDecimal is the maximum precision of a DECIMAL.
const MaxDecimal = 65

const digitsPerWord = 9

// decimalBytes maps the number of digits in a partial word to its size in bytes.
const decimalBytes = "\x00\x01\x01\x02\x02\x03\x03\x04\x04"

// DecimalSize returns the encoded size of an integer or fractional part with the given number of
// digits.
func DecimalSize(digits int) int {
	return digits/digitsPerWord*4 + int(decimalBytes[digits%digitsPerWord])
}

// AppendDecimal appends a DECIMAL without leading zeros and with all fractional digits. len(raw)
// must be the sum of DecimalSize for both parts, and precision must not exceed MaxDecimal.
func AppendDecimal(dst, raw []byte, precision, scale int) []byte {
	var buf [MaxDecimal]byte // large enough for any valid precision
	b := buf[:copy(buf[:], raw)]
	if b[0]&0x80 == 0 {
		for i := range b {
			b[i] = ^b[i]
		}
		dst = append(dst, '-')
	}
	b[0] &^= 0x80
	whole := precision - scale
	start := len(dst)
	dst, b = appendWord(dst, b, whole%digitsPerWord, true)
	for range whole / digitsPerWord {
		dst, b = appendWord(dst, b, digitsPerWord, len(dst) == start)
	}
	if len(dst) == start {
		dst = append(dst, '0')
	}
	if scale == 0 {
		return dst
	}
	dst = append(dst, '.')
	for range scale / digitsPerWord {
		dst, b = appendWord(dst, b, digitsPerWord, false)
	}
	dst, _ = appendWord(dst, b, scale%digitsPerWord, false)
	return dst
}

// appendWord decodes a word with the given number of digits from the front of b. A leading word is
// not zero-padded.
func appendWord(dst, b []byte, digits int, leading bool) (text, rest []byte) {
	size := int(decimalBytes[digits%digitsPerWord])
	n := 0
	if digits == digitsPerWord {
		size = 4
		n = int(binary.BigEndian.Uint32(b))
	} else {
		n = int(BigEndian(b[:size]))
	}
	if leading {
		digits = 0
	}
	return appendNumber(dst, n, digits), b[size:]
}
