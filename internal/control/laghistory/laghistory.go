// Package laghistory keeps the recent replication lag of every replica in memory.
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

// History is a ring of samples. The zero value is empty. It is safe for concurrent use.
type History struct {
	mu       sync.Mutex
	count    int // samples ever added
	times    [capacity]time.Time
	replicas map[Replica]*ring
}

type ring struct {
	seconds [capacity]float32
	last    int // number of the latest sample with a known value
}

func unknown() float32 { return float32(math.NaN()) }

// Add records a sample. The lag of a replica that is not in lags is unknown. A replica is forgotten
// once none of its values is known.
func (h *History) Add(at time.Time, lags map[Replica]time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.replicas == nil {
		h.replicas = map[Replica]*ring{}
	}
	slot := h.count % capacity
	for id, r := range h.replicas {
		r.seconds[slot] = unknown()
		if h.count-r.last >= capacity {
			delete(h.replicas, id)
		}
	}
	for id, lag := range lags {
		r := h.replicas[id]
		if r == nil {
			r = new(ring)
			for i := range r.seconds {
				r.seconds[i] = unknown()
			}
			h.replicas[id] = r
		}
		r.seconds[slot], r.last = float32(lag.Seconds()), h.count
	}
	h.times[slot] = at
	h.count++
}

// Read returns the samples since a time, oldest first. group names the series to which a replica
// belongs, or returns "" to omit it. A series holds the highest known lag of its replicas. The
// series are sorted by name.
func (h *History) Read(since time.Time, group func(Replica) string) ([]time.Time, []Series) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var slots []int
	var times []time.Time
	for n := max(0, h.count-capacity); n < h.count; n++ {
		if at := h.times[n%capacity]; !at.Before(since) {
			slots, times = append(slots, n%capacity), append(times, at)
		}
	}
	groups := map[string][]float32{}
	for id, r := range h.replicas {
		name := group(id)
		if name == "" {
			continue
		}
		if groups[name] == nil {
			groups[name] = slices.Repeat([]float32{unknown()}, len(slots))
		}
		highest := groups[name]
		for i, slot := range slots {
			if v := r.seconds[slot]; v > highest[i] || math.IsNaN(float64(highest[i])) {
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
