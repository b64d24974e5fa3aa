package move

import (
	"bytes"
	"io"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// loadableClasses lists the column classes for which LOAD DATA accepts the bytes that SELECT
// returns. It would treat the numeric form of ENUM, SET and BIT as a string, and JSON and geometry
// values need conversion.
var loadableClasses = []typeClass{classNumber, classFloat, classText, classBinary, classQuoted}

// temporalTypes lists the quoted types that LOAD DATA parses as text. For MariaDB's UUID and INET
// types it treats the input as the stored bytes.
var temporalTypes = []string{"date", "time", "datetime", "timestamp"}

// loadableCharsets lists the character sets that LOAD DATA ... CHARACTER SET binary leaves
// unchanged.
var loadableCharsets = []string{"", "utf8mb4", "utf8mb3", "latin1", "ascii", "binary"}

// WithLoadData returns a copy of t whose copied rows are written with LOAD DATA, which is cheaper
// for the server than INSERT. It returns t if a column does not support this.
func (t *Table) WithLoadData() *Table {
	for _, at := range t.writable {
		c := &t.Columns[at]
		loadable := slices.Contains(loadableClasses, c.class) && slices.Contains(loadableCharsets, c.Charset)
		// classQuoted also covers unknown types and MariaDB's UUID and INET types.
		quotedButNotTemporal := c.class == classQuoted && !slices.Contains(temporalTypes, c.Base)
		if !loadable || quotedButNotTemporal {
			return t
		}
	}
	out := *t
	out.useLoadData = true
	return &out
}

// loadDataLine encodes a result row of SelectRangeSQL as a line of LOAD DATA input.
func (t *Table) loadDataLine(buf []byte, values [][]byte) (Row, []byte) {
	buf = buf[:0]
	for n := range t.writable {
		if n > 0 {
			buf = append(buf, '\t')
		}
		buf = appendField(buf, values[n])
	}
	buf = append(buf, '\n')
	text := string(buf)
	literals := make(Key, 0, len(t.key)+len(t.shardKey))
	for _, at := range append(t.key[:len(t.key):len(t.key)], t.shardKey...) {
		buf = t.Columns[at].appendLiteral(buf[:0], values[slices.Index(t.writable, at)])
		literals = append(literals, string(buf))
	}
	return Row{text: text, key: literals[:len(t.key):len(t.key)], shardKey: literals[len(t.key):]}, buf
}

// escapedBytes lists the bytes that must be escaped in LOAD DATA input.
const escapedBytes = "\\\t\n"

func appendField(dst, v []byte) []byte {
	if v == nil {
		return append(dst, `\N`...)
	}
	// Most values need no escaping. Three IndexByte calls detect that faster than one IndexAny.
	if bytes.IndexByte(v, escapedBytes[0]) < 0 && bytes.IndexByte(v, escapedBytes[1]) < 0 &&
		bytes.IndexByte(v, escapedBytes[2]) < 0 {
		return append(dst, v...)
	}
	for len(v) > 0 {
		i := bytes.IndexAny(v, escapedBytes)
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

// LoadData returns the LOAD DATA statement for the batch's copied rows, and its input. ok is false
// if there are none or Statements includes them.
func (b *Batch) LoadData() (statement string, rows io.Reader, ok bool) {
	if !b.table.useLoadData || len(b.copied) == 0 {
		return "", nil, false
	}
	names := make([]string, len(b.table.writable))
	for i, at := range b.table.writable {
		names[i] = value.Ident(b.table.Columns[at].Name)
	}
	return "LOAD DATA LOCAL INFILE 'rows' REPLACE INTO TABLE " + b.table.String() +
		` CHARACTER SET binary FIELDS TERMINATED BY '\t' ESCAPED BY '\\' LINES TERMINATED BY '\n' (` +
		strings.Join(names, ", ") + ")", &lineReader{list: b.copiedInWriteOrder()}, true
}

// lineReader reads the concatenation of a list of strings.
type lineReader struct {
	list   []string
	offset int // in list[0]
}

// Read implements io.Reader.
func (l *lineReader) Read(p []byte) (n int, err error) {
	for n < len(p) && len(l.list) > 0 {
		m := copy(p[n:], l.list[0][l.offset:])
		if n, l.offset = n+m, l.offset+m; l.offset == len(l.list[0]) {
			l.list, l.offset = l.list[1:], 0
		}
	}
	if n == 0 && len(p) > 0 {
		return 0, io.EOF
	}
	return n, nil
}
