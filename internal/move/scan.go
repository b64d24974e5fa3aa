package move

import (
	"bytes"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Key is the primary key value of a row, as one SQL literal per key column. As a range bound, nil
// means the start or the end of the table.
type Key []string

// String joins the literals without escaping them. It is for SQL; a message needs Printable.
func (p Key) String() string { return strings.Join(p, ", ") }

// Printable formats the key for display. It escapes control characters and invalid UTF-8 as in
// \xE9, and elides the middle of a long key.
func (p Key) Printable() rowdata.Text {
	const end = 80 // bytes
	var out []byte
	for rest := p.String(); rest != ""; {
		char, n := utf8.DecodeRuneInString(rest)
		if n == 1 && (char == utf8.RuneError || unicode.IsControl(char)) {
			out = fmt.Appendf(out, `\x%02X`, rest[0])
		} else {
			out = append(out, rest[:n]...)
		}
		rest = rest[n:]
	}
	if len(out) > 2*end {
		return rowdata.Of(strings.ToValidUTF8(string(out[:end])+"..."+string(out[len(out)-end:]), ""))
	}
	return rowdata.Of(string(out))
}

// id returns the key as a single string for use in maps.
func (p Key) id() string {
	if len(p) == 1 {
		return p[0]
	}
	return p.String()
}

// Range selects the rows whose keys are in (After, Upto].
type Range struct{ After, Upto Key }

// keySelect returns the select expressions that KeyOf decodes.
func (t *Table) keySelect() string {
	out := make([]string, len(t.key))
	for i, at := range t.key {
		c := &t.Columns[at]
		out[i] = value.Ident(c.Name)
		if c.class == classOrdinal {
			out[i] = "CAST(" + out[i] + " AS UNSIGNED)"
		}
	}
	return strings.Join(out, ", ")
}

// KeyOf decodes the key from the leading columns of a result row of NthKeySQL or RowDigestsSQL.
func (t *Table) KeyOf(row [][]byte) Key {
	out := make(Key, len(t.key))
	for i, at := range t.key {
		out[i] = string(t.Columns[at].appendLiteral(nil, row[i]))
	}
	return out
}

// SelectRangeSQL returns a query for the first n rows of a range. Decode the result with
// RowFromText.
func (t *Table) SelectRangeSQL(r Range, n int) string {
	return t.selectRows() + t.where(r) + t.orderBy() + " LIMIT " + itoa(n)
}

// ScanSQL returns a query for all rows of a range, in any order. Each result row has the key, which
// KeyOf decodes, followed by the given select items. A table without a key needs at least one.
func (t *Table) ScanSQL(r Range, items []string) string {
	if t.HasKey() {
		items = append([]string{t.keySelect()}, items...)
	}
	return "SELECT " + strings.Join(items, ", ") + t.from() + t.where(r)
}

// SelectKeysSQL returns a query for the rows with the given keys. Decode the result with
// RowFromText.
func (t *Table) SelectKeysSQL(at ...Key) string { return t.selectRows() + t.whereKeys(at) }

// whereKeys returns the WHERE clause that matches the given keys.
func (t *Table) whereKeys(at []Key) string {
	names, terms := t.quotedKey(), make([]string, len(at))
	if t.hasIntegerKey() { // an IN list is cheaper for the server
		for i, p := range at {
			terms[i] = p[0]
		}
		return " WHERE " + names[0] + " IN (" + strings.Join(terms, ", ") + ")"
	}
	for i, p := range at {
		terms[i] = t.rowCondition(names, p, nil)
	}
	return " WHERE " + strings.Join(terms, " OR ")
}

// KeyOnlyRow returns a row that has a key but no values.
func (t *Table) KeyOnlyRow(at Key) Row { return Row{text: "()", key: at} }

// selectRows returns the SELECT and FROM clauses for all writable columns.
func (t *Table) selectRows() string {
	var out []string
	for _, at := range t.WritableColumns() {
		out = append(out, t.Columns[at].selectExpr())
	}
	return "SELECT " + strings.Join(out, ", ") + t.from()
}

// selectExpr returns the expression whose result appendLiteral encodes.
func (c *Column) selectExpr() string {
	name := value.Ident(c.Name)
	switch {
	case c.class == classOrdinal:
		return "CAST(" + name + " AS UNSIGNED)"
	case c.Base == "float":
		return "(" + name + " * 1e0)"
	case c.class == classJSON:
		return c.selectJSONExpr()
	}
	return name
}

// RowFromText encodes a result row of SelectRangeSQL.
func (t *Table) RowFromText(values [][]byte) Row {
	out, _, _ := t.buildRow(make([]byte, 0, rowBufferSize), 0, func(dst []byte, n, at int) ([]byte, error) {
		return t.Columns[at].appendLiteral(dst, values[n]), nil
	})
	return out
}

// RowEncoder encodes query results or binlog rows one at a time, reusing a buffer.
type RowEncoder struct {
	table *Table
	buf   []byte
}

// NewRowEncoder creates a RowEncoder for the table.
func (t *Table) NewRowEncoder() *RowEncoder { return &RowEncoder{table: t} }

// Encode is like Table.RowFromText but reuses the encoder's buffer.
func (r *RowEncoder) Encode(values [][]byte) (out Row) {
	if r.table.useLoadData {
		out, r.buf = r.table.loadDataLine(r.buf, values)
		return out
	}
	out, r.buf, _ = r.table.buildRow(r.buf, 0, func(dst []byte, n, at int) ([]byte, error) {
		return r.table.Columns[at].appendLiteral(dst, values[n]), nil
	})
	return out
}

// appendLiteral appends a column value from a query result as an SQL literal. The literal is
// identical to the one that event.Row.AppendLiteral produces.
func (c *Column) appendLiteral(dst, v []byte) []byte {
	if v == nil {
		return append(dst, "NULL"...)
	}
	switch c.class {
	case classNumber, classOrdinal, classFloat:
		if !value.IsScalar(v) { // other shards get this text
			return append(dst, value.Malformed+"()"...)
		}
		if c.Zerofill { // the binlog has no ZEROFILL padding
			if v = bytes.TrimLeft(v, "0"); len(v) == 0 || v[0] == '.' {
				v = append([]byte{'0'}, v...)
			}
		}
		dst = append(dst, v...)
		if c.class == classFloat && bytes.IndexByte(v, 'e') < 0 {
			dst = append(dst, "e0"...) // without an exponent, -0 would be the integer 0
		}
		return dst
	case classJSON:
		return appendJSONLiteral(dst, v)
	case classText:
		return packed.AppendQuoted(dst, v, c.Charset)
	case classQuoted:
		return value.AppendString(dst, v, false)
	default:
		return value.AppendBinary(dst, v)
	}
}

// NthKeySQL returns a query for the key of the nth row in a range. It finds no row if the range has
// fewer.
func (t *Table) NthKeySQL(r Range, n int) string {
	return "SELECT " + t.keySelect() + t.nonCoveredColumn() + t.from() + t.where(r) + t.orderBy() +
		" LIMIT 1 OFFSET " + itoa(n-1)
}

// Width returns the number of possible keys in a range. It returns false if the key is not a single
// integer or the range is open.
func (t *Table) Width(r Range) (uint64, bool) {
	after, ok := t.integerKey(r.After)
	upto, uptoOK := t.integerKey(r.Upto)
	return uint64(upto) - uint64(after), ok && uptoOK && after < upto
}

// AdvanceKey returns after plus width. It returns false if the key is not a single integer, after
// is nil or the sum overflows.
func (t *Table) AdvanceKey(after Key, width int) (Key, bool) {
	n, ok := t.integerKey(after)
	if !ok || n > math.MaxInt64-int64(width) {
		return nil, false
	}
	return Key{strconv.FormatInt(n+int64(width), 10)}, true
}

func (t *Table) integerKey(p Key) (int64, bool) {
	if p == nil || !t.hasIntegerKey() {
		return 0, false
	}
	n, err := strconv.ParseInt(p[0], 10, 64)
	return n, err == nil
}

func (t *Table) from() string {
	if t.index == "" {
		return " FROM " + t.String() + NoView
	}
	return " FROM " + t.String() + " FORCE INDEX (" + value.Ident(t.index) + ")"
}
