package orch

import (
	"context"
	"sync"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// confirmInterval is how often the cache checks that the topology is available, with one small
	// read for all shards. confirmTimeout limits that read. Four checks may fail before the records
	// become unknown.
	confirmInterval = time.Second
	confirmTimeout  = time.Second
	// confirmRequests is the number of requests in that read. The record is usually absent.
	confirmRequests = 2
	// topologySource is the source name of facts from the topology.
	topologySource = "topology"
)

// topoCache is a watched copy of the leases, the policy and the recovery history. It also tracks
// when the topology last confirmed them.
type topoCache struct {
	topo *topo.Topo

	mu sync.Mutex
	// confirmed is when the last successful read was sent, or zero if there was none.
	confirmed time.Time
	// leases, policy and history are nil until they are first read.
	leases  map[string]*topov1.Lease
	policy  *orchv1.Policy
	history *policy.History
	// epoch is the topology epoch of history.
	epoch int64
}

func newTopoCache(t *topo.Topo) *topoCache { return &topoCache{topo: t} }

// cacheUpdate describes a change in the cache.
type cacheUpdate struct {
	// all is true if the change may affect every shard. Otherwise shards lists the affected ones as
	// KEYSPACE/SHARD.
	all    bool
	shards []string
	// ended holds the outcomes of newly finished recoveries. It is empty for the initial read.
	ended map[analysis.Recovery][]recovery.Outcome
}

// run watches the topology and calls notify for each change until ctx is done.
func (t *topoCache) run(ctx context.Context, notify func(cacheUpdate)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for leases := range t.topo.WatchLeases(ctx) {
			notify(t.setLeases(leases))
		}
	})
	wg.Go(func() {
		for rec := range t.topo.WatchPolicy(ctx) {
			t.mu.Lock()
			t.policy = rec
			t.mu.Unlock()
			notify(cacheUpdate{all: true})
		}
	})
	wg.Go(func() {
		for view := range t.topo.WatchWorkflows(ctx) {
			notify(t.setHistory(view))
		}
	})
	t.confirm(ctx)
}

// confirm periodically checks that the topology is available.
func (t *topoCache) confirm(ctx context.Context) {
	tick := time.NewTicker(confirmInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		// The response proves the records current only as of the request, however late it arrives.
		sent := time.Now()
		attempt, cancel := t.topo.WithTimeout(ctx, confirmTimeout, confirmRequests)
		err := t.topo.Confirm(attempt)
		cancel()
		if err == nil {
			t.mu.Lock()
			t.confirmed = sent
			t.mu.Unlock()
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
}

func (t *topoCache) setLeases(leases map[string]*topov1.Lease) cacheUpdate {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.leases
	t.leases = leases
	if before == nil {
		return cacheUpdate{all: true}
	}
	var n cacheUpdate
	for name, l := range leases {
		if before[name] != l { // unchanged records keep their pointer
			n.shards = append(n.shards, name)
		}
	}
	for name := range before {
		if leases[name] == nil {
			n.shards = append(n.shards, name)
		}
	}
	return n
}

func (t *topoCache) setHistory(view *topo.WorkflowsView) cacheUpdate {
	t.mu.Lock()
	before := t.history
	if view.Epoch != t.epoch { // a rebuild rewrites old recoveries, which must not look recent
		before, t.epoch = nil, view.Epoch
	}
	t.mu.Unlock()
	// Decoding happens outside the lock, which every shard's analysis needs. Only this goroutine
	// writes the history.
	history := policy.ReadHistory(view, before, time.Now())
	t.mu.Lock()
	t.history = history
	t.mu.Unlock()
	if before == nil {
		return cacheUpdate{all: true}
	}
	return cacheUpdate{shards: history.Changed(before), ended: history.Ended(before)}
}

// delay returns how much older a slow topology makes the last confirmation. Its age counts from the
// start of one check, and keeps growing until the end of the next.
func (t *topoCache) delay() time.Duration { return t.topo.Allow(0, 2*confirmRequests) }

// awaitingWrite returns the recoveries that wait for an acknowledged write.
func (t *topoCache) awaitingWrite() []policy.AwaitingWrite {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.history == nil {
		return nil
	}
	return t.history.AwaitingWrite()
}

// confirmedAt returns when the topology last confirmed its records, or zero if it never has.
func (t *topoCache) confirmedAt() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.confirmed
}

// lease returns a shard's primary lease. An absent lease is unknown unless the primary has a
// tablet record, because only a registered agent holds one.
func (t *topoCache) lease(name string, primaryRegistered bool) fact.Fact[evidence.Lease] {
	t.mu.Lock()
	defer t.mu.Unlock()
	rec := t.leases[name]
	switch {
	case t.leases == nil || t.confirmed.IsZero():
		return fact.Missing[evidence.Lease](fact.NeverReported, "the topology has not been read")
	case rec == nil && !primaryRegistered:
		return fact.Missing[evidence.Lease](fact.NotApplicable, "the primary has no tablet record")
	}
	return evidence.LeaseOf(rec, t.confirmed)
}

// shardHistory returns the policy and recovery history of a shard. They are unknown unless the
// topology has confirmed them recently and after this host last resumed.
func (t *topoCache) shardHistory(keyspace, shard string, resumed, now time.Time) recovery.History {
	t.mu.Lock()
	defer t.mu.Unlock()
	maxAge := min(evidence.RecordsMaxAge+t.delay(), now.Sub(resumed))
	var l recovery.History
	if t.policy != nil {
		l.Policy = fact.Known(policy.FromRecord(t.policy), t.confirmed, topologySource).Fresh(now, maxAge)
	}
	if t.history != nil {
		l.Running = fact.Known(t.history.Running(keyspace, shard), t.confirmed, topologySource).Fresh(now, maxAge)
		l.Copying, l.Vetoed = t.history.Copying(), t.history.Vetoed(keyspace, shard)
		l.Past = fact.Known(t.history.Past(keyspace, shard, t.policy), t.confirmed, topologySource).Fresh(now, maxAge)
	}
	return l
}
