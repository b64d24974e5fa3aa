package discovery_test

import (
	"errors"
	"io"
	"log/slog"
	"testing"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"

	"google.golang.org/protobuf/proto"
)

const primary, silent, replica = "zone1-101", "zone1-102", "zone2-103"

func newRefresher(t *testing.T) (discovery.Refresher, *orchtest.Model) {
	t.Helper()
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	tp := topo.New(store).WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil)))
	if err := tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: proto.String("shop")}); err != nil {
		t.Fatal(err)
	}
	shard := &topov1.Shard{
		Keyspace: proto.String("shop"), Name: proto.String("0"), Term: proto.Uint64(1), Primary: proto.String(primary),
	}
	if err := tp.CreateShard(t.Context(), shard); err != nil {
		t.Fatal(err)
	}
	dialer := discovery.NewDialer()
	t.Cleanup(dialer.Close)
	w := orchtest.New(t, tp, "shop", "0", primary, silent, replica)
	w.SetPrimary(primary, 1)
	w.Do(primary, (*orchtest.Server).Write)
	return discovery.Refresher{Topo: tp, Agents: dialer}, w
}

func TestRefresh(t *testing.T) {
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
}

// TestPollOrder checks that Poll contacts the primary only after the replicas, and that
// PollConcurrently does not wait.
func TestPollOrder(t *testing.T) {
	const timeout = 2 * time.Second // enough for healthy agents on a busy machine
	for _, test := range []struct {
		name string
		poll func(*discovery.Shard)
		want int
	}{
		{"in order", func(state *discovery.Shard) { state.Poll(t.Context(), timeout) }, 0},
		{"at once", func(state *discovery.Shard) { state.PollConcurrently(t.Context(), timeout) }, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			s, w := newRefresher(t)
			w.Do(silent, func(s *orchtest.Server) { s.Hang("GetFullStatus", true) })
			state, err := s.Records(t.Context(), "shop", "0")
			if err != nil {
				t.Fatal(err)
			}
			done := make(chan struct{})
			go func() { defer close(done); test.poll(state) }()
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
	}
}
