package backend

import (
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Only the coordinator of a transaction is never replayed, so only one shard may be unsafe for
// replay. A statement that would make a second one unsafe is in conflict with the transaction.
// Three steps keep such a conflict from reaching the COMMIT:
//
//  1. A write is planned again, so that the shards get keys and constants; see PrefersReplayable.
//  2. A write that may still conflict runs behind a savepoint, and is undone if it does; see
//     GuardReplay. Often it does not, for example because it matches no row.
//  3. Any other statement is refused before it runs; see AdmitReplay.
//
// In this file, a nil shard stands for a statement that may run on several.

// checksReplay reports whether the client's transaction may need a replay, and can go on after a
// refused statement.
func (t *Txn) checksReplay() bool {
	// Under LOCK TABLES, the shards commit one by one.
	return t.Mode == txn.Atomic && t.clientControlled() && !t.locked
}

// unsafeBesides returns a shard session other than that of sh which is unsafe for replay, or nil.
func (t *Txn) unsafeBesides(sh *discovery.Shard) *ShardSession {
	for _, p := range t.shardSessions {
		if p.unsafeReason != "" && (sh == nil || !p.shard.Is(sh)) {
			return p
		}
	}
	return nil
}

// IsUnsafeBesides reports whether a statement that is unsafe for replay would be refused on sh.
func (t *Txn) IsUnsafeBesides(sh *discovery.Shard) bool {
	return t.checksReplay() && t.unsafeBesides(sh) != nil
}

// isUnsafeWrite reports whether the text of a write can make its shard unsafe for replay.
func (b *Backend) isUnsafeWrite(pl *plan.Plan) bool {
	return !pl.Nontransactional.Only && b.unsafeAtLevel(&pl.Replay, pl) != ""
}

// mayWriteSeveral reports whether more than one shard may get the client's own expressions.
func mayWriteSeveral(pl *plan.Plan) bool {
	insert, isInsert := pl.Root.(*plan.Insert)
	isOneRow := isInsert && len(insert.Rows) == 1 && insert.Copies == nil
	return pl.Fast == nil && !isOneRow
}

// insertsOnOneShard reports whether pl writes only to the shard of an unsharded table, wherever its
// rows come from. A replayable plan would send duplicates one by one, and each would use up an
// AUTO_INCREMENT value of that shard.
func insertsOnOneShard(pl *plan.Plan) bool {
	insert, isInsert := pl.Root.(*plan.Insert)
	if !isInsert || insert.Table.Placement() != vschema.Unsharded {
		return false
	}
	hasRemoteKeys := len(insert.Table.ForeignKeys) > 0 || len(insert.Table.Children) > 0
	return insert.Copies == nil && !hasRemoteKeys && pl.Uses&props.CallsStored == 0
}

// MayConflict reports whether pl is a write for which the caller must find the shard, and call
// PrefersReplayable and NeedsGuard. It is false for most statements.
func (b *Backend) MayConflict(pl *plan.Plan) bool {
	t := &b.Tx
	if pl.Class != plan.Write || t.Mode != txn.Atomic || t.locked {
		return false
	}
	isWholeTxn := !t.clientControlled() && t.implicit == 0
	if isWholeTxn && !mayWriteSeveral(pl) {
		return false
	}
	if b.isUnsafeWrite(pl) || showsVolatile(pl) {
		return true
	}
	// These two can conflict between the shards of one statement.
	if pl.Fast == nil && (pl.Volatility.NeedsStaging || dependsOnResponses(pl)) {
		return true
	}
	return slices.ContainsFunc(t.shardSessions, (*ShardSession).mayCoordinate)
}

// mayCoordinate reports whether p is unsafe for replay, or has what can make it so.
func (p *ShardSession) mayCoordinate() bool {
	return p.unsafeReason != "" || len(p.volatile) > 0 || p.tempTables
}

// dependsOnResponses reports whether only the responses to a write show if it is unsafe for replay.
func dependsOnResponses(pl *plan.Plan) bool {
	// One query of the plan can promise images of audit rows, and the next can break that promise.
	capture := pl.Volatility.Capture
	promisesImages := pl.Fast == nil && capture != nil && capture.NeedsAudits
	// Only the executor reads the number of matched rows.
	lacksMatches := pl.Fast != nil && pl.Replay.NeedsMatches
	insert, isInsert := pl.Root.(*plan.Insert)
	mayHideOutcome := isInsert && (insert.Ignore || !insert.Returning.Empty())
	mayLackCounts := lacksMatches || mayHideOutcome && pl.Env.Replayable
	return promisesImages || mayLackCounts || pl.Volatility.TakesInsertID
}

// showsVolatile reports whether a write may show the client values that it has just generated.
func showsVolatile(pl *plan.Plan) bool {
	return len(pl.Volatility.Causes) > 0 && (pl.Volatility.Returned || exposesValues(pl))
}

// PrefersReplayable reports whether a write on sh should be planned with plan.Env.Replayable. That
// costs round trips, which a transaction does not pay while sh can be its coordinator.
func (b *Backend) PrefersReplayable(sh *discovery.Shard, pl *plan.Plan) bool {
	t := &b.Tx
	// The client could not read volatile defaults on two shards.
	isUnsafe := b.isUnsafeWrite(pl) || pl.Volatility.NeedsStaging && b.seesUncommitted(pl)
	mayConflictWithItself := sh == nil && mayWriteSeveral(pl) && !insertsOnOneShard(pl)
	if isUnsafe && mayConflictWithItself {
		return true
	}
	hasRival := false
	for _, p := range t.shardSessions {
		if sh == nil || p.shard.Is(sh) {
			isUnsafe = isUnsafe || p.mayUseTemporary(pl)
		}
		if sh == nil || !p.shard.Is(sh) {
			hasRival = hasRival || p.mayCoordinate()
		}
	}
	return isUnsafe && hasRival
}

// NeedsGuard reports whether a write on sh must run under GuardReplay.
func (b *Backend) NeedsGuard(sh *discovery.Shard, pl *plan.Plan) bool {
	if !b.Tx.checksReplay() { // a refused commit undoes only this statement
		return false
	}
	hasRival := b.Tx.unsafeBesides(sh) != nil
	if b.isUnsafeWrite(pl) || showsVolatile(pl) {
		// Even for one row, AdmitReplay would refuse the checks of its keys on other shards.
		return hasRival || sh == nil && pl.Fast == nil
	}
	// The statement is harmless by itself, but not in the state that earlier ones have left.
	endangered := 0
	for _, p := range b.Tx.shardSessions {
		isTarget := sh == nil || p.shard.Is(sh)
		if !isTarget || p.unsafeReason != "" {
			continue
		}
		if p.showsAudits || b.unsafeReasonOf(p, pl) != "" {
			endangered++
		}
	}
	if hasRival {
		return endangered > 0 || dependsOnResponses(pl)
	}
	return endangered > 1 || sh == nil && dependsOnResponses(pl)
}

// GuardReplay sets a savepoint for a write. The returned function must be called with the write's
// error, and returns the one for the client. It undoes a write that has made a second shard unsafe.
func (r *Statement) GuardReplay(ctx context.Context) (func(error) error, error) {
	b := r.b
	const name = "pelorus_replay"
	undo, err := r.setSavepoint(ctx, name)
	if err != nil {
		return nil, err
	}
	b.Tx.guarded = true
	return func(err error) error {
		b.Tx.guarded = false
		conflict := coordinatorFirst(slices.Clone(b.Tx.shardSessions))
		if conflict == nil {
			b.Tx.cancelSavepoint(name)
			return err
		}
		// A failed write can have marked shards too, by reading.
		if err != nil {
			return undo(err)
		}
		return undo(conflict)
	}, nil
}

// AdmitReplay must precede each query of pl in the transaction on p. It fails if the statement
// would make a second shard unsafe for replay, or if the redo logs have no room for it. That leaves
// the transaction as it is. pl may be nil. several is true if the statement may write to other
// shards too.
func (b *Backend) AdmitReplay(ctx context.Context, p *ShardSession, pl *plan.Plan, several bool) error {
	if pl == nil {
		return nil
	}
	if err := b.checkSnapshotHas(p, pl); err != nil {
		return err
	}
	// The lock makes the concurrent queries of one statement see each other's marks.
	b.txMu.Lock()
	checks := b.Tx.checksReplay()
	var err error
	if b.Tx.redoIsFull && pl.Writes() {
		err = b.spillRedo()
	}
	if checks && err == nil {
		err = b.claimCoordinator(p, pl)
	}
	mayNeedImages := checks || pl.Replay.StoresSession
	hasAudits := mayNeedImages && err == nil && len(pl.Volatility.Audits) > 0
	mayBeReplayed := hasAudits && (several || b.mayBeReplayed(p, pl))
	b.txMu.Unlock()
	if hasAudits {
		b.trackAudits(ctx, p, pl, mayBeReplayed)
	}
	return err
}

// claimCoordinator returns an error if pl makes p unsafe for replay, and another shard is so.
func (b *Backend) claimCoordinator(p *ShardSession, pl *plan.Plan) error {
	// The savepoint of a guard cannot undo a write to a nontransactional table.
	canUndo := b.Tx.guarded && pl.Nontransactional.Table == ""
	if canUndo || p.unsafeReason != "" {
		return nil
	}
	reason := b.unsafeReasonOf(p, pl)
	if reason == "" {
		return nil
	}
	if rival := b.Tx.unsafeBesides(p.shard); rival != nil {
		return errcode.New(errcode.NotReplayable, rival.name(), rival.unsafeReason, p.name(), reason)
	}
	// RecordWrite decides for the other classes, when it knows whether rows have changed.
	if pl.Class == plan.Read {
		p.markReplayUnsafe(reason)
	}
	return nil
}

// callsWriter reports whether a query changes rows on its one shard, which no redo log records.
func callsWriter(pl *plan.Plan) bool { return pl.CallsWriter && pl.Fast != nil }

// unsafeReasonOf returns why a statement that has not run yet will make p unsafe for replay, or "".
func (b *Backend) unsafeReasonOf(p *ShardSession, pl *plan.Plan) string {
	if tables, shows := b.volatileReads(p, pl); shows || pl.Volatility.Returned || assignsVariables(pl) {
		if reason := p.unsafeRead(tables, pl); reason != "" && !p.canSaveImages(pl) {
			return reason
		}
	}
	switch {
	case callsWriter(pl):
		return "a stored function that writes"
	case !pl.Writes(), changesOnlyTemporary(pl), pl.Nontransactional.Only:
		return ""
	case pl.Nontransactional.Table != "":
		return nontransactionalReason(pl)
	case pl.Class == plan.DDL && pl.Uses&props.UsesTempTable == 0: // it commits first
		return ""
	case pl.Class != plan.Write && !pl.RepeatableCall:
		return cmp.Or(pl.Replay.Reason, pl.Class.String()+" statement")
	case p.mayUseTemporary(pl):
		return "temporary tables"
	}
	return b.unsafeAtLevel(&pl.Replay, pl)
}

func nontransactionalReason(pl *plan.Plan) string {
	return "the nontransactional table " + pl.Nontransactional.Table
}

// mayUseTemporary reports whether a replay of pl may need a table that ends with the connection.
func (p *ShardSession) mayUseTemporary(pl *plan.Plan) bool {
	return p.tempTables && !pl.AvoidsTemporary
}

// changesOnlyTemporary reports whether a crash of the server would leave nothing of pl to repeat.
func changesOnlyTemporary(pl *plan.Plan) bool {
	// A stored function could write any table.
	return (pl.Temporary || pl.WritesTemporary) && pl.Uses&props.CallsStored == 0
}
