package pool

import (
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"
)

func TestOneUserCannotTakeThePool(t *testing.T) {
	p := newPool(newFake(t), 20, time.Millisecond)
	defer p.Close()
	greedy := &Identity{User: "greedy"}
	held := 0
	for ; ; held++ {
		c, err := p.GetAs(t.Context(), greedy, 0, nil)
		if errors.Is(err, ErrExhausted) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		defer c.Release()
	}
	if held != 18 {
		t.Errorf("one user got %d of 20 connections, want 18", held)
	}
	for i := range 1000 {
		id := &Identity{User: strconv.Itoa(i)}
		c, err := p.GetAs(t.Context(), id, 0, nil)
		if err != nil || c.Identity() != id || p.Stats().Open > 20 {
			t.Fatalf("user %d: %v, %+v", i, err, p.Stats())
		}
		c.Release()
	}
	p.reap(time.Now())
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.lanes[Session].shares); n != 1 {
		t.Errorf("the pool remembers %d users", n)
	}
}

func acquire(t *testing.T, p *Pool, r Request) *Conn {
	t.Helper()
	c, err := p.Acquire(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestOrderOfWaiters(t *testing.T) {
	p := newPool(newFake(t), 2, time.Minute)
	defer p.Close()
	busy, ann, bob := &Identity{User: "busy"}, &Identity{User: "ann"}, &Identity{User: "bob"}
	var joining Holder
	defer acquire(t, p, Request{Use: Held, Holder: &joining}).Release()
	defer acquire(t, p, Request{Identity: busy}).Release()
	contested := acquire(t, p, Request{Identity: busy})
	requests := []Request{
		{Identity: busy}, {Identity: ann}, {Identity: ann}, {Identity: bob}, {Identity: bob},
		{Identity: busy, Holder: &joining},
	}
	served := make(chan int, len(requests))
	var wg sync.WaitGroup
	for i, r := range requests {
		wg.Go(func() {
			c, err := p.Acquire(t.Context(), r)
			if err != nil {
				t.Error(err)
				return
			}
			served <- i
			c.Release()
		})
		waitFor(t, "another waiter is queued", func() bool { return p.Stats().Waiting == i+1 })
	}
	contested.Release()
	wg.Wait()
	close(served)
	var order []int
	for i := range served {
		order = append(order, i)
	}
	// The session with a connection is first. Ann and Bob take turns, before the user who has one.
	if want := []int{5, 1, 3, 2, 4, 0}; !slices.Equal(order, want) {
		t.Errorf("served in the order %v, want %v", order, want)
	}
}

func TestUsersShareConnections(t *testing.T) {
	p := newPool(newFake(t), 300, time.Minute)
	defer p.Close()
	users := make([]*Identity, 200)
	for i := range users {
		users[i] = &Identity{User: strconv.Itoa(i)}
	}
	for range 50 {
		acquire(t, p, Request{Identity: users[0]}).Release()
		acquire(t, p, Request{Identity: users[1]}).Release()
	}
	if s := p.Stats(); s.Dials != 2 || s.UserChanges != 0 {
		t.Errorf("two users who alternate do not keep a connection each: %+v", s)
	}
	for _, id := range users {
		acquire(t, p, Request{Identity: id}).Release()
	}
	if s := p.Stats(); s.Open != p.lanes[Session].spares {
		t.Errorf("%d users, one at a time, have %d connections", len(users), s.Open)
	}
}

// TestSurplusConnectionsAge checks that passing connections between users does not keep all of them
// in use.
func TestSurplusConnectionsAge(t *testing.T) {
	p := newPool(newFake(t), 300, time.Minute)
	defer p.Close()
	var burst []*Conn
	for range 20 {
		burst = append(burst, get(t, p, 0, nil))
	}
	for _, c := range burst {
		c.Release()
	}
	burstEnd := time.Now()
	for i := range 100 {
		acquire(t, p, Request{Identity: &Identity{User: strconv.Itoa(i)}}).Release()
	}
	p.reap(burstEnd.Add(p.cfg.IdleTimeout))
	spares := p.lanes[Session].spares
	wantStats(t, p, spares, spares)
}

func TestUsesHaveTheirOwnLimits(t *testing.T) {
	p := newPool(newFake(t), 9, time.Millisecond)
	defer p.Close()
	for use, want := range [uses]int{Session: 9, Held: 8, Scratch: 3, Overflow: maxOverflowConns} {
		for range want {
			defer acquire(t, p, Request{Use: Use(use)}).Release()
		}
		if _, err := p.Acquire(t.Context(), Request{Use: Use(use)}); !errors.Is(err, ErrExhausted) {
			t.Errorf("%s connection %d: %v, want ErrExhausted", Use(use), want+1, err)
		}
	}
}

func TestScratchConnectionsStayReady(t *testing.T) {
	p := newPool(newFake(t), 1, time.Minute)
	defer p.Close()
	scratch := Request{Use: Scratch, Settings: &Settings{SQL: "SET autocommit = 1"}, Holder: new(Holder)}
	first := acquire(t, p, scratch)
	first.Release()
	for i := range 10 {
		acquire(t, p, Request{Identity: &Identity{User: strconv.Itoa(i)}}).Release()
	}
	allocations := testing.AllocsPerRun(100, func() {
		c := acquire(t, p, scratch)
		if c != first {
			t.Fatal("the scratch connection was replaced")
		}
		c.Release()
	})
	if s := p.Stats(); allocations != 0 || s.Resets != 0 {
		t.Errorf("%v allocations for each use, and %+v", allocations, s)
	}
	if scratch.Holder.Holds() {
		t.Error("the session still counts as having a connection")
	}
}
