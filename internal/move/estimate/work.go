// Package estimate predicts the rows, the peak disk space and the duration of bulk work, and
// whether it fits on its disks. The caller supplies all sizes and measurements.
package estimate

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Shard names a shard.
type Shard struct{ Keyspace, Name string }

func (s Shard) String() string { return s.Keyspace + "/" + s.Name }

// IsWholeKeyspace reports whether the shard has all keyspace IDs.
func (s Shard) IsWholeKeyspace() bool { return rangeOf(s).IsComplete() }

// Size is the size of a table on one server. Data is the bytes of its clustered index, and Indexes
// those of the others.
type Size struct{ Rows, Data, Indexes uint64 }

// SizeOf returns the size that an agent has reported.
func SizeOf(t *tabletv1.TableSchema) Size {
	indexes := min(t.GetIndexBytes(), t.GetDataBytes())
	return Size{Rows: t.GetRowsEstimate(), Data: t.GetDataBytes() - indexes, Indexes: indexes}
}

func (s *Size) addShare(of Size, share float64) {
	s.Rows += scale(of.Rows, share)
	s.Data += scale(of.Data, share)
	s.Indexes += scale(of.Indexes, share)
}

func scale(n uint64, factor float64) uint64 { return uint64(float64(n) * factor) }

// Need is the disk space that work takes at its peak, in bytes.
type Need struct{ Copy, Sort, GlobalIndexes, Binlogs, RelayLogs uint64 }

// Total returns the sum of the parts.
func (n Need) Total() uint64 { return n.Copy + n.Sort + n.GlobalIndexes + n.Binlogs + n.RelayLogs }

func (n *Need) add(o Need) {
	n.Copy += o.Copy
	n.Sort += o.Sort
	n.GlobalIndexes += o.GlobalIndexes
	n.Binlogs += o.Binlogs
	n.RelayLogs += o.RelayLogs
}

// load is what the work does on one shard.
type load struct {
	// need is that of the primary.
	need Need
	// read and written are Costs, and restored is the size of a backup.
	read, written, restored float64
	// restoreRate is in bytes per second, and 0 if it has not been measured.
	restoreRate float64
}

// Work describes one operation. The zero value does nothing.
type Work struct {
	// Rows is the number of rows that it reads. LacksRows is true if that is unknown.
	Rows      uint64
	LacksRows bool
	// NewTablets is the number of tablets that a shard without any will get, or 0 if it is unknown.
	NewTablets int

	loads   map[Shard]*load
	entries uint64
}

func (w *Work) on(s Shard) *load {
	if w.loads == nil {
		w.loads = map[Shard]*load{}
	}
	if w.loads[s] == nil {
		w.loads[s] = new(load)
	}
	return w.loads[s]
}

// Shards returns the shards that the work reads or writes, sorted.
func (w *Work) Shards() []Shard {
	return slices.SortedFunc(maps.Keys(w.loads), func(a, b Shard) int { return cmp.Compare(a.String(), b.String()) })
}

// IsTiny reports whether the work is too small to be refused on any disk.
func (w *Work) IsTiny() bool {
	for _, l := range w.loads {
		if l.need.Total() > tinyBytes {
			return false
		}
	}
	return true
}

func (w *Work) read(s Shard, size Size) {
	w.Rows += size.Rows
	w.on(s).read += Cost(size.Rows, size.Data)
}

func (w *Work) write(s Shard, size Size, growth float64) {
	l := w.on(s)
	l.written += Cost(size.Rows, size.Data)
	l.need.Copy += scale(size.Data, growth) + size.Indexes
	l.need.Binlogs += scale(size.Data, binlogShare)
	// A server sorts the indexes of one table at a time.
	l.need.Sort = max(l.need.Sort, scale(size.Indexes, sortGrowth))
}

// AddRebuild adds the copy of a table within its shard.
func (w *Work) AddRebuild(s Shard, size Size) {
	w.read(s, size)
	w.write(s, size, orderedGrowth)
}

// AddEntries adds the build of global indexes with that many entries on the shards together.
func (w *Work) AddEntries(shards []Shard, entries uint64) {
	w.entries += entries
	for _, s := range shards {
		n := scale(entries, overlap(rangeOf(s), vindex.KeyRange{}))
		w.on(s).need.add(Need{GlobalIndexes: n * entryBytes, Binlogs: n * entryBinlogBytes})
	}
}

// AddRestore adds the restore of a backup with that many bytes. rate is the number of bytes per
// second at which the backup was taken, or 0.
func (w *Work) AddRestore(s Shard, bytes uint64, rate float64) {
	l := w.on(s)
	l.need.Copy += scale(bytes, restoredGrowth)
	l.restored += float64(bytes)
	l.restoreRate = rate
}

// Move is a table that is copied to other shards.
type Move struct {
	Table            *reshardv1.MovedTable
	Sources, Targets []Shard
	// Sizes has the table's size on each source.
	Sizes []Size
	// KeepsIDs is true if the rows keep their keyspace IDs, as in a reshard.
	KeepsIDs bool
	// GlobalIndexes is the number of global indexes that are built after the copy.
	GlobalIndexes int
}

// AddMove adds a Move. It assumes that keyspace IDs are evenly distributed within each source.
func (w *Work) AddMove(m Move) {
	sizes := m.Sizes
	if everyShardHasAll := m.Table.GetOnSources() == nil; everyShardHasAll && len(sizes) > 1 {
		sizes = []Size{slices.MaxFunc(sizes, func(a, b Size) int { return cmp.Compare(a.Data, b.Data) })}
	}
	var rows uint64
	// from has the keyspace IDs that the rows of each source can get.
	from := make([]vindex.KeyRange, len(sizes))
	for i, size := range sizes {
		w.read(m.Sources[i], size)
		rows += size.Rows
		if m.KeepsIDs {
			from[i] = rangeOf(m.Sources[i])
		}
	}
	for _, target := range m.Targets {
		keys := rangeOf(target)
		var received Size
		senders := 0
		for i, size := range sizes {
			share := shareOf(m.Table.GetOnTargets(), from[i], keys)
			received.addShare(size, share)
			if share > 0 && size.Rows > 0 {
				senders++
			}
		}
		growth := orderedGrowth
		if senders > 1 {
			growth = interleavedGrowth
		}
		w.write(target, received, growth)
	}
	w.AddEntries(m.Targets, rows*uint64(m.GlobalIndexes))
}

// shareOf returns the fraction of the rows with keyspace IDs in from that a target gets.
func shareOf(p *reshardv1.Placement, from, target vindex.KeyRange) float64 {
	switch {
	case p == nil:
		return 1
	case move.IsPinned(p):
		if target.Contains(move.PinnedID(p)) {
			return 1
		}
		return 0
	case target.Covers(from):
		return 1
	case overlap(from, from) == 0: // its bounds differ only after the eighth byte
		return 0
	}
	return overlap(from, target) / overlap(from, from)
}

// rangeOf returns all keyspace IDs for a shard whose name is no range, such as an import's source.
func rangeOf(s Shard) vindex.KeyRange {
	keys, err := vindex.ParseShardName(s.Name)
	if err != nil {
		return vindex.KeyRange{}
	}
	return keys
}

// overlap returns the fraction of all keyspace IDs that are in both ranges.
func overlap(a, b vindex.KeyRange) float64 {
	position := func(bound []byte, ifOpen float64) float64 {
		if len(bound) == 0 {
			return ifOpen
		}
		var padded [8]byte
		copy(padded[:], bound)
		return float64(binary.BigEndian.Uint64(padded[:])) / (1 << 64)
	}
	return max(0, min(position(a.End, 1), position(b.End, 1))-max(position(a.Start, 0), position(b.Start, 0)))
}
