package pool

import (
	"errors"
	"strconv"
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
	p.Reap(time.Now())
	if len(p.shares.users) != 1 || len(p.stacks) > 2 {
		t.Errorf("the pool remembers %d users and %d stacks", len(p.shares.users), len(p.stacks))
	}
}

func TestFreeConnectionGoesToSmallestShare(t *testing.T) {
	s := shares{max: 2, users: map[string]*share{}}
	busy, _ := s.acquire("busy")
	s.acquire("busy")
	_, first := s.acquire("busy")
	quiet, second := s.acquire("quiet")
	s.release(busy)
	if quiet.inUse != 1 || busy.inUse != 1 {
		t.Errorf("busy holds %d and quiet %d, want one each", busy.inUse, quiet.inUse)
	}
	s.cancel(second) // already admitted, so its connection passes on
	<-first.admitted
	if s.inUse != 2 || s.waiting() != 0 {
		t.Errorf("%d held and %d waiting", s.inUse, s.waiting())
	}
}
