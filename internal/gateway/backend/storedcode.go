package backend

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// A procedure or compound statement can begin and end transactions on its server. This file makes
// the other shards follow. See "Transactions in stored code" in docs/design/imitated-statements.md.

// codeSavepoint is set before stored code runs. It is gone afterwards if the transaction has ended,
// which the status flags do not show once another has begun.
const codeSavepoint = "pelorus_code"

// admitCode refuses stored code on sh if it may end the transaction, and the other shards could not
// follow. Its commit would not be atomic with theirs.
func (t *Txn) admitCode(sh *discovery.Shard, pl *plan.Plan) error {
	if !MayOpenTxn(pl) || sh == nil {
		return nil
	}
	p := t.find(sh)
	const what, hint = "stored code that may commit or roll back, in a transaction that ",
		"send COMMIT or ROLLBACK from the client first"
	// A procedure can be redefined after the planner has read it.
	mayCommit := !pl.KeepsTxn || pl.CallsProcedure
	if mayCommit && t.hasWrittenBesides(p) {
		return errcode.New(errcode.Unsupported, what+"has written to another shard,", hint)
	}
	// A rollback to one of them would look like the end of the transaction.
	if !pl.KeepsTxn && len(t.savepoints) > 0 && t.isOpenBesides(p) {
		return errcode.New(errcode.Unsupported, what+"has savepoints on another shard,", hint)
	}
	return nil
}

// HasWrittenBesides reports whether the transaction has written to another shard than sh. For nil,
// any shard counts.
func (t *Txn) HasWrittenBesides(sh *discovery.Shard) bool {
	if sh == nil {
		return t.hasWrittenBesides(nil)
	}
	return t.hasWrittenBesides(t.find(sh))
}

// hasWrittenBesides reports whether a shard session other than p, which may be nil, has written.
func (t *Txn) hasWrittenBesides(p *ShardSession) bool {
	return slices.ContainsFunc(t.shardSessions, func(other *ShardSession) bool { return other != p && other.wrote })
}

// isOpenBesides reports whether the transaction includes a shard session other than p, which may be
// nil.
func (t *Txn) isOpenBesides(p *ShardSession) bool {
	return slices.ContainsFunc(t.shardSessions, func(other *ShardSession) bool {
		return other != p && other.mayBeInTxn()
	})
}

// BeforeCode must precede a statement for which MayOpenTxn is true, if it runs on a shard session.
// Even code without ROLLBACK can lose its transaction, in a deadlock that its handler hides.
func (b *Backend) BeforeCode(ctx context.Context, p *ShardSession) error {
	p.hasCodeSavepoint = false
	if !b.Tx.clientControlled() || !b.Tx.isOpenBesides(p) {
		return nil
	}
	if err := b.BeginOn(ctx, p); err != nil {
		return err
	}
	b.beforeSavepoint(p)
	if _, err := p.Conn.Exec(ctx, "SAVEPOINT "+codeSavepoint); err != nil {
		return err
	}
	var err error
	p.beforeCode, err = readCounters(ctx, p.Conn)
	p.hasCodeSavepoint = err == nil
	return err
}

// DefersResponse reports whether AfterStatement may replace the end of the response to the running
// statement. The client must not get that end earlier.
func (p *ShardSession) DefersResponse() bool { return p.hasCodeSavepoint }

// afterCode makes the session's transaction agree with that on p, where stored code has run. inTxn
// is true if the server has an open transaction. An error replaces the code's own outcome.
func (b *Backend) afterCode(p *ShardSession, inTxn bool) error {
	p.Conn.ResetClock()
	if hasEnded, err := b.followCode(p, inTxn); hasEnded {
		return err
	}
	if !inTxn {
		b.endShardTxn(p)
		return nil
	}
	p.begun, p.maybeBegun = true, false
	b.Tx.noteBegunByCode()
	return nil
}

// followCode releases codeSavepoint, if p has it. If it is gone, followCode does to the other
// shards what the code has done on p. hasEnded is true if no shard has a transaction afterwards,
// which is always the case with an error.
func (b *Backend) followCode(p *ShardSession, inTxn bool) (hasEnded bool, _ error) {
	if !p.hasCodeSavepoint {
		return false, nil
	}
	p.hasCodeSavepoint = false
	_, err := p.Conn.Exec(b.ctx, "RELEASE SAVEPOINT "+codeSavepoint)
	if err == nil {
		return false, nil
	}
	var after sessionCounters
	if errno.Is(err, errno.NoSuchRoutine) { // also the number for a savepoint
		after, err = readCounters(b.ctx, p.Conn)
	}
	if err != nil {
		b.loseTxnState(p)
		return true, errcode.Wrap(errcode.OutcomeUnknownClose, err)
	}

	// For shards that have only read, a rollback has the same effect as a commit.
	othersOnlyRead := !b.Tx.hasWrittenBesides(p)
	outcome := outcomeBetween(p.beforeCode, after, inTxn)
	hasEndedOnP := outcome != codeUnknown && (outcome != codeUncommitted || !inTxn)
	if outcome == codeRolledBack || othersOnlyRead && hasEndedOnP {
		b.rollbackMatching(func(other *ShardSession) bool { return other != p && other.mayBeInTxn() })
		b.Tx.forgetCharacteristics()
		return false, nil
	}
	b.Rollback()
	if outcome == codeUncommitted {
		return true, errcode.New(errcode.TxnRolledBack,
			"stored code has rolled back, or used an earlier savepoint, only on shard "+p.name())
	}
	return true, errcode.New(errcode.OutcomeUnknown,
		"stored code may have committed on shard "+p.name()+", and the other shards have rolled back")
}

// afterFailedCode is afterCode for code that has failed. An ERR packet has no status flags.
func (b *Backend) afterFailedCode(p *ShardSession) error {
	inTxn, err := b.askInTxn(p.Conn)
	if err != nil {
		b.loseTxnState(p)
		return nil
	}
	if inTxn { // it keeps the writes that preceded the failure
		p.wrote = true
		p.markReplayUnsafe("a procedure")
	}
	return b.afterCode(p, inTxn)
}

// ReleaseFailed releases the connection to sh of an autocommit statement that has failed. If stored
// code has left a transaction open, the session adopts the connection instead. pl may be nil.
func (b *Backend) ReleaseFailed(sh *discovery.Shard, c *pool.Conn, pl *plan.Plan) {
	if !MayOpenTxn(pl) || c.Broken() {
		c.Release()
		return
	}
	switch inTxn, err := b.askInTxn(c); {
	case err != nil:
		c.Discard()
		// The client's COMMIT would succeed without the writes of a transaction that was open.
		if !pl.KeepsTxn {
			b.stateLost.Store(true)
		}
	case inTxn:
		b.Adopt(sh, c)
	default:
		c.Release()
	}
}

// askInTxn asks a server whether c has an open transaction.
func (b *Backend) askInTxn(c *pool.Conn) (bool, error) {
	err := c.Ping(b.ctx)
	return c.Status()&wire.StatusInTrans != 0, err
}

// loseTxnState rolls back after p has failed to tell what became of the transaction. The client may
// have its response already, so the session ends at its next command.
func (b *Backend) loseTxnState(p *ShardSession) {
	b.Drop(p)
	b.Rollback()
	b.stateLost.Store(true)
}

// Adopt adds c to the session's transaction after a stored procedure has begun a transaction on it.
func (b *Backend) Adopt(sh *discovery.Shard, c *pool.Conn) {
	b.Tx.shardSessions = append(b.Tx.shardSessions, b.adoptedShardSession(sh, c))
	b.Tx.noteBegunByCode()
}

// noteBegunByCode records that stored code has left a transaction open on its server. The
// transaction is the session's, so the other shards must join it instead of committing each
// statement.
func (t *Txn) noteBegunByCode() {
	if t.Autocommit && !t.needsBegin() {
		t.explicit = true
	}
}
