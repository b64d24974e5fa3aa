package backend

import (
	"context"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// setsTimestamp reports whether the client has set the timestamp variable itself.
func (b *Backend) setsTimestamp() bool {
	return b.Settings != nil && strings.Contains(b.Settings.SQL, "SESSION timestamp = ")
}

// setClock makes NOW() on c return the same time as on the statement's other connections. write is
// true if the next query on c changes rows.
func (r *Statement) setClock(ctx context.Context, c *pool.Conn, write bool) error {
	b := r.b
	if r.plan == nil || !r.plan.UsesClock || b.setsTimestamp() {
		return nil
	}
	if write && r.plan.Class == plan.Write && r.depth == 0 && b.Tx.implicit == 0 && r.now.Load() == 0 {
		return nil // a write outside EnterTxn is the statement's only one
	}
	r.now.CompareAndSwap(0, time.Now().UnixMicro())
	return c.SetClock(ctx, r.now.Load())
}

// resetClocks undoes setClock on the connections that the session keeps.
func (r *Statement) resetClocks() {
	if r.now.Load() != 0 {
		for _, p := range r.b.Tx.shardSessions {
			p.Conn.ResetClock()
		}
	}
}

// timeOf returns the value of NOW() for a query that was sent at the given time.
func (r *Statement) timeOf(sent time.Time) time.Time {
	if now := r.now.Load(); now != 0 {
		return time.UnixMicro(now)
	}
	return sent
}
