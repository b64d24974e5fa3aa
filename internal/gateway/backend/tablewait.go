package backend

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// A read view keeps the metadata locks of its queries until it ends. If one view waits behind an
// ALTER TABLE on the first shard and another on the second, each can block the ALTER that the other
// waits for. No server sees that cycle, so a view that waits for a table gives up its other shards.

// watchTableWaits calls giveUpSnapshots if one of the view's queries waits for a table. The caller
// must call stop, without v.mu, before the attempt ends.
func (r *Statement) watchTableWaits(v *readView) (stop func()) {
	// Most statements end before the first check, and a long one needs only a few.
	const firstDelay, maxDelay = time.Second, 8 * time.Second
	ctx, cancel := context.WithCancel(r.b.WaitContext())
	done := make(chan struct{})
	timer := time.AfterFunc(firstDelay, func() {
		defer close(done)
		for delay := firstDelay; !r.waitsForTable(ctx, v); delay = min(2*delay, maxDelay) {
			if retry.Sleep(ctx, delay) != nil {
				return
			}
		}
		r.giveUpSnapshots(v)
	})
	return func() {
		cancel()
		if !timer.Stop() {
			<-done
		}
	}
}

// waitsForTable reports whether a server says that one of the view's queries waits for a table.
func (r *Statement) waitsForTable(ctx context.Context, v *readView) bool {
	var waiting []*heldConn
	v.mu.Lock()
	for _, held := range v.held {
		if held.busy && held.Wire().Transferring() {
			waiting = append(waiting, held)
		}
	}
	v.mu.Unlock()
	for _, held := range waiting {
		// An account sees its own connections without a privilege. After an error, the next check
		// asks again.
		c, err := r.b.connectScratch(ctx, held.shard, held.endpoint, r.b.identity, r.b.Class, nil)
		if err != nil {
			continue
		}
		_, rows, err := c.QueryAll(ctx, fmt.Sprintf("SELECT 1 FROM information_schema.PROCESSLIST "+
			"WHERE ID = %d AND STATE LIKE 'Waiting for table%%'", held.ConnectionID()))
		if err != nil && isConnBroken(err) {
			c.Discard()
		}
		c.Release()
		if len(rows) > 0 {
			return true
		}
	}
	return false
}

// giveUpSnapshots releases the view's idle connections. finishHeld releases the others. The waiting
// query goes on, so the session's lock_wait_timeout applies, and the attempt is repeated after it.
func (r *Statement) giveUpSnapshots(v *readView) {
	var idle []*heldConn
	v.mu.Lock()
	v.spoiled = true
	for name, held := range v.held {
		if !held.busy {
			idle = append(idle, held)
			delete(v.held, name)
		}
	}
	v.mu.Unlock()
	r.b.releaseHeld(idle)
}
