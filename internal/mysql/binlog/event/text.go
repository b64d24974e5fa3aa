package event

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"net/netip"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// AppendText appends column i exactly as a text protocol SELECT returns it with time_zone '+00:00'
// and character_set_results NULL, that is, in the column's character set. It appends nothing for a
// NULL or absent column.
//
// The error wraps ErrUndefined if column metadata is missing, or ErrFormat if the value is corrupt.
// On error dst is returned unchanged.
func (r *Row) AppendText(dst []byte, i int) ([]byte, error) {
	raw := r.Raw(i)
	if raw == nil {
		return dst, nil
	}
	c := &r.table.Columns[i]
	switch c.op {
	case opInt:
		if !c.signKnown {
			return dst, c.undefined(i)
		}
		at := len(dst)
		if c.Unsigned {
			dst = strconv.AppendUint(dst, packed.LittleEndian(raw), 10)
		} else {
			dst = strconv.AppendInt(dst, c.int(raw), 10)
		}
		return c.zeroFill(dst, at), nil
	case opDecimal:
		at := len(dst)
		return c.zeroFill(packed.AppendDecimal(dst, raw, c.size, c.scale), at), nil
	case opFloat, opDouble:
		at := len(dst)
		return c.zeroFill(c.appendFloat(dst, raw), at), nil
	case opYear:
		return packed.AppendYear(dst, raw), nil
	case opEnum, opSet:
		return c.appendNames(dst, raw, i)
	case opFixed:
		switch c.Charset {
		case "":
			return dst, c.undefined(i)
		case binaryCharset:
			return pad(append(dst, raw...), c.size-len(raw)), nil
		}
	case opCompressed:
		return r.decompress(dst, raw)
	case opJSON:
		out, ok := packed.AppendJSON(dst, raw)
		if !ok {
			return dst, formatErrorf("malformed JSON value of %d bytes", len(raw))
		}
		return out, nil
	case opUUID, opINET6, opINET4:
		return c.appendAddress(dst, raw)
	case opDate, opTime, opDateTime, opTimestamp, opOldTime, opOldDateTime, opOldTimestamp,
		opHiresTime, opHiresDateTime, opHiresTimestamp:
		return c.appendTime(dst, raw), nil
	}
	return append(dst, raw...), nil
}

func (c *Column) undefined(i int) error {
	return fmt.Errorf("column %d %s: %w; call Table.Define, or set binlog_row_metadata = FULL on the server",
		i+1, c.Name, ErrUndefined)
}

func (c *Column) int(raw []byte) int64 {
	shift := 64 - 8*len(raw)
	return int64(packed.LittleEndian(raw)<<shift) >> shift
}

// zeroFill left-pads the number in dst[at:] with zeros to the column's ZEROFILL width.
func (c *Column) zeroFill(dst []byte, at int) []byte {
	missing := c.digits - (len(dst) - at)
	if missing <= 0 {
		return dst
	}
	dst = pad(dst, missing)
	copy(dst[at+missing:], dst[at:])
	for i := range missing {
		dst[at+i] = '0'
	}
	return dst
}

// pad appends n zero bytes.
func pad(dst []byte, n int) []byte {
	for range n {
		dst = append(dst, 0)
	}
	return dst
}

func (c *Column) appendFloat(dst, raw []byte) []byte {
	if c.op == opDouble {
		return value.AppendDouble(dst, math.Float64frombits(packed.LittleEndian(raw)), c.scale)
	}
	return value.AppendFloat(dst, math.Float32frombits(uint32(packed.LittleEndian(raw))), c.scale)
}

func (c *Column) appendTime(dst, raw []byte) []byte {
	switch c.op {
	case opDate:
		return packed.AppendDate(dst, raw)
	case opTime:
		return packed.AppendTime(dst, raw, c.scale)
	case opDateTime:
		return packed.AppendDateTime(dst, raw, c.scale)
	case opTimestamp:
		return packed.AppendTimestamp(dst, raw, c.scale)
	case opOldTime:
		return packed.AppendOldTime(dst, raw)
	case opOldDateTime:
		return packed.AppendOldDateTime(dst, raw)
	case opHiresTime:
		return packed.AppendHiresTime(dst, raw, c.scale)
	case opHiresDateTime:
		return packed.AppendHiresDateTime(dst, raw, c.scale)
	case opHiresTimestamp:
		return packed.AppendHiresTimestamp(dst, raw, c.scale)
	}
	return packed.AppendOldTimestamp(dst, raw)
}

// appendNames appends the member names of an ENUM or SET value. ENUM value 0, which the server
// stores for invalid input, has no name.
func (c *Column) appendNames(dst, raw []byte, i int) ([]byte, error) {
	if c.Names == nil {
		return dst, c.undefined(i)
	}
	n := packed.LittleEndian(raw)
	if c.op == opEnum {
		if n > uint64(len(c.Names)) {
			return dst, formatErrorf("value %d is out of range for an ENUM with %d members", n, len(c.Names))
		}
		if n > 0 {
			dst = append(dst, c.Names[n-1]...)
		}
		return dst, nil
	}
	if n>>len(c.Names) != 0 {
		return dst, formatErrorf("value %#x is out of range for a SET with %d members", n, len(c.Names))
	}
	comma := false
	for j, name := range c.Names {
		if n>>j&1 == 0 {
			continue
		}
		if comma {
			dst = c.appendComma(dst)
		}
		dst, comma = append(dst, name...), true
	}
	return dst, nil
}

// appendComma appends a comma in the column's character set.
func (c *Column) appendComma(dst []byte) []byte {
	switch c.Charset {
	case "ucs2", "utf16":
		dst = append(dst, 0)
	case "utf32":
		dst = append(dst, 0, 0, 0)
	case "utf16le":
		return append(dst, ',', 0)
	}
	return append(dst, ',')
}

// appendAddress appends a MariaDB UUID, INET6 or INET4 value. The binlog omits their trailing zero
// bytes.
func (c *Column) appendAddress(dst, raw []byte) ([]byte, error) {
	var mem [16]byte
	if len(raw) > c.size || c.size > len(mem) {
		return dst, formatErrorf("invalid UUID or address length %d", len(raw))
	}
	copy(mem[:], raw)
	switch c.op {
	case opINET4:
		return netip.AddrFrom4([4]byte(mem[:4])).AppendTo(dst), nil
	case opINET6:
		return appendINET6(dst, mem), nil
	}
	u := mem
	var text [36]byte
	hex.Encode(text[:], u[:4])
	for i, at := range [...]int{8, 13, 18, 23} {
		text[at] = '-'
		hex.Encode(text[at+1:], u[4+2*i:][:[...]int{2, 2, 2, 6}[i]])
	}
	return append(dst, text[:]...), nil
}

// appendINET6 formats an address as MariaDB does. The longest run of zero groups becomes "::", even
// if it is a single group. IPv4-compatible and IPv4-mapped addresses end in dotted notation.
func appendINET6(dst []byte, mem [16]byte) []byte {
	var groups [8]uint16
	for i := range groups {
		groups[i] = binary.BigEndian.Uint16(mem[2*i:])
	}
	from, n := 0, 0
	for i := 0; i < len(groups); i++ {
		length := 0
		for i+length < len(groups) && groups[i+length] == 0 {
			length++
		}
		if length > n {
			from, n = i, length
		}
		i += length
	}
	for i := 0; i < len(groups); i++ {
		if n > 0 && i == from {
			dst = append(dst, ':')
			i += n - 1
			if i == len(groups)-1 {
				dst = append(dst, ':')
			}
			continue
		}
		if i > 0 {
			dst = append(dst, ':')
		}
		// IPv4-compatible and IPv4-mapped addresses end in dotted notation: ::a.b.c.d and
		// ::ffff:a.b.c.d.
		ipv4Prefix := n == 6 || n == 5 && groups[5] == 0xffff
		if i == 6 && from == 0 && ipv4Prefix {
			return netip.AddrFrom4([4]byte(mem[12:])).AppendTo(dst)
		}
		dst = strconv.AppendUint(dst, uint64(groups[i]), 16)
	}
	return dst
}

// decompress appends the value of a MariaDB COMPRESSED column. A zero header byte is followed by
// the uncompressed value. Otherwise the header has bit 0x80 set, bit 0x08 for deflate without a
// zlib wrapper, and the size of the length field in its low bits. The big-endian length and the
// compressed data follow. See MariaDB's sql/field_comp.cc.
func (r *Row) decompress(dst, raw []byte) ([]byte, error) {
	if len(raw) == 0 {
		return dst, nil
	}
	c := cursor{p: raw}
	kind := c.u8()
	if kind == 0 {
		return append(dst, c.rest()...), nil
	}
	n := packed.BigEndian(c.take(uint64(kind & 7)))
	if c.bad || kind&0xf0 != 0x80 {
		return dst, formatErrorf("unknown header %#x in a compressed value", kind)
	}
	return r.zip.inflate(dst, c.rest(), n, kind&8 != 0)
}
