package discovery

import (
	"context"
	"sync"
	"time"
)

// termCheckPause is how long ConfirmsTerm leaves etcd alone after a failed read.
const termCheckPause = 10 * time.Second

// termCheck limits ConfirmsTerm to one read at a time. An outage of etcd then delays one statement
// in each termCheckPause, and a busy gateway cannot overload etcd.
type termCheck struct {
	mu       sync.Mutex
	failedAt time.Time
}

// ConfirmsTerm reports whether etcd still has the term of a primary. A successor accepts no write
// before its own term is there. The watch cannot prove that, because it may be behind or cut off.
// The result is false in any doubt, and while another call is running.
func (w *Watcher) ConfirmsTerm(ctx context.Context, primary *Endpoint) bool {
	c := &w.termCheck
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	if time.Since(c.failedAt) < termCheckPause {
		return false
	}
	record, _, err := w.topo.Shard(ctx, primary.Keyspace, primary.Shard)
	if err != nil {
		c.failedAt = time.Now()
		return false
	}
	return record.GetTerm() == primary.term
}
