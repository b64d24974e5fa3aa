package vindex

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// KeyRange is a range of keyspace IDs, compared as byte strings. Start is inclusive and End is
// exclusive. An empty bound is unbounded, so the zero value is the complete range.
type KeyRange struct {
	Start, End []byte
}

// maxBoundBytes limits the length of each bound in a shard name. Keyspace IDs have 8 or 16 bytes,
// and typical bounds are much shorter.
const maxBoundBytes = 64

// ParseShardName reads a shard's name: "-80", "80-", "40-80", and "-" or "0" for the whole range.
// Bounds are whole bytes in hexadecimal.
func ParseShardName(name string) (KeyRange, error) {
	if name == "0" || name == "-" {
		return KeyRange{}, nil
	}
	from, to, ok := strings.Cut(name, "-")
	if !ok {
		return KeyRange{},
			fmt.Errorf(`shard name %q: want a range like "-80", "40-80" or "80-", or "0" for an unsharded keyspace`,
				name)
	}
	var r KeyRange
	var err error
	if r.Start, err = parseBound(from); err != nil {
		return KeyRange{}, fmt.Errorf("shard name %q: lower bound %q: %w", name, from, err)
	}
	if r.End, err = parseBound(to); err != nil {
		return KeyRange{}, fmt.Errorf("shard name %q: upper bound %q: %w", name, to, err)
	}
	if len(r.End) > 0 && bytes.Compare(r.Start, r.End) >= 0 {
		return KeyRange{}, fmt.Errorf("shard name %q: lower bound must be below the upper bound", name)
	}
	return r, nil
}

func parseBound(s string) ([]byte, error) {
	if len(s) > 2*maxBoundBytes {
		return nil, fmt.Errorf("%d hexadecimal digits, at most %d are accepted", len(s), 2*maxBoundBytes)
	}
	b, err := hex.DecodeString(s)
	switch {
	case errors.Is(err, hex.ErrLength):
		return nil, fmt.Errorf("want an even number of hexadecimal digits (%s0 or 0%s)", s, s)
	case err != nil:
		return nil, fmt.Errorf("not hexadecimal: %w", err)
	case len(b) == 0:
		return nil, nil
	}
	return b, nil
}

// Name returns the range as a shard's name; "-" for the whole range.
func (r KeyRange) Name() string {
	return hex.EncodeToString(r.Start) + "-" + hex.EncodeToString(r.End)
}

// IsComplete reports whether the range contains every keyspace ID.
func (r KeyRange) IsComplete() bool { return len(r.Start) == 0 && len(r.End) == 0 }

// Contains reports whether id is in the range.
func (r KeyRange) Contains(id []byte) bool {
	return bytes.Compare(id, r.Start) >= 0 && (len(r.End) == 0 || bytes.Compare(id, r.End) < 0)
}

// Intersects reports whether the ranges overlap.
func (r KeyRange) Intersects(o KeyRange) bool {
	startsBeforeOtherEnds := len(o.End) == 0 || bytes.Compare(r.Start, o.End) < 0
	endsAfterOtherStarts := len(r.End) == 0 || bytes.Compare(o.Start, r.End) < 0
	return startsBeforeOtherEnds && endsAfterOtherStarts
}

// Covers reports whether r contains all of o.
func (r KeyRange) Covers(o KeyRange) bool {
	// An empty end means no upper bound, although it compares as the smallest value.
	coversEnd := len(r.End) == 0 || len(o.End) > 0 && bytes.Compare(o.End, r.End) <= 0
	return bytes.Compare(r.Start, o.Start) <= 0 && coversEnd
}

// Equal reports whether r and o are the same range.
func (r KeyRange) Equal(o KeyRange) bool {
	return bytes.Equal(r.Start, o.Start) && bytes.Equal(r.End, o.End)
}

// CompareRanges orders ranges by Start, then by End.
func CompareRanges(a, b KeyRange) int {
	if c := bytes.Compare(a.Start, b.Start); c != 0 {
		return c
	}
	switch {
	case len(a.End) == 0 && len(b.End) == 0:
		return 0
	case len(a.End) == 0:
		return 1
	case len(b.End) == 0:
		return -1
	}
	return bytes.Compare(a.End, b.End)
}

// CheckPartition checks that the ranges cover every keyspace ID exactly once. The error describes
// the first gap or overlap.
func CheckPartition(ranges []KeyRange) error {
	if len(ranges) == 0 {
		return fmt.Errorf("no shards: the whole range is missing")
	}
	sorted := slices.SortedFunc(slices.Values(ranges), CompareRanges)
	if len(sorted[0].Start) != 0 {
		return fmt.Errorf("no shard holds the range %s", KeyRange{End: sorted[0].Start}.Name())
	}
	for i := 1; i < len(sorted); i++ {
		prev, next := sorted[i-1], sorted[i]
		switch {
		case prev.Intersects(next):
			return fmt.Errorf("shards %s and %s overlap", prev.Name(), next.Name())
		case !bytes.Equal(prev.End, next.Start):
			return fmt.Errorf("no shard holds the range %s", KeyRange{Start: prev.End, End: next.Start}.Name())
		}
	}
	if last := sorted[len(sorted)-1]; len(last.End) != 0 {
		return fmt.Errorf("no shard holds the range %s", KeyRange{Start: last.End}.Name())
	}
	return nil
}

// MaxShards is the maximum number of shards for SplitEven, whose bounds have at most two bytes.
const MaxShards = 1 << 16

// SplitEven divides the complete range into n ranges of nearly equal width. Bounds have one byte
// for up to 256 ranges and two bytes otherwise.
func SplitEven(n int) ([]KeyRange, error) {
	if n < 1 || n > MaxShards {
		return nil, fmt.Errorf("cannot split a keyspace into %d shards: want 1 to %d", n, MaxShards)
	}
	width, span := 1, 1<<8
	if n > 1<<8 {
		width, span = 2, 1<<16
	}
	bound := func(i int) []byte {
		if i == 0 || i == n {
			return nil
		}
		at := i * span / n
		return []byte{byte(at >> 8), byte(at)}[2-width:]
	}
	ranges := make([]KeyRange, n)
	for i := range ranges {
		ranges[i] = KeyRange{Start: bound(i), End: bound(i + 1)}
	}
	return ranges, nil
}

// prefixRange returns the range of keyspace IDs that start with prefix. It ends at the next byte
// string of the same length. An empty prefix yields the complete range.
func prefixRange(prefix []byte) Dest {
	end := slices.Clone(prefix)
	for i := len(end) - 1; i >= 0; i-- {
		end[i]++
		if end[i] != 0 {
			return Dest{Kind: DestRange, Start: prefix, End: end}
		}
	}
	return Dest{Kind: DestRange, Start: prefix}
}
