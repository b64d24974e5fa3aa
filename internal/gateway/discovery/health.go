package discovery

import (
	"sync/atomic"
	"time"
)

// avoidTime is how long a server counts as down after a failed connection attempt. Nothing polls
// it, so the next statement that may choose it finds out whether it is back.
const avoidTime = 5 * time.Second

// health records the outcome of the connection attempts to one server. It outlives snapshots.
type health struct {
	outage atomic.Pointer[outage] // nil if the last attempt succeeded
}

// outage is a series of failed connection attempts. It is immutable.
type outage struct{ first, last time.Time }

// MarkUp records that a statement got a connection to the server. It does not allocate.
func (e *Endpoint) MarkUp() {
	// The load keeps all sessions from writing to the same cache line.
	if e.health != nil && e.health.outage.Load() != nil {
		e.health.outage.Store(nil)
	}
}

// MarkDown records that the server is unreachable, or does not serve in its role.
func (e *Endpoint) MarkDown() {
	if e.health == nil {
		return
	}
	now := time.Now()
	next := &outage{first: now, last: now}
	if previous := e.health.outage.Load(); previous != nil {
		next.first = previous.first
	}
	e.health.outage.Store(next)
}

func (e *Endpoint) outage() *outage {
	if e.health == nil {
		return nil
	}
	return e.health.outage.Load()
}

// Healthy reports whether the server is neither stalled nor recently found to be down. It does not
// contact the server.
func (e *Endpoint) Healthy() bool {
	if o := e.outage(); o != nil && time.Since(o.last) < avoidTime {
		return false
	}
	return e.Pool.Stalled() == nil
}

// DownFor returns for how long all connection attempts have failed. It is 0 if the last succeeded.
func (e *Endpoint) DownFor() time.Duration {
	if o := e.outage(); o != nil {
		return time.Since(o.first)
	}
	return 0
}
