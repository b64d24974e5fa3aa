package copy

import (
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Table is a table that is copied.
type Table struct {
	*move.Table
	// Place says where its rows belong; nil if all of them go to every target.
	Place *move.Placement
	// Into is its name on the targets, if that is another.
	Into string
	// Fixed are the columns by which rows are placed, on either side: a statement that changes one is not followed.
	Fixed []string
	// Whole says that all of its rows come from this source, whatever others there are.
	Whole bool
}

// Change is a changed row as it is written. From and To are the targets that had it before and have it now, as places in the list of targets.
type Change struct {
	Table         int
	Before, After move.Row
	From, To      int
}

// changeBytes is what a change takes in memory besides the values of its rows: about 320 where it is kept, and 280 in a batch.
const changeBytes = 600

// size is about how much memory the change takes until it is written, in bytes.
func (c *Change) size() int { return changeBytes + c.Before.Size() + c.After.Size() }

// everywhere and nowhere stand for a target.
const everywhere, nowhere = -1, -2

// ErrNowhere says that a row belongs to none of the targets.
var ErrNowhere = errors.New("the row belongs to no target")

// Router says which rows go where. Keep is for one goroutine at a time.
type Router struct {
	tables []Table
	// readers are those of the tables.
	readers []*move.Reader
	// ranges are those of the targets. Rows outside of all are an error, unless the source has more shards than this one.
	ranges []vindex.KeyRange
	known  map[*event.Table]int
	buffer [64]byte
	// changes is room for those of one event, so that what is kept grows once.
	changes []Change
}

// NewRouter makes a router for targets of these key ranges.
func NewRouter(tables []Table, ranges []vindex.KeyRange) *Router {
	r := &Router{tables: tables, ranges: ranges, known: map[*event.Table]int{}}
	for _, t := range tables {
		r.readers = append(r.readers, t.NewReader())
	}
	return r
}

// Keep is for feed.Config: it keeps the changes of the router's tables.
func (r *Router) Keep(kept []Change, rows *event.Rows) (all []Change, size int, err error) {
	at, err := r.find(rows.Table)
	if err != nil || at < 0 {
		return kept, 0, err
	}
	t, changes := r.tables[at], r.changes[:0]
	defer func() { clear(changes); r.changes = changes }()
	for rows.Next() {
		c, before, after := Change{Table: at}, rows.Before(), rows.After()
		if c.Before, c.After, err = r.readers[at].Changed(before, after); err != nil {
			return nil, 0, err
		}
		if c.To, err = r.place(t, after); err != nil {
			return nil, 0, err
		}
		if c.From = c.To; before == nil || after == nil || t.Place != nil && !t.Place.Alike(before, after) {
			if c.From, err = r.place(t, before); err != nil {
				return nil, 0, err
			}
		}
		if c.From != c.To || t.Into != "" { // under another name it may have triggers, which count on whole rows
			c.After = c.After.Whole()
		}
		changes, size = append(changes, c), size+c.size()
	}
	return append(kept, changes...), size, rows.Err()
}

// find returns the number of a table, or -1. It tells the stream about the columns what only their definitions say, so that keys have the same literals as in what is read.
func (r *Router) find(t *event.Table) (int, error) {
	at, ok := r.known[t]
	if !ok {
		at = -1
		for i, own := range r.tables {
			if own.Database == t.Database && own.Name == t.Name {
				at = i
			}
		}
		if at >= 0 {
			if err := r.tables[at].Define(t); err != nil {
				return 0, fmt.Errorf("%w: %w", ErrAltered, err)
			}
		}
		if len(r.known) > 10_000 { // descriptions change with each DDL
			clear(r.known)
		}
		r.known[t] = at
	}
	return at, nil
}

// place is the target of a row, which may be nil.
func (r *Router) place(t Table, row *event.Row) (int, error) {
	if row == nil {
		return nowhere, nil
	}
	if t.Place == nil {
		return everywhere, nil
	}
	id, ok, err := t.Place.IDOf(row, r.buffer[:])
	if err != nil {
		return nowhere, err
	}
	return r.target(t, id, ok)
}

// target is the place of the target whose range has an id.
func (r *Router) target(t Table, id []byte, ok bool) (int, error) {
	for i, own := range r.ranges {
		if ok && own.Contains(id) {
			return i, nil
		}
	}
	return nowhere, fmt.Errorf("table %s, keyspace id %x: %w", t, id, ErrNowhere)
}
