package backend

import (
	"cmp"
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// setsTimestamp reports whether the client has set the timestamp variable itself.
func (b *Backend) setsTimestamp() bool {
	return b.Settings != nil && b.Settings.SetsTimestamp
}

// needsFixedTime reports whether pl, which may be nil, must see the time of FixTime.
func (b *Backend) needsFixedTime(pl *plan.Plan) bool {
	readsClock := pl != nil && (pl.ReadsClock || pl.UsesClock)
	return b.fixedTime != 0 && readsClock
}

// ApplyFixedTime gives c the time of FixTime, if there is one. It is for queries without a plan.
// The connection is reset when the query's statement ends, or when it returns to its pool.
func (b *Backend) ApplyFixedTime(ctx context.Context, c *pool.Conn) error {
	if b.fixedTime == 0 || b.setsTimestamp() {
		return nil
	}
	return c.SetClock(ctx, b.fixedTime)
}

// setClock makes NOW() on c return the same time as on the statement's other connections. write is
// true if the next query on c changes rows.
func (r *Statement) setClock(ctx context.Context, c *pool.Conn, write bool) error {
	b := r.b
	usesClock := r.plan != nil && (r.plan.UsesClock || r.plan.RepeatableCall)
	needsClock := usesClock || b.needsFixedTime(r.plan)
	if !needsClock || b.setsTimestamp() {
		return nil
	}
	if b.fixedTime != 0 {
		r.now.Store(b.fixedTime)
		return c.SetClock(ctx, b.fixedTime)
	}
	// A write outside EnterTxn is the statement's only one, unless a read has set the clock before.
	inStatementTxn := r.depth > 0 || b.Tx.implicit > 0
	isFirstWrite := write && r.plan.Class == plan.Write && r.now.Load() == 0
	// A single query agrees with itself. It pays the round trip only if it may be replayed.
	if isFirstWrite && !inStatementTxn || r.plan.Fast != nil {
		b.txMu.Lock()
		p := b.ShardSessionOf(c)
		pins := p != nil && b.pinsClock(p, r.plan)
		b.txMu.Unlock()
		if !pins {
			return nil
		}
	}
	// The first of the concurrent queries chooses the time for all.
	r.now.CompareAndSwap(0, time.Now().UnixMicro())
	return c.SetClock(ctx, r.now.Load())
}

// resetClocks undoes setClock on the connections that the session keeps.
func (r *Statement) resetClocks() {
	// The other connections are reset when they return to their pools.
	if r.now.Load() != 0 {
		for _, p := range r.b.Tx.shardSessions {
			p.Conn.ResetClock()
		}
	}
}

// pinsClock reports whether the statement of pl must run on p at a time that a replay can repeat.
func (b *Backend) pinsClock(p *ShardSession, pl *plan.Plan) bool {
	if pl == nil {
		return false
	}
	writesTime := pl.UsesClock && pl.Class == plan.Write || pl.RepeatableCall
	// A time that the client has set is among the settings, which a replay restores.
	if !writesTime || b.setsTimestamp() {
		return false
	}
	// With its own clock, the first shard would have to be the coordinator. If there are other
	// shards, a later statement may need that role more.
	hasOtherShards := len(p.shard.Database.Shards) > 1 || len(b.cfg.Targets.Current().Keyspaces) > 1
	mayYieldRole := b.Tx.checksReplay() && p.unsafeReason == "" && hasOtherShards
	return mayYieldRole || b.mayBeReplayed(p, pl)
}

// PinClock fixes NOW() on p until AfterStatement, if the statement of pl may be replayed. An error
// is a *ConnLostError.
func (b *Backend) PinClock(p *ShardSession, pl *plan.Plan) error {
	isStep := b.needsFixedTime(pl) && !b.setsTimestamp()
	if !isStep && !b.pinsClock(p, pl) {
		return nil
	}
	if err := p.Conn.SetClock(b.ctx, cmp.Or(b.fixedTime, time.Now().UnixMicro())); err != nil {
		return &ConnLostError{Err: err}
	}
	return nil
}
