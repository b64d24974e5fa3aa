package orch_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// A node keeps owning its shards while etcd is slow, and gets its short TTL back afterward.
func TestMemberOnSlowTopology(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		defer store.Close()
		link := &mem.Slow{Store: store}
		tp := topo.New(link)
		m := orch.NewMember(tp, &orchv1.ControlNode{
			Name: new("c1"), Capabilities: &orchv1.Capabilities{Names: []string{orch.CapabilityOrchestrator}},
		}, slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() { m.Run(ctx); close(stopped) }()
		defer func() { cancel(); <-stopped }()
		for _, tt := range []struct {
			delay      time.Duration
			ttlSeconds uint32
		}{{0, 0}, {2 * time.Second, 10}, {0, 0}} {
			link.SetDelay(tt.delay)
			// The runner's polls have no timeout, so they are the first requests to be measured.
			if err := tp.Confirm(ctx); err != nil {
				t.Fatal(err)
			}
			<-time.After(15 * time.Second)
			for range 600 {
				<-time.After(100 * time.Millisecond)
				if why, _ := m.CheckOwner("shop/0"); why != "" {
					t.Fatalf("with a delay of %s: %s", tt.delay, why)
				}
			}
			nodes, err := topo.New(store).Nodes(ctx)
			if err != nil || len(nodes) != 1 || nodes[0].GetTtlSeconds() != tt.ttlSeconds {
				t.Errorf("with a delay of %s the nodes are %v, %v", tt.delay, nodes, err)
			}
		}
	})
}
