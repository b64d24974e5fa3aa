package globalindex

import (
	"context"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Search returns, for each tuple, the hash of the rows whose key equals it. A tuple has one value
// for each part. The hash is nil if a value is NULL, so that no row matches. The tuples can come
// from one IN list.
//
// ok is false if the rows may have several hashes, as for varchar_column = 1 or for an integer that
// the server compares as DOUBLE. The statement must then go to all shards.
//
// A value must be a literal or a parameter, which adopts the collation of the column, or come from
// a column that Index.Accepts. A user variable or COLLATE can impose another collation.
func (h Hasher) Search(
	ctx context.Context, x *Index, session shardkey.Session, tuples [][]vindex.Value,
) (hashes [][]byte, ok bool, err error) {
	if !x.searchable {
		return nil, false, nil
	}
	keys := make([][]cell, len(tuples))
	for i := range keys {
		keys[i] = make([]cell, len(x.Parts))
	}
	list := make([]vindex.Value, len(tuples))
	for n := range x.Parts {
		p := &x.Parts[n]
		for i, tuple := range tuples {
			list[i] = tuple[n]
			if keys[i][n], ok = p.comparand(tuple[n], session, x.db); !ok {
				return nil, false, nil
			}
		}
		if len(list) > 1 && p.Type.Kind.Numeric() && !shardkey.Separable(list) {
			return nil, false, nil
		}
	}
	values, err := h.hashKeys(ctx, x, keys)
	if err != nil {
		return nil, false, err
	}
	hashes = make([][]byte, len(values))
	for i, v := range values {
		hashes[i] = v.Hash
	}
	return hashes, true, nil
}

// Accepts reports whether Search finds the rows whose part n equals a column of type t, as in a
// join. t may be nil. Strings must be passed in UTF-8.
func (x *Index) Accepts(n int, t *catalog.Type) bool {
	own := &x.Parts[n].Type
	if !x.searchable || !semantics.Comparable(own, t) {
		return false
	}
	// In a character set such as cp932, two characters can share one code point of Unicode.
	return t.Charset == "" || shardkey.KnowsCharset(t.Charset)
}

// searchable reports whether comparand can ever succeed.
func (p *Part) searchable() bool {
	switch p.class {
	case classFloat:
		// FLOAT does not keep the digits of a literal, and DOUBLE(M,D) compares with a tolerance.
		return p.Type.Kind == value.KindDouble && p.Type.Length == 0
	case classEnum, classSet:
		// The catalog has a question mark for a character outside utf8mb3, and a lenient server
		// accepts members that differ only in case. A label then stands for several numbers.
		seen := map[string]bool{}
		for _, member := range p.Type.Values {
			folded := strings.ToLower(member)
			if seen[folded] || strings.Contains(member, "?") {
				return false
			}
			seen[folded] = true
		}
	}
	return p.Column >= 0
}

// comparand returns the only stored value that can equal v, apart from those that the collation
// equates with it.
func (p *Part) comparand(v vindex.Value, session shardkey.Session, db *catalog.Properties) (_ cell, ok bool) {
	// shardkey moves a number into the range of its column. But a column can become wider without
	// a new identity, and before this gateway knows.
	t := p.Type
	switch p.class {
	case classEnum, classSet:
		if v.Kind == vindex.Int || v.Kind == vindex.Uint {
			_, err := strconv.ParseUint(string(v.Raw), 10, 63)
			return cell{value: v.Raw}, err == nil
		}
	case classInteger:
		t.Base = "bigint"
	case classDecimal:
		t.Length = semantics.MaxPrecision
	case classBit:
		t.Length = 64
	}
	if v, ok = shardkey.Comparand(&t, v, session, db); !ok || v.Kind == vindex.Null {
		return cell{}, ok
	}

	// The canonical key is the text that SELECT returns, which for these types is not the encoding
	// of exact.Select.
	text := v.Raw
	switch p.class {
	case classTimestamp:
		text, ok = unixSeconds(string(text))
	case classBit:
		var n uint64
		n, ok = vindex.LiteralNumber(v)
		text = strconv.AppendUint(nil, n, 10)
	case classEnum, classSet:
		text, ok = memberNumber(&t, string(text))
	case classUUID:
		packed, err := hex.DecodeString(strings.ReplaceAll(string(text), "-", ""))
		text = packed
		ok = err == nil
	case classInet4, classInet6:
		address, err := netip.ParseAddr(string(text))
		text = address.AsSlice()
		ok = err == nil
	}
	if text == nil { // an empty string, which is not NULL
		text = []byte{}
	}
	return cell{value: text, isUTF8: p.class == classText}, ok
}

// unixSeconds converts a time in UTC to seconds since the epoch. The zero timestamp is 0.
func unixSeconds(text string) (_ []byte, ok bool) {
	if strings.HasPrefix(text, "0000") {
		return []byte("0"), true
	}
	t, err := time.Parse(time.DateTime, text) // it accepts a fraction too
	return fmt.Appendf(nil, "%d.%06d", t.Unix(), t.Nanosecond()/1000), err == nil
}

// memberNumber converts the declared spelling of an ENUM or SET value to its number.
func memberNumber(t *catalog.Type, text string) (_ []byte, ok bool) {
	// Several numbers print as the empty string: an invalid value, and a member with that name.
	if text == "" {
		return nil, false
	}
	if t.Kind == value.KindEnum {
		return strconv.AppendInt(nil, int64(slices.Index(t.Values, text)+1), 10), true
	}
	var bits uint64
	for i, member := range t.Values {
		if member == "" {
			return nil, false
		}
		if slices.Contains(strings.Split(text, ","), member) {
			bits |= 1 << i
		}
	}
	return strconv.AppendUint(nil, bits, 10), true
}
