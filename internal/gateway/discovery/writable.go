package discovery

import (
	"sync"
	"sync/atomic"
)

// writableSignal coordinates the statements that wait for a new primary to become writable. One of
// them, the prober, retries frequently. The others are woken as soon as any statement finds the
// primary writable.
type writableSignal struct {
	waiting      atomic.Int64
	seenWritable atomic.Bool // the primary has been found writable
	mu           sync.Mutex
	hasProber    bool          // one waiter is the prober
	notify       chan struct{} // closed and replaced when the primary is found writable
}

func newWritableSignal() *writableSignal { return &writableSignal{notify: make(chan struct{})} }

// markWritable records that the primary is writable and wakes all waiters.
func (g *writableSignal) markWritable() {
	g.seenWritable.Store(true)
	if g.waiting.Load() == 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.notify)
	g.notify = make(chan struct{})
}

// AwaitingWritable reports whether this gateway has not yet found the primary writable in its
// current term.
func (e *Endpoint) AwaitingWritable() bool {
	return e.writable != nil && !e.writable.seenWritable.Load()
}

// WatchWritable registers a statement as waiting for the primary to become writable, until it calls
// done. The channel is closed when Get finds the server writable. If isProber is true, this caller
// must retry soon on behalf of the others. The channel is nil for servers that are not primaries.
func (e *Endpoint) WatchWritable() (writable <-chan struct{}, isProber bool, done func()) {
	g := e.writable
	if g == nil {
		return nil, false, func() {}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting.Add(1)
	isProber = !g.hasProber
	g.hasProber = true
	return g.notify, isProber, func() {
		g.waiting.Add(-1)
		if isProber {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.hasProber = false
		}
	}
}
