package exact

import (
	"slices"
	"strings"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// EnumError returns a literal that stores the error value, whose number is 0, in an ENUM column of
// type t. It raises no condition, even in a strict mode. ok is false if no literal does that.
//
// A strict server rejects the number 0 and the empty string. But it reads a string of up to five
// bytes as a member's number if no member equals that text, and accepts 0 there.
func EnumError(t *catalog.Type) (sql string, ok bool) {
	// The server counts the bytes after it has converted the string to the column's character set.
	if slices.Contains([]string{"ucs2", "utf16", "utf16le", "utf32"}, t.Charset) {
		return "", false
	}
	// A plain '0' is a common member.
	for _, zero := range []string{"+0000", "+000", "00000"} {
		if !slices.ContainsFunc(t.Values, func(member string) bool { return mayEqualZeros(member, zero) }) {
			return "'" + zero + "'", true
		}
	}
	return "", false
}

// mayEqualZeros reports whether some collation may equate a member with a string of zeros. A
// collation can ignore signs and control characters, and equate the digits of all scripts.
func mayEqualZeros(member, zeros string) bool {
	const neverIgnored = "123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	if strings.ContainsAny(member, neverIgnored) {
		return false
	}
	isOtherDigit := func(r rune) bool { return r > unicode.MaxASCII && unicode.IsNumber(r) }
	return strings.ContainsFunc(member, isOtherDigit) || strings.Count(member, "0") == strings.Count(zeros, "0")
}

// IsEnumError reports whether v, a result of Select for a column of type t, is the error value of
// an ENUM. t may be nil.
func IsEnumError(v []byte, t *catalog.Type) bool {
	return t != nil && t.Kind == value.KindEnum && string(v) == "0"
}
