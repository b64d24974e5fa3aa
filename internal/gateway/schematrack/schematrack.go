// Package schematrack keeps a gateway's catalog equal to the schemas on the servers.
//
// One goroutine per serving shard reads information_schema over its own connection. It reloads the
// objects that an announced change names, and polls the server's statement counters to notice other
// changes. The Tracker merges the shards and publishes the catalog in the discovery snapshot, which
// invalidates cached plans. See docs/design/schema-catalog.md.
package schematrack

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// reloadTimeout limits how long DDL waits for the catalog. The reload continues afterwards.
	reloadTimeout = 15 * time.Second
	// announcePause is how long changes are not announced after the topology was unreachable.
	announcePause = 10 * time.Second
)

// Tracker maintains the catalog. It is safe for concurrent use.
type Tracker struct {
	// Cutovers follows the announcements of online schema changes.
	Cutovers Cutovers
	// Lazy makes Check ignore a Precaution. It must be set before the first use.
	Lazy bool

	targets *discovery.Watcher
	store   *topo.Topo
	log     *slog.Logger
	id      string

	mu          sync.Mutex
	keyspaces   map[string]*keyspace
	progress    chan struct{} // closed and replaced when a round ends or keyspaces changes
	version     uint64
	pausedUntil time.Time
}

// keyspace is guarded by Tracker.mu.
type keyspace struct {
	name, dbName string
	shards       []*shard
	// reloading counts the changes being applied. Polls do not publish meanwhile, so that a change
	// does not appear as drift while some shards have yet to be read.
	reloading int
	inputs    []*catalog.Shard // from which merged was built
	merged    *catalog.Keyspace
}

// New creates a Tracker for the gateway with a bus.Gateway.ID. The caller must call Run, and pass
// the announcements of other processes to Receive.
func New(targets *discovery.Watcher, store *topo.Topo, id string, log *slog.Logger) *Tracker {
	return &Tracker{
		targets: targets, store: store, log: log, id: id,
		keyspaces: map[string]*keyspace{}, progress: make(chan struct{}),
	}
}

// Run tracks the serving shards until ctx is done.
func (t *Tracker) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := t.targets.Changed()
		t.follow(ctx, &wg, t.targets.Current())
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// follow starts and stops goroutines to match the serving shards and their primaries.
func (t *Tracker) follow(ctx context.Context, wg *sync.WaitGroup, snap *discovery.Snapshot) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.signal()
	for name, k := range t.keyspaces {
		if current := snap.Keyspaces[name]; current == nil || current.DBName != k.dbName {
			for _, s := range k.shards {
				s.stop()
			}
			delete(t.keyspaces, name)
			t.publish()
		}
	}
	for name, current := range snap.Keyspaces {
		k := t.keyspaces[name]
		if k == nil {
			k = &keyspace{name: name, dbName: current.DBName}
			t.keyspaces[name] = k
		}
		before := k.shards
		k.shards = nil
		for _, target := range current.Shards {
			if i := slices.IndexFunc(before, func(s *shard) bool { return s.follows(target) }); i >= 0 {
				before[i].target = target
				k.shards = append(k.shards, before[i])
				continue
			}
			ctx, stop := context.WithCancel(ctx)
			s := &shard{target: target, stop: stop, wake: make(chan struct{}, 1)}
			s.reparented = slices.ContainsFunc(before, func(old *shard) bool { return old.target.Name == target.Name })
			k.shards = append(k.shards, s)
			wg.Go(func() { t.track(ctx, k, s) })
		}
		for _, s := range before {
			if !slices.Contains(k.shards, s) {
				s.stop()
			}
		}
	}
}

// Changed reloads what a statement of this gateway may have changed, and has the other gateways do
// the same. Call it before acknowledging the statement, even if it failed.
func (t *Tracker) Changed(ctx context.Context, c bus.SchemaChange) {
	var wg sync.WaitGroup
	defer wg.Wait()
	c.Origin = t.id
	wg.Go(func() { t.apply(ctx, c) })
	t.mu.Lock()
	paused := time.Now().Before(t.pausedUntil)
	t.mu.Unlock()
	if paused {
		return
	}
	err := bus.Announce(ctx, t.store, c)
	if err == nil || ctx.Err() != nil {
		return
	}
	t.log.Warn("other gateways will learn of a schema change by polling", "keyspace", c.Keyspace, "error", err)
	// If etcd is down, every further DDL statement would wait for it too. An unconfirmed
	// announcement shows that etcd works.
	if !errors.Is(err, bus.ErrUnconfirmed) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.pausedUntil = time.Now().Add(announcePause)
	}
}

// apply reloads the objects of a change and publishes the result.
func (t *Tracker) apply(ctx context.Context, c bus.SchemaChange) {
	t.mu.Lock()
	defer t.mu.Unlock()
	k := t.keyspaces[c.Keyspace]
	if k == nil {
		return
	}
	rounds := map[*shard]uint64{}
	for _, s := range k.shards {
		if c.Shard == "" || c.Shard == s.target.Name {
			s.pending.add(c)
			rounds[s] = s.request()
		}
	}
	k.reloading++
	t.await(ctx, reloadTimeout, func() bool {
		// A shard that a failover replaces meanwhile reads everything in its first round.
		return !slices.ContainsFunc(k.shards, func(s *shard) bool {
			return (c.Shard == "" || c.Shard == s.target.Name) && s.finished < max(rounds[s], 1)
		})
	})
	k.reloading--
	t.merge(k)
}

// Urgency is the reason for a Check. It determines the rate limit and how long the caller waits.
type Urgency uint8

// Reasons for a Check.
const (
	Precaution Urgency = iota // a new plan depends on the catalog
	Mismatch                  // a statement does not fit the catalog
)

// Check looks for unannounced changes in the given keyspaces and publishes them. It skips shards
// that are down, slow or over their rate limit.
func (t *Tracker) Check(ctx context.Context, u Urgency, keyspaces []string) {
	if t.Lazy && u == Precaution {
		return
	}
	maxBacklog, timeout := precautionBacklog, 250*time.Millisecond
	if u == Mismatch {
		maxBacklog, timeout = mismatchBacklog, 3*time.Second
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	rounds := map[*shard]uint64{}
	for _, name := range keyspaces {
		k := t.keyspaces[name]
		if k == nil {
			continue
		}
		defer t.merge(k)
		for _, s := range k.shards {
			slow := s.started > s.finished && time.Since(s.startedAt) > timeout
			// The first round on a new primary reads every table. The statements that were buffered
			// during the reparent must not wait for that, unless they do not fit the catalog.
			if u == Precaution && s.reparented && s.finished == 0 {
				continue
			}
			if s.err == nil && !slow && time.Until(s.backlogUntil) < maxBacklog {
				s.pending.check = true
				rounds[s] = s.request()
			}
		}
	}
	t.await(ctx, timeout, func() bool {
		for s, round := range rounds {
			if s.finished < round {
				return false
			}
		}
		return true
	})
}

// Load waits until the keyspace is in the catalog, which requires one of its shards. It returns an
// error if a new attempt has failed on every shard, or after the timeout.
func (t *Tracker) Load(ctx context.Context, name string, timeout time.Duration) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	rounds := map[*shard]uint64{}
	err := errors.New("no server has responded")
	t.await(ctx, timeout, func() bool {
		k := t.keyspaces[name]
		if k == nil {
			return t.targets.Current().Keyspaces[name] == nil
		}
		t.merge(k)
		if k.merged != nil {
			err = nil
			return true
		}
		failed := 0
		for _, s := range k.shards {
			if rounds[s] == 0 {
				rounds[s] = s.request()
			}
			if s.finished >= rounds[s] && s.err != nil {
				failed, err = failed+1, s.err
			}
		}
		return failed == len(k.shards)
	})
	return err
}

// await releases t.mu until done returns true, the timeout passes or ctx is done.
func (t *Tracker) await(ctx context.Context, timeout time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for !done() && ctx.Err() == nil {
		progress := t.progress
		t.mu.Unlock()
		select {
		case <-progress:
		case <-ctx.Done():
		}
		t.mu.Lock()
	}
}

func (t *Tracker) signal() {
	close(t.progress)
	t.progress = make(chan struct{})
}

// merge publishes a keyspace if the schema of a shard has changed. It leaves out unreadable shards,
// whose schemas may be outdated. If no shard is readable, the last result stays in use.
func (t *Tracker) merge(k *keyspace) {
	var inputs []*catalog.Shard
	for _, s := range k.shards {
		if s.schema != nil && s.err == nil {
			inputs = append(inputs, s.schema)
		}
	}
	if inputs != nil && !slices.Equal(inputs, k.inputs) {
		k.inputs, k.merged = inputs, catalog.Merge(k.name, inputs...)
		t.publish()
	}
}

func (t *Tracker) publish() {
	var all []*catalog.Keyspace
	for _, k := range t.keyspaces {
		if k.merged != nil {
			all = append(all, k.merged)
		}
	}
	t.version++
	t.targets.SetCatalog(catalog.New(t.version, all...))
}
