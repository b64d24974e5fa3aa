package shardkey

import (
	"bytes"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

func isASCII(text []byte) bool {
	return !slices.ContainsFunc(text, func(b byte) bool { return b >= utf8.RuneSelf })
}

func isUTF8(charset string) bool {
	switch charset {
	case "", "utf8mb4", "utf8mb3", "utf8":
		return true
	}
	return false
}

// singleByte returns the table of a character set that has one byte per character, or nil.
func singleByte(charset string) *charmap.Charmap {
	switch charset {
	case "latin1":
		// MySQL's latin1 is not ISO 8859-1.
		return charmap.Windows1252
	case "latin2":
		return charmap.ISO8859_2
	case "latin5":
		return charmap.ISO8859_9
	case "latin7":
		return charmap.ISO8859_13
	case "cp1250":
		return charmap.Windows1250
	case "cp1251":
		return charmap.Windows1251
	case "cp1257":
		return charmap.Windows1257
	case "cp850":
		return charmap.CodePage850
	case "cp852":
		return charmap.CodePage852
	case "koi8r":
		return charmap.KOI8R
	}
	return nil
}

// latin1Extras are the characters for the bytes that MySQL's latin1 defines and Windows-1252 does
// not.
const latin1Extras = "\u0081\u008d\u008f\u0090\u009d"

// encodes reports whether a character set has r. It assumes so for those without a table here.
func encodes(charset string, r rune) bool {
	switch charset {
	case "ascii":
		return r < utf8.RuneSelf
	case "utf8mb3", "utf8", "ucs2":
		// These end with the Basic Multilingual Plane.
		return r <= 0xffff
	}
	if table := singleByte(charset); table != nil {
		_, ok := table.EncodeRune(r)
		return ok || charset == "latin1" && strings.ContainsRune(latin1Extras, r)
	}
	return true
}

// KnowsCharset reports whether Key.Writer knows which characters a column's character set lacks. If
// not, it must get text that a server has stored, because the server replaces those characters.
func KnowsCharset(charset string) bool {
	return isUTF8(charset) || singleByte(charset) != nil ||
		slices.Contains([]string{"ascii", "ucs2", "utf16", "utf16le", "utf32", "gb18030"}, charset)
}

// charsetOf returns the character set in which a text column interprets v.
func (c *column) charsetOf(v vindex.Value) string {
	if v.UTF8 {
		return "utf8mb4"
	}
	if v.Kind == vindex.Binary || c.session.Charset == "binary" {
		return c.Charset
	}
	return c.session.Charset
}

// DecodeSingleByte converts text from a character set with one byte per character to UTF-8. ok is
// false for other character sets, and for a byte that is no character.
func DecodeSingleByte(text []byte, charset string) (out []byte, ok bool) {
	if singleByte(charset) == nil {
		return nil, false
	}
	return toUTF8(text, charset)
}

// toUTF8 decodes text. ok is false if it is invalid or the character set has no table here.
func toUTF8(text []byte, charset string) (out []byte, ok bool) {
	table := singleByte(charset)
	switch {
	case isUTF8(charset):
		return text, utf8.Valid(text) &&
			(charset == "" || !bytes.ContainsFunc(text, func(r rune) bool { return !encodes(charset, r) }))
	case table == nil || isASCII(text):
		// ASCII needs no table, except in the character sets that encode it differently.
		return text, isASCII(text) && !slices.Contains([]string{"ucs2", "utf16", "utf16le", "utf32", "swe7"}, charset)
	}
	for _, b := range text {
		r := table.DecodeByte(b)
		// See latin1Extras.
		if r == utf8.RuneError {
			r = rune(b)
			if charset != "latin1" {
				return nil, false
			}
		}
		out = utf8.AppendRune(out, r)
	}
	return out, true
}

func (c *column) toString(v vindex.Value, u use, buf []byte) (_ vindex.Value, ok bool) {
	switch {
	case isHexOrBits(v):
		raw, err := v.Bytes()
		v = vindex.Value{Kind: vindex.Binary, Raw: raw}
		if err != nil {
			return v, false
		}
	case !isString(v):
		if v, ok = c.numberAsString(v, u, buf); !ok {
			return v, false
		}
	}
	if c.Kind == value.KindBytes {
		// The session names two character sets if the server transcodes literals between them.
		transcodes := strings.Contains(c.session.Charset, " ")
		if v.Kind == vindex.Text && transcodes && !isASCII(v.Raw) {
			return v, false
		}
		v.Kind = vindex.Binary
	}
	if u == comparison { // a comparison neither truncates nor pads
		return v, true
	}
	switch c.Base {
	case "binary", "varbinary":
		v.Raw = v.Raw[:min(len(v.Raw), c.Length)]
		if padding := c.Length - len(v.Raw); c.Base == "binary" && padding > 0 {
			v.Raw = append(append(buf, v.Raw...), make([]byte, padding)...)
		}
	case "char", "varchar":
		v.Raw, ok = truncate(v.Raw, c.charsetOf(v), c.Length)
		if c.Base == "char" {
			v.Raw = bytes.TrimRight(v.Raw, " ")
		}
		return v, ok
	// The truncation of these types is not predicted.
	case "tinytext", "tinyblob":
		return v, len(v.Raw) <= math.MaxUint8
	case "text", "blob":
		return v, len(v.Raw) <= math.MaxUint16
	}
	return v, true
}

// truncate keeps the first n characters of text.
func truncate(text []byte, charset string, n int) (_ []byte, ok bool) {
	switch {
	case len(text) <= n:
		return text, true
	case !isUTF8(charset):
		// In an unknown multi-byte character set, a byte need not be a character.
		return text[:n], singleByte(charset) != nil || isASCII(text)
	}
	end := 0
	for range n {
		_, size := utf8.DecodeRune(text[end:])
		end += size
	}
	return text[:end], true
}

// numberAsString converts a number for a string column.
func (c *column) numberAsString(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	n, _, ok := c.numberOf(v)
	if !ok {
		return v, false
	}
	if u == comparison {
		// 2 equals '2', '02' and '2x'. A vindex on numbers maps the first two alike and rejects the
		// third.
		oneKey := c.input == vindex.InputNumber && n.fits(0) && n.width() <= doubleDigits
		return vindex.Value{Kind: vindex.Text, Raw: n.format(buf, 0)}, oneKey
	}
	text := n.format(buf, len(n.fraction))
	if v.Kind == vindex.Float { // the server may round it or use an exponent
		ok = len(text) <= min(c.Length, doubleDigits) && !bytes.Contains(text, []byte(".000"))
	}
	// A server may keep the sign of -0.0, which format drops.
	lostSign := n.negative && text[0] != '-' && v.Kind != vindex.Int
	return vindex.Value{Kind: vindex.Text, Raw: text}, ok && !lostSign
}

// normalizeString returns the canonical key for a converted string.
func (c *column) normalizeString(v vindex.Value, u use) (vindex.Value, bool) {
	text := v.Raw
	ok := true
	if u != storedRow { // stored rows are read in UTF-8
		text, ok = toUTF8(text, c.charsetOf(v))
		// A server stores a question mark for each character that the column's character set lacks.
		mayLack := c.Charset != "utf8mb4" && !isASCII(text)
		if mayLack && bytes.ContainsFunc(text, func(r rune) bool { return !encodes(c.Charset, r) }) {
			text = bytes.Map(func(r rune) rune {
				if encodes(c.Charset, r) {
					return r
				}
				return '?'
			}, text)
		}
	}
	if trimmed := bytes.TrimRight(text, " "); c.trims && len(trimmed) < len(text) {
		text = trimmed
		// Vitess hashes the spaces too, so a read also looks for the rows that it placed.
		if u == comparison && c.input == vindex.InputBytes {
			ok = false
		}
	}
	return vindex.Value{Kind: vindex.Text, Raw: text}, ok
}

// toMembers converts names or a number to the declared spelling of an ENUM or SET value.
func (c *column) toMembers(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	var n uint64 // 1-based position in an ENUM, or bit mask of a SET
	switch {
	case v.Kind == vindex.Int || v.Kind == vindex.Uint:
		var err error
		if n, err = strconv.ParseUint(string(v.Raw), 10, 64); err != nil {
			return v, false
		}
	case !isString(v) || !isUTF8(c.charsetOf(v)) && !isASCII(v.Raw): // the members are in UTF-8
		return v, false
	case c.Kind == value.KindEnum:
		at := c.member(bytes.TrimRight(v.Raw, " "))
		if at < 0 {
			// An assigned string that names no member is a position, if it is a short number.
			digits, rest := cutDigits(v.Raw)
			if u != assignment || len(rest) > 0 || len(digits) >= 6 {
				return v, false
			}
			at = atoi(digits) - 1
		}
		n = uint64(at + 1)
	case len(v.Raw) > 0:
		for name := range bytes.SplitSeq(v.Raw, []byte(",")) {
			at := c.member(name)
			if at < 0 {
				return v, false
			}
			n |= 1 << at
		}
	}
	// A SET prints each member once, in the order of the definition.
	for i, name := range c.Values {
		if exact.HasMember(c.Type, n, i) {
			if len(buf) > 0 {
				buf = append(buf, ',')
			}
			buf = append(buf, name...)
		}
	}
	return vindex.Value{Kind: vindex.Text, UTF8: !isASCII(buf), Raw: buf}, true
}

// member returns the position of an ENUM or SET member, or -1 if only the collation could tell.
func (c *column) member(name []byte) int {
	folds := strings.HasSuffix(c.Collation, "_ci") && isASCII(name)
	return slices.IndexFunc(c.Values, func(m string) bool {
		return m == string(name) || folds && strings.EqualFold(m, string(name))
	})
}

// toAddress handles the text forms of MariaDB's UUID, INET4 and INET6 types.
func (c *column) toAddress(v vindex.Value, buf []byte) (vindex.Value, bool) {
	// A server reads a binary string as the packed form.
	if v.Kind != vindex.Text || c.session.Charset == "binary" {
		return v, false
	}
	if c.Base == "uuid" {
		return toUUID(v, buf)
	}
	addr, err := netip.ParseAddr(string(v.Raw))
	v.Raw = addr.AppendTo(buf)
	switch {
	case err != nil:
		return v, false
	case c.Base == "inet4":
		return v, addr.Is4()
	case c.Base != "inet6" || !addr.Is6():
		return v, false
	}
	// Unlike netip, the server abbreviates a single group of zeros, and prints ::102:304 as
	// ::1.2.3.4.
	loneZero := slices.Contains(strings.Split(string(v.Raw), ":"), "0") && !bytes.Contains(v.Raw, []byte("::"))
	ipv4Suffix := bytes.HasPrefix(v.Raw, []byte("::")) && bytes.Count(v.Raw, []byte(":")) == 3 && !addr.Is4In6()
	return v, !loneZero && !ipv4Suffix
}

// toUUID writes a UUID in lower case, with hyphens in the usual places only.
func toUUID(v vindex.Value, buf []byte) (vindex.Value, bool) {
	const layout = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx"
	for _, b := range v.Raw {
		if b == '-' {
			continue
		}
		if strings.IndexByte("0123456789abcdefABCDEF", b) < 0 {
			return v, false
		}
		if len(buf) < len(layout) && layout[len(buf)] == '-' {
			buf = append(buf, '-')
		}
		buf = append(buf, b|0x20) // lowers a letter and keeps a digit
	}
	return vindex.Value{Kind: vindex.Text, Raw: buf}, len(buf) == len(layout)
}
