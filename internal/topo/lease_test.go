package topo_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// TestAcquireLease checks that only the primary and term in the shard record can acquire the lease,
// and that LeaseAt detects a new acquisition.
func TestAcquireLease(t *testing.T) {
	tp, _ := newTopo(t)
	ctx := t.Context()
	createKeyspace(t, tp, "shop", "-80")
	setPrimary := func(alias string, term uint64) {
		t.Helper()
		must(t, tp.UpdateShard(ctx, "shop", "-80", func(rec *topov1.Shard) error {
			rec.Primary, rec.Term = &alias, &term
			return nil
		}))
	}
	acquire := func(alias string, term uint64) (topo.LeaseID, error) {
		t.Helper()
		id, err := tp.Grant(ctx, time.Minute)
		must(t, err)
		return id, tp.AcquireLease(ctx, "shop", "-80",
			&topov1.Lease{Alias: &alias, Term: &term, Incarnation: new("x")}, id)
	}
	wantGone := func(want bool) {
		t.Helper()
		_, err := tp.Txn(ctx, []topo.Cmp{topo.LeaseAt("shop", "-80", 0)}, nil)
		if (err == nil) != want {
			t.Errorf("the lease is gone: %v, want %v", err == nil, want)
		}
	}
	setPrimary("zone1-1", 3)
	_, err := acquire("zone1-2", 3)
	wantErr(t, err, topo.ErrDeposed)
	_, err = acquire("zone1-1", 2)
	wantErr(t, err, topo.ErrDeposed)
	_, err = acquire("zone1-1", 4) // the shard record has not reached term 4 yet
	wantErr(t, err, topo.ErrTermNotStarted)
	wantGone(true)
	_, err = acquire("zone1-1", 3)
	must(t, err)
	second, err := acquire("zone1-1", 3) // a restarted agent takes over the lease
	must(t, err)
	wantGone(false)

	_, seen, err := tp.Lease(ctx, "shop", "-80")
	must(t, err)
	unchanged := []topo.Cmp{topo.LeaseAt("shop", "-80", seen)}
	_, err = tp.KeepAlive(ctx, second)
	must(t, err)
	_, err = tp.Txn(ctx, unchanged, nil)
	must(t, err) // renewal does not count as acquisition
	third, err := acquire("zone1-1", 3)
	must(t, err)
	_, err = tp.Txn(ctx, unchanged, nil)
	wantErr(t, err, topo.ErrConflict)
	must(t, tp.Revoke(ctx, second))
	wantGone(false)
	must(t, tp.Revoke(ctx, third))
	wantGone(true)
	setPrimary("zone1-2", 4)
	_, err = acquire("zone1-2", 4)
	must(t, err)
	rec, _, err := tp.Lease(ctx, "shop", "-80")
	must(t, err)
	if rec.GetAlias() != "zone1-2" || rec.GetTerm() != 4 {
		t.Errorf("lease %v", rec)
	}
}

// TestRevokePrimaryLease checks that a revoked lease cannot be acquired again in the same term
// until it is unblocked or the block expires.
func TestRevokePrimaryLease(t *testing.T) {
	tp, _ := newTopo(t)
	ctx := t.Context()
	createKeyspace(t, tp, "shop", "-80")
	alias, term := "zone1-1", uint64(3)
	setPrimary := func() {
		must(t, tp.UpdateShard(ctx, "shop", "-80", func(rec *topov1.Shard) error {
			rec.Primary, rec.Term = &alias, &term
			return nil
		}))
	}
	acquire := func() (topo.LeaseID, error) {
		id, err := tp.Grant(ctx, 7*time.Second)
		must(t, err)
		return id, tp.AcquireLease(ctx, "shop", "-80", &topov1.Lease{Alias: &alias, Term: &term}, id)
	}
	revoke := func() topo.LeaseID {
		t.Helper()
		block, err := tp.Grant(ctx, time.Minute)
		must(t, err)
		must(t, tp.RevokePrimaryLease(ctx, "shop", "-80", term, block))
		return block
	}
	wantRevokedTTL := func(want time.Duration) {
		t.Helper()
		if d, err := tp.RevokedLeaseTTL(ctx, "shop", "-80", term); err != nil || d != want {
			t.Errorf("RevokedLeaseTTL = %v, want %v: %v", d, want, err)
		}
	}
	setPrimary()
	held, err := acquire()
	must(t, err)
	wantRevokedTTL(0)
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := tp.RevokePrimaryLease(short, "shop", "-80", term, 0); err == nil {
		t.Error("the lease was revoked although the deadline is shorter than its TTL")
	}
	revoke()
	wantRevokedTTL(7 * time.Second)
	_, err = tp.KeepAlive(ctx, held)
	wantErr(t, err, topo.ErrNotFound)
	_, err = acquire()
	wantErr(t, err, topo.ErrLeaseRevoked)
	block := revoke() // no lease to revoke
	must(t, tp.UnblockLease(ctx, "shop", "-80", term))
	wantRevokedTTL(0)
	_, err = acquire()
	must(t, err)
	must(t, tp.Revoke(ctx, block))

	block = revoke()
	_, err = acquire()
	wantErr(t, err, topo.ErrLeaseRevoked)
	must(t, tp.Revoke(ctx, block))
	_, err = acquire()
	must(t, err)
	revoke()
	alias, term = "zone1-2", 4
	setPrimary()
	_, err = acquire() // the next term is unaffected
	must(t, err)
}

// TestWatchLeases checks that the watch reports new and removed leases and reuses unchanged
// records.
func TestWatchLeases(t *testing.T) {
	tp, _ := newTopo(t)
	ctx := t.Context()
	createKeyspace(t, tp, "shop", "-80", "80-")
	leases := tp.WatchLeases(ctx)
	next := func(want int) map[string]*topov1.Lease {
		t.Helper()
		for {
			select {
			case view := <-leases:
				if len(view) == want {
					return view
				}
			case <-time.After(time.Minute):
				t.Fatalf("timed out waiting for %d leases", want)
			}
		}
	}
	next(0)
	ids := map[string]topo.LeaseID{}
	for i, shard := range []string{"-80", "80-"} {
		alias := topo.Alias("zone1", uint32(i+1))
		must(t, tp.UpdateShard(ctx, "shop", shard, func(rec *topov1.Shard) error {
			rec.Primary, rec.Term = &alias, proto.Uint64(1)
			return nil
		}))
		id, err := tp.Grant(ctx, time.Minute)
		must(t, err)
		must(t, tp.AcquireLease(ctx, "shop", shard, &topov1.Lease{Alias: &alias, Term: proto.Uint64(1)}, id))
		ids[shard] = id
	}
	both := next(2)
	if both["shop/-80"].GetAlias() != "zone1-1" || both["shop/80-"].GetAlias() != "zone1-2" {
		t.Errorf("leases %v", both)
	}
	must(t, tp.Revoke(ctx, ids["-80"]))
	if one := next(1); one["shop/80-"] != both["shop/80-"] {
		t.Errorf("leases %v: the unchanged record was not reused", one)
	}
}

func TestReparentInProgress(t *testing.T) {
	tp, _ := newTopo(t)
	ctx := t.Context()
	createKeyspace(t, tp, "shop", "-80", "80-")
	want := func(busy bool) {
		t.Helper()
		if got, err := tp.ReparentInProgress(ctx, "shop", "-80"); err != nil || got != busy {
			t.Errorf("ReparentInProgress = %v, %v, want %v", got, err, busy)
		}
	}
	want(false)
	lock, err := tp.Lock(ctx, topo.ShardLock("shop", "-80"), "control", time.Minute)
	must(t, err)
	want(true)
	lock.Unlock()
	want(false)
	_, err = tp.CreateWorkflow(ctx, &workflowv1.Workflow{
		Id: new("shop.one"), Reservations: []string{topo.RecoveryReservation("shop", "80-")},
	})
	must(t, err)
	want(false)
	_, err = tp.CreateWorkflow(ctx, &workflowv1.Workflow{
		Id: new("shop.two"), Reservations: []string{topo.RecoveryReservation("shop", "-80")},
	})
	must(t, err)
	want(true)
}
