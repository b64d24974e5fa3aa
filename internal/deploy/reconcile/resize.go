package reconcile

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// fullWidth is the width of the complete key range. A position has the first seven bytes of a
	// bound, so that the end of the range fits into an integer too.
	fullWidth = 1 << 56
	// assumedBytes are spread evenly over the key range and added to the sizes. The widths
	// therefore decide if the sizes are unknown, or differ only by a few pages.
	assumedBytes = 1 << 20
	// neighborBonus favors a shard beside one that changes anyway. Adjacent shards change in one
	// reshard with one cutover, and the servers' estimates are not more exact than this.
	neighborBonus = 1.25
)

// positions returns the bounds of a range as numbers from 0 to fullWidth.
func positions(r vindex.KeyRange) (start, end uint64) {
	position := func(bound []byte) uint64 {
		var padded [8]byte
		copy(padded[1:], bound)
		return binary.BigEndian.Uint64(padded[:])
	}
	if len(r.End) == 0 {
		return position(r.Start), fullWidth
	}
	return position(r.Start), position(r.End)
}

func width(r vindex.KeyRange) uint64 {
	start, end := positions(r)
	return end - start
}

// estimateSizes returns the sizes of a layout's shards from those of the serving ones. It returns
// nil if one of those is unknown, because that shard may be the largest as well as the smallest.
func estimateSizes(layout, serving []string, sizes Sizes) Sizes {
	if _, isKnown := sizes.Sum(serving); !isKnown {
		return nil
	}
	out := Sizes{}
	sources := ranges(serving)
	for i, r := range ranges(layout) {
		start, end := positions(r)
		for j, source := range sources {
			if r.Covers(source) {
				out[layout[i]] += sizes[serving[j]]
			} else if r.Intersects(source) {
				from, to := positions(source)
				overlap := float64(min(end, to)-max(start, from)) / float64(max(1, to-from))
				out[layout[i]] += uint64(overlap * float64(sizes[serving[j]]))
			}
		}
	}
	return out
}

// dependsOnSizes reports whether resize has a choice to make. Otherwise its result is even.
func dependsOnSizes(layout []string, n int) bool {
	arePowersOfTwo := bits.OnesCount(uint(len(layout))) == 1 && bits.OnesCount(uint(n)) == 1
	staysEven := arePowersOfTwo && len(without(layout, spec.EvenShards(len(layout)))) == 0
	return !staysEven && len(layout) > 1 && n > 1
}

// piece is a key range of a layout that is being resized.
type piece struct {
	vindex.KeyRange
	bytes float64
	// parts is the number of shards that it will have.
	parts     uint64
	isChanged bool
}

// resize returns a layout of n shards. It splits the largest shards of a layout, which is in key
// range order, or merges its smallest neighbors. sizes has all of the shards, or is nil.
func resize(layout []string, n int, sizes Sizes) []string {
	if !dependsOnSizes(layout, n) {
		return spec.EvenShards(n)
	}
	var pieces []piece
	for i, r := range ranges(layout) {
		assumed := assumedBytes * float64(width(r)) / fullWidth
		pieces = append(pieces, piece{KeyRange: r, bytes: float64(sizes[layout[i]]) + assumed, parts: 1})
	}
	bonus := func(first, last int) float64 {
		nearby := pieces[max(0, first-1):min(len(pieces), last+2)]
		if slices.ContainsFunc(nearby, func(p piece) bool { return p.isChanged }) {
			return neighborBonus
		}
		return 1
	}
	for range n - len(layout) {
		largest, most := 0, 0.0
		for i, p := range pieces {
			// The shard of a single keyspace ID cannot be split, however large it is.
			if size := p.bytes / float64(p.parts) * bonus(i, i); size > most && width(p.KeyRange) > p.parts {
				largest, most = i, size
			}
		}
		pieces[largest].parts++
		pieces[largest].isChanged = true
	}
	pairSize := func(i int) float64 { return (pieces[i].bytes + pieces[i+1].bytes) / bonus(i, i+1) }
	for len(pieces) > n {
		smallest := 0
		for i := range len(pieces) - 1 {
			if pairSize(i) < pairSize(smallest) {
				smallest = i
			}
		}
		left, right := &pieces[smallest], pieces[smallest+1]
		left.End = right.End
		left.bytes += right.bytes
		left.isChanged = true
		pieces = slices.Delete(pieces, smallest+1, smallest+2)
	}
	var out []string
	for _, p := range pieces {
		out = append(out, p.shards()...)
	}
	return out
}

// shards divides the piece into parts of nearly equal width.
func (p piece) shards() (names []string) {
	start, end := positions(p.KeyRange)
	step := (end - start) / p.parts
	// Bounds are rounded by less than a sixteenth of a part, which keeps the names short.
	unit := uint64(1)
	for unit<<8 <= step/16 {
		unit <<= 8
	}
	rest := p.KeyRange
	for i := uint64(1); i < p.parts; i++ {
		position := (start + i*step) / unit * unit
		bound := bytes.TrimRight(binary.BigEndian.AppendUint64(nil, position)[1:], "\x00")
		names = append(names, vindex.KeyRange{Start: rest.Start, End: bound}.Name())
		rest.Start = bound
	}
	return append(names, rest.Name())
}
