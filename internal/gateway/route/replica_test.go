package route

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
)

// twoCells returns a shard with replicas in the gateway's cell, which is "here", and in another.
func twoCells() *discovery.Shard {
	sh := &discovery.Shard{Replicas: []*discovery.Endpoint{
		{Addr: "away-1", Type: "replica"},
		{Addr: "here-2", Type: "replica", Local: true, Unfit: true},
		{Addr: "here-3", Type: "replica", Local: true},
		{Addr: "here-4", Type: "replica", Local: true},
		{Addr: "away-5", Type: "rdonly"},
	}}
	for _, ep := range sh.Replicas {
		ep.Pool = new(pool.Pool)
	}
	return sh
}

func TestReplicaOrder(t *testing.T) {
	sh := twoCells()
	for seed, want := range [][]string{
		{"here-3", "here-4", "away-1", "here-2"},
		{"here-4", "here-3", "away-1", "here-2"},
	} {
		r := Router{Scope: &Scope{Type: "replica"}, ReplicaSeed: uint32(seed)}
		var tried BufferState
		var got []string
		for ep := r.replica(sh); ep != nil && len(got) <= len(want); ep = r.NextReplica(&tried, sh, ep) {
			got = append(got, ep.Addr)
		}
		if !slices.Equal(got, want) {
			t.Errorf("seed %d: tried %v, want %v", seed, got, want)
		}
		if n := testing.AllocsPerRun(10, func() { r.replica(sh) }); n > 0 {
			t.Errorf("seed %d: %v allocations", seed, n)
		}
	}
}

func TestLagMattersOnlyAcrossCells(t *testing.T) {
	sh := twoCells()
	fresh := func(*discovery.Shard) *discovery.Endpoint { return sh.Replicas[0] }
	for tabletType, want := range map[string]string{"replica": "away-1", "rdonly": "away-5"} {
		r := Router{Scope: &Scope{Type: tabletType}, FreshReplica: fresh}
		if got := r.replica(sh).Addr; got != want {
			t.Errorf("%s: got %s, want %s", tabletType, got, want)
		}
	}
}
