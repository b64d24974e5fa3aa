// Package schematrack keeps a gateway's catalog equal to the schemas on the servers.
//
// It reads a database when a statement first needs it, and follows it only while statements use it.
// The agent of each primary announces a fingerprint of its schema, and the Tracker reads one shard
// for all that have the same. It polls only the servers whose versions are unknown. It publishes
// the merged catalog in the discovery snapshot, which invalidates cached plans. See
// docs/design/schema-catalog.md.
package schematrack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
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
	// maxIdleSize limits the sum of database.size for the idle databases other than first ones. It
	// has room for 2,000 databases of 20 tables.
	maxIdleSize = 50_000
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
	// wake makes Run start the reads that are due.
	wake chan struct{}
	// databases has those that were used or announced. It is replaced as a whole, under mu, so that
	// Use needs no lock.
	databases atomic.Pointer[map[string]*database]

	mu       sync.Mutex
	progress chan struct{} // closed and replaced when a caller may be able to stop waiting
	// woken has the databases that the next step must look at, unless allWoken is set.
	woken       map[*database]bool
	allWoken    bool
	watches     map[string]*versionWatch // by keyspace
	servers     servers
	version     uint64
	etcdSeenAt  time.Time
	pausedUntil time.Time
}

// versionWatch follows the versions that the agents of a keyspace announce.
type versionWatch struct {
	keyspace string
	// versions is by tablet alias. It is nil until etcd has responded.
	versions map[string]*bus.SchemaVersions
	// stop is nil until a database of the keyspace is used.
	stop context.CancelFunc
}

// New creates a Tracker for the gateway with a bus.Gateway.ID. The caller must call Run, pass the
// announcements of other processes to Receive, and call EtcdResponded regularly.
func New(targets *discovery.Watcher, store *topo.Topo, id string, log *slog.Logger) *Tracker {
	t := &Tracker{
		targets: targets, store: store, log: log, id: id,
		wake: make(chan struct{}, 1), progress: make(chan struct{}),
		woken: map[*database]bool{}, watches: map[string]*versionWatch{}, servers: servers{},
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
	tick := retry.NextTick(pollInterval)
	changed := t.targets.Changed()
	for ctx.Err() == nil {
		select {
		case <-changed:
			// The channel is taken before the state is read, so that no change in between is
			// missed.
			changed = t.targets.Changed()
			t.step(ctx, &wg, true, false)
		case <-t.wake:
			t.step(ctx, &wg, false, false)
		case <-tick:
			tick = retry.NextTick(pollInterval)
			t.step(ctx, &wg, true, true)
		case <-ctx.Done():
		}
	}
	t.mu.Lock()
	for _, db := range *t.databases.Load() {
		db.close()
	}
	t.mu.Unlock()
	wg.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.servers.closeIdle(time.Now().Add(keepTime))
}

// step starts the watches and reads that are due, and publishes what has been read. Unless all is
// set, it looks only at the databases that were woken, because thousands may be in use.
func (t *Tracker) step(ctx context.Context, wg *sync.WaitGroup, all, ticked bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.signal()
	now := time.Now()
	due := maps.Keys(t.woken)
	if all || t.allWoken {
		t.follow(now)
		due = maps.Values(*t.databases.Load())
	}
	t.woken = map[*database]bool{}
	t.allWoken = false
	hasChanged := false
	for db := range due {
		if db.closed {
			continue
		}
		if db.watch.stop == nil && (db.active || db.waiters > 0) {
			t.watchVersions(ctx, wg, db.watch)
		}
		if !db.active {
			continue
		}
		db.review(now, t.hasEtcd(now))
		if ticked {
			db.tick(now)
		}
		for _, r := range db.startReads(ctx, now) {
			wg.Go(func() { t.run(db, r) })
		}
		if db.reloading == 0 && t.merge(db) {
			hasChanged = true
		}
	}
	if hasChanged {
		t.publish()
	}
	if ticked {
		t.startPolls(ctx, wg)
		t.servers.closeIdle(now.Add(-keepTime))
		t.remove(evictions(*t.databases.Load(), maxIdleSize))
	}
}

// follow makes the databases and their shards match the topology.
func (t *Tracker) follow(now time.Time) {
	snap := t.targets.Current()
	var gone []*database
	for name, db := range *t.databases.Load() {
		if current := snap.Databases[name]; db.is(current) {
			db.follow(current, now)
		} else {
			gone = append(gone, db)
		}
	}
	t.remove(gone)
	for keyspace, w := range t.watches {
		if snap.Keyspaces[keyspace] != nil {
			continue
		}
		delete(t.watches, keyspace)
		if w.stop != nil {
			w.stop()
		}
	}
}

// remove forgets databases, and takes them out of the catalog.
func (t *Tracker) remove(list []*database) {
	if len(list) == 0 {
		return
	}
	remaining := maps.Clone(*t.databases.Load())
	for _, db := range list {
		db.close()
		delete(remaining, db.name)
	}
	t.databases.Store(&remaining)
	if slices.ContainsFunc(list, func(db *database) bool { return db.merged != nil }) {
		t.publish()
	}
}

// evictions returns the databases that have been idle longest, and without which the other idle
// ones fit into limit. A first database stays, so that it can be planned while its servers are
// down.
func evictions(databases map[string]*database, limit int) (list []*database) {
	size := 0
	for _, db := range databases {
		if !db.isFirst && !db.active && db.waiters == 0 {
			list = append(list, db)
			size += db.size()
		}
	}
	if size <= limit {
		return nil
	}
	slices.SortFunc(list, func(a, b *database) int { return a.idleSince.Compare(b.idleSince) })
	n := 0
	for ; size > limit; n++ {
		size -= list[n].size()
	}
	return list[:n]
}

// watchVersions starts w.
func (t *Tracker) watchVersions(ctx context.Context, wg *sync.WaitGroup, w *versionWatch) {
	ctx, w.stop = context.WithCancel(ctx)
	wg.Go(func() {
		bus.WatchSchemaVersions(ctx, t.store, w.keyspace, func(versions map[string]*bus.SchemaVersions) {
			t.mu.Lock()
			defer t.mu.Unlock()
			w.versions = versions
			t.allWoken = true
			t.wakeUp(nil)
		})
	})
}

// Use records that a statement is about to use the databases. If it returns false, the catalog may
// be outdated, and the caller must call Load for each. needsEstimates says that the statement
// depends on row estimates or outdates them. Use takes no lock and does not allocate.
func (t *Tracker) Use(databases []string, needsEstimates bool) (current bool) {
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
		if needsEstimates && !db.needsEstimates.Load() {
			db.needsEstimates.Store(true)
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
	return t.reload(ctx, name, request{check: true, strict: true})
}

// ReloadTables is like Reload, but reads only the named tables and the views that use them.
func (t *Tracker) ReloadTables(ctx context.Context, name string, tables []string) error {
	return t.reload(ctx, name, request{changes: shardschema.ChangesOf("TABLE", tables)})
}

func (t *Tracker) reload(ctx context.Context, name string, r request) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	db := t.enter(ctx, name)
	if db == nil {
		return fmt.Errorf("reload the schema of database %s: %w", name, errNoDatabase)
	}
	defer db.leave()
	w := wait{ticket: db.newTicket(), straggler: reloadTimeout, retries: true}
	r.ticket = w.ticket
	for _, s := range db.shards {
		s.request(r)
	}
	if done := t.awaitReads(ctx, db, w, reloadTimeout); !done || !db.hasServed(w.ticket) {
		return fmt.Errorf("reload the schema of database %s: %w", name, db.failure())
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
		for _, name := range append([]string{c.Database}, c.OtherDatabases...) {
			if db := t.enter(ctx, name); db != nil {
				t.apply(ctx, db, c)
				db.leave()
			}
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
	t.log.Warn("other gateways will learn of a schema change with a delay", "database", c.Database, "error", err)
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

var errNoDatabase = errors.New("the topology has no such database")

// database returns the named database, or nil. The caller's snapshot may be newer than the one that
// Run has seen.
func (t *Tracker) database(name string) *database {
	current := t.targets.Current().Databases[name]
	db := (*t.databases.Load())[name]
	if db != nil && !db.is(current) {
		t.remove([]*database{db})
		db = nil
	}
	if current == nil {
		return nil
	}
	if db == nil {
		keyspace := current.Keyspace.Name
		if t.watches[keyspace] == nil {
			t.watches[keyspace] = &versionWatch{keyspace: keyspace}
		}
		db = newDatabase(current, t.watches[keyspace], t.servers)
		all := maps.Clone(*t.databases.Load())
		all[db.name] = db
		t.databases.Store(&all)
	}
	db.follow(current, time.Now())
	return db
}

// enter returns the named database, or nil. The database stays active until the caller calls leave.
func (t *Tracker) enter(ctx context.Context, name string) *database {
	db := t.database(name)
	if db == nil {
		return nil
	}
	db.waiters++
	t.wakeUp(db) // Run starts the watch
	t.await(ctx, versionsTimeout, func(now time.Time) bool {
		return db.active || db.watch.versions != nil || !t.hasEtcd(now)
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
	t.wakeUp(db)
	done = t.await(ctx, timeout, func(now time.Time) bool { return db.closed || !db.isAwaited(w, now) })
	if t.merge(db) {
		t.publish()
	}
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

// wakeUp makes Run look at db, which may be nil.
func (t *Tracker) wakeUp(db *database) {
	if db != nil {
		t.woken[db] = true
	}
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

// merge reports whether the schemas of a database's shards or its row estimates have changed. The
// caller must then call publish.
func (t *Tracker) merge(db *database) bool {
	if db.closed || !db.merge() {
		return false
	}
	// A cutover may have begun before this gateway knew the views and triggers that reach its
	// table.
	t.Cutovers.refresh(db.merged)
	return true
}

func (t *Tracker) publish() {
	var all []*catalog.Database
	snap := t.targets.Current()
	for _, db := range *t.databases.Load() {
		// Run may not have seen yet that an import has switched its traffic.
		isOtherSide := db.onSource != snap.Databases[db.name].OnSource()
		if db.merged != nil && !isOtherSide {
			all = append(all, db.merged)
		}
	}
	t.version++
	t.targets.SetCatalog(catalog.New(t.version, all...))
}
