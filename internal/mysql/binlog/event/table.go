package event

import (
	"bytes"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// TableMap (TABLE_MAP) describes a table whose rows follow.
type TableMap struct{ Table *Table }

func (*TableMap) body() {}

// Table is the table metadata from a table map. While the table map is unchanged, the decoder
// usually returns the same *Table, including the additions of Define. Callers may therefore use the
// pointer as a cache key.
type Table struct {
	ID             uint64
	Database, Name string
	Columns        []Column
	// PrimaryKey is nil if the table has no primary key or binlog_row_metadata is not FULL.
	PrimaryKey []KeyPart

	raw    []byte // body of the table map event
	flavor gtid.Flavor
	// unsized is true if the value size of some column is unknown. Rows cannot be decoded until
	// Define is called.
	unsized bool
}

// Encoded returns the flags of the table map, and its body after the table's name. The caller must
// not modify the body.
func (t *Table) Encoded() (flags uint16, body []byte) {
	c := cursor{p: t.raw}
	c.num(6)
	flags = c.u16()
	c.take(uint64(len(t.Database) + len(t.Name) + 4)) // each name has a length and a NUL
	return flags, c.rest()
}

// KeyPart is a column of a key.
type KeyPart struct {
	Column int
	// Prefix is the length of the indexed prefix in characters or bytes, or 0 for the whole column.
	Prefix int
}

// Column holds the metadata of a column.
type Column struct {
	// Name is "" unless binlog_row_metadata is FULL or Define was called.
	Name     string
	Nullable bool
	Unsigned bool
	// Charset is the character set of strings, "binary" for byte strings, and "" if it is not known
	// or the column has none.
	Charset string
	// Names lists the members of an ENUM or SET in the column's character set. It is nil if they
	// are unknown.
	Names [][]byte
	// Invisible is true for a column that SELECT * omits. Only MySQL logs this, and only if
	// binlog_row_metadata is FULL.
	Invisible bool
	// Geometry is the WKB type code of the column (1 is POINT), or 0 if the type is generic or
	// unknown.
	Geometry byte

	code      byte
	op        op
	signKnown bool // whether Unsigned is known
	// width is the size in bytes of a fixed-size value. prefix is the size of the length prefix of
	// a variable-size value.
	width, prefix uint8
	// For DECIMAL, size and scale are the precision and scale. For other types, size is the maximum
	// length in bytes. For temporal and floating-point types, scale is the number of fractional
	// digits or notFixed.
	size, scale int
	// digits is the display width of a ZEROFILL column, and 0 otherwise.
	digits int
	// bits is the length of a BIT column.
	bits uint8
}

// Bits returns the length of a BIT column, and 0 for other types.
func (c *Column) Bits() int { return int(c.bits) }

// IsTimestamp reports whether the column is a TIMESTAMP, which has the same Kind as a DATETIME.
func (c *Column) IsTimestamp() bool {
	return c.op == opTimestamp || c.op == opOldTimestamp || c.op == opHiresTimestamp
}

// IsPrinted reports whether the column is a UUID or an IP address, which is stored as bytes but
// formatted as ASCII text.
func (c *Column) IsPrinted() bool { return c.op == opUUID || c.op == opINET6 || c.op == opINET4 }

// op identifies the binlog encoding of a column's values.
type op uint8

const (
	opInt op = iota
	opFloat
	opDouble
	opDecimal
	opBit
	opYear
	opDate
	opTime
	opDateTime
	opTimestamp
	opOldTime
	opOldDateTime
	opOldTimestamp
	opHiresTime // MariaDB's legacy formats with fractional seconds
	opHiresDateTime
	opHiresTimestamp
	opEnum
	opSet
	opString // all string and BLOB types
	opFixed  // CHAR and BINARY
	opCompressed
	opJSON
	opBytes // geometry and vectors
	opUUID
	opINET6
	opINET4
)

// Binlog column type codes, which differ from those in result sets, and related limits.
const (
	codeTiny          = 1
	codeShort         = 2
	codeLong          = 3
	codeFloat         = 4
	codeDouble        = 5
	codeTimestamp     = 7
	codeLongLong      = 8
	codeInt24         = 9
	codeDate          = 10
	codeTime          = 11
	codeDateTime      = 12
	codeYear          = 13
	codeNewDate       = 14
	codeVarchar       = 15
	codeBit           = 16
	codeTimestamp2    = 17
	codeDateTime2     = 18
	codeTime2         = 19
	codeBlobZip       = 140 // MariaDB: COMPRESSED
	codeVarcharZip    = 141
	codeVector        = 242
	codeJSON          = 245
	codeDecimal       = 246
	codeEnum          = 247
	codeSet           = 248
	codeBlob          = 252
	codeVarString     = 253
	codeString        = 254
	codeGeometry      = 255
	notFixed          = 31
	maxFractionDigits = 6 // fractional seconds precision
	maxColumns        = 4096
	tableCacheBytes   = 8 << 20 // table maps cached between statements
	dummyTable        = 1<<24 - 1
)

// clearTables drops the cached table maps.
func (d *Decoder) clearTables() {
	clear(d.tables)
	d.tableBytes = 0
}

// readTable parses a TABLE_MAP event: table ID (6 bytes), flags (2), database and table names
// (length-prefixed and NUL-terminated), column types, type parameters and nullability bitmap. MySQL
// 8.0 and MariaDB 10.5 add optional metadata.
func (d *Decoder) readTable(data []byte) (*TableMap, error) {
	c := cursor{p: data}
	id := c.num(6)
	if d.statementEnded && d.tableBytes > tableCacheBytes {
		d.clearTables() // only between statements, because rows follow all table maps of a statement
	}
	d.statementEnded = false
	if t := d.tables[id]; t != nil && bytes.Equal(t.raw, data) {
		return &TableMap{Table: t}, nil
	}
	d.tableBytes += len(data)
	if d.tableBytes > maxTableMapBytes {
		return nil, formatErrorf("table maps of one statement exceed %d bytes", maxTableMapBytes)
	}
	c.u16()
	t := &Table{ID: id, flavor: d.format.Flavor}
	t.Database = string(c.shortBytes())
	c.u8()
	t.Name = string(c.shortBytes())
	c.u8()
	n := c.lenenc()
	if n > maxColumns {
		return nil, formatErrorf("table map has too many columns (%d)", n)
	}
	types, params, nulls := c.take(n), cursor{p: c.lenencBytes()}, c.take((n+7)/8)
	if c.bad {
		return nil, formatErrorf("table map for %s.%s is truncated", t.Database, t.Name)
	}
	t.Columns = make([]Column, n)
	for i := range t.Columns {
		col := &t.Columns[i]
		col.Nullable = nulls[i/8]>>(i%8)&1 != 0
		if err := col.read(types[i], &params); err != nil {
			return nil, err
		}
	}
	if params.bad {
		return nil, formatErrorf("column type parameters of %s.%s are truncated", t.Database, t.Name)
	}
	if err := t.readMetadata(&c); err != nil {
		return nil, err
	}
	for i := range t.Columns {
		// Unlike MySQL, MariaDB allows fractional seconds in the legacy formats, and it does not
		// log their precision.
		t.unsized = t.unsized || t.flavor == gtid.MariaDB && t.Columns[i].isLegacyTemporal()
	}
	t.raw = bytes.Clone(data)
	d.tables[id] = t
	return &TableMap{Table: t}, nil
}

// read parses the column's type parameters and determines its encoding.
func (c *Column) read(code byte, p *cursor) error {
	c.code = code
	switch code {
	case codeTiny, codeShort, codeInt24, codeLong, codeLongLong:
		c.op, c.width = opInt,
			map[byte]uint8{codeTiny: 1, codeShort: 2, codeInt24: 3, codeLong: 4, codeLongLong: 8}[code]
	case codeFloat, codeDouble:
		c.op, c.width, c.scale = opFloat, p.u8(), notFixed
		if code == codeDouble {
			c.op = opDouble
		}
		if want := map[byte]uint8{codeFloat: 4, codeDouble: 8}[code]; c.width != want {
			return formatErrorf("invalid floating-point column size %d", c.width)
		}
	case codeDecimal:
		c.op, c.size, c.scale = opDecimal, int(p.u8()), int(p.u8())
		if c.size < 1 || c.size > packed.MaxDecimal || c.scale > c.size {
			return formatErrorf("invalid column type DECIMAL(%d,%d)", c.size, c.scale)
		}
		c.width = uint8(packed.DecimalSize(c.size-c.scale) + packed.DecimalSize(c.scale))
	case codeBit:
		bits, bytes := p.u8(), p.u8()
		if bits > 7 || 8*int(bytes)+int(bits) > 64 {
			return formatErrorf("invalid BIT column of %d bytes and %d bits", bytes, bits)
		}
		c.op, c.width, c.bits = opBit, bytes+(bits+7)/8, 8*bytes+bits
	case codeYear:
		c.op, c.width = opYear, 1
	case codeDate, codeNewDate:
		c.op, c.width = opDate, 3
	case codeTime, codeDateTime, codeTimestamp:
		c.op = map[byte]op{codeTime: opOldTime, codeDateTime: opOldDateTime, codeTimestamp: opOldTimestamp}[code]
		c.width = map[byte]uint8{codeTime: 3, codeDateTime: 8, codeTimestamp: 4}[code]
	case codeTime2, codeDateTime2, codeTimestamp2:
		c.op = map[byte]op{codeTime2: opTime, codeDateTime2: opDateTime, codeTimestamp2: opTimestamp}[code]
		c.scale = int(p.u8())
		if c.scale > maxFractionDigits {
			return formatErrorf("invalid fractional seconds precision %d", c.scale)
		}
		c.width = map[byte]uint8{codeTime2: 3, codeDateTime2: 5, codeTimestamp2: 4}[code] + uint8(c.scale+1)/2
	case codeVarchar, codeVarString, codeVarcharZip:
		c.op, c.size, c.prefix = opString, int(p.u16()), 1
		if c.size > 255 {
			c.prefix = 2
		}
	case codeBlob, codeBlobZip, codeGeometry, codeJSON, codeVector:
		c.op, c.prefix = opString, p.u8()
		if c.prefix < 1 || c.prefix > 4 {
			return formatErrorf("invalid column length prefix size %d", c.prefix)
		}
	case codeString:
		return c.readString(p)
	default:
		return formatErrorf("unknown column type %d", code)
	}
	switch code {
	case codeVarcharZip, codeBlobZip:
		c.op = opCompressed
	case codeJSON:
		c.op = opJSON
	case codeGeometry, codeVector:
		c.op = opBytes
	}
	return nil
}

// readString resolves the real type of a STRING column: CHAR, BINARY, ENUM or SET. For CHAR and
// BINARY, two bits of the length are stored in the type byte.
func (c *Column) readString(p *cursor) error {
	const lengthBits = 0x30
	kind, size := p.u8(), int(p.u8())
	if kind&lengthBits != lengthBits {
		size |= int(kind&lengthBits^lengthBits) << 4
		kind |= lengthBits
	}
	c.code, c.size = kind, size
	switch kind {
	case codeEnum, codeSet:
		c.op, c.width = opEnum, uint8(size)
		if kind == codeSet {
			c.op = opSet
		}
		if size < 1 || size > 8 {
			return formatErrorf("invalid ENUM or SET size %d", size)
		}
	case codeString, codeVarString:
		c.op, c.prefix = opFixed, 1
		if size > 255 {
			c.prefix = 2
		}
	default:
		return formatErrorf("unknown string column type %d", kind)
	}
	return nil
}

// isLegacyTemporal reports whether the column uses a temporal format from before MySQL 5.6.
func (c *Column) isLegacyTemporal() bool {
	return c.op == opOldTime || c.op == opOldDateTime || c.op == opOldTimestamp
}

// Kind returns the kind of the column's values. A string with an unknown character set is treated
// as text.
func (c *Column) Kind() value.Kind {
	switch c.op {
	case opInt:
		if c.Unsigned {
			return value.KindUint
		}
		return value.KindInt
	case opFloat:
		return value.KindFloat
	case opDouble:
		return value.KindDouble
	case opDecimal:
		return value.KindDecimal
	case opBit:
		return value.KindBit
	case opYear:
		return value.KindYear
	case opDate:
		return value.KindDate
	case opTime, opOldTime, opHiresTime:
		return value.KindTime
	case opDateTime, opTimestamp, opOldDateTime, opOldTimestamp, opHiresDateTime, opHiresTimestamp:
		return value.KindDateTime
	case opEnum:
		return value.KindEnum
	case opSet:
		return value.KindSet
	case opJSON:
		return value.KindJSON
	case opBytes:
		if c.code == codeVector {
			return value.KindVector
		}
		return value.KindGeometry
	}
	if c.Charset == binaryCharset {
		return value.KindBytes
	}
	return value.KindString
}
