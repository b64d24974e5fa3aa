package event

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
)

// Change is what happened to rows.
type Change byte

// The changes.
const (
	Insert Change = iota + 1
	Update
	Delete
)

// String is the change in one word.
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

// rowsType says which change an event of rows is about, whether it is of the newer form, and whether MariaDB compressed it;
// 0: it is no such event.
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

// Rows (WRITE_ROWS, UPDATE_ROWS, DELETE_ROWS of all versions) are changed rows of a table. Next goes through them.
type Rows struct {
	Table  *Table
	Change Change
	// Last says that the statement has no more rows, in this table or others.
	Last bool

	before, after Row
	left          []byte
	err           error
}

func (*Rows) body() {}

// readRows reads the table's number (6), flags (2), in the newer form something for other engines with its length, itself
// included, before it (2), the number of columns, which of them the rows have before and after the change, and takes the
// rows.
func (d *Decoder) readRows(c *cursor, change Change, v2, compressed bool) (Body, error) {
	id := c.num(6)
	last := c.u16()&flagStatementEnded != 0
	if v2 {
		extra := uint64(c.u16())
		if extra < 2 {
			return nil, damaged("rows with %d bytes of additions", extra)
		}
		c.take(extra - 2)
	}
	d.ended = d.ended || last
	if id == dummyTable && !c.bad {
		return &Unknown{Skip: true}, nil // it only ends a statement
	}
	t := d.tables[id]
	if t == nil {
		return nil, damaged("rows of the table %d, which was not described", id)
	}
	n := c.lenenc()
	if n != uint64(len(t.Columns)) {
		return nil, damaged("rows of %d columns of the table %s.%s, which has %d", n, t.Database, t.Name, len(t.Columns))
	}
	r := &d.rows
	*r = Rows{Table: t, Change: change, Last: last, before: Row{zip: &d.zip, fields: r.before.fields[:0]}, after: Row{zip: &d.zip, fields: r.after.fields[:0]}}
	first := c.take((n + 7) / 8)
	second := first
	if change == Update {
		second = c.take((n + 7) / 8)
	}
	if r.left = c.rest(); c.bad {
		return nil, damaged("rows of %s.%s that end too early", t.Database, t.Name)
	}
	if change != Insert {
		r.before.begin(t, first)
	}
	if change != Delete {
		r.after.begin(t, second)
	}
	if compressed {
		var err error
		if r.left, err = d.zip.plain(r.left); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// Next goes to the next row; false after the last one, or if the rest can't be read: see Err.
func (r *Rows) Next() bool {
	if len(r.left) == 0 || r.err != nil {
		return false
	}
	if r.Table.unsized {
		r.err = fmt.Errorf("the table %s.%s has times in MariaDB's old format, with nobody knows how many digits: %w; call Table.Define",
			r.Table.Database, r.Table.Name, ErrUndefined)
		return false
	}
	at := len(r.left)
	if r.Change != Insert {
		r.split(&r.before)
	}
	if r.Change != Delete && r.err == nil {
		r.split(&r.after)
	}
	if r.err == nil && len(r.left) == at {
		r.err = damaged("rows of %s.%s without a column", r.Table.Database, r.Table.Name)
	}
	return r.err == nil
}

func (r *Rows) split(row *Row) {
	n, ok := row.split(r.left)
	if !ok {
		r.err = damaged("a row of %s.%s ends too early", r.Table.Database, r.Table.Name)
		return
	}
	r.left = r.left[n:]
}

// Err returns why Next stopped before the last row; nil if it did not.
func (r *Rows) Err() error { return r.err }

// Before returns the current row as it was; nil of an insert. It is valid until the next Next.
func (r *Rows) Before() *Row {
	if r.Change == Insert {
		return nil
	}
	return &r.before
}

// After returns the current row as it is now; nil of a delete. It is valid until the next Next.
func (r *Rows) After() *Row {
	if r.Change == Delete {
		return nil
	}
	return &r.after
}

// Row is a row before or after a change. Columns are numbered as in Table.Columns.
type Row struct {
	table  *Table
	fields []field
	data   []byte
	zip    *unzipper
	// present has a bit for each column that is in the row.
	present []byte
	here    int // how many
}

// field is where a value is in the row's data.
type field struct{ start, end uint32 }

// absent and null are starts of fields that are no values.
const (
	absent = 1<<32 - 1
	null   = 1<<32 - 2
)

// begin sets which columns of the table the row has.
func (r *Row) begin(t *Table, present []byte) {
	r.table, r.present, r.here = t, present, 0
	if cap(r.fields) < len(t.Columns) {
		r.fields = make([]field, len(t.Columns))
	}
	r.fields = r.fields[:len(t.Columns)]
	for i := range r.fields {
		if present[i/8]>>(i%8)&1 != 0 {
			r.here++
		}
		r.fields[i] = field{start: absent}
	}
}

// split finds the values of a row that begins with p, and returns how many bytes it has. It begins with a bit for each
// present column that says whether it is NULL.
func (r *Row) split(p []byte) (int, bool) {
	at := (r.here + 7) / 8
	if at > len(p) {
		return 0, false
	}
	nth, cols, fields := 0, r.table.Columns, r.fields[:len(r.table.Columns)]
	for i := range cols {
		if r.here != len(cols) && r.present[i/8]>>(i%8)&1 == 0 {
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
			n = int(packed.Little(p[at : at+int(c.prefix)]))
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

// Len is the number of the table's columns.
func (r *Row) Len() int { return len(r.fields) }

// Table is the one whose row it is.
func (r *Row) Table() *Table { return r.table }

// Has says whether the row has the column: with binlog_row_image other than FULL it may lack some.
func (r *Row) Has(i int) bool { return r.fields[i].start != absent }

// IsNull says whether the column is NULL in the row.
func (r *Row) IsNull(i int) bool { return r.fields[i].start == null }

// Raw returns the bytes in which the server wrote the value; nil if it is NULL or absent.
func (r *Row) Raw(i int) []byte {
	f := r.fields[i]
	if f.start >= null {
		return nil
	}
	return r.data[f.start:f.end:f.end]
}
