package gateway

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
)

const (
	// minMemory and minMemoryPackets are lower bounds for the memory limit, in bytes and in
	// maximum-size packets. The budget is half of the limit. Three quarters of the budget must fit
	// one maximum-size packet, its split copies for two shards and some headroom.
	minMemory        = 128 << 20
	minMemoryPackets = 8
	// memoryWaitTimeout is how long a large statement waits for memory.
	memoryWaitTimeout = 10 * time.Second
	// stallTimeout is how long a client may block other clients by not reading its rows or not
	// sending the rest of its command.
	stallTimeout = 2 * time.Second
	// evictionInterval is how often the gateway checks for waiting clients. A stalled client blocks
	// them for at most this interval plus stallTimeout.
	evictionInterval = 250 * time.Millisecond
)

// memory returns the gateway's soft memory limit in bytes: the configured value, or half of the
// machine's or cgroup's memory.
func (c *Config) memory() int {
	if c.Memory > 0 {
		return c.Memory
	}
	return max(machineMemory()/2, minMemory, minMemoryPackets*c.MaxPacket)
}

// machineMemory returns the memory available to the process in bytes, or 2 GiB if it cannot be
// determined.
func machineMemory() int {
	total, err := memlimit.FromSystem()
	if err != nil {
		total = 2 << 30
	}
	// The process's cgroup has the limit of its container, or the MemoryMax of its systemd unit.
	if limit, err := memlimit.FromCgroup(); err == nil {
		total = min(total, limit)
	}
	return int(total)
}

// limitHeap sets the Go runtime's soft memory limit, unless GOMEMLIMIT has already set one.
func limitHeap(bytes int, log *slog.Logger) {
	const none = math.MaxInt64
	if debug.SetMemoryLimit(-1) != none {
		return
	}
	debug.SetMemoryLimit(int64(bytes))
	log.Info("memory limit set", "bytes", bytes, "for_large_statements", bytes/2)
}

// evictionLoop disconnects stalled clients that block other clients. It runs until ctx is done.
func (g *gateway) evictionLoop(ctx context.Context) {
	for retry.Sleep(ctx, evictionInterval) == nil {
		all := g.shared.Clients
		// A stalled client is tolerated for as long as no other waits for what it has.
		for _, p := range g.targets.Pools() {
			if n := p.Stats().Waiting; n > 0 {
				holds := func(s *session.Session) bool {
					return s.UsesConn(func(c *pool.Conn) bool { return c.Pool() == p })
				}
				g.evictions.forConnection.Add(evictStalled(all, n, "a connection to the server at "+p.Addr(), holds))
			}
		}
		if n := g.shared.Backend.Gather.Waiting(); n > 0 {
			holds := func(s *session.Session) bool {
				return s.UsesConn(func(c *pool.Conn) bool { return c.Use() == pool.Held })
			}
			g.evictions.forConnection.Add(evictStalled(all, n, "a connection with temporary tables", holds))
		}
		if n := g.memory.Stats().Waiting; n > 0 {
			g.evictions.forMemory.Add(evictStalled(all, n, "gateway memory", (*session.Session).HoldsMemory))
		}
	}
}

// evictStalled disconnects up to limit sessions that have been stalled for stallTimeout and hold a
// contended resource, longest stall first. It returns the number of sessions disconnected.
func evictStalled(all *clients.Registry, limit int, resource string, holds func(*session.Session) bool) int64 {
	type victim struct {
		s     *session.Session
		since time.Duration
	}
	now := time.Now()
	var found []victim
	for _, c := range all.List() {
		s, ok := c.Session().(*session.Session)
		if !ok {
			continue
		}
		if d := s.Stalled(now); d >= stallTimeout && holds(s) {
			found = append(found, victim{s, d})
		}
	}
	slices.SortFunc(found, func(a, b victim) int { return cmp.Compare(b.since, a.since) })
	found = found[:min(len(found), limit)]
	for _, v := range found {
		v.s.Disconnect(errcode.New(errcode.ClientStalled, v.since.Round(time.Millisecond), resource))
	}
	return int64(len(found))
}

// evictionCounts counts the stalled clients that were disconnected, by the resource that they held.
type evictionCounts struct {
	forConnection, forMemory atomic.Int64
}

// memoryCollector exports the metrics of the memory budget, the failover buffer and evictions.
type memoryCollector struct {
	memory    *budget.Budget
	buffer    *route.BufferLimiter
	evictions *evictionCounts
}

var (
	memoryBytesDesc = prometheus.NewDesc("pelorus_gateway_memory_bytes", "Memory for large statements.",
		[]string{"state"}, nil)
	reservationsDesc = prometheus.NewDesc("pelorus_gateway_memory_reservations_total",
		"Memory reservations that were not granted immediately.",
		[]string{"result"}, nil)
	bufferedDesc = prometheus.NewDesc("pelorus_gateway_buffered_statements",
		"Statements buffered while waiting for a primary.", nil, nil)
	bufferRejectedDesc = prometheus.NewDesc("pelorus_gateway_buffer_rejected_total",
		"Statements rejected because the failover buffer was full.", nil, nil)
	evictionsDesc = prometheus.NewDesc("pelorus_gateway_clients_disconnected_total",
		"Stalled clients disconnected because they held a resource that other clients were waiting for.",
		[]string{"for"}, nil)
)

// Describe implements prometheus.Collector.
func (c memoryCollector) Describe(ch chan<- *prometheus.Desc) { prometheus.DescribeByCollect(c, ch) }

// Collect implements prometheus.Collector.
func (c memoryCollector) Collect(ch chan<- prometheus.Metric) {
	st := c.memory.Stats()
	ch <- prometheus.MustNewConstMetric(memoryBytesDesc, prometheus.GaugeValue, float64(st.Limit), "limit")
	ch <- prometheus.MustNewConstMetric(memoryBytesDesc, prometheus.GaugeValue, float64(st.Used), "used")
	ch <- prometheus.MustNewConstMetric(reservationsDesc, prometheus.CounterValue, float64(st.Waits), "waited")
	ch <- prometheus.MustNewConstMetric(reservationsDesc, prometheus.CounterValue, float64(st.Refused), "refused")
	buffered, _, refused := c.buffer.Stats()
	ch <- prometheus.MustNewConstMetric(bufferedDesc, prometheus.GaugeValue, float64(buffered))
	ch <- prometheus.MustNewConstMetric(bufferRejectedDesc, prometheus.CounterValue, float64(refused))
	ch <- prometheus.MustNewConstMetric(evictionsDesc, prometheus.CounterValue,
		float64(c.evictions.forConnection.Load()), "connection")
	ch <- prometheus.MustNewConstMetric(evictionsDesc, prometheus.CounterValue,
		float64(c.evictions.forMemory.Load()), "memory")
}
