package topo

import (
	"context"
	"sync"
	"time"
)

const (
	// minLatency is the response time that the fixed timeouts and TTLs already allow for.
	minLatency = 100 * time.Millisecond
	// MaxLatency is the longest response time to which timeouts and TTLs adapt.
	MaxLatency = 5 * time.Second
	// outageLatency is the response time from which a request has waited for an outage to end. That
	// says nothing about the next request.
	outageLatency = 2 * MaxLatency
	// latencyWindow is the shortest time for which a slow response is remembered. The longest is
	// twice as much, provided that other requests follow.
	latencyWindow = 5 * time.Second
	// requestsPerTTL is the number of slow requests that fit in the TTL of a lease. The holder
	// renews it after a third of the TTL and gives up a sixth early, which leaves half of the TTL
	// for two requests: the grant and the first renewal.
	requestsPerTTL = 5
)

// Meter measures how slowly a store responds, including the time for which this process waits for a
// CPU. The zero value is ready to use. It is safe for concurrent use.
type Meter struct {
	mu sync.Mutex
	// current is the longest response time in the window that began at since, and previous is the
	// longest in the window before.
	current, previous time.Duration
	since             time.Time
}

// Observe records that the store has just responded to a request that was sent at the given time.
func (m *Meter) Observe(sent time.Time) {
	now := time.Now()
	took := now.Sub(sent)
	if took >= outageLatency {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if age := now.Sub(m.since); age >= latencyWindow {
		m.previous = m.current
		if age >= 2*latencyWindow {
			m.previous = 0
		}
		m.current = 0
		m.since = now
	}
	m.current = max(m.current, took)
}

// Latency returns the longest recent response time, up to MaxLatency. It is zero for a healthy
// store, and for one that has stopped responding without having been slow.
func (m *Meter) Latency() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	longest := max(m.current, m.previous)
	if longest < minLatency {
		return 0
	}
	return min(longest, MaxLatency)
}

// LatencyOf returns the Meter.Latency of a store, or zero if the store does not measure it.
func LatencyOf(store Store) time.Duration {
	if s, ok := store.(interface{ Latency() time.Duration }); ok {
		return s.Latency()
	}
	return 0
}

// Latency returns how long a request may currently take, or zero if the store is not slow. A nil
// Topo is not slow.
func (t *Topo) Latency() time.Duration {
	if t == nil {
		return 0
	}
	return LatencyOf(t.Store)
}

// Allow returns timeout plus the time that a slow store needs for the given number of consecutive
// requests. A read that finds no record counts twice, because package lineage confirms it.
func (t *Topo) Allow(timeout time.Duration, requests int) time.Duration {
	return timeout + time.Duration(requests)*t.Latency()
}

// WithTimeout is context.WithTimeout for work that waits for the store; see Allow.
func (t *Topo) WithTimeout(
	ctx context.Context, timeout time.Duration, requests int,
) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, t.Allow(timeout, requests))
}

// LeaseTTL returns ttl, or the whole number of seconds that a lease needs in order to be renewed in
// time if the store is too slow for ttl.
func (t *Topo) LeaseTTL(ttl time.Duration) time.Duration {
	needed := requestsPerTTL * t.Latency()
	if needed <= ttl {
		return ttl
	}
	return (needed + time.Second - 1).Truncate(time.Second)
}
