package orch_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
)

// peerNode is one of several control nodes that watch the fixture's shard. A partitioned node
// reaches the topology but no tablet host.
type peerNode struct {
	*fixture
	*orch.Member
	partitioned bool
	loop        *orch.Orchestrator
}

// CheckOwner implements orch.Ownership with the Member instead of the fixture.
func (c *peerNode) CheckOwner(key string) (string, time.Duration) { return c.Member.CheckOwner(key) }

// Observe implements orch.Fleet.
func (c *peerNode) Observe(t *topov1.Tablet) evidence.Observation {
	o := c.fixture.Observe(t)
	if c.partitioned {
		return evidence.Observation{
			Record: o.Record, Unreachable: "no route to host", Since: time.Now().Add(-5 * time.Second),
			TriedAt: time.Now(),
		}
	}
	return o
}

// Probe implements orch.ServerProber.
func (c *peerNode) Probe(ctx context.Context, t *topov1.Tablet) error {
	if c.partitioned {
		return errors.New("no route to host")
	}
	return c.fixture.Probe(ctx, t)
}

// startPeers runs two control nodes over the fixture's shard and optionally partitions the owner.
func (b *fixture) startPeers(partitioned bool) (owner, other *peerNode, stop func()) {
	names := []string{"c1", "c2"}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	for _, name := range names {
		c := &peerNode{fixture: b, partitioned: partitioned && name == orch.Owner(names, "shop/0")}
		c.Member = orch.NewMember(b.topo, &orchv1.ControlNode{
			Name: new(name), Capabilities: &orchv1.Capabilities{Names: []string{orch.CapabilityOrchestrator}},
		}, log)
		var err error
		c.loop, err = orch.New(orch.Config{
			Name: name, Release: "1.2.0", Topo: b.topo, Fleet: c, Ownership: c, Workflows: b, Journal: b, Servers: c,
			Hooks: b, Log: log,
		})
		b.must(err)
		wg.Go(func() { c.Run(ctx) })
		wg.Go(func() { c.loop.Run(ctx) })
		if name == orch.Owner(names, "shop/0") {
			owner = c
		} else {
			other = c
		}
	}
	return owner, other, func() { cancel(); wg.Wait() }
}

// TestPartitionedOwner checks that the other node recovers the shard if the owner is partitioned,
// and that only the owner does otherwise.
func TestPartitionedOwner(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for name, partitioned := range map[string]bool{"partitioned": true, "healthy": false} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				b := newFixture(t)
				owner, other, stop := b.startPeers(partitioned)
				defer stop()
				b.wantNone(20 * time.Second)
				b.change(killPrimary)
				if !partitioned {
					b.advance(time.Second)
					if got := b.recoveries(); len(got) != 1 || got[0].By != "orchestrator on "+owner.Name() {
						t.Fatalf("started: %+v, want one by %s", got, owner.Name())
					}
					b.wantNone(time.Minute)
					return
				}
				b.wantNone(orch.TakeoverDelay - 100*time.Millisecond)
				v, _ := other.loop.Shard("shop", "0")
				if len(v.Findings) == 0 || v.Findings[0].Code != analysis.PrimaryServerDead ||
					!strings.Contains(v.Findings[0].Decision.Reason,
						"control node "+owner.Name()+
							" owns the shard; this node takes over if no recovery starts within 5s") {
					t.Errorf("findings of the non-owner: %+v", v.Findings)
				}
				b.advance(time.Second)
				got := b.recoveries()
				if len(got) != 1 || got[0].Kind != "emergency_reparent" || got[0].By != "orchestrator on "+
					other.Name() || !strings.Contains(got[0].Evidence.GetDecision(), "has started no recovery for 5s") {
					t.Fatalf("started: %+v, want one by %s", got, other.Name())
				}
				notified := 0
				b.locked(func() {
					for _, e := range b.fired {
						if e.Moment == hooks.Detected && e.Finding == "primary_server_dead" && *e.WillRun {
							notified++
						}
					}
				})
				if notified != 1 {
					t.Errorf("hooks were notified of the start %d times, want 1", notified)
				}
				b.wantNone(time.Minute)
			})
		})
	}
}

// TestFailedTakeoverIsRecorded checks that a non-owner records a takeover that failed to start,
// because the owner does not know about it.
func TestFailedTakeoverIsRecorded(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.locked(func() {
			b.notOwnerReason, b.takeoverDelay, b.startErr = "control node c2 owns the shard", 5*time.Second,
				errors.New("no such kind")
		})
		b.change(killPrimary)
		b.advance(4 * time.Second)
		if list := b.declined(); len(list) != 0 {
			t.Errorf("recorded before the takeover delay passed: %+v", list)
		}
		b.advance(30 * time.Second)
		if list := b.declined(); len(list) != 1 || !strings.Contains(list[0].GetEvidence().GetDecision(),
			"failed to start: no such kind") {
			t.Errorf("declined records: %+v", list)
		}
	})
}
