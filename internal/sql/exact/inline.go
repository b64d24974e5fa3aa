package exact

import (
	"bytes"
	"fmt"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// maxInlineLength is the length in characters above which a derived table may store a string as
// TEXT.
const maxInlineLength = 512

// InlineType returns the type for a column of JSON_TABLE that reads values of type t from Inline,
// and then behaves like the original column. It returns "" if there is none.
func InlineType(t *catalog.Type, mariaDB bool) string {
	// MySQL would give the client a deprecation warning for a display width, ZEROFILL, an unsigned
	// DECIMAL or utf8mb3.
	switch {
	case t.Zerofill:
	case t.Kind == value.KindInt, t.Kind == value.KindUint:
		if mariaDB {
			return t.SQL
		}
		if t.Unsigned {
			return t.Base + " unsigned"
		}
		return t.Base
	case t.Kind == value.KindDecimal && !t.Unsigned, t.Base == "date", t.Base == "datetime":
		return t.SQL
	case t.Base == "char", t.Base == "varchar":
		if hasInlineCharset(t, mariaDB) && t.Length > 0 && t.Length <= maxInlineLength {
			// SQL may also have attributes, such as MariaDB's COMPRESSED.
			return fmt.Sprintf("%s(%d) CHARACTER SET %s COLLATE %s", t.Base, t.Length, t.Charset, t.Collation)
		}
	}
	return ""
}

// Inline collects rows as a JSON array of arrays. The zero value has no rows.
type Inline struct {
	MariaDB bool // the flavor that reads the rows; it matters only for types that InlineType lacks
	rows    []byte
}

// Size returns the bytes collected so far.
func (x *Inline) Size() int { return len(x.rows) }

// Add appends the results of Select for types that Derived accepts. If a server might read
// another value, as for a zero date, it adds nothing and returns false.
func (x *Inline) Add(row [][]byte, types []catalog.Type) (ok bool) {
	out := x.rows
	if len(out) > 0 {
		out = append(out, ',')
	}
	out = append(out, '[')
	for i := range types {
		if i > 0 {
			out = append(out, ',')
		}
		if out, ok = x.appendValue(out, row[i], &types[i]); !ok {
			return false
		}
	}
	x.rows = append(out, ']')
	return true
}

func (x *Inline) appendValue(dst, v []byte, t *catalog.Type) (_ []byte, ok bool) {
	switch {
	case v == nil:
		return append(dst, "null"...), true
	case t.Kind == value.KindBytes:
		return fmt.Appendf(dst, `"%x"`, v), true
	case t.Kind == value.KindJSON:
		v, ok = PlainJSON(v)
		return appendInlineString(dst, v), ok && utf8.Valid(v)
	case t.Kind == value.KindEnum:
		v, ok = enumLabel(v, t)
		return appendInlineString(dst, v), ok
	case t.Base == "timestamp":
		v, ok = inlineTimestamp(v, x.MariaDB)
		return appendInlineString(dst, v), ok
	case t.Kind == value.KindString:
		isUTF8 := t.Charset == "utf8mb4" || t.Charset == "utf8mb3"
		if !utf8.Valid(v) || !isUTF8 && utf8.RuneCount(v) < len(v) {
			return nil, false
		}
		return appendInlineString(dst, v), true
	}
	v, err := Scalar(v)
	if err != nil || !Comparable(v, t) {
		return nil, false
	}
	// MariaDB may index a derived table by a hash of the bytes, in which -0 does not find 0.
	if x.MariaDB && string(v) == "-0" {
		return nil, false
	}
	if t.Kind == value.KindInt || t.Kind == value.KindUint {
		return append(dst, v...), true
	}
	// MySQL would read a JSON number with a fraction as a DOUBLE.
	return appendInlineString(dst, v), true
}

func appendInlineString(dst, v []byte) []byte {
	dst = append(dst, '"')
	for _, c := range v {
		if c < ' ' || c == '"' || c == '\\' {
			dst = fmt.Appendf(dst, `\u%04x`, c)
		} else {
			dst = append(dst, c)
		}
	}
	return append(dst, '"')
}

// Literal returns the document as a string literal that means the same under any session settings.
func (x *Inline) Literal() []byte {
	dependsOnSettings := func(r rune) bool { return r > '~' || r == '\'' || r == '\\' }
	if bytes.ContainsFunc(x.rows, dependsOnSettings) {
		return fmt.Appendf(nil, "_utf8mb4 x'5b%x5d'", x.rows)
	}
	return fmt.Appendf(nil, "_utf8mb4'[%s]'", x.rows)
}
