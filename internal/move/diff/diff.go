// Package diff compares tables between a source and a target that replicates from it, while both
// stay online. It compares server-side checksums chunk by chunk, and individual rows where the
// checksums differ. Either side can consist of several shards.
//
// It only reads, takes no locks and uses the caller's connections. It reports a difference only if
// it sees it repeatedly, after the target has caught up, in a row that did not change on the source
// in the meantime.
package diff

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// checksumAttempts is how often a chunk is checksummed before its rows are read, which takes
	// ten times as long.
	checksumAttempts = 3
	// maxRowsComparedSingly is the size of the largest chunk that is compared row by row.
	maxRowsComparedSingly = 3 * unseekableChunkRows
	// recheckDelay is the pause before differing rows are read again. It gives in-flight changes
	// time to reach both sides.
	recheckDelay = 300 * time.Millisecond
	// maxPasses is how often rows are read before those that keep changing are reported as
	// unverified. requiredConfirmations is how often a difference must be observed.
	maxPasses, requiredConfirmations = 8, 2
)

// ErrTarget is wrapped by errors that come from the target and not from the source.
var ErrTarget = errors.New("cannot read from the target")

// Session is a connection to one server, initialized with move.SessionSQL.
type Session interface {
	QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error)
	Query(ctx context.Context, sql string) (*client.Rows, error)
	ServerVersion() string
}

// Kind describes how a target row differs from the source.
type Kind string

// Kinds of differences.
const (
	Missing Kind = "missing"
	Extra   Kind = "extra"
	Changed Kind = "different"
	// Misplaced means that the row is on the wrong target shard.
	Misplaced Kind = "misplaced"
	// Unlocated means that the differing rows cannot be identified, because the table has no key or
	// the chunk is too large.
	Unlocated Kind = "different somewhere"
)

// Difference is a row that differs between source and target.
type Difference struct {
	Table *move.Table
	Row   move.Key
	Kind  Kind
}

// Progress is the result of comparing one chunk.
type Progress struct {
	// LastKey is the key up to which rows were compared. It is nil at the end of the table.
	LastKey move.Key
	// Rows counts the rows in the chunk. Unverified counts those that changed constantly and were
	// never seen to match, so their state is unknown.
	Rows, Unverified uint64
	Differences      []Difference
	// UnverifiedRows lists the unverified rows that can be identified. Their Kind is empty.
	UnverifiedRows []Difference
}

// Pair holds sessions on a source and a target. Each side is one server, or several with disjoint
// rows. A Pair is not safe for concurrent use.
type Pair struct {
	Source, Target []Session
	// TargetTable maps a source table to the target table. It can be nil if database and table
	// names are the same.
	TargetTable func(*move.Table) *move.Table
	// WaitCaughtUp waits until the target has applied everything that the source had committed at
	// the time of the call.
	WaitCaughtUp func(ctx context.Context) error
	// Placement computes the keyspace IDs of target rows, and Ranges holds the key range of each
	// target server. If it is nil, rows may be on any server.
	Placement *move.Placement
	Ranges    []vindex.KeyRange
	// misplaced holds the keys of the misplaced rows in the last chunk.
	misplaced []move.Key
	// sizer chooses the size of the next chunk. It carries over to the next table.
	sizer *chunk.Sizer
}

func (p *Pair) targetTable(t *move.Table) *move.Table {
	if p.TargetTable == nil {
		return t
	}
	return p.TargetTable(t)
}

// compareChunk compares checksums, retries after the target has caught up, and finally compares
// rows. It passes the outcome of the first checksum to observe.
func (p *Pair) compareChunk(
	ctx context.Context, t *move.Table, c chunk.Chunk, observe func(chunk.Result),
) (Progress, error) {
	var rowCount uint64
	for attempt := range checksumAttempts {
		// The difference may be a change that has yet to reach the target.
		if attempt > 0 {
			if err := p.WaitCaughtUp(ctx); err != nil {
				return Progress{}, err
			}
		}
		start := time.Now()
		source, target, err := p.checksums(ctx, t, c)
		// Only the first attempt shows how often chunks of this size meet such a change.
		if attempt == 0 && err == nil {
			observe(chunk.Result{Rows: int(source.rows), Elapsed: time.Since(start), Contended: source != target})
		}
		if err != nil || source == target {
			return Progress{Rows: source.rows}, err
		}
		rowCount = max(source.rows, target.rows)
	}
	if t.HasKey() && rowCount <= maxRowsComparedSingly {
		return p.compareRows(ctx, t, c.Range)
	}
	// The rows cannot be compared singly, so wait for a moment without changes.
	for range maxPasses {
		if err := p.WaitCaughtUp(ctx); err != nil {
			return Progress{}, err
		}
		source, target, err := p.checksums(ctx, t, c)
		if err != nil || source == target {
			return Progress{Rows: source.rows}, err
		}
		if err := retry.Sleep(ctx, recheckDelay); err != nil {
			return Progress{}, err
		}
	}
	return p.compareByChecksumOnly(ctx, t, c.Range)
}

// compareByChecksumOnly handles a chunk whose checksums never matched and whose rows have no key or
// are too many to read. The target is wrong if the source's checksum is stable.
func (p *Pair) compareByChecksumOnly(ctx context.Context, t *move.Table, r move.Range) (Progress, error) {
	before, err := p.checksum(ctx, p.Source, t, r)
	if err == nil {
		err = p.WaitCaughtUp(ctx)
	}
	if err != nil {
		return Progress{}, err
	}
	target, err := p.checksum(ctx, p.Target, p.targetTable(t), r)
	if err != nil {
		return Progress{}, targetError(err)
	}
	after, err := p.checksum(ctx, p.Source, t, r)
	switch {
	case err != nil:
		return Progress{}, err
	case target == before || target == after:
		return Progress{Rows: after.rows}, nil
	case before != after:
		return Progress{Rows: after.rows, Unverified: after.rows}, nil
	}
	return Progress{Rows: after.rows, Differences: []Difference{{Table: t, Kind: Unlocated}}}, nil
}

func targetError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrTarget, err)
}
