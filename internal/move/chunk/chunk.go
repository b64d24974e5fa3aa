// Package chunk divides a table into chunks: consecutive key ranges that one statement can process.
// A Scan finds the ranges, and a Sizer adapts their size to the Limits of the caller.
//
//	scan := chunk.NewScan(table, lastKey, chunk.NewSizer(limits))
//	for !scan.Done() {
//		c, err := scan.Next(ctx, conn)
//		// process c.Range
//		scan.Observe(c, chunk.Result{Rows: n, Elapsed: elapsed})
//	}
//
// A caller that reads rows with LIMIT learns the boundary from its last row, and needs only a
// Sizer. No type in this package is safe for concurrent use.
package chunk

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// maxKeySpread is the largest number of possible keys per row at which the next boundary is
// computed instead of queried. It bounds the factor by which that chunk can be too large.
const maxKeySpread = 8

// Server is a session that was initialized with move.SessionSQL.
type Server interface {
	QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error)
}

// Chunk is a key range. Upto is nil in the last chunk of a table.
type Chunk struct {
	move.Range
	// Rows is the planned size. Concurrent writes change the real one, and the last chunk is
	// smaller.
	Rows int
}

// Find returns the range of the n rows that follow the key after, using one query. The range is
// open at its end if fewer rows remain. The table must have a key.
func Find(ctx context.Context, s Server, t *move.Table, after move.Key, n int) (move.Range, error) {
	return shorten(ctx, s, t, move.Range{After: after}, n)
}

// shorten ends a range at its nth row, if it has that many.
func shorten(ctx context.Context, s Server, t *move.Table, r move.Range, n int) (move.Range, error) {
	_, rows, err := s.QueryAll(ctx, t.NthKeySQL(r, n))
	if len(rows) > 0 {
		r.Upto = t.KeyOf(client.Raw(rows[0]))
	}
	return r, err
}

// Scan yields the chunks of a table in key order. Together they cover every key after the start
// exactly once. A table without a key is a single chunk.
type Scan struct {
	table *move.Table
	sizer *Sizer
	// after is where the next chunk starts, unless done is true.
	after move.Key
	done  bool
	// spread is the number of possible keys per row in the last observed chunk. It is 0 if the next
	// boundary must be queried.
	spread float64
}

// NewScan starts a scan of the rows that follow the key after, or of all rows if that is nil.
func NewScan(t *move.Table, after move.Key, sizer *Sizer) *Scan {
	return &Scan{table: t, sizer: sizer, after: after}
}

// Done reports whether Next has returned the last chunk.
func (s *Scan) Done() bool { return s.done }

// Next returns the next chunk of a table whose rows are divided among the given servers. The scan
// must not be Done. After an error, the call can be repeated.
func (s *Scan) Next(ctx context.Context, servers ...Server) (Chunk, error) {
	n := s.sizer.Rows()
	r, err := s.nextRange(ctx, servers, n)
	if err != nil {
		return Chunk{}, err
	}
	s.after = r.Upto
	s.done = r.Upto == nil
	return Chunk{Range: r, Rows: n}, nil
}

func (s *Scan) nextRange(ctx context.Context, servers []Server, n int) (move.Range, error) {
	r := move.Range{After: s.after}
	if !s.table.HasKey() {
		return r, nil
	}
	// In the worst case, every server has a row for every key of the range.
	worstCase := s.sizer.limits.WorstCaseRows / len(servers)

	// Dense integer keys need no query.
	if s.spread > 0 {
		width := max(1, min(worstCase, int(s.spread*float64(n))))
		if upto, ok := s.table.AdvanceKey(s.after, width); ok {
			r.Upto = upto
			return r, nil
		}
	}

	// Only a server can order other keys. The first one that has enough rows left ends the chunk
	// after its share of them. A later one shortens the chunk only if it has far more rows in that
	// range, such as all rows of one tenant.
	for _, server := range servers {
		limit := n / len(servers)
		if r.Upto != nil {
			limit = min(n, worstCase)
		}
		var err error
		if r, err = shorten(ctx, server, s.table, r, max(1, limit)); err != nil {
			return r, err
		}
	}
	return r, nil
}

// Observe adapts later chunks to the result of c. result.Rows is the number of rows that c had.
func (s *Scan) Observe(c Chunk, result Result) {
	s.spread = 0
	width, bounded := s.table.Width(c.Range)
	dense := bounded && width <= maxKeySpread*uint64(result.Rows)
	if dense && s.sizer.limits.WorstCaseRows > 0 {
		s.spread = float64(width) / float64(result.Rows)
	}
	// A chunk with fewer rows than planned is the last of its table or lies in a gap. Its time is
	// mostly overhead, and would make the rows seem slow.
	if s.sizer.limits.Bytes == 0 {
		result.Rows = c.Rows
	}
	s.sizer.Observe(s.table, result)
}
