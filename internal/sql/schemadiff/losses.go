package schemadiff

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// losses describes how a new definition of a column can fail to hold its existing values.
func losses(was, c *column) (out []string) {
	if c.generated {
		if !was.generated {
			out = append(out, "becomes generated, which replaces its values")
		}
		return out
	}
	a, b := &was.kind, &c.kind
	removed := slices.DeleteFunc(slices.Clone(a.Values), func(v string) bool { return slices.Contains(b.Values, v) })
	switch {
	case a.Base == b.Base && len(removed) > 0:
		out = append(out, fmt.Sprintf("loses the %s members %q", strings.ToUpper(a.Base), removed))
	case !keepsValues(b, a):
		out = append(out, fmt.Sprintf("changes from %s to %s, which may not hold its values", a.SQL, b.SQL))
	}
	if a.Charset != b.Charset && a.Charset != "" && b.Charset != "" {
		out = append(out, fmt.Sprintf("changes its character set from %s to %s", a.Charset, b.Charset))
	}
	if was.nullable && !c.nullable {
		out = append(out, "becomes NOT NULL")
	}
	if c.autoIncrement && !was.autoIncrement {
		out = append(out, "becomes AUTO_INCREMENT, which renumbers the value 0")
	}
	return out
}

// keepsValues reports whether a type is known to keep every value of another type unchanged.
func keepsValues(b, a *catalog.Type) bool {
	bitsA, bitsB := integerBits(a), integerBits(b)
	keepsSign := a.Unsigned || !b.Unsigned
	keepsDigits := b.Scale >= a.Scale && b.Length-b.Scale >= a.Length-a.Scale
	isFloating := a.Base == "float" || a.Base == "double"
	switch {
	case a.SQL == b.SQL:
		return true
	case bitsA > 0 && bitsB > 0:
		sameRange := bitsB == bitsA && a.Unsigned == b.Unsigned
		return sameRange || keepsSign && bitsB > bitsA
	case bitsA > 0 && b.Base == "decimal":
		return keepsSign && float64(b.Length-b.Scale) >= float64(bitsA)*math.Log10(2)
	case a.Base == "decimal" && b.Base == "decimal":
		return keepsSign && keepsDigits
	case isFloating && (b.Base == "double" || b.Base == a.Base):
		// FLOAT(m, d) rounds its values. A type without a length does not.
		roundsNothing := b.Length == 0 || a.Length > 0 && keepsDigits
		return keepsSign && roundsNothing
	case a.Base == b.Base && (a.Base == "enum" || a.Base == "set"):
		return true // losses compares the members
	case a.Base == b.Base && slices.Contains([]string{"time", "datetime", "timestamp"}, a.Base),
		a.Base == "date" && b.Base == "datetime":
		return b.Scale >= a.Scale
	case a.Base == "bit" && b.Base == "bit":
		return b.Length >= a.Length
	case b.Base == "binary", b.Base == "enum", b.Base == "char" && a.Base != "char": // padding or members differ
		return false
	}
	return (a.Charset == "") == (b.Charset == "") && capacity(a, true) > 0 &&
		capacity(b, isLOB(a)) >= capacity(a, true)
}

func integerBits(t *catalog.Type) int {
	return map[string]int{"tinyint": 8, "smallint": 16, "mediumint": 24, "int": 32, "bigint": 64}[t.Base]
}

func isLOB(t *catalog.Type) bool {
	return strings.HasSuffix(t.Base, "text") || strings.HasSuffix(t.Base, "blob")
}

// capacity returns how many characters a string type holds at most or at least, and 0 for other
// types. The limit of a TEXT type is in bytes, and a character takes up to four.
func capacity(t *catalog.Type, atMost bool) (n int64) {
	switch {
	case slices.Contains([]string{"char", "varchar", "binary", "varbinary"}, t.Base):
		return int64(t.Length)
	case t.Base == "enum":
		for _, v := range t.Values {
			n = max(n, int64(len(v)))
		}
		return n
	case !isLOB(t):
		return 0
	}
	n = 1<<map[string]int{"tiny": 8, "": 16, "medium": 24, "long": 32}[t.Base[:len(t.Base)-len("text")]] - 1
	if t.Charset != "" && !atMost {
		return n / 4
	}
	return n
}
