package backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// This file gives the queries of one statement one snapshot of each shard. See
// docs/design/isolation.md.

const (
	// unorderedWait is how long a read view waits for a connection that it has not requested in the
	// order of the shards. Its holder may be waiting for one of the view's connections.
	unorderedWait = 100 * time.Millisecond
	// A statement gives up when it has made minViewAttempts and has tried for maxViewTime.
	minViewAttempts = 5
	maxViewTime     = 10 * time.Second

	setRepeatableRead = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"
)

// readView is the state of ReadInSnapshot. A shard takes part in one of three ways:
//
//   - Outside a transaction, the view holds a pooled connection with a transaction of its own.
//   - If the session's connection has nothing to lose, the view borrows it for such a transaction.
//   - Otherwise the queries take their own snapshots, and verifyReads checks that they agree.
//     If they do not, the view may hold a pooled connection after all; see readsDetached.
//     Failing that, it locks their rows; see freeze.
type readView struct {
	chosenLevel string // see Backend.chosenLevel
	depth       int    // of nested calls
	detaches    bool   // see readsDetached
	// locksRows is true once an attempt has also run a query that takes row locks.
	locksRows atomic.Bool

	// wanted has the shards whose connections the attempts so far have needed, by shardName.
	// ordered has those that the next attempt takes in advance.
	wanted  map[string]*discovery.Shard
	ordered []*discovery.Shard
	history readHistory
	// freezers has the connections that hold the locks of freeze, by shardName.
	freezers map[string]*pool.Conn

	// mu guards wanted, history, freezers and the attempt's fields while queries are running.
	mu sync.Mutex
	*viewAttempt
}

// viewAttempt is the state of one call of the read function.
type viewAttempt struct {
	read     map[string]bool      // the shards that were queried, by shardName
	held     map[string]*heldConn // by shardName
	borrowed []*ShardSession
	records  []*readRecord

	takeOrdered sync.Once
	orderedErr  error
	stopWatch   func() // see watchTableWaits; nil until a second connection is held

	poolBusy bool // a wait for a connection has exceeded unorderedWait
	spoiled  bool // a snapshot was lost, cannot show a table, or was given up
}

// heldConn is a pooled connection that a read view keeps between its queries.
type heldConn struct {
	*pool.Conn
	shard    *discovery.Shard
	endpoint *discovery.Endpoint
	begun    bool // it has been sent START TRANSACTION
	busy     bool // a query is running
	// applied has the records of a replica from before the transaction began.
	applied planfence.Applied
}

// ReadInSnapshot implements exec.Snapshotter.
func (r *Statement) ReadInSnapshot(ctx context.Context, read func() error, discard func()) error {
	if v := r.view; v != nil {
		v.depth++
		defer func() { v.depth-- }()
		return read()
	}
	if r.b.Tx.locked { // the tables cannot change
		return read()
	}
	v := &readView{chosenLevel: r.b.chosenLevel(), wanted: map[string]*discovery.Shard{}}
	defer r.b.thaw(v)
	began := time.Now()
	for attempts := 1; ; attempts++ {
		again, err := r.attemptView(ctx, v, read, discard)
		// The session's own connection and locks may be what a detached attempt has waited for.
		wasBlocked := v.poolBusy || errno.Is(err, errno.LockWaitTimeout)
		if v.detaches && wasBlocked && r.b.abortErr == nil {
			v.detaches = false
			continue
		}
		if !again {
			return err
		}
		if attempts == attemptsBeforeDetaching && len(v.records) > 0 {
			v.detaches = true
		}
		if attempts >= attemptsBeforeDetaching && !v.poolBusy {
			r.freeze(ctx, v)
		}
		if v.poolBusy {
			// Statements that take their connections in one order cannot deadlock on the pools. The
			// list grows with each such attempt, so these need no other limit.
			v.ordered = nil
			for _, name := range slices.Sorted(maps.Keys(v.wanted)) {
				v.ordered = append(v.ordered, v.wanted[name])
			}
			continue
		}
		if attempts >= minViewAttempts && time.Since(began) >= maxViewTime {
			return cmp.Or(err, error(errcode.New(errcode.RowsKeepChanging, attempts)))
		}
	}
}

// levelOn returns the isolation level at which a shard runs the session's queries. Keyspaces can
// have different defaults.
func (r *Statement) levelOn(v *readView, sh *discovery.Shard) string {
	return cmp.Or(v.chosenLevel, r.b.defaultLevel(sh.Keyspace.Name, sh.Database.Name))
}

// attemptView calls read once. If again is true, the attempt has left nothing behind, and err is
// the error to report if no other follows.
func (r *Statement) attemptView(
	ctx context.Context, v *readView, read func() error, discard func(),
) (again bool, err error) {
	v.viewAttempt = &viewAttempt{read: map[string]bool{}, held: map[string]*heldConn{}}
	r.view = v
	readErr := read()
	r.view = nil

	if v.stopWatch != nil {
		v.stopWatch()
	}
	tookSnapshots := len(v.held)+len(v.borrowed) > 0
	r.endSnapshots(slices.Collect(maps.Values(v.held)))
	err = cmp.Or(r.returnBorrowed(v.borrowed), readErr)
	// A server locks all tables of a statement before it takes the snapshot. Here a table can be
	// rebuilt or replaced between the snapshot and the query that reads it.
	if tookSnapshots && errno.Is(err, errno.TableDefinitionChanged) {
		v.spoiled = true
	}
	if tookSnapshots && err == nil && r.CheckTables != nil {
		err = r.CheckTables()
	}
	if err == nil && !v.spoiled {
		var agree bool
		agree, err = r.verifyReads(ctx, v)
		if agree {
			return false, nil
		}
		v.spoiled = err == nil
	}

	if readErr == nil {
		discard()
	}
	canRepeat := r.b.abortErr == nil && ctx.Err() == nil
	if reason := r.b.Interrupted(); reason != nil || !canRepeat {
		return false, cmp.Or(err, reason, r.b.abortErr, ctx.Err())
	}
	if refusal := r.b.Crashes.Check(); refusal != nil && isViewFailure(err) {
		return false, refusal
	}
	return v.poolBusy || v.spoiled && isViewFailure(err), err
}

// isViewFailure reports whether err is nil or may be the result of a spoiled snapshot. Any other
// error, such as a timeout of the wait for a table, is the statement's own.
func isViewFailure(err error) bool {
	if err == nil || errors.Is(err, errViewGivenUp) {
		return true
	}
	return errcode.Has(err, errcode.ServerLost) || errno.Is(err, errno.TableDefinitionChanged, errno.Deadlock)
}

// HasRead implements exec.Snapshotter.
func (r *Statement) HasRead(ref exec.ShardRef) bool {
	sh, err := r.shard(ref)
	if r.view == nil || err != nil {
		return false
	}
	r.view.mu.Lock()
	defer r.view.mu.Unlock()
	return r.view.read[shardName(sh)]
}

// holdsConns reports whether v, which may be nil, has a pooled connection.
func (v *readView) holdsConns() bool {
	if v == nil {
		return false
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return len(v.held) > 0
}

// viewFor returns the read view to which a query belongs, or nil.
func (r *Statement) viewFor(sh *discovery.Shard, q exec.Query) *readView {
	if r.view == nil {
		return nil
	}
	// Writes and locking reads use the latest rows, at any isolation level.
	if q.Write || q.Lock {
		r.view.locksRows.Store(true)
		return nil
	}
	if r.levelOn(r.view, sh) == levelUncommitted { // it has no snapshots
		return nil
	}
	return r.view
}

// sendHeld sends a query of a read view outside a transaction. If the view has no connection to the
// shard yet, it does nothing and returns false.
func (x *shardQuery) sendHeld(waitCtx context.Context) (sent bool, err error) {
	r, b, v := x.r, x.r.b, x.view
	v.takeOrdered.Do(func() { v.orderedErr = r.holdInOrder(waitCtx, v) })
	if v.orderedErr != nil {
		return false, v.orderedErr
	}
	v.mu.Lock()
	// The first wait that fails cancels the others, whose shards the next attempt needs too.
	if x.buffering.Choice == plan.NoChoice {
		v.wanted[shardName(x.shard)] = x.shard
	}
	held := v.held[shardName(x.shard)]
	if held != nil {
		held.busy = true
	}
	v.mu.Unlock()
	if held == nil {
		return false, nil
	}

	x.held = held
	x.conn = held.Conn
	x.endpoint = held.endpoint
	held.Dirty = held.Dirty || DirtiesConn(r.plan)
	if err := cmp.Or(r.checkReplicaTypes(waitCtx, x.shard, held.endpoint), x.admitToReplicaView(waitCtx)); err != nil {
		_ = x.finishHeld(nil) // it returns its argument
		return false, b.ConnectError(held.endpoint, err)
	}
	b.track(held.Conn, true)
	// The previous query may have been in another database of the shard.
	if !held.IsIn(b.defaultDatabase(x.shard.Database, held.Identity())) {
		// The database may be newer than the user's grants on the server.
		err := b.awaitAccount(waitCtx, held.endpoint, b.identity, func(id *pool.Identity) error {
			return held.Select(b.ctx, b.defaultDatabase(x.shard.Database, id))
		})
		if err != nil {
			return false, x.finishHeld(err)
		}
	}
	x.beginHeld()
	x.pending = r.send(x.ctx, held.Conn, x.shard, x.q, x.call)
	return true, nil
}

// holdInOrder takes the connections that the view's earlier attempts have needed. It runs with the
// first query, because a gather must get its turn and its finisher before it holds any.
func (r *Statement) holdInOrder(waitCtx context.Context, v *readView) error {
	for _, sh := range v.ordered {
		ep, err := r.endpoint(waitCtx, sh, false)
		if err != nil {
			return r.b.orInterrupted(err)
		}
		c, ep, err := r.b.getBuffered(waitCtx, new(route.BufferState), sh, ep, false)
		if err != nil {
			return err
		}
		r.addHeld(v, &heldConn{Conn: c, shard: sh, endpoint: ep})
	}
	return nil
}

// addHeld adds a connection to a view. It returns false if the view has one for that shard.
func (r *Statement) addHeld(v *readView, held *heldConn) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	name := shardName(held.shard)
	if v.held[name] != nil {
		return false
	}
	v.held[name] = held
	v.wanted[name] = held.shard
	if len(v.held) > 1 && v.stopWatch == nil {
		v.stopWatch = r.watchTableWaits(v)
	}
	return true
}

// holdNew makes the connection that sendAutocommit has taken a part of the read view, and sends the
// query.
func (x *shardQuery) holdNew(waitCtx context.Context, c *pool.Conn) error {
	held := &heldConn{Conn: c, shard: x.shard, endpoint: x.endpoint}
	// Another shard has replaced the query's own, and the view already has a snapshot of that one.
	if !x.r.addHeld(x.view, held) {
		c.Release()
	}
	sent, err := x.sendHeld(waitCtx)
	if !sent && err == nil { // giveUpSnapshots has just released the connection
		return errViewGivenUp
	}
	return err
}

// errViewGivenUp ends an attempt that must be repeated anyway.
var errViewGivenUp = errors.New("the statement has released its snapshots for a statement that locks a table")

// beginHeld begins the transaction on the query's connection, unless it has one. That takes no
// round trip of its own.
func (x *shardQuery) beginHeld() {
	v, held := x.view, x.held
	v.mu.Lock()
	v.read[shardName(x.shard)] = true
	x.beganHeld = !held.begun
	// A shard's only query has one snapshot by itself. An enclosing call may send more, and the
	// connection of a detached attempt may have autocommit off.
	isLast := x.q.Last && v.depth == 0 && !v.detaches
	held.begun = held.begun || !isLast
	v.mu.Unlock()
	if !x.beganHeld || isLast {
		return
	}
	if v.detaches {
		held.Dirty = true
		held.Prepend(limitTableWait)
	}
	// Under SERIALIZABLE the queries would take locks. This point is reached at that level only if
	// they need none, as on a replica.
	if x.r.levelOn(v, x.shard) != levelRepeatable {
		held.Prepend(setRepeatableRead)
	}
	held.Prepend(beginText)
}

// notePoolBusy records that the query has not got a connection within unorderedWait.
func (x *shardQuery) notePoolBusy() {
	v, sh := x.view, x.buffering.Shard(x.shard)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.wanted[shardName(sh)] = sh
	v.poolBusy = true
}

// finishHeld ends a query on a held connection, and returns the error for the client.
func (x *shardQuery) finishHeld(err error) error {
	b, v, held := x.r.b, x.view, x.held
	b.track(held.Conn, false)
	lost := err != nil && isConnBroken(err) && !errcode.Has(err, errcode.AccountNotReady)
	// The executor abandons a query by closing its connection, and then has an error of its own.
	lostByServer := lost && x.ctx.Err() == nil && pool.StallCause(err) == nil
	v.mu.Lock()
	held.busy = false
	// A deadlock of metadata locks has rolled the transaction back.
	v.spoiled = v.spoiled || lostByServer || errno.Is(err, errno.Deadlock)
	// The attempt will be repeated, and must not block DDL until its other queries have ended.
	drops := lost || v.spoiled
	if drops {
		delete(v.held, shardName(held.shard))
	}
	v.mu.Unlock()

	if lost {
		held.Discard()
		return errcode.Wrap(errcode.ServerLost, err, held.endpoint.Addr)
	}
	if drops {
		b.releaseHeld([]*heldConn{held})
	}
	return err
}

// forgetHeld removes a connection that was lost during its first query from the read view. Nothing
// depends on its snapshot, so the query can be sent again like any other.
func (x *shardQuery) forgetHeld() {
	x.view.mu.Lock()
	defer x.view.mu.Unlock()
	delete(x.view.held, shardName(x.held.shard))
	x.held = nil
}

// endSnapshots is releaseHeld for the end of an attempt. If probes will follow, it lets them and
// the final query share the round trip.
func (r *Statement) endSnapshots(conns []*heldConn) {
	if r.reads == nil || r.reads.p.Class != plan.Read || len(conns) == 0 {
		r.b.releaseHeld(conns)
		return
	}
	// The final query can reuse a connection that has no transaction.
	var begun []*heldConn
	for _, held := range conns {
		if held.begun {
			begun = append(begun, held)
		} else {
			held.Release()
		}
	}
	r.reads.releases.Go(func() { r.b.releaseHeld(begun) })
}

// releaseHeld ends the transactions of connections that run no query, and releases them.
func (b *Backend) releaseHeld(conns []*heldConn) {
	// All COMMITs are sent before any response is read, so they share one round trip.
	waits := make([]func() error, len(conns))
	for i, held := range conns {
		if held.begun {
			sent := held.Send(b.ctx, []byte("COMMIT"))
			waits[i] = func() error {
				_, err := sent.Wait()
				return err
			}
		}
	}
	for i, held := range conns {
		// The rows have been read, so a failure concerns only the connection.
		if waits[i] != nil && waits[i]() != nil {
			held.Discard()
		} else {
			held.Release()
		}
	}
}

// joinView prepares a query of a read view on one of the session's connections. It reports whether
// it has begun a transaction there.
func (x *shardQuery) joinView(p *ShardSession) (begun bool) {
	r, b, v := x.r, x.r.b, x.view
	v.mu.Lock()
	defer v.mu.Unlock()
	v.read[shardName(x.shard)] = true
	if slices.Contains(v.borrowed, p) {
		return true
	}
	inTxn := b.Tx.needsBegin() || !b.Tx.Autocommit || p.mayBeInTxn()
	// The transaction has a snapshot or takes locks.
	if inTxn && r.levelOn(v, x.shard) != levelCommitted {
		return false
	}
	if !r.canBorrow(p) {
		// An input such as (SELECT id, RAND() FROM t) would never return the same rows twice.
		if r.plan == nil || r.plan.Uses&props.UsesNondeterminism == 0 {
			x.record = v.newRecord(x.shard, x.q)
		}
		return false
	}

	// A server cannot change the level of a running transaction. But under READ COMMITTED, one that
	// has only read rows is as good as a new one, so returnBorrowed can simply begin it again.
	if p.mayBeInTxn() {
		p.Conn.Prepend("COMMIT")
	}
	p.Conn.Prepend(setRepeatableRead)
	p.Conn.Prepend(beginText)
	b.markBegun(p)
	b.txMu.Lock()
	p.begun = true
	b.txMu.Unlock()
	v.borrowed = append(v.borrowed, p)
	return true
}

// canBorrow reports whether the transaction on p can be ended and begun again without a trace, now
// and after the statement's queries.
func (r *Statement) canBorrow(p *ShardSession) bool {
	t := &r.b.Tx
	onlyReads := r.plan != nil && r.plan.ReplicaSafe
	hasStatementTxn := t.implicit > 0 || r.depth > 0
	begunByProcedure := p.mayBeInTxn() && !t.clientControlled()
	if !onlyReads || hasStatementTxn || begunByProcedure {
		return false
	}
	hasWork := p.wrote || p.rowLocks || p.hasEffects
	// The final query of a gather may run on this connection.
	mayFinish := p.tempTables || p.finishedGather
	return !hasWork && !mayFinish
}

// returnBorrowed ends the transactions that joinView has begun, and restores the client's.
func (r *Statement) returnBorrowed(borrowed []*ShardSession) (failure error) {
	b, t := r.b, &r.b.Tx
	if b.abortErr != nil { // the rollback ends them all
		return nil
	}
	var requests []request
	for _, p := range borrowed {
		statements := []string{"COMMIT"}
		if t.clientControlled() {
			p.begun, p.maybeBegun = false, false
			statements = append(statements, b.beginStatements(p)...)
			// With autocommit off, the client must still see that it has a transaction to end.
			if !t.sendsBegin() {
				statements = append(statements, beginText)
			}
			p.begun = true
		} else {
			p.clearTxn()
		}
		last := len(statements) - 1
		for _, sql := range statements[:last] {
			p.Conn.Prepend(sql)
		}
		requests = append(requests, request{p, p.Conn.Send(b.ctx, []byte(statements[last]))})
	}
	for _, sent := range requests {
		if _, err := sent.Wait(); err != nil {
			// Even after a server's error, the connection's transaction is not the client's. The
			// cause is kept as text, so that the connection counts as lost.
			failure = cmp.Or(failure, r.handleTxnError(sent.to, fmt.Errorf("end a snapshot: %v", err), false))
		}
	}
	return failure
}
