// Package schematrack keeps a gateway's catalog equal to the schemas on the servers.
//
// It reads a database when a statement first needs it, and follows it only while statements use it.
// The agent of each primary announces a fingerprint of its schema, and the Tracker reads one shard
// for all that have the same. It polls only the shards whose version is unknown. It publishes the
// merged catalog in the discovery snapshot, which invalidates cached plans. See
// docs/design/schema-catalog.md.
package schematrack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	pollInterval = time.Second
	// idlePolls is the number of poll intervals without a statement after which a database is idle.
	idlePolls = 3
	// etcdTimeout is how long the announced versions count as current after etcd last responded.
	etcdTimeout = 8 * time.Second
	// announcePause is how long changes are not announced after the topology was unreachable.
	announcePause = 10 * time.Second

	// The following limit how long callers wait. The reads go on afterwards.

	// versionsTimeout is for the first list of versions, without which every shard is read.
	versionsTimeout = time.Second
	// firstLoadTimeout allows for a very large schema. A server that is down or hangs fails sooner.
	firstLoadTimeout = 5 * time.Minute
	reloadTimeout    = 15 * time.Second
	checkTimeout     = 3 * time.Second
	// stragglerTimeout is how long a slow shard delays statements that other shards could serve.
	stragglerTimeout = time.Second
)

// Tracker maintains the catalog. It is safe for concurrent use.
type Tracker struct {
	// Cutovers follows the announcements of online schema changes.
	Cutovers Cutovers

	targets *discovery.Watcher
	store   *topo.Topo
	log     *slog.Logger
	id      string
	// sample selects the shard from which this gateway takes row estimates.
	sample int
	// wake makes Run start the reads that are due.
	wake chan struct{}
	// databases is replaced as a whole, under mu, so that Use needs no lock.
	databases atomic.Pointer[map[string]*database]

	mu          sync.Mutex
	progress    chan struct{} // closed and replaced when a caller may be able to stop waiting
	version     uint64
	etcdSeenAt  time.Time
	pausedUntil time.Time
}

// New creates a Tracker for the gateway with a bus.Gateway.ID. The caller must call Run, pass the
// announcements of other processes to Receive, and call EtcdResponded regularly.
func New(targets *discovery.Watcher, store *topo.Topo, id string, log *slog.Logger) *Tracker {
	t := &Tracker{
		targets: targets, store: store, log: log, id: id, sample: rand.Int(),
		wake: make(chan struct{}, 1), progress: make(chan struct{}),
	}
	t.databases.Store(&map[string]*database{})
	return t
}

// EtcdResponded records that etcd is reachable. A watch does not tell, and during an outage the
// versions that it has delivered stay as they were.
func (t *Tracker) EtcdResponded() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.etcdSeenAt = time.Now()
}

func (t *Tracker) hasEtcd(now time.Time) bool { return now.Sub(t.etcdSeenAt) < etcdTimeout }

// Run follows the databases that are in use until ctx is done.
func (t *Tracker) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	tick := retry.NextTick(pollInterval)
	for ticked := false; ctx.Err() == nil; {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := t.targets.Changed()
		t.step(ctx, &wg, ticked)
		ticked = false
		select {
		case <-changed:
		case <-t.wake:
		case <-tick:
			tick = retry.NextTick(pollInterval)
			ticked = true
		case <-ctx.Done():
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, db := range *t.databases.Load() {
		db.close()
	}
}

// step starts the watches and reads that are due, and publishes what has been read.
func (t *Tracker) step(ctx context.Context, wg *sync.WaitGroup, ticked bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.signal()
	now := time.Now()
	t.follow(now)
	for _, db := range *t.databases.Load() {
		if db.stopWatch == nil && (db.active || db.waiters > 0) {
			t.watchVersions(ctx, wg, db)
		}
		if !db.active {
			continue
		}
		db.review(now, t.hasEtcd(now))
		if ticked {
			db.tick(now, t.sample)
		}
		for _, r := range db.startReads(ctx, now) {
			wg.Go(func() { t.run(db, r) })
		}
		if db.reloading == 0 {
			t.merge(db)
		}
	}
}

// follow makes the databases and their shards match the topology.
func (t *Tracker) follow(now time.Time) {
	snap := t.targets.Current()
	before := *t.databases.Load()
	after := make(map[string]*database, len(snap.Databases))
	for name, current := range snap.Databases {
		db := before[name]
		if db == nil || db.dbName != current.DBName {
			db = newDatabase(name, current.DBName)
		}
		db.follow(current, now)
		after[name] = db
	}
	if maps.Equal(before, after) {
		return
	}
	t.databases.Store(&after)
	for name, db := range before {
		if after[name] == db {
			continue
		}
		db.close()
		if db.merged != nil {
			t.publish()
		}
	}
}

// watchVersions follows the versions that the agents of k announce, until k is closed.
func (t *Tracker) watchVersions(ctx context.Context, wg *sync.WaitGroup, db *database) {
	ctx, db.stopWatch = context.WithCancel(ctx)
	wg.Go(func() {
		bus.WatchSchemaVersions(ctx, t.store, db.name, func(versions map[string]*bus.SchemaVersion) {
			t.mu.Lock()
			defer t.mu.Unlock()
			db.versions = versions
			t.wakeUp()
		})
	})
}

// Use records that a statement is about to use the databases. If it returns false, the catalog may
// be outdated, and the caller must call Load for each. joins says that the statement's plan depends
// on row estimates. Use takes no lock and does not allocate.
func (t *Tracker) Use(databases []string, joins bool) (current bool) {
	all := *t.databases.Load()
	current = true
	for _, name := range databases {
		db := all[name]
		if db == nil {
			current = false
			continue
		}
		// Storing each time would move the cache line between all cores.
		if !db.used.Load() {
			db.used.Store(true)
		}
		if joins && !db.joined.Load() {
			db.joined.Store(true)
		}
		current = current && db.current.Load()
	}
	return current
}

// Load brings a database that was idle up to date, or reads it for the first time. It does not wait
// for shards that are down or slow once another has been read. It returns an error only if the
// catalog still lacks the database. Unless required is set, it does not wait long for servers that
// have already failed.
func (t *Tracker) Load(ctx context.Context, name string, required bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	db := t.enter(ctx, name)
	if db == nil {
		return errNoDatabase
	}
	defer db.leave()
	if db.current.Load() && db.merged != nil {
		return nil
	}

	w := wait{ticket: db.newTicket(), straggler: stragglerTimeout}
	timeout := reloadTimeout
	if db.merged == nil {
		timeout = firstLoadTimeout
		w.retries = required
		for _, s := range db.shards {
			// A second request for a shard that is being read would only add a read.
			if s.read == nil {
				s.request(request{ticket: w.ticket})
			}
		}
	}
	// DDL that has been acknowledged must be in the catalog, however slow its shard is.
	if time.Since(db.announcedAt) < bus.VersionDelay {
		w.straggler = reloadTimeout
	}
	t.awaitReads(ctx, db, w, timeout)
	if db.merged == nil {
		return db.failure()
	}
	return nil
}

// Check looks for changes that have not been announced yet, and publishes them. A shard with a
// version has its agent to find them, so Check reads only the suspects, from one shard for all that
// agree. Without suspects it looks for any change there. Check skips shards that are down, slow or
// over their rate limit.
func (t *Tracker) Check(ctx context.Context, name string, suspects shardschema.Changes) {
	t.mu.Lock()
	defer t.mu.Unlock()
	db := t.enter(ctx, name)
	if db == nil {
		return
	}
	defer db.leave()
	w := wait{ticket: db.newTicket(), straggler: checkTimeout}
	for _, s := range db.shards {
		if s.err != nil || time.Until(s.backlogUntil) > checkBacklog {
			continue
		}
		r := request{ticket: w.ticket, throttled: true}
		if s.version == nil || suspects.Empty() {
			r.check = true
		} else {
			r.changes = suspects
		}
		s.request(r)
	}
	t.awaitReads(ctx, db, w, checkTimeout)
}

// Reload asks the servers now, and returns when the published catalog has every change that had
// ended on all shards of the database before the call. It relies on no announcement and has no rate
// limit. Shards that are down are left out of the catalog. It fails if none could be read, or after
// 15 seconds.
//
// Of the shards that announce the same schema, Reload asks one, and the others only if that has
// changed. So a change that only some shards have may appear a second later.
func (t *Tracker) Reload(ctx context.Context, name string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	db := t.enter(ctx, name)
	if db == nil {
		return fmt.Errorf("reload the schema of keyspace %s: %w", name, errNoDatabase)
	}
	defer db.leave()
	w := wait{ticket: db.newTicket(), straggler: reloadTimeout, retries: true}
	for _, s := range db.shards {
		s.request(request{ticket: w.ticket, check: true, strict: true})
	}
	if done := t.awaitReads(ctx, db, w, reloadTimeout); !done || !db.hasServed(w.ticket) {
		return fmt.Errorf("reload the schema of keyspace %s: %w", name, db.failure())
	}
	return nil
}

// Changed reloads what a statement of this gateway may have changed, and has the other gateways do
// the same. Call it before acknowledging the statement, even if it failed. It returns an error
// unless every registered gateway has confirmed.
func (t *Tracker) Changed(ctx context.Context, c bus.SchemaChange) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	c.Origin = t.id
	wg.Go(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		// The database becomes idle during a long statement, but its client will go on using it.
		if db := t.enter(ctx, c.Database); db != nil {
			defer db.leave()
			t.apply(ctx, db, c)
		}
	})
	t.mu.Lock()
	paused := time.Now().Before(t.pausedUntil)
	t.mu.Unlock()
	if paused {
		return errors.New("etcd did not respond to an earlier announcement")
	}
	err := bus.Announce(ctx, t.store, c)
	if err == nil || ctx.Err() != nil {
		return cmp.Or(err, ctx.Err()) // this gateway may not have finished either
	}
	t.log.Warn("other gateways will learn of a schema change with a delay", "keyspace", c.Database, "error", err)
	// If etcd is down, every further DDL statement would wait for it too. An unconfirmed
	// announcement shows that etcd works.
	if !errors.Is(err, bus.ErrUnconfirmed) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.pausedUntil = time.Now().Add(announcePause)
	}
	return err
}

// apply reloads the objects of a change and publishes the result. For an idle database it only
// notes them, because the next statement calls Load first.
func (t *Tracker) apply(ctx context.Context, db *database, c bus.SchemaChange) {
	w := wait{ticket: db.newTicket(), straggler: reloadTimeout, retries: true}
	db.note(c, w.ticket, time.Now())
	if !db.active {
		return
	}
	db.waiters++
	db.reloading++
	t.awaitReads(ctx, db, w, reloadTimeout)
	db.reloading--
	db.waiters--
}

var errNoDatabase = errors.New("the topology has no such keyspace")

// database returns the named database, or nil. The caller's snapshot may be newer than the one that
// Run has seen.
func (t *Tracker) database(name string) *database {
	t.follow(time.Now())
	return (*t.databases.Load())[name]
}

// enter returns the named database, or nil. The database stays active until the caller calls leave.
func (t *Tracker) enter(ctx context.Context, name string) *database {
	db := t.database(name)
	if db == nil {
		return nil
	}
	db.waiters++
	t.wakeUp() // Run starts the watch
	t.await(ctx, versionsTimeout, func(now time.Time) bool {
		return db.active || db.versions != nil || !t.hasEtcd(now)
	})
	if !db.active && !db.closed {
		now := time.Now()
		db.activate(now, t.hasEtcd(now))
	}
	return db
}

// awaitReads waits for the requests that w covers and publishes the result. It returns false if it
// gave up.
func (t *Tracker) awaitReads(ctx context.Context, db *database, w wait, timeout time.Duration) (done bool) {
	t.wakeUp()
	done = t.await(ctx, timeout, func(now time.Time) bool { return db.closed || !db.isAwaited(w, now) })
	t.merge(db)
	// After a timeout, statements go on with the catalog that there is. A caller that was killed
	// has not waited on their behalf.
	if ctx.Err() == nil && db.active {
		db.current.Store(true)
	}
	return done
}

// await releases t.mu until done returns true, the timeout passes or ctx is done. It returns the
// last result of done.
func (t *Tracker) await(ctx context.Context, timeout time.Duration, done func(now time.Time) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for !done(time.Now()) {
		if ctx.Err() != nil {
			return false
		}
		progress := t.progress
		t.mu.Unlock()
		select {
		case <-progress:
		case <-time.After(stragglerTimeout / 4): // done also depends on the time
		case <-ctx.Done():
		}
		t.mu.Lock()
	}
	return true
}

func (t *Tracker) signal() {
	close(t.progress)
	t.progress = make(chan struct{})
}

func (t *Tracker) wakeUp() {
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

// merge publishes a database if the schemas of its shards or its row estimates have changed.
func (t *Tracker) merge(db *database) {
	if db.closed || !db.merge() {
		return
	}
	// A cutover may have begun before this gateway knew the views and triggers that reach its
	// table.
	t.Cutovers.refresh(db.merged)
	t.publish()
}

func (t *Tracker) publish() {
	var all []*catalog.Database
	for _, db := range *t.databases.Load() {
		if db.merged != nil {
			all = append(all, db.merged)
		}
	}
	t.version++
	t.targets.SetCatalog(catalog.New(t.version, all...))
}
