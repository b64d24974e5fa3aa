package debezium

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/ianaindex"
	"golang.org/x/text/encoding/unicode/utf32"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
)

// value converts the text of a value, or nil for NULL. A []byte in the result becomes base64.
func (e *Encoder) value(c *changev1.Column, raw []byte) (any, error) {
	if raw == nil {
		return nil, nil
	}
	switch kind, text := c.GetType(), string(raw); kind {
	case "integer":
		if n, ok := new(big.Int).SetString(text, 10); ok {
			return json.Number(n.String()), nil
		}
	case "float", "double":
		if f, err := strconv.ParseFloat(text, 64); err == nil && !math.IsInf(f, 0) && !math.IsNaN(f) {
			return f, nil
		}
	case "decimal":
		return e.decimal(text)
	case "date", "datetime", "timestamp":
		return instant(kind, text, c.GetNullable()), nil
	case "time":
		withUnits := strings.Replace(strings.Replace(text, ":", "h", 1), ":", "m", 1) + "s"
		if d, err := time.ParseDuration(withUnits); err == nil {
			return d.Microseconds(), nil
		}
	case "bit(1)":
		return len(raw) > 0 && raw[0] != 0, nil
	case "geometry":
		if len(raw) > 4 {
			return geometry(raw), nil
		}
	case "vector":
		numbers := make([]float32, len(raw)/4)
		_, err := binary.Decode(raw, binary.LittleEndian, numbers)
		return numbers, err
	case "text", "json":
		return decodeText(c.GetCharset(), raw)
	default:
		if strings.HasPrefix(kind, "bit(") { // io.debezium.data.Bits is little-endian
			raw = slices.Clone(raw)
			slices.Reverse(raw)
		}
		return raw, nil
	}
	return nil, fmt.Errorf("%.40q is not a valid %s", raw, c.GetType())
}

// decimal returns Kafka Connect's Decimal: the number without its point, in big-endian two's
// complement. Its scale is that of the column.
func (e *Encoder) decimal(text string) (any, error) {
	whole, fraction, _ := strings.Cut(text, ".")
	n, ok := new(big.Int).SetString(whole+fraction, 10)
	if !ok {
		return nil, fmt.Errorf("%.40q is not a valid decimal", text)
	}
	if e.DecimalStrings {
		if text = strings.TrimLeft(text, "0"); text == "" || text[0] == '.' { // ZEROFILL
			text = "0" + text
		}
		return text, nil
	}
	size := n.BitLen()/8 + 1
	if n.Sign() < 0 {
		size = new(big.Int).Not(n).BitLen()/8 + 1
		n.Add(n, new(big.Int).Lsh(big.NewInt(1), uint(8*size)))
	}
	return n.FillBytes(make([]byte, size)), nil
}

// instant converts a DATE to days since 1970, a DATETIME to milliseconds or, with more than three
// fractional digits, to microseconds, and a TIMESTAMP to ISO 8601. A date that does not exist, such
// as 0000-00-00, becomes NULL if the column allows that, and 1970-01-01 otherwise.
func instant(kind, text string, nullable bool) any {
	_, fraction, _ := strings.Cut(text, ".")
	layout := time.DateTime
	if kind == "date" {
		layout = time.DateOnly
	}
	t, err := time.Parse(layout, text)
	if err != nil {
		t = time.Unix(0, 0).UTC()
		if nullable {
			return nil
		}
	}
	switch {
	case kind == "date":
		return t.Unix() / (24 * 60 * 60)
	case kind == "timestamp" && fraction != "":
		return t.Format("2006-01-02T15:04:05." + strings.Repeat("0", len(fraction)) + "Z")
	case kind == "timestamp":
		return t.Format(time.RFC3339)
	case len(fraction) > 3:
		return t.UnixMicro()
	}
	return t.UnixMilli()
}

// geometry splits the server's format, which is a little-endian SRID followed by WKB.
func geometry(raw []byte) map[string]any {
	out := map[string]any{"wkb": raw[4:], "srid": nil}
	if srid := binary.LittleEndian.Uint32(raw); srid != 0 {
		out["srid"] = srid
	}
	const littleEndianPoint = "\x01\x01\x00\x00\x00"
	if len(raw) == 25 && string(raw[4:9]) == littleEndianPoint {
		out["x"] = math.Float64frombits(binary.LittleEndian.Uint64(raw[9:]))
		out["y"] = math.Float64frombits(binary.LittleEndian.Uint64(raw[17:]))
	}
	return out
}

// encodingNames has the standard names of the character sets that the servers name differently.
var encodingNames = map[string]string{
	"ucs2": "utf-16be", "utf16": "utf-16be", "utf16le": "utf-16le", "latin7": "iso-8859-13", "koi8r": "koi8-r",
	"koi8u": "koi8-u", "tis620": "tis-620", "cp932": "shift_jis", "ujis": "euc-jp", "eucjpms": "euc-jp",
	"euckr": "euc-kr", "macroman": "macintosh",
}

func decodeText(charset string, raw []byte) (any, error) {
	switch charset {
	case "binary":
		return raw, nil
	case "", "ascii", "utf8", "utf8mb3", "utf8mb4":
		if !utf8.Valid(raw) {
			return strings.ToValidUTF8(string(raw), "\uFFFD"), nil
		}
		return string(raw), nil
	case "latin1":
		charset = "windows-1252"
	}
	if name, ok := encodingNames[charset]; ok {
		charset = name
	}
	encoding, err := htmlindex.Get(charset)
	if charset == "utf32" {
		encoding = utf32.UTF32(utf32.BigEndian, utf32.IgnoreBOM)
	} else if err != nil {
		encoding, _ = ianaindex.IANA.Encoding(charset)
	}
	if encoding == nil {
		return nil, fmt.Errorf("character set %s cannot be converted to UTF-8; use --format json", charset)
	}
	text, err := encoding.NewDecoder().Bytes(raw)
	return string(text), err
}
