package pool

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// shares divides a pool's connections among users. The last tenth is reserved for users who hold
// less than a quarter of that, and a free connection goes to the waiting user who holds the fewest.
type shares struct {
	max int

	mu    sync.Mutex
	inUse int
	users map[string]*share
	queue []*shareWaiter // oldest first
}

// share counts the connections that one user holds or waits for.
type share struct{ inUse, waiting int }

type shareWaiter struct {
	share    *share
	admitted chan struct{}
}

// admits reports whether u may take a connection. The caller must hold s.mu.
func (s *shares) admits(u *share) bool {
	reserve := s.max / 10
	return s.inUse < s.max-reserve || s.inUse < s.max && u.inUse < max(1, reserve/4)
}

// acquire counts one connection for user. If it returns a waiter, that happens only when the waiter
// is admitted, and the caller must wait for that or call cancel.
func (s *shares) acquire(user string) (*share, *shareWaiter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.users[user]
	if u == nil {
		u = &share{}
		s.users[user] = u
	}
	if s.admits(u) {
		s.inUse++
		u.inUse++
		return u, nil
	}
	w := &shareWaiter{u, make(chan struct{})}
	u.waiting++
	s.queue = append(s.queue, w)
	return u, w
}

// release returns one connection of u, which may be nil.
func (s *shares) release(u *share) {
	if u == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse--
	u.inUse--
	if len(s.queue) == 0 {
		return
	}
	w := slices.MinFunc(s.queue, func(a, b *shareWaiter) int { return a.share.inUse - b.share.inUse })
	if s.admits(w.share) {
		s.dequeue(w)
		s.inUse++
		w.share.inUse++
		close(w.admitted)
	}
}

func (s *shares) dequeue(w *shareWaiter) bool {
	i := slices.Index(s.queue, w)
	if i >= 0 {
		s.queue = slices.Delete(s.queue, i, i+1)
		w.share.waiting--
	}
	return i >= 0
}

// cancel withdraws a waiter, which may just have been admitted.
func (s *shares) cancel(w *shareWaiter) {
	s.mu.Lock()
	queued := s.dequeue(w)
	s.mu.Unlock()
	if !queued {
		s.release(w.share)
	}
}

func (s *shares) waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue)
}

// prune forgets the users who have no connection.
func (s *shares) prune() {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.users, func(_ string, u *share) bool { return *u == share{} })
}

// GetAs is like Get for a user, who may have to wait for their share of the pool.
func (p *Pool) GetAs(ctx context.Context, id *Identity, class Class, settings *Settings) (*Conn, error) {
	if id == nil {
		return p.Get(ctx, class, settings)
	}
	var w waiter
	u, queued := p.shares.acquire(id.User)
	if queued != nil {
		if err := p.awaitShare(ctx, &w, queued); err != nil {
			p.shares.cancel(queued)
			return nil, err
		}
	}
	c, err := p.get(ctx, w, stackKey{class, settings, id})
	if err != nil {
		p.shares.release(u)
		return nil, err
	}
	c.share = u
	return c, nil
}

func (p *Pool) awaitShare(ctx context.Context, w *waiter, queued *shareWaiter) error {
	p.waits.Add(1)
	w.deadline = time.Now().Add(p.cfg.Wait)
	select {
	case <-queued.admitted:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-p.closing:
		return ErrClosed
	case <-time.After(p.cfg.Wait):
		p.timeouts.Add(1)
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.timeoutError(w, p.full)
	}
}

// takeShare detaches the connection from its user's share.
func (c *Conn) takeShare() *share {
	u := c.share
	c.share = nil
	return u
}
