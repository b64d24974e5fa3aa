package streamer

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"

	"google.golang.org/protobuf/proto"
)

// TestReusedWorkflowNameRestartsStream checks that a movement that reuses the name of a canceled
// one gets new streams, even if the streamer never observed the cancellation.
func TestReusedWorkflowNameRestartsStream(t *testing.T) {
	end := func(shard string) *reshardv1.MovementEnd {
		return &reshardv1.MovementEnd{Keyspace: new("shop"), Shard: &shard, Database: new("shop")}
	}
	movement := func(edit func(*reshardv1.Movement)) []*reshardv1.Movement {
		m := &reshardv1.Movement{
			Workflow: new("shop.x"), Generation: proto.Uint32(1),
			State:   reshardv1.MovementState_MOVEMENT_STATE_RUNNING.Enum(),
			Sources: []*reshardv1.MovementEnd{end("0")}, Targets: []*reshardv1.MovementEnd{end("-80"), end("80-")},
			Tables: []*reshardv1.MovedTable{{Name: new("t")}},
		}
		edit(m)
		return []*reshardv1.Movement{m}
	}
	for name, tt := range map[string]struct {
		edit        func(*reshardv1.Movement)
		wantRestart bool
	}{
		"unchanged":      {func(*reshardv1.Movement) {}, false},
		"another speed":  {func(m *reshardv1.Movement) { m.NoThrottle = new(true) }, false},
		"another target": {func(m *reshardv1.Movement) { m.Targets[1] = end("80-c0") }, true},
		"another source": {func(m *reshardv1.Movement) { m.Sources = append(m.Sources, end("1")) }, true},
		"another table":  {func(m *reshardv1.Movement) { m.Tables[0].Name = new("u") }, true},
	} {
		t.Run(name, func(t *testing.T) {
			m := New(Config{
				Keyspace: "shop", Shard: "0", IsPrimary: func() bool { return true },
				Log: slog.New(slog.DiscardHandler),
				DialSource: func(context.Context, []string) (*client.Conn, error) {
					return nil, errors.New("no server")
				},
			})
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()
			only := func() *stream {
				for _, s := range m.streams {
					return s
				}
				return nil
			}
			m.reconcile(ctx, &wg, movement(func(*reshardv1.Movement) {}))
			before := only()
			m.reconcile(ctx, &wg, movement(tt.edit))
			if after := only(); before == nil || len(m.streams) != 1 || (after != before) != tt.wantRestart {
				t.Errorf("got %d streams; previous stream still running: %v", len(m.streams), after == before)
			}
		})
	}
}
