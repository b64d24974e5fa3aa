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

// customSortKey returns the sort key function for MariaDB's UUID, INET4 and INET6 types, which do
// not sort like their text. It returns nil for other types. In the protocol these columns are
// strings of 36, 15 and 39 characters, at one to four bytes per character. They are the only
// strings with the UNSIGNED flag.
func customSortKey(c *wire.Column) func(text []byte) [16]byte {
	if c.Type != wire.TypeString || c.Flags&wire.FlagUnsigned == 0 {
		return nil
	}
	is := func(n uint32) bool { return c.Length%n == 0 && c.Length/n <= 4 }
	switch {
	case is(uuidLength):
		return uuidSortKey
	case is(15), is(39):
		return addressSortKey
	}
	return nil
}

const uuidLength = 36

// uuidSortKey converts a UUID to bytes that sort in MariaDB's order: node, clock sequence, then the
// time fields from high to low. This groups UUIDs by host and time. Versions 6 and later, and
// values that are not RFC 9562 UUIDs, sort as written (observed on 10.11.14).
func uuidSortKey(text []byte) (out [16]byte) {
	var b [16]byte
	digits := bytes.ReplaceAll(text, []byte("-"), nil)
	if len(digits) != 2*len(b) {
		return out
	}
	if _, err := hex.Decode(b[:], digits); err != nil {
		return out
	}
	if b[8]&0x80 == 0 || b[6]>>4 >= 6 {
		return b
	}
	copy(out[:], b[10:])
	copy(out[6:], b[8:10])
	copy(out[8:], b[6:8])
	copy(out[10:], b[4:6])
	copy(out[12:], b[:4])
	return out
}

// addressSortKey converts an IP address to its binary form.
func addressSortKey(text []byte) (out [16]byte) {
	if a, err := netip.ParseAddr(string(text)); err == nil {
		copy(out[:], a.AsSlice())
	}
	return out
}

// comparers resolves keys against the result columns. numericKeys has a bit set for each key that
// sorts an ENUM or SET, whose weight must be requested as a number. If equalityOnly is set,
// comparing the labels is sufficient.
func comparers(
	keys []plan.Key, cols []wire.Column, equalityOnly bool,
) (out []keyCompare, numericKeys uint64, err error) {
	for _, k := range keys {
		at := columnIndex(k.Col, len(cols))
		if at < 0 {
			return nil, 0, errcode.New(errcode.InternalFault,
				"sort key refers to a column that the shards did not return")
		}
		c := keyCompare{col: at, typ: TypeOf(&cols[at]), desc: k.Desc}
		hasWeight := k.Weight != plan.NoColumn
		switch kind := c.typ.Kind(); {
		case kind == value.KindJSON && !equalityOnly:
			return nil, 0, errcode.New(errcode.Unsupported, "ORDER BY a JSON value over several shards",
				"order by a value extracted from it")
		case customSortKey(&cols[at]) != nil:
			c.sortKey = customSortKey(&cols[at])
		case (kind == value.KindEnum || kind == value.KindSet) && !equalityOnly && hasWeight && k.Number >= 0:
			numericKeys |= 1 << min(k.Number, 63)
			c.col = columnIndex(k.Weight, len(cols))
			c.typ = TypeOf(&cols[c.col])
		case kind == value.KindString && hasWeight:
			c.col, c.weight = columnIndex(k.Weight, len(cols)), true
		case !kind.Comparable():
			c.raw = true
		}
		out = append(out, c)
	}
	return out, numericKeys, nil
}

// columnIndex converts c to a column index, or -1 if it is out of range.
func columnIndex(c plan.Column, width int) int {
	n := int(c)
	if n < 0 {
		n += width
	}
	if n < 0 || n >= width {
		return -1
	}
	return n
}

// compareRows compares two rows. NULL sorts first.
func compareRows(a, b [][]byte, keys []keyCompare) int {
	for i := range keys {
		k := &keys[i]
		c := compareValues(a[k.col], b[k.col], k)
		if c == 0 {
			continue
		}
		if k.desc {
			return -c
		}
		return c
	}
	return 0
}

// compareValues compares two values of one key.
func compareValues(a, b []byte, k *keyCompare) int {
	if k.sortKey != nil && a != nil && b != nil {
		x, y := k.sortKey(a), k.sortKey(b)
		return bytes.Compare(x[:], y[:])
	}
	if k.weight && a != nil && b != nil {
		return compareWeights(a, b)
	}
	if k.raw && a != nil && b != nil {
		return bytes.Compare(a, b)
	}
	return value.Compare(a, b, &k.typ)
}

// splitWeight decodes the weight column of a plan.Key. It returns the weight of the collation's
// padding, which is empty for NO PAD, and the string's weights without trailing padding.
func splitWeight(v []byte) (pad, weights []byte) {
	pad, weights, _ = bytes.Cut(v, []byte{0xff})
	for len(pad) > 0 && bytes.HasSuffix(weights, pad) {
		weights = weights[:len(weights)-len(pad)]
	}
	return pad, weights
}

// compareWeights pads the shorter string as the server does. With PAD SPACE, "a\t" sorts before
// "a".
func compareWeights(a, b []byte) int {
	pad, a := splitWeight(a)
	_, b = splitWeight(b)
	n := min(len(a), len(b))
	if len(pad) == 0 || len(a) == len(b) || !bytes.Equal(a[:n], b[:n]) {
		return bytes.Compare(a, b)
	}
	rest, sign := a[n:], 1
	if len(rest) == 0 {
		rest, sign = b[n:], -1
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
		v := row[keys[i].col]
		if v == nil {
			dst = append(dst, 0)
			continue
		}
		if kind := keys[i].typ.Kind(); !keys[i].raw && kind.Numeric() {
			v = canonicalZero(v)
		}
		if keys[i].weight {
			_, v = splitWeight(v)
		}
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
