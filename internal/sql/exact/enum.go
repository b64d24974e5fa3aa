package exact

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// EnumError returns a literal that stores the error value, whose number is 0, in an ENUM column of
// type t. It raises no condition, even in a strict mode. ok is false if no literal does that.
//
// A strict server rejects the number 0 and the empty string. But it reads a string of up to five
// characters as a member's number if no member has that text, and accepts 0 there.
func EnumError(t *catalog.Type) (sql string, ok bool) {
	// A plain '0' is a common member, and a collation can equate it with other digits for zero.
	for _, zero := range []string{"+0000", "+000", "00000"} {
		if !slices.Contains(t.Values, zero) {
			return "'" + zero + "'", true
		}
	}
	return "", false
}

// IsEnumError reports whether v, a result of Select for a column of type t, is the error value of
// an ENUM. t may be nil.
func IsEnumError(v []byte, t *catalog.Type) bool {
	return t != nil && t.Kind == value.KindEnum && string(v) == "0"
}
