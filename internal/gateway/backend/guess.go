package backend

import (
	"context"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// This file tries a statement by a unique global key on the shard that last had the value,
// without waiting for the index. See "Remembered locations" in docs/design/global-indexes.md.

// runGuessed is runAtomic, unless the guessed shard has the row. That result is from one statement
// on one server, so it needs no check for partial transactions.
func (r *Statement) runGuessed(ctx context.Context, p *plan.Plan, in exec.Input, sink exec.Sink) (wire.OK, error) {
	if !r.mayGuess(p) {
		return r.runAtomic(ctx, p, in, sink)
	}
	guess, err := exec.NewExecutor(&p.Env, in, r).Guess(ctx, p.Shortcut)
	if err != nil {
		return wire.OK{}, err
	}
	if guess != nil && guess.Hint != nil {
		if ok, done, err := r.tryGuess(ctx, p, guess, sink); done {
			return ok, err
		}
	}
	in.Guess = guess
	return r.runAtomic(ctx, p, in, sink)
}

// mayGuess reports whether a row proves a guess for p, and a run without one can be repeated.
func (r *Statement) mayGuess(p *plan.Plan) bool {
	shortcut, t := p.Shortcut, &r.b.Tx
	if shortcut == nil || shortcut.Otherwise != nil || !shortcut.Search.IsProvenByRow() {
		return false
	}
	single := shortcut.Plan
	outlastsFailure := single.Effects.Changes() || single.SameServer || single.Nontransactional.Table != ""
	// A dirty read can also see a duplicate whose uniqueness check is about to fail.
	if outlastsFailure || r.b.levelOf(p) == levelUncommitted {
		return false
	}
	if !t.Active() {
		return true
	}
	isStep := t.implicit > 0 || r.depth > 0 || t.guarded
	return t.clientControlled() && !isStep
}

// mayGuessInTxn reports whether the transaction can try the shortcut of p on sh.
func (b *Backend) mayGuessInTxn(p *plan.Plan, sh *discovery.Shard) bool {
	t, single := &b.Tx, p.Shortcut.Plan
	wroteElsewhere := slices.ContainsFunc(t.shardSessions, func(other *ShardSession) bool {
		return other.wrote && !other.shard.Is(sh)
	})
	if single.Writes() {
		// Otherwise a write without a row would enter the redo log, and its shard the commit.
		showsNoChange := single.UnchangedIf == props.NoRowAffected || single.UnchangedIf == props.NoRowMatched
		mayBeRefused := b.isUnsafeWrite(single) || t.Mode == txn.Single && wroteElsewhere
		if !showsNoChange || mayBeRefused {
			return false
		}
	}
	joined := t.find(sh)
	if joined == nil || !joined.mayBeInTxn() { // a rollback there undoes the attempt
		return true
	}
	// Even a read of such tables can make the shard unsafe for replay.
	if len(joined.volatile) > 0 || len(joined.audits) > 0 {
		return false
	}
	if b.levelOf(p) != levelRepeatable || !b.mayTakeSnapshot(single) {
		return true
	}
	// A wrong guess must not fix a snapshot, which runAtomic could then no longer check. And an old
	// snapshot can have a row that has moved since, to a shard on which the transaction changed it.
	readsLatestRow := single.Writes() || single.Locks
	return joined.mayHaveSnapshot && (readsLatestRow || !wroteElsewhere)
}

// tryGuess runs the shortcut of p on the guessed shard. If done is false, the client has got
// nothing, and the statement must still run.
func (r *Statement) tryGuess(
	ctx context.Context, p *plan.Plan, guess *exec.Guess, sink exec.Sink,
) (ok wire.OK, done bool, err error) {
	b, t := r.b, &r.b.Tx
	sh, err := r.shard(guess.Hint.Shard)
	if err != nil {
		return wire.OK{}, true, err
	}
	if t.Active() && !b.mayGuessInTxn(p, sh) {
		return wire.OK{}, false, nil
	}
	r.plan = p.Shortcut.Plan
	ok, found, err := guess.Run(ctx, sink)
	if found {
		return ok, true, err
	}
	if err := guess.Hint.Withdraw(ctx, err); err != nil {
		return wire.OK{}, true, err
	}
	r.plan = p
	r.HasFound = false
	return wire.OK{}, false, nil
}

// BeginGuess implements exec.Indexer.
func (r *Statement) BeginGuess(ref exec.ShardRef) exec.UndoGuess {
	b, t := r.b, &r.b.Tx
	sh, err := r.shard(ref)
	// A wrong shard could not leave a consistent snapshot, nor give up a reserved connection.
	keepsShards := t.snapshot != nil || t.reserved
	if err != nil || keepsShards || !b.Route.Healthy(sh) {
		return nil
	}
	// An earlier step of the statement may still be using a connection that has no transaction.
	isStep := t.implicit > 0 || r.depth > 0
	before := t.find(sh)
	hadJoined := before != nil && (before.mayBeInTxn() || isStep)
	firstWriter, lastWriter := t.firstWriter, t.lastWriter
	stateShards := maps.Clone(r.stateShards)
	dropWarnings := r.MarkWarnings()

	return func(failure error, isRefuted func() bool) error {
		if failure != nil {
			mayBeApplied := errcode.Has(failure, errcode.OutcomeUnknownClose)
			lostEarlierWork := hadJoined && b.abortErr != nil
			isFinal := mayBeApplied || lostEarlierWork || b.Interrupted() != nil
			// A lock wait timeout on the row's own shard must not be waited for twice.
			if isFinal || !isRefuted() {
				return failure
			}
			b.abortErr = nil // it concerns only the shard that now leaves the transaction
		}
		dropWarnings()
		r.stateShards = stateShards
		if !hadJoined {
			b.leave(sh)
			t.firstWriter, t.lastWriter = firstWriter, lastWriter
		}
		// A killed query can end without rows and without an error.
		return b.Interrupted()
	}
}

// leave takes a shard without writes out of the transaction, which ends its snapshot and locks.
func (b *Backend) leave(sh *discovery.Shard) {
	isLeaving := func(p *ShardSession) bool { return p.shard.Is(sh) }
	b.rollbackMatching(isLeaving)
	p := b.Tx.find(sh)
	if p == nil { // there is no transaction, or the connection was lost
		return
	}
	p.Conn.ResetClock()
	// Once the connection is in its pool, its lock waits are another session's.
	b.withdrawConns()
	b.Tx.shardSessions = slices.DeleteFunc(b.Tx.shardSessions, isLeaving)
	b.releaseUnlessPinned(p.Conn)
	b.publishConns()
}
