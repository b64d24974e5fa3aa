package gtid

import (
	"encoding/binary"
	"fmt"
)

// COM_BINLOG_DUMP_GTID and the PREVIOUS_GTIDS event use this binary form. It starts with the number
// of SIDs. Each SID has a UUID, an interval count, and the start and exclusive end of each
// interval. All integers are 8 bytes, little-endian.
//
// In the tagged form (MySQL 8.3 and later), the SID count takes the middle six bytes, and the first
// and last byte are 1. Each UUID is followed by one byte with twice the tag's length, and then the
// tag.

// taggedMark is the first and the last byte of the count in the tagged form.
const taggedMark = 1

// AppendBinary appends the binary form to dst. For compatibility with older servers, it uses the
// tagged form only if the set has a tag.
func (s Set) AppendBinary(dst []byte) []byte {
	tagged := false
	for _, l := range s.entries {
		tagged = tagged || l.sid.Tag != ""
	}
	count := uint64(len(s.entries))
	if tagged {
		count = count<<8 | taggedMark | taggedMark<<56
	}
	dst = binary.LittleEndian.AppendUint64(dst, count)
	for _, l := range s.entries {
		dst = append(dst, l.sid.UUID[:]...)
		if tagged {
			dst = append(append(dst, byte(len(l.sid.Tag)<<1)), l.sid.Tag...)
		}
		dst = binary.LittleEndian.AppendUint64(dst, uint64(len(l.intervals)))
		for _, iv := range l.intervals {
			dst = binary.LittleEndian.AppendUint64(dst, uint64(iv.First))
			dst = binary.LittleEndian.AppendUint64(dst, uint64(iv.Last)+1)
		}
	}
	return dst
}

// ParseBinary parses a set in binary form and rejects trailing bytes. Memory use is proportional to
// len(data).
func ParseBinary(data []byte) (Set, error) {
	r := binaryReader{in: data}
	count := r.uint64()
	tagged := count>>56 == taggedMark
	if tagged {
		count = count << 8 >> 16
	}
	var entries []sidEntry
	for i := uint64(0); i < count && !r.bad; i++ {
		var l sidEntry
		copy(l.sid.UUID[:], r.take(16))
		if tagged {
			l.sid.Tag = r.tag()
		}
		n := r.uint64()
		if n > uint64(len(r.in)/16) {
			r.bad = true
			break
		}
		l.intervals = make([]Interval, 0, n)
		for range n {
			first, end := r.uint64(), r.uint64()
			if first < 1 || first >= end || end > MaxNumber+1 {
				r.bad = true
				break
			}
			l.intervals = append(l.intervals, Interval{int64(first), int64(end - 1)})
		}
		entries = append(entries, l)
	}
	if r.bad || len(r.in) > 0 {
		return Set{}, fmt.Errorf("parse binary gtid set of %d bytes: %w", len(data), ErrSyntax)
	}
	return canonical(entries), nil
}

// binaryReader consumes values from the front of in. Once bad is set, all reads return zero.
type binaryReader struct {
	in  []byte
	bad bool
}

func (r *binaryReader) take(n int) []byte {
	if r.bad || len(r.in) < n {
		r.bad = true
		return nil
	}
	out := r.in[:n]
	r.in = r.in[n:]
	return out
}

func (r *binaryReader) uint64() uint64 {
	b := r.take(8)
	if b == nil {
		return 0
	}
	return binary.LittleEndian.Uint64(b)
}

func (r *binaryReader) tag() string {
	b := r.take(1)
	if b == nil {
		return ""
	}
	n := int(b[0] >> 1)
	if b[0]&1 != 0 || n > maxTag {
		r.bad = true
		return ""
	}
	text := string(r.take(n))
	p := setParser{in: text}
	if tag, ok := p.tag(); text != "" && (!ok || tag != text) {
		r.bad = true
	}
	return text
}
