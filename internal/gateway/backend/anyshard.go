package backend

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Target is the shard for a statement. Choice says which others can replace it if it is down.
type Target struct {
	Shard  *discovery.Shard
	Choice plan.Choice
}

// Find returns the target of a fast plan, or route.ErrNotFast. It does not allocate.
func (b *Backend) Find(
	snap *discovery.Snapshot, f *plan.Fast, sql []byte, slots []parse.Slot, params []vindex.Value,
) (Target, error) {
	sh, err := b.Route.Find(snap, f, sql, slots, params)
	if errors.Is(err, route.ErrAnyShard) {
		// A SERIALIZABLE transaction locks what it reads. FOR UPDATE SKIP LOCKED notices such a
		// lock only on the first copy of a reference table.
		readsCopy := f.Kind == plan.AnyShard && f.Choice == plan.HealthyShard
		if readsCopy && b.isSerializable() && b.Tx.clientControlled() {
			return b.anyShard(snap, f.Database, plan.NoChoice)
		}
		return b.anyShard(snap, f.Database, f.Choice)
	}
	return Target{Shard: sh}, err
}

// DescribeTarget returns a shard that has the plan's tables, for Describe.
func (b *Backend) DescribeTarget(snap *discovery.Snapshot, p *plan.Plan) (Target, error) {
	database, choice := "", plan.HealthyShard
	// A compact database that the plan joins is only on the shard that runs it.
	if p.Fast != nil && p.Fast.Kind == plan.Pinned && len(p.Databases) > 1 {
		return b.Find(snap, p.Fast, nil, nil, nil)
	}
	if p.Fast != nil {
		database = p.Fast.Database
		choice = max(choice, p.Fast.Choice) // preparing takes no locks
		// Stored code can create and alter an unsharded table on its own shard alone.
		if db := snap.Databases[database]; db != nil && p.Fast.Kind == plan.Pinned {
			if sh := db.Find(p.Fast.ID); sh != nil && b.isUsable(sh) {
				return Target{sh, choice}, nil
			}
		}
	} else if len(p.Tables) > 0 {
		database, _, _ = strings.Cut(p.OwnTables()[0], ".")
	}
	return b.anyShard(snap, database, choice)
}

// anyShard chooses the shard for a statement that every shard of a database can run. An empty name
// means the session's database, or any if it has none. See docs/design/outages.md.
func (b *Backend) anyShard(snap *discovery.Snapshot, database string, choice plan.Choice) (Target, error) {
	scope := b.Route.Scope
	db := snap.Databases[cmp.Or(database, scope.Database)]
	// The session's database may have no shards yet, or be a system schema.
	if db == nil || database == "" && len(db.Shards) == 0 {
		sh, err := b.Route.AnyShard(snap, nil, plan.HealthyKeyspace, b.Tx.snapshot.lacks)
		if err != nil {
			return Target{}, err
		}
		db = sh.Database
		if choice != plan.NoChoice {
			choice = plan.HealthyKeyspace
		}
	}
	if len(db.Shards) == 0 {
		return Target{}, errcode.New(errcode.KeyspaceIncomplete, db.Name, "any key")
	}
	if scope.Shard != "" && scope.Database == db.Name {
		if sh := db.Shard(scope.Shard); sh != nil {
			return Target{Shard: sh}, nil
		}
	}
	if choice == plan.NoChoice {
		return Target{Shard: db.Shards[0]}, nil
	}
	held := b.heldShard(snap, db)
	if choice == plan.HomeIfHealthy || held == nil && b.expectsHome(snap, db, choice) {
		if home := db.HomeShard(); home != nil && b.isUsable(home) {
			return Target{home, choice}, nil
		}
	}
	if held != nil {
		return Target{held, choice}, nil
	}
	sh, err := b.Route.AnyShard(snap, db, choice, b.Tx.snapshot.lacks)
	return Target{sh, choice}, err
}

// expectsHome reports whether a statement that any shard of db can run should go to the home,
// because the session's other statements probably do.
func (b *Backend) expectsHome(snap *discovery.Snapshot, db *discovery.Database, choice plan.Choice) bool {
	// A SELECT NOW() that begins a transaction must not add a shard to it. No other shard is as
	// likely to be needed.
	if choice == plan.HealthyKeyspace && b.Tx.clientControlled() {
		return true
	}
	if snap.VSchema == nil {
		return false
	}
	known := snap.VSchema.Database(db.Name)
	return known != nil && known.AllAtHome()
}

// isUsable reports whether a statement that has a choice may go to sh.
func (b *Backend) isUsable(sh *discovery.Shard) bool {
	return b.Route.Healthy(sh) && !b.Tx.snapshot.lacks(sh)
}

// heldShard returns the shard of db that the session should use because it holds a connection to
// it, or nil.
func (b *Backend) heldShard(snap *discovery.Snapshot, db *discovery.Database) (held *discovery.Shard) {
	b.txMu.Lock()
	defer b.txMu.Unlock()
	drifts := route.Drifts(snap, db)
	for _, p := range b.Tx.shardSessions {
		if p.shard.Keyspace.Name != db.Keyspace.Name {
			continue
		}
		if p.tempTables { // stored code may read them
			return db.Shard(p.shard.Name)
		}
		// Shards join at the end of the list. The first therefore stays the same, and a transaction
		// that reads a reference table twice reads it from one snapshot.
		if held != nil || p.unused || drifts {
			continue
		}
		if sh := db.Shard(p.shard.Name); sh != nil && b.Route.Healthy(sh) {
			held = sh
		}
	}
	return held
}

// noteLogin records whether ep has provided a connection, for the statements that can avoid it.
func noteLogin(ctx context.Context, ep *discovery.Endpoint, err error) {
	if err == nil {
		ep.MarkUp()
	} else if ctx.Err() == nil && route.IsUnreachable(err) {
		ep.MarkDown()
	}
}

// substitute returns the server of another shard, if the statement has a choice and err means that
// its server is down. err is from an attempt to connect.
func (b *Backend) substitute(
	ctx context.Context, h *route.BufferState, sh *discovery.Shard, err error,
) *discovery.Endpoint {
	// Any other error, such as an invalid setting, would occur on every shard.
	isDown := route.IsUnreachable(err) || pool.StallCause(err) != nil
	if !isDown || ctx.Err() != nil {
		return nil
	}
	return b.Route.Substitute(h, sh)
}

// SubstituteAfterLoss returns the server of another shard, on which to repeat a read that has lost
// its connection. It returns nil if the read has no choice or was killed.
func (b *Backend) SubstituteAfterLoss(
	ctx context.Context, h *route.BufferState, sh *discovery.Shard,
) *discovery.Endpoint {
	if ctx.Err() != nil {
		return nil
	}
	return b.Route.Substitute(h, sh)
}

// WithPooledConn runs f on a pooled connection with the session's settings, in the session's
// database if that is up. The connection is never part of the session's transaction. A transaction
// that f leaves open is rolled back. f runs again if its connection is lost, so it must only read.
func (b *Backend) WithPooledConn(f func(context.Context, *pool.Conn) error) error {
	return b.withPooledConn("", plan.HealthyKeyspace, f)
}

// ConnectForMetadata returns a connection of the gateways' own account to the server that answers
// the session's queries of information_schema. It must never run any text of a client.
func (b *Backend) ConnectForMetadata() (*pool.Conn, error) {
	to, err := b.anyShard(b.Route.Snapshot(), "", plan.HomeIfHealthy)
	if err != nil {
		return nil, err
	}
	ep, err := b.Endpoint(to.Shard, false)
	if err != nil {
		return nil, err
	}
	// The caller may sleep on it, which must not delay the short statements of pool.Scratch.
	settings := &pool.Settings{SQL: "SET NAMES utf8mb4", Key: "metadata"}
	c, err := ep.Pool.Acquire(b.WaitContext(), pool.Request{Use: pool.Held, Settings: settings})
	if err != nil {
		return nil, b.ConnectError(ep, err)
	}
	return c, nil
}

// MetadataError returns the client's error for a failure on a connection from ConnectForMetadata.
func (b *Backend) MetadataError(c *pool.Conn, err error) error {
	if !isConnBroken(err) {
		return err
	}
	_ = c.Kill() // it may be closed already
	return b.orInterrupted(errcode.Wrap(errcode.ServerLost, err, c.Pool().Addr()))
}

// WithKeyspaceConn is like WithPooledConn, but never leaves the session's keyspace.
func (b *Backend) WithKeyspaceConn(f func(context.Context, *pool.Conn) error) error {
	return b.withPooledConn("", plan.HealthyShard, f)
}

// WithDatabaseConn is like WithPooledConn, but uses the first shard of a database.
func (b *Backend) WithDatabaseConn(database string, f func(context.Context, *pool.Conn) error) error {
	return b.withPooledConn(database, plan.NoChoice, f)
}

// withPooledConn uses the session's database if database is "".
func (b *Backend) withPooledConn(
	database string, choice plan.Choice, f func(context.Context, *pool.Conn) error,
) error {
	to, err := b.anyShard(b.Route.Snapshot(), database, choice)
	if err != nil {
		return err
	}
	ep, err := b.Endpoint(to.Shard, false)
	if err != nil {
		return err
	}
	// Transactions that each waited for a second connection of the same kind could deadlock.
	use := pool.Session
	if b.holder.Holds() {
		use = pool.Held
	}
	// The caller of stored code must not see the values of its variables in the process list.
	as := b.identity
	if b.definer != nil {
		as = b.definerIdentity
	}
	buffering := route.BufferState{Choice: to.Choice}
	for {
		c, _, err := b.connectBuffered(b.WaitContext(), &buffering, to.Shard, ep, use, as, b.Settings, false)
		if err != nil {
			return err
		}
		b.track(c, true)
		err = f(b.ctx, c)
		my, fromServer := errors.AsType[*wire.MySQLError](err)
		if fromServer && route.IsDisconnect(my) {
			c.Discard()
		}
		lost := err != nil && c.Broken()
		// After an error the status is out of date, so with autocommit off a transaction may be
		// open.
		if !c.Broken() && (c.Status()&wire.StatusInTrans != 0 || !b.Tx.Autocommit) {
			if _, rerr := c.Exec(b.ctx, "ROLLBACK"); rerr != nil {
				c.Discard()
			}
		}
		b.release(c)
		if !lost {
			return err
		}
		if refusal := b.Crashes.Check(); refusal != nil {
			return refusal
		}
		ep = b.SubstituteAfterLoss(b.WaitContext(), &buffering, to.Shard)
		if ep == nil {
			return err
		}
	}
}
