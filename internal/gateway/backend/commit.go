package backend

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Commit commits the open transaction, if there is one.
func (b *Backend) Commit() error {
	if b.Tx.KeepsSnapshot() {
		return nil
	}
	var spans []traces.Span
	for _, p := range b.Tx.shardSessions {
		if p.mayBeInTxn() {
			// The visit counts for the digest even if the statement is not traced.
			span := b.Visits.Begin("commit", p.shard)
			if b.Visits.Span != nil {
				spans = append(spans, span)
			}
		}
	}
	commits := b.commits
	err := b.commit()
	// DDL can still fail after its implicit commit, and then does not reach EndPart.
	if err == nil && b.commits != commits && b.command.change == Uncommitted {
		b.command.change = Permanent
	}
	for _, span := range spans {
		span.End(err != nil)
	}
	return err
}

func (b *Backend) commit() error {
	t := &b.Tx
	// The deadlock detector must not kill a commit, whose outcome would then be unknown.
	b.withdrawConns()
	var writers []*ShardSession
	for _, p := range t.shardSessions {
		if p.mayBeInTxn() && p.wrote {
			writers = append(writers, p)
		}
	}
	// CheckShardAllowed cannot refuse the shards of one statement: they run it concurrently, and
	// only their responses show which of them have changed rows.
	if len(writers) > 1 && t.Mode == txn.Single {
		b.Rollback()
		return errcode.New(errcode.MultiShardInSingle, writers[0].name(), writers[1].name())
	}
	// Under LOCK TABLES, a connection cannot write the records of an atomic commit.
	isAtomic := t.Mode == txn.Atomic && !t.locked
	if len(writers) > 1 && !isAtomic && !b.waivesAtomicity() {
		b.Rollback()
		return errcode.New(errcode.LockedCommit, writers[0].name(), writers[1].name())
	}
	for i := 1; i < len(writers); i++ {
		if err := checkOneSide(writers[0].shard, writers[i].shard); err != nil {
			b.Rollback()
			return err
		}
	}
	if len(writers) > 0 && b.cfg.ReadLocks.MayHaveLocks() {
		b.awaitReadLocks(writers)
	}
	// No shard has committed yet, so a stalled server can still fail the transaction as a whole.
	for _, p := range writers {
		if err := p.server.AdmitWrite(b.ctx); err != nil {
			b.Rollback()
			return errcode.Wrap(errcode.TxnRolledBack, err, "shard "+p.shard.Keyspace.Name+"/"+p.shard.Name+" is down")
		}
		p.Conn.SetWriting(true)
	}
	if b.BatchPosition != nil && len(writers) > 0 {
		if err := b.storeBatchPosition(writers); err != nil {
			b.Rollback()
			return err
		}
	}
	// Without writes, nothing depends on the locks.
	if len(writers) > 0 {
		if err := b.checkRowLocks(); err != nil {
			return err
		}
		if err := b.proveKeyChecks(len(writers) > 1 && !isAtomic); err != nil {
			return err
		}
	}
	if len(writers) > 0 {
		b.commits++
	}
	if len(writers) > 1 && isAtomic {
		return b.commitAtomic(writers)
	}
	// There is one writer, or the session has given up atomicity. The writers commit in turn.
	sortByLastWrite(writers)
	for i, p := range writers {
		// A server that is being fenced closes idle connections. Check for that first, because a
		// COMMIT sent on a closed connection would have an unknown outcome.
		if err := p.Conn.Wire().CheckIdle(); err != nil {
			return b.commitUnsent(p, i, len(writers), err)
		}
		b.stampCommit(p)
		commit := p.Conn.Send(b.ctx, []byte("COMMIT"))
		b.commitReaders(false) // their round trip overlaps with the writer's flush
		if _, err := commit.Wait(); err != nil {
			return b.commitFailed(p, i, len(writers), err)
		}
		p.clearTxn()
	}
	// Only now may the locks go that the writes depended on.
	b.commitReaders(true)
	b.finishTxn()
	return nil
}

// needsDecision reports whether a commit would now use commitAtomic.
func (t *Txn) needsDecision() bool {
	writers := 0
	for _, p := range t.shardSessions {
		if p.mayBeInTxn() && p.wrote {
			writers++
		}
	}
	return writers > 1 && t.Mode == txn.Atomic && !t.locked
}

// storeBatchPosition writes b.BatchPosition on one of the writers, and makes that the coordinator.
// The position is then committed together with the decision, and needs no replay.
func (b *Backend) storeBatchPosition(writers []*ShardSession) error {
	canStore := func(p *ShardSession) bool { return b.BatchPosition.IsIn(p.shard.Keyspace.Name) }
	i := slices.IndexFunc(writers, func(p *ShardSession) bool { return p.unsafeReason != "" })
	if i < 0 {
		i = slices.IndexFunc(writers, canStore)
	}
	if i < 0 || !canStore(writers[i]) {
		return errcode.New(errcode.NotBatchable, "a shard of another keyspace would have to decide its commits")
	}
	p := writers[i]
	p.markReplayUnsafe("the position of a batch")
	if err := b.cfg.Committer.Advance(b.ctx, p.Conn, *b.BatchPosition); err != nil {
		b.Drop(p)
		return errcode.Wrap(errcode.TxnRolledBack, err, "cannot store the position of the batch on "+p.name())
	}
	return nil
}

// waivesAtomicity reports whether the session lets its shards commit in turn. That includes the
// load of a dump, which a crash leaves incomplete on one server too. A whole dump turns off
// foreign_key_checks, and the section of one table begins with DISABLE KEYS.
func (b *Backend) waivesAtomicity() bool {
	loadsDump := b.Tx.keysDisabled || b.Settings != nil && b.Settings.DisablesKeyChecks
	return b.Tx.Mode == txn.Multi || loadsDump
}

// request is a statement that was sent on a transaction's connection, and whose response is unread.
type request struct {
	to *ShardSession
	client.Pending
}

// commitReaders commits on shards without writes. Errors there do not fail the transaction. Shards
// with row locks are included only if locks is set, which must wait until the writes are committed.
func (b *Backend) commitReaders(locks bool) {
	// All COMMITs are sent before any response is read, so they share one round trip.
	requests := make([]request, 0, 8)
	for _, p := range b.Tx.shardSessions {
		isReader := p.mayBeInTxn() && !p.wrote
		if isReader && (locks || !p.rowLocks) {
			requests = append(requests, request{p, p.Conn.Send(b.ctx, []byte("COMMIT"))})
		}
	}
	for _, sent := range requests {
		if _, err := sent.Wait(); err != nil {
			sent.to.Conn.Dirty = true // the reset ends a transaction that may still be open
		}
		sent.to.clearTxn()
	}
}

// commitUnsent rolls back and returns the client error when writer i of n lost its connection
// before COMMIT was sent.
func (b *Backend) commitUnsent(p *ShardSession, i, n int, err error) error {
	b.Drop(p)
	b.Rollback()
	if i > 0 { // the earlier writers have committed
		return errcode.Wrap(errcode.PartialWrite, err, i, n)
	}
	return errcode.Wrap(errcode.TxnRolledBack, err,
		"the server at "+p.server.Addr()+" closed the connection"+p.replicaLossHint())
}

// reasonWritesRejected is the rollback reason during a planned reparent or a cutover of the
// transaction's tables.
const reasonWritesRejected = "its server no longer accepts writes"

// commitFailed rolls back and returns the client error after COMMIT failed on writer i of n.
func (b *Backend) commitFailed(p *ShardSession, i, n int, err error) error {
	var my *wire.MySQLError
	refused := errors.As(err, &my)
	writeRejected := refused && route.IsReadOnly(my) // the transaction is still open on the server
	undecided := route.IsCommitInDoubt(err)
	// A COMMIT that simply fails ends the server's transaction, and leaves the connection usable.
	if refused && !writeRejected && !undecided {
		p.clearTxn()
	} else {
		b.Drop(p)
	}
	b.Rollback()
	switch {
	case i > 0: // the earlier writers have committed
		return errcode.Wrap(errcode.PartialWrite, err, i, n)
	// Only a planned reparent can prove that the lost COMMIT did not run.
	case undecided && !b.WriteNotAppliedOn(p, err):
		return errcode.New(errcode.OutcomeUnknown, err.Error())
	case undecided || writeRejected:
		return errcode.Wrap(errcode.TxnRolledBack, err, reasonWritesRejected)
	default:
		return err
	}
}

// checkDefaultLevel refuses servers whose default is READ UNCOMMITTED. Gateways and agents read
// redo records at the default level, and would miss one that a prepared participant has deleted.
func (b *Backend) checkDefaultLevel(writers []*ShardSession) error {
	schemas := b.cfg.Targets.Current().Catalog
	for _, p := range writers {
		if schema := schemas.Database(p.shard.Database.Name); schema != nil && schema.Isolation == levelUncommitted {
			return errcode.New(errcode.Unsupported,
				"an atomic commit on servers whose default isolation level is READ UNCOMMITTED",
				"raise the default of "+p.name()+", and set that level only in the sessions that need it")
		}
	}
	return nil
}

// commitAtomic commits atomically on several shards.
func (b *Backend) commitAtomic(writers []*ShardSession) error {
	// These can refuse the transaction, so they precede the first write of the protocol.
	if err := cmp.Or(b.checkDefaultLevel(writers), coordinatorFirst(writers)); err != nil {
		b.Rollback()
		return err
	}
	b.stampBranches(writers)
	if err := b.completeLogs(writers[1:]); err != nil {
		b.Rollback()
		return err
	}
	list := make([]txn.Participant, len(writers))
	for i, p := range writers {
		list[i] = txn.Participant{Keyspace: p.shard.Keyspace.Name, Shard: p.shard.Name, Term: p.shard.Term,
			Conn: p.Conn, Written: p.footprint, BeforeDecision: b.Tx.countArrivalsSQL(p), Vacates: p.vacated,
			Trace: b.Visits.Span}
		// The coordinator is never replayed.
		if i > 0 {
			if err := b.setRedo(&list[i], p); err != nil {
				b.Rollback()
				return errcode.Wrap(errcode.PrepareFailed, err, p.name())
			}
		}
		// The committer may have to finish the transaction on a new primary.
		list[i].Primary = func(ctx context.Context) (*pool.Pool, error) {
			ep, err := b.Route.Primary(ctx, p.shard)
			if err != nil {
				return nil, err
			}
			return ep.Pool, nil
		}
	}
	list[0].Confirm = b.proveParentLocks
	broken, err := b.cfg.Committer.Commit(b.ctx, list, b.Tx.marks()...)
	b.cfg.commits.NoteCommit()
	// A connection can break even in a commit that succeeds.
	for _, c := range broken {
		for _, p := range slices.Clone(b.Tx.shardSessions) {
			if p.Conn == c {
				b.Drop(p)
			}
		}
	}
	if err == nil {
		for _, p := range writers {
			p.clearTxn()
		}
		b.commitReaders(true)
		b.finishTxn()
		return nil
	}
	clientTxn := b.Tx.implicit == 0 // the caller retries single-statement transactions
	b.Rollback()
	// Without a response from the coordinator, which is the first writer, the decision may exist.
	mayBeDecided := errors.Is(err, txn.ErrInDoubt) && !b.WriteNotAppliedOn(writers[0], err)
	if mayBeDecided || errors.Is(err, txn.ErrNotApplied) {
		return errcode.New(errcode.OutcomeUnknown, err.Error())
	}
	// From here on, the transaction has certainly been rolled back.
	my, ok := errors.AsType[*wire.MySQLError](err)
	if clientTxn && ok && route.IsReadOnly(my) {
		b.Route.WaitBeforeRetry(b.WaitContext()) // otherwise the client's immediate retry would also be rejected
	}
	// The committer has already explained it.
	if _, coded := errcode.Of(err); coded {
		return err
	}
	// The remaining failures preceded the decision, so the client can retry the transaction.
	switch {
	case !ok:
		return errcode.Wrap(errcode.TxnRolledBack, err, "lost the connection to a server before the commit was decided")
	case route.IsReadOnly(my) || route.IsUnreachable(my):
		return errcode.Wrap(errcode.TxnRolledBack, err, "one of its servers no longer accepts writes")
	}
	return err
}
