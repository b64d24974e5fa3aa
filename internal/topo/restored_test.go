package topo_test

import (
	"context"
	"sync"
	"testing"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/proto"
)

// restoredStore simulates a store restored from an older snapshot. Its watches start at a future
// revision and send no events.
type restoredStore struct {
	topo.Store
	mu   sync.Mutex
	term uint64
	rev  int64
}

func (s *restoredStore) List(_ context.Context, key string) ([]topo.KV, int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	value, err := proto.Marshal(&topov1.Shard{Keyspace: new("shop"), Name: new("0"), Term: &s.term})
	return []topo.KV{{Key: key + "record", Value: value, ModRevision: 7}}, s.rev, err
}

func (s *restoredStore) Watch(ctx context.Context, _ string, _ int64) (<-chan []topo.Event, error) {
	out := make(chan []topo.Event)
	go func() { <-ctx.Done(); close(out) }()
	return out, nil
}

// TestWatchDetectsRestoredStore checks that a watch picks up restored records, even if their
// revision was previously used for a different value.
func TestWatchDetectsRestoredStore(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &restoredStore{term: 9, rev: 100}
		ctx, cancel := context.WithCancel(t.Context())
		views := topo.New(s).WithLogger(quiet).WatchShard(ctx, "shop", "0")
		wantTerm := func(want uint64) {
			t.Helper()
			select {
			case v := <-views:
				if got := v.Shard.GetTerm(); got != want {
					t.Errorf("got term %d, want %d", got, want)
				}
			case <-time.After(10 * time.Minute):
				t.Errorf("timed out waiting for term %d", want)
			}
		}
		wantTerm(9)
		s.mu.Lock()
		s.term, s.rev = 8, 50
		s.mu.Unlock()
		wantTerm(8)
		cancel()
		for range views {
		}
	})
}
