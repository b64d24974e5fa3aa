package move

import (
	"bytes"
	"io"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// loadable are the kinds of columns that LOAD DATA takes from the bytes that a SELECT gives: a number in ENUM, SET and BIT it would take for text, and JSON and geometries want
// more than bytes.
var loadable = []class{number, inexact, text, octets, quoted}

// times are the quoted types that it takes as text; for MariaDB's UUID and addresses it takes the bytes of a file for those that are stored.
var times = []string{"date", "time", "datetime", "timestamp"}

// plainBytes are the character sets whose bytes LOAD DATA ... CHARACTER SET binary leaves as they are.
var plainBytes = []string{"", "utf8mb4", "utf8mb3", "latin1", "ascii", "binary"}

// Filed returns the table for a copy that sends the rows which it reads as a file: servers take them with less work than statements. Where a column does not
// allow it that is the table itself.
func (t *Table) Filed() *Table {
	for _, at := range t.written {
		c := &t.Columns[at]
		if !slices.Contains(loadable, c.class()) || !slices.Contains(plainBytes, c.Charset) || c.class() == quoted && !slices.Contains(times, c.base()) {
			return t
		}
	}
	out := *t
	out.filed = true
	return &out
}

// line makes a line of a file from what Read has read of a row.
func (t *Table) line(buf []byte, values [][]byte) (Row, []byte) {
	buf = buf[:0]
	for n := range t.written {
		if n > 0 {
			buf = append(buf, '\t')
		}
		buf = appendField(buf, values[n])
	}
	buf = append(buf, '\n')
	text, places := string(buf), make(Place, 0, len(t.key)+len(t.home))
	for _, at := range append(t.key[:len(t.key):len(t.key)], t.home...) {
		buf = t.Columns[at].appendLiteral(buf[:0], values[slices.Index(t.written, at)])
		places = append(places, string(buf))
	}
	return Row{text: text, key: places[:len(t.key):len(t.key)], home: places[len(t.key):]}, buf
}

// special are the bytes that mean something in a file.
const special = "\\\t\n"

func appendField(dst, v []byte) []byte {
	if v == nil {
		return append(dst, `\N`...)
	}
	// Most values have none of them, which three searches for one byte each find out faster than one for any.
	if bytes.IndexByte(v, special[0]) < 0 && bytes.IndexByte(v, special[1]) < 0 && bytes.IndexByte(v, special[2]) < 0 {
		return append(dst, v...)
	}
	for len(v) > 0 {
		i := bytes.IndexAny(v, special)
		if i < 0 {
			break
		}
		dst = append(append(dst, v[:i]...), '\\')
		switch v[i] {
		case '\t':
			dst = append(dst, 't')
		case '\n':
			dst = append(dst, 'n')
		default:
			dst = append(dst, v[i])
		}
		v = v[i+1:]
	}
	return append(dst, v...)
}

// File is the statement that loads the rows which were filled into a batch, and its file; false if they are among the Statements.
func (b *Batch) File() (statement string, rows io.Reader, ok bool) {
	if !b.table.filed || len(b.filled) == 0 {
		return "", nil, false
	}
	names := make([]string, len(b.table.written))
	for i, at := range b.table.written {
		names[i] = value.Ident(b.table.Columns[at].Name)
	}
	return "LOAD DATA LOCAL INFILE 'rows' REPLACE INTO TABLE " + b.table.String() + ` CHARACTER SET binary FIELDS TERMINATED BY '\t' ESCAPED BY '\\' LINES TERMINATED BY '\n' (` +
		strings.Join(names, ", ") + ")", &lines{list: b.staggered()}, true
}

// lines reads one text after the other.
type lines struct {
	list []string
	at   int // in the first
}

// Read implements io.Reader.
func (l *lines) Read(p []byte) (n int, err error) {
	for n < len(p) && len(l.list) > 0 {
		m := copy(p[n:], l.list[0][l.at:])
		if n, l.at = n+m, l.at+m; l.at == len(l.list[0]) {
			l.list, l.at = l.list[1:], 0
		}
	}
	if n == 0 && len(p) > 0 {
		return 0, io.EOF
	}
	return n, nil
}
