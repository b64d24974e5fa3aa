package exec

import (
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Stream iterates over the rows that an operator produces. It must be closed.
type Stream interface {
	Columns() []wire.Column
	Next() bool
	// Raw returns the row in the text protocol, or nil if it has no such encoding yet. Values
	// returns its values, with nil for NULL. Both are valid until the next call of Next.
	Raw() []byte
	Values() [][]byte
	Err() error
	OK() wire.OK // valid after Close
	Close() error
}

// CloseWithError closes rows and returns err, or the error from Close if err is nil.
func CloseWithError(rows Stream, err error) error {
	closeErr := rows.Close()
	return cmp.Or(err, closeErr)
}

// sendRows sends all rows to sink and closes the stream.
func sendRows(rows Stream, sink Sink) (ok wire.OK, err error) {
	defer func() {
		err = CloseWithError(rows, err)
		// The warning counts are complete only now, because LIMIT leaves the results unfinished.
		if err == nil {
			ok = rows.OK()
		}
	}()
	if cols := rows.Columns(); len(cols) > 0 { // DO and SELECT ... INTO have none
		if err := sink.Columns(cols); err != nil {
			return wire.OK{}, err
		}
	}
	for rows.Next() {
		// A row that no operator has changed is forwarded without being decoded.
		if raw := rows.Raw(); raw != nil {
			err = sink.RawRow(raw)
		} else {
			err = sink.Row(rows.Values())
		}
		if err != nil {
			return wire.OK{}, err
		}
	}
	return wire.OK{}, rows.Err()
}

// SendBuffered sends rows from memory to sink and returns ok.
func SendBuffered(cols []wire.Column, rows [][][]byte, ok wire.OK, sink Sink) (wire.OK, error) {
	return sendRows(&memoryStream{cols: cols, rows: rows, ok: ok}, sink)
}

// ForEachRow runs a statement on one shard and calls f for its rows.
func ForEachRow(ctx context.Context, s Querier, shard ShardRef, q Query, f func(row [][]byte) error) error {
	rows, err := s.Query(ctx, shard, q)
	if err != nil {
		return err
	}
	for rows.Next() {
		if err := f(rows.Values()); err != nil {
			return CloseWithError(rows, err)
		}
	}
	return CloseWithError(rows, rows.Err())
}

// memoryStream iterates over rows in memory.
type memoryStream struct {
	cols []wire.Column
	rows [][][]byte
	next int // index of the next row
	ok   wire.OK
}

// buffer reads input into memory and closes it. If the rows do not fit, it first calls abandon, so
// that Close need not read the rest.
func buffer(input Stream, memory *Memory, abandon func()) (*memoryStream, error) {
	// The columns belong to a connection that Close releases.
	out := &memoryStream{cols: slices.Clone(input.Columns())}
	for input.Next() {
		row, err := memory.CopyRow(input.Values())
		if err != nil {
			abandon()
			return nil, CloseWithError(input, err)
		}
		out.rows = append(out.rows, row)
	}
	if err := CloseWithError(input, input.Err()); err != nil {
		return nil, err
	}
	out.ok = input.OK()
	return out, nil
}

func (m *memoryStream) Next() bool {
	m.next++
	return m.next <= len(m.rows)
}

func (m *memoryStream) Columns() []wire.Column { return m.cols }
func (m *memoryStream) Raw() []byte            { return nil }
func (m *memoryStream) Values() [][]byte       { return m.rows[m.next-1] }
func (m *memoryStream) Err() error             { return nil }
func (m *memoryStream) OK() wire.OK            { return m.ok }
func (m *memoryStream) Close() error           { return nil }

// limitStream applies OFFSET and LIMIT.
type limitStream struct {
	Stream
	skip, left int64   // left < 0: no limit
	found      *uint64 // counts the rows read from the input, if set
	countRest  bool    // the rows after the limit are counted too
}

func (e *Executor) openLimit(ctx context.Context, op *plan.Limit) (Stream, error) {
	// A plan for LIMIT ? only describes a prepared statement. Each execution is planned again.
	if op.Parameterized {
		return nil, errcode.New(errcode.InternalFault, "LIMIT parameters were not bound before planning")
	}
	input, err := e.Open(ctx, op.Input)
	if err != nil {
		return nil, err
	}
	return e.limit(input, op), nil
}

// limit applies op to the rows of input.
func (e *Executor) limit(input Stream, op *plan.Limit) Stream {
	limit := &limitStream{Stream: input, skip: op.Offset, left: op.Count, countRest: op.CalcFound}
	// Even without SQL_CALC_FOUND_ROWS, FOUND_ROWS() includes the rows that OFFSET skips.
	if op.CalcFound || op.Offset > 0 {
		e.countsFound = true
		e.foundRows = 0
		limit.found = &e.foundRows
	}
	return limit
}

// nextInput advances to the next input row and counts it.
func (l *limitStream) nextInput() bool {
	ok := l.Stream.Next()
	if ok && l.found != nil {
		*l.found++
	}
	return ok
}

func (l *limitStream) Next() bool {
	// No shard can apply the offset, because it does not know which of its rows come first overall.
	for ; l.skip > 0; l.skip-- {
		if !l.nextInput() {
			return false
		}
	}
	// SQL_CALC_FOUND_ROWS needs the rest of the rows to be counted. Otherwise Close discards them.
	if l.left == 0 {
		for l.countRest && l.nextInput() {
		}
		return false
	}
	if l.left > 0 {
		l.left--
	}
	return l.nextInput()
}

// stripStream drops the hidden columns that were added for merging. They are the last of each row.
type stripStream struct {
	Stream
	hidden int
}

func (s *stripStream) Columns() []wire.Column {
	cols := s.Stream.Columns()
	return cols[:max(0, len(cols)-s.hidden)]
}

func (s *stripStream) Raw() []byte {
	raw := s.Stream.Raw()
	if raw == nil {
		return nil
	}
	// A text row is a plain sequence of values, so its beginning is a valid row too.
	return wire.TextRowPrefix(raw, len(s.Columns()))
}

func (s *stripStream) Values() [][]byte {
	values := s.Stream.Values()
	return values[:max(0, len(values)-s.hidden)]
}

// dedupStream returns only the first of each set of equal rows.
type dedupStream struct {
	Stream
	memory *Memory
	keys   []keyCompare
	seen   map[string]bool
	key    []byte // of the current row
	err    error
}

// mapEntryBytes estimates what an entry of a map costs besides its key.
const mapEntryBytes = 48

// openDedup opens a stream that removes duplicate rows.
func (e *Executor) openDedup(ctx context.Context, op *plan.Dedup) (Stream, error) {
	input, err := e.Open(ctx, op.Input)
	if err != nil {
		return nil, err
	}
	keys, err := equalityKeys(op.Keys, input.Columns())
	if err != nil {
		return nil, CloseWithError(input, err)
	}
	return &dedupStream{Stream: input, memory: &e.memory, keys: keys, seen: map[string]bool{}}, nil
}

func (d *dedupStream) Next() bool {
	// Only the keys are kept. The rows pass through, so the order of a Merge below is preserved.
	for d.err == nil && d.Stream.Next() {
		d.key = appendGroupKey(d.key[:0], d.Stream.Values(), d.keys)
		if d.seen[string(d.key)] {
			continue
		}
		d.err = d.memory.Add(1, len(d.key)+mapEntryBytes)
		if d.err != nil {
			return false
		}
		d.seen[string(d.key)] = true
		return true
	}
	return false
}

func (d *dedupStream) Err() error {
	if d.err != nil {
		return d.err
	}
	return d.Stream.Err()
}
