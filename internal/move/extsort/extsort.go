// Package extsort sorts more byte strings than fit in memory. A Buffer collects records, Write
// stores them as a sorted run, and Merge combines runs. Equal records are kept once.
//
// Runs are in a Store, which may be on another machine. Each run names its predecessor, so one
// Chain value identifies all runs of a writer, and another process can continue from it. Runs have
// random IDs and never change. A writer that has crashed or been replaced therefore cannot damage
// a chain.
package extsort

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
)

// A block starts with the Chain before its run, and a byte that is 1 in the run's last block. The
// records follow, each after its length.
const (
	headerBytes, lastFlagAt = 9, 8
	// BlockBytes is the size of a block, and so the memory of an open run. It fills four pages of
	// InnoDB.
	BlockBytes = 62 << 10
	// blocksPerPut is the number of blocks that share a commit.
	blocksPerPut = 16
)

// ErrLost means that a Store lacks a part of a chain. The records must be collected again.
var ErrLost = errors.New("a sorted run is missing or damaged")

// Store keeps the blocks of runs.
type Store interface {
	// Put stores consecutive blocks of a run, starting with the number first.
	Put(ctx context.Context, run uint64, first int, blocks [][]byte) error
	// Get returns a block, or nil if it does not exist.
	Get(ctx context.Context, run uint64, block int) ([]byte, error)
}

// Chain identifies a run and all its predecessors. The zero value has no runs.
type Chain uint64

// Source returns the next record in ascending order, or nil at the end. Records stay valid, and
// must not be modified.
type Source func(ctx context.Context) ([]byte, error)

// Buffer holds less than 4 GiB of unsorted records. The zero value is ready to use.
type Buffer struct {
	data  []byte
	items []item
}

// item locates a record. Its first bytes decide most comparisons without a cache miss.
type item struct {
	prefix     uint64
	start, end uint32
}

const itemBytes = 16

// Add copies a record, which must not be empty.
func (b *Buffer) Add(record []byte) {
	var prefix [8]byte
	copy(prefix[:], record)
	start := len(b.data)
	b.data = append(b.data, record...)
	b.items = append(b.items, item{binary.BigEndian.Uint64(prefix[:]), uint32(start), uint32(len(b.data))})
}

// Size returns the bytes of memory that the records take.
func (b *Buffer) Size() int { return len(b.data) + itemBytes*len(b.items) }

// Take empties the buffer, and returns its records.
func (b *Buffer) Take() Source {
	data, items := b.data, b.items
	*b = Buffer{}
	slices.SortFunc(items, func(x, y item) int {
		if x.prefix != y.prefix {
			return cmp.Compare(x.prefix, y.prefix)
		}
		return bytes.Compare(data[x.start:x.end], data[y.start:y.end])
	})
	return func(context.Context) ([]byte, error) {
		if len(items) == 0 {
			return nil, nil
		}
		first := items[0]
		items = items[1:]
		return data[first.start:first.end], nil
	}
}

// Write stores records as a run, and returns the chain that adds it to previous.
func Write(ctx context.Context, store Store, previous Chain, records Source) (Chain, error) {
	run := rand.Uint64() | 1 // never the empty chain
	newBlock := func() []byte {
		return append(binary.BigEndian.AppendUint64(make([]byte, 0, BlockBytes), uint64(previous)), 0)
	}
	var full [][]byte
	stored := 0
	block := newBlock()
	for {
		record, err := records(ctx)
		if err != nil {
			return 0, err
		}
		if record == nil {
			block[lastFlagAt] = 1
			return Chain(run), store.Put(ctx, run, stored, append(full, block))
		}
		if len(block)+binary.MaxVarintLen32+len(record) > BlockBytes {
			full = append(full, block)
			block = newBlock()
		}
		if len(full) == blocksPerPut {
			if err := store.Put(ctx, run, stored, full); err != nil {
				return 0, err
			}
			stored += len(full)
			full = nil
		}
		block = append(binary.AppendUvarint(block, uint64(len(record))), record...)
	}
}

// Open returns at most limit sources, which together have the records of a chain. If it has more
// runs, Open first merges them into longer ones, limit at a time. The limit is at least 2. Open and
// the sources fail with ErrLost if a block is missing.
func Open(ctx context.Context, store Store, chain Chain, limit int) ([]Source, error) {
	var merged Chain
	for {
		var sources []Source
		for chain != 0 && len(sources) < max(2, limit) {
			r := &reader{store: store, run: uint64(chain)}
			if err := r.fetch(ctx); err != nil {
				return nil, err
			}
			sources = append(sources, r.next)
			chain = r.previous
		}
		if chain == 0 && merged == 0 {
			return sources, nil
		}
		var err error
		if merged, err = Write(ctx, store, merged, Merge(sources)); err != nil {
			return nil, err
		}
		if chain == 0 { // the pass is complete
			chain, merged = merged, 0
		}
	}
}

// reader reads one run.
type reader struct {
	store    Store
	run      uint64
	previous Chain
	fetched  int    // blocks
	rest     []byte // of the current block
	isLast   bool
}

func (r *reader) fetch(ctx context.Context) error {
	block, err := r.store.Get(ctx, r.run, r.fetched)
	if err != nil {
		return err
	}
	if len(block) < headerBytes {
		return ErrLost
	}
	r.fetched++
	r.previous = Chain(binary.BigEndian.Uint64(block))
	r.isLast = block[lastFlagAt] == 1
	r.rest = block[headerBytes:]
	return nil
}

func (r *reader) next(ctx context.Context) ([]byte, error) {
	for len(r.rest) == 0 {
		if r.isLast {
			return nil, nil
		}
		if err := r.fetch(ctx); err != nil {
			return nil, err
		}
	}
	length, n := binary.Uvarint(r.rest)
	if n <= 0 || length > uint64(len(r.rest)-n) {
		return nil, ErrLost
	}
	record := r.rest[n : n+int(length)]
	r.rest = r.rest[n+int(length):]
	return record, nil
}

// Merge returns the distinct records of all sources.
func Merge(sources []Source) Source {
	// Each source starts at a nil record, which counts as already returned.
	var last []byte
	open := make(heads, len(sources))
	for i, s := range sources {
		open[i].source = s
	}
	return func(ctx context.Context) (_ []byte, err error) {
		for len(open) > 0 {
			first := &open[0]
			if !bytes.Equal(first.record, last) {
				last = first.record
				return last, nil
			}
			if first.record, err = first.source(ctx); err != nil {
				return nil, err
			}
			if first.record == nil {
				heap.Pop(&open)
			} else {
				heap.Fix(&open, 0)
			}
		}
		return nil, nil
	}
}

// head is the current record of a source.
type head struct {
	record []byte
	source Source
}

// heads implements heap.Interface.
type heads []head

func (h heads) Len() int           { return len(h) }
func (h heads) Less(i, j int) bool { return bytes.Compare(h[i].record, h[j].record) < 0 }
func (h heads) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *heads) Push(x any)        { *h = append(*h, x.(head)) }

func (h *heads) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
