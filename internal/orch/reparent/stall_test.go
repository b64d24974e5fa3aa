package reparent_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
)

// TestEmergencyLongLease checks that a failover outlasts the longest lease, renewed or not.
func TestEmergencyLongLease(t *testing.T) {
	for _, renewed := range []bool{false, true} {
		testenv.Bubble(t, func(t *testing.T) {
			f := newFixture(t, false)
			var timeout time.Duration
			must(t, f.topo.UpdateTablet(t.Context(), a, func(rec *topov1.Tablet) error {
				rec.LeaseSeconds = proto.Uint32(60)
				timeout = reparent.EmergencyTimeout(rec)
				return nil
			}))
			id, err := f.acquire(a, 1, time.Minute)
			must(t, err)
			go func() {
				for renewed && retry.Sleep(t.Context(), 20*time.Second) == nil {
					_, _ = f.topo.KeepAlive(context.Background(), id) // fails once the lease is revoked
				}
			}()
			f.Do(a, (*orchtest.Server).Mute)
			_, err = f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) { s.Timeout = durationpb.New(timeout) })
			must(t, err)
			f.wantPrimary(b, 2, a)
		})
	}
}

// TestPlannedStopsWaitingForHungAgent checks that the hang ends the reparent, not its timeout.
func TestPlannedStopsWaitingForHungAgent(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, func(s *orchtest.Server) { s.Hang("Demote", true) })
		go func() {
			f.Await(t, a, "Demote")
			f.Do(a, func(s *orchtest.Server) { s.Hang("GetFullStatus", true) })
		}()
		if _, err := f.perform(reparent.Planned, to(b)); err == nil || !strings.Contains(err.Error(), "not responded") {
			t.Errorf("got %v, want an error about the silent agent", err)
		}
		f.wantPrimary(a, 1)
	})
}

// TestSlowRepointIsNoError checks that a successful reparent reports no error for a slow replica.
func TestSlowRepointIsNoError(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newIdleFixture(t, false)
		f.deps.RepointTimeout = time.Second
		f.startRunner(t)
		f.Do(a, func(s *orchtest.Server) { s.Hang("SetSource", true) })
		w, err := f.perform(reparent.Planned, to(b))
		must(t, err)
		if text := w.GetOperation().String(); strings.Contains(text, "canceled") || !noted(w, a, "in the background") {
			t.Errorf("unexpected steps: %s", text)
		}
	})
}
