package shardkey

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// column converts values for one column of a vindex.
type column struct {
	*catalog.Type // nil if unknown
	table, name   string
	input         vindex.Input
	session       Session
	mariaDB       bool
	nullable      bool
	trims         bool // trailing spaces are not part of the canonical key
	offset        int  // of the session's time zone, in seconds east of UTC
	offsetKnown   bool
	// exactSpelling is the user's promise that a key is always written with the same bytes.
	exactSpelling bool
	exact         bool
	doubtful      func(rune) bool // see doubtfulRunes; may be nil
	variants      []column        // other shards' definitions
}

// bind sets the column's type. serverUTC is true if the servers' default time zone is UTC.
func (c *column) bind(t *catalog.Type, mariaDB, serverUTC bool) {
	c.Type = t
	c.mariaDB = mariaDB
	// CHAR never returns trailing spaces, and a PAD SPACE collation ignores them.
	c.trims = t.Base == "char" || t.PadSpace()
	c.offset, c.offsetKnown = zoneOffset(c.session.TimeZone, serverUTC)
}

// convert returns the value that the column stores for v, or the only stored value that can equal
// v. The result is in the session's character set and time zone, and may alias v or buf.
func (c *column) convert(v vindex.Value, u use, buf []byte) (_ vindex.Value, ok bool) {
	switch {
	case v.Kind == vindex.Null || u == storedRow:
		return v, true
	case u == serverText:
		// A server may have kept a date such as 2024-00-00, which toDateTime does not accept.
		isDate := c.Type != nil && (c.Kind == value.KindDate || c.Kind == value.KindDateTime)
		if isDate && c.Base != "timestamp" {
			return v, true
		}
		return c.convert(v, assignment, buf)
	case c.Type == nil:
		// Without the type, it is unknown which stored values equal 1.0.
		return v, u == assignment || !vindex.IsFractional(v)
	case c.session.EmptyIsNull && v.Kind == vindex.Text && len(v.Raw) == 0:
		return vindex.Value{}, true
	}
	switch c.Kind {
	case value.KindInt, value.KindUint:
		return c.toInteger(v, u, buf)
	case value.KindDecimal:
		return c.toDecimal(v, u, buf)
	case value.KindFloat, value.KindDouble:
		return c.toFloat(v, buf)
	case value.KindBit:
		return c.toBits(v, u, buf)
	case value.KindYear:
		v, ok = toYear(v, buf)
		if ok && c.Length == 2 { // MariaDB's YEAR(2) prints two digits
			v.Raw = v.Raw[2:]
			return v, u != comparison
		}
		return v, ok
	case value.KindDate, value.KindDateTime:
		return c.toDateTime(v, u, buf)
	case value.KindTime:
		return c.toTime(v, u, buf)
	case value.KindString, value.KindBytes:
		return c.toString(v, u, buf)
	case value.KindEnum, value.KindSet:
		return c.toMembers(v, u, buf)
	}
	return c.toAddress(v, buf) // it rejects the types that cannot be keys, such as JSON
}

// convertAndNormalize returns the canonical key for the result of convert.
func (c *column) convertAndNormalize(v vindex.Value, u use, buf []byte) (_ vindex.Value, ok bool) {
	if v, ok = c.convert(v, u, buf); !ok || c.Type == nil || v.Kind == vindex.Null {
		return v, ok
	}
	switch {
	case c.Kind.Numeric():
		return c.normalizeNumber(v), true
	case c.Kind == value.KindString:
		return c.normalizeString(v, u)
	case c.Base == "timestamp":
		return c.toUTC(v)
	case c.Kind == value.KindBit && c.input == vindex.InputNumber:
		// A vindex on numbers would read the bytes as digits.
		n, ok := vindex.LiteralNumber(v)
		return vindex.Value{Kind: vindex.Uint, Raw: strconv.AppendUint(nil, n, 10)}, ok
	}
	return v, true
}

// refusal returns the error for a value whose stored form is not certain.
func (c *column) refusal(v vindex.Value) error {
	// The hint names the most specific cause that applies.
	next := "write the value as SELECT would return it"
	switch {
	case len(c.variants) > 0:
		next = "give the column the same type on all shards (see SHOW PELORUS DRIFT)"
	case c.Base == "timestamp" && !c.offsetKnown:
		next = "set time_zone to an offset such as '+00:00'"
	case c.Collation != "" && !isASCII(v.Raw):
		next = "send valid text with SET NAMES utf8mb4"
	case c.Kind == value.KindJSON || c.Kind == value.KindGeometry || c.Kind == value.KindVector:
		next = "use a column of another type for the vindex"
	}
	return errcode.New(errcode.KeyConversion, rowdata.Valuef("%.64q", v.Raw), c.name, c.SQL, next)
}

// isBinary reports whether strings of type t are equal only if their characters are, apart from
// trailing spaces.
func isBinary(t *catalog.Type) bool {
	return t.Collation == "" || strings.HasSuffix(t.Collation, "_bin")
}

func isExactNumber(t *catalog.Type) bool {
	return t.Kind == value.KindInt || t.Kind == value.KindUint || t.Kind == value.KindDecimal
}

// hashesExactly reports whether equal values of the column have the same keyspace ID.
func (c *column) hashesExactly() bool {
	// Only strings have several spellings of one value.
	if c.Type == nil || c.Kind != value.KindString {
		return true
	}
	// A vindex on numbers parses the string.
	return c.exactSpelling || c.input == vindex.InputNumber || Agrees(c.input, c.Type)
}

// foundIn reports whether searching a lookup column of type t finds all equal values of c.
func (c *column) foundIn(t *catalog.Type) bool {
	if c.Type == nil || c.Kind != value.KindString || c.exactSpelling {
		return true
	}
	if t.Collation == c.Collation {
		return true
	}
	// Any collation finds identical characters, but it must also ignore the spaces that c ignores.
	return isBinary(c.Type) && (t.PadSpace() || !c.PadSpace())
}

// comparesLike reports whether comparing the column with one of type t matches only values that
// convert to the same key. If unconverted is set, they must have the same key without a conversion.
func (c *column) comparesLike(t *catalog.Type, unconverted bool) bool {
	switch {
	case isExactNumber(c.Type) && isExactNumber(t):
		// A vindex on bytes hashes 5.0 and 5.00 differently.
		return !unconverted || c.input == vindex.InputNumber || c.Scale == t.Scale
	case c.Kind != t.Kind:
		return false
	case c.Kind == value.KindString:
		if c.Collation == t.Collation || c.input == vindex.InputNumber {
			return true
		}
		// The comparison may use t's collation, which must equate no more than the vindex does.
		if c.input != vindex.InputBytes && Agrees(c.input, t) {
			return true
		}
		return isBinary(c.Type) && isBinary(t) && c.PadSpace() == t.PadSpace()
	case c.Kind == value.KindBytes:
		return true
	case c.Kind == value.KindDateTime || c.Kind == value.KindTime:
		// The key has all fractional digits of its column, and that of a TIMESTAMP is in UTC.
		return c.Base == t.Base && (!unconverted || c.Scale == t.Scale)
	case c.Kind == value.KindFloat || c.Kind == value.KindBit: // their text does not compare like their value
		return unconverted && c.SQL == t.SQL
	}
	return c.Definition() == t.Definition()
}
