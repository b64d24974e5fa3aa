package pool

import (
	"errors"
	"testing"
	"time"
)

func TestCheckOnce(t *testing.T) {
	p := newPool(newFake(t), 2, time.Minute)
	defer p.Close()
	var runs uint64
	expect := func(c *Conn, want uint64) {
		t.Helper()
		got, err := c.CheckOnce(t.Context(), "shop", func() (uint64, error) {
			runs++
			return runs, nil
		})
		if got != want || err != nil {
			t.Errorf("got the result of run %d (%v), want that of run %d", got, err, want)
		}
	}

	first := get(t, p, 0, nil)
	defer first.Release()
	failure := errors.New("the server does not answer")
	fail := func() (uint64, error) { return 0, failure }
	if _, err := first.CheckOnce(t.Context(), "shop", fail); !errors.Is(err, failure) {
		t.Errorf("got %v", err)
	}
	expect(first, 1)
	expect(first, 1)
	second := get(t, p, 0, nil)
	defer second.Release()
	expect(second, 2) // the first run is older than this connection
	if _, err := second.CheckOnce(t.Context(), "blog", fail); !errors.Is(err, failure) {
		t.Errorf("another key got %v, want a run of its own", err)
	}

	if ids := p.ConnectionIDs(time.Hour); len(ids) != 2 {
		t.Errorf("got the connections %v, want two", ids)
	}
	if ids := p.ConnectionIDs(0); len(ids) != 0 {
		t.Errorf("got the connections %v from before the server's start", ids)
	}
}
