package backend

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// resetTimeout limits how long DDL waits for the reset of one counter.
	resetTimeout = 10 * time.Second
	// readTimeout limits how long SHOW CREATE TABLE waits for the value of a counter.
	readTimeout = 5 * time.Second
)

var counterSettings = &pool.Settings{SQL: autoinc.SessionSQL, Key: "counter"}

// WithCounter implements dml.Session.
func (r *Statement) WithCounter(
	ctx context.Context, t autoinc.Table, use func(context.Context, *autoinc.Counters, *autoinc.Table) error,
) error {
	if err := r.b.locateCounter(r.snap, &t); err != nil {
		return err
	}
	t.Written = func() (names []string) {
		keyspace := r.snap.KeyspaceOf(t.Database) // locateCounter has found the database
		for _, sh := range r.b.Visits.Shards() {
			if sh.Keyspace.Name == keyspace.Name {
				names = append(names, sh.Name)
			}
		}
		return names
	}
	ctx, end := r.b.waitContextWithin(ctx)
	defer end()
	if err := use(ctx, &r.b.cfg.counters, &t); err != nil {
		return r.b.orInterrupted(errcode.Wrap(errcode.CounterUnavailable, err, t.Name))
	}
	return nil
}

// ReserveValues takes consecutive values from a table's counter, and returns the first.
func (b *Backend) ReserveValues(t autoinc.Table, request autoinc.Request) (first uint64, err error) {
	r := &Statement{b: b, snap: b.cfg.Targets.Current()}
	err = r.WithCounter(b.ctx, t, func(ctx context.Context, counters *autoinc.Counters, t *autoinc.Table) error {
		first, err = counters.Next(ctx, t, request)
		return err
	})
	return first, err
}

// ResetCounter restarts a table's AUTO_INCREMENT counter after DDL. If that fails, a lower value
// leaves a gap, and the agents pass on a higher one. It reports whether the table is known to
// have a counter that was not reset.
func (b *Backend) ResetCounter(database, table string) (failed bool) {
	t := autoinc.Table{Database: database, Name: table}
	if b.locateCounter(b.cfg.Targets.Current(), &t) != nil {
		return false
	}
	if servers, ok := t.Servers.(counterServers); ok && b.Tx.locked && b.cfg.MariaDB {
		t.Servers = lockedCounterServers{servers}
	}
	ctx, cancel := context.WithTimeout(b.ctx, resetTimeout)
	defer cancel()
	err := t.Reset(ctx)
	if err != nil {
		b.cfg.Log.Info("cannot reset an AUTO_INCREMENT counter", "database", database, "table", table, "error", err)
		b.cfg.counters.Suspect(database, table, t.Servers.Shards())
	}
	return err != nil && t.Column != ""
}

// ReadCounter returns the highest value that a table's AUTO_INCREMENT column may have been given.
// It does not wait for a shard that is known to be down.
func (b *Backend) ReadCounter(table *vschema.Table, column *catalog.Column) (uint64, error) {
	snap := b.cfg.Targets.Current()
	t := autoinc.Table{
		Database: table.Database.Name, Name: table.Name, Column: column.Name, Max: autoinc.Largest(&column.Type),
	}
	if err := b.locateCounter(snap, &t); err != nil {
		return 0, err
	}
	db := snap.Databases[t.Database]
	var reachable []string
	for _, sh := range db.Shards {
		if sh.Primary != nil && sh.Primary.Healthy() {
			reachable = append(reachable, sh.Name)
		} else if sh == db.Find(t.Location()) {
			cause := errcode.New(errcode.NoPrimary, sh.Keyspace.Name+"/"+sh.Name)
			return 0, errcode.Wrap(errcode.CounterUnavailable, cause, t.Name)
		}
	}
	ctx, cancel := context.WithTimeout(b.WaitContext(), readTimeout)
	defer cancel()
	last, err := t.Last(ctx, reachable)
	if err != nil {
		return 0, errcode.Wrap(errcode.CounterUnavailable, err, t.Name)
	}
	return last, nil
}

// NoteShardWrite must precede each plan. A write to a shard that the session has selected is not
// analyzed and bypasses the counters, so this gateway reads that shard before it next generates a
// value in the database. Other gateways rely on the shard's agent.
func (b *Backend) NoteShardWrite(p *plan.Plan) {
	scope := b.Route.Scope
	if scope.Shard == "" || p.Class != plan.Write {
		return
	}
	if db := b.cfg.Targets.Current().Databases[scope.Database]; db != nil {
		if sh := db.Shard(scope.Shard); sh != nil {
			b.cfg.counters.NoteShardWrite(db.Name, sh.Name)
		}
	}
}

// locateCounter adds to t what depends on the topology.
func (b *Backend) locateCounter(snap *discovery.Snapshot, t *autoinc.Table) error {
	db := snap.Databases[t.Database]
	if db == nil || len(db.Shards) == 0 {
		return errcode.New(errcode.KeyspaceIncomplete, t.Database, "any key")
	}
	t.DBName = db.DBName
	t.Servers = counterServers{b, db}
	t.Layout = snap.Layout
	if sh := db.Keyspace.First.Find(t.Location()); sh != nil {
		t.Term = sh.Term
	}
	return nil
}

// counterServers implements autoinc.Servers.
type counterServers struct {
	b        *Backend
	database *discovery.Database
}

func (s counterServers) Shards() []string {
	names := make([]string, len(s.database.Shards))
	for i, sh := range s.database.Shards {
		names[i] = sh.Name
	}
	return names
}

// Records uses the gateway's account, because no other may use the sidecar database.
func (s counterServers) Records(keyspaceID []byte) autoinc.Server {
	return s.server(s.database.Keyspace.First.Find(keyspaceID), gatewayIdentity)
}

// Tables uses another account, because the gateway's must not open an application's table.
func (s counterServers) Tables(shard string) autoinc.Server {
	return s.server(s.database.Shard(shard), SharedIdentity)
}

func (s counterServers) server(sh *discovery.Shard, as identify) autoinc.Server {
	if sh == nil {
		return func(context.Context, string) (autoinc.Result, error) {
			return autoinc.Result{}, errcode.New(errcode.KeyspaceIncomplete, s.database.Name, "the counter")
		}
	}
	return s.b.counterServer(sh, as)
}

// lockedCounterServers is counterServers for DDL under LOCK TABLES on MariaDB. After TRUNCATE, that
// server shows a locked table only to the connection that has the lock.
type lockedCounterServers struct{ counterServers }

func (s lockedCounterServers) Tables(shard string) autoinc.Server {
	sh := s.database.Shard(shard)
	if sh == nil || !s.b.needsOwnConn(sh, ddljournal.AsReader) {
		return s.counterServers.Tables(shard)
	}
	return func(ctx context.Context, sql string) (autoinc.Result, error) {
		c, release, err := s.b.lendOwnConn(ctx, sh, false)
		if err != nil {
			return autoinc.Result{}, err
		}
		// The results must not depend on the client's settings.
		res, err := autoinc.ReadResult(c.QueryBytes(ctx, []byte("SET STATEMENT sql_select_limit = DEFAULT FOR "+sql)))
		release(!c.Broken())
		return res, err
	}
}

// counterServer returns access to a shard's primary, with failover buffering.
func (b *Backend) counterServer(sh *discovery.Shard, as identify) autoinc.Server {
	return func(ctx context.Context, sql string) (autoinc.Result, error) {
		ep, err := b.Route.Primary(ctx, sh)
		if err != nil {
			return autoinc.Result{}, err
		}
		var buffering route.BufferState
		for {
			res, err := b.queryCounter(ctx, sh, ep, as, sql)
			if err == nil || ctx.Err() != nil || pool.StallCause(err) != nil {
				return res, err
			}
			// The server is working, and the wait for a connection is already over.
			if busy := BusyError(ep, err); busy != nil {
				return res, busy
			}
			// A counter's statements may be repeated, so all failures of a reparent are retried.
			my, fromServer := errors.AsType[*wire.MySQLError](err)
			reparenting := !fromServer || route.IsReadOnly(my) || route.IsUnreachable(my)
			if !reparenting && !route.IsDisconnect(my) {
				return res, errors.New(err.Error()) // it is not a response to the client's statement
			}
			next, ok := b.Route.Buffer(ctx, &buffering, sh, ep)
			if !ok {
				return res, buffering.ErrOr(b.ConnectError(ep, err))
			}
			ep = next
		}
	}
}

// queryCounter uses a scratch connection, because transactions that wait for the counter may hold
// all others.
func (b *Backend) queryCounter(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint, as identify, sql string,
) (res autoinc.Result, err error) {
	words := parse.Cursor(parse.Lexemes([]byte(sql), parse.Mode{}))
	// A stalled server can still answer reads, and the procedure, which waits for no ACK.
	write := !words.Is("SELECT") && !words.Is("CALL")
	if err := ep.Pool.Stalled(); write && err != nil {
		return res, err
	}
	var class pool.Class
	c, err := b.connectScratch(ctx, sh, ep, as, class, counterSettings)
	if err != nil {
		return res, err
	}
	c.SetWriting(write)
	res, err = autoinc.ReadResult(c.QueryBytes(ctx, []byte(sql)))
	if err != nil {
		c.Discard() // an interrupted call leaves the session without a binlog
		return res, err
	}
	c.Release()
	return res, nil
}
