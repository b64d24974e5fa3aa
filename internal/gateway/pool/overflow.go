package pool

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// maxOverflowConns is the number of connections beyond the pool limit that ExecOverflow may use.
// Its statements take about a millisecond, so eight connections handle thousands per second.
const maxOverflowConns = 8

// overflowRetryDelay is the delay before an overflow connection redials a server that is at its
// connection limit. Together they dial once per fullRetryDelay.
const overflowRetryDelay = maxOverflowConns * fullRetryDelay

// overflowSet holds the connections for ExecOverflow.
type overflowSet struct {
	slots chan struct{}
	idle  []overflowConn          // most recently used last; guarded by Pool.mu
	busy  map[*client.Conn]*usage // guarded by Pool.mu
}

type overflowConn struct {
	*client.Conn
	idleAt time.Time
}

// ExecOverflow runs one autocommit statement on a connection outside the pool limit. It is for
// callers that already hold a pooled connection, which could deadlock if they all waited for a
// second one. The statement counts as a write, so it is not sent to a stalled server.
func (p *Pool) ExecOverflow(ctx context.Context, sql []byte) (wire.OK, error) {
	c, err := p.GetOverflow(ctx)
	if err != nil {
		return wire.OK{}, err
	}
	defer p.PutOverflow(c)
	return c.Send(ctx, sql).Wait()
}

// GetOverflow is like ExecOverflow for several short statements. The caller must call PutOverflow.
func (p *Pool) GetOverflow(ctx context.Context) (c *client.Conn, err error) {
	timer := time.NewTimer(p.cfg.Wait)
	defer timer.Stop()
	select {
	case p.overflow.slots <- struct{}{}:
	case <-timer.C:
		return nil, fmt.Errorf("%w: all %d overflow connections to %s were busy for %s",
			ErrExhausted, maxOverflowConns, p.Addr(), p.cfg.Wait)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if err = p.Stalled(); err == nil {
		c, err = p.getOverflow(ctx, timer.C)
	}
	if err != nil {
		<-p.overflow.slots
		return nil, err
	}
	p.mu.Lock()
	p.overflow.busy[c] = new(usage)
	p.mu.Unlock()
	return c, nil
}

// getOverflow returns a live idle overflow connection or dials a new one. If the server is at its
// connection limit, it retries until timeout fires.
func (p *Pool) getOverflow(ctx context.Context, timeout <-chan time.Time) (*client.Conn, error) {
	for {
		c, err := p.idleOverflow()
		if c != nil || err != nil {
			return c, err
		}
		c, err = p.login(ctx, p.ownConfig())
		if err == nil {
			return c, nil
		}
		if !isTooManyConnections(err) {
			return nil, fmt.Errorf("connect to server %s: %w", p.Addr(), err)
		}
		p.refused.Add(1)
		select {
		case <-time.After(overflowRetryDelay):
		case <-timeout:
			return nil, fmt.Errorf("%w: server %s, waited %s: %v", ErrFull, p.Addr(), p.cfg.Wait, err)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// idleOverflow returns an idle connection that the server has not closed, or nil.
func (p *Pool) idleOverflow() (*client.Conn, error) {
	for {
		p.mu.Lock()
		if p.closed {
			p.mu.Unlock()
			return nil, ErrClosed
		}
		n := len(p.overflow.idle)
		if n == 0 {
			p.mu.Unlock()
			return nil, nil
		}
		c := p.overflow.idle[n-1]
		p.overflow.idle = p.overflow.idle[:n-1]
		p.mu.Unlock()
		if c.Wire().CheckIdle() == nil {
			return c.Conn, nil
		}
		_ = c.Close() // the server has closed it already
	}
}

// PutOverflow returns a connection from GetOverflow. The caller must close it first if it has a
// transaction or changed settings.
func (p *Pool) PutOverflow(c *client.Conn) {
	defer func() { <-p.overflow.slots }()
	p.mu.Lock()
	delete(p.overflow.busy, c)
	keep := !p.closed && !c.Broken()
	if keep {
		p.overflow.idle = append(p.overflow.idle, overflowConn{c, time.Now()})
	}
	p.mu.Unlock()
	if !keep {
		_ = c.Close() // the connection is being discarded
	}
}

// reapOverflow closes overflow connections that were last used before since.
func (p *Pool) reapOverflow(since time.Time) {
	p.mu.Lock()
	n := 0
	for n < len(p.overflow.idle) && p.overflow.idle[n].idleAt.Before(since) {
		n++
	}
	old := append([]overflowConn(nil), p.overflow.idle[:n]...)
	p.overflow.idle = append(p.overflow.idle[:0], p.overflow.idle[n:]...)
	p.mu.Unlock()
	for _, c := range old {
		_ = c.Close() // the connection is being discarded
	}
}

// DialUnpooled opens a connection that the caller owns and that does not count against the pool
// limit. It runs initSQL after login.
func (p *Pool) DialUnpooled(ctx context.Context, initSQL string) (*client.Conn, error) {
	if err := p.Hung(); err != nil {
		return nil, err
	}
	cfg := p.ownConfig()
	cfg.InitSQL = []string{initSQL}
	return client.Dial(ctx, cfg)
}
