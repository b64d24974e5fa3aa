package undo

import (
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// TestDeletedWitness deletes shards of which no workflow has a record.
func TestDeletedWitness(t *testing.T) {
	committed := time.Now().Add(-time.Hour)
	before, after := timestamppb.New(committed.Add(-time.Hour)), timestamppb.New(committed.Add(time.Minute))
	for name, tc := range map[string]struct {
		deleted   []*topov1.Shard
		isRefused bool
	}{
		"never served":     {[]*topov1.Shard{{Term: new(uint64(1))}}, false},
		"never had a term": {[]*topov1.Shard{{Serving: new(true)}}, false},
		"served before":    {[]*topov1.Shard{{ServedUntil: before}}, false},
		"older one first":  {[]*topov1.Shard{{ServedUntil: before}, {ServedUntil: after}}, true},
		"older one last":   {[]*topov1.Shard{{ServedUntil: after}, {ServedUntil: before}}, true},
		"serving again":    {[]*topov1.Shard{{ServedUntil: before, Serving: new(true), Term: new(uint64(2))}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			store := mem.New()
			defer store.Close()
			ctx, tp, shop := t.Context(), topo.New(store), new("shop")
			// The traffic has left this shard after the transaction, and has returned.
			home := &topov1.Shard{Keyspace: shop, Name: new("-"), Serving: new(true), ServedUntil: after}
			must(tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: shop}, home))
			for _, shard := range tc.deleted {
				shard.Keyspace, shard.Name = shop, new("-80")
				must(tp.CreateShard(ctx, shard))
				_, rev, err := tp.Shard(ctx, "shop", "-80")
				must(err)
				must(tp.DeleteShard(ctx, "shop", "-80", rev))
			}
			c := NewService(Deps{Movement: movement.Deps{Topo: tp}}).newCluster()
			must(c.load(ctx, "shop"))
			witnesses, err := c.witnessesOf(ctx, &table{database: "shop", name: "t", shard: "shop/-"}, committed)
			_, isRefused := errors.AsType[refusal](err)
			if isRefused != tc.isRefused || !isRefused && len(witnesses) != 1 {
				t.Errorf("got %v, %v", witnesses, err)
			}
		})
	}
}
