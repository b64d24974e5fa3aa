package pool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// take waits until the claim has an idle connection or may log in.
func (p *Pool) take(ctx context.Context, l *lane, c *claim) (grant, error) {
	p.mu.Lock()
	now := time.Now()
	if l.forClients() && c.needsTicket() {
		var isAdmitted bool
		if c.ticket, isAdmitted = p.admission.TryAdmit(c.Holder.Statement, now); !isAdmitted {
			if err := p.awaitAdmission(ctx, c, now); err != nil {
				p.mu.Unlock()
				return grant{}, err
			}
			now = time.Now()
		}
	}
	if p.closed {
		p.mu.Unlock()
		return grant{}, ErrClosed
	}
	c.share = l.shareOf(c.Identity)
	// A new request must not overtake the queue.
	if len(l.queue) == 0 && l.admits(c) {
		shortageEnded := l.logins == 0 && c.refusal == nil
		if shortageEnded {
			l.refusals = 0
		}
		if g, ok := l.tryGrant(c, p.load, now); ok {
			p.mu.Unlock()
			return g, nil
		}
	}
	if c.since.IsZero() {
		c.since = now
		p.waits.Add(1)
	}
	w := &waiter{claim: *c, granted: make(chan grant, 1)}
	l.enqueue(w)
	p.dispatch(l, now)
	p.mu.Unlock()

	c.Holder.addWaits(1)
	defer c.Holder.addWaits(-1)
	timeout := time.NewTimer(cmp.Or(min(c.BriefWait, p.cfg.Wait), p.cfg.Wait) - now.Sub(c.since))
	defer timeout.Stop()
	select {
	case g := <-w.granted:
		return g, g.err
	case <-timeout.C:
	case <-ctx.Done():
	}
	return p.stopWaiting(ctx, l, w)
}

// stopWaiting ends the wait of a waiter whose time is up or whose context is done.
func (p *Pool) stopWaiting(ctx context.Context, l *lane, w *waiter) (grant, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// A grant has arrived at the same moment. The caller releases it like any other.
	if !l.dequeue(w) {
		g := <-w.granted
		return g, g.err
	}
	if err := ctx.Err(); err != nil {
		return grant{}, err
	}
	if w.BriefWait > 0 {
		return grant{}, ErrExhausted
	}
	if !l.admits(&w.claim) {
		p.timeouts.Add(1)
		return grant{}, fmt.Errorf("%w: %d of %d %s connections to %s were busy for %s",
			ErrExhausted, l.inUse(), l.limit, l.use, p.Addr(), p.cfg.Wait)
	}
	// It has only waited for other logins to finish. Its own shows what is wrong, if anything.
	priority := l.priority(&w.claim, time.Now())
	if w.refusal == nil && !p.load.Full(priority) {
		return l.grantLogin(&w.claim, priority), nil
	}
	p.timeouts.Add(1)
	return grant{}, p.fullError(p.lastRefusal)
}

// fullError returns ErrFull with the reason for the last refusal, which may be nil.
func (p *Pool) fullError(refusal error) error {
	if refusal == nil {
		return fmt.Errorf("%w: server %s, waited up to %s", ErrFull, p.Addr(), p.cfg.Wait)
	}
	return fmt.Errorf("%w: server %s, waited up to %s: %v", ErrFull, p.Addr(), p.cfg.Wait, refusal)
}

// dispatch serves as many waiters as possible. It must follow each change that can unblock one. The
// caller must hold p.mu.
func (p *Pool) dispatch(l *lane, now time.Time) {
	for len(l.queue) > 0 {
		// Nothing else may happen on this lane when logins are allowed again.
		if len(l.idle) == 0 && now.Before(l.retryAt) {
			l.retry.Reset(l.retryAt.Sub(now))
			return
		}
		w := l.next()
		if w == nil {
			return
		}
		g, ok := l.tryGrant(&w.claim, p.load, now)
		if !ok { // the end of a login in progress dispatches again
			return
		}
		l.dequeue(w)
		w.granted <- g
	}
}

// failWaiters ends all waits of a lane with err. The caller must hold Pool.mu.
func (l *lane) failWaiters(err error) {
	for _, w := range l.queue {
		w.share.waiting--
		w.granted <- grant{err: err}
	}
	l.queue = nil
}

// pauseLogins keeps the lane from logging in for a while. The caller must hold Pool.mu.
func (l *lane) pauseLogins(now time.Time) {
	// A pause that was extended again and again would never end.
	if !now.Before(l.retryAt) {
		l.retryAt = now.Add(retryDelay(l.refusals))
	}
}

// retryDelay is random, so that gateways neither log in together nor always in the same order.
func retryDelay(refusals int) time.Duration {
	delay := capacity.RetryDelay(refusals)
	return delay + rand.N(delay)
}

// errReserved means that a new connection was closed because of the limit for its priority.
var errReserved = errors.New("the rest are reserved for work in progress and for administration")

// isRefusal reports whether a login failed because of a connection limit: that of its priority,
// max_connections, the global max_user_connections, or an account's own limit.
func isRefusal(err error) bool {
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	if !fromServer {
		return errors.Is(err, errReserved)
	}
	if my.Errno == errno.UserLimitReached { // only the message says which of an account's limits it is
		return strings.Contains(my.Message, "max_user_connections")
	}
	return my.Errno == errno.TooManyConnections || my.Errno == errno.TooManyUserConnections
}
