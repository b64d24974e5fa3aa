package exec

import (
	"context"
	"errors"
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
// reserves a new one through s in a separate transaction. A cached range is discarded when the
// topology layout changes, because after rows have moved, the same values may have been allocated
// elsewhere.
func (q *Sequences) Next(ctx context.Context, s Session, layout uint64, seq *vschema.Table, n int64) (int64, error) {
	if n < 1 || n > MaxSequenceCount {
		return 0, errcode.New(errcode.SequenceCount, n, MaxSequenceCount)
	}
	q.mu.Lock()
	r := q.ranges[seq.String()]
	if r == nil {
		r = &sequenceRange{}
		q.ranges[seq.String()] = r
	}
	q.mu.Unlock()
	before := r.outage.Load()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.layout < layout {
		r.layout, r.end = layout, r.next
	}
	if r.end-r.next < n {
		if outage := r.outage.Load(); outage != before {
			return 0, *outage
		}
		if err := r.reserve(ctx, s, seq, n); err != nil {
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

// isOutage reports whether failover buffering timed out. NoPrimary with a cause means that the
// shard was replaced.
func isOutage(err error) bool {
	cause, ok := errcode.Of(errors.Unwrap(err))
	return ok &&
		(cause.Code() == errcode.ServerUnreachable || cause.Code() == errcode.NoPrimary && cause.Unwrap() == nil)
}

// maxReserveAttempts limits the attempts to reserve a range when other gateways update the sequence
// concurrently.
const maxReserveAttempts = 100

// reserve reserves at least n values in the sequence table. The UPDATE is a compare-and-swap on
// next_id, so two gateways never get the same range and no multi-statement transaction is needed.
func (r *sequenceRange) reserve(ctx context.Context, s Session, seq *vschema.Table, n int64) error {
	shards, err := s.Shards(seq.Keyspace.Name)
	if err != nil {
		return err
	}
	i := vschema.Locate(shards, seq.Pinned)
	if i < 0 {
		return errcode.New(errcode.SequenceMissing, seq.String(), "its shard is not serving")
	}
	at := ShardRef{seq.Keyspace.Name, shards[i].Name}
	table := value.Ident(seq.Keyspace.Name) + "." + value.Ident(seq.Name)
	for range maxReserveAttempts {
		next, cache, err := readSequence(ctx, s, at, seq, table)
		if err != nil {
			return err
		}
		first, count := max(next, 1), max(cache, n)
		if first > math.MaxInt64-count {
			return errcode.New(errcode.SequenceExhausted, seq.String())
		}
		sql := "UPDATE " + table + " SET next_id = " + strconv.FormatInt(first+count, 10) +
			" WHERE id = 0 AND next_id = " + strconv.FormatInt(next, 10)
		rows, err := s.Autonomous(ctx, at, Query{SQL: []byte(sql), Write: true})
		if err != nil {
			return errcode.Wrap(errcode.SequenceMissing, err, seq.String(), "cannot update the table")
		}
		ok, err := FinishWrite(rows, nil)
		if err != nil {
			return errcode.Wrap(errcode.SequenceMissing, err, seq.String(), "cannot update the table")
		}
		if ok.Affected == 1 {
			r.next, r.end = first, first+count
			return nil
		}
	}
	return errcode.New(errcode.SequenceMissing, seq.String(),
		"every attempt to reserve a range conflicted with another gateway")
}

// readSequence reads the row of a sequence.
func readSequence(
	ctx context.Context, s Session, at ShardRef, seq *vschema.Table, table string,
) (next, cache int64, err error) {
	rows, err := s.Autonomous(ctx, at, Query{
		SQL: []byte("SELECT next_id, cache FROM " + table + " WHERE id = 0"), Write: true,
	})
	if err != nil {
		return 0, 0, errcode.Wrap(errcode.SequenceMissing, err, seq.String(), "cannot read the table")
	}
	found := false
	for rows.Next() {
		v := rows.Values()
		var err1, err2 error
		next, err1 = strconv.ParseInt(string(v[0]), 10, 64)
		cache, err2 = strconv.ParseInt(string(v[1]), 10, 64)
		found = err1 == nil && err2 == nil && next >= 0
	}
	if err := CloseWithError(rows, rows.Err()); err != nil {
		return 0, 0, errcode.Wrap(errcode.SequenceMissing, err, seq.String(), "cannot read the table")
	}
	if !found {
		return 0, 0, errcode.New(errcode.SequenceMissing, seq.String(), "the row with id 0 is missing or contains NULL")
	}
	return next, max(cache, 1), nil
}

// nextValue executes SELECT NEXT n VALUES FROM seq.
func (r *Executor) nextValue(ctx context.Context, n *plan.NextValue, sink Sink) (wire.OK, error) {
	if n.Count < 1 || n.Count > MaxSequenceCount {
		return wire.OK{}, errcode.New(errcode.SequenceCount, n.Count, MaxSequenceCount)
	}
	first, err := r.s.Sequence(ctx, n.Sequence, n.Count)
	if err != nil {
		return wire.OK{}, err
	}
	col := wire.Column{
		Name: n.Name, Charset: value.BinaryID, Length: 20, Type: wire.TypeLongLong, Flags: wire.FlagNotNull,
	}
	if err := sink.Columns([]wire.Column{col}); err != nil {
		return wire.OK{}, err
	}
	return wire.OK{}, sink.Row([][]byte{strconv.AppendInt(nil, first, 10)})
}
