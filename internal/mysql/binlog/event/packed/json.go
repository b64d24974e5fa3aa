package packed

import (
	"encoding/base64"
	"math"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// MySQL's binary JSON consists of a type byte and a value. Objects and arrays start with their
// member count and size in bytes. Objects then list the offset and length of each key. Each member
// has an entry with its type and either its offset or a small inlined value. The keys and values
// follow. Offsets are relative to the start of the container. Counts, sizes and offsets take 2
// bytes in the small format and 4 in the large one. See MySQL's sql/json_binary.h.

// Types of JSON values.
const (
	jsonSmallObject = 0
	jsonLargeObject = 1
	jsonSmallArray  = 2
	jsonLargeArray  = 3
	jsonLiteral     = 4
	jsonInt16       = 5
	jsonUint16      = 6
	jsonInt32       = 7
	jsonUint32      = 8
	jsonInt64       = 9
	jsonUint64      = 10
	jsonDouble      = 11
	jsonString      = 12
	jsonOpaque      = 15
)

// Column type codes used by opaque values.
const (
	codeTimestamp  = 7
	codeDate       = 10
	codeTime       = 11
	codeDateTime   = 12
	codeBit        = 16
	codeDecimal    = 246
	codeTinyBlob   = 249
	codeMediumBlob = 250
	codeLongBlob   = 251
	codeBlob       = 252
)

// notFixed is the scale that requests as many decimals as the value needs.
const notFixed = 31

// maxDepth limits nesting. MySQL itself allows only 100 levels.
const maxDepth = 128

// jsonWriter writes a value as JSON or as SQL.
type jsonWriter struct {
	dst []byte
	// budget is the number of bytes that may still be visited. Valid input visits each byte once,
	// but corrupt offsets could reference the same bytes repeatedly.
	budget int
	depth  int
	bad    bool
	// typed is true if some value would lose its type in JSON text: a date, decimal, binary string,
	// small unsigned integer or large signed one.
	typed bool
}

// AppendJSON appends binary JSON as the text that the server prints. ok is false if the value is
// corrupt.
func AppendJSON(dst, raw []byte) (out []byte, ok bool) {
	w := writeJSON(dst, raw)
	if w.bad {
		return dst, false
	}
	return w.dst, true
}

func writeJSON(dst, raw []byte) *jsonWriter {
	w := &jsonWriter{dst: dst, budget: len(raw)}
	if len(raw) == 0 {
		w.dst = append(dst, "null"...) // left by ALTER TABLE in a NOT NULL column
		return w
	}
	w.value(raw[0], raw[1:])
	return w
}

// AppendJSONLiteral appends binary JSON as a string literal if that preserves all types. Otherwise
// it appends two executable comments: a type-preserving expression for MySQL and the text for
// MariaDB. ok is false if the value is corrupt.
func AppendJSONLiteral(dst, raw []byte) (out []byte, ok bool) {
	text := writeJSON(nil, raw)
	if text.bad {
		return dst, false
	}
	if !text.typed {
		return AppendQuoted(dst, text.dst, "utf8mb4"), true
	}
	w := jsonSQL{jsonWriter{dst: append(dst, "/*!50700 JSON_EXTRACT(JSON_ARRAY("...), budget: len(raw)}}
	w.value(raw[0], raw[1:])
	if w.bad {
		return dst, false
	}
	out = append(w.dst, "),'$[0]')*//*M! "...)
	return append(appendInComment(out, text.dst, "utf8mb4"), "*/"...), true
}

// member is an object member or array element.
type member struct {
	key  []byte
	kind byte
	data []byte
}

// walk calls visit for each member of an object or array.
func (w *jsonWriter) walk(kind byte, p []byte, visit func(i int, m member)) {
	offsetSize := 2
	if kind == jsonLargeObject || kind == jsonLargeArray {
		offsetSize = 4
	}
	keySize := 0 // size of a key entry (offset and length)
	if kind == jsonSmallObject || kind == jsonLargeObject {
		keySize = offsetSize + 2
	}
	w.depth++
	if len(p) < 2*offsetSize || w.depth > maxDepth {
		w.bad = true
		return
	}
	n, size := int(LittleEndian(p[:offsetSize])), int(LittleEndian(p[offsetSize:2*offsetSize]))
	if size > len(p) || 2*offsetSize+n*(keySize+1+offsetSize) > size {
		w.bad = true
		return
	}
	p = p[:size]
	keys := p[2*offsetSize:]
	values := keys[n*keySize:]
	for i := 0; i < n && !w.bad; i++ {
		m := member{}
		if keySize > 0 {
			at := LittleEndian(keys[i*keySize:][:offsetSize])
			m.key = w.slice(p, at, at+LittleEndian(keys[i*keySize+offsetSize:][:2]))
		}
		entry := values[i*(1+offsetSize):][:1+offsetSize]
		if m.kind = entry[0]; inline(m.kind, offsetSize) {
			m.data = entry[1:]
		} else {
			m.data = w.slice(p, LittleEndian(entry[1:]), uint64(size))
		}
		w.spend(len(entry))
		if !w.bad {
			visit(i, m)
		}
	}
	w.depth--
}

// slice returns p[from:to], or sets w.bad if the range is invalid.
func (w *jsonWriter) slice(p []byte, from, to uint64) []byte {
	if from > to || to > uint64(len(p)) {
		w.bad = true
		return nil
	}
	return p[from:to]
}

func (w *jsonWriter) spend(n int) {
	w.budget -= n
	if w.budget < 0 {
		w.bad = true
	}
}

// inline reports whether a value of this type is stored directly in its offset field.
func inline(kind byte, offsetSize int) bool {
	switch kind {
	case jsonLiteral, jsonInt16, jsonUint16:
		return true
	case jsonInt32, jsonUint32:
		return offsetSize == 4
	}
	return false
}

// value appends a value as the server prints it.
func (w *jsonWriter) value(kind byte, p []byte) {
	switch kind {
	case jsonSmallObject, jsonLargeObject:
		w.dst = append(w.dst, '{')
		w.walk(kind, p, func(i int, m member) {
			w.separate(i)
			w.spend(len(m.key))
			w.dst = append(appendJSONString(w.dst, m.key), ": "...)
			w.value(m.kind, m.data)
		})
		w.dst = append(w.dst, '}')
	case jsonSmallArray, jsonLargeArray:
		w.dst = append(w.dst, '[')
		w.walk(kind, p, func(i int, m member) {
			w.separate(i)
			w.value(m.kind, m.data)
		})
		w.dst = append(w.dst, ']')
	case jsonString:
		w.dst = appendJSONString(w.dst, w.text(p))
	case jsonOpaque:
		w.typed = true
		o := w.opaque(p)
		if !w.bad {
			w.dst = o.appendText(w.dst)
		}
	default:
		w.scalar(kind, p)
	}
}

func (w *jsonWriter) separate(i int) {
	if i > 0 {
		w.dst = append(w.dst, ", "...)
	}
}

// scalar appends a literal or a number.
func (w *jsonWriter) scalar(kind byte, p []byte) {
	sizes := map[byte]int{
		jsonLiteral: 1, jsonInt16: 2, jsonUint16: 2, jsonInt32: 4, jsonUint32: 4, jsonInt64: 8, jsonUint64: 8,
		jsonDouble: 8,
	}
	size, known := sizes[kind]
	if !known || len(p) < size {
		w.bad = true
		return
	}
	p = p[:size]
	switch kind {
	case jsonLiteral:
		if p[0] > 2 {
			w.bad = true
			return
		}
		w.dst = append(w.dst, [...]string{"null", "true", "false"}[p[0]]...)
	case jsonInt16, jsonInt32, jsonInt64:
		shift := 64 - 8*size
		n := int64(LittleEndian(p)<<shift) >> shift
		w.typed = w.typed || n > math.MaxUint32 // as text it would be parsed as unsigned
		w.dst = strconv.AppendInt(w.dst, n, 10)
	case jsonUint16, jsonUint32, jsonUint64:
		n := LittleEndian(p)
		w.typed = w.typed || n <= math.MaxInt64 // as text it would be parsed as signed
		w.dst = strconv.AppendUint(w.dst, n, 10)
	case jsonDouble:
		w.dst = appendJSONDouble(w.dst, math.Float64frombits(LittleEndian(p)))
	}
}

// appendJSONDouble appends a double so that it does not look like an integer.
func appendJSONDouble(dst []byte, v float64) []byte {
	at := len(dst)
	dst = value.AppendDouble(dst, v, notFixed)
	for _, c := range dst[at:] {
		if c == '.' || c == 'e' {
			return dst
		}
	}
	return append(dst, ".0"...)
}

// text reads a string with a varint length prefix: seven bits per byte, least significant first,
// with the top bit as continuation flag.
func (w *jsonWriter) text(p []byte) []byte {
	n := uint64(0)
	for i := range min(len(p), 5) {
		n |= uint64(p[i]&0x7f) << (7 * i)
		if p[i]&0x80 == 0 {
			s := w.slice(p, uint64(i+1), uint64(i+1)+n)
			w.spend(len(s))
			return s
		}
	}
	w.bad = true
	return nil
}

// opaque is a value of a non-JSON type, stored as a column type code and raw bytes.
type opaque struct {
	code byte
	data []byte
}

func (w *jsonWriter) opaque(p []byte) opaque {
	if len(p) == 0 {
		w.bad = true
		return opaque{}
	}
	o := opaque{p[0], w.text(p[1:])}
	switch o.code {
	case codeDecimal:
		if len(o.data) < 2 {
			w.bad = true
			break
		}
		precision, scale := int(o.data[0]), int(o.data[1])
		validType := 0 < precision && precision <= MaxDecimal && scale <= precision
		if !validType || len(o.data) != 2+DecimalSize(precision-scale)+DecimalSize(scale) {
			w.bad = true
		}
	case codeDate, codeTime, codeDateTime, codeTimestamp:
		w.bad = w.bad || len(o.data) != 8
	case codeBit:
		w.bad = w.bad || len(o.data) < 1 || len(o.data) > 8
	}
	return o
}

func (o *opaque) appendDecimal(dst []byte) []byte {
	return AppendDecimal(dst, o.data[2:], int(o.data[0]), int(o.data[1]))
}

// appendTime appends a packed date or time, which has the microseconds in its low 24 bits.
func (o *opaque) appendTime(dst []byte) []byte {
	const fractionBits = 24
	var m temporal
	n := int64(LittleEndian(o.data))
	if n < 0 {
		m.negative, n = true, -n
	}
	m.micros = int(n & (1<<fractionBits - 1))
	n >>= fractionBits
	if o.code == codeTime {
		m.setClock(uint64(n) & (1<<22 - 1))
		return m.appendClock(dst, maxFractionDigits)
	}
	m.setDay(uint64(n) >> 17 & (1<<22 - 1))
	m.setClock(uint64(n) & (1<<17 - 1))
	if o.code == codeDate {
		return m.appendDate(dst)
	}
	return m.appendDateTime(dst, maxFractionDigits)
}

func (o *opaque) appendText(dst []byte) []byte {
	switch o.code {
	case codeDecimal:
		return o.appendDecimal(dst)
	case codeDate, codeTime, codeDateTime, codeTimestamp:
		return append(o.appendTime(append(dst, '"')), '"')
	}
	const line = 57 // bytes per line of 76 base64 characters
	dst = append(strconv.AppendUint(append(dst, `"base64:type`...), uint64(o.code), 10), ':')
	for rest := o.data; len(rest) > 0; {
		n := min(line, len(rest))
		dst = base64.StdEncoding.AppendEncode(dst, rest[:n])
		if rest = rest[n:]; len(rest) > 0 {
			dst = append(dst, `\n`...)
		}
	}
	return append(dst, '"')
}

// appendJSONString appends a string in quotes with the escapes that the server uses.
func appendJSONString(dst, s []byte) []byte {
	const hexDigits = "0123456789abcdef"
	dst = append(dst, '"')
	for _, c := range s {
		switch {
		case c == '"' || c == '\\':
			dst = append(dst, '\\', c)
		case c >= ' ':
			dst = append(dst, c)
		case c == '\b':
			dst = append(dst, '\\', 'b')
		case c == '\t':
			dst = append(dst, '\\', 't')
		case c == '\n':
			dst = append(dst, '\\', 'n')
		case c == '\f':
			dst = append(dst, '\\', 'f')
		case c == '\r':
			dst = append(dst, '\\', 'r')
		default:
			dst = append(dst, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&15])
		}
	}
	return append(dst, '"')
}

// jsonSQL writes a value as an expression that keeps the types of its members.
type jsonSQL struct{ jsonWriter }

func (w *jsonSQL) value(kind byte, p []byte) {
	switch kind {
	case jsonSmallObject, jsonLargeObject:
		w.dst = append(w.dst, "JSON_OBJECT("...)
		w.walk(kind, p, func(i int, m member) {
			w.separate(i)
			w.spend(len(m.key))
			w.dst = append(appendInComment(w.dst, m.key, "utf8mb4"), ", "...)
			w.value(m.kind, m.data)
		})
		w.dst = append(w.dst, ')')
	case jsonSmallArray, jsonLargeArray:
		w.dst = append(w.dst, "JSON_ARRAY("...)
		w.walk(kind, p, func(i int, m member) {
			w.separate(i)
			w.value(m.kind, m.data)
		})
		w.dst = append(w.dst, ')')
	case jsonString:
		w.dst = appendInComment(w.dst, w.text(p), "utf8mb4")
	case jsonUint16, jsonUint32, jsonUint64:
		w.dst = append(w.dst, "CAST("...)
		w.scalar(kind, p)
		w.dst = append(w.dst, " AS UNSIGNED)"...)
	case jsonDouble:
		if len(p) < 8 {
			w.bad = true
			return
		}
		w.dst = strconv.AppendFloat(w.dst, math.Float64frombits(LittleEndian(p[:8])), 'e', -1, 64)
	case jsonOpaque:
		o := w.opaque(p)
		if !w.bad {
			w.dst = o.appendSQL(w.dst)
		}
	default:
		w.scalar(kind, p)
	}
}

func (o *opaque) appendSQL(dst []byte) []byte {
	switch o.code {
	case codeDecimal:
		dst = o.appendDecimal(dst)
		if o.data[1] == 0 {
			dst = append(dst, '.') // the decimal point makes it a DECIMAL literal
		}
		return dst
	case codeDate:
		return append(o.appendTime(append(dst, "CAST('"...)), "' AS DATE)"...)
	case codeTime:
		return append(o.appendTime(append(dst, "CAST('"...)), "' AS TIME(6))"...)
	case codeDateTime, codeTimestamp:
		return append(o.appendTime(append(dst, "CAST('"...)), "' AS DATETIME(6))"...)
	}
	// A binary literal has type VARBINARY. Other types must come from a column, and JSON_TABLE is
	// the only way to get a typed column without a table.
	const column = "(SELECT c FROM JSON_TABLE('["
	switch o.code {
	case codeBit:
		dst = strconv.AppendUint(append(dst, column...), BigEndian(o.data), 10)
		dst = strconv.AppendInt(append(dst, "]','$[*]' COLUMNS(c BIT("...), int64(8*len(o.data)), 10)
		return append(dst, ") PATH '$')) t)"...)
	case codeTinyBlob, codeMediumBlob, codeLongBlob, codeBlob:
		dst = append(append(dst, column...), "]','$[*]' COLUMNS(c BLOB PATH '$')) t UNION ALL SELECT "...)
		return append(value.AppendBytes(dst, o.data), ')')
	}
	return value.AppendBytes(dst, o.data)
}
