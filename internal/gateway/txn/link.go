package txn

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
)

const (
	// spareTickets is the number of tickets that a link holds in advance.
	spareTickets = 16
	// linkTimeout limits the login and each statement of a link.
	linkTimeout = 10 * time.Second
	// linkIdleTime is how long an unused link stays open. It exceeds the life of a hold.
	linkIdleTime = 2 * decisionTimeout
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
			if attempt > 0 { // the first link may have been stale
				return nil, "", fmt.Errorf("signal connection to %s: %w", p.Addr(), l.err)
			}
		}
	}
}

func (ls *links) get(p *pool.Pool) (*link, error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.closed {
		return nil, errLinkClosed
	}
	if l := ls.open[p]; l != nil {
		return l, nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &link{
		tickets: make(chan redo.Ticket, spareTickets), work: make(chan struct{}, 1), cancel: cancel,
		dead: make(chan struct{}),
	}
	if ls.open == nil {
		ls.open = map[*pool.Pool]*link{}
	}
	ls.open[p] = l
	ls.wg.Go(func() {
		defer cancel()
		err := l.run(ctx, p)
		ls.mu.Lock()
		delete(ls.open, p)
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
func (l *link) run(ctx context.Context, p *pool.Pool) error {
	login, cancel := context.WithTimeout(ctx, linkTimeout)
	c, err := p.DialUnpooled(login, "DO 0")
	cancel()
	if err != nil {
		return err
	}
	defer c.Close()
	kill := func() { _ = c.Kill() } // it may be closed already
	defer context.AfterFunc(ctx, kill)()
	timer := time.AfterFunc(linkIdleTime, l.cancel)
	defer timer.Stop()
	for {
		select {
		case <-l.work:
		case <-ctx.Done():
			return errLinkClosed
		}
		timer.Reset(linkTimeout)
		if err := l.flush(context.WithoutCancel(ctx), c); err != nil {
			return err
		}
		timer.Reset(linkIdleTime)
	}
}

// flush sends the queued changes.
func (l *link) flush(ctx context.Context, c *client.Conn) error {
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

// retire releases a lock with the link's next statement.
func (l *link) retire(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.release = append(l.release, name)
	}
}
