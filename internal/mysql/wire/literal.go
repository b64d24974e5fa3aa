package wire

import (
	"encoding/binary"
	"math"
	"strconv"
	"unicode/utf8"
)

// AppendSQL appends the parameter as an SQL literal. Set noBackslash if the session's sql_mode
// includes NO_BACKSLASH_ESCAPES. Blob values and invalid UTF-8 get the _binary introducer.
//
// The session's character_set_client must be utf8mb4, utf8mb3, latin1, ascii or binary. Quoting is
// unsafe if a multibyte character can contain a backslash or quote byte (gbk, sjis, big5, cp932,
// gb18030). Use AppendHex for those character sets.
func (p *Param) AppendSQL(dst []byte, noBackslash bool) ([]byte, error) {
	if p.Null || p.Type == TypeNull {
		return append(dst, "NULL"...), nil
	}
	if n := valueSize(p.Type); n > 0 {
		if len(p.Raw) != n {
			return dst, malformed("parameter")
		}
		return p.appendNumber(dst), nil
	}
	if isTemporal(p.Type) {
		dst = append(dst, '\'')
		dst, err := p.AppendText(dst)
		return append(dst, '\''), err
	}
	switch p.Type {
	case TypeDecimal, TypeNewDecimal:
		if isNumber(p.Raw) {
			return append(dst, p.Raw...), nil
		}
	case TypeTinyBlob, TypeMediumBlob, TypeLongBlob, TypeBlob, TypeGeometry, TypeBit, TypeVector:
		return AppendQuoted(append(dst, "_binary"...), p.Raw, noBackslash), nil
	}
	if !utf8.Valid(p.Raw) {
		dst = append(dst, "_binary"...)
	}
	return AppendQuoted(dst, p.Raw, noBackslash), nil
}

// AppendHex appends a string parameter as a hexadecimal literal with an introducer such as "_gbk".
// For other types it behaves like AppendSQL.
func (p *Param) AppendHex(dst []byte, introducer string) ([]byte, error) {
	if p.Null || valueSize(p.Type) != 0 || isTemporal(p.Type) {
		return p.AppendSQL(dst, true)
	}
	const hexDigits = "0123456789abcdef"
	dst = append(append(dst, introducer...), " x'"...)
	for _, b := range p.Raw {
		dst = append(dst, hexDigits[b>>4], hexDigits[b&15])
	}
	return append(dst, '\''), nil
}

// IsBytes reports whether Raw contains string bytes rather than a binary-encoded number or time.
func (p *Param) IsBytes() bool { return !p.Null && valueSize(p.Type) == 0 && !isTemporal(p.Type) }

// AppendText appends the value in text protocol format. It appends nothing for NULL.
func (p *Param) AppendText(dst []byte) ([]byte, error) {
	if p.Null || p.Type == TypeNull {
		return dst, nil
	}
	n := valueSize(p.Type)
	if n == 0 && !isTemporal(p.Type) {
		return append(dst, p.Raw...), nil
	}
	if n > 0 && len(p.Raw) != n {
		return dst, malformed("parameter")
	}
	c := Column{Type: p.Type, Decimals: notFixed}
	if p.Unsigned {
		c.Flags = FlagUnsigned
	}
	out, ok := appendValueText(dst, &c, p.Raw)
	if !ok {
		return dst, malformed("parameter")
	}
	return out, nil
}

// Int returns the value of an integer parameter. Convert it to int64 unless p.Unsigned is set. ok
// is false if the parameter is not an integer.
func (p *Param) Int() (v uint64, ok bool) {
	switch p.Type {
	case TypeTiny, TypeShort, TypeYear, TypeLong, TypeInt24, TypeLongLong:
		if p.Null || len(p.Raw) != valueSize(p.Type) {
			return 0, false
		}
		if p.Unsigned {
			return uintOf(p.Raw), true
		}
		return uint64(intOf(p.Raw)), true
	}
	return 0, false
}

// Float returns a floating-point parameter's value.
func (p *Param) Float() (v float64, ok bool) {
	switch {
	case p.Null:
	case p.Type == TypeFloat && len(p.Raw) == 4:
		return float64(math.Float32frombits(binary.LittleEndian.Uint32(p.Raw))), true
	case p.Type == TypeDouble && len(p.Raw) == 8:
		return math.Float64frombits(binary.LittleEndian.Uint64(p.Raw)), true
	}
	return 0, false
}

// maxExactFloat is the largest magnitude at which an integral double is formatted as an exact
// integer.
const maxExactFloat = 1 << 53

func (p *Param) appendNumber(dst []byte) []byte {
	if v, ok := p.Int(); ok {
		if p.Unsigned {
			return strconv.AppendUint(dst, v, 10)
		}
		return strconv.AppendInt(dst, int64(v), 10)
	}
	v, _ := p.Float()
	switch {
	case math.IsNaN(v) || math.IsInf(v, 0):
		return append(dst, "NULL"...) // matches the server's behavior
	case v == math.Trunc(v) && math.Abs(v) <= maxExactFloat:
		// Clients whose only numeric type is double send integers this way, even where the grammar
		// requires an integer, as in LIMIT.
		return strconv.AppendInt(dst, int64(v), 10)
	case p.Type == TypeFloat:
		return strconv.AppendFloat(dst, v, 'e', -1, 32)
	}
	return strconv.AppendFloat(dst, v, 'e', -1, 64) // the exponent makes it a double, not a decimal
}

// isNumber reports whether v is a valid SQL decimal literal.
func isNumber(v []byte) bool {
	i, digits, points := 0, 0, 0
	if len(v) > 0 && (v[0] == '-' || v[0] == '+') {
		i++
	}
	for ; i < len(v); i++ {
		switch {
		case v[i] >= '0' && v[i] <= '9':
			digits++
		case v[i] == '.' && points == 0:
			points++
		default:
			return false
		}
	}
	return digits > 0
}

// AppendQuoted appends s as a string literal in single quotes. With noBackslash
// only quotes are doubled; see AppendSQL for the character sets that this is safe in.
func AppendQuoted(dst, s []byte, noBackslash bool) []byte {
	dst = append(dst, '\'')
	for _, b := range s {
		switch {
		case b == '\'':
			dst = append(dst, '\'', '\'')
		case noBackslash:
			dst = append(dst, b)
		case b == '\\':
			dst = append(dst, '\\', '\\')
		case b == 0:
			dst = append(dst, '\\', '0')
		default:
			dst = append(dst, b)
		}
	}
	return append(dst, '\'')
}

// Param constructors for callers that bind their own values.

// IntParam binds a signed integer.
func IntParam(v int64) Param {
	return Param{Type: TypeLongLong, Raw: binary.LittleEndian.AppendUint64(nil, uint64(v))}
}

// UintParam binds an unsigned integer.
func UintParam(v uint64) Param {
	return Param{Type: TypeLongLong, Unsigned: true, Raw: binary.LittleEndian.AppendUint64(nil, v)}
}

// FloatParam binds a double.
func FloatParam(v float64) Param {
	return Param{Type: TypeDouble, Raw: binary.LittleEndian.AppendUint64(nil, math.Float64bits(v))}
}

// TextParam binds a string in the connection's character set.
func TextParam(s string) Param { return Param{Type: TypeVarString, Raw: []byte(s)} }

// BlobParam binds b as a blob without copying it.
func BlobParam(b []byte) Param { return Param{Type: TypeBlob, Raw: b} }

// NullParam binds NULL.
func NullParam() Param { return Param{Type: TypeNull, Null: true} }
