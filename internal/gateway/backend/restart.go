package backend

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const (
	// maxRestarts limits how often a statement starts again after a deadlock.
	maxRestarts = 10
	// maxHeldBytes limits the result that a locking read keeps from its client, so that it can
	// still start again.
	maxHeldBytes = 128 << 10
)

// victimPause is how long the deadlock detector's victim waits before it starts again. A gap lock
// is granted even while an insert waits for that gap, so victims that returned at once could block
// the insert in turns. Max exceeds the time that the detector needs to find the next victim,
// even on overloaded servers that let a round run until its timeout.
var victimPause = retry.Backoff{Min: 50 * time.Millisecond, Max: 4 * time.Second}

// runRestartable is runGuessed. If the statement is all that its transaction has done, a deadlock
// makes it start again, because one server would not have had that deadlock and the client has seen
// nothing. See docs/design/locking.md.
func (r *Statement) runRestartable(ctx context.Context, p *plan.Plan, in exec.Input, sink exec.Sink) (wire.OK, error) {
	b := r.b
	if (p.Locks || p.Writes()) && !b.mayHaveRowLocks() {
		in.Rivals = &b.cfg.rivals
	}
	if !r.canRestart(p) {
		in.FollowsOthers = b.Tx.OnServers()
		return r.runGuessed(ctx, p, in, sink)
	}
	defer b.waiter.SetRestartable(false)
	next := b.Tx.next // the rollback of an autocommit statement consumes it
	earlierEffects := len(b.effects.current)
	commits := b.commits
	pauses := 0
	for attempt := range maxRestarts {
		in.TriesNoWait = attempt == 0
		held := &heldSink{sink: sink, release: func() { b.waiter.SetRestartable(false) }}
		b.waiter.SetRestartable(true)
		ok, err := r.runGuessed(ctx, p, in, held)
		// A killed read may be incomplete even though no server has failed.
		if err == nil && p.Class == plan.Read {
			err = b.deadlockError()
		}
		if err == nil {
			return ok, held.flush()
		}
		wouldWait := errors.Is(err, exec.ErrWouldWait)
		// Whatever has failed after a commit, the statement's writes must not be repeated.
		hasEffects := held.flushed || b.commits != commits
		if hasEffects || !wouldWait && !b.endedByDeadlock(err) {
			return ok, err
		}

		// The client's transaction stays open, with its savepoints, but has no shard any more.
		r.resetClocks()
		b.abortErr = nil
		b.rollbackMatching((*ShardSession).mayBeInTxn)
		b.releaseConns()
		b.Tx.forgetWrites()
		b.Tx.next = next
		isVictim := b.deadlockError() != nil
		if reason := b.resumeAfterDeadlock(); reason != nil {
			return wire.OK{}, reason
		}
		if isVictim {
			pauses++
			if err := retry.Sleep(b.WaitContext(), victimPause.Delay(pauses)); err != nil {
				return wire.OK{}, b.orInterrupted(err)
			}
		}
		r.plan = p
		r.Warnings = nil
		r.stateShards = nil
		r.HasFound = false
		r.InsertID = 0
		b.effects.repeatFrom(earlierEffects)
		// Statements that visit many shards at once could meet in the same way again.
		in.LockInOrder = !wouldWait
	}
	// The last attempt takes its chances with the others, in the order of their ages.
	b.waiter.SetRestartable(false)
	return r.runGuessed(ctx, p, in, sink)
}

// canRestart reports whether p takes row locks, and a rollback would undo p and nothing else.
func (r *Statement) canRestart(p *plan.Plan) bool {
	t := &r.b.Tx
	isLockingRead := p.Class == plan.Read && (p.Locks || r.b.isSerializable())
	takesLocks := p.Class == plan.Write || isLockingRead
	// LOAD DATA and CREATE TABLE ... SELECT run their steps inside a transaction of their own.
	isStep := t.implicit > 0 || r.depth > 0
	// A reserved connection survives the rollback, and so would a KILL that is still on its way.
	hasState := t.reserved || t.OnServers()
	if !takesLocks || isStep || hasState {
		return false
	}
	if p.Effects.Changes() || p.SameServer || MayOpenTxn(p) {
		return false
	}
	if p.Class == plan.Read {
		return !p.CallsWriter
	}
	// The second list also has the tables that triggers write to.
	return !slices.ContainsFunc(p.Tables, r.cannotRollBack) &&
		!slices.ContainsFunc(p.Volatility.Written, r.cannotRollBack)
}

// cannotRollBack reports whether an entry of plan.Plan.Tables keeps its changes after a rollback.
func (r *Statement) cannotRollBack(table string) bool {
	database, name, _ := strings.Cut(table, ".")
	def := r.snap.Catalog.Table(database, name)
	return def != nil && def.View == nil && cmp.Or(def.Engine, "InnoDB") != "InnoDB"
}

// endedByDeadlock reports whether err is the effect of a deadlock, and nothing was committed.
func (b *Backend) endedByDeadlock(err error) bool {
	if errcode.Has(err, errcode.OutcomeUnknown) || errcode.Has(err, errcode.OutcomeUnknownClose) {
		return false
	}
	// A server reports the victim of a cross-shard deadlock as merely interrupted.
	wasKilled := errno.Is(err, errno.Interrupted) || errcode.Has(err, errcode.Deadlock)
	return errno.Is(err, errno.Deadlock) || wasKilled && b.deadlockError() != nil
}

// resumeAfterDeadlock withdraws the detector's kill, after the victim has released its connections.
// It returns the reason if the statement was also killed for another one.
func (b *Backend) resumeAfterDeadlock() error {
	b.waiter.Begin() // to the detector, this is another statement
	if b.deadlockError() != nil {
		b.resetWaitContext()
	}
	// Kill stores its reason before it loads the context. So it has either canceled the new
	// context, or its reason is here.
	if reason := b.killReason.Load(); reason != nil {
		b.wait.Load().cancel(*reason)
	}
	return b.Interrupted()
}

// heldSink keeps the beginning of a result in memory. A locking read sends the rows of one shard
// before it waits for the locks of the next.
type heldSink struct {
	sink    exec.Sink
	release func() // called before sink gets anything
	// verify, unless it is nil, can refuse a flush.
	verify  func() error
	flushed bool
	// memory, unless it is nil, is charged for a result that exceeds maxHeldBytes.
	memory *exec.Memory

	cols  []wire.Column
	rows  []heldRow
	bytes int
}

// heldRow has the argument of either Row or RawRow.
type heldRow struct {
	values [][]byte
	raw    []byte
}

// heldRowBytes estimates what a row or a value needs besides its content.
const heldRowBytes = 48

// hasRoom counts a row of size bytes, and reports whether it may be kept.
func (h *heldSink) hasRoom(size int) bool {
	if h.flushed {
		return false
	}
	h.bytes += size
	return h.bytes <= maxHeldBytes || h.memory != nil && h.memory.Add(0, size) == nil
}

func (h *heldSink) Columns(cols []wire.Column) error {
	if h.flushed {
		return h.sink.Columns(cols)
	}
	h.cols = slices.Clone(cols)
	return nil
}

func (h *heldSink) Row(values [][]byte) error {
	size := 0
	for _, v := range values {
		size += len(v) + heldRowBytes
	}
	if h.hasRoom(size) {
		h.rows = append(h.rows, heldRow{values: exec.CloneRow(values)})
		return nil
	}
	if err := h.flush(); err != nil || h.sink == nil {
		return err
	}
	return h.sink.Row(values)
}

func (h *heldSink) RawRow(raw []byte) error {
	if h.hasRoom(len(raw) + heldRowBytes) {
		h.rows = append(h.rows, heldRow{raw: slices.Clone(raw)})
		return nil
	}
	if err := h.flush(); err != nil || h.sink == nil {
		return err
	}
	return h.sink.RawRow(raw)
}

// flush sends what is in memory. The statement cannot start again afterwards.
func (h *heldSink) flush() (err error) {
	if h.flushed {
		return nil
	}
	if h.verify != nil {
		if err := h.verify(); err != nil {
			return err
		}
	}
	h.flushed = true
	h.release()
	if h.cols == nil || h.sink == nil { // most writes have no result, and some callers want none
		return nil
	}
	err = h.sink.Columns(h.cols)
	for _, row := range h.rows {
		switch {
		case err != nil:
			return err
		case row.raw != nil:
			err = h.sink.RawRow(row.raw)
		default:
			err = h.sink.Row(row.values)
		}
	}
	h.rows = nil
	return err
}
