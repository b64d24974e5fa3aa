// Package orch runs the orchestrator of a control node. For each shard it gathers evidence, passes
// it to package decision, and performs the resulting actions: probing servers, starting recovery
// workflows, recording declined recoveries and reporting findings. All durable state is in the
// topology. During a topology outage, the orchestrator keeps analyzing but starts no recoveries.
//
// Every node watches all shards so that it can take over immediately, but acts only on the shards
// that it owns. Ownership is assigned by rendezvous hashing over the registered nodes, so a node
// that joins or leaves moves only its own shards. A node that cannot confirm its registration owns
// none.
//
// An owner may reach the topology but be partitioned from a shard's tablets. Another node therefore
// starts a recovery that has been due for its whole takeover delay. The delay grows with the node's
// rank for that shard.
//
// Ownership is not a lock. Two nodes may briefly both act as the owner, and workflow claims and
// locks then provide mutual exclusion.
package orch

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Fleet provides the latest topology records and tablet status. Package discovery implements it.
type Fleet interface {
	Keyspaces() map[string]*topo.KeyspaceView
	Observe(*topov1.Tablet) evidence.Observation
	// Poll fetches a tablet's status so that Observe returns it. It takes at most half a second.
	Poll(ctx context.Context, t *topov1.Tablet)
}

// Workflows starts recovery workflows. The workflow runner implements it.
type Workflows interface {
	Begin(ctx context.Context, req run.Request) (*workflowv1.Workflow, error)
}

// Journal records declined recoveries.
type Journal interface {
	Decline(ctx context.Context, p workflow.Plan, times uint32) error
}

// Ownership determines which node acts on a shard. CheckOwner returns why this node does not own
// KEYSPACE/SHARD, or "" if it does, and the delay before it takes over a due recovery. A zero delay
// means never.
type Ownership interface {
	CheckOwner(key string) (why string, takeoverDelay time.Duration)
}

// ServerProber checks whether a tablet's server responds. See Prober.
type ServerProber interface {
	Probe(ctx context.Context, t *topov1.Tablet) error
}

// Hooks notifies operators of findings.
type Hooks interface {
	Fire(ctx context.Context, e hooks.Event)
}

// Config holds the dependencies of an Orchestrator. All fields are required.
type Config struct {
	// Name is the name of this node. Release is the version of its binary.
	Name, Release string
	Topo          *topo.Topo
	Fleet         Fleet
	Ownership     Ownership
	Workflows     Workflows
	Journal       Journal
	Servers       ServerProber
	Hooks         Hooks
	Log           *slog.Logger
}

// Orchestrator watches all shards and starts their recoveries. Create it with New, start it with
// Run, and report changes with Notify.
type Orchestrator struct {
	cfg     Config
	cache   *topoCache
	metrics *metrics
	// probeSlots and pollSlots limit concurrent server probes and agent polls. writes, emergencies
	// and rewrites limit the rate of new declined records, new declined emergencies and record
	// updates.
	probeSlots  chan struct{}
	pollSlots   chan struct{}
	writes      *tokenBucket
	emergencies *tokenBucket
	rewrites    *tokenBucket
	// analysisSlots limits concurrent analyses to half of the cores. Thousands of runnable watchers
	// would delay the agents' reports and the renewal of locks, and late reports cause more passes.
	analysisSlots chan struct{}

	mu sync.Mutex
	// shards holds the watchers, by KEYSPACE/SHARD.
	shards map[string]*watcher
	// dirty signals that topology records have changed.
	dirty chan struct{}
	// historyChanged signals that a recovery may have begun to wait for a write.
	historyChanged chan struct{}
}

// maxConcurrentProbes limits concurrent SQL probes. If a host with the primaries of 500 shards
// fails, each probe blocks for a second, while each shard may request one every 100 ms.
const maxConcurrentProbes = 256

// maxConcurrentPolls limits concurrent agent polls. Excess polls are skipped, because agents report
// every 500 ms anyway.
const maxConcurrentPolls = 256

// New creates an Orchestrator. It returns an error if cfg is incomplete.
func New(cfg Config) (*Orchestrator, error) {
	required := []bool{
		cfg.Name != "", cfg.Topo != nil, cfg.Fleet != nil, cfg.Ownership != nil, cfg.Workflows != nil,
		cfg.Journal != nil, cfg.Servers != nil, cfg.Hooks != nil, cfg.Log != nil,
	}
	if slices.Contains(required, false) {
		return nil,
			errors.New("orchestrator: name, topology, fleet, ownership, workflows, journal, servers, hooks and " +
				"logger are required")
	}
	now := time.Now()
	l := &Orchestrator{
		cfg: cfg, cache: newTopoCache(cfg.Topo), probeSlots: make(chan struct{}, maxConcurrentProbes),
		pollSlots:   make(chan struct{}, maxConcurrentPolls),
		writes:      newTokenBucket(maxBurst, newRecordRefill, now),
		emergencies: newTokenBucket(maxEmergencyBurst, newRecordRefill, now),
		rewrites:    newTokenBucket(maxBurst, rewriteRefill, now),
		shards:      map[string]*watcher{}, dirty: make(chan struct{}, 1),
		historyChanged: make(chan struct{}, 1),
		analysisSlots:  make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)),
	}
	l.metrics = newMetrics(l)
	return l, nil
}

// Collector returns the orchestrator's metrics.
func (l *Orchestrator) Collector() prometheus.Collector { return l.metrics }

// Run watches all shards until ctx is done.
func (l *Orchestrator) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { l.cache.run(ctx, l.onCacheUpdate) })
	wg.Go(func() { l.awaitWrites(ctx) })
	for {
		l.reconcile(ctx, &wg)
		select {
		case <-ctx.Done():
			return
		case <-l.dirty:
		}
	}
}

// Notify signals a change in the status of a shard's tablets. An empty shard signals a change in
// the keyspace's records, and an empty keyspace a change in shard ownership.
func (l *Orchestrator) Notify(keyspace, shard string) {
	switch {
	case keyspace == "":
		l.onCacheUpdate(cacheUpdate{all: true})
		return
	case shard != "":
		l.wake(keyspace + "/" + shard)
		return
	}
	select {
	case l.dirty <- struct{}{}:
	default: // already signaled
	}
}

// onCacheUpdate wakes the watchers of the shards that a topology change affects.
func (l *Orchestrator) onCacheUpdate(n cacheUpdate) {
	l.metrics.count(n.ended)
	select {
	case l.historyChanged <- struct{}{}:
	default: // already signaled
	}
	if !n.all {
		for _, name := range n.shards {
			l.wake(name)
		}
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.shards {
		w.wake()
	}
}

func (l *Orchestrator) wake(name string) {
	l.mu.Lock()
	w := l.shards[name]
	l.mu.Unlock()
	if w != nil {
		w.wake()
	}
}

// reconcile starts and stops watchers so that there is one for each shard record.
func (l *Orchestrator) reconcile(ctx context.Context, wg *sync.WaitGroup) {
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := make(map[string]bool, len(l.shards))
	for keyspace, view := range l.cfg.Fleet.Keyspaces() {
		tablets := make(map[string][]*topov1.Tablet, len(view.Shards))
		for _, t := range view.Tablets {
			tablets[t.GetShard()] = append(tablets[t.GetShard()], t)
		}
		for shard, rec := range view.Shards {
			name := keyspace + "/" + shard
			seen[name] = true
			r := records{keyspace: view.Record, shard: rec, tablets: tablets[shard]}
			if w := l.shards[name]; w != nil {
				w.update(r)
				continue
			}
			sub, stop := context.WithCancel(ctx)
			w := newWatcher(l, keyspace, shard, r, stop)
			l.shards[name] = w
			wg.Go(func() { w.run(sub) })
		}
	}
	for name, w := range l.shards {
		if !seen[name] {
			w.stop()
			delete(l.shards, name)
		}
	}
}

// View is the result of this node's latest analysis of a shard.
type View struct {
	// At is the time of the analysis, or zero if none has run.
	At time.Time
	// NotOwnerReason explains why this node does not own the shard. It is empty if it does.
	NotOwnerReason string
	// Findings is in priority order. The slice is shared and must not be modified.
	Findings []decision.Decided
	// Input is the input from which the findings were derived.
	Input decision.Input
}

// Shard returns the latest view of a shard, or false if the shard has no record.
func (l *Orchestrator) Shard(keyspace, shard string) (View, bool) {
	l.mu.Lock()
	w := l.shards[keyspace+"/"+shard]
	l.mu.Unlock()
	if w == nil {
		return View{}, false
	}
	return w.latestView(), true
}

// views returns the views of all shards in no particular order.
func (l *Orchestrator) views() []View {
	l.mu.Lock()
	watchers := make([]*watcher, 0, len(l.shards))
	for _, w := range l.shards {
		watchers = append(watchers, w)
	}
	l.mu.Unlock()
	out := make([]View, len(watchers))
	for i, w := range watchers {
		out[i] = w.latestView()
	}
	return out
}
