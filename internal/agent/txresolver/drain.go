package txresolver

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
)

const (
	// drainTimeout limits the wait for prepared participants. A healthy commit needs milliseconds,
	// and one whose coordinator is down must not hold up a reparent.
	drainTimeout      = 3 * time.Second
	drainPollInterval = 2 * time.Millisecond
)

// keys returns the commit keys that the server accepts.
func (r *Resolver) keys() (keys [][]byte) {
	for _, password := range r.cfg.App.Accepted() {
		keys = append(keys, redo.Key(password))
	}
	return keys
}

// Drain lets the prepared participants finish before a planned fence, which would otherwise roll
// them back and leave them to a replay. No further one can be prepared until the caller calls end.
// Gateways treat that refusal like one of a fenced server. A failure is only logged.
func (r *Resolver) Drain(ctx context.Context) (end func()) {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout+time.Second)
	defer cancel()
	// The fence disconnects the gateways' account, and the lock must outlast that.
	c, err := dial(ctx, r.cfg.Network, r.cfg.Addr, r.cfg.Admin, time.Second)
	if err != nil {
		r.cfg.Log.Warn("txn_not_drained", "error", err)
		return func() {}
	}
	if err := r.awaitPrepared(ctx, c); err != nil {
		r.cfg.Log.Warn("txn_not_drained", "error", err)
	}
	return func() { _ = c.Close() } // this releases the lock in any case
}

// awaitPrepared waits for the records that exist once c has the lock of redo.Drain. A participant
// saves its record before it looks at that lock, so no later record belongs to a prepared one.
func (r *Resolver) awaitPrepared(ctx context.Context, c *client.Conn) error {
	c.Prepend(redo.Drain(r.keys()...))
	sql := redo.SelectCoordinators()
	deadline := time.Now().Add(drainTimeout)
	return retry.Poll(ctx, drainPollInterval, func() (bool, error) {
		rows, err := query(ctx, c, sql)
		if err != nil {
			return false, err
		}
		var pending []string
		r.mu.Lock()
		for _, row := range rows {
			if state := r.retries[row[0]]; state == nil || !state.replayFailed {
				pending = append(pending, row[0])
			}
		}
		r.mu.Unlock()
		if len(pending) > 0 && time.Now().After(deadline) {
			return false, fmt.Errorf("transaction %s is still prepared, and will be replayed", pending[0])
		}
		sql = redo.SelectRecords(pending, false)
		return len(pending) == 0, nil
	})
}
