package exec

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// MaxSequenceCount limits the sequence values that one statement may use. It matches the gateway's
// row limit per statement.
const MaxSequenceCount = 1_000_000

// Sequences allocates sequence values from ranges that it reserves in the sequence tables. It is
// safe for concurrent use. Values are unique but can have gaps, because the unused part of a range
// is lost when the process exits.
type Sequences struct {
	mu     sync.Mutex
	ranges map[string]*sequenceRange
}

// sequenceRange is the reserved range of one sequence.
type sequenceRange struct {
	mu        sync.Mutex
	layout    uint64 // topology layout version at reservation time
	next, end int64  // [next, end) is available
	// outage is the latest reservation that timed out waiting for the sequence's shard. Statements
	// that were queued behind it fail too, instead of each waiting in turn.
	outage atomic.Pointer[error]
}

// NewSequences returns an empty cache of ranges.
func NewSequences() *Sequences { return &Sequences{ranges: map[string]*sequenceRange{}} }

// Next allocates n consecutive values and returns the first. If the cached range is too small, it
// reserves a new one through s in a separate transaction. layout is the version of the topology's
// layout that the caller has seen.
func (q *Sequences) Next(ctx context.Context, s Querier, layout uint64, seq *vschema.Table, n int64) (int64, error) {
	if n < 1 || n > MaxSequenceCount {
		return 0, errcode.New(errcode.SequenceCount, n, MaxSequenceCount)
	}
	// Each sequence has its own lock, so a reservation delays only the users of that sequence.
	q.mu.Lock()
	r := q.ranges[seq.String()]
	if r == nil {
		r = &sequenceRange{}
		q.ranges[seq.String()] = r
	}
	q.mu.Unlock()

	// Read before the lock, so that an outage that ends another statement's wait shows as a change.
	earlierOutage := r.outage.Load()
	r.mu.Lock()
	defer r.mu.Unlock()
	// After rows have moved, the same values may have been allocated elsewhere. Drop the range.
	if r.layout < layout {
		r.layout = layout
		r.end = r.next
	}
	// The values must be consecutive, so the rest of a range that is too small is lost.
	if r.end-r.next < n {
		if outage := r.outage.Load(); outage != earlierOutage {
			return 0, *outage
		}
		if err := r.reserve(ctx, s, seq, n); err != nil {
			// A statement that was itself canceled says nothing about the shard.
			if isOutage(err) && ctx.Err() == nil {
				outage := errcode.New(errcode.ServerStalled, "sequence "+seq.String()+" has no serving primary")
				r.outage.Store(&outage)
			}
			return 0, err
		}
	}
	first := r.next
	r.next += n
	return first, nil
}

// isOutage reports whether an error of reserve means that failover buffering timed out.
func isOutage(err error) bool {
	cause, ok := errcode.Of(errors.Unwrap(err))
	if !ok {
		return false
	}
	// NoPrimary with a cause of its own means that the shard was replaced, which a retry resolves.
	stillNoPrimary := cause.Code() == errcode.NoPrimary && cause.Unwrap() == nil
	return stillNoPrimary || cause.Code() == errcode.ServerUnreachable
}

// maxReserveAttempts limits the attempts to reserve a range when other gateways update the sequence
// concurrently.
const maxReserveAttempts = 100

// reserve reserves at least n values in the sequence table.
func (r *sequenceRange) reserve(ctx context.Context, s Querier, seq *vschema.Table, n int64) error {
	shards, err := s.Shards(seq.Database.Name)
	if err != nil {
		return err
	}
	at := vschema.Locate(shards, seq.Pinned)
	if at < 0 {
		return errcode.New(errcode.SequenceMissing, seq.String(), "its shard is not serving")
	}
	shard := ShardRef{seq.Database.Name, shards[at].Name}
	table := value.Ident(seq.Database.Name) + "." + value.Ident(seq.Name)
	for range maxReserveAttempts {
		next, cache, err := readSequence(ctx, s, shard, seq, table)
		if err != nil {
			return err
		}
		first := max(next, 1) // an INSERT would take 0 for a request to generate a value
		// The cache column sets how many values a gateway takes at once.
		count := max(cache, n)
		if first > math.MaxInt64-count {
			return errcode.New(errcode.SequenceExhausted, seq.String())
		}
		// This is a compare-and-swap, so two gateways never get the same range. It commits by
		// itself, because a client's rollback must not hand the values out again.
		sql := fmt.Appendf(nil, "UPDATE %s SET next_id = %d WHERE id = 0 AND next_id = %d", table, first+count, next)
		var ok wire.OK
		rows, err := s.Autonomous(ctx, shard, Query{SQL: sql, Write: true})
		if err == nil {
			ok, err = FinishWrite(rows, nil)
		}
		if err != nil {
			return errcode.Wrap(errcode.SequenceMissing, err, seq.String(), "cannot update the table")
		}
		// Otherwise another gateway was first, and the row is read again.
		if ok.Affected == 1 {
			r.next = first
			r.end = first + count
			return nil
		}
	}
	return errcode.New(errcode.SequenceMissing, seq.String(),
		"every attempt to reserve a range conflicted with another gateway")
}

// readSequence reads the row of a sequence. table is its quoted name.
func readSequence(
	ctx context.Context, s Querier, shard ShardRef, seq *vschema.Table, table string,
) (next, cache int64, err error) {
	// The read takes no lock. If another gateway changes the value, the swap fails.
	query := Query{SQL: []byte("SELECT next_id, cache FROM " + table + " WHERE id = 0"), Write: true}
	rows, err := s.Autonomous(ctx, shard, query)
	if err != nil {
		return 0, 0, errcode.Wrap(errcode.SequenceMissing, err, seq.String(), "cannot read the table")
	}
	valid := false
	for rows.Next() {
		row := rows.Values()
		var nextErr, cacheErr error
		next, nextErr = strconv.ParseInt(string(row[0]), 10, 64)
		cache, cacheErr = strconv.ParseInt(string(row[1]), 10, 64)
		valid = nextErr == nil && cacheErr == nil && next >= 0
	}
	if err := CloseWithError(rows, rows.Err()); err != nil {
		return 0, 0, errcode.Wrap(errcode.SequenceMissing, err, seq.String(), "cannot read the table")
	}
	if !valid {
		return 0, 0, errcode.New(errcode.SequenceMissing, seq.String(), "the row with id 0 is missing or contains NULL")
	}
	return next, max(cache, 1), nil
}

// nextValue executes SELECT NEXT n VALUES FROM seq.
func (e *Executor) nextValue(ctx context.Context, op *plan.NextValue, sink Sink) (wire.OK, error) {
	if op.Count < 1 || op.Count > MaxSequenceCount {
		return wire.OK{}, errcode.New(errcode.SequenceCount, op.Count, MaxSequenceCount)
	}
	first, err := e.session.Sequence(ctx, op.Sequence, op.Count)
	if err != nil {
		return wire.OK{}, err
	}
	// As in Vitess, the result is one row with the first value, however many were requested.
	column := wire.Column{
		Name: op.Name, Charset: value.BinaryID, Length: 20, Type: wire.TypeLongLong, Flags: wire.FlagNotNull,
	}
	if err := sink.Columns([]wire.Column{column}); err != nil {
		return wire.OK{}, err
	}
	return wire.OK{}, sink.Row([][]byte{strconv.AppendInt(nil, first, 10)})
}
