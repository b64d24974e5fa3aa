package backend

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Without gap locks, a row can move to a shard that a locking statement has already visited, from
// one that it has yet to visit. This file counts the rows that arrive on each shard, and repeats a
// statement that may have missed one. See "Finding a row that moves" in docs/design/writes.md.

// errUnwatched ends an attempt that is about to lock rows on a shard whose arrivals it has not
// read.
var errUnwatched = errors.New("the statement must watch for rows that move between its shards")

// moveWatch is the state of a statement that can miss a row which moves.
type moveWatch struct {
	tables []string // the sharded ones, as in plan.Plan.Tables
	// keepsRowKeys is true if a row of one of the tables can move and keep its row key.
	keepsRowKeys bool
	// copiesRows is true for an INSERT. One server reads its query from a single snapshot.
	copiesRows bool
	// ignoresQueries is true while an INSERT does anything but read the tables of its query. It has
	// its own search for the rows with its keys.
	ignoresQueries bool
	// locksSource is true once that query must lock its rows, to keep them from moving.
	locksSource bool
	shards      map[string]*discovery.Shard // by shardName; Backend.txMu guards it
}

// arrivalCounts has the counters of a watch's tables on each of its shards.
type arrivalCounts map[arrivalCounter]string

type arrivalCounter struct{ shard, slot string }

// changedSlots returns the slots that have counted an arrival on any shard between c and later.
func (c arrivalCounts) changedSlots(later arrivalCounts) map[string]bool {
	changed := map[string]bool{}
	for counter, count := range later {
		if c[counter] != count {
			changed[counter.slot] = true
		}
	}
	return changed
}

// NoteArrival implements dml.Session.
func (r *Statement) NoteArrival(ref exec.ShardRef, table *vschema.Table, identity [][]byte) error {
	// If the two shards committed in turn, a crash between the commits would lose or duplicate the
	// row. It is too late to make the commit atomic, because the earlier writes were not recorded
	// for a replay. With txn.Single, the write to the second shard fails by itself.
	switch {
	case r.b.Tx.locked:
		return errcode.New(errcode.RowMove, table.String(),
			"shards do not commit atomically under LOCK TABLES (use a transaction with SELECT ... FOR UPDATE)")
	case r.b.Tx.Mode == txn.Multi:
		return errcode.New(errcode.RowMove, table.String(),
			"shards do not commit atomically with transaction_mode = 'multi'")
	}
	sh, err := r.shard(ref)
	if err != nil {
		return err
	}
	t, name := &r.b.Tx, shardName(sh)
	if t.arrivals == nil {
		t.arrivals = map[string]map[int]bool{}
	}
	if t.arrivals[name] == nil {
		t.arrivals[name] = map[int]bool{}
	}
	t.arrivals[name][redo.ArrivalSlot(table.String(), identity)] = true
	return nil
}

// NoteVacated implements dml.Session.
func (r *Statement) NoteVacated(ref exec.ShardRef) error {
	sh, err := r.shard(ref)
	if err != nil {
		return err
	}
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	if p := r.b.Tx.find(sh); p != nil {
		p.vacated = true
	}
	return nil
}

// HoldsReadLease implements exec.Indexer.
func (r *Statement) HoldsReadLease(ref exec.ShardRef) bool {
	// A lease says nothing about a transaction's older snapshots, or about a replica.
	if r.b.Tx.Active() || r.onReplicas || !r.b.Route.Scope.Primary() {
		return false
	}
	sh, err := r.shard(ref)
	return err == nil && sh.Primary != nil && r.b.cfg.Leases.Holds(sh.Primary.Pool)
}

// countArrivalsSQL returns the statement that counts the rows which the transaction has moved to
// p's shard, or "" if there are none.
func (t *Txn) countArrivalsSQL(p *ShardSession) string {
	if len(t.arrivals) == 0 {
		return ""
	}
	return redo.CountArrivals(slices.Collect(maps.Keys(t.arrivals[shardName(p.shard)])))
}

// newMoveWatch returns nil unless p locks or copies rows of a sharded table without gap locks.
func (r *Statement) newMoveWatch(p *plan.Plan) *moveWatch {
	insert, _ := p.Root.(*plan.Insert)
	insertsOnlyValues := insert != nil && len(insert.Inputs()) == 0
	changesRows := p.Class == plan.Write && !insertsOnlyValues
	searchesRows := changesRows || p.Class == plan.Read && p.Locks
	// A row is locked while it moves, so one server would skip it too.
	ordered, _ := p.Root.(*plan.OrderedLock)
	skipsLocked := ordered != nil && ordered.Wait == plan.SkipLocked
	if !searchesRows || skipsLocked || r.b.Tx.locked {
		return nil
	}
	var w *moveWatch
	for _, name := range p.Tables {
		database, tableName, _ := strings.Cut(name, ".")
		schema, db := p.Env.Catalog.Database(database), r.snap.VSchema.Database(database)
		if schema == nil || db == nil {
			continue
		}
		if takesGapLocks(r.b.levelIn(database)) {
			continue
		}
		table, def := db.Table(tableName), schema.Table(tableName)
		if table == nil || def == nil || table.Primary() == nil {
			continue
		}
		if w == nil {
			w = &moveWatch{copiesRows: p.Inserts, ignoresQueries: insert != nil}
			w.shards = map[string]*discovery.Shard{}
		}
		w.tables = append(w.tables, table.String())
		key, isUnique := plan.RowKey(def)
		isOutsideKey := func(column string) bool { return !slices.Contains(key, def.ColumnIndex(column)) }
		w.keepsRowKeys = w.keepsRowKeys || !isUnique || slices.ContainsFunc(table.Primary().Columns, isOutsideKey)
	}
	return w
}

// WatchMoves implements exec.Locker.
func (r *Statement) WatchMoves(shards []exec.ShardRef, byShardingKey bool) error {
	w := r.moves
	if w == nil || w.ignoresQueries {
		return nil
	}
	// One server's locking search can also miss a row whose primary key changes from one listed
	// value to another.
	if byShardingKey && !w.keepsRowKeys && !w.copiesRows {
		return nil
	}
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	watched := len(w.shards)
	for _, ref := range shards {
		if ref == exec.AnyShard(ref.Database) { // the query matches no row
			continue
		}
		sh, err := r.shard(ref)
		if err != nil {
			return err
		}
		w.shards[shardName(sh)] = sh
	}
	if len(w.shards) > max(watched, 1) {
		return errUnwatched
	}
	return nil
}

// WatchSource implements dml.Session.
func (r *Statement) WatchSource() (mustLock bool, end func()) {
	w := r.moves
	if w == nil || !w.ignoresQueries {
		return false, func() {}
	}
	w.ignoresQueries = false
	return w.locksSource, func() { w.ignoresQueries = true }
}

// runWatched is runUndoable for a statement that must not miss a row which moves.
func (r *Statement) runWatched(ctx context.Context, p *plan.Plan, in exec.Input, sink exec.Sink) (wire.OK, error) {
	w := r.newMoveWatch(p)
	if w == nil {
		return r.runUndoable(ctx, p, in, sink)
	}
	r.moves = w
	defer func() { r.moves = nil }()
	run := &watchedRun{Statement: r, watch: w, p: p, in: in, sink: sink}
	run.earlierEffects, run.dropWarnings = len(r.b.effects.current), r.MarkWarnings()

	// Most statements lock rows on one shard, or by a unique index, and need no watch after all.
	next := r.b.Tx.next // the rollback of an autocommit statement consumes it
	ok, err := r.runUndoable(ctx, p, in, run.holdResult())
	if errors.Is(err, errUnwatched) {
		r.b.Tx.next = next
		ok, err = run.repeatInTransaction(ctx)
	}
	if err != nil {
		return ok, err
	}
	return ok, run.result.flush()
}

// watchedRun has what the attempts of runWatched share.
type watchedRun struct {
	*Statement
	watch *moveWatch
	p     *plan.Plan
	in    exec.Input
	sink  exec.Sink
	// result keeps the rows of the latest attempt from the client.
	result *heldSink
	memory exec.Memory
	// earlierEffects and dropWarnings separate the statement's earlier steps from the attempts.
	earlierEffects int
	dropWarnings   func()
	// suspects has the slots that have counted an arrival during each attempt so far. A row of any
	// other slot has stayed on its shard during an attempt, which has therefore locked it. It is
	// nil before the first attempt on the current set of shards.
	suspects map[string]bool
}

// holdResult returns the sink for the next attempt.
func (w *watchedRun) holdResult() exec.Sink {
	if w.result == nil {
		w.memory = *exec.NewExecutor(&w.p.Env, w.in, w.Statement).Memory()
	}
	w.memory.Bytes = 0
	w.result = &heldSink{sink: w.sink, release: func() {}, memory: &w.memory}
	return w.result
}

// repeatInTransaction runs the statement until it is known to have missed no row. All attempts are
// in one transaction, because each relies on the row locks of the earlier ones.
func (w *watchedRun) repeatInTransaction(ctx context.Context) (ok wire.OK, err error) {
	if !w.InTransaction() {
		exit, enterErr := w.EnterTxn(ctx)
		if enterErr != nil {
			return wire.OK{}, enterErr
		}
		defer func() { err = exit(err) }()
	}
	contended := &dml.ContendedError{Key: strings.Join(w.watch.tables, ", ")}
	began := time.Now()
	for attempt := 1; ; attempt++ {
		// The client has some rows, so only it can repeat the statement.
		if w.result.flushed {
			return wire.OK{}, errcode.New(errcode.KeyWaitTimeout, contended.Key)
		}
		w.dropWarnings()
		w.stateShards, w.HasFound = nil, false
		w.b.effects.repeatFrom(w.earlierEffects)
		ok, err = w.attempt(ctx)
		switch {
		case w.b.abortErr != nil:
			return ok, err
		case errors.Is(err, errUnwatched): // the set of shards has grown, so this cannot go on forever
			w.suspects = nil
		case !errors.Is(err, errArrivals):
			return ok, err
		// No rollback restores a user variable, or a table outside InnoDB.
		case w.p.Effects.Changes() || w.p.Nontransactional.Table != "":
			return wire.OK{}, errcode.New(errcode.KeyWaitTimeout, contended.Key)
		default:
			if err := w.awaitKey(ctx, contended, began, attempt); err != nil {
				return wire.OK{}, err
			}
		}
	}
}

// errArrivals undoes an attempt that may have missed a row.
var errArrivals = errors.New("rows have moved between the statement's shards")

// attempt runs the statement once, between two reads of the counters. If it fails, its writes are
// undone, but its row locks stay.
func (w *watchedRun) attempt(ctx context.Context) (wire.OK, error) {
	servers, keepsLocks, err := w.beginOnShards(ctx)
	if err != nil {
		return wire.OK{}, err
	}
	before, err := w.readArrivals(ctx, servers)
	// The statement's own pause has let the decided moves finish, and blocks the others.
	hasPausedMoves := w.reads.isPausing() && !w.watch.locksSource
	if err == nil && len(before) > 0 && !hasPausedMoves {
		err = w.awaitCountedMoves(ctx, servers)
	}
	if err != nil {
		return wire.OK{}, err
	}

	exit, err := w.EnterStep(ctx)
	if err != nil {
		return wire.OK{}, err
	}
	ok, err := dml.Run(ctx, w.p, w.in, w.Statement, w.holdResult())
	if err != nil {
		return wire.OK{}, exit(err)
	}
	after, err := w.readArrivals(ctx, servers)
	if err != nil {
		return wire.OK{}, exit(err)
	}
	changed := before.changedSlots(after)
	// The query of an INSERT may have taken no locks, so the next attempt cannot rely on this one.
	if w.p.Inserts && !w.watch.locksSource && len(changed) > 0 {
		// The gateway can add locks only if it runs the query itself.
		_, w.watch.locksSource = w.p.Root.(*plan.Insert)
		return wire.OK{}, exit(errArrivals)
	}
	if w.suspects == nil || !keepsLocks {
		w.suspects = changed
	}
	maps.DeleteFunc(w.suspects, func(slot string, _ bool) bool { return !changed[slot] })
	if len(w.suspects) > 0 {
		return wire.OK{}, exit(errArrivals)
	}
	return ok, exit(nil)
}

// beginOnShards begins the transaction on the watched shards, and returns their servers by
// shardName. keepsLocks is true if a rollback to the next savepoint will keep all row locks.
//
// That needs a transaction in InnoDB before the savepoint, because a server otherwise rolls InnoDB
// back as a whole. Opening a table begins one.
func (w *watchedRun) beginOnShards(ctx context.Context) (servers map[string]*pool.Pool, keepsLocks bool, _ error) {
	servers, keepsLocks = map[string]*pool.Pool{}, true
	for _, name := range slices.Sorted(maps.Keys(w.watch.shards)) {
		sh := w.watch.shards[name]
		sql, opensTable := "SELECT 1 LIMIT 0", false
		for _, qualified := range w.watch.tables {
			if table, found := strings.CutPrefix(qualified, sh.Database.Name+"."); found {
				sql, opensTable = "SELECT 1 FROM "+value.Ident(table)+" LIMIT 0", true
			}
		}
		rows, err := w.queryOn(ctx, Target{Shard: sh}, exec.Query{SQL: []byte(sql), Lock: true, Internal: true})
		if err == nil {
			err = rows.Close()
		}
		// A write without a condition needs no SELECT privilege.
		isDenied := errno.Is(err, errno.TableAccessDenied, errno.ColumnAccessDenied)
		p := w.b.Tx.find(sh)
		if err != nil && (!isDenied || p == nil) {
			return nil, false, err
		}
		keepsLocks = keepsLocks && opensTable && !isDenied
		servers[name] = p.server
	}
	return servers, keepsLocks, nil
}

// readArrivals reads the counters of the watched tables.
func (w *watchedRun) readArrivals(ctx context.Context, servers map[string]*pool.Pool) (arrivalCounts, error) {
	query := redo.SelectArrivals(w.watch.tables)
	counts := arrivalCounts{}
	err := w.onEachServer(ctx, servers, func(ctx context.Context, shard string, server *pool.Pool) error {
		rows, err := listRecords(ctx, server, query)
		w.b.txMu.Lock()
		defer w.b.txMu.Unlock()
		for _, row := range rows {
			slot, count, _ := strings.Cut(row, " ")
			counts[arrivalCounter{shard, slot}] = count
		}
		return err
	})
	return counts, err
}

// awaitCountedMoves waits for the commits whose arrivals have been counted already. An UPDATE that
// scans a table skips a row whose insert is not committed yet, instead of waiting for it.
func (w *watchedRun) awaitCountedMoves(ctx context.Context, servers map[string]*pool.Pool) error {
	return w.onEachServer(ctx, servers, func(ctx context.Context, _ string, server *pool.Pool) error {
		return awaitRecords(ctx, server, redo.SearchMarked(redo.MovesRows, w.b.rowsReadBy(w.p, nil)), recordWait)
	})
}

// onEachServer calls f for all servers concurrently, and returns the error for the client.
func (w *watchedRun) onEachServer(
	ctx context.Context, servers map[string]*pool.Pool, f func(context.Context, string, *pool.Pool) error,
) error {
	waitCtx, end := w.b.waitContextWithin(ctx)
	defer end()
	return fanout.Earliest(exec.MaxParallel, slices.Collect(maps.Keys(servers)), func(_ int, shard string) error {
		server := servers[shard]
		switch err := f(waitCtx, shard, server); {
		case err == nil:
			return nil
		case errors.Is(err, errRecordRemains):
			timeout := wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded on %s: %v", shard, err)
			return markRowWait(timeout)
		case isConnBroken(err):
			return w.b.orInterrupted(errcode.Wrap(errcode.ServerUnreachable, err, server.Addr()))
		default:
			return fmt.Errorf("look for rows that have moved to %s: %w", shard, err)
		}
	})
}
