package pool

import (
	"context"
	"time"
)

// sharedCheck is the last run of the function that CheckOnce was given.
type sharedCheck struct {
	// turn has an element while a caller uses the other fields.
	turn   chan struct{}
	began  time.Time
	result uint64
}

// CheckOnce returns the result of a successful run of check that began after c had logged in. Only
// the first call for a connection can run it, and concurrent calls for connections of one pool
// share a run. All callers must pass the same kind of check.
func (c *Conn) CheckOnce(ctx context.Context, check func() (uint64, error)) (uint64, error) {
	if c.checked {
		return c.checkResult, nil
	}
	asked := time.Now()
	shared := &c.pool.check
	select {
	case shared.turn <- struct{}{}:
		defer func() { <-shared.turn }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	// A run that began earlier may have looked at the server before c existed.
	if !shared.began.After(asked) {
		began := time.Now()
		result, err := check()
		if err != nil {
			return 0, err
		}
		shared.began = began
		shared.result = result
	}
	c.checked = true
	c.checkResult = shared.result
	return c.checkResult, nil
}

// ConnectionIDs returns the server's IDs of the pool's connections that are at most maxAge old.
func (p *Pool) ConnectionIDs(maxAge time.Duration) (ids []uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for c := range p.all {
		if now.Sub(c.openedAt) <= maxAge {
			ids = append(ids, c.ConnectionID())
		}
	}
	return ids
}
