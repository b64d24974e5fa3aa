package backend

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/gateway/visibility"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file makes a statement see each cross-shard transaction wholly or not at all. It first runs
// as it is, and keeps its result until probes show that no such transaction was committing.
// Otherwise it runs again while commits are paused, or on snapshots from such a pause. See "Atomic
// reads" in docs/design/isolation.md.

// errTornRead ends an attempt that may have seen a part of a transaction. Clients never see it.
var errTornRead = errors.New("a cross-shard transaction was committing during the read")

const (
	// quickRead is the duration up to which another attempt is cheaper than a pause of commits.
	quickRead = 10 * time.Millisecond
	// maxPausedRead is the duration up to which a whole statement may run during a pause.
	maxPausedRead = time.Second
	// maxPreparedShards is the number of shards up to which a statement with several routes probes
	// them all in advance. It may need none of those probes, so it waits only for preparationWait.
	maxPreparedShards = 16
	preparationWait   = 100 * time.Millisecond
)

// ReadAtomicity is the variable read_atomicity.
type ReadAtomicity struct{ OfSession, OfUser vschema.ReadAtomicity }

// Atomicity returns the setting of the session, or else that of its user or its default database.
func (b *Backend) Atomicity() vschema.ReadAtomicity {
	if chosen := cmp.Or(b.ReadAtomicity.OfSession, b.ReadAtomicity.OfUser); chosen != "" {
		return chosen
	}
	if db := b.cfg.Targets.Current().VSchema.Database(b.Route.Scope.Database); db != nil && db.ReadAtomicity != "" {
		return db.ReadAtomicity
	}
	return vschema.AtomicStatements
}

// levelOf returns the isolation level of a statement.
func (b *Backend) levelOf(p *plan.Plan) string {
	if len(p.Databases) > 0 {
		return b.levelIn(p.Databases[0])
	}
	return cmp.Or(b.chosenLevel(), levelRepeatable)
}

// canCoordinateReads reports whether the session reads several primaries whose tables can change.
func (b *Backend) canCoordinateReads() bool {
	return b.UsesOnlyPrimaries() && b.Route.Scope.Shard == "" && !b.Tx.locked
}

// usesRows reports whether a statement uses more than metadata.
func usesRows(p *plan.Plan) bool {
	hasRows := func(table string) bool { return !strings.HasSuffix(table, ".information_schema") }
	return slices.ContainsFunc(p.Tables, hasRows)
}

// mayTakeSnapshot reports whether a statement may fix the snapshot of a REPEATABLE READ
// transaction. Writes and locking reads do not, unless they have parts that read without locks.
func (b *Backend) mayTakeSnapshot(p *plan.Plan) bool {
	const snapshotIsolationSince = 110602 // it gives every statement a snapshot
	switch {
	case p.Class == plan.Other || p.Uses&props.CallsStored != 0:
		return true
	case p.Class != plan.Read && p.Class != plan.Write, !usesRows(p):
		return false
	case b.cfg.MariaDB && b.Mode.Version >= snapshotIsolationSince:
		return true
	case p.Class == plan.Read && (!p.Locks || p.HasInnerQuery):
		return true
	}
	// The triggers of a write that can be replayed lock all that they read.
	locksAll := p.Class == plan.Write && p.Replay.Reason == "" && !p.HasInnerQuery
	return len(p.Volatility.Read) > 0 && !locksAll || hasRoute(p.Root, usesUnlockedLookup)
}

// hasRoute reports whether a tree of operators, which may be nil, has a route that matches.
func hasRoute(op plan.Op, matches func(*plan.Route) bool) bool {
	if route, isRoute := op.(*plan.Route); isRoute {
		return matches(route)
	}
	return op != nil && slices.ContainsFunc(op.Inputs(), func(input plan.Op) bool { return hasRoute(input, matches) })
}

func usesLookup(r *plan.Route) bool { return r.Dest.Lookup != nil }

// usesUnlockedLookup reports whether even a locking statement reads a lookup table without locks.
func usesUnlockedLookup(r *plan.Route) bool {
	lookup, isLookup := r.Dest.Vindex.(vindex.Lookup)
	return isLookup && lookup.Table().Autocommit
}

// hasSnapshots reports whether a REPEATABLE READ transaction may have fixed what it sees.
func (t *Txn) hasSnapshots() bool {
	return t.snapshot != nil || slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool {
		return p.mayHaveSnapshot && p.mayBeInTxn()
	})
}

// admitToView must precede each statement. With read_atomicity = 'transaction', it gives all shards
// their snapshots when one server would take its own.
func (b *Backend) admitToView(p *plan.Plan) error {
	if err := b.admitToSplitTxn(p); err != nil {
		return err
	}
	if !b.Tx.clientControlled() || b.Tx.hasSnapshots() || b.Atomicity() != vschema.AtomicTransactions {
		return b.extendSnapshot(p)
	}
	if b.canCoordinateReads() && b.mayTakeSnapshot(p) && b.levelOf(p) == levelRepeatable {
		return b.takeLateSnapshot(p, nil)
	}
	return nil
}

// takeLateSnapshot gives a transaction that may have written, but has no snapshot yet, a consistent
// one. rows limits what it will read, unless it is nil.
func (b *Backend) takeLateSnapshot(p *plan.Plan, rows footprint.Set) error {
	t := &b.Tx
	t.begin.snapshot = true
	t.snapshot = newSnapshot(b.Route.Snapshot())
	t.snapshot.isLate = true
	t.snapshot.rows = rows
	err := b.extendSnapshot(p)
	if err != nil && t.snapshot != nil { // only the statement fails, and the next one tries again
		b.rollbackMatching(func(p *ShardSession) bool { return p.mayBeInTxn() && !p.hasWork() })
		t.snapshot = nil
		t.begin.snapshot = false
	}
	return err
}

// hasWork reports whether a rollback on p would lose more than a snapshot.
func (p *ShardSession) hasWork() bool {
	hasChangedState := p.wrote || p.rowLocks || p.hasEffects
	return p.mayBeInTxn() && hasChangedState
}

// watchesRead reports whether runAtomic must check a statement.
func (r *Statement) watchesRead(p *plan.Plan) bool {
	b := r.b
	readsPrimaries := !r.onReplicas && usesRows(p) && b.canCoordinateReads()
	if !readsPrimaries || b.Atomicity() == vschema.NoAtomicity {
		return false
	}
	level := b.levelOf(p)
	if insert, ok := p.Root.(*plan.Insert); ok { // at the higher levels, its query takes locks
		return insert.UnlockedSource != nil && level == levelCommitted
	}
	if p.Class != plan.Read || p.Locks {
		return false
	}
	// The snapshots that a transaction already has cannot change.
	return level == levelCommitted || level == levelRepeatable && !b.Tx.hasSnapshots()
}

// atomicRead is the state of runAtomic.
type atomicRead struct {
	*Statement
	p    *plan.Plan
	in   exec.Input
	sink exec.Sink
	// keepsSnapshots is true if later statements will use the snapshots, and hasWork if the
	// transaction cannot simply begin again. With both, the statement has only one attempt.
	keepsSnapshots, hasWork bool
	// keys is the argument of rowsReadBy.
	keys []uint32
	// reusedProbes is true once an attempt has relied on the probes of earlier statements.
	reusedProbes bool
	// releases has the goroutines of endSnapshots.
	releases sync.WaitGroup

	// mu guards the attempt while queries are running.
	mu sync.Mutex
	*readAttempt
}

// readAttempt is one run of the statement.
type readAttempt struct {
	result  *heldSink
	isFirst bool
	// began precedes the first snapshot. servers has the shards that have been queried.
	began   time.Time
	servers map[string]*pool.Pool
	// unanswered has the shards that may have yet to take their snapshots.
	unanswered     map[string]bool
	searches       []exec.Search
	awaitResponses func() // see Streams
	// isSettled is true if no query has been sent since the last call of settle.
	isSettled bool
	// passedProbes is true if probeEarly has found no suspect, and no snapshot was taken since.
	passedProbes bool
	// changedServer is true if a shard has answered from two primaries.
	changedServer bool
	// hasWritten is true once an INSERT has begun to store its rows, and isComplete once the
	// statement has ended.
	hasWritten, isComplete bool
	// resume is set while commits are paused.
	resume func() error
	pause  txn.Pause
}

// runAtomic is runOperators for a statement that must see whole transactions.
func (r *Statement) runAtomic(ctx context.Context, p *plan.Plan, in exec.Input, sink exec.Sink) (wire.OK, error) {
	if !r.watchesRead(p) {
		return r.runOperators(ctx, p, in, sink)
	}
	b, t := r.b, &r.b.Tx
	a := &atomicRead{Statement: r, p: p, in: in, sink: sink}
	a.keepsSnapshots = t.clientControlled() && b.levelOf(p) == levelRepeatable
	isStep := t.implicit > 0 || r.depth > 0
	a.hasWork = p.Class == plan.Write || isStep || slices.ContainsFunc(t.shardSessions, (*ShardSession).hasWork)
	canTakeSnapshots := a.keepsSnapshots || !a.hasWork && !p.CallsWriter
	isRepeatable := !p.Effects.Changes() && !p.SameServer && !p.CallsWriter
	if !isRepeatable && canTakeSnapshots {
		return a.runOnSnapshots(ctx)
	}

	dropWarnings, earlierEffects, next := r.MarkWarnings(), len(b.effects.current), t.next
	pauses := !isRepeatable
	for attempt, began := 1, time.Now(); ; attempt++ {
		ok, err := a.attempt(ctx, pauses)
		if !errors.Is(err, errTornRead) {
			return ok, err
		}
		if reason := cmp.Or(b.Interrupted(), b.abortErr); reason != nil {
			return wire.OK{}, reason
		}
		hasRun := !a.began.IsZero()
		cannotBeginAgain := a.hasWork || a.result.flushed
		if a.keepsSnapshots && hasRun && cannotBeginAgain {
			b.abortErr = errcode.New(errcode.TxnRolledBack, "its snapshot may have a part of another transaction")
			return wire.OK{}, b.abortErr
		}
		isOverdue := !canTakeSnapshots && attempt > 2 && time.Since(began) > maxViewTime
		if a.result.flushed || !isRepeatable || isOverdue {
			return wire.OK{}, errcode.New(errcode.RowsKeepChanging, attempt)
		}

		dropWarnings()
		b.effects.repeatFrom(earlierEffects)
		t.next = next // the rollback of an autocommit statement consumes it
		r.plan = p
		r.HasFound = false
		r.stateShards = nil
		if a.keepsSnapshots && hasRun {
			b.rollbackMatching((*ShardSession).mayBeInTxn)
			t.view.found = nil
		}
		// Old probes make suspects of transactions that had ended before the statement.
		isWorthRepeating := a.reusedProbes || time.Since(a.began) < quickRead
		if attempt == 1 && hasRun && isWorthRepeating {
			continue
		}
		if canTakeSnapshots {
			return a.runOnSnapshots(ctx)
		}
		pauses = !hasRun || time.Since(a.began) < maxPausedRead
	}
}

// attempt runs the statement once. With pauses, commits wait until it has all its snapshots.
func (a *atomicRead) attempt(ctx context.Context, pauses bool) (wire.OK, error) {
	a.readAttempt = &readAttempt{
		isFirst: a.readAttempt == nil, servers: map[string]*pool.Pool{}, unanswered: map[string]bool{},
	}
	a.result = &heldSink{sink: a.sink, release: func() {}, verify: a.settle}
	if pauses {
		var err error
		if a.pause, a.resume, err = a.b.pauseCommits(a.p); err != nil {
			return wire.OK{}, a.b.orInterrupted(err)
		}
		defer func() { _ = a.endPause() }() // after a success, settle has checked the result
	} else if err := a.prepareAll(); err != nil {
		return wire.OK{}, err
	}

	a.reads = a
	defer func() { a.reads = nil }()
	defer a.releases.Wait()
	in := a.in
	in.Watch = a
	ok, err := a.runOperators(ctx, a.p, in, a.result)
	clear(a.unanswered) // LIMIT can end a statement before it has queried all its shards
	switch {
	case err == nil:
		a.isComplete = true
		a.reads = nil // a search may read its lookup table again
		err = a.settle()
	case errno.Is(err, errno.SubqueryRows): // it may have seen a moving row twice
		if torn := a.settle(); torn != nil {
			return ok, torn
		}
		// The error is final. A server sends the columns and the earlier rows before it.
		if failed := a.result.flush(); failed != nil {
			return ok, failed
		}
	}
	if err != nil {
		return ok, err
	}
	return ok, a.result.flush()
}

// isPausing reports whether the attempt has paused commits. a may be nil.
func (a *atomicRead) isPausing() bool { return a != nil && a.resume != nil }

func (a *atomicRead) endPause() error {
	resume := a.resume
	if resume == nil {
		return nil
	}
	a.resume = nil
	return resume()
}

// countRoutes returns the number of routes in a tree of operators.
func countRoutes(op plan.Op) (n int) {
	if _, isRoute := op.(*plan.Route); isRoute {
		return 1
	}
	for _, input := range op.Inputs() {
		n += countRoutes(input)
	}
	return n
}

func hasGather(op plan.Op) bool {
	_, isGather := op.(*plan.Gather)
	return isGather || slices.ContainsFunc(op.Inputs(), hasGather)
}

// isSmallJoin reports whether a plan first tries to join its routes without temporary tables.
func isSmallJoin(op plan.Op) bool {
	switch op := op.(type) {
	case *plan.Join:
		left, isRoute := op.Left.(*plan.Route)
		return isRoute && left.Dest.Kind != plan.DestAll
	case *plan.Gather:
		return op.Inline != nil
	}
	return slices.ContainsFunc(op.Inputs(), isSmallJoin)
}

// prepareAll probes the shards of a plan whose later routes depend on the rows of earlier ones.
func (a *atomicRead) prepareAll() error {
	// A gather does not call WillRead. Old probes usually cost it at most a second attempt, but
	// would roll back a transaction that has only one.
	needsProbes := a.hasOneAttempt() && hasGather(a.p.Root)
	if countRoutes(a.p.Root) < 2 && !hasRoute(a.p.Root, usesLookup) && !needsProbes {
		return nil
	}
	var shards []*discovery.Shard
	for _, name := range a.p.Databases {
		if db := a.snap.Databases[name]; db != nil {
			shards = append(shards, db.Shards...)
		}
	}
	if a.hasOneAttempt() {
		return a.prepare(a.b.WaitContext(), shards)
	}
	// A shortcut usually needs only one shard.
	if len(shards) <= maxPreparedShards && a.p.Shortcut == nil {
		ctx, cancel := context.WithTimeout(a.b.WaitContext(), preparationWait)
		defer cancel()
		_ = a.prepare(ctx, shards) // a suspect may be on shards that the statement will not read
	}
	return nil
}

func (a *atomicRead) hasOneAttempt() bool { return a.keepsSnapshots && a.hasWork }

// prepare probes shards before the first snapshot. It returns errTornRead if the attempt is futile.
func (a *atomicRead) prepare(ctx context.Context, shards []*discovery.Shard) error {
	read := visibility.Read{Servers: map[string]*pool.Pool{}, Rows: a.b.rowsReadBy(a.p, a.keys)}
	for _, sh := range shards {
		if sh.Primary != nil && a.b.Route.Healthy(sh) && !sh.Keyspace.IsSource() {
			read.Servers[shardName(sh)] = sh.Primary.Pool
		}
	}
	if len(read.Servers) < 2 {
		return nil
	}
	commits := &a.b.cfg.commits
	// Earlier probes are as correct as new ones. They only risk a second attempt, which is cheap
	// for a small join, and unlikely unless transactions span its tables.
	mayReuseProbes := a.isFirst && isSmallJoin(a.p.Root) && !a.hasWork
	if mayReuseProbes && commits.IsQuiet(read) {
		a.reusedProbes = true
		return nil
	}
	isFutile := commits.Prepare(ctx, read) || a.hasOneAttempt() && commits.IsBusy(read)
	if isFutile && a.resume == nil {
		return errTornRead
	}
	return nil
}

// WillRead implements exec.ReadWatch.
func (a *atomicRead) WillRead(targets []exec.Target, keyspaceIDs [][]byte) error {
	if len(targets) < 2 {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	var shards []*discovery.Shard
	for _, target := range targets {
		if sh, err := a.shard(target.Shard); err == nil {
			shards = append(shards, sh)
		}
	}
	if len(shards) > exec.MaxParallel { // the executor does not send these all at once
		for _, sh := range shards {
			a.unanswered[shardName(sh)] = true
		}
	}
	if !a.began.IsZero() {
		return nil
	}
	if keyspaceIDs != nil && countRoutes(a.p.Root) == 1 {
		a.keys = hashKeys(keyspaceIDs)
	}
	return a.prepare(a.b.WaitContext(), shards)
}

func hashKeys(keyspaceIDs [][]byte) (keys []uint32) {
	for _, id := range keyspaceIDs {
		keys = append(keys, footprint.Hash(id))
	}
	return keys
}

// Searched implements exec.ReadWatch.
func (a *atomicRead) Searched(s exec.Search) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.searches = append(a.searches, s)
}

// Streams implements exec.ReadWatch.
func (a *atomicRead) Streams(awaitResponses func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.awaitResponses = awaitResponses
}

// forgetWrites must follow the undoing of an INSERT that will read its query again. a may be nil.
func (a *atomicRead) forgetWrites() {
	if a != nil {
		a.hasWritten = false
	}
}

// beforeQuery must precede each query of the statement. a may be nil.
func (a *atomicRead) beforeQuery(x *shardQuery) error {
	if a == nil {
		return nil
	}
	// An INSERT has read all of its query before its first write.
	if x.q.Write {
		err := a.settle()
		a.mu.Lock()
		defer a.mu.Unlock()
		a.hasWritten = a.hasWritten || err == nil
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if x.q.Lock || x.q.ReadsNoTable || a.hasWritten {
		return nil
	}
	if a.began.IsZero() {
		a.began = time.Now()
	}
	a.isSettled = false
	a.passedProbes = false
	a.unanswered[shardName(x.shard)] = true
	x.watchedAs = shardName(x.shard)
	return nil
}

// afterResponse must follow the first packet of the response to a query that beforeQuery has
// watched. A server has taken its snapshot by then.
func (a *atomicRead) afterResponse(x *shardQuery) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.unanswered, x.watchedAs)
	// No transaction writes both to the source of an import and to another server.
	if x.shard.Keyspace.IsSource() {
		return
	}
	name, server := shardName(x.buffering.Shard(x.shard)), x.conn.Pool()
	a.changedServer = a.changedServer || a.servers[name] != nil && a.servers[name] != server
	a.servers[name] = server
}

// probeEarly runs the probes of settle while a server finishes the statement. a may be nil.
func (a *atomicRead) probeEarly() {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.servers) > 1 && len(a.unanswered) == 0 && a.resume == nil {
		read := visibility.Read{Servers: a.servers, Rows: a.b.rowsReadBy(a.p, a.keys)}
		a.passedProbes = a.b.cfg.commits.IsWhole(a.b.WaitContext(), read, a.began)
	}
}

// settle returns errTornRead unless the queries so far have seen only whole transactions.
func (a *atomicRead) settle() error {
	if a.p.Class == plan.Read && !a.isComplete && a.awaitResponses != nil {
		a.awaitResponses()
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isSettled || a.hasWritten {
		return nil
	}
	isWhole, err := a.isWhole()
	if err == nil && !isWhole {
		return errTornRead
	}
	a.isSettled = err == nil
	return err
}

func (a *atomicRead) isWhole() (bool, error) {
	if lacksSnapshots := len(a.unanswered) > 0 && a.p.Class == plan.Read; lacksSnapshots || a.changedServer {
		return false, nil
	}
	read := visibility.Read{Servers: a.servers, Rows: a.b.rowsReadBy(a.p, a.keys)}
	// If the statement has outlasted the pause, the probes can still show that it has needed none.
	if a.resume != nil && a.endPause() == nil {
		isWhole := true
		for shard, server := range a.servers {
			isUnresolved := a.pause.Check(shard, server, read.Rows) != nil
			isWhole = isWhole && (!isUnresolved || len(a.servers) == 1)
		}
		return isWhole, nil
	}

	// The probes cover a lookup row on another shard, and a transaction's snapshot one on the same.
	coversLookups := a.keepsSnapshots || !a.isComplete
	for _, search := range a.searches {
		isOnlySearch := a.isComplete && len(a.searches) == 1 && !a.result.flushed
		hasAllRows := isOnlySearch && search.Rows > 0 && len(a.result.rows) == search.Rows
		switch {
		case hasAllRows && search.Rows == 1 && len(a.p.Tables) == 1:
			return true, nil // the whole result is from one shard
		case hasAllRows:
		case search.IsLookup && coversLookups:
		default:
			if hasMissed, err := search.HasMissedRow(a.b.ctx); hasMissed || err != nil {
				return false, err
			}
		}
	}
	return len(a.servers) < 2 || a.passedProbes || a.b.cfg.commits.IsWhole(a.b.WaitContext(), read, a.began), nil
}

// runOnSnapshots runs the statement on a consistent snapshot of its keyspaces.
func (a *atomicRead) runOnSnapshots(ctx context.Context) (wire.OK, error) {
	b, t := a.b, &a.b.Tx
	rows := b.rowsReadBy(a.p, a.keys)
	if a.keepsSnapshots {
		// Later statements must not fail for a shard that was left out.
		defer func() {
			t.snapshot = nil
			t.begin.snapshot = false
		}()
		if err := b.takeLateSnapshot(a.p, rows); err != nil {
			return wire.OK{}, err
		}
		return a.runOperators(ctx, a.p, a.in, a.sink)
	}

	// The client's transaction, if there is one, has nothing on the servers that it could lose.
	isOpen, next, begin, view, earlier := t.Open(), t.next, t.begin, t.view, t.snapshot
	for attempt := 1; ; attempt++ {
		b.rollbackMatching((*ShardSession).mayBeInTxn)
		b.releaseConns()
		t.view = txnView{}
		t.open(characteristics{isolation: repeatableRead}, beginOptions{snapshot: true})
		t.snapshot = newSnapshot(b.Route.Snapshot())
		t.snapshot.rows = rows
		result := &heldSink{sink: a.sink, release: func() {}}
		var ok wire.OK
		err := b.extendSnapshot(a.p)
		if err == nil {
			ok, err = a.runOperators(ctx, a.p, a.in, result)
		}

		wasAborted := b.abortErr != nil || errno.Is(err, errno.TableDefinitionChanged)
		b.abortErr = nil
		a.resetClocks()
		b.rollbackMatching((*ShardSession).mayBeInTxn)
		b.releaseConns()
		t.explicit = isOpen
		t.next = next
		t.begin = begin
		t.view = view
		t.snapshot = earlier
		if err == nil && a.CheckTables != nil && !result.flushed {
			err = a.CheckTables()
		}
		if err == nil {
			return ok, result.flush()
		}
		// A statement outside a transaction survives a reparent or a cutover.
		canRepeat := !result.flushed && !a.p.Effects.Changes() && b.Interrupted() == nil
		if canRepeat && a.hasLostShards() {
			return ok, route.ErrMoved
		}
		if !canRepeat || !wasAborted || attempt == minViewAttempts {
			return ok, err
		}
	}
}

// hasLostShards reports whether a cutover has replaced shards for which the statement was planned.
func (a *atomicRead) hasLostShards() bool {
	return slices.ContainsFunc(a.p.Databases, func(name string) bool {
		db := a.snap.Databases[name]
		return db != nil && slices.ContainsFunc(db.Shards, a.b.shardReplaced)
	})
}
