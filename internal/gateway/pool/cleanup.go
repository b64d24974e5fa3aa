package pool

import (
	"context"
	"slices"
	"time"
)

const (
	// cleanupDelay is how long a dirty connection stays idle before it is reset. On a busy pool,
	// the next statement comes first, and does the only reset.
	cleanupDelay   = 200 * time.Millisecond
	cleanupTimeout = 10 * time.Second
)

// scheduleCleanup has a dirty connection reset unless a statement takes it soon. Dynamic SQL can
// leave named locks, table locks, open handlers or a transaction on it, of which the gateway knows
// nothing. They would block other sessions for as long as the connection is idle. The caller must
// hold p.mu.
func (p *Pool) scheduleCleanup(c *Conn) {
	if c.cleanup == nil {
		c.cleanup = time.AfterFunc(cleanupDelay, func() { p.cleanUp(c) })
		return
	}
	c.cleanup.Reset(cleanupDelay)
}

func (p *Pool) cleanUp(c *Conn) {
	if !p.takeIfDirty(c) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	if c.resetTo(ctx, c.settings) != nil {
		c.Discard()
		return
	}
	p.Put(c)
}

// takeIfDirty removes c from the idle connections if it is among them and still needs a reset.
func (p *Pool) takeIfDirty(c *Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Until c is found idle, its fields belong to the session that may have it.
	i := slices.Index(c.lane.idle, c)
	if i < 0 || !c.Dirty {
		return false
	}
	c.lane.idle = slices.Delete(c.lane.idle, i, i+1)
	return true
}
