package move

import (
	"bytes"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Place is a row's place in the order of its table: the literals of its key columns. Nil is before the first row, or after the last.
type Place []string

// String is the place's literals, byte for byte.
func (p Place) String() string { return strings.Join(p, ", ") }

// Legible is the place as people read it: control characters and bytes that are no UTF-8 are written like \xE9. Of a long one it has both ends.
func (p Place) Legible() string {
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
		return strings.ToValidUTF8(string(out[:end])+"..."+string(out[len(out)-end:]), "")
	}
	return string(out)
}

// id is the place as one string.
func (p Place) id() string {
	if len(p) == 1 {
		return p[0]
	}
	return p.String()
}

// Range is a part of a table: the rows behind After, up to Upto and with it.
type Range struct{ After, Upto Place }

// keySelect are the expressions that Place understands.
func (t *Table) keySelect() string {
	out := make([]string, len(t.key))
	for i, at := range t.key {
		c := &t.Columns[at]
		out[i] = value.Ident(c.Name)
		if c.class() == folded {
			out[i] = "CAST(" + out[i] + " AS UNSIGNED)"
		}
	}
	return strings.Join(out, ", ")
}

// PlaceOf makes a place of the first values of a row that Next or Rows has read.
func (t *Table) PlaceOf(row [][]byte) Place {
	out := make(Place, len(t.key))
	for i, at := range t.key {
		out[i] = string(t.Columns[at].appendLiteral(nil, row[i]))
	}
	return out
}

// Read reads the first rows of a range, at most n, for RowOfText.
func (t *Table) Read(r Range, n int) string {
	return t.read() + t.where(r) + t.order() + " LIMIT " + itoa(n)
}

// ReadOnly reads the rows at some places, for RowOfText.
func (t *Table) ReadOnly(at ...Place) string { return t.read() + t.whereAt(at) }

// whereAt is the condition for the rows at some places.
func (t *Table) whereAt(at []Place) string {
	names, any := t.quotedKey(), make([]string, len(at))
	if t.counted() { // servers make less work of a list
		for i, p := range at {
			any[i] = p[0]
		}
		return " WHERE " + names[0] + " IN (" + strings.Join(any, ", ") + ")"
	}
	for i, p := range at {
		any[i] = t.is(names, p, nil)
	}
	return " WHERE " + strings.Join(any, " OR ")
}

// RowAt is a row of which nothing is known but its place.
func (t *Table) RowAt(at Place) Row { return Row{text: "()", key: at} }

// read selects what rows are made of.
func (t *Table) read() string {
	var out []string
	for _, at := range t.Written() {
		c := &t.Columns[at]
		name := value.Ident(c.Name)
		switch {
		case c.class() == folded:
			name = "CAST(" + name + " AS UNSIGNED)"
		case c.base() == "float":
			name = "(" + name + " * 1e0)"
		}
		out = append(out, name)
	}
	return "SELECT " + strings.Join(out, ", ") + t.from()
}

// RowOfText makes a row of what Read has read.
func (t *Table) RowOfText(values [][]byte) Row {
	out, _, _ := t.row(make([]byte, 0, rowBytes), 0, func(dst []byte, n, at int) ([]byte, error) { return t.Columns[at].appendLiteral(dst, values[n]), nil })
	return out
}

// Reader makes rows of what Read has read, or of a replication stream, one after the other.
type Reader struct {
	table *Table
	buf   []byte
}

// NewReader makes a reader of a table's rows.
func (t *Table) NewReader() *Reader { return &Reader{table: t} }

// Row is RowOfText without new memory for each value.
func (r *Reader) Row(values [][]byte) (out Row) {
	if r.table.filed {
		out, r.buf = r.table.line(r.buf, values)
		return out
	}
	out, r.buf, _ = r.table.row(r.buf, 0, func(dst []byte, n, at int) ([]byte, error) {
		return r.table.Columns[at].appendLiteral(dst, values[n]), nil
	})
	return out
}

// appendLiteral appends what was read of a column as a literal that equals it, the same as event.Row.AppendLiteral has for the value.
func (c *Column) appendLiteral(dst, v []byte) []byte {
	if v == nil {
		return append(dst, "NULL"...)
	}
	switch c.class() {
	case number, folded, inexact:
		if c.zeros { // a replication stream does not have these zeros
			if v = bytes.TrimLeft(v, "0"); len(v) == 0 || v[0] == '.' {
				v = append([]byte{'0'}, v...)
			}
		}
		dst = append(dst, v...)
		if c.class() == inexact && bytes.IndexByte(v, 'e') < 0 {
			dst = append(dst, "e0"...) // without an exponent -0 would be an integer, which has no such thing
		}
		return dst
	case document:
		return packed.AppendJSONText(dst, v)
	case text:
		return packed.AppendQuoted(dst, v, c.Charset)
	case quoted:
		return append(append(append(dst, '\''), v...), '\'')
	default:
		return value.AppendBinary(dst, v)
	}
}

// Next reads the place of the last of the next rows behind a place, of which there are n; no row if there are fewer.
func (t *Table) Next(after Place, n int) string { return t.Nth(Range{After: after}, n) }

// Nth reads the place of the nth row of a range; no row if there are fewer.
func (t *Table) Nth(r Range, n int) string {
	return "SELECT " + t.keySelect() + t.uncovered() + t.from() + t.where(r) + t.order() + " LIMIT 1 OFFSET " + itoa(n-1)
}

// Width is how many keys fit into a range; false if the key is not one whole number, or the range is open.
func (t *Table) Width(r Range) (uint64, bool) {
	after, ok := t.number(r.After)
	upto, too := t.number(r.Upto)
	return uint64(upto) - uint64(after), ok && too && after < upto
}

// Ahead is the end of the range behind a place into which so many keys fit; false where Width could not tell.
func (t *Table) Ahead(after Place, width int) (Place, bool) {
	n, ok := t.number(after)
	if !ok || n > math.MaxInt64-int64(width) {
		return nil, false
	}
	return Place{strconv.FormatInt(n+int64(width), 10)}, true
}

func (t *Table) number(p Place) (int64, bool) {
	if p == nil || !t.counted() {
		return 0, false
	}
	n, err := strconv.ParseInt(p[0], 10, 64)
	return n, err == nil
}

func (t *Table) from() string {
	out := " FROM " + t.String()
	if t.index != "" {
		out += " FORCE INDEX (" + value.Ident(t.index) + ")"
	}
	return out
}
