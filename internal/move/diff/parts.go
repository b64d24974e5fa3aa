package diff

import (
	"context"
	"fmt"
	"sync"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"

	"golang.org/x/sync/errgroup"
)

// sparse is how many keys may fit into a part for each of its rows if the end of the next one is to be counted off, and not looked for. It bounds by how much that part may be too large.
const sparse = 8

// mostUntold is how many parts may be cut off and not yet told of: others go on while one takes long.
const mostUntold = 64

// Compare compares a table, from behind a place on, and tells of each part, in their order and of one at a time. Others are pairs of the same sides with sessions of their own, which compare
// further parts meanwhile. It ends with the table, with the first error, or with that of tell.
func (p *Pair) Compare(ctx context.Context, t *move.Table, after move.Place, tell func(Progress) error, others ...*Pair) error {
	w := &walk{table: t, size: &p.size, after: after, tell: tell, untold: make(chan struct{}, mostUntold), waiting: map[int]Progress{}}
	work, ctx := errgroup.WithContext(ctx)
	for _, pair := range append([]*Pair{p}, others...) {
		work.Go(func() error { return w.run(ctx, pair) })
	}
	return work.Wait()
}

// walk cuts a table into parts for some pairs.
type walk struct {
	table *move.Table
	tell  func(Progress) error
	// untold has something for each part that is not told of yet.
	untold chan struct{}

	mu   sync.Mutex
	size *size
	// after is where the next part begins, unless it is over; cut counts the parts, and told those that were told of.
	after     move.Place
	over      bool
	cut, told int
	// spread is how many keys fitted into the last part for each row; 0 if that is not known, or sparse.
	spread float64
	// waiting are parts that were done before earlier ones, by their numbers.
	waiting map[int]Progress
}

// part is a range that is to have so many rows.
type part struct {
	move.Range
	number, rows int
}

// run compares one part after the other by a pair.
func (w *walk) run(ctx context.Context, p *Pair) error {
	for {
		select {
		case w.untold <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		next, ok, err := w.next(ctx, p.Source)
		if err != nil {
			return fmt.Errorf("find the next part of %s: %w", w.table, err)
		}
		if !ok {
			<-w.untold
			return nil
		}
		found, err := p.compare(ctx, w.table, next, func(l look) { w.learn(next, l) })
		if err != nil {
			return fmt.Errorf("compare %s: %w", w.table, err)
		}
		found.At, found.Differences = next.Upto, p.astray(w.table, found.Differences)
		if err := w.done(next.number, found); err != nil {
			return err
		}
	}
}

// next cuts the next part off; false if there is none.
func (w *walk) next(ctx context.Context, side []Session) (next part, ok bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.over {
		return next, false, nil
	}
	next = part{Range: move.Range{After: w.after}, number: w.cut, rows: w.size.next()}
	if w.cut > 0 && !w.table.Seekable() { // a small part takes as long as a large one
		next.rows = slowPart
	}
	if next.Upto, err = w.end(ctx, side, next.rows); err != nil {
		return next, false, err
	}
	w.after, w.over, w.cut = next.Upto, next.Upto == nil, w.cut+1
	return next, true, nil
}

// end is where a part of about n rows ends, nil at the end of the table. Numbers that lie close together are counted off. Of other keys nobody but a server knows the order, so the first one
// that has enough rows left says it. Others may have far more up to there, all rows of a tenant for example: then the part ends sooner.
func (w *walk) end(ctx context.Context, side []Session, n int) (move.Place, error) {
	t := w.table
	if !t.Walkable() {
		return nil, nil
	}
	if w.spread > 0 {
		if end, ok := t.Ahead(w.after, max(1, min(mostRead/len(side), int(w.spread*float64(n))))); ok { // each server may have each number
			return end, nil
		}
	}
	r, most := move.Range{After: w.after}, max(1, n/len(side))
	for _, s := range side {
		_, next, err := s.QueryAll(ctx, t.Nth(r, most))
		if err != nil {
			return nil, err
		}
		if len(next) > 0 {
			r.Upto, most = t.PlaceOf(client.Raw(next[0])), min(n, mostRead/len(side))
		}
	}
	return r.Upto, nil
}

// learn notes the first look at a part.
func (w *walk) learn(p part, l look) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.size.learn(p.rows, l)
	w.spread = 0
	if width, ok := w.table.Width(p.Range); ok && width <= sparse*l.rows {
		w.spread = float64(width) / float64(l.rows)
	}
}

// done tells of a part once those before it are told of, and of those that have waited for it.
func (w *walk) done(number int, found Progress) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiting[number] = found
	for {
		found, ok := w.waiting[w.told]
		if !ok {
			return nil
		}
		delete(w.waiting, w.told)
		if err := w.tell(found); err != nil { // no later part is told of, since this one is not counted
			w.over = true
			return err
		}
		w.told++
		<-w.untold
	}
}
