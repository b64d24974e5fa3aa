package pool

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// ExecOverflow runs one autocommit statement on an overflow connection. It is for callers that
// already hold a session's connection, which could deadlock if they all waited for a second one.
// The statement counts as a write, so it is not sent to a stalled server.
func (p *Pool) ExecOverflow(ctx context.Context, sql []byte) (wire.OK, error) {
	c, err := p.GetOverflow(ctx)
	if err != nil {
		return wire.OK{}, err
	}
	defer c.Release()
	return c.Send(ctx, sql).Wait()
}

// GetOverflow is like ExecOverflow for several short statements. The caller must close the
// connection before it releases it if it has a transaction or changed settings.
func (p *Pool) GetOverflow(ctx context.Context) (*Conn, error) {
	if err := p.Stalled(); err != nil {
		return nil, err
	}
	c, err := p.Acquire(ctx, Request{Use: Overflow})
	if err != nil {
		return nil, err
	}
	if err := p.Stalled(); err != nil { // Acquire may have waited
		c.Release()
		return nil, err
	}
	c.SetWriting(true)
	return c, nil
}

// DialUnpooled opens a connection of the gateway's account that the caller owns, and runs initSQL
// on it. The connection counts against the server's limit for the priority, so the caller should
// close it as soon as it is idle. If the server stays full, the error wraps ErrFull.
func (p *Pool) DialUnpooled(ctx context.Context, priority capacity.Priority, initSQL string) (*client.Conn, error) {
	cfg, err := p.ownConfig()
	if err != nil {
		return nil, err
	}
	cfg.InitSQL = []string{initSQL}
	deadline := time.Now().Add(p.cfg.Wait)
	for refusals := 0; ; refusals++ {
		c, err := p.dialUnpooled(ctx, cfg, priority)
		if !isRefusal(err) {
			return c, err
		}
		p.mu.Lock()
		p.noteRefusal(err)
		p.mu.Unlock()
		// The context's error would suggest that the server has not responded.
		if time.Now().After(deadline) || retry.Sleep(ctx, retryDelay(refusals)) != nil {
			p.timeouts.Add(1)
			return nil, p.fullError(err)
		}
	}
}

func (p *Pool) dialUnpooled(ctx context.Context, cfg client.Config, priority capacity.Priority) (*client.Conn, error) {
	if err := p.Hung(); err != nil {
		return nil, err
	}
	c, err := client.Dial(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if _, err := p.admit(ctx, c, priority); err != nil {
		_ = c.Close() // the connection is being discarded
		return nil, err
	}
	return c, nil
}

// CheckLogin logs in as the gateway and disconnects. If the server is full, the error wraps
// ErrFull.
func (p *Pool) CheckLogin(ctx context.Context) error {
	if err := p.Hung(); err != nil {
		return err
	}
	cfg, err := p.ownConfig()
	if err != nil {
		return err
	}
	c, err := client.Dial(ctx, cfg)
	if isRefusal(err) {
		return fmt.Errorf("%w: %v", ErrFull, err)
	}
	if err == nil {
		_ = c.Close() // the login has worked
	}
	return err
}

// maxKillConns is the number of connections that may be open at once to send KILL.
const maxKillConns = 4

// Kill kills the statement on server connection id, or the whole connection if hard is set. It
// blocks until the server responds.
func (p *Pool) Kill(ctx context.Context, id uint32, hard bool) error {
	return p.killAs(ctx, nil, id, hard)
}

// KillOnServer is Pool.Kill for c. It is safe for concurrent use.
func (c *Conn) KillOnServer(ctx context.Context, hard bool) error {
	// Every account may kill its own sessions, while the gateway's may be unable to kill others.
	if as := c.loggedInAs.Load(); c.pool.IsExternal() && as != nil {
		if c.pool.killAs(ctx, as, c.ConnectionID(), hard) == nil {
			return nil
		}
	}
	return c.pool.Kill(ctx, c.ConnectionID(), hard)
}

// KillAbandoned is KillOnServer for a statement whose client has gone. Such calls leave one
// connection to the others, so that a time limit or a deadlock does not wait for hundreds of them.
func (c *Conn) KillAbandoned(ctx context.Context, hard bool) error {
	// Among many that run SLEEP, MariaDB can take two seconds for one KILL. Such waits also end
	// when the server sees the end of its input. The response can still arrive.
	hangUp := time.AfterFunc(time.Second, func() { _ = c.CloseWrite() }) // it may be closed already
	defer hangUp.Stop()
	select {
	case c.pool.abandonedKills <- struct{}{}:
		defer func() { <-c.pool.abandonedKills }()
		return c.KillOnServer(ctx, hard)
	case <-ctx.Done():
		return fmt.Errorf("kill a statement on %s: %w", c.pool.Addr(), ctx.Err())
	}
}

func (p *Pool) killAs(ctx context.Context, as *Identity, id uint32, hard bool) error {
	p.killConns.enter()
	defer p.killConns.leave()
	select {
	case p.killSlots <- struct{}{}:
		defer func() { <-p.killSlots }()
	case <-ctx.Done():
		return fmt.Errorf("kill a statement on %s: %w", p.Addr(), ctx.Err())
	}
	// After a failure, a new connection shows whether the old one was at fault.
	if cc := p.killConns.take(as); cc != nil && p.killConns.send(ctx, killConn{cc, as}, id, hard) == nil {
		return nil
	}
	cfg, _, err := p.dialConfig(as)
	if err != nil {
		return err
	}
	// KILL must work when everything else waits. Asking whether the server has room would keep the
	// connection for as long as the KILL itself.
	cc, err := client.DialReserved(ctx, cfg)
	if err != nil {
		return fmt.Errorf("connect to server %s to kill a statement: %w", p.Addr(), err)
	}
	return p.killConns.send(ctx, killConn{cc, as}, id, hard)
}

// killConns keeps the connections that send KILL open for as long as any KILL is pending. On an
// overloaded server, a login for each of hundreds would take longer than their callers wait.
type killConns struct {
	mu      sync.Mutex
	pending int
	idle    []killConn
}

type killConn struct {
	*client.Conn
	as *Identity
}

func (k *killConns) enter() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pending++
}

func (k *killConns) leave() {
	var unused []killConn
	k.mu.Lock()
	k.pending--
	if k.pending == 0 {
		unused, k.idle = k.idle, nil
	}
	k.mu.Unlock()
	for _, c := range unused {
		_ = c.Close() // the connection is being discarded
	}
}

// take returns an idle connection of an identity, or nil if the caller must log in.
func (k *killConns) take(as *Identity) *client.Conn {
	k.mu.Lock()
	if len(k.idle) == 0 {
		k.mu.Unlock()
		return nil
	}
	c := k.idle[0]
	k.idle = k.idle[1:]
	k.mu.Unlock()
	if c.as != as {
		_ = c.Close() // the caller's login takes its place among the maxKillConns
		return nil
	}
	return c.Conn
}

// send kills on c, and then keeps c or closes it.
func (k *killConns) send(ctx context.Context, c killConn, id uint32, hard bool) error {
	if err := c.KillSession(ctx, uint64(id), hard); err != nil {
		_ = c.Close() // the connection is being discarded
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.idle = append(k.idle, c)
	return nil
}
