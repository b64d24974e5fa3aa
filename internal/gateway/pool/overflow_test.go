package pool

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

func TestExecOverflow(t *testing.T) {
	f := newFake(t)
	p := New(Config{Dial: client.Config{Addr: f.addr}, Max: 1, Wait: time.Minute, IdleTimeout: time.Minute})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	held, err := p.Get(ctx, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			if _, err := p.ExecOverflow(ctx, []byte("overflow")); err != nil {
				t.Errorf("while the pool's only connection is held: %v", err)
			}
		})
	}
	wg.Wait()
	if n := f.seen("overflow"); n != 50 {
		t.Errorf("%d statements arrived, want 50", n)
	}
	if n := f.live(); n > 1+maxOverflowConns {
		t.Errorf("%d connections, want at most %d", n, 1+maxOverflowConns)
	}
	if s := p.Stats(); s.InUse != [uses]int{Session: 1} || s.Idle == 0 {
		t.Errorf("got %+v, want the session's connection in use and overflow connections idle", s)
	}

	f.setFaults("", "refused")
	if _, err := p.ExecOverflow(ctx, []byte("refused")); err == nil {
		t.Error("a rejected statement returned no error")
	}
	f.dropAll()
	waitFor(t, "the connections to end", func() bool { return f.live() == 0 })
	_ = retry.Sleep(ctx, idleCheckThreshold) // connections that were used more recently are not checked
	if _, err := p.ExecOverflow(ctx, []byte("after")); err != nil {
		t.Errorf("after the server closed the idle connections: %v", err)
	}
	held.Discard()
	p.Close()
	waitFor(t, "the connections to end", func() bool { return f.live() == 0 })
	if _, err := p.ExecOverflow(ctx, []byte("late")); !errors.Is(err, ErrClosed) {
		t.Errorf("on a closed pool: %v", err)
	}
}
