package event

import (
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Optional metadata field types, which are the same in MySQL and MariaDB. See MySQL's
// Table_map_event class.
const (
	metaSignedness     = 1
	metaDefaultCharset = 2
	metaCharset        = 3
	metaName           = 4
	metaSetNames       = 5
	metaEnumNames      = 6
	metaGeometry       = 7
	metaSimpleKey      = 8
	metaPrefixKey      = 9
	metaEnumDefault    = 10
	metaEnumCharset    = 11
	metaVisibility     = 12
)

const binaryCharset = "binary"

// readMetadata parses the optional metadata of a table map. Each type-length-value field covers the
// columns that it applies to, in table order. Unknown fields are skipped.
func (t *Table) readMetadata(c *cursor) error {
	for len(c.p) > 0 {
		kind := c.u8()
		b := cursor{p: c.lenencBytes()}
		switch kind {
		case metaSignedness:
			t.readBitmap(&b, hasSignednessBit, func(col *Column, set bool) {
				col.Unsigned, col.signKnown = set && col.op != opYear, true
			})
		case metaVisibility:
			t.readBitmap(&b, func(*Column) bool { return true }, func(col *Column, set bool) { col.Invisible = !set })
		case metaDefaultCharset:
			t.defaultCharset(&b, t.hasCharsetEntry)
		case metaEnumDefault:
			t.defaultCharset(&b, (*Column).isEnumOrSet)
		case metaCharset:
			t.each(&b, t.hasCharsetEntry, func(col *Column) { t.setCharset(col, b.lenenc()) })
		case metaEnumCharset:
			t.each(&b, (*Column).isEnumOrSet, func(col *Column) { t.setCharset(col, b.lenenc()) })
		case metaName:
			t.each(&b, func(*Column) bool { return true }, func(col *Column) { col.Name = string(b.lenencBytes()) })
		case metaSetNames:
			t.each(&b, func(col *Column) bool { return col.op == opSet }, func(col *Column) {
				col.Names = readNames(&b)
			})
		case metaEnumNames:
			t.each(&b, func(col *Column) bool { return col.op == opEnum }, func(col *Column) {
				col.Names = readNames(&b)
			})
		case metaGeometry:
			t.each(&b, func(col *Column) bool { return col.code == codeGeometry }, func(col *Column) {
				col.Geometry = byte(b.lenenc())
			})
		case metaSimpleKey, metaPrefixKey:
			for len(b.p) > 0 {
				part := KeyPart{Column: int(min(b.lenenc(), maxColumns))}
				if kind == metaPrefixKey {
					part.Prefix = int(min(b.lenenc(), 1<<16))
				}
				if part.Column >= len(t.Columns) {
					return formatErrorf("primary key of %s.%s references column %d, but the table has %d columns",
						t.Database, t.Name, part.Column, len(t.Columns))
				}
				t.PrimaryKey = append(t.PrimaryKey, part)
			}
		}
		if c.bad || b.bad {
			return formatErrorf("metadata field %d of table %s.%s is truncated", kind, t.Database, t.Name)
		}
	}
	return nil
}

// hasSignednessBit reports whether the column appears in the signedness bitmap. YEAR does, although
// its bit is meaningless.
func hasSignednessBit(c *Column) bool {
	switch c.op {
	case opInt, opFloat, opDouble, opDecimal, opYear:
		return true
	}
	return false
}

// isText reports whether the column has a character set. It excludes ENUM and SET, which have
// separate metadata fields.
func (c *Column) isText() bool { return c.op == opString || c.op == opFixed || c.op == opCompressed }

// hasCharsetEntry reports whether the column appears in the character set metadata. MariaDB also
// lists geometry columns there, although they have no character set.
func (t *Table) hasCharsetEntry(c *Column) bool {
	return c.isText() || t.flavor == gtid.MariaDB && c.code == codeGeometry
}

func (c *Column) isEnumOrSet() bool { return c.op == opEnum || c.op == opSet }

// readBitmap assigns one bit to each applicable column, most significant bit first.
func (t *Table) readBitmap(b *cursor, applies func(*Column) bool, set func(*Column, bool)) {
	n := 0
	for i := range t.Columns {
		if col := &t.Columns[i]; applies(col) {
			if n/8 >= len(b.p) {
				b.bad = true
				return
			}
			set(col, b.p[n/8]<<(n%8)&0x80 != 0)
			n++
		}
	}
}

func (t *Table) each(b *cursor, applies func(*Column) bool, read func(*Column)) {
	for i := range t.Columns {
		if col := &t.Columns[i]; applies(col) && !b.bad {
			read(col)
		}
	}
}

// defaultCharset parses the default collation and its exceptions, which are indexed by position
// among the applicable columns.
func (t *Table) defaultCharset(b *cursor, applies func(*Column) bool) {
	defaultID := b.lenenc()
	other := map[uint64]uint64{}
	for len(b.p) > 0 {
		at := b.lenenc()
		other[at] = b.lenenc()
	}
	n := uint64(0)
	t.each(b, applies, func(col *Column) {
		id, ok := other[n]
		if !ok {
			id = defaultID
		}
		t.setCharset(col, id)
		n++
	})
}

// setCharset sets the column's character set from a collation ID. It remains "" if the collation is
// unknown.
func (t *Table) setCharset(col *Column, id uint64) {
	if id >= 1<<16 || col.code == codeGeometry {
		return
	}
	if c, ok := value.CollationByID(t.flavor, uint16(id)); ok {
		col.Charset = c.Charset
	}
}

func readNames(b *cursor) [][]byte {
	n := b.lenenc()
	if n > uint64(len(b.p)) {
		b.bad = true
		return nil
	}
	out := make([][]byte, n)
	for i := range out {
		out[i] = append([]byte{}, b.lenencBytes()...)
	}
	return out
}
