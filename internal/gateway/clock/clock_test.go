package clock

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// roundTrip is the shortest one in these tests.
const roundTrip = 400 * time.Microsecond

// network is the path from one gateway to a server, whose clock is skew ahead of that gateway's.
type network struct {
	skew   atomic.Int64
	isDown atomic.Bool
	// delays returns the times to the server and back.
	delays func() (there, back time.Duration)
	reads  atomic.Int64
}

func (n *network) Connect(ctx context.Context, use func(func() (time.Time, error)) error) error {
	if n.isDown.Load() {
		<-ctx.Done()
		return errors.New("no response")
	}
	return use(func() (time.Time, error) {
		n.reads.Add(1)
		there, back := n.delays()
		_ = retry.Sleep(ctx, there) // the next call reports a cancellation
		now := n.now()
		return now, retry.Sleep(ctx, back)
	})
}

func (n *network) now() time.Time { return time.Now().Add(time.Duration(n.skew.Load())) }

// newNetwork returns a network on which a third of the messages are held up, in either direction.
func newNetwork(t *testing.T, id int, skew time.Duration) *network {
	rng := testenv.Rand(t, id)
	oneWay := func() time.Duration {
		if rng.IntN(3) == 0 {
			return roundTrip/2 + time.Duration(rng.Int64N(int64(20*time.Millisecond)))
		}
		return roundTrip / 2
	}
	n := &network{delays: func() (there, back time.Duration) { return oneWay(), oneWay() }}
	n.skew.Store(int64(skew))
	return n
}

func run(t *testing.T, source Source) *Clock {
	c := New(source, slog.New(slog.DiscardHandler))
	var running sync.WaitGroup
	running.Go(func() { c.Run(t.Context()) })
	t.Cleanup(running.Wait)
	c.Await(t.Context())
	return c
}

func follow(t *testing.T, servers ...Server) *Clock {
	return run(t, func() ([]Server, <-chan struct{}) { return servers, nil })
}

func sleep(t *testing.T, d time.Duration) {
	if err := retry.Sleep(t.Context(), d); err != nil {
		t.Fatal(err)
	}
}

func wantTime(t *testing.T, c *Clock, want time.Time) {
	t.Helper()
	if wrong := time.UnixMicro(c.Now()).Sub(want); wrong.Abs() > roundTrip/2 {
		t.Fatalf("the clock is wrong by %v", wrong)
	}
}

func TestSkewedHosts(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		for id, skew := range []time.Duration{-time.Hour, -3 * time.Millisecond, 0, 24 * time.Hour} {
			n := newNetwork(t, id, skew)
			c := follow(t, n)
			if wrong := time.UnixMicro(c.Now()).Sub(n.now()); wrong.Abs() > 20*time.Millisecond {
				t.Fatalf("after Await, the clock is wrong by %v", wrong)
			}
			sleep(t, 10*time.Second) // the first round trips may all be slow
			for range 200 {
				sleep(t, 300*time.Millisecond)
				// The server's clock runs faster.
				n.skew.Add(int64(3 * time.Microsecond))
				wantTime(t, c, n.now())
			}
		}
	})
}

// TestJump has a failover to a host with another time, which two gateways notice at different
// times.
func TestJump(t *testing.T) {
	for _, jump := range []time.Duration{5 * time.Millisecond, -5 * time.Millisecond, time.Hour, -40 * time.Second} {
		testenv.Bubble(t, func(t *testing.T) {
			n := &network{delays: func() (there, back time.Duration) { return roundTrip / 2, roundTrip / 2 }}
			early := follow(t, n)
			sleep(t, refreshInterval/2)
			late := follow(t, n)
			n.skew.Add(int64(jump))
			tolerance := 2*jump.Abs()/(slewTime/refreshInterval) + roundTrip
			var last int64
			for range 10_000 {
				sleep(t, 10*time.Millisecond)
				now := early.Now()
				// A clock that paused would give no order to the events of that time.
				if now-last < 4000 {
					t.Fatalf("after a jump by %v, the clock has advanced by %d µs in 10 ms", jump, now-last)
				}
				if apart := time.Duration(now-late.Now()) * time.Microsecond; apart.Abs() > tolerance {
					t.Fatalf("after a jump by %v, the gateways are %v apart", jump, apart)
				}
				last = now
			}
			wantTime(t, early, n.now())
		})
	}
}

func TestLargeJumpBack(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newNetwork(t, 0, time.Hour)
		c := follow(t, n)
		c.Now()
		n.skew.Store(0)
		sleep(t, 10*time.Second)
		wantTime(t, c, n.now())
	})
}

func TestServersDown(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		first, second := newNetwork(t, 0, time.Hour), newNetwork(t, 1, time.Hour)
		first.isDown.Store(true)
		c := follow(t, first, second)
		sleep(t, 20*time.Second)
		wantTime(t, c, second.now())
		second.isDown.Store(true)
		sleep(t, time.Minute)
		wantTime(t, c, second.now())
		if a, b := c.Now(), c.Now(); b <= a {
			t.Errorf("the time %d follows %d", b, a)
		}
		// A gateway that starts now serves with its own time.
		wantTime(t, follow(t, first), time.Now())
	})
}

func TestWithoutLog(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newNetwork(t, 0, time.Hour)
		var isEnabled atomic.Bool
		changed := make(chan struct{})
		c := run(t, func() ([]Server, <-chan struct{}) {
			if isEnabled.Load() {
				return []Server{n}, changed
			}
			return nil, changed
		})
		sleep(t, time.Minute)
		wantTime(t, c, time.Now())
		if reads := n.reads.Load(); reads != 0 {
			t.Errorf("the server got %d queries", reads)
		}
		isEnabled.Store(true)
		changed <- struct{}{}
		sleep(t, 10*time.Second)
		wantTime(t, c, n.now())
		isEnabled.Store(false)
		sleep(t, 2*refreshInterval)
		wantTime(t, c, time.Now())
	})
}
