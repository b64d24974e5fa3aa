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
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/upgrade"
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
	// resurveyInterval limits the effect of a change that no agent has announced.
	resurveyInterval = 15 * time.Minute
	// errorDelay is the pause after a failure, and passTimeout the limit for one pass.
	errorDelay, passTimeout = 5 * time.Second, 5 * time.Minute
	// sizeInterval is how often the sizes of the indexes are compared with their tables.
	sizeInterval = time.Hour
	shardLockTTL = 2 * time.Second
)

// Supervisor builds the indexes that keyspaces lack, rebuilds those that consist mostly of orphans,
// and drops those that are of no use or may lack entries.
type Supervisor struct {
	Deps
	Workflows *run.Runner
	// Name identifies this node, and Owns reports whether it is responsible for a key.
	Name string
	Owns func(key string) bool
	// Enabled reports whether the cluster version allows global indexes.
	Enabled func() bool
	Log     *slog.Logger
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

// watcher supervises one keyspace.
type watcher struct {
	Supervisor
	keyspace string

	// serving lists the serving shards by name. vschema is the text from which sharded was derived.
	serving []*topov1.Shard
	vschema string
	sharded bool
	// fingerprints has the announced schema of each primary, by alias.
	fingerprints map[string]uint64

	// last is nil until the schema has been read. It is out of date if changedSince is not zero.
	last                                *survey
	changedSince, changedAt, surveyedAt time.Time
	restUntil, planDue, sizesDue        time.Time
	planner                             planner
	lastError                           string

	// interrupt cancels the running pass, unless that is dropAfterLoss.
	interrupt atomic.Pointer[context.CancelFunc]
}

func (k *watcher) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	versions := make(chan map[string]*bus.SchemaVersion)
	wg.Go(func() {
		bus.WatchSchemaVersions(ctx, k.Topo, k.keyspace, func(v map[string]*bus.SchemaVersion) {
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
	k.sizesDue = time.Now().Add(sizeInterval)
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
		if !k.sharded || !k.Owns("indexes/"+k.keyspace) {
			continue
		}
		err := k.pass(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		k.restUntil = time.Now().Add(errorDelay)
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

func (k *watcher) noteChange() {
	k.changedAt = time.Now()
	if k.changedSince.IsZero() {
		k.changedSince = k.changedAt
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
		k.noteChange()
		k.restUntil = time.Time{} // a failover may have lost entries, or removed the cause of an error
	}
	if view.VSchema != k.vschema {
		k.noteChange()
		k.vschema = view.VSchema
		doc, err := vschema.Parse(view.VSchema)
		k.sharded = err == nil && doc.Sharded
	}
}

func (k *watcher) noteVersions(versions map[string]*bus.SchemaVersion) {
	fingerprints := map[string]uint64{}
	for alias, v := range versions {
		if v != nil && v.Summary != nil {
			fingerprints[alias] = v.Summary.Fingerprint
		}
	}
	if !maps.Equal(fingerprints, k.fingerprints) {
		k.fingerprints = fingerprints
		k.noteChange()
	}
}

// representatives returns one serving shard for each schema that is announced, or else the first.
func (k *watcher) representatives() (names []string) {
	seen := map[uint64]bool{}
	for _, shard := range k.serving {
		if fingerprint, known := k.fingerprints[shard.GetPrimary()]; known && !seen[fingerprint] {
			seen[fingerprint] = true
			names = append(names, shard.GetName())
		}
	}
	if len(names) == 0 {
		return []string{k.serving[0].GetName()}
	}
	return names
}

// pass does the work that is due.
func (k *watcher) pass(ctx context.Context) error {
	now := time.Now()
	if len(k.serving) == 0 || now.Before(k.restUntil) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	if slices.ContainsFunc(k.serving, (*topov1.Shard).GetCommitsLost) {
		return k.dropAfterLoss(ctx)
	}
	if !k.Enabled() {
		return nil
	}
	k.interrupt.Store(&cancel)
	defer k.interrupt.Store(nil)

	hasChanged := !k.changedSince.IsZero()
	isSettling := now.Sub(k.changedAt) < settleTime && now.Sub(k.changedSince) < maxSettleTime
	if hasChanged && isSettling {
		return nil
	}
	if k.last == nil || hasChanged || now.Sub(k.surveyedAt) > resurveyInterval {
		if err := k.read(ctx, k.representatives()...); err != nil {
			return err
		}
		// A movement may have begun to write to a table that has an index.
		return k.act(ctx)
	}
	if k.planner.isWaiting && now.After(k.planDue) {
		return k.act(ctx)
	}
	if now.After(k.sizesDue) {
		k.sizesDue = now.Add(sizeInterval)
		return k.sweep(ctx)
	}
	return nil
}

// read replaces the survey with one of the given shards, or of all.
func (k *watcher) read(ctx context.Context, shards ...string) error {
	began := time.Now()
	s, err := k.survey(ctx, k.keyspace, shards...)
	if err != nil {
		return err
	}
	k.last = s
	k.changedSince = time.Time{}
	k.surveyedAt = time.Now()
	k.restUntil = k.surveyedAt.Add(min(costFactor*k.surveyedAt.Sub(began), maxSettleTime))
	return nil
}

// act drops and builds what the planner asks for.
func (k *watcher) act(ctx context.Context) error {
	k.planner.isWaiting = true // until a plan says otherwise
	o, err := k.readOthers(ctx, k.keyspace, true, "")
	if err != nil {
		return err
	}
	todo := k.planner.plan(k.last, o)
	if todo.isEmpty() {
		k.planDue = time.Now().Add(waitInterval)
		return nil
	}
	// The survey may be old, and lacks the shards that have announced nothing.
	if err := k.read(ctx); err != nil {
		// A vschema can be stored while a shard is down, and can let stored code write an indexed
		// key. Retiring the table on the other shards stops the reads.
		return errors.Join(err, k.DropIndexTables(ctx, k.keyspace, k.last.readableAmong(todo.drop)))
	}
	if err := k.WithIndexLock(ctx, k.keyspace, func(ctx context.Context) error {
		o, err := k.readOthers(ctx, k.keyspace, true, "")
		if err != nil {
			return err
		}
		todo = k.planner.plan(k.last, o)
		return k.DropIndexTables(ctx, k.keyspace, todo.drop)
	}); err != nil {
		return err
	}
	if len(todo.drop) > 0 {
		k.Log.Info("dropped index tables that are of no use", "keyspace", k.keyspace, "tables", todo.drop)
		k.noteChange()
	}
	if len(todo.build) == 0 {
		return nil
	}
	k.planner.noteBuild(todo.build, time.Now())
	return k.begin(ctx, todo.build, false)
}

func (k *watcher) begin(ctx context.Context, tables []string, rebuild bool) error {
	spec := &reshardv1.IndexSpec{Keyspace: &k.keyspace, Tables: tables, Rebuild: &rebuild, Automatic: new(true)}
	_, err := k.Workflows.Begin(ctx, Request(spec, k.Name))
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
	// Enabled is also false while this node has yet to learn the version.
	version, err := k.Topo.ClusterVersion(ctx)
	if err != nil {
		return err
	}
	if upgrade.GlobalIndexes.Active(version) {
		// This takes no index lock, because its holder may be waiting for the failed primary.
		names, listErr := k.IndexTables(ctx, k.keyspace, nil)
		if err := cmp.Or(k.DropIndexTables(ctx, k.keyspace, names), listErr); err != nil {
			// The other shards have retired the tables. The new primary may be writable in a
			// moment.
			return fmt.Errorf("drop the indexes after a failover: %w", err)
		}
	}
	k.noteChange()
	for _, shard := range shards {
		if err := k.clearLoss(ctx, shard); err != nil {
			return err
		}
	}
	return nil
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
func (k *watcher) sweep(ctx context.Context) error {
	if len(k.last.indexTables()) == 0 || !k.last.allowsBuilds() {
		return nil
	}
	all, err := k.openServers(ctx, k.last.database)
	if err != nil {
		return err
	}
	defer all.close()
	// Rows and entries are spread differently, so one shard is no sample.
	sizes := map[string]uint64{}
	for shard := range all.shards {
		if err := all.use(ctx, shard, func(conn *client.Conn) error {
			estimates, err := tabledef.EstimateRows(ctx, conn, all.database)
			for table, rows := range estimates {
				sizes[table] += rows
			}
			return err
		}); err != nil {
			return err
		}
	}
	o, err := k.readOthers(ctx, k.keyspace, true, "")
	if err != nil {
		return err
	}
	if tables := k.planner.planSweep(k.last, o, sizes); len(tables) > 0 {
		return k.begin(ctx, tables, true)
	}
	return nil
}
