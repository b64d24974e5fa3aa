// Package diff compares the tables of servers of which some follow the others, while all go on: by digests that the servers compute themselves,
// part by part, and row by row where these differ. Rows that are spread over several servers are compared as if they were on one.
//
// It changes nothing, opens no connection, and takes no lock. What it calls a difference is one that was there several times, behind the point
// up to which the copy follows, in a row that did not change meanwhile.
package diff

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// sumTries is how often the sums of a part are read before its rows are, which takes ten times as long.
	sumTries = 3
	// mostRead is how many rows of a part are compared one by one.
	mostRead = 3 * slowPart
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
	Query(ctx context.Context, sql string) (*client.Rows, error)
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
	// At is up to where rows were compared; nil at the end of the table.
	At move.Place
	// Rows were looked at in the part. Of Restless ones nobody knows whether they are right: they changed all the time, and the copy was never seen to have what the source had.
	Rows, Restless uint64
	Differences    []Difference
	// Unsure are the restless rows that can be named. What they are is not known.
	Unsure []Difference
}

// Pair are two sides, each of one server or of several that have different rows. It is for one goroutine at a time.
type Pair struct {
	Source, Copy []Session
	// There is the table on the side of the copy; nil if it has the same name in a database of the same name.
	There func(*move.Table) *move.Table
	// Settle waits until the copy has all that the source had when it was called.
	Settle func(ctx context.Context) error
	// Place says where the rows of the copy's table belong, and Ranges which of them each of its servers is to have; nil if any of them may have any row.
	Place  *move.Placement
	Ranges []vindex.KeyRange
	// strays are the rows of the part that was looked at last which are on the wrong server.
	strays []move.Place
	// size is that of the next part, also of the next table.
	size size
}

func (p *Pair) there(t *move.Table) *move.Table {
	if p.There == nil {
		return t
	}
	return p.There(t)
}

// compare compares a part: first as a whole, again when the copy has caught up, and then its rows. It tells of the first look.
func (p *Pair) compare(ctx context.Context, t *move.Table, of part, first func(look)) (Progress, error) {
	var most uint64
	for again := range sumTries {
		if again > 0 {
			if err := p.Settle(ctx); err != nil {
				return Progress{}, err
			}
		}
		began := time.Now()
		here, there, err := p.sums(ctx, t, of)
		if again == 0 && err == nil {
			first(look{rows: here.rows, took: time.Since(began), equal: here == there})
		}
		if err != nil || here == there {
			return Progress{Rows: here.rows}, err
		}
		most = max(here.rows, there.rows)
	}
	if t.Walkable() && most <= mostRead {
		return p.rows(ctx, t, of.Range)
	}
	for range looks {
		if err := p.Settle(ctx); err != nil {
			return Progress{}, err
		}
		here, there, err := p.sums(ctx, t, of)
		if err != nil || here == there {
			return Progress{Rows: here.rows}, err
		}
		if err := pause(ctx); err != nil {
			return Progress{}, err
		}
	}
	return p.whole(ctx, t, of.Range)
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
	before, err := p.sum(ctx, p.Source, t, r)
	if err == nil {
		err = p.Settle(ctx)
	}
	if err != nil {
		return Progress{}, err
	}
	there, err := p.sum(ctx, p.Copy, p.there(t), r)
	if err != nil {
		return Progress{}, ofCopy(err)
	}
	after, err := p.sum(ctx, p.Source, t, r)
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

func ofCopy(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrCopy, err)
}
