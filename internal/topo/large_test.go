package topo_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// TestFiftyThousandTables stores the records that list all tables. Each name has 48 random bits,
// which is more than a schema for each tenant needs.
func TestFiftyThousandTables(t *testing.T) {
	ctx := t.Context()
	tp, _ := newTopo(t)
	must(t, tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("shop")}))
	random := rand.New(rand.NewPCG(1, 2))
	movement := &reshardv1.Movement{Workflow: new("shop.split")}
	placement := &reshardv1.Placement{Vindex: new("xxhash"), Columns: []string{"id"}}
	var document strings.Builder
	for range 50_000 {
		name := fmt.Sprintf("tenant_%012x_orders", random.Uint64()>>16)
		fmt.Fprintf(&document, `%q: {"column_vindexes": [{"column": "id", "name": "xxhash"}]},`, name)
		movement.Tables = append(movement.Tables,
			&reshardv1.MovedTable{Name: &name, OnSources: placement, OnTargets: placement})
	}
	vschema := &topov1.VSchema{Json: new(document.String())}

	_, err := tp.PutVSchema(ctx, "shop", vschema, 0)
	must(t, err)
	_, err = tp.PutMovement(ctx, movement, 0)
	must(t, err)
	watch, stop := context.WithCancel(ctx)
	defer stop()
	if view := <-tp.WatchKeyspace(watch, "shop"); view.Databases["shop"].VSchema != vschema.GetJson() {
		t.Errorf("a watcher got a vschema of %d bytes, want %d", len(view.Databases["shop"].VSchema),
			len(vschema.GetJson()))
	}
	if got, _, err := tp.Movement(ctx, "shop.split"); len(got.GetTables()) != len(movement.GetTables()) {
		t.Errorf("the movement has %d tables: %v", len(got.GetTables()), err)
	}

	document.Reset()
	for range 200_000 {
		fmt.Fprintf(&document, "%016x", random.Uint64())
	}
	_, err = tp.PutRoutingRules(ctx, &topov1.RoutingRules{Json: new(document.String())}, 0)
	wantErr(t, err, topo.ErrInvalid)
}

func FuzzUnmarshal(f *testing.F) {
	plain, _ := proto.Marshal(&topov1.VSchema{Json: new("{}")})
	compressed, _ := topo.Compress(plain)
	f.Add(plain)
	f.Add(compressed)
	f.Add(compressed[:1])
	f.Fuzz(func(t *testing.T, value []byte) {
		rec := new(topov1.VSchema)
		if err := topo.Unmarshal(value, rec); err == nil && len(value) > 0 && proto.Size(rec) == 0 {
			t.Errorf("%q passes for an empty record", value)
		}
	})
}

func TestLockAll(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx := t.Context()
		tp, _ := newTopo(t)
		names := make([]string, 1536)
		for i := range names {
			names[i] = topo.ShardLock("shop", fmt.Sprint(i))
		}
		failover, err := tp.Lock(ctx, names[1000], "failover", time.Minute)
		must(t, err)
		acquired := make(chan *topo.Lock)
		go func() {
			l, err := tp.LockAll(ctx, names, "cutover", time.Minute)
			if err != nil {
				t.Error(err)
			}
			acquired <- l
		}()
		synctest.Wait()
		wantHeld := func(want int) {
			t.Helper()
			if held, err := tp.HeldLocks(ctx); len(held) != want {
				t.Fatalf("%d locks are held, want %d: %v", len(held), want, err)
			}
		}
		wantHeld(1)
		failover.Unlock()
		all := <-acquired
		wantHeld(len(names))
		must(t, tp.CheckLocksHeld(ctx, []topo.Cmp{all.Cmp()}))
		all.Unlock()
		wantHeld(0)
		wantErr(t, tp.CheckLocksHeld(ctx, []topo.Cmp{all.Cmp()}), topo.ErrConflict)
	})
}
