package backend

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
)

// Query runs one statement on one shard. Calls for different shards may be concurrent.
func (r *Statement) Query(ctx context.Context, ref exec.ShardRef, q exec.Query) (exec.Rows, error) {
	return r.Send(ctx, ref, q)()
}

// CanSend implements exec.Querier.
func (r *Statement) CanSend() bool {
	if r.plan == nil {
		return false
	}
	// Each of these needs a round trip before the query, for which Send would have to wait.
	needsClock := r.plan.UsesClock || r.b.needsFixedTime(r.plan)
	needsSetup := needsClock || r.plan.Effects != nil || r.readsBinary()
	return !needsSetup && !r.usesDefiner()
}

// Send implements exec.Querier.
func (r *Statement) Send(ctx context.Context, ref exec.ShardRef, q exec.Query) func() (exec.Rows, error) {
	x := &shardQuery{r: r, ctx: ctx, q: q}
	// An error is reported with the response, so that the caller can first send to all shards.
	x.visit(ref)
	return x.start()
}

// queryOn is like Query, for a target that is already known.
func (r *Statement) queryOn(ctx context.Context, to Target, q exec.Query) (exec.Rows, error) {
	x := &shardQuery{r: r, ctx: ctx, q: q}
	x.visitTarget(to)
	return x.start()()
}

// start sends the query, and returns the function that receives its response.
func (x *shardQuery) start() func() (exec.Rows, error) {
	if x.err == nil {
		x.err = x.r.reads.beforeQuery(x)
	}
	if x.err == nil {
		x.err = x.send()
	}
	if x.err == nil {
		x.r.hasSent.Store(true)
	}
	if x.err == nil && x.q.ReadsNoTable {
		x.r.reads.probeEarly()
	}
	return x.receive
}

// shardQuery is a query on its way to one shard.
type shardQuery struct {
	r     *Statement
	ctx   context.Context
	q     exec.Query
	shard *discovery.Shard
	span  traces.Span
	err   error // of sending

	call    *definerCall // nil if the caller's privileges suffice
	conn    *pool.Conn
	pending pendingRead
	// In a transaction, session is set. Otherwise the query has a pooled connection to endpoint.
	session   *ShardSession
	began     time.Time
	endpoint  *discovery.Endpoint
	buffering route.BufferState
	attempts  int
	watchedAs string // see atomicRead.beforeQuery
	// followsBegin is true for a write that was sent with START TRANSACTION; see confirmBegin.
	followsBegin bool

	// These are set for a query of a read view.
	view      *readView
	held      *heldConn   // outside a transaction
	beganHeld bool        // it is the first query on held
	record    *readRecord // if its result must be verified
}

// visit resolves the shard and records the visit until the rows are closed.
func (x *shardQuery) visit(ref exec.ShardRef) {
	var to Target
	to, x.err = x.r.target(ref)
	if x.err == nil {
		x.visitTarget(to)
	}
}

func (x *shardQuery) visitTarget(to Target) {
	x.shard = to.Shard
	x.buffering.Choice = to.Choice
	x.q.SQL, x.err = x.r.b.ForServer(x.shard, x.q.SQL)
	if x.err == nil {
		x.span = x.r.b.Visits.Begin("query", x.shard)
	}
}

func (x *shardQuery) result(rows *shardRows, err error) (exec.Rows, error) {
	if err != nil {
		x.span.End(true)
		return nil, err
	}
	rows.span = x.span
	// Most rows reach the client as they are, without their values being read.
	rows.SplitLazily()
	if x.record != nil {
		return &digestRows{Rows: rows, seed: x.view.history.seed, digest: &x.record.rows}, nil
	}
	return rows, nil
}

// optionalWait limits the wait for the connection of an exec.Query that is Optional. A login to a
// hung server would otherwise last until the stall timeout.
const optionalWait = 2 * time.Second

func (x *shardQuery) send() (err error) {
	r, b, q := x.r, x.r.b, x.q
	if err := r.claimState(x.shard, q.Write && !q.Internal && !q.Serial); err != nil {
		return err
	}
	// Queries on other shards may be adding shard sessions.
	b.txMu.Lock()
	active := b.Tx.Active()
	hasJoined := b.Tx.find(x.shard) != nil
	b.txMu.Unlock()
	waitCtx, end := b.waitContextWithin(x.ctx)
	defer end()
	if x.call, err = r.prepareCall(waitCtx, x.shard, q); err != nil {
		return err
	}
	x.buffering.NoWait = q.Optional
	// A timeout must not break a connection that the transaction already has.
	if q.Optional && !hasJoined {
		var cancel context.CancelFunc
		waitCtx, cancel = context.WithTimeout(waitCtx, optionalWait)
		defer cancel()
	}
	x.view = r.viewFor(x.shard, q)
	if r.readsDetached(x.view, x.shard) {
		active = false
	}
	if !active && x.view != nil {
		if sent, err := x.sendHeld(waitCtx); sent || err != nil {
			return err
		}
	}
	if !active {
		// A locking read needs the primary just as a write does.
		if x.endpoint, err = r.endpoint(waitCtx, x.shard, q.Write || q.Lock); err != nil {
			return b.orInterrupted(err)
		}
		return x.sendAutocommit(waitCtx)
	}
	if err := b.CheckShardAllowed(x.shard, q.Write); err != nil {
		return err
	}
	// AdmitEffects could not check this if only the executor has found the shard.
	if x.runsCode() {
		if err := b.Tx.admitCode(x.shard, r.plan); err != nil {
			return err
		}
	}
	p, err := b.join(waitCtx, &x.buffering, x.shard, q.Write || q.Lock)
	if err != nil {
		return err
	}
	if err := r.checkReplicaTypes(waitCtx, x.shard, p.endpoint); err != nil {
		return b.ConnectError(p.endpoint, err)
	}
	if err := b.AdmitReplay(waitCtx, p, r.plan, r.depth > 0 || b.Tx.implicit > 0); err != nil {
		return err
	}
	if q.SeeksChildren {
		if err := r.awaitAddedChildren(waitCtx, p); err != nil {
			return err
		}
	}
	p.prependSavepoints()
	begunByView := x.view != nil && x.joinView(p)
	switch {
	case begunByView:
	case !q.Write && slices.Equal(b.beginStatements(p), plainBegin):
		p.Conn.Prepend(beginText)
		b.markBegun(p)
	case x.keepsTxnOpen() && slices.Equal(b.beginStatements(p), plainBegin):
		p.Conn.PrependOptional(beginText)
		b.markBegun(p)
		x.followsBegin = true
	default:
		if err := b.BeginOn(x.ctx, p); err != nil {
			return r.handleTxnError(p, err, false)
		}
	}
	if x.runsCode() {
		if err := b.BeforeCode(x.ctx, p); err != nil {
			return r.handleTxnError(p, err, false)
		}
	}
	b.txMu.Lock()
	b.NoteStatement(p, r.plan)
	p.rowLocks = p.rowLocks || q.Lock
	p.checkedKeys = p.checkedKeys || q.ChecksKey
	p.lockedParents = p.lockedParents || q.ChecksKey && !q.SeeksChildren
	if mayLogRows(r.plan, q.Write) {
		p.prepend(b.beginWrite(p, x.shard, r.plan, false)...)
	}
	b.txMu.Unlock()
	b.track(p.Conn, true)
	x.session, x.conn = p, p.Conn
	x.began = time.Now()
	x.pending = r.send(x.ctx, p.Conn, x.shard, q, x.call)
	return nil
}

func (x *shardQuery) mayWrite() bool { return x.r.mayWrite(x.q) }

// runsCode reports whether the query is the client's statement, and MayOpenTxn is true for it.
func (x *shardQuery) runsCode() bool { return x.q.Write && MayOpenTxn(x.r.plan) }

// sendAutocommit sends the query on a pooled connection, which it holds until the rows are closed.
// waitCtx bounds the wait for it.
func (x *shardQuery) sendAutocommit(waitCtx context.Context) error {
	r, b := x.r, x.r.b
	for ; ; x.attempts++ {
		briefWait := x.buffering.BriefWait(x.shard)
		waitsForView := briefWait == 0 && x.view != nil
		if waitsForView {
			briefWait = unorderedWait
		}
		c, err := b.connectWithin(waitCtx, briefWait, x.buffering.Shard(x.shard), x.endpoint,
			pool.Session, b.identity, b.Settings, x.mayWrite())
		if waitsForView && pool.IsBusy(err) && !errors.Is(err, pool.ErrShed) {
			x.notePoolBusy()
			return b.ConnectError(x.endpoint, err)
		}
		// Another replica of the shard may have caught up.
		if err == nil {
			if err = r.checkReplicaTypes(waitCtx, x.buffering.Shard(x.shard), x.endpoint); err != nil {
				c.Release()
			}
		}
		if err == nil && x.view != nil {
			x.shard = x.buffering.Shard(x.shard)
			return x.holdNew(waitCtx, c)
		}
		if err == nil {
			// In MariaDB, KILL QUERY does not stop a write that waits for its semi-sync ACK.
			c.KillHard.Store(x.mayWrite() && b.cfg.MariaDB)
			c.Dirty = c.Dirty || DirtiesConn(r.plan)
			NoteLockingRead(c, r.plan)
			b.track(c, true)
			x.conn = c
			x.shard = x.buffering.Shard(x.shard)
			x.pending = r.send(x.ctx, c, x.shard, x.q, x.call)
			return nil
		}
		// Nothing was sent, so even a write can wait for another server.
		next, ok := b.BufferIfUnreachable(waitCtx, &x.buffering, x.shard, x.endpoint, err)
		if !ok {
			return x.buffering.ErrOr(b.ConnectError(x.endpoint, err))
		}
		x.endpoint = next
	}
}

func (x *shardQuery) receive() (exec.Rows, error) {
	for x.err == nil {
		rows, err := x.r.receive(x.ctx, x.conn, x.q, x.pending)
		switch {
		case err == nil:
			if x.watchedAs != "" {
				x.r.reads.afterResponse(x)
			}
			return x.result(&shardRows{response: rows, b: x.r.b, conn: x.conn, done: func(err error) error {
				return x.finish(rows, err)
			}}, nil)
		case x.session != nil: // a transaction cannot move to another connection
			x.r.b.track(x.conn, false)
			x.confirmBeginAfter(err)
			x.err = x.r.handleTxnError(x.session, err, x.mayWrite())
		case x.held != nil && x.beganHeld && isConnBroken(err):
			x.forgetHeld()
			x.err = x.resend(err)
		case x.held != nil:
			x.err = x.finishHeld(err)
		default:
			x.err = x.resend(err)
		}
	}
	return x.result(nil, x.err)
}

// resend sends an autocommit query again if its failure allows that. Otherwise it returns the error
// for the client.
func (x *shardQuery) resend(err error) error {
	b, c, ep := x.r.b, x.conn, x.endpoint
	if !isConnBroken(err) { // the server has answered, and would give the same answer again
		b.releaseFailed(x.shard, c, x.r.plan)
		return err
	}
	b.track(c, false)
	c.Discard()
	waitCtx, end := b.waitContextWithin(x.ctx)
	defer end()
	// Repeating a write that may have committed could apply it twice.
	if x.mayWrite() && !b.Route.WriteNotApplied(waitCtx, x.shard, c, err) {
		return errcode.Wrap(errcode.OutcomeUnknownClose, pool.StallCause(err))
	}
	if refusal := b.Crashes.Check(); refusal != nil {
		return refusal
	}
	next := b.Fallback(waitCtx, &x.buffering, x.shard, ep)
	if next == nil && !x.mayWrite() {
		next = b.SubstituteAfterLoss(waitCtx, &x.buffering, x.shard)
	}
	switch {
	case next != nil: // another server can answer the read
		x.endpoint = next
	// The gateway itself has closed the connection.
	case x.ctx.Err() != nil || b.Interrupted() != nil || pool.StallCause(err) != nil:
		return errcode.Wrap(errcode.ServerLost, err, ep.Addr)
	// The server may just have closed one idle connection. A second loss suggests that it is down.
	case x.attempts > 0:
		var ok bool
		if x.endpoint, ok = b.Route.Buffer(waitCtx, &x.buffering, x.shard, ep); !ok {
			return x.buffering.ErrOr(errcode.Wrap(errcode.ServerLost, err, ep.Addr))
		}
	}
	x.attempts++
	return x.sendAutocommit(waitCtx)
}

// finish handles the end of the response, and returns the error for the client.
func (x *shardQuery) finish(rows response, err error) error {
	r, b, p, ok := x.r, x.r.b, x.session, rows.OK()
	// Outside a transaction, the connection stays tracked until it is released.
	if p != nil {
		b.track(x.conn, false)
	}
	// The warnings and state of the gateway's own queries are not the client's.
	if !x.q.Internal {
		r.finishQuery(x.conn, rows, err)
	}
	if err == nil && x.q.FoundIfEmpty != nil && !rows.HadRow() {
		*x.q.FoundIfEmpty, err = b.foundRows(x.conn, rows)
	}
	if x.held != nil {
		return x.finishHeld(err)
	}
	if p == nil {
		return r.finishAutocommit(x.shard, x.conn, ok, err, x.mayWrite())
	}
	if err != nil {
		x.confirmBeginAfter(err)
		return r.handleTxnError(p, err, x.mayWrite())
	}
	if err := x.confirmBegin(ok); err != nil {
		return err
	}
	x.recordSuccess(rows)
	if x.runsCode() {
		return b.afterCode(p, ok.Status&wire.StatusInTrans != 0)
	}
	return nil
}

// recordSuccess updates the shard session on which the query has run.
func (x *shardQuery) recordSuccess(rows response) {
	r, b, p, ok := x.r, x.r.b, x.session, rows.OK()
	b.txMu.Lock()
	defer b.txMu.Unlock()
	// The status is exact, so it replaces any guess after an earlier failure.
	p.begun, p.maybeBegun = ok.Status&wire.StatusInTrans != 0, false
	if x.q.Write {
		// A replay has the privileges for the statement itself, so the record never has a call of a
		// procedure. MariaDB's count for that call includes the procedure's other statements.
		identity := x.conn.Identity()
		if x.call != nil {
			identity = x.call.identity
		}
		uncounted := len(rows.Columns()) > 0 || needsProcedure(identity, x.shard, x.q)
		// The plan's properties do not cover the triggers of a lookup table, and a procedure can
		// hide the count of a cascade.
		ownTable := x.q.Lookup == nil && x.q.Linked == ""
		empty := ok.Affected == 0 && !rows.HadRow() && ownTable
		b.RecordWrite(p, WriteRecord{
			Plan: r.plan, SQL: ForReplay(x.shard, x.q.SQL, x.pending.labeled), Began: x.began, OK: ok,
			Rows: uncounted, Empty: empty, Committed: b.Autocommits(p, nil), Lookup: x.q.Lookup != nil,
			Temporary: x.q.Temporary, Keys: hashKeys(x.q.KeyspaceIDs),
			AsDefiner: x.call != nil, Authorized: r.authorized,
			Guarded: needsProcedure(x.conn.Identity(), x.shard, x.q),
			Known:   keyed.Statement{Target: x.q.Target, Locked: x.q.Locked, Searched: x.q.Searched},
		})
	}
}
