package gtid

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"
)

// MaxNumber is the largest transaction number that MySQL assigns.
const MaxNumber = 1<<63 - 2

// SID is the source identifier of a MySQL GTID: the originating server's UUID and an optional tag
// (MySQL 8.3 and later).
type SID struct {
	UUID [16]byte
	Tag  string // lower case, up to 32 letters, digits and underscores, no digit first
}

// String returns uuid or uuid:tag.
func (s SID) String() string {
	b := appendUUID(make([]byte, 0, 36+33), s.UUID)
	if s.Tag != "" {
		b = append(append(b, ':'), s.Tag...)
	}
	return string(b)
}

// compareSIDs defines the canonical order: by UUID bytes, then by tag, with untagged first.
func compareSIDs(a, b SID) int {
	if c := slices.Compare(a.UUID[:], b.UUID[:]); c != 0 {
		return c
	}
	return strings.Compare(a.Tag, b.Tag)
}

// Interval is an inclusive range of transaction numbers, where 1 <= First <= Last <= MaxNumber.
type Interval struct{ First, Last int64 }

// Set is an immutable MySQL GTID set in canonical form. SIDs are sorted and have at least one
// interval each. Intervals are sorted, disjoint and not adjacent. The zero value is the empty set.
type Set struct{ entries []sidEntry }

type sidEntry struct {
	sid       SID
	intervals []Interval
}

// Empty reports whether the set contains no transactions.
func (s Set) Empty() bool { return len(s.entries) == 0 }

// Count returns the number of transactions, saturating at the largest uint64.
func (s Set) Count() uint64 {
	var n uint64
	for _, l := range s.entries {
		for _, iv := range l.intervals {
			sum := n + uint64(iv.Last-iv.First) + 1
			if sum < n {
				return math.MaxUint64
			}
			n = sum
		}
	}
	return n
}

// SIDs returns the set's SIDs in canonical order.
func (s Set) SIDs() []SID {
	out := make([]SID, len(s.entries))
	for i, l := range s.entries {
		out[i] = l.sid
	}
	return out
}

// Intervals returns the sorted intervals of sid, or nil if it is not in the set.
func (s Set) Intervals(sid SID) []Interval {
	if i, ok := s.find(sid); ok {
		return slices.Clone(s.entries[i].intervals)
	}
	return nil
}

// Last returns the largest transaction number of sid, or 0 if it is not in the set.
func (s Set) Last(sid SID) int64 {
	if i, ok := s.find(sid); ok {
		ivs := s.entries[i].intervals
		return ivs[len(ivs)-1].Last
	}
	return 0
}

func (s Set) find(sid SID) (int, bool) {
	return slices.BinarySearchFunc(s.entries, sid, func(l sidEntry, sid SID) int { return compareSIDs(l.sid, sid) })
}

// Has reports whether the set contains the given GTID.
func (s Set) Has(sid SID, number int64) bool {
	i, ok := s.find(sid)
	if !ok {
		return false
	}
	_, in := slices.BinarySearchFunc(s.entries[i].intervals, number, func(iv Interval, n int64) int {
		if n < iv.First {
			return 1
		}
		if n > iv.Last {
			return -1
		}
		return 0
	})
	return in
}

// Equal reports whether s and t contain the same transactions.
func (s Set) Equal(t Set) bool {
	return slices.EqualFunc(s.entries, t.entries, func(a, b sidEntry) bool {
		return a.sid == b.sid && slices.Equal(a.intervals, b.intervals)
	})
}

// Contains reports whether all transactions of t are in s.
func (s Set) Contains(t Set) bool {
	// Every entry has a transaction, so t has one of a SID that s lacks.
	if len(t.entries) > len(s.entries) {
		return false
	}
	i := 0
	for _, tl := range t.entries {
		for i < len(s.entries) && compareSIDs(s.entries[i].sid, tl.sid) < 0 {
			i++
		}
		if i == len(s.entries) || s.entries[i].sid != tl.sid || !covers(s.entries[i].intervals, tl.intervals) {
			return false
		}
	}
	return true
}

func covers(a, b []Interval) bool {
	i := 0
	for _, iv := range b {
		for i < len(a) && a[i].Last < iv.First {
			i++
		}
		// The intervals of a are not adjacent, so iv must lie within a single one.
		if i == len(a) || a[i].First > iv.First || a[i].Last < iv.Last {
			return false
		}
	}
	return true
}

// Compare returns the order of s relative to t. It never returns Unknown.
func (s Set) Compare(t Set) Order {
	superset := s.Contains(t)
	subset := t.Contains(s)
	switch {
	case superset && subset:
		return Equal
	case superset:
		return Ahead
	case subset:
		return Behind
	}
	return Diverged
}

// Union returns the transactions that are in either.
func (s Set) Union(t Set) Set {
	if s.Empty() {
		return t
	}
	if t.Empty() {
		return s
	}
	out := make([]sidEntry, 0, max(len(s.entries), len(t.entries)))
	s.pair(t, func(sid SID, a, b []Interval) {
		switch {
		case len(b) == 0:
			// Sets are immutable, so they can share intervals.
			out = append(out, sidEntry{sid, a})
		case len(a) == 0:
			out = append(out, sidEntry{sid, b})
		default:
			out = append(out, sidEntry{sid, mergeIntervals(a, b)})
		}
	})
	return Set{out}
}

// Subtract returns the transactions of s that are not in t.
func (s Set) Subtract(t Set) Set {
	var out []sidEntry
	s.pair(t, func(sid SID, a, b []Interval) {
		if rest := subtract(a, b); len(rest) > 0 {
			out = append(out, sidEntry{sid, rest})
		}
	})
	return Set{out}
}

// Intersect returns the transactions that are in both.
func (s Set) Intersect(t Set) Set { return s.Subtract(s.Subtract(t)) }

// FillGaps returns a set with every transaction from 1 to the last one of each SID in s.
func (s Set) FillGaps() Set {
	out := make([]sidEntry, len(s.entries))
	for i, l := range s.entries {
		out[i] = sidEntry{l.sid, []Interval{{1, l.intervals[len(l.intervals)-1].Last}}}
	}
	return Set{out}
}

// Add returns the set with one more transaction. Numbers outside 1 to MaxNumber change nothing.
func (s Set) Add(sid SID, number int64) Set {
	if number < 1 || number > MaxNumber {
		return s
	}
	return s.Union(Set{[]sidEntry{{sid, []Interval{{number, number}}}}})
}

// pair calls f for each SID of either set, in order, with the intervals from both. An argument is
// nil if its set lacks the SID.
func (s Set) pair(t Set, f func(sid SID, a, b []Interval)) {
	i, j := 0, 0
	for i < len(s.entries) || j < len(t.entries) {
		c := 0
		switch {
		case i == len(s.entries):
			c = 1
		case j == len(t.entries):
			c = -1
		default:
			c = compareSIDs(s.entries[i].sid, t.entries[j].sid)
		}
		switch {
		case c < 0:
			f(s.entries[i].sid, s.entries[i].intervals, nil)
			i++
		case c > 0:
			f(t.entries[j].sid, nil, t.entries[j].intervals)
			j++
		default:
			f(s.entries[i].sid, s.entries[i].intervals, t.entries[j].intervals)
			i++
			j++
		}
	}
}

// mergeIntervals merges two canonical interval lists.
func mergeIntervals(a, b []Interval) []Interval {
	out := make([]Interval, 0, len(a)+len(b))
	for len(a) > 0 || len(b) > 0 {
		if len(b) == 0 || len(a) > 0 && a[0].First <= b[0].First {
			out = extend(out, a[0])
			a = a[1:]
		} else {
			out = extend(out, b[0])
			b = b[1:]
		}
	}
	return out
}

// extend appends iv, merging it into the last interval if they overlap or are adjacent. iv must not
// start before the last interval.
func extend(list []Interval, iv Interval) []Interval {
	// Last+1 cannot overflow, because Last is at most MaxNumber.
	if n := len(list); n > 0 && iv.First <= list[n-1].Last+1 {
		list[n-1].Last = max(list[n-1].Last, iv.Last)
		return list
	}
	return append(list, iv)
}

// subtract returns the parts of a that are not in b; both are canonical.
func subtract(a, b []Interval) []Interval {
	var out []Interval
	for _, iv := range a {
		for len(b) > 0 && b[0].Last < iv.First {
			b = b[1:]
		}
		// An interval of b can also overlap the next one of a, so b does not advance here.
		rest := b
		for len(rest) > 0 && rest[0].First <= iv.Last {
			if rest[0].First > iv.First {
				out = append(out, Interval{iv.First, rest[0].First - 1})
			}
			iv.First = rest[0].Last + 1
			rest = rest[1:]
		}
		if iv.First <= iv.Last {
			out = append(out, iv)
		}
	}
	return out
}

// String returns the canonical text. UUIDs are separated by commas, and the tags of a UUID follow
// its untagged intervals.
func (s Set) String() string { return string(s.AppendText(nil)) }

// AppendText appends the canonical text to dst.
func (s Set) AppendText(dst []byte) []byte {
	for i, l := range s.entries {
		switch {
		case i == 0:
			dst = appendUUID(dst, l.sid.UUID)
		case l.sid.UUID != s.entries[i-1].sid.UUID:
			dst = appendUUID(append(dst, ','), l.sid.UUID)
		}
		// A tag applies to all intervals after it, which is why the untagged ones sort first.
		if l.sid.Tag != "" {
			dst = append(append(dst, ':'), l.sid.Tag...)
		}
		for _, iv := range l.intervals {
			dst = strconv.AppendInt(append(dst, ':'), iv.First, 10)
			if iv.Last != iv.First {
				dst = strconv.AppendInt(append(dst, '-'), iv.Last, 10)
			}
		}
	}
	return dst
}

// followsHyphen reports whether byte i of a UUID starts a group other than the first. The groups
// have 4, 2, 2, 2 and 6 bytes.
func followsHyphen(i int) bool { return 4 <= i && i <= 10 && i%2 == 0 }

func appendUUID(dst []byte, u [16]byte) []byte {
	const hex = "0123456789abcdef"
	for i, c := range u {
		if followsHyphen(i) {
			dst = append(dst, '-')
		}
		dst = append(dst, hex[c>>4], hex[c&15])
	}
	return dst
}

// canonical builds a Set from unordered entries. It sorts and merges them and drops empty ones.
func canonical(entries []sidEntry) Set {
	slices.SortStableFunc(entries, func(a, b sidEntry) int { return compareSIDs(a.sid, b.sid) })
	out := entries[:0]
	for _, l := range entries {
		if n := len(out); n > 0 && out[n-1].sid == l.sid {
			out[n-1].intervals = append(out[n-1].intervals, l.intervals...)
			continue
		}
		out = append(out, l)
	}
	kept := out[:0]
	for _, l := range out {
		byFirst := func(a, b Interval) int { return cmp.Compare(a.First, b.First) }
		if !slices.IsSortedFunc(l.intervals, byFirst) {
			slices.SortFunc(l.intervals, byFirst)
		}
		joined := l.intervals[:0]
		for _, iv := range l.intervals {
			joined = extend(joined, iv)
		}
		if len(joined) > 0 {
			kept = append(kept, sidEntry{l.sid, joined})
		}
	}
	if len(kept) == 0 {
		return Set{}
	}
	return Set{kept}
}

// HasUUID reports whether s belongs to the server with the given server_uuid, ignoring the tag.
func (s SID) HasUUID(uuid string) bool {
	own, _, _ := strings.Cut(s.String(), ":")
	return strings.EqualFold(own, uuid)
}
