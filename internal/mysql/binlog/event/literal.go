package event

import (
	"math"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// AppendLiteral appends column i as an SQL literal that reproduces the value in an identically
// defined column on MySQL or MariaDB. The session must use utf8mb4, an empty sql_mode and time_zone
// '+00:00'. An absent column yields NULL. Errors are as for AppendText.
//
// JSON values with MySQL-specific types, such as dates, use executable comments so that MySQL gets
// the typed value and MariaDB gets the text. ENUM and SET values are written as numbers, so the
// members must be in the same order on the target.
//
// One detail is not preserved. Binary values inside JSON that came from BINARY, TINYBLOB,
// MEDIUMBLOB or LONGBLOB columns become VARBINARY or BLOB, which changes the "base64:typeN" prefix
// in the JSON text.
func (r *Row) AppendLiteral(dst []byte, i int) ([]byte, error) {
	raw := r.Raw(i)
	if raw == nil {
		return append(dst, "NULL"...), nil
	}
	c := &r.table.Columns[i]
	switch c.op {
	case opInt:
		if !c.signKnown {
			return dst, c.undefined(i)
		}
		if c.Unsigned {
			return strconv.AppendUint(dst, packed.LittleEndian(raw), 10), nil
		}
		return strconv.AppendInt(dst, c.int(raw), 10), nil
	case opDecimal:
		return packed.AppendDecimal(dst, raw, c.size, c.scale), nil
	case opFloat:
		// Use double precision, because the server parses a double and then rounds it.
		return strconv.AppendFloat(dst, float64(math.Float32frombits(uint32(packed.LittleEndian(raw)))),
			'e', -1, 64), nil
	case opDouble:
		return strconv.AppendFloat(dst, math.Float64frombits(packed.LittleEndian(raw)), 'e', -1, 64), nil
	case opBit:
		return strconv.AppendUint(dst, packed.BigEndian(raw), 10), nil
	case opEnum, opSet:
		return strconv.AppendUint(dst, packed.LittleEndian(raw), 10), nil
	case opYear:
		return packed.AppendYear(dst, raw), nil
	case opBytes:
		return value.AppendBinary(dst, raw), nil
	case opString:
		if c.Charset == "" {
			return dst, c.undefined(i)
		}
		return c.appendString(dst, raw), nil
	case opFixed:
		if c.Charset == "" {
			return dst, c.undefined(i)
		}
		if c.Charset == binaryCharset {
			// Padded to full length, the value is also valid for a UUID or INET6 column that Define
			// has not identified.
			var buf [255]byte
			return value.AppendBinary(dst, buf[:max(copy(buf[:], raw), min(c.size, len(buf)))]), nil
		}
		return c.appendString(dst, raw), nil
	case opCompressed:
		plain, err := r.decompress(nil, raw)
		if err != nil {
			return dst, err
		}
		return c.appendString(dst, plain), nil
	case opJSON:
		out, ok := packed.AppendJSONLiteral(dst, raw)
		if !ok {
			return dst, formatErrorf("malformed JSON value of %d bytes", len(raw))
		}
		return out, nil
	}
	at := len(dst)
	out, err := r.AppendText(append(dst, '\''), i)
	if err != nil {
		return dst[:at], err
	}
	return append(out, '\''), nil
}

func (c *Column) appendString(dst, s []byte) []byte {
	if c.Charset == binaryCharset {
		return value.AppendBinary(dst, s)
	}
	return packed.AppendQuoted(dst, s, c.Charset)
}
