package discovery_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const primary, silent, replica = "zone1-101", "zone1-102", "zone2-103"

func newRefresher(t *testing.T) (discovery.Refresher, *orchtest.Model) {
	t.Helper()
	f := orchtest.NewFixture(t, primary, silent, replica)
	return discovery.Refresher{Topo: f.Topo, Agents: f.Agents}, f.Model
}

func TestRefresh(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s, w := newRefresher(t)
		w.Do(silent, (*orchtest.Server).Mute)
		state, err := s.Refresh(t.Context(), "shop", "0")
		if err != nil {
			t.Fatal(err)
		}
		if state.Path() != "shop/0" || state.Record.GetPrimary() != primary || state.Revision == 0 ||
			len(state.Tablets) != 3 || state.Keyspace.GetName() != "shop" {
			t.Errorf("the records are %+v", state)
		}
		if tab := state.Tablets[silent]; tab.Status != nil || tab.Unreachable == "" || tab.Record.GetAlias() != silent {
			t.Errorf("unreachable tablet = %+v", tab)
		}
		for _, alias := range []string{primary, replica} {
			if tab := state.Tablets[alias]; tab.Unreachable != "" || tab.Executed().String() == "" {
				t.Errorf("%s is read as %+v", alias, tab)
			}
		}
		if _, err := s.Refresh(t.Context(), "shop", "80-"); !errors.Is(err, topo.ErrNotFound) {
			t.Errorf("want ErrNotFound for a missing shard, got %v", err)
		}
	})
}

// TestPollOrder checks that Poll contacts the primary only after the replicas, and that
// PollConcurrently does not wait.
func TestPollOrder(t *testing.T) {
	const timeout = 2 * time.Second
	for _, test := range []struct {
		name string
		poll func(context.Context, *discovery.Shard)
		want int
	}{
		{"in order", func(ctx context.Context, s *discovery.Shard) { s.Poll(ctx, timeout) }, 0},
		{"at once", func(ctx context.Context, s *discovery.Shard) { s.PollConcurrently(ctx, timeout) }, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				s, w := newRefresher(t)
				w.Do(silent, func(s *orchtest.Server) { s.Hang("GetFullStatus", true) })
				state, err := s.Records(t.Context(), "shop", "0")
				if err != nil {
					t.Fatal(err)
				}
				done := make(chan struct{})
				go func() { defer close(done); test.poll(t.Context(), state) }()
				w.Await(t, silent, "GetFullStatus")
				if test.want == 1 {
					w.Await(t, primary, "GetFullStatus")
				}
				if got := len(w.Inspect(primary).Calls); got != test.want {
					t.Errorf("the primary was polled %d times while a replica was pending, want %d", got, test.want)
				}
				<-done
				if state.Tablets[silent].Unreachable == "" || state.Tablets[primary].Status == nil ||
					state.Tablets[replica].Status == nil {
					t.Errorf("a hanging agent affected the other results: %+v", state.Tablets)
				}
			})
		})
	}
}
