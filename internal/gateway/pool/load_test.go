package pool

import (
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// newGateway returns the pool that one of several gateways has for f.
func newGateway(t *testing.T, f *fakeServer, wait time.Duration) *Pool {
	p := New(Config{
		Dial: client.Config{Addr: f.addr, User: "u", ConnectTimeout: time.Minute},
		Max:  300, Shared: true, Wait: wait, IdleTimeout: time.Hour,
	})
	t.Cleanup(p.Close)
	return p
}

// fill takes connections until the server has count, and checks that the request gets no more.
func fill(t *testing.T, f *fakeServer, r Request, count int) {
	t.Helper()
	patient, hasty := newGateway(t, f, time.Minute), newGateway(t, f, 3*continuationDelay)
	for f.live() < count {
		t.Cleanup(acquire(t, patient, r).Discard)
	}
	if _, err := hasty.Acquire(t.Context(), r); !errors.Is(err, ErrFull) {
		t.Fatalf("%s connection %d: %v, want ErrFull", r.Use, count+1, err)
	}
	waitFor(t, "the refused logins to end", func() bool { return f.live() == count })
}

func TestLastConnectionsAreReserved(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(50)
	greedy, user := newGateway(t, f, time.Millisecond), Request{Identity: &Identity{User: "greedy"}}
	for {
		c, err := greedy.Acquire(t.Context(), user)
		if err != nil {
			break
		}
		defer c.Discard()
	}
	waitFor(t, "one user has 43 connections", func() bool { return f.live() == 43 })
	fill(t, f, Request{Identity: &Identity{User: "another"}}, 44)
	var session Holder
	session.conns.Add(1) // on another server
	fill(t, f, Request{Holder: &session}, 45)
	fill(t, f, Request{Use: Scratch}, 46)
	fill(t, f, Request{Use: Overflow}, 48)
	if _, err := greedy.DialUnpooled(t.Context(), capacity.Commit, "DO 0"); !errors.Is(err, ErrFull) {
		t.Errorf("an unpooled connection: %v, want ErrFull", err)
	}
	if n := f.refusals(); n > 0 {
		t.Errorf("the server itself refused %d logins", n)
	}
}

func TestIdleConnectionsPassBetweenGateways(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(200)
	for range 3 {
		p := newGateway(t, f, time.Minute)
		var conns []*Conn
		for i := range 150 {
			conns = append(conns, acquire(t, p, Request{Identity: &Identity{User: strconv.Itoa(i)}}))
		}
		for _, c := range conns {
			c.Release()
		}
	}
	waitFor(t, "only a few connections remain", func() bool { return f.live() <= 20 })
}

func TestBusyGatewayYields(t *testing.T) {
	f := newFake(t)
	f.setMaxConns(50)
	first, second := newGateway(t, f, time.Minute), newGateway(t, f, time.Minute)
	var stop atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop.Store(true)
	// With more clients than connections, none is ever idle.
	for i := range 80 {
		id := &Identity{User: strconv.Itoa(i)}
		wg.Go(func() {
			for !stop.Load() {
				c, err := first.GetAs(t.Context(), id, 0, nil)
				if err != nil {
					t.Error(err)
					return
				}
				_ = retry.Sleep(t.Context(), 20*time.Millisecond)
				c.Release()
			}
		})
	}
	waitFor(t, "the first gateway has filled the server", func() bool { return first.Stats().Refused > 0 })
	for i := range 5 {
		defer acquire(t, second, Request{Identity: &Identity{User: "new " + strconv.Itoa(i)}}).Release()
	}
	if first.Stats().Yields == 0 {
		t.Error("the second gateway got connections that the first did not yield")
	}
}

func TestBoundFromConnectionIDs(t *testing.T) {
	count := loginCount{capacity.Load{Connected: 40, Max: 1000}, 500, time.Unix(10, 0)}
	for name, tt := range map[string]struct {
		count      loginCount
		id         uint32
		loggedInAt int64
		want       int // 0 if the server must be asked
	}{
		"a later login":            {count, 530, 11, 70},
		"one that was counted":     {count, 499, 9, 40},
		"many logins in between":   {count, 1200, 11, 0},
		"the server has restarted": {count, 499, 11, 0},
		"no count yet":             {loginCount{}, 5, 11, 0},
	} {
		load, hasRoom := tt.count.bound(tt.id, time.Unix(tt.loggedInAt, 0))
		if hasRoom != (tt.want > 0) || hasRoom && load.Connected != tt.want {
			t.Errorf("%s: got %+v and %t, want %d", name, load, hasRoom, tt.want)
		}
	}
}
