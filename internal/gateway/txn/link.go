package txn

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
)

const (
	// spareTickets is the number of tickets that a link holds in advance.
	spareTickets = 16
	// linkTimeout limits each statement of a link.
	linkTimeout = 10 * time.Second
)

var errLinkClosed = errors.New("the connection was closed")

// links holds the gateway's signal connection to each server that has had a participant recently.
type links struct {
	mu     sync.Mutex
	open   map[*pool.Pool]*link
	closed bool
	wg     sync.WaitGroup
}

// link is a signal connection; see redo.Ticket. One statement carries the signals of all
// transactions that are ready, and renews the spare tickets.
type link struct {
	tickets chan redo.Ticket
	work    chan struct{}
	cancel  context.CancelFunc
	dead    chan struct{} // closed after err is set

	mu            sync.Mutex
	take, release []string
	fallbacks     []func() // of the signals in take
	users         int      // transactions that have a ticket or wait for one
	err           error
}

// ticket returns an unused ticket on a server. The caller must signal or retire it.
func (ls *links) ticket(p *pool.Pool) (*link, redo.Ticket, error) {
	for attempt := 0; ; attempt++ {
		l, err := ls.get(p)
		if err != nil {
			return nil, "", err
		}
		if len(l.tickets) == 0 {
			l.wake()
		}
		select {
		case t := <-l.tickets:
			if len(l.tickets) == 0 {
				l.wake() // others may be waiting
			}
			return l, t, nil
		case <-l.dead:
			// The first link may have been stale. If it found no connection, it has already waited.
			if attempt > 0 || pool.IsBusy(l.err) {
				return nil, "", fmt.Errorf("signal connection to %s: %w", p.Addr(), l.err)
			}
		}
	}
}

// get returns the link to a server, and counts the caller as a user until it retires a lock.
func (ls *links) get(p *pool.Pool) (*link, error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.closed {
		return nil, errLinkClosed
	}
	if l := ls.open[p]; l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.users++
		return l, nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &link{
		tickets: make(chan redo.Ticket, spareTickets), work: make(chan struct{}, 1), cancel: cancel,
		dead: make(chan struct{}), users: 1,
	}
	if ls.open == nil {
		ls.open = map[*pool.Pool]*link{}
	}
	ls.open[p] = l
	ls.wg.Go(func() {
		defer cancel()
		err := ls.run(ctx, l, p)
		ls.mu.Lock()
		// A link that was idle has removed itself, and may have a successor by now.
		if ls.open[p] == l {
			delete(ls.open, p)
		}
		ls.mu.Unlock()
		l.fail(err)
	})
	return l, nil
}

func (ls *links) close() {
	ls.mu.Lock()
	ls.closed = true
	for _, l := range ls.open {
		l.cancel()
	}
	ls.mu.Unlock()
	ls.wg.Wait()
}

// run serves the link until it fails or is idle.
func (ls *links) run(ctx context.Context, l *link, p *pool.Pool) error {
	// This is usually the connection that has just saved the redo record, so that a commit needs
	// only one on a full server.
	c, err := p.Acquire(ctx, pool.Request{Use: pool.Overflow})
	if err != nil {
		return err
	}
	// Only closing the connection releases its spare tickets.
	defer c.Discard()
	kill := func() { _ = c.Kill() } // it may be closed already
	defer context.AfterFunc(ctx, kill)()
	timeout := time.AfterFunc(linkTimeout, l.cancel)
	defer timeout.Stop()
	idle := time.NewTimer(c.IdleTime())
	defer idle.Stop()
	for {
		timeout.Stop()
		select {
		case <-l.work:
			timeout.Reset(linkTimeout)
			if err := l.flush(context.WithoutCancel(ctx), c); err != nil {
				return err
			}
		case <-idle.C:
			if ls.removeIfUnused(l, p) {
				return errLinkClosed
			}
		case <-ctx.Done():
			return errLinkClosed
		}
		idle.Reset(c.IdleTime())
	}
}

// removeIfUnused keeps new transactions from a link that has no work left, and reports whether it
// did. Closing a link that is in use would tell the participants that their gateway has died.
func (ls *links) removeIfUnused(l *link, p *pool.Pool) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users > 0 || len(l.take) > 0 {
		return false
	}
	delete(ls.open, p)
	return true
}

// flush sends the queued changes.
func (l *link) flush(ctx context.Context, c *pool.Conn) error {
	l.mu.Lock()
	take, release, signals := l.take, l.release, len(l.fallbacks)
	l.take, l.release = nil, nil
	l.mu.Unlock()
	fresh := make([]redo.Ticket, spareTickets-len(l.tickets))
	for i := range fresh {
		fresh[i] = redo.NewTicket(c.ConnectionID(), rand.Text())
		take = append(take, fresh[i].Lock())
	}
	if len(take)+len(release) == 0 {
		return nil
	}
	if _, err := c.Exec(ctx, redo.ChangeLocks(take, release)); err != nil {
		return err
	}
	// The fallbacks stay until the server has confirmed their signals, so that fail can start them.
	l.mu.Lock()
	l.fallbacks = l.fallbacks[signals:]
	l.mu.Unlock()
	for _, t := range fresh {
		l.tickets <- t // there is room, because this is the only sender
	}
	return nil
}

func (l *link) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
	close(l.dead)
	for _, f := range l.fallbacks {
		go f()
	}
	l.take, l.release, l.fallbacks = nil, nil, nil
}

func (l *link) wake() {
	select {
	case l.work <- struct{}{}:
	default:
	}
}

// signal sends a decision without waiting. If the link fails first, it starts fallback in a
// goroutine. The caller must retire the outcome lock once the participant has responded.
func (l *link) signal(t redo.Ticket, v redo.Decision, fallback func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		go fallback()
		return
	}
	l.take, l.release = append(l.take, t.Outcome(v)), append(l.release, t.Lock())
	l.fallbacks = append(l.fallbacks, fallback)
	l.wake()
}

// retire ends the caller's use of the link, and releases its lock with the link's next statement.
func (l *link) retire(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.users--
	if l.err == nil {
		l.release = append(l.release, name)
	}
}
