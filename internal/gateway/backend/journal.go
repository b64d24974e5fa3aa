package backend

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

var journalSettings = &pool.Settings{SQL: ddljournal.SetupSQL(), Key: "journaled DDL"}

// ConnectForDDL implements ddljournal.Cluster.Connect for a statement with the plan p. The session
// must have no open transaction. It is safe for concurrent use with different shards.
func (b *Backend) ConnectForDDL(
	ctx context.Context, as ddljournal.Account, database, shard string, p *plan.Plan,
) (*ddljournal.Conn, error) {
	// DDL that some shards have must reach the others, so its journal decides about repeating it.
	b.Crashes.End(false)
	var sh *discovery.Shard
	if db := b.cfg.Targets.Current().Databases[database]; db != nil {
		sh = db.Shard(shard)
	}
	if sh == nil {
		return nil, fmt.Errorf("shard %s no longer serves database %s", shard, database)
	}
	isClient := as == ddljournal.AsClient
	var c *pool.Conn
	var release func(reusable bool)
	var err error
	isOwn := b.needsOwnConn(sh, as)
	if isOwn {
		c, release, err = b.lendOwnConn(ctx, sh, isClient)
	} else {
		c, release, err = b.connectPooled(ctx, sh, as)
	}
	if err != nil {
		return nil, err
	}
	conn := &ddljournal.Conn{Conn: c.Conn, Key: b.cfg.MarkerKey(), ProofKey: c.Pool().RecordKey(), Release: release}
	if !isClient {
		conn.HoldsLocks = isOwn
		return conn, nil
	}
	b.noteWrite(true)
	if err := b.PushState(c, p); err != nil {
		release(false)
		return nil, err
	}
	conn.Watch = func() func() {
		b.track(c, true)
		return func() { b.track(c, false) }
	}
	return conn, nil
}

// needsOwnConn reports whether only the session's own connection to a shard will do. Named locks
// are no reason to use it: a migration tool would lose its lock whenever the connection is closed.
func (b *Backend) needsOwnConn(sh *discovery.Shard, as ddljournal.Account) bool {
	b.txMu.Lock()
	defer b.txMu.Unlock()
	own := b.Tx.find(sh)
	switch {
	case own == nil:
		return false
	case as == ddljournal.AsClient:
		return own.keepsTables()
	}
	// SHOW CREATE TABLE does not wait for LOCK TABLES, but a read of rows does.
	return as == ddljournal.AsReader && own.tableLocks
}

func (b *Backend) lendOwnConn(
	ctx context.Context, sh *discovery.Shard, write bool,
) (_ *pool.Conn, release func(reusable bool), _ error) {
	own, err := b.ShardSession(ctx, sh, write)
	if err != nil {
		return nil, nil, err
	}
	return own.Conn, func(reusable bool) {
		b.txMu.Lock()
		defer b.txMu.Unlock()
		if !reusable {
			b.Drop(own)
			return
		}
		own.Conn.SetWriting(false)
		own.maybeBegun = own.maybeBegun || !b.Tx.Autocommit
	}, nil
}

func (b *Backend) connectPooled(
	ctx context.Context, sh *discovery.Shard, as ddljournal.Account,
) (c *pool.Conn, release func(reusable bool), _ error) {
	ep, err := b.Route.Primary(ctx, sh)
	if err != nil {
		return nil, nil, err
	}
	switch as {
	case ddljournal.AsClient:
		c, _, err = b.getBufferedWith(ctx, sh, ep, pool.Session, b.identity, b.Settings, true)
	case ddljournal.AsReader:
		c, _, err = b.getBufferedWith(ctx, sh, ep, pool.Held, SharedIdentity, journalSettings, true)
	default:
		c, _, err = b.getBufferedWith(ctx, sh, ep, pool.Held, gatewayIdentity, journalSettings, true)
	}
	return c, func(reusable bool) {
		if reusable {
			c.Release()
		} else {
			c.Discard()
		}
	}, err
}
