package discovery

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Config configures a Watcher.
type Config struct {
	// NewPool creates the connection pool of a server, whose first database is db. socket is the
	// server's Unix socket path if it is on this machine, and empty otherwise.
	NewPool func(t *topov1.Tablet, socket, db string) *pool.Pool
	// NewSourcePool is NewPool for the source of an import. Login opens the source's password.
	NewSourcePool func(addr string, account *pool.External) *pool.Pool
	Login         credentials.Login
	// SwappedImport is the workflow of an import whose databases the snapshots show on the side
	// that does not serve them, or "". Clients' statements must not use such a Watcher.
	SwappedImport string
	// Cell is the gateway's cell, or "" if it is unknown.
	Cell string
	Log  *slog.Logger
	// Hypothesis, unless it is nil, replaces each view with that of a cluster after some change.
	// Such snapshots are only for reading, and a replica may stand for a primary.
	Hypothesis func(*topo.KeyspaceView) *topo.KeyspaceView
}

// Watcher watches the topology and publishes snapshots of it.
type Watcher struct {
	cfg      Config
	topo     *topo.Topo
	cur      atomic.Pointer[Snapshot]
	readable atomic.Pointer[indexTimes]

	termCheck termCheck

	mu             sync.Mutex
	views          map[string]*topo.KeyspaceView
	listed         []string // the names of all keyspaces, of which views may lack some
	rules          string
	rulesVersion   uint64                      // number of routing rule changes
	rulesChangedAt time.Time                   // time of the last one
	compiled       map[string]*compiledVSchema // by tablet type; "" for writes
	endpoints      map[string]*Endpoint        // by address and database
	sources        map[string]*source          // by keyspace
	stored         map[string]vschema.Input    // see VSchemas
	terms          map[string]*termState       // by keyspace/shard
	linker         privilege.Linker
	version        uint64
	changed        chan struct{} // closed and replaced at each new snapshot
}

// termState is the newest primary term seen for a shard.
type termState struct {
	term     atomic.Uint64
	primary  *pool.Pool      // the primary's pool; nil if there is no primary
	writable *writableSignal // for this term
	demoted  *demotedPrimary
	serving  bool
}

// NewWatcher creates a Watcher with an empty snapshot.
func NewWatcher(t *topo.Topo, cfg Config) *Watcher {
	w := &Watcher{
		cfg: cfg, topo: t,
		views: map[string]*topo.KeyspaceView{}, endpoints: map[string]*Endpoint{}, terms: map[string]*termState{},
		compiled: map[string]*compiledVSchema{}, changed: make(chan struct{}),
	}
	vs, _ := vschema.NewCluster(nil, "", 0)
	w.cur.Store(&Snapshot{VSchema: vs, Links: &privilege.Links{}})
	return w
}

// Current returns the newest snapshot. It never blocks and never returns nil.
func (w *Watcher) Current() *Snapshot { return w.cur.Load() }

// SetCatalog publishes the current topology with a new catalog, under a new Snapshot.Version.
func (w *Watcher) SetCatalog(c *catalog.Catalog) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.noteReadable(c)
	w.version++
	changes := changesOf(w.Current(), w.version, changedCatalogs(w.Current().Catalog, c))
	updated := func(s Snapshot) *Snapshot {
		s.changes = changes
		s.Version, s.Catalog, s.byTabletType = w.version, c, maps.Clone(s.byTabletType)
		return &s
	}
	next := updated(*w.Current())
	for name, view := range next.byTabletType {
		next.byTabletType[name] = updated(*view)
	}
	w.cur.Store(next)
}

// Changed returns a channel that is closed when the next topology change is published.
func (w *Watcher) Changed() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

// AwaitRevision returns once the snapshot has a keyspace as of an etcd revision at which one of its
// records has changed, or with the error of ctx.
func (w *Watcher) AwaitRevision(ctx context.Context, keyspace string, revision int64) error {
	for {
		w.mu.Lock()
		view, changed := w.views[keyspace], w.changed
		w.mu.Unlock()
		if view != nil && view.Revision >= revision {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Await waits for a snapshot that isReady accepts. It returns false if ctx ends first.
func (w *Watcher) Await(ctx context.Context, isReady func(*Snapshot) bool) bool {
	for {
		changed := w.Changed() // it precedes Current, so that no change is missed
		if isReady(w.Current()) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// WaitForChange waits up to two seconds on a channel returned by Changed.
func WaitForChange(ctx context.Context, changed <-chan struct{}) {
	t := time.NewTimer(2 * time.Second)
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	case <-ctx.Done():
	}
}

// Run watches the topology until ctx is done. During a topology outage the last snapshot stays in
// use.
func (w *Watcher) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	running := map[string]context.CancelFunc{}
	global := w.topo.WatchGlobal(ctx)
	names := w.topo.WatchKeyspaces(ctx)
	for {
		select {
		case <-ctx.Done():
			return
		case g, ok := <-global:
			if !ok {
				global = nil
				continue
			}
			w.setRules(g.RoutingRules)
		case list, ok := <-names:
			if !ok {
				return
			}
			w.mu.Lock()
			w.listed = list
			w.mu.Unlock()
			for _, n := range list {
				if running[n] != nil {
					continue
				}
				kctx, cancel := context.WithCancel(ctx)
				running[n] = cancel
				wg.Go(func() { w.watchKeyspace(kctx, n) })
			}
			for n, cancel := range running {
				if !slices.Contains(list, n) {
					cancel()
					delete(running, n)
					w.removeKeyspace(n)
				}
			}
		}
	}
}

func (w *Watcher) watchKeyspace(ctx context.Context, ks string) {
	for view := range w.topo.WatchKeyspace(ctx, ks) {
		if w.cfg.Hypothesis != nil {
			view = w.cfg.Hypothesis(view)
		}
		if !w.updateKeyspace(ctx, ks, view) {
			return
		}
	}
}

// updateKeyspace stores a keyspace's view and publishes a snapshot. It returns false if the
// keyspace was removed in the meantime.
func (w *Watcher) updateKeyspace(ctx context.Context, ks string, view *topo.KeyspaceView) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}
	before := w.views[ks]
	w.views[ks] = view
	// A new snapshot costs a pass over all databases, and discards cached plans.
	if before != nil && givesSameSnapshot(before, view) {
		w.signal() // AwaitRevision may be waiting for this view
		return true
	}
	w.forgetReplacedTerms(before, view)
	w.rebuild()
	return true
}

// givesSameSnapshot reports whether two views of one watch differ only in what snapshots lack, such
// as a database that is being created. A watch keeps the pointer of an unchanged record.
func givesSameSnapshot(a, b *topo.KeyspaceView) bool {
	if a.Epoch != b.Epoch || a.Record != b.Record {
		return false
	}
	sameServers := maps.Equal(a.Shards, b.Shards) && maps.Equal(a.Tablets, b.Tablets)
	return sameServers && topo.SameVisible(a.Databases, b.Databases)
}

// signal wakes those who wait for a change. The caller must hold w.mu.
func (w *Watcher) signal() {
	close(w.changed)
	w.changed = make(chan struct{})
}

// forgetReplacedTerms accepts a lower term for a shard that was recreated, or whose topology an
// operator rebuilt without the tablets of the newer term.
func (w *Watcher) forgetReplacedTerms(before, view *topo.KeyspaceView) {
	for name, rec := range view.Shards {
		key := view.Name + "/" + name
		seen := w.terms[key]
		if before == nil || seen == nil || rec.GetTerm() >= seen.term.Load() {
			continue
		}
		if view.Epoch != before.Epoch ||
			rec.GetCreatedAt().AsTime().After(before.Shards[name].GetCreatedAt().AsTime()) {
			delete(w.terms, key)
		}
	}
}

func (w *Watcher) removeKeyspace(ks string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.views, ks)
	w.pruneTerms(ks, nil)
	w.rebuild()
}

// pruneTerms drops the terms of shards that no longer exist in the keyspace, because a recreated
// shard restarts its term numbering.
func (w *Watcher) pruneTerms(ks string, view *topo.KeyspaceView) {
	for key := range w.terms {
		name, shard, _ := strings.Cut(key, "/")
		if name != ks {
			continue
		}
		if view != nil && view.Shards[shard] != nil {
			continue
		}
		delete(w.terms, key)
	}
}

func (w *Watcher) setRules(rules string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	// The watch of the rules also reports each change of a user.
	if w.rules == rules {
		return
	}
	w.rulesVersion++
	w.rulesChangedAt = time.Now()
	w.rules = rules
	w.rebuild()
}

// rebuild builds and publishes a snapshot from the views. The caller must hold w.mu.
func (w *Watcher) rebuild() {
	w.version++
	before := w.Current()
	snap := &Snapshot{Version: w.version, Catalog: before.Catalog}
	used := map[string]bool{}
	var superseded []*pool.Pool
	shards := make(map[string][]*Shard, len(w.views))
	for name, view := range w.views {
		var ended []*pool.Pool
		shards[name], ended = w.buildShards(view, used, snap)
		superseded = append(superseded, ended...)
	}
	superseded = append(superseded, w.buildSources(shards, used)...)
	w.stored = w.populate(snap, "", shards, func(sh *Shard) bool { return sh.Serving })
	w.noteSwitches(before, snap)
	snap.Links = before.Links
	if snap.VSchema != before.VSchema {
		// New links make every session derive its server account again.
		if links := w.linker.Links(w.stored, w.rules); !slices.Equal(links, *before.Links) {
			snap.Links = &links
		}
	}
	w.addReadViews(snap, shards)
	snap.Layout = before.Layout
	if changesLayout(before, snap) {
		snap.Layout++
	}
	snap.changes = topologyChanges(before, snap)
	for _, r := range snap.byTabletType {
		r.Layout = snap.Layout
		r.changes = snap.changes
	}
	for _, p := range snap.Problems {
		w.cfg.Log.Warn("vschema has a problem", "error", p)
	}
	for key, e := range w.endpoints {
		if !used[key] {
			delete(w.endpoints, key)
			e.Pool.Close()
		}
	}
	w.cur.Store(snap)
	w.signal()
	// Older snapshots can no longer return connections to the old primaries. Close the existing
	// connections, which also unblocks statements on a stalled server.
	for _, p := range superseded {
		p.Invalidate()
	}
}

// PendingKeyspace returns a keyspace that exists but is in no snapshot yet, or "". Keyspaces are
// loaded one by one, so a new gateway can have clients before it knows them all.
func (w *Watcher) PendingKeyspace() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range w.listed {
		if w.views[name] == nil {
			return name
		}
	}
	return ""
}

// cutoverWindow is how long it may take to unblock writes on tables after they are routed to
// another keyspace.
const cutoverWindow = 5 * time.Second

// RulesRecentlyChanged reports whether the routing rules changed, or an import switched its
// traffic, within the last cutoverWindow.
func (w *Watcher) RulesRecentlyChanged() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.rulesChangedAt) < cutoverWindow
}

// CurrentKeyspace returns the current state of sh's keyspace for the same tablet type, or nil if it
// no longer exists.
func (w *Watcher) CurrentKeyspace(sh *Shard) *Keyspace {
	return w.Current().For(sh.Keyspace.tabletType).Keyspaces[sh.Keyspace.Name]
}

// CurrentDatabase is like CurrentKeyspace for sh.Database.
func (w *Watcher) CurrentDatabase(sh *Shard) *Database {
	if sh.Database.placeholder {
		if ks := w.CurrentKeyspace(sh); ks != nil && ks.First.placeholder {
			return ks.First
		}
		return nil
	}
	db := w.Current().For(sh.Keyspace.tabletType).Databases[sh.Database.Name]
	if db == nil {
		return nil
	}
	// A database can be dropped, and its name be used again in another keyspace.
	if db.Keyspace.Name != sh.Keyspace.Name && !db.ChangedSides(sh.Database) {
		return nil
	}
	return db
}

// Moved reports whether the rows of sh.Database on sh may now be served elsewhere, because sh was
// replaced, or the database's home or the routing rules changed.
func (w *Watcher) Moved(sh *Shard) bool {
	db := w.CurrentDatabase(sh)
	return db != nil && (!db.sameRouting(sh.Database) || db.Replaced(sh))
}

// buildShards returns all shards of a keyspace, for populate to copy. superseded
// lists the pools of primaries whose term has ended.
func (w *Watcher) buildShards(
	view *topo.KeyspaceView, used map[string]bool, snap *Snapshot,
) (shards []*Shard, superseded []*pool.Pool) {
	name := view.Name
	// The view of a keyspace that has just been deleted has no databases.
	dbName := cmp.Or(view.Record.GetDbName(), name)
	w.pruneTerms(name, view)
	aliases := map[string][]string{} // by shard
	for _, alias := range slices.Sorted(maps.Keys(view.Tablets)) {
		shard := view.Tablets[alias].GetShard()
		aliases[shard] = append(aliases[shard], alias)
	}
	for shName, rec := range view.Shards {
		r, err := vindex.ParseShardName(shName)
		if err != nil {
			w.cfg.Log.Error("shard name is not a valid key range", "keyspace", name, "shard", shName, "error", err)
			continue
		}
		key := name + "/" + shName
		seen := w.terms[key]
		if seen == nil {
			seen = &termState{}
			w.terms[key] = seen
		}
		if rec.GetTerm() < seen.term.Load() {
			// The record has an older term than one already seen. Keep the state from the newer
			// term.
			if old := w.cur.Load().Keyspaces[name]; old != nil {
				if sh := old.Shard(shName); sh != nil && sh.Primary != nil {
					used[endpointKey(sh.Primary, dbName)] = true
					for _, r := range sh.Replicas {
						used[endpointKey(r, dbName)] = true
					}
					shards = append(shards, sh)
				}
			}
			continue
		}
		sh := &Shard{Name: shName, Range: r, Term: rec.GetTerm(), Serving: rec.GetServing(), record: rec}
		w.attachTablets(sh, aliases[shName], view, used, snap)
		if old := w.observeTerm(seen, sh, rec.GetSwitchover()); old != nil {
			superseded = append(superseded, old)
		}
		shards = append(shards, sh)
	}
	return shards, superseded
}

// observeTerm records a shard's term and what the shard record reports about the end of the
// previous one. If the term is new and the primary changed, it returns the old primary's pool.
func (w *Watcher) observeTerm(seen *termState, sh *Shard, reparent *topov1.Switchover) (superseded *pool.Pool) {
	var primary *pool.Pool
	if sh.Primary != nil {
		primary = sh.Primary.Pool
	}
	// Without a term, an endpoint is not checked for being writable.
	if sh.Primary != nil && w.cfg.Hypothesis == nil {
		sh.Primary.term, sh.Primary.latestTerm = sh.Term, &seen.term
	}
	before := seen.term.Load()
	newer := sh.Term > before
	// The application account stays locked on the primary of a non-serving shard until shortly
	// after the shard starts serving.
	startsServing := sh.Serving && !seen.serving
	seen.serving = sh.Serving
	if newer {
		seen.demoted = nil
	}
	// Use the idle session list only if it is for the immediately preceding term and this gateway
	// saw that term's primary. Otherwise the gateway has no connections from that term.
	listsPrecedingTerm := reparent.GetTerm() == before && sh.Term == before+1
	if newer && listsPrecedingTerm && seen.primary != nil {
		seen.demoted = &demotedPrimary{server: seen.primary, idle: reparent.GetIdle().GetIds()}
	}
	sh.demoted = seen.demoted
	if first := seen.writable == nil; newer || first || startsServing {
		seen.writable = newWritableSignal()
		seen.writable.seenWritable.Store(first) // the start of this term was not observed
	}
	if sh.Primary != nil {
		sh.Primary.writable = seen.writable
	}
	switch {
	case newer && seen.primary != primary:
		superseded, seen.primary = seen.primary, primary
	case primary != nil: // keep the pool if the tablet record is briefly missing
		seen.primary = primary
	}
	seen.term.Store(sh.Term)
	return superseded
}

// attachTablets finds the shard's primary and replicas among the tablets with the given aliases.
func (w *Watcher) attachTablets(
	sh *Shard, aliases []string, view *topo.KeyspaceView, used map[string]bool, snap *Snapshot,
) {
	keyspace := view.Name
	for _, a := range aliases {
		t := view.Tablets[a]
		if t.GetMysqlPort() == 0 {
			continue
		}
		primary := sh.record.GetPrimary() == a
		if !primary && t.GetType() != topov1.TabletType_TABLET_TYPE_REPLICA &&
			t.GetType() != topov1.TabletType_TABLET_TYPE_RDONLY {
			continue
		}
		e := w.endpoint(t, cmp.Or(view.Record.GetDbName(), keyspace), used)
		if primary {
			sh.Primary = &Endpoint{
				Alias: a, Addr: e.Addr, socket: e.socket, Type: "primary", Pool: e.Pool, Keyspace: keyspace,
				Shard: sh.Name, health: e.health, Restarting: t.GetRestarting(), SpareBytes: t.SpareBytes,
			}
			// The gateway announces the newest version, but prefers a managed server to an external
			// one.
			managed := t.GetMysqlSocket() != ""
			isFirstManaged := managed && !snap.Managed
			if isFirstManaged || managed == snap.Managed && isNewerVersion(t.GetServerVersion(), snap.ServerVersion) {
				snap.ServerVersion, snap.Flavor, snap.Managed = t.GetServerVersion(), t.GetFlavor(), managed
			}
			continue
		}
		kind := replica
		if t.GetType() == topov1.TabletType_TABLET_TYPE_RDONLY {
			kind = rdonly
		}
		sh.Replicas = append(sh.Replicas, &Endpoint{
			Alias: a, Addr: e.Addr, socket: e.socket, Type: kind, Pool: e.Pool, Unfit: t.GetUnfit(), Keyspace: keyspace,
			Local: w.cfg.Cell != "" && t.GetCell() == w.cfg.Cell, Shard: sh.Name, health: e.health,
			Restarting: t.GetRestarting(), SpareBytes: t.SpareBytes,
		})
	}
}

// isNewerVersion reports whether server version a is newer than b. An empty version is the oldest.
func isNewerVersion(a, b string) bool {
	_, va, err := flavor.Detect(a)
	if err != nil {
		return b == "" && a != ""
	}
	_, vb, err := flavor.Detect(b)
	return err != nil || va.Compare(vb) > 0
}

// endpointKey includes the shard, because a server of another shard that gets the same address has
// other passwords.
func endpointKey(e *Endpoint, db string) string {
	return strings.Join([]string{e.Addr, db, e.socket, e.Keyspace, e.Shard}, "/")
}

func (w *Watcher) endpoint(t *topov1.Tablet, db string, used map[string]bool) *Endpoint {
	e := &Endpoint{
		Alias: t.GetAlias(), Addr: topo.ServerAddr(t),
		socket: localSocket(t), Keyspace: t.GetKeyspace(), Shard: t.GetShard(),
	}
	key := endpointKey(e, db)
	used[key] = true
	if known := w.endpoints[key]; known != nil {
		return known
	}
	e.Pool = w.cfg.NewPool(t, e.socket, db)
	e.health = new(health)
	w.endpoints[key] = e
	return e
}

// localSocket returns the tablet's Unix socket path, which is cheaper than TCP, if its host is a
// loopback address. Otherwise it returns "". Other names of this machine do not qualify, so that a
// deliberate network block of such an address is not bypassed.
func localSocket(t *topov1.Tablet) string {
	if ip, err := netip.ParseAddr(t.GetHost()); err == nil && ip.IsLoopback() {
		return t.GetMysqlSocket()
	}
	return ""
}

// VSchemas returns the vschema inputs of the latest snapshot as they are stored, and as agents see
// them, even for a database that the source of an import serves. The caller must not modify them.
func (w *Watcher) VSchemas() map[string]vschema.Input {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.stored
}

// RoutingRules returns the routing rules as JSON, or "" if there are none.
func (w *Watcher) RoutingRules() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rules
}

// Pools returns the pools of all endpoints, for metrics and status output.
func (w *Watcher) Pools() map[string]*pool.Pool {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := make(map[string]*pool.Pool, len(w.endpoints))
	for key, e := range w.endpoints {
		m[key] = e.Pool
	}
	return m
}

// Close closes all pools.
func (w *Watcher) Close() {
	for _, p := range w.Pools() {
		p.Close()
	}
}
