package indexes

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

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// tickInterval is how often a keyspace is looked at. That takes no request unless it has work.
	tickInterval = time.Second
	// waitInterval is how often work that is not due is planned again. Each time costs a read of
	// all workflows, and the table of a materialization waits for as long as that exists.
	waitInterval = 4 * time.Second
	// The schema is read once it has not changed for settleTime, and after maxSettleTime at the
	// latest. DDL builds its own indexes, so there is usually nothing left to do by then.
	settleTime, maxSettleTime = 2 * time.Second, time.Minute
	// costFactor keeps the reads of a large schema below a tenth of the time.
	costFactor = 10
	// periodicCostFactor keeps the periodic work for thousands of databases below a hundredth.
	periodicCostFactor = 100
	// maxKeptSurveys limits the databases of a keyspace whose last survey stays in memory.
	maxKeptSurveys = 16
	// maxParallelDrops is the number of databases whose indexes are dropped at once after a
	// failover.
	maxParallelDrops = 8
	// resurveyInterval limits the effect of a change that no agent has announced.
	resurveyInterval = 15 * time.Minute
	// errorDelay is the pause after a failure, and passTimeout the limit for one pass.
	errorDelay, passTimeout = 5 * time.Second, 5 * time.Minute
	// sizeInterval is how often the sizes of the indexes are compared with their tables.
	sizeInterval = time.Hour
	shardLockTTL = 2 * time.Second
)

// Supervisor builds the indexes that databases lack, rebuilds those that consist mostly of orphans,
// and drops those that are of no use or may lack entries.
type Supervisor struct {
	Deps
	Workflows *run.Runner
	// Name identifies this node, and Owns reports whether it is responsible for a key.
	Name string
	Owns func(key string) bool
	Log  *slog.Logger
}

// Run supervises all keyspaces until ctx is done.
func (s Supervisor) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	stops := map[string]context.CancelFunc{}
	for names := range s.Topo.WatchKeyspaces(ctx) {
		for name, stop := range stops {
			if !slices.Contains(names, name) {
				stop()
				delete(stops, name)
			}
		}
		for _, name := range names {
			if stops[name] == nil {
				ctx, stop := context.WithCancel(ctx)
				stops[name] = stop
				wg.Go(func() { (&watcher{Supervisor: s, keyspace: name}).run(ctx) })
			}
		}
	}
}

// watcher supervises the spread databases of one keyspace. A compact one has no global index.
type watcher struct {
	Supervisor
	keyspace string

	// serving lists the serving shards by name, and versions has their announced schemas by alias.
	serving   []*topov1.Shard
	versions  map[string]*bus.SchemaVersions
	databases map[string]*database

	// No work starts before restUntil, and no periodic work before periodicPauseUntil.
	restUntil, periodicPauseUntil time.Time
	lastError                     string

	// interrupt cancels the running pass, unless that is dropAfterLoss.
	interrupt atomic.Pointer[context.CancelFunc]
}

// database is the state of one spread database.
type database struct {
	name, dbName string
	// isValid says whether vschema can be parsed. Without it, every index would seem surplus.
	vschema string
	isValid bool

	// last is the last survey, for as long as the planner has work that is not due. It is out of
	// date if changedSince is not zero.
	last                                *survey
	hasIndexTables                      bool
	changedSince, changedAt, surveyedAt time.Time
	retryAt, planDue, sizesDue          time.Time
	planner                             planner
}

func (k *watcher) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	versions := make(chan map[string]*bus.SchemaVersions)
	wg.Go(func() {
		bus.WatchSchemaVersions(ctx, k.Topo, k.keyspace, func(v map[string]*bus.SchemaVersions) {
			select {
			case versions <- v:
			case <-ctx.Done():
			}
		})
	})
	views := make(chan *topo.KeyspaceView, 1)
	wg.Go(func() { k.forwardViews(ctx, views) })
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for {
		select {
		case view, open := <-views:
			if !open {
				return
			}
			k.noteView(view)
		case v := <-versions:
			k.noteVersions(v)
		case <-tick.C:
		}
		if len(k.databases) == 0 || !k.Owns("indexes/"+k.keyspace) {
			continue
		}
		err := k.pass(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		if err.Error() != k.lastError { // an error that persists is logged once
			k.lastError = err.Error()
			k.Log.LogAttrs(ctx, slog.LevelInfo, "cannot check the global indexes",
				slog.String("keyspace", k.keyspace), obs.Err(err))
		}
	}
}

// forwardViews keeps the newest view of the keyspace in out, which must have room for one, and
// closes out when ctx is done.
func (k *watcher) forwardViews(ctx context.Context, out chan *topo.KeyspaceView) {
	defer close(out)
	for view := range k.Topo.WatchKeyspace(ctx, k.keyspace) {
		select {
		case <-out:
		default:
		}
		out <- view
		// A pass can wait for the failed primary for minutes, while reads miss rows.
		cancel := k.interrupt.Load()
		for _, shard := range view.Shards {
			if cancel != nil && shard.GetServing() && shard.GetCommitsLost() {
				(*cancel)()
			}
		}
	}
}

func (db *database) noteChange() {
	db.changedAt = time.Now()
	if db.changedSince.IsZero() {
		db.changedSince = db.changedAt
	}
}

func (k *watcher) noteView(view *topo.KeyspaceView) {
	var serving []*topov1.Shard
	for _, name := range slices.Sorted(maps.Keys(view.Shards)) {
		if view.Shards[name].GetServing() {
			serving = append(serving, view.Shards[name])
		}
	}
	sameShards := slices.EqualFunc(serving, k.serving, func(a, b *topov1.Shard) bool {
		return a.GetName() == b.GetName() && a.GetTerm() == b.GetTerm()
	})
	k.serving = serving
	if !sameShards {
		k.restUntil = time.Time{} // a failover may have lost entries, or removed the cause of an error
	}
	before := k.databases
	k.databases = map[string]*database{}
	for name, stored := range view.Databases {
		if !stored.IsVisible() || !stored.Resolve(nil).Spread {
			continue
		}
		db := before[name]
		if db == nil || db.dbName != stored.DBName {
			db = &database{name: name, dbName: stored.DBName, sizesDue: time.Now().Add(sizeInterval)}
		}
		k.databases[name] = db
		if !sameShards {
			db.noteChange()
			db.retryAt = time.Time{}
		}
		if stored.VSchema != db.vschema {
			db.noteChange()
			db.vschema = stored.VSchema
			_, err := vschema.Parse(stored.VSchema)
			db.isValid = err == nil
		}
	}
}

func (k *watcher) noteVersions(versions map[string]*bus.SchemaVersions) {
	// Either map can have an alias that the other lacks.
	for _, aliases := range []map[string]*bus.SchemaVersions{versions, k.versions} {
		for alias := range aliases {
			was, is := k.versions[alias], versions[alias]
			if was == is {
				continue
			}
			for _, db := range k.databases {
				if db.fingerprintIn(was) != db.fingerprintIn(is) {
					db.noteChange()
				}
			}
		}
	}
	k.versions = versions
}

// fingerprintIn returns the announced schema of the database on one primary, or 0.
func (db *database) fingerprintIn(versions *bus.SchemaVersions) uint64 {
	if v := versions.Of(db.dbName); v != nil && v.Summary != nil {
		return v.Summary.Fingerprint
	}
	return 0
}

// representatives returns one serving shard for each schema that is announced, or else the first.
func (k *watcher) representatives(db *database) (names []string) {
	seen := map[uint64]bool{}
	for _, shard := range k.serving {
		if fingerprint := db.fingerprintIn(k.versions[shard.GetPrimary()]); fingerprint != 0 && !seen[fingerprint] {
			seen[fingerprint] = true
			names = append(names, shard.GetName())
		}
	}
	if len(names) == 0 {
		return []string{k.serving[0].GetName()}
	}
	return names
}

// task is a kind of work for one database. A lower one is more urgent.
type task uint8

const (
	noTask task = iota
	// replan uses the last survey. All other tasks begin with a new one.
	replan
	followChange
	resume
	// The remaining ones are periodic.
	sweepOrphans
	resurvey
)

// dueTask returns the most urgent work that is due for the database.
func (db *database) dueTask(now time.Time) task {
	hasChanged := !db.changedSince.IsZero()
	isSettling := now.Sub(db.changedAt) < settleTime && now.Sub(db.changedSince) < maxSettleTime
	isPlanDue := db.planner.isWaiting && now.After(db.planDue)
	switch {
	case !db.isValid, now.Before(db.retryAt), hasChanged && isSettling:
		return noTask
	case hasChanged:
		return followChange
	case isPlanDue && db.last != nil && now.Sub(db.surveyedAt) <= resurveyInterval:
		return replan
	case isPlanDue:
		return resume
	case db.hasIndexTables && now.After(db.sizesDue):
		return sweepOrphans
	case now.Sub(db.surveyedAt) > resurveyInterval:
		return resurvey
	}
	return noTask
}

// next returns the databases that only need a new plan, and the one whose schema to read, or nil.
func (k *watcher) next(now time.Time) (replans []*database, first *database, firstTask task) {
	for _, db := range k.databases {
		t := db.dueTask(now)
		isPaused := t >= sweepOrphans && now.Before(k.periodicPauseUntil)
		if t == replan {
			replans = append(replans, db)
		}
		if t <= replan || isPaused {
			continue
		}
		isMoreUrgent := first == nil || t < firstTask
		if isMoreUrgent || t == firstTask && db.precedes(first, t) {
			first = db
			firstTask = t
		}
	}
	return replans, first, firstTask
}

// precedes orders two databases with the same task.
func (db *database) precedes(other *database, t task) bool {
	// A failover marks all databases as changed, and a later change must not wait for thousands.
	if t == followChange {
		return db.changedAt.After(other.changedAt)
	}
	return db.surveyedAt.Before(other.surveyedAt)
}

// pass does the work that is due, but reads the schema of at most one database anew.
func (k *watcher) pass(ctx context.Context) error {
	now := time.Now()
	if len(k.serving) == 0 || now.Before(k.restUntil) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	if slices.ContainsFunc(k.serving, (*topov1.Shard).GetCommitsLost) {
		err := k.dropAfterLoss(ctx)
		if err != nil {
			k.restUntil = time.Now().Add(errorDelay)
		}
		return err
	}
	k.interrupt.Store(&cancel)
	defer k.interrupt.Store(nil)

	replans, db, t := k.next(now)
	var failure error
	for _, waiting := range replans {
		failure = cmp.Or(failure, k.do(ctx, waiting, replan))
	}
	if db != nil {
		failure = cmp.Or(failure, k.do(ctx, db, t))
	}
	return failure
}

// do runs a task.
func (k *watcher) do(ctx context.Context, db *database, t task) (err error) {
	began := time.Now()
	if t != replan {
		err = k.read(ctx, db, k.representatives(db)...)
	}
	// Even after a periodic read, a movement may have begun to write to a table that has an index.
	if err == nil {
		err = k.act(ctx, db)
	}
	if err == nil && t == sweepOrphans {
		db.sizesDue = time.Now().Add(sizeInterval)
		err = k.sweep(ctx, db)
	}
	if t >= sweepOrphans {
		k.periodicPauseUntil = time.Now().Add(min(periodicCostFactor*time.Since(began), resurveyInterval))
	}

	// A survey holds the vschemas of the whole cluster.
	kept := 0
	for _, other := range k.databases {
		if other.last != nil {
			kept++
		}
	}
	if !db.planner.isWaiting || kept > maxKeptSurveys {
		db.last = nil
	}
	if err != nil {
		db.retryAt = time.Now().Add(errorDelay)
		return fmt.Errorf("database %s: %w", db.name, err)
	}
	return nil
}

// read replaces the survey with one of the given shards, or of all.
func (k *watcher) read(ctx context.Context, db *database, shards ...string) error {
	began := time.Now()
	s, err := k.survey(ctx, db.name, shards...)
	if err != nil {
		return err
	}
	db.last = s
	db.hasIndexTables = len(s.indexTables()) > 0
	db.changedSince = time.Time{}
	db.surveyedAt = time.Now()
	k.restUntil = db.surveyedAt.Add(min(costFactor*db.surveyedAt.Sub(began), maxSettleTime))
	return nil
}

// act drops and builds what the planner asks for.
func (k *watcher) act(ctx context.Context, db *database) error {
	db.planner.isWaiting = true // until a plan says otherwise
	o, err := k.readOthers(ctx, db.name, true, "")
	if err != nil {
		return err
	}
	todo := db.planner.plan(db.last, o)
	if todo.isEmpty() {
		db.planDue = time.Now().Add(waitInterval)
		return nil
	}
	// The survey may be old, and lacks the shards that have announced nothing.
	if err := k.read(ctx, db); err != nil {
		// A vschema can be stored while a shard is down, and can let stored code write an indexed
		// key. Retiring the table on the other shards stops the reads.
		return errors.Join(err, k.DropIndexTables(ctx, db.name, db.last.readableAmong(todo.drop)))
	}
	if err := k.WithIndexLock(ctx, db.name, func(ctx context.Context) error {
		o, err := k.readOthers(ctx, db.name, true, "")
		if err != nil {
			return err
		}
		todo = db.planner.plan(db.last, o)
		return k.DropIndexTables(ctx, db.name, todo.drop)
	}); err != nil {
		return err
	}
	if len(todo.drop) > 0 {
		k.Log.Info("dropped index tables that are of no use", "database", db.name, "tables", todo.drop)
		db.noteChange()
	}
	if len(todo.build) == 0 {
		return nil
	}
	db.planner.noteBuild(todo.build, time.Now())
	return k.begin(ctx, db, todo.build, false)
}

func (k *watcher) begin(ctx context.Context, db *database, tables []string, rebuild bool) error {
	spec := &reshardv1.IndexSpec{Keyspace: &db.name, Tables: tables, Rebuild: &rebuild, Automatic: new(true)}
	_, err := k.Workflows.Begin(ctx, Request(k.keyspace, spec, k.Name))
	if errcode.Has(err, errcode.WorkflowConflict) { // DDL has asked for the same
		return nil
	}
	return err
}

// dropAfterLoss drops all indexes after a failover that may have lost commits. An entry is
// committed by itself, so it may be lost although its row, on another shard, is not. This does not
// wait for other workflows, because reads can miss rows until it is done.
func (k *watcher) dropAfterLoss(ctx context.Context) error {
	// The view lags behind this node's own writes, and an index that is built after the drop is
	// good.
	shards, err := k.Topo.Shards(ctx, k.keyspace)
	shards = slices.DeleteFunc(shards, func(s *topov1.Shard) bool { return !s.GetCommitsLost() })
	if len(shards) == 0 || err != nil {
		return err
	}
	if err := k.dropAll(ctx); err != nil {
		// The other shards have retired the tables. The new primary may be writable in a moment.
		return fmt.Errorf("drop the indexes after a failover: %w", err)
	}
	for _, db := range k.databases {
		db.noteChange()
	}
	for _, shard := range shards {
		if err := k.clearLoss(ctx, shard); err != nil {
			return err
		}
	}
	return nil
}

// dropAll drops the index tables of all databases. It takes no index lock, because its holder may
// be waiting for the failed primary.
func (k *watcher) dropAll(ctx context.Context) error {
	// The view may lack a database that has just been spread.
	databases, err := k.Topo.ResolveDatabases(ctx, k.keyspace)
	if err != nil {
		return err
	}
	return fanout.All(maxParallelDrops, databases, func(_ int, d *topo.ResolvedDatabase) error {
		if !d.Spread {
			return nil
		}
		names, listErr := k.IndexTables(ctx, d.Name, nil)
		return cmp.Or(k.DropIndexTables(ctx, d.Name, names), listErr)
	})
}

// clearLoss clears Shard.commits_lost, unless the shard has had another reparent since.
func (k *watcher) clearLoss(ctx context.Context, handled *topov1.Shard) error {
	lock, err := k.Topo.Lock(ctx, topo.ShardLock(k.keyspace, handled.GetName()), k.Name, shardLockTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	return k.Topo.UpdateShard(ctx, k.keyspace, handled.GetName(), func(current *topov1.Shard) error {
		if current.GetTerm() == handled.GetTerm() {
			current.CommitsLost = nil
		}
		return nil
	})
}

// sweep rebuilds the indexes of a table if one of them consists mostly of orphans.
func (k *watcher) sweep(ctx context.Context, db *database) error {
	if !db.hasIndexTables || !db.last.allowsBuilds() {
		return nil
	}
	all, err := k.openServers(ctx, db.last.database)
	if err != nil {
		return err
	}
	defer all.close()
	// Rows and entries are spread differently, so one shard is no sample.
	sizes := map[string]uint64{}
	for shard := range all.shards {
		if err := all.use(ctx, shard, func(conn *client.Conn) error {
			estimates, err := tabledef.EstimateRows(ctx, conn, all.dbName)
			for table, rows := range estimates {
				sizes[table] += rows
			}
			return err
		}); err != nil {
			return err
		}
	}
	o, err := k.readOthers(ctx, db.name, true, "")
	if err != nil {
		return err
	}
	if tables := db.planner.planSweep(db.last, o, sizes); len(tables) > 0 {
		return k.begin(ctx, db, tables, true)
	}
	return nil
}
