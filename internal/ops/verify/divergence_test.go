package verify

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestDifferenceFromFormerPrimaryDoesNotCount(t *testing.T) {
	store := mem.New()
	defer store.Close()
	top := topo.New(store)
	current := &topov1.Shard{Keyspace: new("shop"), Name: new("-"), Primary: new("zone1-101"), Term: new(uint64(8))}
	if err := top.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}, current); err != nil {
		t.Fatal(err)
	}
	v := &shardCheck{job: &job{Deps: Deps{Topo: top}}, shard: proto.CloneOf(current)}
	if err := v.checkTerm(t.Context()); err != nil {
		t.Errorf("without a reparent: %v", err)
	}
	// The same tablet can be the primary again after two reparents.
	v.shard.Term = new(uint64(6))
	if err := v.checkTerm(t.Context()); err == nil {
		t.Error("a comparison with the primary of an earlier term has counted")
	}
}
