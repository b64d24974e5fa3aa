// Package diff compares the tables of servers of which some follow the others, while all go on: by digests that the servers compute themselves,
// part by part, and row by row where these differ. Rows that are spread over several servers are compared as if they were on one.
//
// It changes nothing, opens no connection, and takes no lock. What it calls a difference is one that was there several times, behind the point
// up to which the copy follows, in a row that did not change meanwhile.
package diff

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"

	"golang.org/x/sync/errgroup"
)

const (
	// partTime is how long a server should work on one part: a statement that reads for long keeps old versions of rows.
	partTime = 300 * time.Millisecond
	// firstPart, leastPart and mostPart are numbers of rows.
	firstPart, leastPart, mostPart = 2000, 100, 200_000
	// mostRead is how many rows of a part are compared one by one.
	mostRead = 3 * mostPart
	// lookEvery is the pause between two looks at rows that differ: what only one of the servers shows yet is soon there on both.
	lookEvery = 300 * time.Millisecond
	// looks is how often rows are read before those that never stand still are given up, proofs how often a difference must be there.
	looks, proofs = 8, 2
)

// ErrCopy is in the chain of errors that came from the copy, and not from the source.
var ErrCopy = errors.New("the copy can't be read")

// Session is a connection to one server, prepared by move.Session.
type Session interface {
	QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error)
	ServerVersion() string
}

// What is how a row of the copy differs.
type What string

// The differences.
const (
	Missing What = "missing"
	Extra   What = "extra"
	Changed What = "different"
	// Misplaced is for rows that the copy has, on the wrong one of its servers.
	Misplaced What = "misplaced"
	// Somewhere is for rows that can't be told apart, or are too many to be named.
	Somewhere What = "different somewhere"
)

// Difference is a row that is not the same on both servers.
type Difference struct {
	Table *move.Table
	Row   move.Place
	What  What
}

// Progress is what is known after a part.
type Progress struct {
	// At is the last row that was compared; nil at the end of the table.
	At move.Place
	// Rows were compared in the part, of which Restless changed all the time.
	Rows, Restless uint64
	Differences    []Difference
}

// Pair are two sides, each of one server or of several that have different rows. It is for one goroutine at a time.
type Pair struct {
	Source, Copy []Session
	// Ahead are further sessions on the source's servers, by which the next part is found while one is compared; nil is to find it afterwards.
	Ahead []Session
	// There is the table on the side of the copy; nil if it has the same name in a database of the same name.
	There func(*move.Table) *move.Table
	// Settle waits until the copy has all that the source had when it was called.
	Settle func(ctx context.Context) error
	// Strays finds the rows of a part that are on the wrong one of the copy's servers, by the sessions in Copy; nil if any of them may have any row.
	Strays func(ctx context.Context, r move.Range) ([]move.Place, error)
	// strays are those of the part that was looked at last.
	strays []move.Place
	// part is how many rows a part has.
	part int
}

func (p *Pair) there(t *move.Table) *move.Table {
	if p.There == nil {
		return t
	}
	return p.There(t)
}

// Compare compares a table, from behind a place on, and tells of each part. It ends with the table, with the first error, or with that of tell.
func (p *Pair) Compare(ctx context.Context, t *move.Table, after move.Place, tell func(Progress) error) error {
	p.part = cmp.Or(p.part, firstPart)
	upto, err := p.next(ctx, p.Source, t, after, p.part)
	for {
		if err != nil {
			return fmt.Errorf("find the next part of %s: %w", t, err)
		}
		r := move.Range{After: after, Upto: upto}
		ahead := make(chan func() (move.Place, error), 1)
		if upto != nil && p.Ahead != nil {
			part := p.part
			go func() {
				next, err := p.next(ctx, p.Ahead, t, upto, part)
				ahead <- func() (move.Place, error) { return next, err }
			}()
		} else {
			ahead <- func() (move.Place, error) { return p.next(ctx, p.Source, t, upto, p.part) }
		}
		began := time.Now()
		found, failed := p.compare(ctx, t, r)
		next := <-ahead
		if failed != nil {
			return fmt.Errorf("compare %s: %w", t, failed)
		}
		found.Differences = p.astray(t, found.Differences)
		if p.part = fit(p.part, time.Since(began)); !t.Seekable() { // a small part takes as long as a large one
			p.part = mostPart
		}
		found.At = r.Upto
		if err := tell(found); err != nil || r.Upto == nil {
			return err
		}
		after = r.Upto
		upto, err = next()
	}
}

// next is where the next part ends, nil at the end of the table. Nobody but a server knows the order of keys, so the first server that has enough rows left says it; the others
// then have about as many up to there.
func (p *Pair) next(ctx context.Context, side []Session, t *move.Table, after move.Place, part int) (move.Place, error) {
	if !t.Walkable() {
		return nil, nil
	}
	for _, s := range side {
		_, next, err := s.QueryAll(ctx, t.Next(after, max(1, part/len(side))))
		if err != nil {
			return nil, err
		}
		if len(next) > 0 {
			return t.PlaceOf(client.Raw(next[0])), nil
		}
	}
	return nil, nil
}

// fit is how many rows the next part should have, after one of n rows has taken so long. It at most doubles.
func fit(n int, took time.Duration) int {
	next := float64(n) * min(2, float64(partTime)/float64(max(took, time.Microsecond)))
	return max(leastPart, min(mostPart, int(next)))
}

// compare compares a part: first as a whole, once more when the copy has caught up, and then its rows.
func (p *Pair) compare(ctx context.Context, t *move.Table, r move.Range) (Progress, error) {
	var most uint64
	for again := range 2 {
		if again > 0 {
			if err := p.Settle(ctx); err != nil {
				return Progress{}, err
			}
		}
		here, there, err := p.sums(ctx, t, r)
		if err != nil || here == there {
			return Progress{Rows: here.rows}, err
		}
		most = max(here.rows, there.rows)
	}
	if t.Walkable() && most <= mostRead {
		return p.rows(ctx, t, r)
	}
	for range looks {
		if err := p.Settle(ctx); err != nil {
			return Progress{}, err
		}
		here, there, err := p.sums(ctx, t, r)
		if err != nil || here == there {
			return Progress{Rows: here.rows}, err
		}
		if err := pause(ctx); err != nil {
			return Progress{}, err
		}
	}
	return p.whole(ctx, t, r)
}

func pause(ctx context.Context) error {
	select {
	case <-time.After(lookEvery):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// whole judges a part whose rows can't be told apart, or are too many, and that was different at every look: if it does not change, the copy is wrong.
func (p *Pair) whole(ctx context.Context, t *move.Table, r move.Range) (Progress, error) {
	before, err := sum(ctx, p.Source, t, r)
	if err == nil {
		err = p.Settle(ctx)
	}
	if err != nil {
		return Progress{}, err
	}
	there, err := sum(ctx, p.Copy, p.there(t), r)
	if err != nil {
		return Progress{}, ofCopy(err)
	}
	after, err := sum(ctx, p.Source, t, r)
	switch {
	case err != nil:
		return Progress{}, err
	case there == before || there == after:
		return Progress{Rows: after.rows}, nil
	case before != after:
		return Progress{Rows: after.rows, Restless: after.rows}, nil
	}
	return Progress{Rows: after.rows, Differences: []Difference{{Table: t, What: Somewhere}}}, nil
}

// total is what move.Table.Sum reads.
type total struct {
	rows uint64
	sum  string
}

// sum adds up what the servers of a side compute, all at the same time.
func sum(ctx context.Context, side []Session, t *move.Table, r move.Range) (total, error) {
	parts := make([]total, len(side))
	digests := make([]*big.Int, len(side))
	var g errgroup.Group
	for i, s := range side {
		g.Go(func() (err error) {
			fl, _, unknown := flavor.Detect(s.ServerVersion())
			_, rows, err := s.QueryAll(ctx, t.Sum(r, unknown == nil && fl.Has(flavor.BitwiseBytes)))
			if err != nil {
				return err
			}
			if len(rows) != 1 || len(rows[0]) != 2 {
				return errors.New("the answer is no sum")
			}
			digest, ok := new(big.Int).SetString(rows[0][1].String(), 10)
			if !ok {
				return fmt.Errorf("the digest %q is no number", rows[0][1])
			}
			digests[i] = digest
			parts[i].rows, err = strconv.ParseUint(rows[0][0].String(), 10, 64)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return total{}, err
	}
	var out total
	all := new(big.Int)
	for i := range parts {
		out.rows += parts[i].rows
		if t.Walkable() {
			all.Xor(all, digests[i])
		} else {
			all.Add(all, digests[i])
		}
	}
	out.sum = all.String()
	return out, nil
}

// sums reads the sums of a part, which both servers compute at the same time. What one of them fails at does not break off the other. Of several servers each has less to
// compute than a source that has all rows, so they tell meanwhile which rows they have.
func (p *Pair) sums(ctx context.Context, t *move.Table, r move.Range) (here, there total, err error) {
	var g errgroup.Group
	var missing error
	g.Go(func() (err error) { here, err = sum(ctx, p.Source, t, r); return err })
	g.Go(func() error {
		if there, missing = sum(ctx, p.Copy, p.there(t), r); missing == nil && p.Strays != nil {
			p.strays, missing = p.Strays(ctx, r)
		}
		return nil
	})
	if err := g.Wait(); err != nil {
		return here, there, err
	}
	return here, there, ofCopy(missing)
}

func ofCopy(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrCopy, err)
}

// content are the digests of rows by their places; what is absent is "".
type content map[string]string

func read(ctx context.Context, side []Session, t *move.Table, r move.Range, places map[string]move.Place) (content, error) {
	out := content{}
	for _, s := range side {
		_, rows, err := s.QueryAll(ctx, t.Rows(r))
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			at := t.PlaceOf(client.Raw(row))
			key := at.String()
			if _, known := places[key]; !known {
				places[key] = at
			}
			// The same key on two servers of a side is two rows, which no one server can have.
			out[key] += row[len(row)-1].String()
		}
	}
	return out, nil
}

// rows compares the rows of a part. The source is read before and after the copy: a row that is the same both times was so all the while, and the copy
// must have it, since it has all that the source had at first. A row that changed back in between can deceive once, but hardly again.
func (p *Pair) rows(ctx context.Context, t *move.Table, r move.Range) (Progress, error) {
	places := map[string]move.Place{}
	proven := map[string]int{}
	what := map[string]What{}
	var out Progress
	for look := range looks {
		if look > 0 {
			if err := pause(ctx); err != nil {
				return Progress{}, err
			}
		}
		before, err := read(ctx, p.Source, t, r, places)
		if err == nil {
			err = p.Settle(ctx)
		}
		if err != nil {
			return Progress{}, err
		}
		there, err := read(ctx, p.Copy, p.there(t), r, places)
		if err != nil {
			return Progress{}, ofCopy(err)
		}
		after, err := read(ctx, p.Source, t, r, places)
		if err != nil {
			return Progress{}, err
		}
		out.Rows = uint64(len(after))
		open := false
		for key := range places {
			a, b, c := before[key], there[key], after[key]
			_, suspect := proven[key]
			switch {
			case b == a || b == c:
				delete(proven, key)
				continue
			case look > 0 && !suspect:
				continue // it was right at an earlier look, or is new: its part is compared as it was found
			case a == c:
				proven[key]++
				what[key] = whatOf(a, b)
			default:
				proven[key] = 0
			}
			open = open || proven[key] < proofs
		}
		if !open {
			break
		}
	}
	for _, key := range slices.Sorted(maps.Keys(proven)) {
		if proven[key] < proofs {
			out.Restless++
			continue
		}
		out.Differences = append(out.Differences, Difference{Table: t, Row: places[key], What: what[key]})
	}
	return out, nil
}

func whatOf(source, there string) What {
	switch "" {
	case source:
		return Extra
	case there:
		return Missing
	}
	return Changed
}
