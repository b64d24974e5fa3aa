package discovery_test

import (
	"context"
	"io"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// eventually waits until ok returns true.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func TestFleetTracksTablets(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	store := mem.New()
	defer store.Close()
	tp := topo.New(store).WithLogger(log)
	if err := tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}); err != nil {
		t.Fatal(err)
	}
	w := orchtest.New(t, tp, "shop", "0", "zone1-101", "zone1-102")
	w.SetPrimary("zone1-101", 1)
	dialer := discovery.NewDialer(nil)
	defer dialer.Close()
	f := discovery.NewFleet(tp, dialer, log)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); f.Run(ctx) }()

	observe := func() evidence.Observation {
		rec, _, err := tp.TabletByAlias(t.Context(), "zone1-102")
		if err != nil {
			t.Fatal(err)
		}
		return f.Observe(rec)
	}
	eventually(t, "a report", func() bool { return !observe().Stale(time.Now()) })
	w.Do("zone1-102", (*orchtest.Server).Kill)
	eventually(t, "the server to be reported down", func() bool {
		o := observe()
		return o.Status.GetServer().Responding != nil && !o.Status.GetServer().GetResponding()
	})
	w.Do("zone1-102", (*orchtest.Server).Mute)
	eventually(t, "the agent to be unreachable", func() bool { return observe().Unreachable != "" })
	eventually(t, "the last report to become stale", func() bool { return observe().Stale(time.Now()) })
	w.Do("zone1-102", (*orchtest.Server).Unmute)
	eventually(t, "the agent to reconnect", func() bool {
		o := observe()
		return o.Unreachable == "" && !o.Stale(time.Now())
	})
	gone := observe().Record
	if err := tp.DeleteTablet(t.Context(), "zone1-102"); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the deleted tablet to be removed", func() bool { return f.Observe(gone).Status == nil })
	cancel()
	<-done
}

// TestKeyspaceRecreated checks that a deleted and recreated keyspace is visible even if the first
// watch exits late.
func TestKeyspaceRecreated(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		log := slog.New(slog.NewTextHandler(io.Discard, nil))
		store := mem.New()
		defer store.Close()
		tp := topo.New(store).WithLogger(log)
		create := func() {
			t.Helper()
			if err := tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		f := discovery.NewFleet(tp, nil, log)
		late := make(chan struct{})
		var notified atomic.Int32
		f.Notify = func(string, string) {
			if notified.Add(1) == 1 {
				<-late
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); f.Run(ctx) }()
		defer func() { cancel(); <-done }()
		create()
		if err := tp.DeleteKeyspace(t.Context(), "shop"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		create()
		close(late)
		synctest.Wait()
		if view := f.Keyspaces()["shop"]; view == nil || view.Record == nil {
			t.Errorf("the keyspace is seen as %v", view)
		}
	})
}

// singleTabletFleet starts a fleet that watches a shard with one tablet until the test ends.
func singleTabletFleet(t *testing.T) (*orchtest.Model, *discovery.Fleet, *topov1.Tablet) {
	t.Helper()
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	shard := orchtest.NewUninitialized(t, mem.New(), "zone1-101")
	w, tp := shard.Model, shard.Topo
	f := discovery.NewFleet(tp, shard.Agents, log)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); f.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })

	rec, _, err := tp.TabletByAlias(t.Context(), "zone1-101")
	if err != nil {
		t.Fatal(err)
	}
	return w, f, rec
}

// TestPoll checks that Poll updates the status immediately, unless the agent's stream is down.
func TestPoll(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		w, f, rec := singleTabletFleet(t)
		f.Poll(t.Context(), rec)
		eventually(t, "a report", func() bool { return f.Observe(rec).Status != nil })
		before := f.Observe(rec).Status.GetTakenAt().AsTime()
		<-time.After(time.Millisecond) // less than the interval of the status stream
		f.Poll(t.Context(), rec)
		if now := f.Observe(rec).Status.GetTakenAt().AsTime(); !now.After(before) {
			t.Errorf("status after Poll is not newer than %s: %s", before, now)
		}
		w.Do("zone1-101", (*orchtest.Server).Mute)
		eventually(t, "the agent to be unreachable", func() bool { return f.Observe(rec).Unreachable != "" })
		f.Poll(t.Context(), rec)
		if f.Observe(rec).Unreachable == "" {
			t.Error("Poll marked an unresponsive agent as reachable")
		}
	})
}

// TestRefused checks that a refused connection is distinguished from silence. Only a refusal is
// evidence that the process is dead.
func TestRefused(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		w, f, rec := singleTabletFleet(t)
		eventually(t, "a report", func() bool { return f.Observe(rec).Status != nil })
		w.Do("zone1-101", (*orchtest.Server).Mute)
		eventually(t, "the agent to be unreachable", func() bool { return f.Observe(rec).Unreachable != "" })
		since := f.Observe(rec).Since
		if o := f.Observe(rec); o.Refused || o.TriedAt.IsZero() || since.IsZero() {
			t.Errorf("want unreachable but not refused after the agent closed its streams, got %+v", o)
		}
		w.Do("zone1-101", (*orchtest.Server).Close)
		eventually(t, "the connection to be refused", func() bool { return f.Observe(rec).Refused })
		if o := f.Observe(rec); !o.Since.Equal(since) || !o.TriedAt.After(since) {
			t.Errorf("want unreachable since %s, got %+v", since, o)
		}
	})
}

// slowKeyspaces delays the reads of a keyspace's records.
type slowKeyspaces struct{ topo.Store }

func (s slowKeyspaces) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	if prefix != topo.NamesRange {
		<-time.After(time.Second)
	}
	return s.Store.List(ctx, prefix)
}

func TestListedWaitsForKeyspaces(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		tp := topo.New(slowKeyspaces{mem.New()})
		if err := tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}); err != nil {
			t.Fatal(err)
		}
		f := discovery.NewFleet(tp, nil, slog.New(slog.DiscardHandler))
		go f.Run(t.Context())
		<-f.Listed()
		if f.Keyspaces()["shop"] == nil {
			t.Error("the keyspace is not loaded")
		}
	})
}
