package reshard

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// TestLargestCutoverIsOneTransaction changes all records of a reshard with movement.MaxShards and
// 50,000 tables at once, in a store that has the limits of etcd.
func TestLargestCutoverIsOneTransaction(t *testing.T) {
	testenv.Require(t, testenv.Full)
	ctx, tp := t.Context(), topo.New(mem.New())
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	keyspace := "commerce"
	var shards []*topov1.Shard
	add := func(n int, serving bool) (ends []*reshardv1.MovementEnd) {
		ranges, err := vindex.SplitEven(n)
		check(err)
		for _, r := range ranges {
			rec := &topov1.Shard{
				Keyspace: &keyspace, Name: new(r.Name()), Serving: &serving, Term: new(uint64(1000)),
				Primary: new(topo.Alias("europe-west1", uint32(len(shards)+1))), CreatedAt: timestamppb.Now(),
			}
			if serving { // as after StopWrites
				idle := slices.Repeat([]uint32{math.MaxUint32}, maxIdleSessions/n)
				rec.Switchover = &topov1.Switchover{Term: rec.Term, Idle: &topov1.IdleSessions{Ids: idle}}
			}
			shards = append(shards, rec)
			ends = append(ends, &reshardv1.MovementEnd{Keyspace: &keyspace, Shard: rec.Name, Database: &keyspace})
		}
		return ends
	}
	m := &reshardv1.Movement{
		Workflow: new("commerce.double"), Generation: new(uint32(1)),
		Sources: add(movement.MaxShards/3, true), Targets: add(2*movement.MaxShards/3, false),
	}
	placement := &reshardv1.Placement{Vindex: new("xxhash"), Columns: []string{"customer_id"}}
	for i := range 50_000 {
		name := fmt.Sprintf("tenant_%d_orders", i)
		m.Tables = append(m.Tables, &reshardv1.MovedTable{Name: &name, OnSources: placement, OnTargets: placement})
	}
	check(tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: &keyspace}))
	_, err := tp.PutVSchema(ctx, keyspace, &topov1.VSchema{Json: new(`{"sharded": true}`)}, 0)
	check(err)
	for batch := range slices.Chunk(shards, 1024) {
		check(tp.CreateShards(ctx, keyspace, func([]*topov1.Shard) ([]*topov1.Shard, error) { return batch, nil }))
	}
	revision, err := tp.PutMovement(ctx, m, 0)
	check(err)

	into, err := move.StreamsInto(m)
	check(err)
	for target, sources := range into {
		if !slices.Equal(sources, []int{target / 2}) {
			t.Fatalf("target %d gets streams from %v", target, sources)
		}
	}

	j := &job{Job: &movement.Job{Deps: movement.Deps{Topo: tp}}, spec: &reshardv1.ReshardSpec{
		Keyspace: &keyspace, SourceShards: movement.ShardNames(m.Sources), TargetShards: movement.ShardNames(m.Targets),
	}}
	// A switch of replica reads rewrites the same records as one of writes, and needs no facts.
	routing, err := j.RoutingChange(ctx, nil, m, []topov1.TabletType{topov1.TabletType_TABLET_TYPE_REPLICA}, true)
	check(err)
	change, err := topo.MovementChange(m, revision)
	check(err)
	revision, err = tp.Txn(ctx, append(change.If, routing.If...), append(change.Do, routing.Do...))
	check(err)
	views, err := tp.ReadShards(ctx, keyspace)
	check(err)
	for _, rec := range shards {
		if got := views[rec.GetName()].ShardRevision; got != revision {
			t.Fatalf("shard %s has revision %d, want %d", rec.GetName(), got, revision)
		}
	}
}
