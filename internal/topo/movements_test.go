package topo_test

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// TestMovements checks that CreateMovement detects concurrent creation, and that a record is
// deleted with its last pending cleanup.
func TestMovements(t *testing.T) {
	store := mem.New()
	defer store.Close()
	tp := topo.New(store).WithLogger(slog.New(slog.DiscardHandler))
	ctx := t.Context()
	move := func(id string, shards ...string) *reshardv1.Movement {
		m := &reshardv1.Movement{Workflow: &id}
		for _, s := range shards {
			m.PendingCleanups = append(m.PendingCleanups,
				&reshardv1.PendingCleanup{Keyspace: new("shop"), Shard: &s})
		}
		return m
	}
	if err := tp.CreateMovement(ctx, move("shop.a", "-80", "80-")); err != nil {
		t.Fatal(err)
	}
	if err := tp.CreateMovement(ctx, move("shop.a", "-80")); !errors.Is(err, topo.ErrConflict) {
		t.Errorf("concurrent creation: got %v, want ErrConflict", err)
	}
	err := tp.CreateMovement(ctx, move("shop.b", "-80"))
	if err != nil {
		t.Fatal(err)
	}
	if err := tp.RemovePendingCleanups(ctx, "shop", "-80"); err != nil {
		t.Fatal(err)
	}
	list, err := tp.Movements(ctx)
	if err != nil || len(list) != 1 || list[0].GetWorkflow() != "shop.a" || len(list[0].GetPendingCleanups()) != 1 ||
		list[0].GetPendingCleanups()[0].GetShard() != "80-" {
		t.Errorf("remaining movements: %v (%v)", list, err)
	}
}
