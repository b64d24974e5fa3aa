package reparent_test

import (
	"testing"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/proto"
)

// TestAdopt checks that an older release's interrupted reparent is rolled back once its control
// node is gone and all agents respond.
func TestAdopt(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newIdleFixture(t, false)
		adopter := &reparent.Adopter{Topo: f.topo, Agents: f.deps.Agents, Owner: "test", Log: quiet}
		marks := func() int {
			list, err := f.topo.Reparents(t.Context())
			must(t, err)
			return len(list)
		}
		lock, err := f.topo.Lock(t.Context(), topo.ShardLock("shop", "0"), "at work", 5*time.Second)
		must(t, err)
		mark := &topov1.Reparent{Keyspace: proto.String("shop"), Shard: proto.String("0"), Term: proto.Uint64(1)}
		must(t, f.topo.MarkReparent(t.Context(), mark, lock.Cmp()))
		f.Do(a, (*orchtest.Server).Fence)
		f.Do(b, (*orchtest.Server).StopReceiving)
		must(t, adopter.Adopt(t.Context()))
		if calls := f.Inspect(a).Calls; len(calls) != 0 || marks() != 1 {
			t.Errorf("a running reparent was disturbed: %v", calls)
		}
		lock.Unlock()
		f.Do(c, (*orchtest.Server).Mute)
		if adopter.Adopt(t.Context()) == nil || marks() != 1 {
			t.Error("the rollback finished although an agent did not respond")
		}
		f.Do(c, (*orchtest.Server).Unmute)
		must(t, adopter.Adopt(t.Context()))
		f.wantPrimary(a, 1)
		if marks() != 0 {
			t.Error("the marker was not removed")
		}

		// After the swap the old term has ended, so only the marker is removed.
		lock, err = f.topo.Lock(t.Context(), topo.ShardLock("shop", "0"), "at work", 5*time.Second)
		must(t, err)
		must(t, f.topo.MarkReparent(t.Context(), mark, lock.Cmp()))
		lock.Unlock()
		must(t, f.topo.UpdateShard(t.Context(), "shop", "0", func(rec *topov1.Shard) error {
			rec.Term, rec.Primary = proto.Uint64(2), proto.String(b)
			return nil
		}))
		before := len(f.Inspect(a).Calls)
		must(t, adopter.Adopt(t.Context()))
		if calls := f.Inspect(a).Calls; len(calls) != before || marks() != 0 {
			t.Errorf("servers were touched after the swap: %v", calls)
		}
	})
}
