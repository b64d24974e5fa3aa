// Package loaddata implements LOAD DATA LOCAL for sharded tables. It parses the file into rows and
// fields as MySQL does and converts them to INSERT statements, using the column list from one of
// the servers.
//
// The caller requests the file from the client and executes the statements. Fixed-width rows
// (fields neither terminated nor enclosed) are not supported.
package loaddata

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
)

// Format holds the FIELDS and LINES clauses of the statement, with defaults filled in.
type Format struct {
	FieldsTerminated, FieldsEnclosed, FieldsEscaped string
	LinesStarting, LinesTerminated                  string
}

// MaxRow limits the size of one row in bytes, as max_allowed_packet does for an INSERT.
const MaxRow = 64 << 20

// Errors returned by NewReader and Reader.
var (
	// ErrFixedWidth is returned for a format without field separators.
	ErrFixedWidth = errors.New("fixed-width rows (fields neither terminated nor enclosed)")
	// ErrRowTooLarge is returned for a row longer than MaxRow.
	ErrRowTooLarge = errors.New("a row of the file is too large")
)

// Field is one value of a row.
type Field struct {
	Data []byte
	Null bool
}

// Reader splits a file into rows and fields. It follows "Field and Line Handling" under "LOAD DATA
// Statement" in the MySQL manual, and observed server behavior for edge cases.
type Reader struct {
	r                      *bufio.Reader
	term, line, start      []byte
	enclosed, escape       byte
	hasEnclosed, hasEscape bool
	special                [256]bool // first bytes of terminators, quotes and escapes
	fields                 []Field
	spans                  []span
	buf                    []byte
	allowed                int // row size allowed without a further reservation
	// Reserve is called before a row uses more memory than any earlier row. If it is nil, MaxRow is
	// the only limit.
	Reserve func(bytes int) error
}

// unreservedRowBytes is the row size allowed without a memory reservation.
const unreservedRowBytes = 256 << 10

type span struct {
	from, to int
	null     bool
}

// NewReader creates a Reader for a file in format f.
func NewReader(in io.Reader, f Format) (*Reader, error) {
	if f.FieldsTerminated == "" && f.FieldsEnclosed == "" {
		return nil, ErrFixedWidth
	}
	r := &Reader{
		r: bufio.NewReaderSize(in, 64<<10), term: []byte(f.FieldsTerminated), line: []byte(f.LinesTerminated),
		start: []byte(f.LinesStarting), allowed: unreservedRowBytes,
	}
	if f.FieldsEnclosed != "" {
		r.enclosed, r.hasEnclosed = f.FieldsEnclosed[0], true
	}
	if f.FieldsEscaped != "" {
		r.escape, r.hasEscape = f.FieldsEscaped[0], true
	}
	for _, text := range []string{f.FieldsTerminated, f.LinesTerminated, f.FieldsEnclosed, f.FieldsEscaped} {
		if text != "" {
			r.special[text[0]] = true
		}
	}
	return r, nil
}

// Next returns the fields of the next row, which are valid until the next call. It returns io.EOF
// at the end of the file.
func (r *Reader) Next() ([]Field, error) {
	r.fields, r.spans, r.buf = r.fields[:0], r.spans[:0], r.buf[:0]
	if err := r.skipStart(); err != nil {
		return nil, err
	}
	if _, err := r.r.Peek(1); err != nil {
		return nil, err
	}
	for {
		from := len(r.buf)
		null, last, err := r.field()
		if err != nil {
			return nil, err
		}
		r.spans = append(r.spans, span{from, len(r.buf), null})
		if err := r.reserveRow(len(r.buf) + len(r.spans)); err != nil {
			return nil, err
		}
		if last {
			break
		}
	}
	// The fields are sliced only now, because the buffer moves as it grows.
	for _, s := range r.spans {
		r.fields = append(r.fields, Field{Data: r.buf[s.from:s.to], Null: s.null})
	}
	return r.fields, nil
}

// reserveRow checks that a row may grow to n bytes, reserving memory if necessary.
func (r *Reader) reserveRow(n int) error {
	if n <= r.allowed {
		return nil
	}
	if n > MaxRow {
		return ErrRowTooLarge
	}
	if r.Reserve != nil {
		if err := r.Reserve(r.allowed); err != nil {
			return err
		}
	}
	r.allowed *= 2
	return nil
}

// SkipLine skips one line, as IGNORE n LINES does. Quotes are not interpreted.
func (r *Reader) SkipLine() error {
	for n := 0; ; n++ {
		if len(r.line) > 0 && r.consume(r.line) {
			return nil
		}
		b, err := r.r.ReadByte()
		if err != nil {
			return err
		}
		if r.hasEscape && b == r.escape {
			if _, err := r.r.ReadByte(); err != nil {
				return err
			}
		}
	}
}

// skipStart skips everything up to and including the LINES STARTING BY prefix.
func (r *Reader) skipStart() error {
	if len(r.start) == 0 {
		return nil
	}
	for {
		p, err := r.r.Peek(len(r.start))
		if err != nil {
			return err
		}
		if bytes.Equal(p, r.start) {
			_, err := r.r.Discard(len(r.start))
			return err
		}
		if _, err := r.r.Discard(1); err != nil {
			return err
		}
	}
}

// consume skips text if it comes next in the input, and reports whether it did.
func (r *Reader) consume(text []byte) bool {
	if len(text) == 0 {
		return false
	}
	p, err := r.r.Peek(len(text))
	if err != nil || !bytes.Equal(p, text) {
		return false
	}
	_, err = r.r.Discard(len(text))
	return err == nil
}

// field appends one field to r.buf and reports whether it is NULL and whether it is the last in its
// row.
func (r *Reader) field() (null, last bool, err error) {
	from := len(r.buf)
	quoted := r.hasEnclosed && r.consume([]byte{r.enclosed})
	sawN := false // the field contains \N
	for {
		if err := r.reserveRow(len(r.buf)); err != nil {
			return false, false, err
		}
		if r.consumePlain() {
			continue
		}
		if !quoted {
			if r.consume(r.line) {
				last = true
				break
			}
			if r.consume(r.term) {
				break
			}
		}
		b, err := r.r.ReadByte()
		if errors.Is(err, io.EOF) {
			last = true
			break
		}
		if err != nil {
			return false, false, err
		}
		if r.hasEscape && b == r.escape {
			done, err := r.readEscape(&sawN)
			if err != nil {
				return false, false, err
			}
			if done {
				continue
			}
		}
		if quoted && b == r.enclosed {
			// A doubled quote stands for one.
			if r.consume([]byte{r.enclosed}) {
				r.buf = append(r.buf, b)
				continue
			}
			if r.isClosingQuote(&last) {
				break
			}
		}
		r.buf = append(r.buf, b)
	}
	text := r.buf[from:]
	// The word NULL is a value unless the format has quotes with which to tell the two apart.
	isNullWord := r.hasEnclosed && !quoted && string(text) == "NULL"
	null = isNullWord || sawN && len(text) == 1
	return null, last, nil
}

// consumePlain copies buffered bytes up to the next special byte and reports whether there were
// any. It stops one byte past the allowed row size.
func (r *Reader) consumePlain() bool {
	p, _ := r.r.Peek(min(r.r.Buffered(), max(0, r.allowed-len(r.buf))+1)) // cannot fail for buffered bytes
	n := 0
	for n < len(p) && !r.special[p[n]] {
		n++
	}
	r.buf = append(r.buf, p[:n]...)
	_, _ = r.r.Discard(n)
	return n > 0
}

// readEscape handles the byte after an escape character. It returns false if the escape character
// is also the quote character and does not act as an escape here.
func (r *Reader) readEscape(sawN *bool) (bool, error) {
	p, err := r.r.Peek(1)
	if errors.Is(err, io.EOF) {
		r.buf = append(r.buf, r.escape)
		return true, nil
	}
	if err != nil {
		return false, err
	}
	c := p[0]
	if r.hasEnclosed && r.escape == r.enclosed && c != r.escape {
		return false, nil
	}
	_, _ = r.r.Discard(1)
	*sawN = *sawN || c == 'N'
	r.buf = append(r.buf, unescape(c))
	return true, nil
}

// isClosingQuote reports whether the quote just read ends its field, which is the case if a
// terminator or EOF follows.
func (r *Reader) isClosingQuote(last *bool) bool {
	if r.consume(r.line) {
		*last = true
		return true
	}
	if r.consume(r.term) {
		return true
	}
	if _, err := r.r.Peek(1); err != nil {
		*last = true
		return true
	}
	return false
}

func unescape(c byte) byte {
	switch c {
	case '0':
		return 0
	case 'b':
		return '\b'
	case 'n':
		return '\n'
	case 'r':
		return '\r'
	case 't':
		return '\t'
	case 'Z':
		return 26
	}
	return c
}

// AppendValue appends v as a string literal in the file's character set. The literal has the same
// meaning under every sql_mode.
func AppendValue(dst, v []byte, charset string) []byte {
	for _, b := range v {
		// A quoted literal would be read in the connection's character set and under its sql_mode.
		if b >= 0x80 || b == '\\' {
			return fmt.Appendf(dst, "_%s x'%x'", charset, v)
		}
	}
	dst = append(dst, '\'')
	for _, b := range v {
		if b == '\'' {
			dst = append(dst, '\'')
		}
		dst = append(dst, b)
	}
	return append(dst, '\'')
}
