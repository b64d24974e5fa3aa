package event

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
)

// Change is the type of a row change.
type Change byte

// Row change types.
const (
	Insert Change = iota + 1
	Update
	Delete
)

// String returns "insert", "update" or "delete".
func (c Change) String() string {
	switch c {
	case Insert:
		return "insert"
	case Update:
		return "update"
	case Delete:
		return "delete"
	}
	return "unknown"
}

// ChangeOf returns the change type of a rows event, or 0 if t is not a rows event.
func ChangeOf(t Type) Change {
	change, _, _ := rowsType(t)
	return change
}

// rowsType returns the change type of a rows event, whether it uses the v2 format, and whether it
// uses MariaDB compression. The change is 0 if t is not a rows event.
func rowsType(t Type) (c Change, v2, compressed bool) {
	switch {
	case t >= 23 && t <= 25:
		return []Change{Insert, Update, Delete}[t-23], false, false
	case t >= 30 && t <= 32:
		return []Change{Insert, Update, Delete}[t-30], true, false
	case t >= 166 && t <= 168:
		return []Change{Insert, Update, Delete}[t-166], false, true
	case t >= 169 && t <= 171:
		return []Change{Insert, Update, Delete}[t-169], true, true
	}
	return 0, false, false
}

// Rows (all versions of WRITE_ROWS, UPDATE_ROWS and DELETE_ROWS) holds changed rows of one table.
// Use Next to iterate over them.
type Rows struct {
	Table  *Table
	Change Change
	// Last is true for the final rows event of a statement, across all tables.
	Last bool
	// NoForeignKeyChecks is true if the session had foreign_key_checks off, so nothing cascaded.
	NoForeignKeyChecks bool
	// LogsCascades is true if the rows that foreign keys changed have events of their own. MySQL
	// 9.6 and later decide that for each session.
	LogsCascades bool
	// Encoded is the event as it was logged.
	Encoded EncodedRows

	before, after Row
	remaining     []byte
	err           error
}

func (*Rows) body() {}

// EncodedRows has what is needed to log a rows event again, with another table ID.
type EncodedRows struct {
	Type Type
	// Flags lacks FlagStatementEnded.
	Flags uint16
	// Body is what follows the flags.
	Body []byte
}

// Flags of a rows event.
const (
	FlagStatementEnded     = 1
	FlagNoForeignKeyChecks = 2
	// FlagSQLForeignKeys is described at Rows.LogsCascades.
	FlagSQLForeignKeys = 16
)

// readRows parses a rows event: table ID (6 bytes), flags (2), column count, column bitmaps of the
// before and after images, and row data. In v2 the flags are followed by extra data, whose 2-byte
// length prefix counts itself.
func (d *Decoder) readRows(c *cursor, eventType Type) (Body, error) {
	change, v2, compressed := rowsType(eventType)
	id := c.num(6)
	flags := c.u16()
	encoded := EncodedRows{Type: eventType, Flags: flags &^ FlagStatementEnded, Body: c.p}
	last := flags&FlagStatementEnded != 0
	if v2 {
		extra := uint64(c.u16())
		if extra < 2 {
			return nil, formatErrorf("rows event has invalid extra data length %d", extra)
		}
		c.take(extra - 2)
	}
	d.statementEnded = d.statementEnded || last
	if id == dummyTable && !c.bad {
		return &Unknown{Skip: true}, nil // only marks the end of a statement
	}
	t := d.tables[id]
	if t == nil {
		return nil, formatErrorf("rows event for table ID %d has no table map", id)
	}
	n := c.lenenc()
	if n != uint64(len(t.Columns)) {
		return nil, formatErrorf("rows event has %d columns, but table %s.%s has %d",
			n, t.Database, t.Name, len(t.Columns))
	}
	r := &d.rows
	*r = Rows{
		Table: t, Change: change, Last: last, before: Row{zip: &d.zip, fields: r.before.fields[:0]},
		after: Row{zip: &d.zip, fields: r.after.fields[:0]}, NoForeignKeyChecks: flags&FlagNoForeignKeyChecks != 0,
		LogsCascades: flags&FlagSQLForeignKeys != 0, Encoded: encoded,
	}
	first := c.take((n + 7) / 8)
	second := first
	if change == Update {
		second = c.take((n + 7) / 8)
	}
	r.remaining = c.rest()
	if c.bad {
		return nil, formatErrorf("rows event for %s.%s is truncated", t.Database, t.Name)
	}
	if change != Insert {
		r.before.reset(t, first)
	}
	if change != Delete {
		r.after.reset(t, second)
	}
	if compressed {
		var err error
		if r.remaining, err = d.zip.inflateEvent(r.remaining); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// Next advances to the next row. It returns false after the last row or on a decoding error; see
// Err.
func (r *Rows) Next() bool {
	if len(r.remaining) == 0 || r.err != nil {
		return false
	}
	if r.Table.unsized {
		r.err = fmt.Errorf("table %s.%s has temporal columns of unknown precision in MariaDB's legacy format: %w; "+
			"call Table.Define",
			r.Table.Database, r.Table.Name, ErrUndefined)
		return false
	}
	at := len(r.remaining)
	if r.Change != Insert {
		r.split(&r.before)
	}
	if r.Change != Delete && r.err == nil {
		r.split(&r.after)
	}
	if r.err == nil && len(r.remaining) == at {
		r.err = formatErrorf("rows event for %s.%s has no columns", r.Table.Database, r.Table.Name)
	}
	return r.err == nil
}

func (r *Rows) split(row *Row) {
	n, ok := row.split(r.remaining)
	if !ok {
		r.err = formatErrorf("row of %s.%s is truncated", r.Table.Database, r.Table.Name)
		return
	}
	r.remaining = r.remaining[n:]
}

// Err returns the error that stopped Next, if any.
func (r *Rows) Err() error { return r.err }

// Before returns the before image of the current row, or nil for an insert. It is valid until the
// next call to Next.
func (r *Rows) Before() *Row {
	if r.Change == Insert {
		return nil
	}
	return &r.before
}

// After returns the after image of the current row, or nil for a delete. It is valid until the next
// call to Next.
func (r *Rows) After() *Row {
	if r.Change == Delete {
		return nil
	}
	return &r.after
}

// Row is a before or after image of a row. Columns are indexed as in Table.Columns.
type Row struct {
	table  *Table
	fields []field
	data   []byte
	zip    *decompressor
	// present is the bitmap of the columns included in the image.
	present    []byte
	numPresent int // bits set in present
}

// field is the byte range of a value in Row.data.
type field struct{ start, end uint32 }

// Sentinel values of field.start for absent and NULL columns.
const (
	absent = 1<<32 - 1
	null   = 1<<32 - 2
)

// reset sets the table and the columns included in the image.
func (r *Row) reset(t *Table, present []byte) {
	r.table, r.present, r.numPresent = t, present, 0
	if cap(r.fields) < len(t.Columns) {
		r.fields = make([]field, len(t.Columns))
	}
	r.fields = r.fields[:len(t.Columns)]
	for i := range r.fields {
		if present[i/8]>>(i%8)&1 != 0 {
			r.numPresent++
		}
		r.fields[i] = field{start: absent}
	}
}

// split locates the values of the row image at the start of p and returns its size. The image
// starts with a NULL bitmap that has one bit per included column.
func (r *Row) split(p []byte) (int, bool) {
	at := (r.numPresent + 7) / 8
	if at > len(p) {
		return 0, false
	}
	nth, cols, fields := 0, r.table.Columns, r.fields[:len(r.table.Columns)]
	for i := range cols {
		if r.numPresent != len(cols) && r.present[i/8]>>(i%8)&1 == 0 {
			continue
		}
		isNull := p[nth/8]>>(nth%8)&1 != 0
		nth++
		if isNull {
			fields[i] = field{start: null}
			continue
		}
		c := &cols[i]
		n := int(c.width)
		if c.prefix != 0 {
			if len(p)-at < int(c.prefix) {
				return 0, false
			}
			n = int(packed.LittleEndian(p[at : at+int(c.prefix)]))
			at += int(c.prefix)
		}
		if n > len(p)-at {
			return 0, false
		}
		fields[i] = field{uint32(at), uint32(at + n)}
		at += n
	}
	r.data = p[:at]
	return at, true
}

// Len returns the number of columns in the table.
func (r *Row) Len() int { return len(r.fields) }

// Table returns the table that the row belongs to.
func (r *Row) Table() *Table { return r.table }

// Has reports whether the image includes column i. Columns may be absent unless binlog_row_image is
// FULL.
func (r *Row) Has(i int) bool { return r.fields[i].start != absent }

// IsNull reports whether column i is NULL.
func (r *Row) IsNull(i int) bool { return r.fields[i].start == null }

// Raw returns the binlog encoding of column i, or nil if it is NULL or absent.
func (r *Row) Raw(i int) []byte {
	f := r.fields[i]
	if f.start >= null {
		return nil
	}
	return r.data[f.start:f.end:f.end]
}

// NamedRow reads the columns of a row by name, which needs binlog_row_metadata = FULL or Define.
type NamedRow struct {
	*Row
	// Err collects the errors of Text.
	Err error
}

// Text is like AppendText. It returns "" on an error.
func (r *NamedRow) Text(column string) string {
	i := slices.IndexFunc(r.table.Columns, func(c Column) bool { return c.Name == column })
	if i < 0 || !r.Has(i) {
		r.Err = errors.Join(r.Err, fmt.Errorf("column %s is missing", column))
		return ""
	}
	text, err := r.AppendText(nil, i)
	r.Err = errors.Join(r.Err, err)
	return string(text)
}
