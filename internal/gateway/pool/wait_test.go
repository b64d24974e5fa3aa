package pool

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// startWaiters starts n callers that wait for a connection to a full server.
func startWaiters(t *testing.T, ctx context.Context, p *Pool, n int) (conns chan *Conn, errs chan error) {
	t.Helper()
	conns, errs = make(chan *Conn, n), make(chan error, n)
	for i := range n {
		go func() {
			c, err := p.Get(ctx, 0, nil)
			if err != nil {
				errs <- err
				return
			}
			conns <- c
		}()
		// One waiter at a time leaves the queue to try a login.
		waitFor(t, "another waiter is queued", func() bool { return p.Stats().Refused > 0 && p.Stats().Waiting >= i })
	}
	return conns, errs
}

func TestFullServerGetsFewLogins(t *testing.T) {
	const n = 30
	fullRetryDelay := capacity.RetryDelay(0)
	f := newFake(t)
	f.setMaxConns(2)
	p := newPool(f, 100, time.Minute)
	defer p.Close()
	a, b := get(t, p, 0, nil), get(t, p, 0, nil)
	began := time.Now()
	conns, _ := startWaiters(t, t.Context(), p, n)
	waitFor(t, "the server is tried again", func() bool { return f.refusals() >= 4 })
	// This bounds a rate from above, so a slow machine cannot fail it.
	if got, limit := f.refusals(), 1+int(time.Since(began)/fullRetryDelay); got > limit {
		t.Errorf("%d logins were refused, want at most %d: one each %s", got, limit, fullRetryDelay)
	}

	a.Release()
	if c := <-conns; c != a {
		t.Error("a released connection was not passed to a waiter")
	} else {
		c.Discard()
	}
	c := <-conns // uses the slot of the closed connection
	before := f.refusals()
	f.setMaxConns(0)
	for range n - 2 {
		(<-conns).Release()
	}
	if got := f.refusals() - before; got > 1+int(time.Since(began)/fullRetryDelay) {
		t.Errorf("%d logins were rejected after the limit was lifted", got)
	}
	b.Release()
	c.Release()
	f.setMaxConns(1)
	p.DropIdle()
	waitFor(t, "the connections to end", func() bool { return f.live() == 0 })
	get(t, p, 0, nil).Release() // the full state has been cleared
	wantStats(t, p, 1, 1)
}

// TestFullServerTimesOut lets many waiters time out together. Each must report the
// server's connection limit, not the pool's.
func TestFullServerTimesOut(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(1)
	p := newPool(f, 100, time.Millisecond)
	defer p.Close()
	held := get(t, p, 0, nil)
	const rounds, waiters = 100, 8
	for range rounds {
		var wg sync.WaitGroup
		for range waiters {
			wg.Go(func() {
				_, err := p.Get(t.Context(), 0, nil)
				var my *wire.MySQLError
				if !errors.Is(err, ErrFull) || errors.As(err, &my) || !strings.Contains(err.Error(), f.addr) {
					t.Errorf("got %v, want ErrFull", err)
				}
			})
		}
		wg.Wait()
	}
	var err error
	waitFor(t, "the overflow connection is dialed before the short timeout", func() bool {
		_, err = p.ExecOverflow(t.Context(), []byte("overflow"))
		return !errors.Is(err, ErrExhausted)
	})
	if !errors.Is(err, ErrFull) {
		t.Errorf("overflow connection: %v", err)
	}
	held.Discard()
	waitFor(t, "the connection to end", func() bool { return f.live() == 0 })
	waitFor(t, "the pool logs in again", func() bool {
		c, err := p.Get(t.Context(), 0, nil)
		if err == nil {
			c.Release()
		}
		return err == nil
	})
	wantStats(t, p, 1, 1)
}

func TestLoginsContinueAfterAWaiterLeaves(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(1)
	p := newPool(f, 100, time.Minute)
	defer p.Close()
	held := get(t, p, 0, nil)
	ctx, cancel := context.WithCancel(t.Context())
	_, errs := startWaiters(t, ctx, p, 1)
	conns, _ := startWaiters(t, t.Context(), p, 3)
	cancel()
	if err := <-errs; !errors.Is(err, context.Canceled) {
		t.Errorf("canceled waiter: %v", err)
	}
	before := f.refusals()
	waitFor(t, "another waiter probes", func() bool { return f.refusals() > before })
	f.setMaxConns(0)
	for range 3 {
		defer (<-conns).Release()
	}
	held.Release()
}

// TestFullServerDies checks that all waiters fail promptly. Dialing one at a time would be slow if
// the host did not respond.
func TestFullServerDies(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(1)
	p := newPool(f, 100, time.Hour)
	defer p.Close()
	held := get(t, p, 0, nil)
	defer held.Discard()
	_, errs := startWaiters(t, t.Context(), p, 5)
	_ = f.lis.Close() // closed again during cleanup
	for range 5 {
		select {
		case err := <-errs:
			if errors.Is(err, ErrFull) {
				t.Errorf("a dead server was reported as full: %v", err)
			}
		case <-time.After(time.Minute):
			t.Fatal("a caller is still waiting for a dead server")
		}
	}
}

func TestOverflowWaitsForFullServer(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(1)
	p := New(Config{Dial: client.Config{Addr: f.addr}, Max: 1, Wait: time.Minute, IdleTimeout: time.Minute})
	defer p.Close()
	held := get(t, p, 0, nil)
	done := make(chan error, 1)
	go func() {
		_, err := p.ExecOverflow(t.Context(), []byte("overflow"))
		done <- err
	}()
	waitFor(t, "it is refused", func() bool { return f.refusals() > 0 })
	held.Discard()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestKillRetriesOnAFullServer(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(1)
	p := newPool(f, 1, time.Minute)
	defer p.Close()
	defer get(t, p, 0, nil).Release()
	if err := p.Kill(t.Context(), 1, false); !isRefusal(err) || f.refusals() < 2 {
		t.Errorf("got %v after %d logins, want the server's refusal after several", err, f.refusals())
	}
}

func TestIsRefusal(t *testing.T) {
	for _, c := range []struct {
		my   wire.MySQLError
		full bool
	}{
		{wire.MySQLError{Errno: 1040, Message: "Too many connections"}, true},
		{wire.MySQLError{
			Errno: 1203, Message: "User app already has more than 'max_user_connections' active connections",
		}, true},
		{wire.MySQLError{
			Errno: 1226, Message: "User 'app' has exceeded the 'max_user_connections' resource (current value: 3)",
		}, true},
		{wire.MySQLError{
			Errno: 1226, Message: "User 'app' has exceeded the 'max_queries_per_hour' resource (current value: 3)",
		}, false},
		{wire.MySQLError{Errno: 1045, Message: "Access denied"}, false},
	} {
		if got := isRefusal(&c.my); got != c.full {
			t.Errorf("%d %s: %v", c.my.Errno, c.my.Message, got)
		}
	}
	if isRefusal(errors.New("refused")) || isRefusal(nil) {
		t.Error("a non-server error was treated as a connection limit error")
	}
}
