package indexes

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/pelorusdb/pelorus/internal/move/extsort"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file compares sorted entries with those that the index tables have, in one pass over both.

const (
	// A round has up to roundEntriesPerShard entries for each shard, and maxRoundEntries in all. A
	// replica applies consecutive statements at the same time, so each should fill many pages.
	roundEntriesPerShard, maxRoundEntries = 10_000, 200_000
	// suspectBits is the size of the set of suspects.
	suspectBits = 1 << 26
)

// roundEntries returns the number of entries that are processed at once.
func (s *servers) roundEntries() int { return min(maxRoundEntries, roundEntriesPerShard*len(s.shards)) }

// round is a part of the sorted entries of one target.
type round struct {
	target int
	// byShard has the entries by the shard that stores them.
	byShard [][]globalindex.Entry
	// isFull is false for the short round that ends a target. Small tables thus never pause.
	isFull bool
}

// eachRound calls visit for the records in order, and adds the possible duplicates to suspected.
func (s *sorter) eachRound(
	ctx context.Context, records extsort.Source, suspected *suspects, visit func(round) error,
) error {
	r := round{byShard: make([][]globalindex.Entry, len(s.shards))}
	size := 0
	var previous globalindex.Entry
	for {
		record, err := records(ctx)
		if err != nil {
			return err
		}
		endsTarget := record == nil || int(record[0]) != r.target
		r.isFull = size == s.roundEntries()
		if r.isFull || endsTarget && size > 0 {
			if err := visit(r); err != nil {
				return err
			}
			size = 0
			clear(r.byShard)
		}
		if record == nil {
			return nil
		}
		if endsTarget {
			r.target = int(record[0])
			previous = globalindex.Entry{}
		}
		entry, err := globalindex.ParseSortKey(record[1:])
		if err != nil {
			return err
		}
		if s.targets[r.target].Unique {
			suspected.addIfDuplicate(&previous, &entry)
			previous = entry
		}
		shard := globalindex.ShardOf(s.shards, entry.Hash)
		if shard < 0 {
			return errUncovered
		}
		r.byShard[shard] = append(r.byShard[shard], entry)
		size++
	}
}

// cursor reads an index table on one shard in key order.
type cursor struct {
	// read returns the entries that follow after, and whether there may be more.
	read func(ctx context.Context, after globalindex.Entry) (_ []globalindex.Entry, hasMore bool, _ error)
	// suspected, if it is not nil, receives the possible duplicates among the stored entries.
	suspected *suspects
	// passed counts the entries up to the cursor, and used those that lead to a row.
	passed, used int64

	page  []globalindex.Entry
	ended bool
	// last is the last passed entry, and general the last one without a digest.
	last, general globalindex.Entry
	isGeneralUsed bool
}

// newCursors returns a cursor at the start of an index table for each shard.
func (s *servers) newCursors(table string, progress func()) []cursor {
	limit := max(1, s.roundEntries()/len(s.shards))
	cursors := make([]cursor, len(s.shards))
	for shard := range cursors {
		cursors[shard].read = func(ctx context.Context, after globalindex.Entry) ([]globalindex.Entry, bool, error) {
			progress()
			rows, err := s.query(ctx, shard, globalindex.PageSQL(table, after, limit))
			page := make([]globalindex.Entry, len(rows))
			for i := 0; err == nil && i < len(rows); i++ {
				page[i], err = globalindex.ParseEntry(rows[i])
			}
			return page, len(rows) == limit, err
		}
	}
	return cursors
}

// advance passes the entries up to and including upto, or all if that is nil.
func (c *cursor) advance(ctx context.Context, upto *globalindex.Entry) error {
	for {
		if len(c.page) == 0 && !c.ended {
			page, hasMore, err := c.read(ctx, c.last)
			if err != nil {
				return err
			}
			c.page, c.ended = page, !hasMore
		}
		if len(c.page) == 0 || upto != nil && c.page[0].Compare(upto) > 0 {
			return nil
		}
		if c.suspected != nil {
			c.suspected.addIfDuplicate(&c.last, &c.page[0])
		}
		c.last, c.page = c.page[0], c.page[1:]
		c.passed++
		if len(c.last.Digest) == 0 {
			c.general, c.isGeneralUsed = c.last, false
		}
	}
}

// uncovered returns those of the needed entries that no stored one covers. They must be in order,
// and follow those of earlier calls.
func (c *cursor) uncovered(ctx context.Context, needed []globalindex.Entry) (out []globalindex.Entry, _ error) {
	for i := range needed {
		e := &needed[i]
		if err := c.advance(ctx, e); err != nil {
			return nil, err
		}
		// A row can have both entries, and neither is an orphan: a fill stores no digest, and a
		// later claim does. A restore claims for every row that was written in the last seconds.
		hasGeneral := c.general.Covers(e)
		hasExact := len(c.last.Digest) > 0 && c.last.Covers(e)
		if hasGeneral && !c.isGeneralUsed {
			c.used++
			c.isGeneralUsed = true
		}
		if hasExact {
			c.used++
		}
		if !hasGeneral && !hasExact {
			out = append(out, *e)
		}
	}
	return out, nil
}

// suspects is a set of entries whose rows need a closer look. Sorted entries prove no fault,
// because rows change during the scan, and different values can share a hash. The set has a fixed
// size, and so may include more than was added. It is safe for concurrent use. A nil set includes
// everything.
type suspects struct {
	shards []vschema.ShardInfo

	mu      sync.Mutex
	bits    []byte // by hash; nil while the set is empty
	onShard map[int]bool
}

func suspectBit(e *globalindex.Entry) (at uint64, mask byte) {
	bit := xxhash.Sum64(e.Hash) % suspectBits
	return bit / 8, 1 << (bit % 8)
}

func (s *suspects) add(e *globalindex.Entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bits == nil {
		s.bits, s.onShard = make([]byte, suspectBits/8), map[int]bool{}
	}
	at, mask := suspectBit(e)
	s.bits[at] |= mask
	s.onShard[vschema.Locate(s.shards, e.KeyspaceID)] = true
}

// addIfDuplicate adds two adjacent entries if they have one hash and name different shards.
func (s *suspects) addIfDuplicate(a, b *globalindex.Entry) {
	if bytes.Equal(a.Hash, b.Hash) && vschema.Locate(s.shards, a.KeyspaceID) != vschema.Locate(s.shards, b.KeyspaceID) {
		s.add(a)
		s.add(b)
	}
}

// includesShard reports whether a shard may have the row of a suspect.
func (s *suspects) includesShard(shard int) bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.onShard[shard]
}

// filter removes the rows that are no suspects.
func (s *suspects) filter(rows []row) []row {
	if s == nil {
		return rows
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(rows, func(r row) bool {
		at, mask := suspectBit(&r.entry)
		return s.bits == nil || s.bits[at]&mask == 0
	})
}
