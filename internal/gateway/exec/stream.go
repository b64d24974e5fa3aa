package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// limitStream applies OFFSET and LIMIT.
type limitStream struct {
	Stream
	skip, left int64   // left < 0: no limit
	found      *uint64 // counts the rows read from the input, if set
	drain      bool    // the rows after the limit are counted too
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
	for ; l.skip > 0; l.skip-- {
		if !l.nextInput() {
			return false
		}
	}
	if l.left == 0 {
		for l.drain && l.nextInput() {
		}
		return false
	}
	if l.left > 0 {
		l.left--
	}
	return l.nextInput()
}

// stripStream drops the hidden columns that were added for merging.
type stripStream struct {
	Stream
	hidden int
}

func (s *stripStream) Columns() []wire.Column {
	cols := s.Stream.Columns()
	return cols[:max(0, len(cols)-s.hidden)]
}

func (s *stripStream) Raw() []byte {
	if raw := s.Stream.Raw(); raw != nil {
		return wire.TextRowPrefix(raw, len(s.Columns()))
	}
	return nil
}

func (s *stripStream) Values() [][]byte {
	v := s.Stream.Values()
	return v[:max(0, len(v)-s.hidden)]
}

// memoryStream iterates over rows in memory.
type memoryStream struct {
	cols []wire.Column
	rows [][][]byte
	at   int // index of the next row
	ok   wire.OK
}

func (b *memoryStream) Columns() []wire.Column { return b.cols }
func (b *memoryStream) Next() bool             { b.at++; return b.at <= len(b.rows) }
func (b *memoryStream) Raw() []byte            { return nil }
func (b *memoryStream) Values() [][]byte       { return b.rows[b.at-1] }
func (b *memoryStream) Err() error             { return nil }
func (b *memoryStream) OK() wire.OK            { return b.ok }
func (b *memoryStream) Close() error           { return nil }

// dedupStream returns only the first of each set of equal rows.
type dedupStream struct {
	Stream
	run  *Executor
	keys []keyCompare
	seen map[string]bool
	buf  []byte
	err  error
}

// openDedup opens a stream that removes duplicate rows.
func (r *Executor) openDedup(ctx context.Context, d *plan.Dedup) (Stream, error) {
	in, err := r.Open(ctx, d.Input)
	if err != nil {
		return nil, err
	}
	keys, _, err := comparers(d.Keys, in.Columns(), true)
	if err != nil {
		return nil, CloseWithError(in, err)
	}
	return &dedupStream{Stream: in, run: r, keys: keys, seen: map[string]bool{}}, nil
}

func (d *dedupStream) Next() bool {
	for d.err == nil && d.Stream.Next() {
		d.buf = appendGroupKey(d.buf[:0], d.Stream.Values(), d.keys)
		if d.seen[string(d.buf)] {
			continue
		}
		// A map entry costs about 48 bytes besides its key.
		if d.err = d.run.mem.Add(1, len(d.buf)+48); d.err != nil {
			return false
		}
		d.seen[string(d.buf)] = true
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

// CloseWithError closes st and returns err, or the error from Close if err is nil.
func CloseWithError(st Stream, err error) error {
	if cerr := st.Close(); cerr != nil && err == nil {
		return cerr
	}
	return err
}

// SendBuffered sends rows from memory to sink and returns ok.
func SendBuffered(cols []wire.Column, rows [][][]byte, ok wire.OK, sink Sink) (wire.OK, error) {
	return sendRows(&memoryStream{cols: cols, rows: rows, ok: ok}, sink)
}
