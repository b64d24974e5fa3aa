package lineage

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestDiagnose(t *testing.T) {
	seen := Checkpoint{Cluster: "a", At: topo.Position{Epoch: 5, Revision: 100}, Stamp: Stamp{Key: "s", Revision: 90}}
	for _, c := range []struct {
		name, cluster          string
		epoch, revision, stamp int64
		populated              bool
		want                   Phase
	}{
		{"unchanged", "a", 5, 100, 90, true, Active},
		{"advanced", "a", 5, 200, 150, true, Active},
		{"rebuilt", "a", 6, 10, 0, true, Active},
		{"empty", "", 0, 1, 0, false, Lost},
		{"claimed by a restarted control node", "b", 0, 3, 0, false, Lost},
		{"another cluster", "b", 0, 50, 0, true, Active},
		{"lower revision", "a", 5, 95, 90, true, Restored},
		{"overtaken revision", "a", 5, 1000, 80, true, Restored},
		{"earlier epoch", "a", 0, 1000, 900, true, Restored},
		{"before the first ID", "", 0, 1000, 0, true, Restored},
	} {
		h := Header{
			State: State{Cluster: c.cluster, Epoch: c.epoch}, Revision: c.revision,
			stamps: map[string]int64{"s": c.stamp},
		}
		if got := diagnose(seen, h, c.populated); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// TestDeletionOfAllKeys covers the loss that breaks neither a connection nor a lease.
func TestDeletionOfAllKeys(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, store := t.Context(), mem.New()
		defer store.Close()
		g := NewGuard(store, Config{AssignID: true, Log: slog.New(slog.DiscardHandler)})
		revision, putErr := g.Txn(ctx, nil, []topo.Op{{Key: "users/a"}})
		lease, grantErr := g.Grant(ctx, time.Hour)
		events, watchErr := g.Watch(ctx, "users/", revision)
		_, err := store.Txn(ctx, nil, []topo.Op{{Key: "users/a", Delete: true}, {Key: stateKey, Delete: true}})
		if err := errors.Join(putErr, grantErr, watchErr, err); err != nil {
			t.Fatal(err)
		}
		if batch, ok := <-events; ok {
			t.Errorf("the watcher saw %v", batch)
		}
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := g.Get(brief, "users/a"); !errors.Is(err, ErrSuspended) {
			t.Errorf("Get: %v", err)
		}
		_, err = g.Header().Write(ctx, store, State{Cluster: g.Header().Cluster, Epoch: 1})
		if err := errors.Join(err, g.Check(ctx)); err != nil {
			t.Fatal(err)
		}
		if _, err := g.KeepAlive(ctx, lease); !errors.Is(err, topo.ErrNotFound) {
			t.Errorf("renewing a lease of the old epoch: %v", err)
		}
	})
}

// TestLostDatabaseIsNotReportedAsDropped reads a database before anything else has noticed a loss.
func TestLostDatabaseIsNotReportedAsDropped(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, store := t.Context(), mem.New()
		defer store.Close()
		guarded := topo.New(NewGuard(store, Config{AssignID: true, Log: slog.New(slog.DiscardHandler)}))
		createErr := guarded.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")})
		kvs, _, listErr := store.List(ctx, "")
		var deletions []topo.Op
		for _, kv := range kvs {
			deletions = append(deletions, topo.Op{Key: kv.Key, Delete: true})
		}
		_, err := store.Txn(ctx, nil, deletions)
		if err := errors.Join(createErr, listErr, err); err != nil {
			t.Fatal(err)
		}
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := guarded.Database(brief, "k"); !errors.Is(err, ErrSuspended) {
			t.Errorf("got %v, want a suspension", err)
		}
	})
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(`{"cluster":"a","epoch":1,"phase":"lost"}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		if h, err := Parse([]topo.KV{{Key: stateKey, Value: value, ModRevision: 2}}, 3); err == nil &&
			h.StateRevision != 2 {
			t.Errorf("got %+v", h)
		}
	})
}
