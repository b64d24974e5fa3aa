package reparent

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxSlotTime is how long a planned reparent may block the others: the drain timeout plus ten
	// times what the remaining work needs.
	maxSlotTime = drainTimeout + time.Second
	// maxSlotWait is how long a planned reparent waits for the slot before it proceeds without it.
	maxSlotWait = 5 * time.Second
)

// plannedQueue serializes the planned reparents of one control node. They share the node, the
// topology and often the database hosts, so running them together would buffer each shard's writes
// for longer. A reparent keeps the slot for the work after the promotion, which loads the hosts
// just as much. Emergency reparents bypass the queue.
type plannedQueue struct {
	slot    chan struct{}
	waiting *atomic.Int32
}

func newPlannedQueue() plannedQueue { return plannedQueue{make(chan struct{}, 1), new(atomic.Int32)} }

// hasWaiters reports whether other reparents are waiting for the slot.
func (t plannedQueue) hasWaiters() bool { return t.waiting.Load() > 0 }

// acquire waits for the slot, which is freed by the first call of release or after maxSlotTime. If
// the wait times out, the caller proceeds without the slot.
func (t plannedQueue) acquire(ctx context.Context) (release func()) {
	t.waiting.Add(1)
	defer t.waiting.Add(-1)
	limit := time.NewTimer(maxSlotWait)
	defer limit.Stop()
	select {
	case t.slot <- struct{}{}:
	case <-limit.C:
		return func() {}
	case <-ctx.Done():
		return func() {}
	}
	// The timer and the caller may both free the slot. A second receive would free another
	// reparent's.
	free := sync.OnceFunc(func() { <-t.slot })
	expiry := time.AfterFunc(maxSlotTime, free)
	return func() {
		expiry.Stop()
		free()
	}
}
