package backend

import (
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// HasWritten implements exec.Locker.
func (r *Statement) HasWritten() bool {
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	return slices.ContainsFunc(r.b.Tx.shardSessions, func(p *ShardSession) bool { return p.wrote })
}

// HasWrittenInputs implements exec.Locker.
func (r *Statement) HasWrittenInputs() bool {
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	return slices.ContainsFunc(r.b.Tx.shardSessions, func(p *ShardSession) bool {
		return p.wrote && (r.plan == nil || p.written.mayAffect(r.plan.Tables, r.tableNamed))
	})
}

// IsUp implements exec.Locker.
func (r *Statement) IsUp(ref exec.ShardRef) bool {
	sh, err := r.shard(ref)
	return err == nil && r.b.Route.Healthy(sh)
}

// mayHaveRowLocks reports whether the transaction's earlier statements may have locked rows.
func (b *Backend) mayHaveRowLocks() bool {
	return slices.ContainsFunc(b.Tx.shardSessions, func(p *ShardSession) bool {
		// Under SERIALIZABLE, a plain read takes locks too.
		return p.hasEffects || p.rowLocks || b.isSerializable()
	})
}

// QueryLatest implements exec.Locker.
func (r *Statement) QueryLatest(
	ctx context.Context, ref exec.ShardRef, q exec.Query, uncommitted bool,
) (exec.Rows, error) {
	b := r.b
	to, err := r.target(ref)
	if err != nil {
		return nil, err
	}
	sh := to.Shard
	if q.SQL, err = b.ForServer(sh, q.SQL); err != nil {
		return nil, err
	}
	waitCtx, end := b.waitContextWithin(ctx)
	defer end()
	ep, err := b.Route.Primary(waitCtx, sh)
	if err != nil {
		return nil, b.orInterrupted(err)
	}
	c, err := b.connectScratch(waitCtx, sh, ep, r.identity, b.Class, b.Settings)
	if err != nil {
		return nil, b.ConnectError(ep, err)
	}
	b.track(c, true)
	c.Dirty = c.Dirty || DirtiesConn(r.plan)
	span := b.Visits.Begin("query", sh)

	level := "READ COMMITTED"
	if uncommitted {
		level = "READ UNCOMMITTED"
	}
	// DDL that is waiting for the session's transaction would keep this query waiting in turn.
	c.Prepend("SET @_pelorus_wait = @@lock_wait_timeout, lock_wait_timeout = 1")
	c.Prepend("SET TRANSACTION ISOLATION LEVEL " + level)
	// The session's settings may turn autocommit off, so the transaction is explicit in any case.
	c.Prepend(beginText)
	release := func(err error) error {
		b.track(c, false)
		if err != nil && (isConnBroken(err) || route.IsUnreachable(err)) {
			c.Discard()
			// With this code, a statement outside a transaction is buffered and retried.
			return b.orInterrupted(errcode.Wrap(errcode.ServerUnreachable, err, ep.Addr))
		}
		const restore = "SET lock_wait_timeout = @_pelorus_wait, @_pelorus_wait = NULL"
		c.Prepend("ROLLBACK AND NO CHAIN NO RELEASE")
		if _, failure := c.Exec(b.ctx, restore); failure != nil {
			c.Discard()
		} else {
			c.Release()
		}
		return err
	}
	rows, err := r.receive(ctx, c, q, r.send(ctx, c, sh, q, nil))
	if err != nil {
		span.End(true)
		return nil, release(err)
	}
	return &shardRows{response: rows, b: b, conn: c, done: release, span: span}, nil
}

// ReadsWithoutLocks implements dml.Session.
func (r *Statement) ReadsWithoutLocks(database string) bool {
	return !takesGapLocks(r.b.levelIn(database))
}

// MayReadUncommitted implements dml.Session.
func (r *Statement) MayReadUncommitted(database string) bool {
	return r.b.Tx.mayHaveOtherLevel || r.b.levelIn(database) == levelUncommitted
}

// duplicateRow is the argument of NoteDuplicate.
type duplicateRow struct {
	shard exec.ShardRef
	lock  []byte
}

// NoteDuplicate implements dml.Session.
func (r *Statement) NoteDuplicate(shard exec.ShardRef, lock []byte) {
	r.duplicate = &duplicateRow{shard, lock}
}

// errDuplicateGone means that the row which an attempt has reported as a duplicate was deleted.
var errDuplicateGone = errors.New("the duplicate row no longer exists")

// lockDuplicate returns the error for an attempt that has been undone after err. A server keeps a
// shared lock on the row that has caused error 1062, so that a "get or create" can go on to read
// it. If that row is on another shard, lockDuplicate takes this lock. It cannot be taken earlier,
// because undoing the attempt rolls back the shards that it has added to the transaction.
func (r *Statement) lockDuplicate(ctx context.Context, err error) error {
	row := r.duplicate
	r.duplicate = nil
	isWholeStatement := r.depth == 0 && r.b.Tx.implicit == 0
	transactionGoesOn := isWholeStatement && r.InTransaction() && r.b.abortErr == nil
	if row == nil || !transactionGoesOn || !errno.Is(err, errno.DuplicateEntry) {
		return err
	}
	found := false
	query := exec.Query{SQL: row.lock, Lock: true, Internal: true}
	lockErr := exec.ForEachRow(ctx, r, row.shard, query, func([][]byte) error {
		found = true
		return nil
	})
	switch {
	// A user who may not read the row has no use for the lock.
	case found, errno.Is(lockErr, errno.TableAccessDenied, errno.ColumnAccessDenied):
		return err
	case lockErr != nil:
		return lockErr
	// The row is also gone if the attempt itself has written it, because it has one value twice.
	// Every further attempt would then end here.
	case r.missedDuplicate:
		return err
	}
	r.missedDuplicate = true
	return errDuplicateGone
}
