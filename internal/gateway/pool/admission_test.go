package pool

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func requestOf(flow overload.Flow) Request {
	return Request{Holder: &Holder{Statement: &overload.Statement{
		Flow: flow, MayLock: true, HasStarted: new(atomic.Bool), HasLocks: new(atomic.Bool),
	}}}
}

func TestNoFlowOwnsThePool(t *testing.T) {
	p := newPool(newFake(t), 60, time.Millisecond)
	defer p.Close()
	var held []*Conn
	for _, tt := range []struct {
		flow overload.Flow
		want int
	}{
		{overload.Flow{Batch: true}, 30},
		{overload.Flow{Digest: 1}, 24},
		{overload.Flow{Digest: 2}, 1},
		{overload.Flow{Digest: 3}, 1},
		{overload.Flow{Digest: 4}, 0},
		{overload.Flow{Database: "other"}, 1},
	} {
		before := len(held)
		for {
			c, err := p.Acquire(t.Context(), requestOf(tt.flow))
			if err != nil {
				break
			}
			held = append(held, c)
		}
		if got := len(held) - before; got != tt.want {
			t.Errorf("%+v got %d connections, want %d", tt.flow, got, tt.want)
		}
	}
	for _, c := range held {
		c.Release()
	}
	if flows := p.Overload().Flows; len(flows) > 0 {
		t.Errorf("tickets were not returned: %+v", flows)
	}
}

// TestAdmission checks that a real server's samples tell statements that wait from those that work.
func TestAdmission(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		p := New(Config{
			Dial: client.Config{Network: "unix", Addr: s.Socket, User: "root", ConnectTimeout: time.Minute},
			Max:  10_000, Wait: time.Minute, IdleTimeout: time.Minute,
		})
		defer p.Close()
		blocker := get(t, p, 0, nil)
		defer blocker.Discard()
		for _, sql := range []string{
			"CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)", "BEGIN", "INSERT INTO d.t VALUES (1)",
		} {
			if _, err := blocker.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
		var clients sync.WaitGroup
		defer clients.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		start := func(n int, flow overload.Flow, mayLock bool, sql string) {
			for range n {
				clients.Go(func() {
					r := requestOf(flow)
					r.Holder.Statement.MayLock = mayLock
					c, err := p.Acquire(ctx, r)
					if err == nil {
						_, _ = c.Exec(ctx, sql) // it runs until the test ends
						_ = c.KillOnServer(t.Context(), true)
						c.Discard()
					} else if ctx.Err() == nil && !errors.Is(err, ErrShed) {
						t.Error(err)
					}
				})
			}
		}

		start(60, overload.Flow{Digest: 1}, true, "DELETE FROM d.t WHERE id = 1")
		start(30, overload.Flow{Digest: 2}, false, "DO SLEEP(600)")
		waitFor(t, "all statements that wait to be admitted", func() bool { return p.Stats().InUse[Session] == 91 })

		start(100*runtime.NumCPU(), overload.Flow{Digest: 3}, false, "DO BENCHMARK(1e15, RAND())")
		waitFor(t, "the busy statements to be shed", func() bool { return p.Overload().Shed > 0 })
		acquire(t, p, requestOf(overload.Flow{Digest: 4})).Release()
		for _, f := range p.Overload().Flows {
			t.Logf("%+v", f)
			if wasShed := f.Shed > 0; wasShed != (f.Digest == 3) {
				t.Errorf("%d statements of digest %d were shed", f.Shed, f.Digest)
			}
		}
		cancel()
		clients.Wait()
		waitFor(t, "the server's processors to be counted", func() bool {
			p.mu.Lock()
			defer p.mu.Unlock()
			return !p.isSampling && p.cpus >= runtime.NumCPU()
		})
	})
}
