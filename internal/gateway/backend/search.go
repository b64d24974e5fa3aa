package backend

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// maxDataAge is the age of the oldest snapshot or replica that is searched through an index. The
// other half of the grace period allows for the statement's duration.
const maxDataAge = globalindex.Grace / 2

// Isolation levels, as the system variable spells them.
const (
	levelUncommitted  = "READ-UNCOMMITTED"
	levelCommitted    = "READ-COMMITTED"
	levelRepeatable   = "REPEATABLE-READ"
	levelSerializable = "SERIALIZABLE"
)

// txnView describes which rows a transaction can see.
type txnView struct {
	began time.Time // no shard has an earlier snapshot; zero until one has joined
	level string    // the result of chosenLevel at that time
	// found has an exec.IndexAccess.Remembered for each index table.
	found map[string]map[string][][]byte
}

// noteShardUse records that a shard may take its snapshot from now on. The caller must hold txMu.
func (b *Backend) noteShardUse() {
	if view := &b.Tx.view; view.began.IsZero() && b.Tx.clientControlled() {
		view.level = b.chosenLevel()
		view.began = time.Now()
	}
}

// chosenLevel returns the isolation level that the client has selected, or "".
func (b *Backend) chosenLevel() string {
	switch {
	case !b.Tx.view.began.IsZero(): // SET SESSION does not affect a running transaction
		return b.Tx.view.level
	case b.Tx.next.isolation != "":
		return strings.ReplaceAll(strings.TrimPrefix(b.Tx.next.isolation, isolationPrefix), " ", "-")
	case b.Settings != nil:
		return b.Settings.Isolation
	}
	return ""
}

// IndexAccess implements exec.Indexer.
func (r *Statement) IndexAccess(x *globalindex.Index, lock bool) exec.IndexAccess {
	b := r.b
	database := x.Table.Database.Name
	schema := r.snap.Catalog.Database(database)
	// The plan can be newer than the statement's snapshot, if planning has loaded the database.
	schema = cmp.Or(schema, b.cfg.Targets.Current().Catalog.Database(database))
	db := r.snap.Databases[database]
	// While a reshard has switched only the replica reads, the primaries of their shards get the
	// entries and the rows at different times.
	if schema == nil || db == nil || db.IsReadView() {
		return exec.IndexAccess{}
	}
	if db.Keyspace.CommitsLost { // see mayLackEntries
		return exec.IndexAccess{}
	}
	table := x.Readable().Name
	reader := indexReader{
		lock:          lock,
		level:         b.levelIn(database),
		inTransaction: r.InTransaction(),
		began:         b.Tx.view.began,
		onReplicas:    r.onReplicas || !b.UsesOnlyPrimaries(),
		// The replica of a split read is within its lag limit, and has all that preceded the
		// catalog.
		hasRecentReplicas: r.onReplicas && r.request.MaxLag <= maxDataAge,
		watermark: func(wanted time.Time) time.Time {
			return b.cfg.Replicas.Watermark(db.Keyspace, cmp.Or(b.Route.Scope.Type, "replica"), wanted)
		},
	}
	readable, _ := b.cfg.Targets.ReadableSince(database, table) // zero if it is not readable
	access := reader.access(time.Now(), readable)
	if reader.keepsView() && !access.Locks {
		access.Remembered = b.Tx.view.foundIn(table)
		access.Written = b.writtenShards(db.Keyspace.Name)
	}
	return access
}

// indexReader describes which versions of the rows a statement can see.
type indexReader struct {
	lock          bool // it writes or has a locking clause
	level         string
	inTransaction bool      // the client's
	began         time.Time // see txnView
	onReplicas    bool
	// hasRecentReplicas is true if those replicas are known to be recent enough for any index.
	hasRecentReplicas bool
	// watermark is replicaread.Monitor.Watermark for those replicas.
	watermark func(wanted time.Time) time.Time
}

// keepsView reports whether later statements must see the same rows.
func (r *indexReader) keepsView() bool {
	return r.inTransaction && (r.level == levelRepeatable || r.level == levelSerializable)
}

// access decides how the statement may use an index. readable is when the gateway learned that the
// index is readable, or zero if it is not.
func (r *indexReader) access(now, readable time.Time) exec.IndexAccess {
	// Under SERIALIZABLE, a plain read takes shared locks. Locks are on the latest rows.
	if !r.onReplicas && (r.lock || r.level == levelSerializable) {
		return exec.IndexAccess{
			Usable: true, Read: globalindex.Current, Locks: true, LocksGaps: r.keepsView(),
			SkipsGaps: r.level == levelCommitted || r.level == levelUncommitted,
		}
	}
	if readable.IsZero() { // the plan is older than the catalog
		return exec.IndexAccess{}
	}

	// A snapshot or a replica can have a row that was deleted since. Its entry stays for the grace
	// period, but a row that was deleted before the index was built has never had one.
	oldest := latest(now.Add(-maxDataAge), readable)
	access := exec.IndexAccess{Usable: true, Read: globalindex.Current, Optional: r.onReplicas}
	if r.onReplicas && !r.hasRecentReplicas {
		// The watermark is renewed early, so that a shard that is down for a while does not matter.
		wanted := latest(now.Add(-maxDataAge/2), readable)
		access.Usable = r.watermark(wanted).After(oldest)
	}
	hasSnapshot := r.keepsView() && !r.began.IsZero()
	if hasSnapshot && !r.began.After(oldest) {
		access.Usable = false
	}
	if r.onReplicas || hasSnapshot {
		access.Read = globalindex.Recent
	}
	return access
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// foundIn returns the map that remembers the reads of an index table.
func (v *txnView) foundIn(table string) map[string][][]byte {
	if v.found == nil {
		v.found = map[string]map[string][][]byte{}
	}
	if v.found[table] == nil {
		v.found[table] = map[string][][]byte{}
	}
	return v.found[table]
}

// writtenShards returns a keyspace ID of each shard on which the transaction has changed rows.
func (b *Backend) writtenShards(keyspace string) (ids [][]byte) {
	b.txMu.Lock()
	defer b.txMu.Unlock()
	for _, p := range b.Tx.shardSessions {
		if p.wrote && p.shard.Keyspace.Name == keyspace {
			ids = append(ids, p.shard.Range.Start)
		}
	}
	return ids
}

// MarkWarnings implements exec.Session.
func (r *Statement) MarkWarnings() (dropLater func()) {
	earlier := len(r.Warnings)
	return func() { r.Warnings = r.Warnings[:earlier] }
}

// runOperators runs a plan that is not Fast, through its Shortcut if that applies.
func (r *Statement) runOperators(ctx context.Context, p *plan.Plan, in exec.Input, sink exec.Sink) (wire.OK, error) {
	if p.Shortcut == nil {
		return r.runContended(ctx, p, in, sink)
	}
	// A Modify turns RAND() and LIMIT into writes by key, so that the transaction can still commit
	// if it does the same on another shard.
	keepsReplay := !r.b.isUnsafeWrite(p) && r.b.isUnsafeWrite(p.Shortcut.Plan)
	if keepsReplay && r.InTransaction() && p.Shortcut.Otherwise == nil {
		return r.runContended(ctx, p, in, sink)
	}
	executor := exec.NewExecutor(&p.Env, in, r)
	located, err := executor.Locate(ctx, p.Shortcut.Search, p.Locks || p.Writes())
	if err != nil {
		return wire.OK{}, err
	}
	if shard, ok := located.OneShard(); ok {
		dropWarnings := r.MarkWarnings()
		r.plan = p.Shortcut.Plan
		response, done, err := executor.RunShortcut(ctx, p.Shortcut, located, shard, sink)
		if done || err != nil {
			return response, err
		}
		dropWarnings()
		r.plan = p
		r.HasFound = false
		r.stateShards = nil
	}
	if p.Shortcut.Otherwise != nil {
		return wire.OK{}, p.Shortcut.Otherwise
	}
	in.Located = located
	return r.runContended(ctx, p, in, sink)
}
