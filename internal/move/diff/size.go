package diff

import "time"

const (
	// targetChunkDuration is how long a server should spend on one chunk. A long read delays the
	// purge of old row versions.
	targetChunkDuration = 300 * time.Millisecond
	// Chunk sizes in rows. Above maxChunkRows the per-statement overhead is negligible, while
	// rereading a chunk gets more expensive.
	initialChunkRows, minChunkRows, maxChunkRows = 2000, 100, 40_000
	// unseekableChunkRows is the chunk size if the server must scan the table for every chunk.
	unseekableChunkRows = 200_000
	// slowGrowth is the growth factor after the first checksum mismatch. A mismatch halves the
	// size, so about one chunk in fifteen mismatches, regardless of the write rate.
	slowGrowth = 1.05
)

// sample is the outcome of the first checksum comparison of a chunk.
type sample struct {
	rows    uint64
	elapsed time.Duration
	equal   bool
}

// chunkSizer chooses the number of rows per chunk. A chunk with a change that has not reached the
// target must be read again, so busy tables are compared faster in small chunks. The size drops
// quickly and grows slowly, like the TCP congestion window.
type chunkSizer struct {
	// rows is the size of the next chunk. It is 0 before the first.
	rows int
	// sawMismatch is true once the first checksums of any chunk have differed.
	sawMismatch bool
}

func (s *chunkSizer) next() int {
	if s.rows == 0 {
		return initialChunkRows
	}
	return s.rows
}

// observe adjusts the size after a chunk that was planned to have n rows.
func (s *chunkSizer) observe(n int, l sample) {
	next := float64(s.next())
	switch {
	case !l.equal:
		s.sawMismatch, next = true, max(min(next, initialChunkRows), min(next, float64(n)/2))
	case s.sawMismatch:
		next *= slowGrowth
	default:
		next *= 2
	}
	next = min(next, float64(n)*float64(targetChunkDuration)/float64(max(l.elapsed, time.Microsecond)))
	s.rows = max(minChunkRows, min(maxChunkRows, int(next)))
}
