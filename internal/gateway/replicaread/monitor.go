package replicaread

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
)

// outcome is the result of selecting a replica. Greater values are closer to success.
type outcome int

const (
	noReplica outcome = iota
	unfit
	unknownLag
	lagging
	behind // within the lag limit, but it may lack a write or schema change that the read needs
	selected
)

// shardKey names the tablets of one type in a shard.
type shardKey struct{ keyspace, shard, tabletType string }

// Monitor tracks the replicas of shards for which it was recently asked to select one. It is safe
// for concurrent use, and is a prometheus.Collector.
type Monitor struct {
	targets *discovery.Watcher
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	reads   [selected + 1]prometheus.Counter
	retries prometheus.Counter
	lag     *prometheus.Desc

	mu     sync.RWMutex
	shards map[shardKey]*tracker

	watermarks sync.Map // results of Watermark, by a shardKey without a shard
}

// NewMonitor creates a Monitor and registers its metrics. It contacts no server until Pick or
// Fresh is called.
func NewMonitor(targets *discovery.Watcher, reg prometheus.Registerer) *Monitor {
	m := &Monitor{
		targets: targets, shards: map[shardKey]*tracker{},
		retries: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pelorus_gateway_split_retries_total", Help: "Reads repeated on a primary after a replica failed.",
		}),
		lag: prometheus.NewDesc("pelorus_gateway_replica_lag_seconds",
			"Upper bound of a replica's lag. Absent if unknown.", []string{"keyspace", "shard", "tablet"}, nil),
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	reads := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pelorus_gateway_split_reads_total",
		Help: "Shard queries that could use a replica. Any outcome but replica is a reason for using the primary.",
	}, []string{"outcome"})
	for i, name := range []string{"no_replica", "unfit", "unknown_lag", "lagging", "behind", "replica"} {
		m.reads[i] = reads.WithLabelValues(name)
	}
	reg.MustRegister(reads, m.retries, m)
	return m
}

// Close stops all tracking. Pick and Fresh must not be called during or after it.
func (m *Monitor) Close() {
	m.cancel()
	m.wg.Wait()
}

// Request describes the replica that a read needs.
type Request struct {
	MaxLag time.Duration
	After  time.Time // the replica must have all transactions committed before this time; may be zero
	Seed   uint32    // selects among the suitable replicas

	// anyCatalog accepts a replica that lacks the latest change of the schema or the topology.
	anyCatalog bool
}

// Pick returns a suitable replica of sh, or nil if the read must use the primary. It prefers the
// gateway's cell, and waits up to 50 ms for a replica that is about to become suitable. It
// allocates only if it waits.
func (m *Monitor) Pick(ctx context.Context, sh *discovery.Shard, req Request) *discovery.Endpoint {
	var ep *discovery.Endpoint
	result := noReplica
	if t := m.tracker(shardKey{sh.Keyspace.Name, sh.Name, "replica"}); t != nil && !m.targets.Moved(sh) {
		ep, result = t.await(ctx, req)
	}
	m.reads[result].Inc()
	return ep
}

// Fresh returns a tablet of the given type that is fit, responds and lags by at most maxLag. It
// prefers the gateway's cell, and seed selects among equals. It returns nil if it knows of none, or
// has yet to learn about one in the gateway's cell. It neither waits nor allocates.
func (m *Monitor) Fresh(sh *discovery.Shard, tabletType string, maxLag time.Duration, seed uint32) *discovery.Endpoint {
	t := m.tracker(shardKey{sh.Keyspace.Name, sh.Name, tabletType})
	if t == nil {
		return nil
	}
	// A session that names a tablet type is not promised the latest catalog. Requiring it would
	// disqualify all replicas for a moment whenever a row estimate changes.
	ep, _, changed := t.pick(Request{MaxLag: maxLag, Seed: seed, anyCatalog: true}, time.Now())
	if changed != nil {
		return nil
	}
	return ep
}

// Watermark returns a time such that each shard of ks has a tablet of the given type with all
// transactions committed before it. It is zero if none is known. It starts to track the shards only
// if its last result is not after wanted, and never waits.
func (m *Monitor) Watermark(ks *discovery.Keyspace, tabletType string, wanted time.Time) time.Time {
	key := shardKey{keyspace: ks.Name, tabletType: tabletType}
	// A replica only moves forward, so an earlier result stays true.
	stored, _ := m.watermarks.Load(key)
	known, _ := stored.(time.Time)
	if known.After(wanted) {
		return known
	}
	oldest := time.Now()
	for _, sh := range ks.Shards {
		if len(sh.Replicas) == 0 { // it has no old rows
			continue
		}
		// Without a primary there is no tracker, and the replicas may be any distance behind.
		var at time.Time
		if t := m.tracker(shardKey{ks.Name, sh.Name, tabletType}); t != nil {
			at = t.newestWatermark()
		}
		if at.Before(oldest) {
			oldest = at
		}
	}
	if !oldest.After(known) {
		return known
	}
	m.watermarks.Store(key, oldest)
	return oldest
}

// CountRetry records that a read failed on a replica and is repeated on the primary.
func (m *Monitor) CountRetry() { m.retries.Inc() }

// tracker returns the shard's tracker, which it starts if necessary. It returns nil if the shard
// lacks a primary or replicas.
func (m *Monitor) tracker(key shardKey) *tracker {
	m.mu.RLock()
	t := m.shards[key]
	m.mu.RUnlock()
	if t != nil && t.refresh(m.targets.Current()) {
		return t
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	snap := m.targets.Current()
	if t := m.shards[key]; t != nil && t.refresh(snap) {
		return t
	}
	sh := key.find(snap)
	if sh == nil || len(sh.Replicas) == 0 {
		return nil
	}
	started := newTracker(key, sh, snap.Version)
	m.shards[key] = started
	m.wg.Go(func() {
		started.run(m.ctx, m.targets)
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.shards[key] == started {
			delete(m.shards, key)
		}
	})
	return started
}

// find returns the shard if it is serving and has a primary.
func (k shardKey) find(snap *discovery.Snapshot) *discovery.Shard {
	if ks := snap.Keyspaces[k.keyspace]; ks != nil {
		if sh := ks.Shard(k.shard); sh != nil && sh.Primary != nil {
			return sh
		}
	}
	return nil
}

// Describe implements prometheus.Collector.
func (m *Monitor) Describe(ch chan<- *prometheus.Desc) { ch <- m.lag }

// Collect implements prometheus.Collector.
func (m *Monitor) Collect(ch chan<- prometheus.Metric) {
	var metrics []prometheus.Metric
	m.mu.RLock()
	for key, t := range m.shards {
		t.mu.Lock()
		for _, r := range t.replicas {
			// During a pause the watermark ages although the replica keeps up.
			if !r.applied.at.IsZero() && !t.paused {
				metrics = append(metrics, prometheus.MustNewConstMetric(m.lag, prometheus.GaugeValue,
					time.Since(r.applied.at).Seconds(), key.keyspace, key.shard, r.endpoint.Alias))
			}
		}
		t.mu.Unlock()
	}
	m.mu.RUnlock()
	for _, metric := range metrics {
		ch <- metric
	}
}
