package chunk

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
)

// Limits bounds the chunks of one kind of scan. Sizes are numbers of rows.
type Limits struct {
	// FirstRows is the size of the first chunk, and MaxRows that of the largest.
	FirstRows, MaxRows int
	// Growth is the largest factor between the sizes of consecutive chunks.
	Growth float64
	// Duration is how long a chunk should take, or 0 if that does not matter. Slow chunks shrink to
	// no less than MinRows, because most of their time is then overhead.
	Duration time.Duration
	MinRows  int
	// Bytes is how large a chunk should be, or 0 if that does not matter. It protects memory, so it
	// takes precedence over the other limits.
	Bytes int
	// UnseekableRows replaces MaxRows for a table that is not move.Table.Seekable.
	UnseekableRows int
	// WorstCaseRows, if not 0, lets a Scan estimate boundaries, provided that a chunk cannot turn
	// out to have more rows than this. It is required for a scan of several servers.
	WorstCaseRows int
}

// Fixed returns the limits for chunks of a constant size.
func Fixed(rows, unseekableRows int) Limits {
	return Limits{FirstRows: rows, MaxRows: rows, Growth: 1, UnseekableRows: unseekableRows}
}

// Result describes how a chunk was processed. Fields for which there is no limit may be 0.
type Result struct {
	Rows, Bytes int
	Elapsed     time.Duration
	// Contended is true if the chunk must be read again because its rows were changing.
	Contended bool
}

// slowGrowth replaces Limits.Growth after the first contended chunk. Such a chunk halves the size,
// so about one chunk in fifteen is contended, regardless of the write rate.
const slowGrowth = 1.05

// Sizer chooses the number of rows of the next chunk from the results of earlier ones.
type Sizer struct {
	limits Limits
	rows   int
	// sawContention is true once any chunk was contended.
	sawContention bool
}

// NewSizer returns a Sizer that starts at limits.FirstRows.
func NewSizer(limits Limits) *Sizer { return &Sizer{limits: limits, rows: limits.FirstRows} }

// Rows returns the size of the next chunk, which is at least 1.
func (s *Sizer) Rows() int { return s.rows }

// SetRows overrides the size of the next chunk.
func (s *Sizer) SetRows(n int) { s.rows = max(1, n) }

// Shrink takes back one step of growth, after a chunk that was too large to be processed.
func (s *Sizer) Shrink() { s.SetRows(int(float64(s.rows) / s.limits.Growth)) }

// Observe adjusts the size after a chunk of table t.
func (s *Sizer) Observe(t *move.Table, r Result) {
	limits := &s.limits
	current := float64(s.rows)
	next := current * limits.Growth
	switch {
	case !t.Seekable():
		// The server scans the table for every chunk, so a small chunk takes as long as a large
		// one. Only memory is a reason to approach the largest size step by step.
		if limits.Bytes == 0 || next > float64(limits.UnseekableRows) {
			next = float64(limits.UnseekableRows)
		}
	case r.Contended:
		// A busy table is scanned faster in small chunks. The size drops quickly and then grows
		// slowly, like the TCP congestion window. Halving stops at FirstRows, because no size helps
		// if all rows change constantly.
		s.sawContention = true
		next = min(current, max(float64(limits.FirstRows), float64(r.Rows)/2))
	case s.sawContention:
		next = current * slowGrowth
	}
	if t.Seekable() {
		next = min(next, float64(limits.MaxRows))
		if limits.Duration > 0 {
			inTime := float64(r.Rows) * float64(limits.Duration) / float64(max(r.Elapsed, time.Microsecond))
			next = min(next, max(inTime, float64(limits.MinRows)))
		}
	}
	if limits.Bytes > 0 && r.Bytes > 0 {
		next = min(next, float64(r.Rows)*float64(limits.Bytes)/float64(r.Bytes))
	}
	s.SetRows(int(next))
}
