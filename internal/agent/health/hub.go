package health

import (
	"context"
	"sync"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// Hub holds the latest status and notifies waiters of updates. A published status must not be
// modified.
type Hub struct {
	mu   sync.Mutex
	last *tabletv1.FullStatus
	next chan struct{}
}

// NewHub creates a hub with no status.
func NewHub() *Hub { return &Hub{next: make(chan struct{})} }

// Publish stores s as the latest status and wakes all waiters.
func (h *Hub) Publish(s *tabletv1.FullStatus) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last = s
	close(h.next)
	h.next = make(chan struct{})
}

// Last returns the last status, nil if there was none, and a channel that closes when there is a
// newer one.
func (h *Hub) Last() (*tabletv1.FullStatus, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.last, h.next
}

// Wait blocks until there is a status other than seen, which may be nil, or until ctx is done. A
// slow reader skips intermediate statuses and gets the latest.
func (h *Hub) Wait(ctx context.Context, seen *tabletv1.FullStatus) (*tabletv1.FullStatus, error) {
	for {
		last, next := h.Last()
		if last != nil && last != seen {
			return last, nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
