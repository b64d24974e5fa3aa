package budget

import (
	"context"
	"sync"
)

// Turns lets each user do one piece of costly work at a time. The zero value is ready to use, and
// is safe for concurrent use.
type Turns struct {
	mu     sync.Mutex
	byUser map[string]*turn // only users who have their turn or wait for it
}

type turn struct {
	taken    chan struct{} // has an element while a session has the turn
	sessions int           // that have the turn or wait for it
}

// Take waits for the turn of a user, and returns the function that ends it. It fails with the error
// of ctx.
func (t *Turns) Take(ctx context.Context, user string) (end func(), err error) {
	t.mu.Lock()
	if t.byUser == nil {
		t.byUser = map[string]*turn{}
	}
	own := t.byUser[user]
	if own == nil {
		own = &turn{taken: make(chan struct{}, 1)}
		t.byUser[user] = own
	}
	own.sessions++
	t.mu.Unlock()

	leave := func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		own.sessions--
		if own.sessions == 0 {
			delete(t.byUser, user)
		}
	}
	select {
	case own.taken <- struct{}{}:
		return func() {
			<-own.taken
			leave()
		}, nil
	case <-ctx.Done():
		leave()
		return nil, ctx.Err()
	}
}
