package reparent_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// TestEmergencyDeadHostProcesses checks that the reparent does not wait for the lease if both the
// server and the agent refuse connections.
func TestEmergencyDeadHostProcesses(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.holdLease(a, 1)
		f.Do(a, killProcesses)
		w, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !noted(w, a, "refuse connections") {
			t.Errorf("the dead primary is not noted: %v", w.GetOperation())
		}
	})
}

// TestEmergencyHostPartitioned checks that no time is spent polling a primary whose host does not
// respond to TCP connections.
func TestEmergencyHostPartitioned(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, func(s *orchtest.Server) { s.Hang("GetFullStatus", true); s.Hang("Demote", true) })
		rec, _, err := f.topo.Tablet(t.Context(), "shop", "0", a)
		must(t, err)
		for _, port := range []uint32{rec.GetAgentPort(), rec.GetMysqlPort()} {
			f.partitioned[net.JoinHostPort(rec.GetHost(), strconv.FormatUint(uint64(port), 10))] = true
		}
		_, err = f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if calls := f.Inspect(a).Calls; slices.Contains(calls, "GetFullStatus") {
			t.Errorf("an unreachable host was polled: %v", calls)
		}
	})
}

// TestEmergencySilentPrimary checks that a silent primary is replaced only after its lease and all
// lease grants have expired.
func TestEmergencySilentPrimary(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		end := f.holdLease(a, 1)
		f.Do(a, (*orchtest.Server).Mute)
		f.Do(b, func(s *orchtest.Server) { s.SetLeaseGrant(time.Second) })
		began := time.Now()
		w, err := f.node.Begin(t.Context(), f.request(reparent.Emergency, nil))
		must(t, err)
		f.Await(t, b, "StopReceiver")
		f.Await(t, c, "StopReceiver")
		f.Await(t, b, "FenceServer") // remote fencing alone is no proof
		if rec := f.record(); rec.GetTerm() != 1 {
			t.Errorf("the record was changed while the lease was held: %v", rec)
		}
		end()
		w, err = f.node.Journal().Follow(t.Context(), w.GetId(), func(*workflowv1.Workflow) bool { return false })
		must(t, err)
		f.wantPrimary(b, 2, a)
		if since := f.record().GetPrimarySince().AsTime().Sub(began); since < time.Second {
			t.Errorf("promoted after %v, before a one-second lease grant expired: %v", since, w.GetOperation())
		}
	})
}

// TestEmergencyReceiverCannotStop covers a replica whose receiver cannot be stopped. Its agent has
// persisted the request and issues no more lease grants, so a silent primary can be replaced.
func TestEmergencyReceiverCannotStop(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.readOnlyTablet(c)
		f.Do(c, func(s *orchtest.Server) {
			s.Fail("StopReceiver", connect.NewError(connect.CodeUnavailable, errors.New("its server is busy")))
		})
		f.Do(a, (*orchtest.Server).Mute)
		_, err := f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) {
			s.Timeout = durationpb.New(6 * time.Second)
		})
		must(t, err)
	})
}

// TestEmergencySilentAgent covers a paused agent, which has lost its lease but has not fenced its
// server. The server's handshake reveals this.
func TestEmergencySilentAgent(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newIdleFixture(t, false)
		f.deps.SendsHandshake = func(context.Context, string) bool { return true }
		policy := topov1.Durability_DURABILITY_NONE
		must(t, f.topo.UpdateKeyspace(t.Context(), "shop", func(k *topov1.Keyspace) error {
			k.Durability = &policy
			return nil
		}))
		f.startRunner(t)
		f.Do(a, (*orchtest.Server).Mute)
		w, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !f.Inspect(a).ReadOnly || !noted(w, a, "has fenced its server") {
			t.Errorf("the old primary is %+v: %v", f.Inspect(a), w.GetOperation())
		}
	})
}

// TestEmergencyLateHandshake checks that a server that misses the first probe but returns before
// the lease expires is also fenced.
func TestEmergencyLateHandshake(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newIdleFixture(t, false)
		var probes atomic.Int32
		f.deps.SendsHandshake = func(context.Context, string) bool { return probes.Add(1) > 1 }
		f.deps.Fence = nil
		policy := topov1.Durability_DURABILITY_NONE
		must(t, f.topo.UpdateKeyspace(t.Context(), "shop", func(k *topov1.Keyspace) error {
			k.Durability = &policy
			return nil
		}))
		f.startRunner(t)
		end := f.holdLease(a, 1)
		f.Do(a, (*orchtest.Server).Mute)
		f.Do(b, failRPC("FenceServer"))
		f.Do(c, failRPC("FenceServer"))
		w, err := f.node.Begin(t.Context(), f.request(reparent.Emergency, nil))
		must(t, err)
		for range 3 {
			f.Await(t, b, "FenceServer")
		}
		end()
		for range 3 {
			f.Await(t, b, "FenceServer")
		}
		f.Do(b, func(s *orchtest.Server) { s.Fail("FenceServer", nil) })
		w, err = f.node.Journal().Follow(t.Context(), w.GetId(), func(*workflowv1.Workflow) bool { return false })
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !noted(w, a, "has fenced its server") {
			t.Errorf("promoted a replica without fencing the old primary: %v", w.GetOperation())
		}
	})
}

// TestSendsHandshake checks that only a server that sends data counts as alive.
func TestSendsHandshake(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if reparent.SendsHandshake(ctx, l.Addr().String()) {
		t.Error("got true for a paused server")
	}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write([]byte{10})
			c.Close()
		}
	}()
	ctx, cancel = context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if !reparent.SendsHandshake(ctx, l.Addr().String()) {
		t.Error("got false for a running server")
	}
	l.Close()
	if reparent.SendsHandshake(ctx, l.Addr().String()) {
		t.Error("got true for a closed port")
	}
}

// TestEmergencyIsolatedPrimary checks that the lease of an unreachable agent that keeps renewing it
// is revoked and cannot be reacquired.
func TestEmergencyIsolatedPrimary(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		const ttl = time.Second
		id, err := f.acquire(a, 1, ttl)
		must(t, err)
		lost := make(chan time.Time, 1)
		go func() {
			tick := time.NewTicker(100 * time.Millisecond)
			defer tick.Stop()
			for range tick.C {
				if _, err := f.topo.KeepAlive(context.Background(), id); err != nil {
					lost <- time.Now()
					return
				}
			}
		}()
		f.Do(a, (*orchtest.Server).Mute)
		w, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !noted(w, a, "revoke its lease") {
			t.Errorf("the revocation is not noted: %v", w.GetOperation())
		}
		if since := f.record().GetPrimarySince().AsTime().Sub(<-lost); since < ttl*8/10 {
			// It was lost up to a tick earlier.
			t.Errorf("promoted %v after revoking a lease that is valid for %v", since, ttl)
		}
	})
}

// TestEmergencyResumesAfterLeaseRevocation checks that a node waits out a lease that another node
// revoked before it died. If the reparent fails, the lease can be acquired again.
func TestEmergencyResumesAfterLeaseRevocation(t *testing.T) {
	for _, ttl := range []time.Duration{2 * time.Second, time.Minute} {
		t.Run(ttl.String(), func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				f := newFixture(t, false)
				_, err := f.acquire(a, 1, ttl)
				must(t, err)
				f.Do(a, (*orchtest.Server).Mute)
				blockLease, err := f.topo.Grant(t.Context(), time.Minute)
				must(t, err)
				must(t, f.topo.RevokePrimaryLease(context.WithoutCancel(t.Context()), "shop", "0", 1, blockLease))
				if _, err = f.acquire(a, 1, ttl); !errors.Is(err, topo.ErrLeaseRevoked) {
					t.Errorf("want the revoked lease to be blocked, got %v", err)
				}
				began := time.Now()
				_, err = f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) {
					s.Timeout = durationpb.New(3 * time.Second)
				})
				if ttl == time.Minute {
					if err == nil {
						t.Error("promoted a replica while the revoked lease was still valid")
					}
					_, err = f.acquire(a, 1, ttl)
					must(t, err)
					return
				}
				must(t, err)
				f.wantPrimary(b, 2, a)
				if since := f.record().GetPrimarySince().AsTime().Sub(began); since < ttl {
					t.Errorf("promoted after %v, but the lease was valid for %v", since, ttl)
				}
			})
		})
	}
}

// TestEmergencyTimesOutWhileLeaseHeld checks that no replica is promoted without force while an
// unreachable primary holds its lease.
func TestEmergencyTimesOutWhileLeaseHeld(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.holdLease(a, 1)
		f.Do(a, func(s *orchtest.Server) { s.Hang("Demote", true); s.Hang("GetFullStatus", true) })
		_, err := f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) {
			s.Timeout = durationpb.New(2 * time.Second)
		})
		if err == nil {
			t.Fatal("want an error")
		}
		f.wantPrimary(a, 1, a) // its server was fenced remotely
		w, err := f.perform(reparent.Emergency, force)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !noted(w, workflow.WarningTarget, "may not be over") {
			t.Errorf("force is not noted: %v", w.GetOperation())
		}
	})
}

// TestEmergencyFencesRemotely checks that a server whose agent is dead is fenced remotely, however
// long ago its lease expired.
func TestEmergencyFencesRemotely(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.Do(a, (*orchtest.Server).Close)
		f.Do(b, failRPC("FenceServer"))
		w, err := f.perform(reparent.Emergency, nil)
		must(t, err)
		f.wantPrimary(b, 2, a)
		if !f.Inspect(a).ReadOnly || !noted(w, a, "the agent of "+c+" has fenced its server") {
			t.Errorf("the old primary is %+v: %v", f.Inspect(a), w.GetOperation())
		}
	})
}

// TestEmergencyPartialRemoteFence covers remote fencing that disconnects the clients but cannot set
// read_only. It suffices if clients cannot reconnect or no commit can be acknowledged.
func TestEmergencyPartialRemoteFence(t *testing.T) {
	for name, test := range map[string]struct {
		durability topov1.Durability
		flavor     string
		fenced     bool
	}{
		"MySQL rejects new clients":    {durability: topov1.Durability_DURABILITY_NONE, flavor: "mysql", fenced: true},
		"MariaDB takes writes again":   {durability: topov1.Durability_DURABILITY_NONE, flavor: "mariadb"},
		"commits get no semi-sync ACK": {flavor: "mariadb", fenced: true},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				f := newIdleFixture(t, false)
				must(t, f.topo.UpdateKeyspace(t.Context(), "shop", func(k *topov1.Keyspace) error {
					k.Durability = &test.durability
					return nil
				}))
				must(t, f.topo.UpdateTablet(t.Context(), a, func(rec *topov1.Tablet) error {
					rec.Flavor = &test.flavor
					return nil
				}))
				f.startRunner(t)
				f.Do(a, func(s *orchtest.Server) { s.BlockFencing(true); s.Close() })
				limit := 20 * time.Second
				if !test.fenced {
					limit = 2 * time.Second // expected to time out
				}
				w, err := f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) {
					s.Timeout = durationpb.New(limit)
				})
				if (err == nil) != test.fenced || noted(w, a, "has fenced its server") != test.fenced {
					t.Errorf("error %v: %v", err, w.GetOperation())
				}
			})
		})
	}
}

// TestEmergencyRollbackUnfences checks that a rollback unfences a previously writable semi-sync
// primary whose agent is dead.
func TestEmergencyRollbackUnfences(t *testing.T) {
	for name, test := range map[string]struct {
		durability     topov1.Durability
		readOnly, want bool
		note           string
		// broken is the error detail that a failed FenceServer call returns.
		broken *tabletv1.FenceServerResponse
	}{
		"was writable": {want: true, note: "has unfenced the server"},
		"fencing failed partway": {
			readOnly: true, broken: &tabletv1.FenceServerResponse{WasWritable: new(true)}, want: true,
			note: "has unfenced the server",
		},
		"fencing failed, was read-only": {
			readOnly: true, broken: &tabletv1.FenceServerResponse{WasWritable: new(false)},
		},
		"was already read-only": {readOnly: true},
		"semi-sync disabled": {
			durability: topov1.Durability_DURABILITY_NONE, note: "stays fenced until its agent is restarted",
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				f := newIdleFixture(t, false)
				f.deps.Unfence = func(_ context.Context, tablet *topov1.Tablet, since time.Duration) error {
					if tablet.GetAlias() != a || since <= 0 || since > time.Minute {
						t.Errorf("unexpected Unfence of %s, fenced %v ago", tablet.GetAlias(), since)
					}
					f.Do(a, (*orchtest.Server).MakeWritable)
					return nil
				}
				must(t, f.topo.UpdateKeyspace(t.Context(), "shop", func(k *topov1.Keyspace) error {
					k.Durability = &test.durability
					return nil
				}))
				f.startRunner(t)
				f.holdLease(a, 1) // never released
				f.Do(a, (*orchtest.Server).Close)
				if test.readOnly {
					f.Do(a, (*orchtest.Server).MakeReadOnly)
				}
				if test.broken != nil {
					detail, err := connect.NewErrorDetail(test.broken)
					must(t, err)
					boom := connect.NewError(connect.CodeUnavailable, errors.New("boom"))
					boom.AddDetail(detail)
					for _, by := range []string{b, c} {
						f.Do(by, func(s *orchtest.Server) { s.Fail("FenceServer", boom) })
					}
				}
				w, err := f.perform(reparent.Emergency, func(s *orchv1.RecoverySpec) {
					s.Timeout = durationpb.New(2 * time.Second)
				})
				if err == nil {
					t.Fatal("it succeeded while the lease was held")
				}
				if writable := !f.Inspect(a).ReadOnly; writable != test.want ||
					test.note != "" && !noted(w, a, test.note) {
					t.Errorf("writable %v: %v", writable, w.GetOperation())
				}
			})
		})
	}
}
