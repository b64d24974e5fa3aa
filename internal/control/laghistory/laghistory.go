// Package laghistory keeps the recent replication lag of every replica. Each control node samples
// it into memory. One of them stores each minute in etcd, and all adopt what it has stored. Their
// histories therefore agree, and outlive a restart.
package laghistory

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// Interval is the time between samples.
	Interval = 5 * time.Second
	// capacity is one hour of samples, which takes 3 KB per replica.
	capacity = int(time.Hour / Interval)
)

// Replica identifies a tablet.
type Replica struct{ Keyspace, Shard, Alias string }

// Series holds lag in seconds, one value per sample. NaN means unknown.
type Series struct {
	Name    string
	Seconds []float32
}

// tick numbers the Intervals since 1970, so that all nodes put a time into the same sample.
type tick int64

func tickOf(t time.Time) tick { return tick(t.UnixMilli() / Interval.Milliseconds()) }

func (n tick) time() time.Time { return time.UnixMilli(int64(n) * Interval.Milliseconds()) }

// slot returns the place of a tick in a ring.
func (n tick) slot() int { return int(uint64(n) % uint64(capacity)) }

// History is a ring of samples. The zero value is empty. It is safe for concurrent use.
type History struct {
	mu sync.Mutex
	// ticks says which sample each slot has.
	ticks    [capacity]tick
	replicas map[Replica]*ring
}

type ring struct {
	seconds [capacity]float32
	last    tick // of the latest sample with a known value
}

func unknown() float32 { return float32(math.NaN()) }

func isUnknown(seconds float32) bool { return math.IsNaN(float64(seconds)) }

// Add records a sample. The lag of a replica that is not in lags is unknown. A replica is forgotten
// once none of its values is known.
func (h *History) Add(at time.Time, lags map[Replica]time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := tickOf(at)
	h.claim(n)
	maps.DeleteFunc(h.replicas, func(_ Replica, r *ring) bool { return n-r.last >= tick(capacity) })
	for id, lag := range lags {
		h.set(id, n, float32(lag.Seconds()))
	}
}

// claim empties the slot of a tick, unless that tick already has it.
func (h *History) claim(n tick) {
	if h.ticks[n.slot()] == n {
		return
	}
	h.ticks[n.slot()] = n
	for _, r := range h.replicas {
		r.seconds[n.slot()] = unknown()
	}
}

// set stores a value in a slot that has been claimed.
func (h *History) set(id Replica, n tick, seconds float32) {
	r := h.replicas[id]
	if r == nil {
		r = new(ring)
		for i := range r.seconds {
			r.seconds[i] = unknown()
		}
		if h.replicas == nil {
			h.replicas = map[Replica]*ring{}
		}
		h.replicas[id] = r
	}
	r.seconds[n.slot()] = seconds
	r.last = max(r.last, n)
}

// Read returns the samples from the first to the last one in a period, including unknown ones for
// the time in which no node ran. group names the series to which a replica belongs, or returns ""
// to omit it. A series holds the highest known lag of its replicas. The series are sorted by name.
func (h *History) Read(since, until time.Time, group func(Replica) string) ([]time.Time, []Series) {
	h.mu.Lock()
	defer h.mu.Unlock()
	has := func(n tick) bool { return h.ticks[n.slot()] == n }
	last := tickOf(until)
	first := max(tickOf(since), last-tick(capacity)+1)
	for first <= last && !has(first) {
		first++
	}
	for first <= last && !has(last) {
		last--
	}
	var times []time.Time
	for n := first; n <= last; n++ {
		times = append(times, n.time())
	}
	groups := map[string][]float32{}
	for id, r := range h.replicas {
		name := group(id)
		if name == "" {
			continue
		}
		if groups[name] == nil {
			groups[name] = slices.Repeat([]float32{unknown()}, len(times))
		}
		highest := groups[name]
		for i := range times {
			n := first + tick(i)
			if v := r.seconds[n.slot()]; has(n) && (v > highest[i] || isUnknown(highest[i])) {
				highest[i] = v
			}
		}
	}
	var series []Series
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		series = append(series, Series{name, groups[name]})
	}
	return times, series
}
