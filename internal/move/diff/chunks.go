package diff

import (
	"context"
	"fmt"
	"sync"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"

	"golang.org/x/sync/errgroup"
)

// maxKeySpread is the largest number of possible keys per row at which the next chunk boundary is
// computed instead of queried. It bounds the factor by which that chunk can be too large.
const maxKeySpread = 8

// maxUnreportedChunks limits the chunks that are planned but not yet reported. Up to this limit,
// other pairs continue while one chunk is slow.
const maxUnreportedChunks = 64

// Compare compares the rows of a table that follow the key after. It calls report for each chunk,
// serially and in key order. others are pairs with their own sessions on the same servers, which
// compare further chunks concurrently. Compare stops at the first error, including one from report.
func (p *Pair) Compare(
	ctx context.Context, t *move.Table, after move.Key, report func(Progress) error, others ...*Pair,
) error {
	sc := &scan{
		table: t, sizer: &p.sizer, after: after, report: report, slots: make(chan struct{}, maxUnreportedChunks),
		waiting: map[int]Progress{},
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, pair := range append([]*Pair{p}, others...) {
		g.Go(func() error { return sc.run(ctx, pair) })
	}
	return g.Wait()
}

// scan divides a table into chunks for one or more pairs.
type scan struct {
	table  *move.Table
	report func(Progress) error
	// slots is a semaphore with one token per unreported chunk.
	slots chan struct{}

	mu    sync.Mutex
	sizer *chunkSizer
	// after is where the next chunk starts, unless finished is true. planned and reported count
	// chunks.
	after             move.Key
	finished          bool
	planned, reported int
	// spread is the number of possible keys per row in the last chunk. It is 0 if unknown or above
	// maxKeySpread.
	spread float64
	// waiting holds the results that finished out of order, by chunk number.
	waiting map[int]Progress
}

// chunk is a key range with its sequence number and planned row count.
type chunk struct {
	move.Range
	number, rows int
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
		result, err := p.compareChunk(ctx, sc.table, next, func(l sample) { sc.observe(next, l) })
		if err != nil {
			return fmt.Errorf("compare %s: %w", sc.table, err)
		}
		result.LastKey, result.Differences = next.Upto, p.appendMisplaced(sc.table, result.Differences)
		if err := sc.done(next.number, result); err != nil {
			return err
		}
	}
}

// next plans the next chunk. ok is false at the end of the table.
func (sc *scan) next(ctx context.Context, side []Session) (next chunk, ok bool, err error) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if sc.finished {
		return next, false, nil
	}
	next = chunk{Range: move.Range{After: sc.after}, number: sc.planned, rows: sc.sizer.next()}
	if sc.planned > 0 && !sc.table.Seekable() { // a small chunk takes as long as a large one
		next.rows = unseekableChunkRows
	}
	if next.Upto, err = sc.chunkEnd(ctx, side, next.rows); err != nil {
		return next, false, err
	}
	sc.after, sc.finished, sc.planned = next.Upto, next.Upto == nil, sc.planned+1
	return next, true, nil
}

// chunkEnd returns the last key of a chunk of about n rows, or nil at the end of the table. For
// dense integer keys it computes the boundary. Only a server can order other keys, so it queries
// the first server that has enough rows left. It shortens the chunk if another server has far more
// rows in that range, such as all rows of one tenant.
func (sc *scan) chunkEnd(ctx context.Context, side []Session, n int) (move.Key, error) {
	t := sc.table
	if !t.HasKey() {
		return nil, nil
	}
	if sc.spread > 0 {
		if end, ok := t.AdvanceKey(sc.after,
			max(1, min(maxRowsComparedSingly/len(side), int(sc.spread*float64(n))))); ok {
			// Every server may hold every key.
			return end, nil
		}
	}
	r, limit := move.Range{After: sc.after}, max(1, n/len(side))
	for _, s := range side {
		_, next, err := s.QueryAll(ctx, t.NthKeySQL(r, limit))
		if err != nil {
			return nil, err
		}
		if len(next) > 0 {
			r.Upto, limit = t.KeyOf(client.Raw(next[0])), min(n, maxRowsComparedSingly/len(side))
		}
	}
	return r.Upto, nil
}

// observe updates the chunk size and key spread from the first checksum of a chunk.
func (sc *scan) observe(p chunk, l sample) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.sizer.observe(p.rows, l)
	sc.spread = 0
	if width, ok := sc.table.Width(p.Range); ok && width <= maxKeySpread*l.rows {
		sc.spread = float64(width) / float64(l.rows)
	}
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
			sc.finished = true
			return err
		}
		sc.reported++
		<-sc.slots
	}
}
