package backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/hotkeys"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Statement is the execution state of one statement. It implements dml.Session.
type Statement struct {
	described *plan.Plan // see DescribingStatement
	// authorized is the argument of Run. plan can meanwhile be its Shortcut, which has no Needs.
	authorized *plan.Plan

	b      *Backend
	snap   *discovery.Snapshot
	plan   *plan.Plan
	source []byte // the text of plan, during Run
	// Original is the client's text, for the labels of derived writes. It may be nil.
	Original []byte
	// binary is true if the client gets the rows in the binary protocol.
	binary bool
	// locks describes how the statement uses named locks.
	locks     rewrite.Locks
	lockNames []string // of the locks that it acquires
	// stateShards maps keyspaces to the shard that may change connection state.
	stateShards map[string]string
	// onReplicas is true if queries may use a replica that satisfies request.
	onReplicas  bool
	request     replicaread.Request
	usedReplica atomic.Bool
	// hasSent is true once a query has gone to a shard.
	hasSent atomic.Bool
	// earlierEffects counts the memoized effects of the statements that this one continues.
	earlierEffects int
	// regenerations is the result of Regenerations.
	regenerations int
	// lockTimeout is the session's innodb_lock_wait_timeout, once awaitKey has needed it.
	lockTimeout *time.Duration
	// duplicate is the row on another shard that has made the attempt fail, or nil.
	duplicate *duplicateRow
	// missedDuplicate is true once such a row was gone when the statement tried to lock it.
	missedDuplicate bool
	// leftVariables is guarded by Backend.txMu; see noteLeftVariable.
	leftVariables []string
	// depth is the number of open savepoints of the statement.
	depth int
	// now is the value of NOW() in microseconds since the epoch, or 0; see setClock.
	now atomic.Int64
	// view is set while ReadInSnapshot calls its read function.
	view *readView
	// reads is set while runAtomic watches the statement.
	reads *atomicRead
	// moves is set while runWatched runs a statement that can miss a row which moves.
	moves *moveWatch
	// CheckTables, unless it is nil, returns an error if an online schema change may have replaced
	// one of the statement's tables since the statement began.
	CheckTables func() error
	// InsertID is the new value of LAST_INSERT_ID(), or 0 if it is unchanged.
	InsertID uint64
	// Found is the new value of FOUND_ROWS() if HasFound is set.
	Found    uint64
	HasFound bool
	// Warnings holds the warnings from all shards. Backend.txMu guards it while the statement runs.
	Warnings []Warning
}

// InTransaction reports whether the client has begun a transaction or disabled autocommit.
func (r *Statement) InTransaction() bool { return r.b.Tx.clientControlled() }

// Snapshot returns the topology snapshot that the statement uses.
func (r *Statement) Snapshot() *discovery.Snapshot { return r.snap }

// Statement starts the execution of a statement with the given topology snapshot.
func (b *Backend) Statement(snap *discovery.Snapshot) *Statement {
	b.effects.begin()
	return &Statement{b: b, snap: snap, earlierEffects: len(b.effects.current)}
}

// LockingStatement is like Statement, for a statement that uses named locks. names is the result of
// LockNames.
func (b *Backend) LockingStatement(snap *discovery.Snapshot, locks rewrite.Locks, names []string) *Statement {
	return &Statement{b: b, snap: snap, locks: locks, lockNames: names}
}

var _ dml.Session = (*Statement)(nil)

// target resolves a reference, which may be to any shard of its database.
func (r *Statement) target(ref exec.ShardRef) (Target, error) {
	if ref == exec.AnyShard(ref.Database) {
		choice := plan.HealthyShard
		if r.plan != nil && r.plan.ReadsMetadata {
			choice = plan.HomeIfHealthy
		}
		return r.b.anyShard(r.snap, ref.Database, choice)
	}
	if db := r.snap.Databases[ref.Database]; db != nil && ref == exec.HomeOrAnyShard(ref.Database) {
		return r.describer(db)
	}
	sh, err := r.shard(ref)
	return Target{Shard: sh}, err
}

// shard resolves a reference that names its shard.
func (r *Statement) shard(ref exec.ShardRef) (*discovery.Shard, error) {
	db := r.snap.Databases[ref.Database]
	if db == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, ref.Database)
	}
	sh := db.Shard(ref.Shard)
	if sh == nil {
		return nil, errcode.New(errcode.NoSuchShard, ref.Database, ref.Shard)
	}
	return sh, nil
}

// Shards returns the serving shards of a database, sorted by key range. After USE ks:shard it
// returns only that shard.
func (r *Statement) Shards(database string) ([]vschema.ShardInfo, error) {
	db := r.snap.Databases[database]
	if db == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	if len(db.Shards) == 0 {
		// A query on no shards would return no rows, and look like a success.
		return nil, errcode.New(errcode.KeyspaceIncomplete, database, "any key")
	}
	infos := make([]vschema.ShardInfo, 0, len(db.Shards))
	for _, sh := range db.Shards {
		if forced := r.b.Route.Scope.Shard; forced != "" && forced != sh.Name {
			continue
		}
		infos = append(infos, vschema.ShardInfo{Name: sh.Name, Range: sh.Range})
	}
	if len(infos) == 0 {
		return nil, db.MissingShard(r.b.Route.Scope.Shard)
	}
	return infos, nil
}

// isConnBroken reports whether err leaves the connection unusable and the outcome of its last
// statement unknown.
func isConnBroken(err error) bool {
	var my *wire.MySQLError
	return !errors.As(err, &my) || route.IsDisconnect(my)
}

// finishAutocommit releases the connection of a statement that ran outside a transaction, and
// returns the error for the client. If a stored procedure left a transaction open, the session
// adopts it.
func (r *Statement) finishAutocommit(sh *discovery.Shard, c *pool.Conn, ok wire.OK, err error, write bool) error {
	b := r.b
	if err != nil {
		if isConnBroken(err) {
			c.Discard()
			switch _, coded := errcode.Of(err); {
			case coded:
			case write: // the server may have committed it before the connection broke
				err = errcode.Wrap(errcode.OutcomeUnknownClose, pool.StallCause(err))
			case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
				err = cmp.Or(b.Crashes.Check(), error(errcode.Wrap(errcode.ServerLost, err, c.Pool().Addr())))
			}
		}
		b.releaseFailed(sh, c, r.plan)
		return err
	}
	b.txMu.Lock()
	defer b.txMu.Unlock()
	// A procedure has begun a transaction, which the client's COMMIT must reach.
	if ok.Status&wire.StatusInTrans != 0 {
		b.track(c, false)
		b.Adopt(sh, c)
		return nil
	}
	b.release(c)
	return nil
}

// WithConn runs f on the transaction's connection to a shard, or on a pooled connection if there is
// no transaction. replay lists the statements that f runs, for the redo log of a write. The last
// one corresponds to pl, and f returns its insert ID and row counts. f is responsible for
// collecting warnings.
func (r *Statement) WithConn(
	to Target, pl *plan.Plan, q exec.Query, replay [][]byte, f func(context.Context, *pool.Conn) (wire.OK, error),
) (_ wire.OK, failure error) {
	b, sh := r.b, to.Shard
	r.plan, r.authorized = pl, nil
	span := b.Visits.Begin("query", sh)
	defer func() { span.End(failure != nil) }()
	if err := b.admitAsCaller(pl); err != nil {
		return wire.OK{}, err
	}
	if pl != nil {
		if err := b.AdmitEffects(sh, pl); err != nil {
			return wire.OK{}, err
		}
	}
	if err := b.CheckShardAllowed(sh, q.Write); err != nil {
		return wire.OK{}, err
	}
	if !b.Tx.Active() {
		// A named lock needs the primary just as a write does.
		ep, err := r.endpoint(b.WaitContext(), sh, q.Write || q.Lock)
		if err != nil {
			return wire.OK{}, b.orInterrupted(err)
		}
		buffering := route.BufferState{Choice: to.Choice}
		c, _, err := b.getBuffered(b.WaitContext(), &buffering, sh, ep, r.mayWrite(q))
		if err != nil {
			return wire.OK{}, err
		}
		// In MariaDB, KILL QUERY does not stop a write that waits for its semi-sync ACK.
		c.KillHard.Store(r.mayWrite(q) && b.cfg.MariaDB)
		c.Dirty = c.Dirty || DirtiesConn(pl)
		NoteLockingRead(c, pl)
		b.track(c, true)
		var ok wire.OK
		if b.needsFixedTime(pl) {
			err = b.ApplyFixedTime(b.ctx, c)
		}
		if err == nil {
			ok, err = f(b.ctx, c)
		}
		return ok, r.finishAutocommit(buffering.Shard(sh), c, wire.OK{Status: ok.Status}, err, r.mayWrite(q))
	}
	p, err := b.Join(b.WaitContext(), to, q.Write || q.Lock)
	if err != nil {
		return wire.OK{}, err
	}
	if err := b.AdmitReplay(b.WaitContext(), p, pl, false); err != nil {
		return wire.OK{}, err
	}
	if err := b.BeginOn(b.ctx, p); err != nil {
		return wire.OK{}, r.handleTxnError(p, err, false)
	}
	if MayOpenTxn(pl) {
		if err := b.BeforeCode(b.ctx, p); err != nil {
			return wire.OK{}, r.handleTxnError(p, err, false)
		}
	}
	b.NoteStatement(p, pl)
	if err := b.PinClock(p, pl); err != nil {
		return wire.OK{}, r.handleTxnError(p, err, false)
	}
	if mayLogRows(pl, q.Write) {
		p.prepend(b.beginWrite(p, sh, pl, false)...)
	}
	// KILL can reach the connection only while it is tracked.
	b.track(p.Conn, true)
	began := time.Now()
	ok, err := f(b.ctx, p.Conn)
	r.refreshNamedLocks(p) // a failed statement keeps the locks it already acquired
	b.track(p.Conn, false)
	if err != nil {
		p.Conn.ResetClock() // after a success, AfterStatement does it
		return ok, r.handleTxnError(p, err, r.mayWrite(q))
	}
	if q.Write {
		last := len(replay) - 1
		for _, sql := range replay[:last] {
			b.RecordWrite(p, WriteRecord{SQL: sql, Began: began})
		}
		b.RecordWrite(p, WriteRecord{Plan: r.plan, SQL: replay[last], Began: began, OK: ok, Empty: ok.Affected == 0})
	}
	return ok, b.AfterStatement(p, pl, ok.Status, false, 0)
}

// handleTxnError handles an error on a transaction's connection, records whether it aborted the
// transaction, and returns the error for the client. sent is true if the failed statement was a
// write.
func (r *Statement) handleTxnError(p *ShardSession, err error, sent bool) error {
	err = r.noteTxnError(p, err, sent)
	if !sent || !MayOpenTxn(r.plan) {
		return err
	}
	// Stored code runs on one shard, so no other query is using the transaction.
	b := r.b
	if b.abortErr == nil {
		return cmp.Or(b.afterFailedCode(p), err)
	}
	if slices.Contains(b.Tx.shardSessions, p) { // the code may have committed before it was aborted
		if _, followErr := b.followCode(p, false); followErr != nil {
			b.abortErr = followErr
			return followErr
		}
	}
	return err
}

// noteTxnError is the part of handleTxnError that applies to all statements.
func (r *Statement) noteTxnError(p *ShardSession, err error, sent bool) error {
	b := r.b
	// A rollback undoes every write but one that committed by itself. Finding out can block, so it
	// precedes the lock.
	lostAutocommitWrite := sent && isConnBroken(err) && r.autocommits(p)
	outcomeUnknown := lostAutocommitWrite && !b.WriteNotAppliedOn(p, err)
	endedByTimeout := b.timeoutEndedTxn(p, errno.Of(err))
	b.txMu.Lock()
	defer b.txMu.Unlock()
	if outcomeUnknown {
		b.Drop(p)
		b.abortErr = errcode.Wrap(errcode.OutcomeUnknownClose, pool.StallCause(err))
		return b.abortErr
	}

	my, fromServer := errors.AsType[*wire.MySQLError](err)
	if fromServer {
		b.noteFailure(p, r.plan)
	}
	// A single-statement transaction is buffered and retried instead. On a replica, the error is
	// the client's own mistake.
	abortsIfFenced := b.Tx.implicit == 0 && b.Route.Scope.Primary()
	switch {
	case fromServer && route.IsReadOnly(my) && abortsIfFenced:
		b.FailShardSession(p, my)
		err = errcode.Wrap(errcode.TxnRolledBack, err, reasonWritesRejected)
	case !fromServer || route.IsUnreachable(my): // the connection is closed, or about to be
		b.Drop(p)
		err = errcode.Wrap(errcode.TxnRolledBack, err, p.LossReason())
	case b.endsTransaction(my.Errno) || endedByTimeout:
		// RollbackIfAborted rolls back on p too, as a procedure may have signaled the errno.
	default: // only the statement has failed
		return err
	}
	// The first failure among concurrent queries is the cause of the others.
	b.abortErr = cmp.Or(b.abortErr, err)
	return err
}

func (r *Statement) autocommits(p *ShardSession) bool {
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	return r.b.Autocommits(p, r.plan)
}

// RollbackIfAborted rolls back the transaction on all shards if one server has aborted it.
func (b *Backend) RollbackIfAborted() {
	if b.abortErr != nil {
		// The other shards still have their parts of the transaction, and their locks.
		b.abortErr = nil
		b.Rollback()
	}
	b.ReleaseIdleConns()
}

// EnterTxn makes the following queries atomic across shards until the returned function is called.
// Inside an open transaction, a failed statement is rolled back to a savepoint.
func (r *Statement) EnterTxn(ctx context.Context) (func(error) error, error) {
	b := r.b
	// An enclosing call already undoes these queries with its own.
	if b.Tx.implicit > 0 || r.depth > 0 {
		return func(err error) error { return err }, nil
	}
	if b.Tx.clientControlled() {
		return r.enterSavepoint(ctx)
	}
	// In autocommit mode, the statement gets a transaction of its own.
	b.Tx.implicit++
	return func(err error) error {
		b.Tx.implicit--
		r.resetClocks()
		if err != nil {
			b.abortErr = nil // the rollback costs the client only this statement
			b.Rollback()
			return err
		}
		return b.Commit()
	}, nil
}

func (r *Statement) enterSavepoint(ctx context.Context) (func(error) error, error) {
	undo, err := r.setSavepoint(ctx, r.savepointName())
	if err != nil {
		return nil, err
	}
	r.depth++
	return func(err error) error {
		r.depth--
		return undo(err)
	}, nil
}

// setSavepoint sets a savepoint on all shards. The returned function rolls back to it if its
// argument is an error, and returns the error for the client.
func (r *Statement) setSavepoint(ctx context.Context, name string) (func(error) error, error) {
	b := r.b
	type replayState struct {
		log          logPosition
		unsafeReason string
		volatile     map[string][]volatileValues
		rewritten    []string
	}
	saved := map[*ShardSession]replayState{} // of the shards that have the savepoint
	// All shards get the statement before any response is read, so they share one round trip.
	var requests []request
	for _, p := range b.Tx.shardSessions {
		switch {
		case !p.mayBeInTxn():
			continue
		case r.canDeferSavepoint(p):
			p.dueSavepoints = append(p.dueSavepoints, name)
		default:
			p.prependSavepoints()
			b.beforeSavepoint(p)
			requests = append(requests, request{p, p.Conn.Send(ctx, []byte("SAVEPOINT "+name))})
		}
		saved[p] = replayState{p.redo.position(), p.unsafeReason, maps.Clone(p.volatile), p.rewritten}
	}
	var failure error
	for _, sent := range requests {
		if _, err := sent.Wait(); err != nil {
			failure = cmp.Or(failure, r.handleTxnError(sent.to, err, false))
		}
	}
	if failure != nil {
		b.Tx.cancelSavepoint(name)
		return nil, failure
	}
	return func(err error) error {
		defer b.Tx.cancelSavepoint(name)
		// An aborted transaction is rolled back as a whole.
		if err == nil || b.abortErr != nil {
			return err
		}
		for _, p := range b.Tx.shardSessions {
			if !p.mayBeInTxn() {
				continue
			}
			// A shard that has joined since has only the work of this statement.
			state, hasSavepoint := saved[p]
			// If it has changed nothing, it keeps the server's lock on the duplicate row.
			if !hasSavepoint && !p.wrote && errno.Is(err, errno.DuplicateEntry) {
				continue
			}
			q := "ROLLBACK"
			if hasSavepoint {
				q = "ROLLBACK TO " + name
			}
			var rerr error
			if isUsed := !slices.Contains(p.dueSavepoints, name); isUsed {
				_, rerr = p.Conn.Exec(ctx, q)
			}
			if rerr != nil {
				// Otherwise the client could commit a part of the failed statement.
				b.abortErr = errcode.Wrap(errcode.TxnRolledBack, rerr,
					rowdata.Sprintf("cannot roll back only the failed statement: %s", rowdata.Message(err)))
				return b.abortErr
			}
			// A replay need not repeat what was undone.
			if !hasSavepoint {
				p.clearTxn()
				continue
			}
			p.cutRedo(state.log)
			// A query may have shown volatile values before it failed, and a dropped log stays so.
			wasQuery := r.plan != nil && r.plan.Class == plan.Read
			if !wasQuery && !p.redo.dropped {
				p.unsafeReason = state.unsafeReason
			}
			p.volatile = state.volatile
			p.rewritten = state.rewritten
		}
		return err
	}, nil
}

// Autonomous runs a statement outside the transaction.
func (r *Statement) Autonomous(ctx context.Context, ref exec.ShardRef, q exec.Query) (exec.Rows, error) {
	return r.autonomous(ctx, ref, q, r.identity)
}

func (r *Statement) autonomous(ctx context.Context, ref exec.ShardRef, q exec.Query, as identify) (exec.Rows, error) {
	x := &shardQuery{r: r, ctx: ctx, q: q}
	x.visit(ref)
	if x.err != nil {
		return nil, x.err
	}
	return x.result(r.queryAs(ctx, x.shard, x.q, as))
}

func (r *Statement) queryAs(ctx context.Context, sh *discovery.Shard, q exec.Query, as identify) (*shardRows, error) {
	waitCtx, end := r.b.waitContextWithin(ctx)
	defer end()
	// Sequences and lookup rows must be current, whatever the session targets.
	ep, err := r.b.Route.Primary(waitCtx, sh)
	if err != nil {
		return nil, r.b.orInterrupted(err)
	}
	// Transactions that wait for a sequence may hold all of the sessions' connections. The
	// session's settings could turn autocommit off.
	c, _, err := r.b.getBufferedWith(waitCtx, sh, ep, pool.Scratch, as, nil, q.Write)
	if err != nil {
		return nil, err
	}
	rows, err := c.QueryBytes(ctx, r.b.textFor(c, sh, q))
	if err != nil {
		// Only after an ERR packet is the connection known to be between responses.
		if _, ok := errors.AsType[*wire.MySQLError](err); ok {
			c.Release()
		} else {
			c.Discard()
		}
		return nil, markRowWait(err)
	}
	return &shardRows{response: rows, b: r.b, conn: c, done: func(err error) error {
		var my *wire.MySQLError
		if err != nil && !errors.As(err, &my) {
			c.Discard()
		}
		c.Release()
		return markRowWait(err)
	}}, nil
}

// Sequence reserves n values of a sequence.
func (r *Statement) Sequence(ctx context.Context, seq *vschema.Table, n int64) (int64, error) {
	// A retry of the statement gets the same values.
	return dml.Once(r, fmt.Sprint(seq, n, r.regenerations), func() (int64, error) {
		return r.b.cfg.Sequences.Next(ctx, sequenceSession{r}, r.b.cfg.Targets.Current().Layout, seq, n)
	})
}

// SetInsertID sets the value of LAST_INSERT_ID() after the statement.
func (r *Statement) SetInsertID(id uint64) { r.InsertID = id }

// SetFoundRows sets the value of FOUND_ROWS() after the statement.
func (r *Statement) SetFoundRows(n uint64) { r.Found, r.HasFound = n, true }

// Note adds a note to the statement's warnings.
func (r *Statement) Note(code uint16, text string) {
	r.Warnings = append(r.Warnings, Warning{Level: "Note", Code: code, Text: text})
}

// Mode returns the session's lexical mode.
func (r *Statement) Mode() parse.Mode { return r.b.Mode }

// Limits returns the session's limits.
func (r *Statement) Limits() exec.Limits {
	l := r.b.cfg.Merge
	l.Reserve, l.Disk = r.b.TryReserveMemory, &r.b.Disk
	return l
}

// MariaDB reports whether the servers are MariaDB.
func (r *Statement) MariaDB() bool { return r.b.cfg.MariaDB }

// shardRows is a shard's result. Closing it releases the connection.
type shardRows struct {
	response
	b    *Backend
	conn *pool.Conn
	// done releases the connection and returns the error for the client.
	done   func(error) error
	span   traces.Span
	closed bool
}

// Close drains the result and releases its connection.
func (r *shardRows) Close() error {
	if r.closed {
		return nil
	}
	r.closed = true
	if r.b.abandoned.Load() {
		// The client is gone and the remaining result may be large. Closing the connection makes
		// the server stop sending it.
		_ = r.conn.Kill()
	}
	err := r.response.Close()
	if e := r.response.Err(); e != nil {
		err = e
	}
	err = r.done(err)
	r.span.End(err != nil)
	return err
}

// HotKeys implements exec.Session.
func (r *Statement) HotKeys() *hotkeys.Tracker { return r.b.cfg.HotKeys }
