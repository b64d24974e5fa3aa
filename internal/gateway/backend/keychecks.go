package backend

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// The check of a remote foreign key relies on row locks, which a KILL or a failover can end. This
// file keeps that from leaving an orphan. See "Lost locks" in docs/design/foreign-keys.md.

// isWritable is true unless the server is read-only. The values are 0 and OFF, as bytes, so that no
// character set of the session changes them.
const isWritable = "CAST(@@GLOBAL.read_only AS BINARY) IN (x'30', x'4f4646')"

// primaryProof returns a row unless the server is read-only.
const primaryProof = "SELECT 1 FROM DUAL WHERE " + isWritable + " LIMIT 1"

// proofTimeout keeps a server that has stopped responding from holding the locks of other shards.
const proofTimeout = 10 * time.Second

// proveKeyChecks rolls back the transaction unless each server on which it has checked a foreign
// key still has the transaction, and is still writable. A writer's own commit proves that, unless
// the writers commit in turn.
//
// checkRowLocks is not enough. It sends nothing, so it misses a lost connection whose end has not
// arrived, and a failover of which the gateway has not heard. A loss after this proof is harmless:
// all rows are written by now, and a delete of a parent waits for their locks or their replay.
func (b *Backend) proveKeyChecks(inTurn bool) error {
	hasChecked := func(p *ShardSession) bool { return p.checkedKeys }
	if !slices.ContainsFunc(b.Tx.shardSessions, hasChecked) || b.earlyProofHolds() {
		return nil
	}
	err := b.askForProof(inTurn, recordWait)
	if err != nil {
		b.Rollback()
	}
	return err
}

// ProveKeyChecks implements dml.Session.
func (r *Statement) ProveKeyChecks() (wait func()) {
	outcome := make(chan error, 1)
	// Only the commit waits for the records of other transactions.
	go func() { outcome <- r.b.askForProof(false, 0) }()
	return func() { r.b.Tx.keysProven = <-outcome == nil }
}

// earlyProofHolds reports whether the commit can rely on Statement.ProveKeyChecks.
//
// With one writer, the child's row stays locked until it is committed or gone. A participant of an
// atomic commit can lose that lock and still commit, so it needs its parents' locks to the end.
func (b *Backend) earlyProofHolds() bool {
	if !b.Tx.keysProven || b.Tx.removedParents {
		return false
	}
	writers := 0
	for _, p := range b.Tx.shardSessions {
		if p.checkedKeys && b.shardReplaced(p.shard) {
			return false
		}
		if p.wrote {
			writers++
		}
	}
	return writers == 1
}

// askForProof runs the queries of proveKeyChecks, and changes no state of the transaction. timeout
// is as for awaitRecords.
func (b *Backend) askForProof(inTurn bool, timeout time.Duration) error {
	needsProof := func(p *ShardSession) bool {
		provenByCommit := p.wrote && !inTurn
		return p.checkedKeys && p.mayBeInTxn() && !provenByCommit
	}
	return b.proveOn(needsProof, func(ctx context.Context) error { return b.awaitRemovedParents(ctx, timeout) })
}

// proveParentLocks repeats the proof on the shards where an atomic commit has only locked parents.
// It must follow the save. A participant can lose the lock on its new child and still commit, so
// only its redo record makes a later deletion of the parent wait.
func (b *Backend) proveParentLocks() error {
	needsProof := func(p *ShardSession) bool { return p.lockedParents && p.mayBeInTxn() && !p.wrote }
	if !slices.ContainsFunc(b.Tx.shardSessions, needsProof) {
		return nil
	}
	return b.proveOn(needsProof, func(context.Context) error { return nil })
}

// proveOn runs primaryProof on some shard sessions. It calls meanwhile during that round trip.
func (b *Backend) proveOn(needsProof func(*ShardSession) bool, meanwhile func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(b.ctx, proofTimeout)
	defer cancel()
	// All shards get the query before any response is read, so they share one round trip.
	var requests []request
	for _, p := range b.Tx.shardSessions {
		if needsProof(p) {
			requests = append(requests, request{p, p.Conn.Send(ctx, []byte(primaryProof))})
		}
	}
	failure := meanwhile(ctx)
	for _, sent := range requests {
		err := readProof(sent.Pending)
		if err == nil && b.shardReplaced(sent.to.shard) {
			err = errors.New("its rows have moved to other shards")
		}
		if err != nil && failure == nil {
			failure = errcode.Wrap(errcode.TxnRolledBack, err, "its row locks on "+sent.to.Addr()+" were lost")
		}
	}
	return failure
}

// readProof reads the response to primaryProof.
func readProof(response client.Pending) error {
	rows, err := response.Rows()
	if err != nil {
		return err
	}
	writable := rows.Next()
	if err := cmp.Or(rows.Close(), rows.Err()); err != nil {
		return err
	}
	switch {
	case !writable: // a primary is fenced before its successor accepts a write
		return errors.New("the server is read-only")
	case rows.OK().Status&wire.StatusInTrans == 0:
		return errors.New("the server has ended the transaction")
	}
	return nil
}

// recordWait limits the wait for the commits of other transactions. An agent begins to replay a
// record within a second.
const recordWait = 5 * time.Second

// errRecordRemains means that another transaction's commit has not ended within recordWait.
var errRecordRemains = errors.New(
	"the commit of another transaction is unfinished; see pelorus queries transaction list")

// awaitRecords waits until search no longer finds any of the redo records that it finds at first.
// Later ones do not count, because a busy server always has some. timeout limits the wait.
func awaitRecords(ctx context.Context, server *pool.Pool, search redo.Search, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	pending, err := listRecords(ctx, server, search.Superset)
	for attempt := 1; err == nil && len(pending) > 0; attempt++ {
		if time.Now().After(deadline) {
			return errRecordRemains
		}
		delay := retry.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}.Delay(attempt)
		if err := retry.Sleep(ctx, delay); err != nil {
			return err
		}
		var current []string
		current, err = listRecords(ctx, server, search.Exact)
		pending = slices.DeleteFunc(pending, func(id string) bool { return !slices.Contains(current, id) })
	}
	return err
}

func listRecords(ctx context.Context, server *pool.Pool, query string) (ids []string, _ error) {
	// The caller holds a session's connection, so waiting for another one could deadlock.
	c, err := server.Acquire(ctx, pool.Request{Use: pool.Overflow})
	if err != nil {
		return nil, err
	}
	defer c.Release()
	_, rows, err := c.QueryAll(ctx, query)
	for _, row := range rows {
		ids = append(ids, row[0].String())
	}
	return ids, err
}

// awaitRemovedParents fails if a parent that the transaction has locked may be one that a committed
// transaction has deleted before it lost its locks. The replay of that deletion waits for the
// shared lock, so its record is still there. It also waits for a pause of commits; see
// redo.TakePause.
func (b *Backend) awaitRemovedParents(ctx context.Context, timeout time.Duration) error {
	var group errgroup.Group
	for _, p := range b.Tx.shardSessions {
		pause := redo.SelectPause(p.name(), p.server.RecordKey())
		search := redo.Search{Superset: pause, Exact: pause}
		switch {
		case p.lockedParents:
			search = redo.SearchUnheld(redo.RemovesParents, b.Tx.writtenRows()).Append(" UNION ALL " + pause)
		// A pause blocks the decision of an atomic commit anyway.
		case !p.wrote || !b.Tx.removedParents || b.Tx.needsDecision():
			continue
		}
		group.Go(func() error {
			if err := awaitRecords(ctx, p.server, search, timeout); err != nil {
				return errcode.Wrap(errcode.TxnRolledBack, err, "its parent rows on "+p.name()+" cannot be confirmed")
			}
			return nil
		})
	}
	return group.Wait()
}

// awaitAddedChildren waits until p's server has every child whose transaction has released the
// lock on its parent. A child that has lost its own lock is invisible until its replay.
func (r *Statement) awaitAddedChildren(ctx context.Context, p *ShardSession) error {
	// A hold step is not enough here: it could be killed while the search waits for its row.
	err := awaitRecords(ctx, p.server, redo.SearchMarked(redo.AddsChildren, r.b.rowsReadBy(r.plan, nil)), recordWait)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errRecordRemains):
		return markRowWait(wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded on %s: %v", p.name(), err))
	case ctx.Err() != nil:
		return r.b.orInterrupted(err)
	}
	return r.handleTxnError(p, err, false)
}

// NoteRemovedParent implements dml.Session.
func (r *Statement) NoteRemovedParent() { r.b.Tx.removedParents = true }

// marks returns the marks for the transaction's redo records.
func (t *Txn) marks() (marks []redo.Mark) {
	if slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool { return p.lockedParents }) {
		marks = append(marks, redo.AddsChildren)
	}
	if t.removedParents {
		marks = append(marks, redo.RemovesParents)
	}
	hasVacated := slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool { return p.vacated })
	if len(t.arrivals) > 0 || hasVacated {
		marks = append(marks, redo.MovesRows)
	}
	return marks
}
