package pool

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// fullRetryDelay is the delay before a server that is at its connection limit is dialed again. One
// waiter, the prober, then dials. If it succeeds, the next waiter dials immediately, so at most one
// login is in progress.
const fullRetryDelay = 50 * time.Millisecond

// grant is sent to a queued waiter to wake it.
type grant struct {
	conn  *Conn
	slot  bool // a slot is reserved; the waiter must dial
	probe bool // the waiter must check whether the server is still full
}

// waiter is the state of one call to Get.
type waiter struct {
	deadline time.Time // set on the first wait
	isProber bool      // this waiter redials the full server
	probeDue bool      // it is time to redial
	lastErr  error     // the server's last rejection of this waiter
}

// popWaiter removes and returns the first waiter. The caller must hold p.mu, and the queue must not
// be empty.
func (p *Pool) popWaiter() chan grant {
	ch := p.waiters[0]
	p.waiters = append(p.waiters[:0], p.waiters[1:]...)
	return ch
}

// await waits for a grant on ch, which the caller has queued. It returns the zero grant when it is
// time to probe a full server.
func (p *Pool) await(ctx context.Context, w *waiter, ch chan grant) (grant, error) {
	p.waits.Add(1)
	now := time.Now()
	if w.deadline.IsZero() {
		w.deadline = now.Add(p.cfg.Wait)
	}
	left := w.deadline.Sub(now)
	if w.isProber {
		left = min(left, fullRetryDelay)
	}
	timer := time.NewTimer(left)
	defer timer.Stop()
	select {
	case g, ok := <-ch:
		if !ok {
			return grant{}, ErrClosed
		}
		w.isProber, w.probeDue = w.isProber || g.probe, w.probeDue || g.probe
		return g, nil
	case <-timer.C:
	case <-ctx.Done():
	}
	// Read the state before leaving the queue: the prober clears it when it finds the queue empty.
	p.mu.Lock()
	full := p.full
	p.mu.Unlock()
	if g, ok := p.removeWaiter(ch); !ok {
		// A grant arrived concurrently. Return its connection or slot to the pool.
		w.isProber = w.isProber || g.probe
		switch {
		case g.conn != nil:
			p.Put(g.conn)
		case g.slot:
			p.releaseSlot()
		}
	}
	switch {
	case ctx.Err() != nil:
		return grant{}, ctx.Err()
	case w.isProber && time.Now().Before(w.deadline):
		w.probeDue = true
		return grant{}, nil
	}
	p.timeouts.Add(1)
	return grant{}, p.timeoutError(w, full)
}

// removeWaiter removes ch from the queue. If ch was already dequeued, it returns the grant sent to
// it and false.
func (p *Pool) removeWaiter(ch chan grant) (grant, bool) {
	p.mu.Lock()
	for i, c := range p.waiters {
		if c == ch {
			p.waiters = append(p.waiters[:i], p.waiters[i+1:]...)
			p.mu.Unlock()
			return grant{}, true
		}
	}
	p.mu.Unlock()
	return <-ch, false // the zero grant if the pool was closed
}

// timeoutError returns the error for a waiter that timed out. full means that the server was at its
// connection limit.
func (p *Pool) timeoutError(w *waiter, full bool) error {
	if !full {
		return fmt.Errorf("%w: %d of %d connections to %s were busy for %s",
			ErrExhausted, p.cfg.Max, p.cfg.Max, p.Addr(), p.cfg.Wait)
	}
	if w.lastErr != nil {
		return fmt.Errorf("%w: server %s, waited %s: %v", ErrFull, p.Addr(), p.cfg.Wait, w.lastErr)
	}
	return fmt.Errorf("%w: server %s, waited %s", ErrFull, p.Addr(), p.cfg.Wait)
}

// markFull records that the server rejected w's login with err because of its connection limit. If
// there is no prober yet, w becomes the prober.
func (p *Pool) markFull(w *waiter, err error) {
	p.refused.Add(1)
	w.lastErr, w.probeDue = err, false
	p.mu.Lock()
	if !p.full {
		p.full, w.isProber = true, true
	}
	p.mu.Unlock()
}

// endProbe passes the prober role from w to the next waiter, or clears the full state if there is
// none. failed means that the dial failed for a reason other than the connection limit. In that
// case all waiters dial normally.
func (p *Pool) endProbe(w *waiter, failed bool) {
	if !w.isProber {
		return
	}
	w.isProber, w.probeDue = false, false
	p.mu.Lock()
	if !failed && len(p.waiters) > 0 {
		ch := p.popWaiter()
		p.mu.Unlock()
		ch <- grant{probe: true}
		return
	}
	p.full = false
	var granted []chan grant
	for len(p.waiters) > 0 && p.open < p.cfg.Max {
		p.open++
		granted = append(granted, p.popWaiter())
	}
	p.mu.Unlock()
	for _, ch := range granted {
		ch <- grant{slot: true}
	}
}

// isTooManyConnections reports whether err is a connection limit error: max_connections, the global
// max_user_connections, or an account's own limit.
func isTooManyConnections(err error) bool {
	var my *wire.MySQLError
	if !errors.As(err, &my) {
		return false
	}
	if my.Errno == errno.UserLimitReached { // only the message says which of an account's limits it is
		return strings.Contains(my.Message, "max_user_connections")
	}
	return my.Errno == errno.TooManyConnections || my.Errno == errno.TooManyUserConnections
}
