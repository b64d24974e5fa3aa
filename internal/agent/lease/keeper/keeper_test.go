package keeper

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// hangingStore is a topology store that can be made unresponsive.
type hangingStore struct {
	topo.Store
	silent atomic.Bool
}

func (h *hangingStore) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	if h.silent.Load() {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return h.Store.KeepAlive(ctx, id)
}

func (h *hangingStore) Grant(ctx context.Context, ttl time.Duration) (topo.LeaseID, error) {
	if h.silent.Load() {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return h.Store.Grant(ctx, ttl)
}

// TestKeeper runs a keeper with an in-memory topology and a fake clock. It covers acquiring the
// lease, an outage bridged by grants, fencing when isolated, and recovery.
func TestKeeper(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := &hangingStore{Store: mem.New()}
		defer store.Close()
		tp := topo.New(store)
		ctx, cancel := context.WithCancel(t.Context())
		must(t, tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("shop")}))
		must(t,
			tp.CreateShard(ctx, &topov1.Shard{
				Keyspace: new("shop"), Name: new("-80"), Term: proto.Uint64(1),
				Primary: new("zone1-1"),
			}))
		base := time.Now()
		var confirms atomic.Bool
		var lastGrant atomic.Int64
		fenced := make(chan time.Duration, 1)
		k := New(Config{
			Alias: "zone1-1", Keyspace: "shop", Shard: "-80", Lease: leadership.LeaseTTL, Topo: tp,
			Now:     func() lease.Instant { return lease.Instant(time.Since(base)) },
			Changed: func() {}, Log: slog.New(slog.NewTextHandler(io.Discard, nil)),
			Fence: func(context.Context, uint64, string) { fenced <- time.Since(base) },
			RequestGrant: func(context.Context, string, uint64) (*tabletv1.ConfirmLeadershipResponse, error) {
				if !confirms.Load() {
					return nil, errors.New("peer unreachable")
				}
				lastGrant.Store(int64(time.Since(base)))
				return &tabletv1.ConfirmLeadershipResponse{ConfirmedFor: durationpb.New(leadership.GrantTTL)}, nil
			},
		})
		done := make(chan struct{})
		go func() { k.Run(ctx); close(done) }()
		k.SetPeers([]string{"zone1-2", "zone1-3"})
		k.Campaign(1, false)
		must(t, k.Await(ctx, 1))
		if s := k.Report(map[string]string{}); !s.GetHeld() || !s.GetTopologyReachable() || s.GetTerm() != 1 ||
			s.Confirmations != nil {
			t.Errorf("with the lease: %v", s)
		}

		confirms.Store(true)
		store.silent.Store(true)
		wait(30 * time.Second)
		if s := k.Report(map[string]string{}); !k.Holds(1) || s.GetHeld() || s.GetTopologyReachable() ||
			s.LeadershipLeft == nil || len(s.GetConfirmations().GetList()) != 2 {
			t.Errorf("confirmed by others for 30 s: holds %v, %v", k.Holds(1), s)
		}

		confirms.Store(false)
		at := <-fenced
		if left := time.Duration(lastGrant.Load()) + leadership.GrantTTL - at; left <= 0 ||
			left > leadership.GrantTTL/2 {
			t.Errorf("fenced %v before the last grant expired", left)
		}
		if k.Holds(1) || !k.Lapsed(1) || k.Lapsed(2) {
			t.Errorf("after the lapse: holds %v, lapsed %v, next term lapsed %v", k.Holds(1), k.Lapsed(1), k.Lapsed(2))
		}

		store.silent.Store(false)
		must(t, k.Await(ctx, 1))
		if k.Lapsed(1) {
			t.Error("Lapsed is true after the lease was reacquired")
		}
		k.Resign()
		wait(time.Second)
		if _, _, err := tp.Lease(ctx, "shop", "-80"); !errors.Is(err, topo.ErrNotFound) || k.Holds(1) {
			t.Errorf("lease after resigning: %v", err)
		}
		cancel()
		<-done
	})
}

func wait(d time.Duration) { <-time.After(d) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestBoottime(t *testing.T) {
	a := Boottime()
	b := Boottime()
	if a <= 0 || b < a {
		t.Errorf("%v, then %v", a, b)
	}
}
