package topo_test

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestMeter(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var m topo.Meter
		for _, tt := range []struct {
			what             string
			idle, took, want time.Duration
		}{
			{"a healthy store", 0, 20 * time.Millisecond, 0},
			{"the end of an outage", 0, time.Minute, 0},
			{"a slow response", 0, 2 * time.Second, 2 * time.Second},
			{"a fast one just after it", time.Second, time.Millisecond, 2 * time.Second},
			{"a fast one in the next window", 5 * time.Second, time.Millisecond, 2 * time.Second},
			{"a fast one in the window after that", 5 * time.Second, time.Millisecond, 0},
			{"a very slow response", 0, 9 * time.Second, topo.MaxLatency},
			{"a fast one much later", time.Minute, time.Millisecond, 0},
		} {
			<-time.After(tt.idle)
			m.Observe(time.Now().Add(-tt.took))
			if got := m.Latency(); got != tt.want {
				t.Errorf("after %s the latency is %s, want %s", tt.what, got, tt.want)
			}
		}
	})
}

// lockTTL acquires a lock and returns it with the TTL of its lease.
func lockTTL(t *testing.T, tp *topo.Topo, store topo.Store) (*topo.Lock, time.Duration) {
	t.Helper()
	l, err := tp.Lock(t.Context(), "a", "ann", 3*time.Second)
	must(t, err)
	kv, err := store.Get(t.Context(), l.Cmp().Key)
	must(t, err)
	_, ttl, err := store.TimeToLive(t.Context(), kv.Lease)
	must(t, err)
	return l, ttl
}

func TestLockIsKeptOnSlowStore(t *testing.T) {
	for _, delay := range []time.Duration{0, 700 * time.Millisecond, 2 * time.Second, topo.MaxLatency} {
		testenv.Bubble(t, func(t *testing.T) {
			_, store := newTopo(t)
			slow := &mem.Slow{Store: store}
			slow.SetDelay(delay)
			l, ttl := lockTTL(t, topo.New(slow).WithLogger(quiet), store)
			defer l.Unlock()
			<-time.After(10 * time.Minute)
			if err := l.Err(); err != nil {
				t.Errorf("with a delay of %s and a TTL of %s: %v", delay, ttl, err)
			}
			if delay == 0 && ttl != 3*time.Second {
				t.Errorf("the TTL on a healthy store is %s", ttl)
			}
		})
	}
}

func TestLockTTLGrowsAfterLosses(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		tp, store := newTopo(t)
		for _, seconds := range []time.Duration{3, 6, 12, 24, 48, 60, 60} {
			l, ttl := lockTTL(t, tp, store)
			if ttl != seconds*time.Second {
				t.Errorf("the TTL is %s, want %d s", ttl, seconds)
			}
			kv, err := store.Get(t.Context(), l.Cmp().Key)
			must(t, err)
			must(t, store.Revoke(t.Context(), kv.Lease))
			<-l.Done()
			wantErr(t, l.Err(), topo.ErrLockLost)
			l.Unlock()
		}
		<-time.After(2 * time.Minute)
		for range 2 { // releasing a lock is no loss
			l, ttl := lockTTL(t, tp, store)
			l.Unlock()
			if ttl != 3*time.Second {
				t.Errorf("two minutes after the last loss the TTL is %s", ttl)
			}
		}
	})
}
