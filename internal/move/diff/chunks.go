package diff

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
)

// unseekableChunkRows is the chunk size if the server must scan the table for every chunk.
const unseekableChunkRows = 200_000

// newSizer returns the sizer for checksums.
func newSizer() *chunk.Sizer {
	return chunk.NewSizer(chunk.Limits{
		FirstRows: 2000, MinRows: 100, Growth: 2,
		// Above this size the overhead of a statement is negligible, while reading a chunk again
		// gets more expensive.
		MaxRows: 40_000,
		// A long read delays the purge of old row versions.
		Duration:       300 * time.Millisecond,
		UnseekableRows: unseekableChunkRows,
		WorstCaseRows:  maxRowsComparedSingly,
	})
}

// maxUnreportedChunks limits the chunks that are planned but not yet reported. Up to this limit,
// other pairs continue while one chunk is slow.
const maxUnreportedChunks = 64

// Compare compares the rows of a table that follow the key after. It calls report for each chunk,
// serially and in key order. others are pairs with their own sessions on the same servers, which
// compare further chunks concurrently. Compare stops at the first error, including one from report.
func (p *Pair) Compare(
	ctx context.Context, t *move.Table, after move.Key, report func(Progress) error, others ...*Pair,
) error {
	if p.sizer == nil {
		p.sizer = newSizer()
	}
	if !t.Seekable() {
		defer func() { p.sizer = nil }() // its chunks would be far too large for the next table
	}
	sc := &scan{
		table: t, chunks: chunk.NewScan(t, after, p.sizer), report: report,
		slots: make(chan struct{}, maxUnreportedChunks), waiting: map[int]Progress{},
	}
	pairs := append([]*Pair{p}, others...)
	return fanout.UntilError(ctx, len(pairs), pairs, func(ctx context.Context, _ int, pair *Pair) error {
		return sc.run(ctx, pair)
	})
}

// scan distributes the chunks of a table to one or more pairs.
type scan struct {
	table  *move.Table
	report func(Progress) error
	// slots is a semaphore with one token per unreported chunk.
	slots chan struct{}

	mu     sync.Mutex
	chunks *chunk.Scan
	// planned and reported count chunks. failed is true once report has returned an error.
	planned, reported int
	failed            bool
	// waiting holds the results that finished out of order, by chunk number.
	waiting map[int]Progress
}

// numberedChunk is a chunk with its sequence number.
type numberedChunk struct {
	chunk.Chunk
	number int
}

// run compares chunks on one pair until none remain.
func (sc *scan) run(ctx context.Context, p *Pair) error {
	for {
		select {
		case sc.slots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		next, ok, err := sc.next(ctx, p.Source)
		if err != nil {
			return fmt.Errorf("find the next chunk of %s: %w", sc.table, err)
		}
		if !ok {
			<-sc.slots
			return nil
		}
		result, err := p.compareChunk(ctx, sc.table, next.Chunk, func(r chunk.Result) { sc.observe(next.Chunk, r) })
		if err != nil {
			return fmt.Errorf("compare %s: %w", sc.table, err)
		}
		result.LastKey = next.Upto
		result.Differences = p.appendMisplaced(sc.table, result.Differences)
		if err := sc.done(next.number, result); err != nil {
			return err
		}
	}
}

// next plans the next chunk. ok is false at the end of the table.
func (sc *scan) next(ctx context.Context, side []Session) (next numberedChunk, ok bool, err error) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if sc.failed || sc.chunks.Done() {
		return next, false, nil
	}
	servers := make([]chunk.Server, len(side))
	for i, s := range side {
		servers[i] = s
	}
	if next.Chunk, err = sc.chunks.Next(ctx, servers...); err != nil {
		return next, false, err
	}
	next.number = sc.planned
	sc.planned++
	return next, true, nil
}

// observe adapts later chunks to the first checksum of a chunk.
func (sc *scan) observe(c chunk.Chunk, r chunk.Result) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.chunks.Observe(c, r)
}

// done stores the result of a chunk and reports all results that are now in order.
func (sc *scan) done(number int, result Progress) error {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.waiting[number] = result
	for {
		result, ok := sc.waiting[sc.reported]
		if !ok {
			return nil
		}
		delete(sc.waiting, sc.reported)
		if err := sc.report(result); err != nil { // the count is not advanced, so no later chunk is reported
			sc.failed = true
			return err
		}
		sc.reported++
		<-sc.slots
	}
}
