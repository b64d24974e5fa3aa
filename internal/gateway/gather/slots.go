package gather

import (
	"context"
	"slices"
	"sync"
	"time"
)

// slots limits the statements that gather at once, and divides the limit among users by the rules
// of the connection pools. It is safe for concurrent use.
type slots struct {
	limit int

	mu    sync.Mutex
	inUse int
	// held has the users who hold slots, and their numbers.
	held map[string]int
	// queue is in the order of arrival. It has only waiters that admits refuses.
	queue []*waiter
}

// waiter is a statement that waits for a slot.
type waiter struct {
	user string
	// granted is closed once the waiter holds a slot.
	granted chan struct{}
}

// admits reports whether a user may take another slot. The last quarter of the slots is for users
// who hold less than a quarter of that, so no user's statements can keep out those of another.
func (s *slots) admits(user string) bool {
	limit, reserve := s.limit, (s.limit+2)/4
	if s.held[user] >= max(1, reserve/4) {
		limit -= reserve
	}
	return s.inUse < limit
}

func (s *slots) take(user string) {
	s.inUse++
	s.held[user]++
}

// acquire reports whether the user has got a slot before the timeout or the end of ctx.
func (s *slots) acquire(ctx context.Context, user string, timeout time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.admits(user) {
		s.take(user)
		return true
	}
	w := &waiter{user: user, granted: make(chan struct{})}
	s.queue = append(s.queue, w)
	s.mu.Unlock()
	select {
	case <-w.granted:
	case <-ctx.Done():
	case <-time.After(timeout):
	}
	s.mu.Lock()
	// Only the queue shows whether a release has granted the slot since the wait ended.
	at := slices.Index(s.queue, w)
	if at >= 0 {
		s.queue = slices.Delete(s.queue, at, at+1)
	}
	return at < 0
}

// release frees a slot. Among the waiters that are admitted then, it serves first the one whose
// user holds the fewest slots.
func (s *slots) release(user string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse--
	s.held[user]--
	if s.held[user] == 0 {
		delete(s.held, user)
	}
	for {
		next := -1
		for i, w := range s.queue {
			holdsFewer := next < 0 || s.held[w.user] < s.held[s.queue[next].user]
			if holdsFewer && s.admits(w.user) {
				next = i
			}
		}
		if next < 0 {
			return
		}
		s.take(s.queue[next].user)
		close(s.queue[next].granted)
		s.queue = slices.Delete(s.queue, next, next+1)
	}
}

func (s *slots) waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue)
}
