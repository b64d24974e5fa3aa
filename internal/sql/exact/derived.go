package exact

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// DerivedColumn says how a derived table over JSON_TABLE restores a column from Inline.
type DerivedColumn struct {
	Type string // of the column of JSON_TABLE
	// Before and After enclose that column in the select list of the derived table.
	Before, After string
	// OnlyPrints is true if the result has the text of the original, but does not compare, sort or
	// convert like it.
	OnlyPrints bool
}

// Derived returns the column for values of type t. ok is false if there is none. It accepts more
// types than InlineType, but a server may be unable to index them.
func Derived(t *catalog.Type, mariaDB bool) (c DerivedColumn, ok bool) {
	collation := " CHARACTER SET " + t.Charset + " COLLATE " + t.Collation
	isText := hasInlineCharset(t, mariaDB)
	switch {
	case t.SQL == "tinyint(1)": // drivers take this width for a boolean
		c.Type = "bool"
	case t.SQL == "double", t.SQL == "float", t.Base == "time":
		c.Type = t.SQL
	case t.Base == "timestamp" && !mariaDB:
		// MySQL converts the value to local time, and so confuses the hours that repeat.
		c = DerivedColumn{Type: t.SQL, OnlyPrints: true}
	case t.Base == "timestamp":
		// MariaDB reads no time zone offset, so it cannot tell apart the hours that repeat when
		// daylight saving time ends.
		c = DerivedColumn{fmt.Sprintf("decimal(16,%d)", t.Scale), "FROM_UNIXTIME(", ")", true}
	case t.Base == "binary", t.Base == "varbinary":
		c = DerivedColumn{fmt.Sprintf("varchar(%d) CHARACTER SET ascii", 2*t.Length), "UNHEX(", ")", false}
		return c, t.Length > 0 && t.Length <= maxInlineLength
	case t.Kind == value.KindJSON:
		// A column of type JSON would read the document null as NULL.
		c = DerivedColumn{"longtext CHARACTER SET utf8mb4", "CAST(", " AS JSON)", true}
	case t.Kind == value.KindEnum && isText:
		longest := 1
		for _, member := range t.Values {
			longest = max(longest, utf8.RuneCountInString(member))
		}
		c = DerivedColumn{Type: fmt.Sprintf("varchar(%d)%s", longest, collation), OnlyPrints: true}
	case t.Base == "varchar" && t.Length > 0 && isText:
		c.Type = fmt.Sprintf("varchar(%d)%s", t.Length, collation)
	case strings.HasSuffix(t.Base, "text") && isText:
		mayBeJSON := mariaDB && t.Base == "longtext" && t.Collation == "utf8mb4_bin"
		c = DerivedColumn{Type: t.Base + collation, OnlyPrints: mayBeJSON}
	}
	c.Type = cmp.Or(c.Type, InlineType(t, mariaDB))
	return c, c.Type != ""
}

// hasInlineCharset reports whether Inline can carry the strings of type t.
func hasInlineCharset(t *catalog.Type, mariaDB bool) bool {
	return slices.Contains([]string{"utf8mb4", "latin1", "ascii"}, t.Charset) || mariaDB && t.Charset == "utf8mb3"
}

// enumLabel returns the member of t that has the number v. ok is false for the error value, and if
// the catalog may have replaced a character of the member.
func enumLabel(v []byte, t *catalog.Type) (label []byte, ok bool) {
	number, err := strconv.Atoi(string(v))
	if err != nil || number < 1 || number > len(t.Values) {
		return nil, false
	}
	label = []byte(t.Values[number-1])
	return label, !bytes.ContainsRune(label, '?')
}

// inlineTimestamp converts seconds since the epoch for the column from Derived. ok is false for the
// zero timestamp, which the session's sql_mode may reject.
func inlineTimestamp(v []byte, mariaDB bool) (text []byte, ok bool) {
	v, err := Scalar(v)
	if err != nil || isZero(v) {
		return nil, false
	}
	if mariaDB {
		return v, true
	}
	literal, err := AppendWithOffset(nil, v)
	return bytes.Trim(literal, "'"), err == nil
}

// Fits reports whether the results of Select in row are within the lengths and ranges of types. A
// column may have been widened since the catalog was read. JSON_TABLE would then round or truncate
// its values with at most a warning.
func Fits(row [][]byte, types []catalog.Type) bool {
	for i := range types {
		if row[i] != nil && !fits(row[i], &types[i]) {
			return false
		}
	}
	return true
}

func fits(v []byte, t *catalog.Type) bool {
	whole, fraction, _ := bytes.Cut(v, []byte{'.'})
	switch t.Kind {
	case value.KindInt, value.KindUint:
		bits := sizeBits(t.Base)
		if t.Unsigned {
			_, err := strconv.ParseUint(string(v), 10, bits)
			return err == nil
		}
		_, err := strconv.ParseInt(string(v), 10, bits)
		return err == nil
	case value.KindDecimal:
		return len(bytes.TrimLeft(whole, "-0")) <= t.Length-t.Scale && len(fraction) <= t.Scale
	case value.KindDate:
		return len(v) == len(time.DateOnly)
	case value.KindDateTime, value.KindTime:
		return len(fraction) <= t.Scale
	case value.KindBytes:
		return len(v) <= t.Length
	case value.KindString:
		if t.Length == 0 {
			return int64(len(v)) < 1<<sizeBits(t.Base)
		}
		return utf8.RuneCount(v) <= t.Length
	}
	return true
}

// sizeBits returns the bits in an integer type, or in the length of a TEXT type.
func sizeBits(base string) int {
	switch base {
	case "tinyint", "tinytext":
		return 8
	case "smallint", "text":
		return 16
	case "mediumint", "mediumtext":
		return 24
	case "bigint":
		return 64
	}
	return 32
}
