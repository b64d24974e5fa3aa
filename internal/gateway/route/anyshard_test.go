package route

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery/discoverytest"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// outage returns a topology with the shards a to d of shop, and the shard z of main. Those in down
// have no primary.
func outage(down ...string) *discovery.Snapshot {
	keyspace := func(name string, shardNames ...string) *discovery.Keyspace {
		var shards []*discovery.Shard
		for _, shard := range shardNames {
			sh := &discovery.Shard{Name: shard}
			if !slices.Contains(down, shard) {
				sh.Primary = &discovery.Endpoint{Alias: shard, Type: "primary", Pool: new(pool.Pool)}
			}
			shards = append(shards, sh)
		}
		return discoverytest.Keyspace(name, shards...)
	}
	return discoverytest.Snapshot(keyspace("shop", "a", "b", "c", "d"), keyspace("main", "z"))
}

func avoidNone(*discovery.Shard) bool { return false }

func TestAnyShard(t *testing.T) {
	drifted := func(down ...string) *discovery.Snapshot {
		left := catalogtest.Shard(catalogtest.MySQL, "shop", "t (id int primary key)")
		right := catalogtest.Shard(catalogtest.MySQL, "shop", "t (id bigint primary key)")
		left.Name, right.Name = "a", "b"
		snap := outage(down...)
		snap.Catalog = catalog.New(1, catalog.Merge("shop", left, right))
		return snap
	}
	for _, c := range []struct {
		what   string
		snap   *discovery.Snapshot
		choice plan.Choice
		want   map[string]int // the number of sessions on each shard
	}{
		{"all up", outage(), plan.HealthyShard, map[string]int{"a": 4, "b": 4, "c": 4, "d": 4}},
		{"first down", outage("a"), plan.HealthyShard, map[string]int{"b": 6, "c": 5, "d": 5}},
		{"last down", outage("d"), plan.HealthyKeyspace, map[string]int{"a": 6, "b": 5, "c": 5}},
		{"keyspace down", outage("a", "b", "c", "d"), plan.HealthyKeyspace, map[string]int{"z": 16}},
		{"needed keyspace down", outage("a", "b", "c", "d"), plan.HealthyShard,
			map[string]int{"a": 4, "b": 4, "c": 4, "d": 4}},
		{"drift", drifted(), plan.HealthyShard, map[string]int{"a": 16}},
		{"drift, first down", drifted("a"), plan.HealthyShard, map[string]int{"b": 16}},
	} {
		got := map[string]int{}
		for seed := range uint32(16) {
			r := Router{Scope: &Scope{}, ReplicaSeed: seed}
			sh, err := r.AnyShard(c.snap, c.snap.Databases["shop"], c.choice, avoidNone)
			if err != nil {
				t.Fatalf("%s: %v", c.what, err)
			}
			got[sh.Name]++
		}
		if !maps.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", c.what, got, c.want)
		}
	}
}

func TestAnyShardDoesNotAllocate(t *testing.T) {
	snap := outage("a")
	r := Router{Scope: &Scope{}}
	fast := &plan.Fast{Database: "shop", Kind: plan.AnyShard, Choice: plan.HealthyShard}
	allocs := testing.AllocsPerRun(100, func() {
		if _, err := r.Find(snap, fast, nil, nil, nil); !errors.Is(err, ErrAnyShard) {
			t.Fatalf("Find: %v", err)
		}
		if _, err := r.AnyShard(snap, snap.Databases["shop"], fast.Choice, avoidNone); err != nil {
			t.Fatal(err)
		}
	})
	if allocs > 0 {
		t.Errorf("%v allocations", allocs)
	}
}

func TestSubstituteTriesEachShardOnce(t *testing.T) {
	for choice, want := range map[plan.Choice]string{plan.HealthyShard: "[b d]", plan.HealthyKeyspace: "[b d z]"} {
		snap := outage("c")
		first := snap.Databases["shop"].Shards[0]
		r := Router{Scope: &Scope{}}
		h := &BufferState{Choice: choice}
		var tried []string
		for range 5 {
			if r.substituteIn(snap, h, first) != nil {
				tried = append(tried, h.Shard(first).Name)
			}
		}
		if got := fmt.Sprint(tried); got != want {
			t.Errorf("choice %d: tried %s, want %s", choice, got, want)
		}
	}
}

func TestNoSubstitute(t *testing.T) {
	first := outage().Databases["shop"].Shards[0]
	r := Router{Scope: &Scope{}}
	if r.Substitute(&BufferState{}, first) != nil {
		t.Error("a statement without a choice has moved")
	}
}
