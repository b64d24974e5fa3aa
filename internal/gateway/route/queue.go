package route

import (
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
)

// BufferLimiter limits the statements that a gateway buffers while they wait for a primary.
// Statements over the limit fail immediately with a retryable error. A nil BufferLimiter is
// unlimited. It is safe for concurrent use.
type BufferLimiter struct {
	maxStatements, maxBytes int64
	statements, bytes       atomic.Int64
	refused                 atomic.Uint64
}

// NewBufferLimiter creates a limiter with a maximum statement count and a maximum total SQL size.
func NewBufferLimiter(statements, bytes int) *BufferLimiter {
	return &BufferLimiter{maxStatements: int64(statements), maxBytes: int64(bytes)}
}

// Stats returns the number and total size of the buffered statements, and the number rejected so
// far.
func (q *BufferLimiter) Stats() (statements, bytes int64, refused uint64) {
	return q.statements.Load(), q.bytes.Load(), q.refused.Load()
}

// acquire admits a statement of n bytes until release is called. It returns false if the buffer is
// full.
func (q *BufferLimiter) acquire(n int) bool {
	if q == nil {
		return true
	}
	statements, bytes := q.statements.Add(1), q.bytes.Add(int64(n))
	if statements > q.maxStatements || bytes > q.maxBytes {
		// A concurrent statement may be rejected too. That is acceptable, because the buffer is
		// nearly full.
		q.refused.Add(1)
		q.release(n)
		return false
	}
	return true
}

func (q *BufferLimiter) release(n int) {
	if q == nil {
		return
	}
	q.statements.Add(-1)
	q.bytes.Add(-int64(n))
}

// bufferFullError returns the error for a statement that does not fit in the buffer.
func bufferFullError(sh *discovery.Shard) error {
	return errcode.New(errcode.BufferFull, sh.Keyspace.Name+"/"+sh.Name)
}
