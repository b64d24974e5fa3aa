package exec

import (
	"bytes"
	"encoding/hex"
	"net/netip"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// keyCompare compares rows by one key.
type keyCompare struct {
	col     int
	typ     value.Type
	raw     bool // compare bytes
	weight  bool // the values are collation weights; see splitWeight
	desc    bool
	sortKey func(text []byte) [16]byte // set for types that do not sort as text
}

// TypeOf returns the type used to compare the column's values.
func TypeOf(c *wire.Column) value.Type {
	return value.TypeOf(c.Type, c.Flags, c.Charset, c.Decimals, c.Length)
}

// Lengths of the text of MariaDB's UUID, INET4 and INET6 types, in characters.
const (
	uuidLength  = 36
	inet4Length = 15
	inet6Length = 39
)

// customSortKey returns the sort key function for MariaDB's UUID, INET4 and INET6 types, which do
// not sort like their text. It returns nil for other types.
func customSortKey(c *wire.Column) func(text []byte) [16]byte {
	// The protocol has no type codes for them. They are the only strings with the UNSIGNED flag.
	if c.Type != wire.TypeString || c.Flags&wire.FlagUnsigned == 0 {
		return nil
	}
	// The length is in bytes, of which character_set_results needs one to four per character.
	hasLength := func(characters uint32) bool { return c.Length%characters == 0 && c.Length/characters <= 4 }
	switch {
	case hasLength(uuidLength):
		return uuidSortKey
	case hasLength(inet4Length), hasLength(inet6Length):
		return addressSortKey
	}
	return nil
}

// uuidSortKey converts a UUID to bytes that sort in MariaDB's order.
func uuidSortKey(text []byte) (key [16]byte) {
	var uuid [16]byte
	digits := bytes.ReplaceAll(text, []byte("-"), nil)
	// A server prints only valid UUIDs. Anything else gets the zero key and sorts first.
	if len(digits) != 2*len(uuid) {
		return key
	}
	if _, err := hex.Decode(uuid[:], digits); err != nil {
		return key
	}
	// Versions 6 and later, and values that are not RFC 9562 UUIDs, sort as written (observed on
	// 10.11.14).
	isRFC := uuid[8]&0x80 != 0
	version := uuid[6] >> 4
	if !isRFC || version >= 6 {
		return uuid
	}
	// The others sort by their five fields in reverse, which groups them by host and time.
	copy(key[0:], uuid[10:])  // node
	copy(key[6:], uuid[8:10]) // clock sequence
	copy(key[8:], uuid[6:8])  // time, from high to low
	copy(key[10:], uuid[4:6])
	copy(key[12:], uuid[:4])
	return key
}

// addressSortKey converts an IP address to its binary form.
func addressSortKey(text []byte) (out [16]byte) {
	if a, err := netip.ParseAddr(string(text)); err == nil {
		copy(out[:], a.AsSlice())
	}
	return out
}

// orderKeys resolves sort keys against the result columns. numericKeys has a bit set for each key
// that turns out to be an ENUM or SET. The query must be run with that plan.Bindings.NumericKeys
// before the keys are usable.
func orderKeys(keys []plan.Key, cols []wire.Column) (out []keyCompare, numericKeys uint64, err error) {
	out, err = equalityKeys(keys, cols)
	if err != nil {
		return nil, 0, err
	}
	for i, key := range keys {
		column := &cols[columnIndex(key.Col, len(cols))]
		switch TypeOf(column).Kind() {
		case value.KindJSON:
			// JSON sorts by type and value, of which the text shows neither: 10 comes after 9.
			return nil, 0, errcode.New(errcode.Unsupported, "ORDER BY a JSON value over several shards",
				"order by a value extracted from it")
		case value.KindEnum, value.KindSet:
			// These sort by position, not by label. The weight column then has the position.
			if key.Weight != plan.NoColumn && key.Number >= 0 {
				numericKeys |= 1 << min(key.Number, 63)
				at := columnIndex(key.Weight, len(cols))
				out[i] = keyCompare{col: at, typ: TypeOf(&cols[at]), desc: key.Desc}
			}
		}
	}
	return out, numericKeys, nil
}

// equalityKeys resolves the keys of GROUP BY or DISTINCT against the result columns.
func equalityKeys(keys []plan.Key, cols []wire.Column) (out []keyCompare, err error) {
	for _, key := range keys {
		at := columnIndex(key.Col, len(cols))
		if at < 0 {
			return nil, errcode.New(errcode.InternalFault, "sort key refers to a column that the shards did not return")
		}
		// The planner does not know the type of every expression, so the result's metadata decides.
		c := keyCompare{col: at, typ: TypeOf(&cols[at]), desc: key.Desc, sortKey: customSortKey(&cols[at])}
		kind := c.typ.Kind()
		switch {
		case c.sortKey != nil:
		case kind == value.KindString && key.Weight != plan.NoColumn:
			// The gateway has no collations. The shards return WEIGHT_STRING() next to the value.
			c.col = columnIndex(key.Weight, len(cols))
			c.weight = true
		case !kind.Comparable():
			c.raw = true
		}
		out = append(out, c)
	}
	return out, nil
}

// columnIndex converts c to a column index, or -1 if it is out of range.
func columnIndex(c plan.Column, width int) int {
	// A negative column counts from the end, because the planner may not know how wide * is.
	at := int(c)
	if at < 0 {
		at += width
	}
	if at < 0 || at >= width {
		return -1
	}
	return at
}

// RowOrder returns a function that compares rows as ORDER BY does. keys[i] describes cols[i], which
// is a plan.WeightText unless the key's Weight is plan.NoColumn. No column may be an ENUM or a SET.
func RowOrder(keys []plan.Key, cols []wire.Column) func(a, b [][]byte) int {
	resolved := make([]keyCompare, len(keys))
	for i, key := range keys {
		resolved[i] = keyCompare{
			col: i, typ: TypeOf(&cols[i]), sortKey: customSortKey(&cols[i]),
			weight: key.Weight != plan.NoColumn, desc: key.Desc,
		}
	}
	return func(a, b [][]byte) int { return compareRows(a, b, resolved) }
}

// compareRows compares two rows as ORDER BY does.
func compareRows(a, b [][]byte, keys []keyCompare) int {
	for i := range keys {
		key := &keys[i]
		order := compareValues(a[key.col], b[key.col], key)
		// A later key matters only for a tie. DESC also reverses the place of NULL, as on a server.
		if order == 0 {
			continue
		}
		if key.desc {
			return -order
		}
		return order
	}
	return 0
}

// compareValues compares two values of one key.
func compareValues(a, b []byte, key *keyCompare) int {
	switch {
	case a == nil || b == nil: // value.Compare sorts NULL first, whatever the type
	case key.sortKey != nil:
		x, y := key.sortKey(a), key.sortKey(b)
		return bytes.Compare(x[:], y[:])
	case key.weight:
		return compareWeights(a, b)
	case key.raw:
		return bytes.Compare(a, b)
	}
	return value.Compare(a, b, &key.typ)
}

// splitWeight decodes the weight column of a plan.Key. It returns the weight of the collation's
// padding, which is empty for NO PAD, and the string's weights without trailing padding.
func splitWeight(v []byte) (pad, weights []byte) {
	pad, weights, _ = bytes.Cut(v, []byte{0xff})
	// Under PAD SPACE, 'a' and 'a ' are equal.
	for len(pad) > 0 && bytes.HasSuffix(weights, pad) {
		weights = weights[:len(weights)-len(pad)]
	}
	return pad, weights
}

// compareWeights compares two weight columns as the server compares their strings.
func compareWeights(a, b []byte) int {
	pad, a := splitWeight(a)
	_, b = splitWeight(b)
	common := min(len(a), len(b))
	oneIsPrefix := len(a) != len(b) && bytes.Equal(a[:common], b[:common])
	if len(pad) == 0 || !oneIsPrefix {
		return bytes.Compare(a, b)
	}
	// The server pads the shorter string with spaces, so it is not always the smaller one: "a\t"
	// sorts before "a". The first character of the rest that is not a space decides.
	rest := a[common:]
	sign := 1
	if len(rest) == 0 {
		rest = b[common:]
		sign = -1
	}
	for bytes.HasPrefix(rest, pad) {
		rest = rest[len(pad):]
	}
	return sign * bytes.Compare(rest, pad)
}

// appendGroupKey appends an encoding of the row's keys. Two rows have the same encoding if and only
// if their keys are equal.
func appendGroupKey(dst []byte, row [][]byte, keys []keyCompare) []byte {
	for i := range keys {
		key := &keys[i]
		v := row[key.col]
		if v == nil { // all NULLs form one group
			dst = append(dst, 0)
			continue
		}
		// Numbers of one column have one spelling each, except that -0 equals 0.
		if !key.raw && key.typ.Kind().Numeric() {
			v = canonicalZero(v)
		}
		if key.weight {
			_, v = splitWeight(v)
		}
		// The length keeps ('a', 'bc') apart from ('ab', 'c').
		dst = append(dst, 1)
		dst = strconv.AppendInt(dst, int64(len(v)), 10)
		dst = append(dst, ':')
		dst = append(dst, v...)
	}
	return dst
}

// canonicalZero normalizes numeric zeros such as -0 and 0.00 to "0".
func canonicalZero(v []byte) []byte {
	for _, c := range v {
		if c != '0' && c != '.' && c != '-' {
			return v
		}
	}
	return []byte{'0'}
}

// IsUUIDOrAddress reports whether a result column has MariaDB's type UUID, INET4 or INET6.
func IsUUIDOrAddress(c *wire.Column) bool { return customSortKey(c) != nil }
