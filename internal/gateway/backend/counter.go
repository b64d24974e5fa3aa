package backend

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// resetTimeout limits how long DDL waits for the reset of one counter.
const resetTimeout = 10 * time.Second

var counterSettings = &pool.Settings{SQL: autoinc.SessionSQL, Key: "counter"}

// WithCounter implements dml.Session.
func (r *Statement) WithCounter(
	ctx context.Context, t autoinc.Table, use func(context.Context, *autoinc.Counters, *autoinc.Table) error,
) error {
	k := r.snap.Keyspaces[t.Keyspace]
	if k == nil || len(k.Shards) == 0 {
		return errcode.New(errcode.KeyspaceIncomplete, t.Keyspace, "any key")
	}
	t.Database, t.Layout, t.Term = k.DBName, r.snap.Layout, k.Shards[0].Term
	// The counter's record is in the sidecar database, which only the gateway's account may use.
	// That account must not open the table itself.
	t.Records = r.b.counterServer(k.Shards[0], gatewayIdentity)
	for _, sh := range k.Shards {
		t.Shards = append(t.Shards, r.b.counterServer(sh, SharedIdentity))
	}
	ctx, end := r.b.waitContextWithin(ctx)
	defer end()
	if err := use(ctx, &r.b.cfg.counters, &t); err != nil {
		return r.b.orInterrupted(errcode.Wrap(errcode.CounterUnavailable, err, t.Name))
	}
	return nil
}

// ResetCounter restarts a table's AUTO_INCREMENT counter after DDL. A failure only leaves a gap.
func (b *Backend) ResetCounter(keyspace, table string) {
	k := b.cfg.Targets.Current().Keyspaces[keyspace]
	if k == nil || len(k.Shards) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(b.ctx, resetTimeout)
	defer cancel()
	if err := autoinc.Reset(ctx, b.counterServer(k.Shards[0], gatewayIdentity), k.DBName, table); err != nil {
		b.cfg.Log.Info("cannot reset an AUTO_INCREMENT counter", "keyspace", keyspace, "table", table, "error", err)
	}
	// This gateway may still have values from before the reset.
	b.cfg.counters.Suspect(&autoinc.Table{Keyspace: keyspace, Name: table})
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
			res, err := b.queryCounter(ctx, ep, as, sql)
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
	ctx context.Context, ep *discovery.Endpoint, as identify, sql string,
) (res autoinc.Result, err error) {
	write := !parse.Cursor(parse.Lexemes([]byte(sql), parse.Mode{})).Is("SELECT")
	// A stalled server can still answer reads.
	if err := ep.Pool.Stalled(); write && err != nil {
		return res, err
	}
	var class pool.Class
	c, err := b.connectScratch(ctx, ep, as, class, counterSettings)
	if err != nil {
		return res, err
	}
	defer c.Release()
	c.SetWriting(write)
	rows, err := c.QueryBytes(ctx, []byte(sql))
	if err != nil {
		return res, err
	}
	if rows.Next() {
		res.Value = string(rows.Values()[0])
	}
	err = rows.Close()
	res.Affected, res.InsertID = rows.OK().Affected, rows.OK().InsertID
	return res, err
}
