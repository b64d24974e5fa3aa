package pool

import (
	"context"
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/activity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// probeIdleTicks is the number of ticks for which an unused probe connection stays open.
const probeIdleTicks = 3

// watchdog bounds the waits on a server that is hung or cannot commit. It probes the server on a
// connection of its own, and only while a connection that has been in use for a whole tick waits
// for the server.
//
// It aborts a statement by closing its socket. It never sends KILL, which makes MariaDB complete a
// commit without its semi-sync ACK.
type watchdog struct {
	pool     *Pool
	detector stallDetector
	conn     *client.Conn // owned by the probe while one is running
}

// probeResult is the outcome of one probe. sample is zero if err is set.
type probeResult struct {
	sample activity.Sample
	err    error
}

// run watches the server until the pool is closed and has no connections left.
func (w *watchdog) run() {
	p, d := w.pool, &w.detector
	ctx, cancel := context.WithCancel(context.Background())
	var probes sync.WaitGroup
	defer w.disconnect()
	defer probes.Wait()
	defer cancel()
	ticker := time.NewTicker(d.tick)
	defer ticker.Stop()
	results, closing := make(chan probeResult, 1), p.closing
	probing, idle := false, 0
	for closing != nil || p.Stats().Open > 0 {
		select {
		case <-closing:
			closing = nil
		case r := <-results:
			probing = false
			if !isSilence(r.err) {
				d.observe(r.sample)
			}
		case <-ticker.C:
			slow, alive := p.age()
			suspect := d.silent != 0 || d.blocked != 0
			if !slow && !probing && !suspect {
				idle++
				if idle == probeIdleTicks {
					w.disconnect()
				}
				continue
			}
			d.advance(alive)
			if !probing {
				probing, idle = true, 0
				probes.Go(func() { results <- w.probe(ctx) })
			}
		}
		w.enforce()
	}
	p.setStall(nil)
}

// isSilence reports whether a probe got no reply. Any other failure, such as a refused connection,
// also ends the server's statements or says nothing about them.
func isSilence(err error) bool {
	timedOut := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.Is(err, syscall.ETIMEDOUT)
	return timedOut || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

func (w *watchdog) probe(ctx context.Context) (r probeResult) {
	cfg, err := w.pool.ownConfig()
	if err != nil {
		return probeResult{err: err}
	}
	cfg.ConnectTimeout, cfg.Database = w.pool.cfg.StallTimeout, "" // selecting a database can wait for DDL
	ctx, cancel := context.WithTimeout(ctx, cfg.ConnectTimeout)
	defer cancel()
	if w.conn == nil {
		if w.conn, r.err = client.Dial(ctx, cfg); r.err != nil {
			return r
		}
	}
	r.sample, r.err = activity.Read(ctx, w.conn)
	// The probe ignores the server's limits, because it must work when clients have filled the
	// server. In return it does not keep a connection that others need.
	if r.err != nil || w.pool.Short() {
		w.disconnect()
	}
	return r
}

func (w *watchdog) disconnect() {
	if w.conn != nil {
		_ = w.conn.Close() // the connection is being discarded
		w.conn = nil
	}
}

// enforce publishes the detector's verdict and aborts the statements that cannot complete.
func (w *watchdog) enforce() {
	p, d := w.pool, &w.detector
	before := p.stall.Load()
	wasStalled := before != nil && before.err != nil
	switch {
	case d.stalled():
		err := &StallError{Addr: p.Addr(), Timeout: d.timeout, Hung: d.hung(), Wait: d.sample.CommitWait}
		if !wasStalled {
			p.cfg.Log.Warn("server is stalled; rejecting writes", "server", p.Addr(), "error", err)
		}
		p.setStall(&stallState{err: err, ended: make(chan struct{})})
		p.abortStalled(d, err)
	case !d.suspected():
		if wasStalled {
			p.cfg.Log.Info("server is no longer stalled", "server", p.Addr())
		}
		p.setStall(nil)
	case before == nil || wasStalled:
		p.setStall(&stallState{ended: make(chan struct{})})
	}
}

// age counts one tick for everything in use. slow is true if a login, or a connection that waits
// for the server, has been busy since the previous tick. alive is true if one has completed.
func (p *Pool) age() (slow, alive bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.all {
		c.usage.ticks++
		// A transaction that waits for its client says nothing about the server.
		slow = slow || c.usage.ticks > 1 && c.Wire().Transferring()
	}
	for u := range p.logins {
		u.ticks++
		slow = slow || u.ticks > 1
	}
	// Idle connections are in p.all too, and must not count as busy.
	for use := range uses {
		for _, c := range p.lanes[use].idle {
			c.usage.ticks = 0
		}
	}
	alive, p.alive = p.alive, false
	return slow, alive
}

// abortStalled closes the connections that d selects. Their users get err.
func (p *Pool) abortStalled(d *stallDetector, err *StallError) {
	if err.Hung {
		p.DropIdle()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.all {
		if d.aborts(c.ConnectionID(), c.usage.ticks, c.usage.writing.Load()) {
			c.invalidated.Store(true)
			c.Wire().Abort(err)
		}
	}
	if err.Hung {
		for _, cancel := range p.logins {
			cancel()
		}
	}
}

// login opens a connection under the watchdog's supervision.
func (p *Pool) login(ctx context.Context, cfg client.Config) (*client.Conn, error) {
	if err := p.Hung(); err != nil {
		return nil, err
	}
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	u := new(usage)
	p.mu.Lock()
	p.logins[u] = cancel
	p.mu.Unlock()
	p.dials.Add(1)
	c, err := client.Dial(attempt, cfg)
	p.mu.Lock()
	delete(p.logins, u)
	p.alive = p.alive || err == nil
	p.mu.Unlock()
	if hung := p.Hung(); err != nil && hung != nil {
		return nil, hung
	}
	return c, err
}
