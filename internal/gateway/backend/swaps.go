package backend

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file keeps a snapshot from reading a table that a migration has since replaced with a copy.
// The server would report no error, and show the rows that had been copied by the time of the
// snapshot. See docs/design/schema-changes.md.

// SnapshotReads describes what the running statement reads from snapshots.
type SnapshotReads struct {
	// Own omits those of Databases that only views and stored code name.
	Databases, Own []string
	// Includes is safe for concurrent use.
	Includes func(database, table string) bool
}

// swapsAfter returns the swaps in db that are newer than a generation and concern the statement.
func (s SnapshotReads) swapsAfter(db *discovery.Database, generation uint64) (found []*topov1.TableSwap) {
	for _, swap := range db.Redefinitions.GetSwaps() {
		isForAll := swap.Table == nil || db.Keyspace.HasRenamingCode
		if swap.GetGeneration() > generation && (isForAll || s.Includes(db.Name, swap.GetTable())) {
			if !slices.Contains(s.Own, db.Name) { // an error must not name another tenant's table
				swap = new(topov1.TableSwap)
			}
			found = append(found, swap)
		}
	}
	return found
}

func swapError(swap *topov1.TableSwap) error {
	if swap.Table == nil {
		return errcode.New(errcode.TxnRolledBack, "a table was altered after it began")
	}
	return errcode.New(errcode.TxnRolledBack, "table "+swap.GetTable()+" was altered after it began")
}

// BeganBefore reports whether the transaction has begun on some server with other vschemas than
// those of snap. It does not allocate.
func (t *Txn) BeganBefore(snap *discovery.Snapshot) bool {
	return slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool {
		return p.mayBeInTxn() && p.topology != nil && p.topology.VSchema != snap.VSchema
	})
}

// CheckSwaps returns errcode.TxnRolledBack if a table of reads has a swap in snap of which the
// gateway did not know when the transaction began. The caller must then roll back.
func (t *Txn) CheckSwaps(snap *discovery.Snapshot, reads SnapshotReads) error {
	for _, name := range reads.Databases {
		db := snap.Databases[name]
		for _, p := range t.shardSessions {
			isConcerned := db != nil && db.On(p.shard) != nil
			if !isConcerned || !p.mayBeInTxn() || p.topology == nil {
				continue
			}
			var known uint64
			if then := p.topology.VSchema.Database(name); then != nil {
				known = then.Generation
			}
			if swaps := reads.swapsAfter(db, known); len(swaps) > 0 {
				return swapError(swaps[0])
			}
			if db.Keyspace.ExposesSwapTo(p.topology) {
				return swapError(new(topov1.TableSwap))
			}
		}
	}
	return nil
}

// mayLackDDL reports whether ep is a replica that the session has asked for by its type, or keeps
// for a transaction. A split read gets only one that has all changes of which the gateway knows.
func (b *Backend) mayLackDDL(ep *discovery.Endpoint) bool {
	isReplica := ep != nil && ep.Type != "primary"
	return isReplica && b.cfg.Fence != nil && !b.UsesOnlyPrimaries()
}

// askReplica calls ask with a connection outside the transaction.
func (b *Backend) askReplica(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint, as identify, ask func(*pool.Conn) error,
) error {
	for attempt := 0; ; attempt++ {
		c, err := b.connectScratch(ctx, sh, ep, as, b.Class, peekCommitted)
		if err != nil {
			return err
		}
		b.track(c, true)
		if err = ask(c); err != nil {
			c.Discard()
		}
		b.release(c)
		// The server may just have closed one idle connection.
		wasClosed := err != nil && isConnBroken(err) && pool.StallCause(err) == nil
		if !wasClosed || attempt > 0 {
			return err
		}
	}
}

// readApplied returns the records of a replica. After an error they are older ones, or nil.
func (b *Backend) readApplied(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint,
) (planfence.Applied, error) {
	applied := b.cfg.Fence.LastApplied(ep)
	err := b.askReplica(ctx, sh, ep, b.identity, func(c *pool.Conn) (err error) {
		applied, err = b.cfg.Fence.ReadApplied(ctx, ep, c)
		return err
	})
	return applied, err
}

// admitToReplicaTxn must precede each query on p. It costs a round trip if mayLackDDL is true.
func (b *Backend) admitToReplicaTxn(ctx context.Context, p *ShardSession, sh *discovery.Shard) error {
	if !b.mayLackDDL(p.endpoint) {
		return nil
	}
	if !p.mayBeInTxn() {
		p.applied, _ = b.readApplied(ctx, sh, p.endpoint) // older records can only cause a needless rollback
		return nil
	}
	if len(b.ReadsOnReplicas.Databases) == 0 {
		return nil
	}
	swap, err := b.findMissedSwap(ctx, sh, p.endpoint, p.Conn, p.applied)
	switch {
	case swap != nil:
		err = swapError(swap)
	case err == nil:
		return nil
	case isRefusal(err), pool.IsBusy(err), b.Interrupted() != nil:
		return b.ConnectError(p.endpoint, err)
	default:
		err = errcode.Wrap(errcode.TxnRolledBack, err, p.LossReason())
	}
	b.txMu.Lock()
	defer b.txMu.Unlock()
	b.abortErr = cmp.Or(b.abortErr, err)
	return err
}

// RecheckReplicas returns errcode.TxnRolledBack if a replica of the transaction may have applied a
// swap during the running statement. admitToReplicaTxn cannot lock a table whose name is unknown.
func (b *Backend) RecheckReplicas() error {
	for _, p := range b.Tx.shardSessions {
		isConcerned := len(b.ReadsOnReplicas.Databases) > 0 && b.mayLackDDL(p.endpoint)
		if !isConcerned || !p.mayBeInTxn() {
			continue
		}
		isLocked := func(s lackedSwap) bool { return s.Table != nil }
		lacked := slices.DeleteFunc(b.lackedSwaps(p.shard, p.applied), isLocked)
		if len(lacked) == 0 {
			continue
		}
		now, err := b.readApplied(b.WaitContext(), p.shard, p.endpoint)
		if err != nil {
			return errcode.New(errcode.TxnRolledBack, "cannot ask its replica for altered tables: "+err.Error())
		}
		for _, swap := range lacked {
			if now.Of(swap.db.Name) != p.applied.Of(swap.db.Name) {
				return swapError(swap.TableSwap)
			}
		}
	}
	return nil
}

// admitToReplicaView is like admitToReplicaTxn for a connection of a read view.
func (x *shardQuery) admitToReplicaView(ctx context.Context) error {
	b, held := x.r.b, x.held
	if !b.mayLackDDL(held.endpoint) {
		return nil
	}
	if !held.begun {
		held.applied, _ = b.readApplied(ctx, x.shard, held.endpoint) // see admitToReplicaTxn
		return nil
	}
	swap, err := b.findMissedSwap(ctx, x.shard, held.endpoint, held.Conn, held.applied)
	if swap != nil { // the view starts again after the error with which a server reports this
		return wire.Errorf(errno.TableDefinitionChanged, "Table %s was altered; retry the statement", swap.GetTable())
	}
	// The next attempt can use another replica.
	if err != nil && !isRefusal(err) && !pool.IsBusy(err) {
		x.view.mu.Lock()
		defer x.view.mu.Unlock()
		x.view.spoiled = true
		return errors.Join(err, errViewGivenUp)
	}
	return err
}

type lackedSwap struct {
	*topov1.TableSwap
	db *discovery.Database
}

// lackedSwaps returns the swaps of the running statement's tables on sh that follow some records.
func (b *Backend) lackedSwaps(sh *discovery.Shard, applied planfence.Applied) (lacked []lackedSwap) {
	for _, name := range b.ReadsOnReplicas.Databases {
		if db := b.Route.Snapshot().Databases[name]; db != nil && db.On(sh) != nil {
			for _, swap := range b.ReadsOnReplicas.swapsAfter(db, applied.Of(name)) {
				lacked = append(lacked, lackedSwap{swap, db})
			}
		}
	}
	if !sh.Keyspace.HasRenamingCode {
		return lacked
	}
	// Such a swap has no name, because its table may be another tenant's.
	for name, db := range b.Route.Snapshot().Databases {
		if topo.LastSwap(db.Redefinitions) > applied.Of(name) && db.On(sh) != nil {
			lacked = append(lacked, lackedSwap{new(topov1.TableSwap), db})
		}
	}
	return lacked
}

// findMissedSwap returns a swap that keeps the running statement from using the snapshot on c, or
// nil. before has the replica's records from before that snapshot.
func (b *Backend) findMissedSwap(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint, c *pool.Conn, before planfence.Applied,
) (*topov1.TableSwap, error) {
	// The metadata locks keep the replica from applying a swap between this check and the query.
	for _, swap := range b.lackedSwaps(sh, before) {
		if swap.Table == nil {
			continue
		}
		table := value.Ident(swap.db.DBName) + "." + value.Ident(swap.GetTable())
		b.track(c, true)
		_, _, err := c.QueryAll(b.ctx, "SELECT 1 FROM "+table+" LIMIT 0")
		b.track(c, false)
		// The user may be allowed to read the table only through a view.
		if err != nil && !errno.Is(err, errno.NoSuchTable) {
			return swap.TableSwap, nil
		}
	}
	now, err := b.readApplied(ctx, sh, ep)
	if err != nil {
		return nil, err
	}
	// A replica without a new record has not swapped any table either.
	hasAdvanced := func(database string) bool { return now.Of(database) != before.Of(database) }
	// No fence waits for a gateway that is cut off from etcd and uses only replicas.
	databases := b.ReadsOnReplicas.Databases
	if sh.Keyspace.HasRenamingCode {
		databases = slices.Collect(maps.Keys(b.Route.Snapshot().Databases))
	}
	for _, name := range databases {
		if !hasAdvanced(name) {
			continue
		}
		if err := b.cfg.Fence.AwaitRequired(ctx, name); err != nil {
			return nil, err
		}
	}
	// The swaps of a dropped database are unknown, and its copies may be in other databases.
	if sh.Keyspace.HasExposedSwaps() && !maps.Equal(before, now) {
		dropped := maps.Clone(now)
		for name := range b.Route.Snapshot().Databases {
			delete(dropped, gatewayfence.KeyOf(name))
		}
		for key, generation := range dropped {
			if generation != before[key] {
				return new(topov1.TableSwap), nil
			}
		}
	}
	for _, swap := range b.lackedSwaps(sh, before) {
		if hasAdvanced(swap.db.Name) {
			return swap.TableSwap, nil
		}
	}
	return nil, nil
}
