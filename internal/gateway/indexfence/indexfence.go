// Package indexfence keeps a gateway from writing rows without the entries of a new global index.
//
// A build creates the index table, and then lists the gateways' connections on each primary. Each
// of them must end, or be confirmed by a gateway that knows the table and has no older write left.
// On a connection that is opened later, the gateway asks the server for its index tables before the
// first write. Neither rule depends on a clock or on the gateway's contact with etcd. See
// docs/design/global-indexes.md.
package indexfence

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

// ErrStale means that a write was planned without an index table that the gateway now knows. The
// write was not sent, and must be planned again.
var ErrStale = errors.New("the table has a new global index")

// Fence has the state of one gateway. It is safe for concurrent use.
type Fence struct {
	current func() *discovery.Snapshot
	reload  func(ctx context.Context, database string) error

	mu sync.Mutex
	// learned has, by database and index table, a time since which all new writes use that table.
	learned map[string]map[string]time.Time
	writers map[*Writer]struct{}
}

// New creates a Fence. current returns the newest snapshot. reload must return only when that has
// every schema change that had ended on all shards before the call.
func New(current func() *discovery.Snapshot, reload func(ctx context.Context, database string) error) *Fence {
	return &Fence{
		current: current, reload: reload,
		learned: map[string]map[string]time.Time{}, writers: map[*Writer]struct{}{},
	}
}

// Confirm answers the request of a build.
func (f *Fence) Confirm(ctx context.Context, request *busv1.FenceIndexes) (*busv1.IndexFence, error) {
	// A gateway that does not use the database need not load its schema.
	if len(f.connections(request)) == 0 {
		return new(busv1.IndexFence), nil
	}
	learnedAt, err := f.learn(ctx, request.GetKeyspace(), request.GetIndexTables())
	if err != nil {
		return nil, err
	}
	oldWrites := f.countOldWrites(request.GetKeyspace(), request.GetTables(), learnedAt)
	// The connections are listed after the count. A session may have given up on a statement that
	// its server is still running, and that connection has left the pool by now.
	return &busv1.IndexFence{OldWrites: &oldWrites, Connections: f.connections(request)}, nil
}

// connections returns the IDs of the open connections to the database's primaries, by tablet.
func (f *Fence) connections(request *busv1.FenceIndexes) map[string]*busv1.IndexFence_Connections {
	database := f.current().Databases[request.GetKeyspace()]
	if database == nil {
		return nil
	}
	out := map[string]*busv1.IndexFence_Connections{}
	for _, shard := range database.Shards {
		if shard.Primary == nil {
			continue
		}
		// A server that has restarted gives the IDs of its lost connections to others.
		uptime := request.GetUptimes()[shard.Primary.Alias].AsDuration()
		if ids := shard.Primary.Pool.ConnectionIDs(uptime); len(ids) > 0 {
			out[shard.Primary.Alias] = &busv1.IndexFence_Connections{Ids: ids}
		}
	}
	return out
}

// countOldWrites returns the number of sessions with an open write to one of the tables that began
// no later than cutoff.
func (f *Fence) countOldWrites(database string, tables []string, cutoff time.Time) (n uint32) {
	f.mu.Lock()
	writers := slices.Collect(maps.Keys(f.writers))
	f.mu.Unlock()
	isIndexed := func(table string) bool {
		// A server with lower_case_table_names accepts any spelling.
		return slices.ContainsFunc(tables, func(name string) bool { return strings.EqualFold(name, table) })
	}
	snap := f.current()
	isOld := func(x write) bool {
		if x.database != database || x.since.After(cutoff) {
			return false
		}
		return slices.ContainsFunc(withFollowers(snap, database, x.table), isIndexed)
	}
	for _, w := range writers {
		w.mu.Lock()
		if slices.ContainsFunc(w.writes, isOld) {
			n++
		}
		w.mu.Unlock()
	}
	return n
}

// withFollowers returns a table, and those whose rows get another keyspace ID together with a row
// of it. A write claims their entries too, although its statement does not name them.
func withFollowers(snap *discovery.Snapshot, database, table string) []string {
	names := []string{table}
	add := func(name string) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	db := snap.VSchema.Database(database)
	for i := 0; i < len(names); i++ {
		for _, child := range snap.Catalog.Database(database).Children(names[i]) {
			if child.Key.OnUpdate == "CASCADE" {
				add(child.Table)
			}
		}
		if db == nil || db.Table(names[i]) == nil {
			continue
		}
		// A table can use another's lookup vindex as its primary one.
		for _, owned := range db.Table(names[i]).Owned() {
			for _, other := range db.Tables() {
				if primary := other.Primary(); primary != nil && primary.Mapping == owned.Mapping {
					add(other.Name)
				}
			}
		}
	}
	return names
}

// learn makes the catalog include index tables that a server has. It returns the time since which
// new writes use all of them.
func (f *Fence) learn(ctx context.Context, database string, names []string) (time.Time, error) {
	since, unknown := f.lookUp(database, names)
	if len(unknown) == 0 {
		return since, nil
	}
	// The name alone is not enough. The catalog may have it, but an old definition of its table.
	snap := f.current()
	used := map[string]bool{}
	for _, table := range snap.Catalog.Database(database).IndexTables() {
		if !unknown[table.Name] {
			continue
		}
		for _, id := range table.Identities {
			if slices.Contains(indexTablesInUse(snap, database, id.Table), table.Name) {
				used[table.Name] = true
			}
		}
	}
	if len(used) < len(unknown) {
		if err := f.reload(ctx, database); err != nil {
			return time.Time{}, fmt.Errorf("learn of a new global index: %w", err)
		}
		snap = f.current()
	}

	// A table that the catalog still lacks has been dropped, or some shard does not have it yet. A
	// build then lists the connections only later, so this gateway will be asked again.
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	learned := map[string]time.Time{}
	for _, table := range snap.Catalog.Database(database).IndexTables() {
		if unknown[table.Name] {
			learned[table.Name] = now
			since = now
		} else if at, known := f.learned[database][table.Name]; known {
			learned[table.Name] = at
		}
	}
	f.learned[database] = learned
	return since, nil
}

// lookUp returns the latest time at which one of the index tables was learned, and those that have
// not been.
func (f *Fence) lookUp(database string, names []string) (latest time.Time, unknown map[string]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	unknown = map[string]bool{}
	for _, name := range names {
		at, known := f.learned[database][name]
		if !known {
			unknown[name] = true
		} else if at.After(latest) {
			latest = at
		}
	}
	return latest, unknown
}

// indexTablesInUse returns the index tables in which a write to a table claims entries, if it is
// planned with snap.
func indexTablesInUse(snap *discovery.Snapshot, database, table string) (names []string) {
	db := snap.VSchema.Database(database)
	if db == nil || db.Table(table) == nil {
		return nil
	}
	for _, x := range globalindex.Of(constraint.Schema{VSchema: snap.VSchema, Catalog: snap.Catalog}, db.Table(table)) {
		for _, t := range x.Tables {
			names = append(names, t.Name)
		}
	}
	return names
}

// checkServer returns a version of the catalog that has the index tables of a server.
func (f *Fence) checkServer(
	ctx context.Context, database string, server *pool.Pool, holder *pool.Holder,
) (uint64, error) {
	// A user's account does not see the tables on which it has no privilege.
	c, err := server.Acquire(ctx, pool.Request{Use: pool.Scratch, Holder: holder})
	if err != nil {
		return 0, err
	}
	_, rows, err := c.QueryAll(ctx, globalindex.ListSQL("table_name"))
	c.Release()
	if err != nil {
		return 0, fmt.Errorf("list the global indexes on %s: %w", server.Addr(), err)
	}
	var names []string
	for _, row := range rows {
		names = append(names, row[0].String())
	}
	if _, err := f.learn(ctx, database, names); err != nil {
		return 0, err
	}
	return f.current().Catalog.Version(), nil
}

// Writer tracks the writes of one session. Only the session may call its methods. It may call Admit
// from several goroutines.
type Writer struct {
	// Fence may be nil, in which case every write is admitted.
	Fence *Fence

	registered bool
	// planned is the snapshot with which the running write was planned, and tables is its
	// plan.Plan.Tables. planned is nil unless the statement writes to a database with several
	// shards.
	planned *discovery.Snapshot
	tables  []string
	// admitted is true once Admit has let the running write use a connection.
	admitted atomic.Bool

	// mu guards changes of writes, which Confirm reads.
	mu     sync.Mutex
	writes []write
}

// write says since when the running statement or the transaction may have changed a table.
type write struct {
	database, table string
	since           time.Time
}

// Begin records that a write is about to run. snap must be no newer than the snapshot with which it
// was planned. Begin can fail with ErrStale.
func (w *Writer) Begin(snap *discovery.Snapshot, tables []string) error {
	if w.Fence == nil {
		return nil
	}
	w.planned = nil
	for _, qualified := range tables {
		database, table, _ := strings.Cut(qualified, ".")
		if hasSeveralShards(snap, database) {
			w.planned = snap
			w.record(database, table)
		}
	}
	if w.planned == nil {
		return nil
	}
	w.tables = tables
	w.admitted.Store(false)
	// Confirm looks at the catalog and then at the writes, and this does the opposite. So either it
	// counts this write, or this sees the new catalog.
	return w.checkCurrent()
}

// hasSeveralShards reports whether indexes are built in a database.
func hasSeveralShards(snap *discovery.Snapshot, database string) bool {
	db := snap.Databases[database]
	return db != nil && len(db.Shards) > 1
}

func (w *Writer) record(database, table string) {
	if !w.registered {
		w.registered = true
		w.Fence.mu.Lock()
		w.Fence.writers[w] = struct{}{}
		w.Fence.mu.Unlock()
	}
	for _, x := range w.writes {
		if x.database == database && x.table == table {
			return
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writes = append(w.writes, write{database: database, table: table, since: time.Now()})
}

// checkCurrent returns ErrStale if a new plan for the running write would use another index table.
func (w *Writer) checkCurrent() error {
	current := w.Fence.current()
	if current.Catalog == w.planned.Catalog {
		return nil
	}
	for _, qualified := range w.tables {
		database, table, _ := strings.Cut(qualified, ".")
		for _, name := range withFollowers(current, database, table) {
			if hasNewIndex(w.planned, current, database, name) {
				return errcode.Wrap(errcode.GlobalIndexChanged, ErrStale, database+"."+name)
			}
		}
	}
	return nil
}

// hasNewIndex reports whether a write that was planned with one snapshot could miss an index table
// that a later one has.
func hasNewIndex(planned, current *discovery.Snapshot, database, table string) bool {
	// CREATE TABLE makes the index tables first. A write for an earlier table of that name would
	// reach the new one.
	if current.Catalog.Table(database, table) == nil {
		hasIndexTables := len(current.Catalog.Database(database).IndexTablesOf(table)) > 0
		return hasIndexTables && planned.Catalog.Table(database, table) != nil
	}
	known := indexTablesInUse(planned, database, table)
	return slices.ContainsFunc(indexTablesInUse(current, database, table), func(name string) bool {
		return !slices.Contains(known, name)
	})
}

// Admit must precede each use of a connection to a primary by the running write. It costs a query
// for the first write on a connection. It can fail with ErrStale.
func (w *Writer) Admit(ctx context.Context, database string, c *pool.Conn, holder *pool.Holder) error {
	if w.planned == nil || !hasSeveralShards(w.planned, database) {
		return nil
	}
	required, err := c.CheckOnce(ctx, func() (uint64, error) {
		return w.Fence.checkServer(ctx, database, c.Pool(), holder)
	})
	if err != nil {
		return err
	}
	// A write can wait for its first connection while DDL replaces its table, and DDL makes an
	// index readable without a fence. From then on, the write's metadata lock keeps the table in
	// place.
	isFirst := !w.admitted.Swap(true)
	// A build that began after the check waits for the connection, and thus for this write.
	if !isFirst && w.planned.Catalog.Version() >= required {
		return nil
	}
	return w.checkCurrent()
}

// EndStatement records that no write is running. Those of an open transaction are kept.
func (w *Writer) EndStatement(inTransaction bool) {
	w.planned = nil
	if !inTransaction {
		w.EndTransaction()
	}
}

// EndTransaction records a commit or a rollback.
func (w *Writer) EndTransaction() {
	// A running write can roll back and try again with the same plan.
	w.admitted.Store(false)
	if w.planned != nil || len(w.writes) == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writes = w.writes[:0]
}

// Close must be called when the session has ended.
func (w *Writer) Close() {
	if w.registered {
		w.Fence.mu.Lock()
		defer w.Fence.mu.Unlock()
		delete(w.Fence.writers, w)
	}
}
