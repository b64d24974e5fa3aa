package topo_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

func workflowRecord(id string, created int64, reservations ...string) *workflowv1.Workflow {
	return &workflowv1.Workflow{
		Id: &id, Kind: new("k"), Reservations: reservations, CreatedAt: timestamppb.New(time.Unix(created, 0)),
	}
}

func ids(entries []topo.WorkflowEntry) string {
	var out []string
	for _, e := range entries {
		out = append(out, fmt.Sprint(e.Record.GetId(), "@", e.CreatedAt().Unix()))
	}
	return fmt.Sprint(out)
}

func TestWorkflowLifecycle(t *testing.T) {
	tp, store := newTopo(t)
	ctx := t.Context()
	rec := workflowRecord("shop.a", 1, "x", "y")
	rev, err := tp.CreateWorkflow(ctx, rec)
	must(t, err)
	_, err = tp.CreateWorkflow(ctx, workflowRecord("shop.a", 2))
	wantErr(t, err, topo.ErrExists)
	_, err = tp.CreateWorkflow(ctx, workflowRecord("shop.b", 2, "z", "y"))
	var reserved *topo.ReservedError
	if !errors.As(err, &reserved) || reserved.Reservation != "y" || reserved.Holder != "shop.a" {
		t.Errorf("conflicting reservation: %v", err)
	}
	_, err = tp.PutWorkflow(ctx, rec, 0)
	wantErr(t, err, topo.ErrInvalid)
	rev, err = tp.PutWorkflow(ctx, rec, rev)
	must(t, err)
	_, err = tp.PutWorkflow(ctx, rec, rev, topo.Cmp{Key: "locks/none", Revision: 7})
	wantErr(t, err, topo.ErrConflict)
	_, err = tp.FinishWorkflow(ctx, rec, rev-1)
	wantErr(t, err, topo.ErrConflict)
	_, err = tp.FinishWorkflow(ctx, rec, rev)
	must(t, err)
	_, _, err = tp.Workflow(ctx, "shop.a")
	wantErr(t, err, topo.ErrNotFound)
	_, err = tp.CreateWorkflow(ctx, workflowRecord("shop.b", 2, "z", "y")) // the reservations are free again
	must(t, err)
	must(t, tp.AddFinishedWorkflow(ctx, workflowRecord("shop.a", 3)))
	wantErr(t, tp.AddFinishedWorkflow(ctx, workflowRecord("shop.a", 3)), topo.ErrExists)
	must(t, tp.AddFinishedWorkflow(ctx, workflowRecord("shop.ab", 4)))
	ended, err := tp.FinishedWorkflow(ctx, "shop.a")
	must(t, err)
	if got := ids(ended); got != "[shop.a@1 shop.a@3]" {
		t.Errorf("ended %s", got)
	}
	_, err = store.Txn(ctx, nil, []topo.Op{{Key: "workflows/open/shop.broken", Value: []byte{0xff}}})
	must(t, err)
	open, err := tp.OpenWorkflows(ctx, "shop")
	must(t, err)
	if got := ids(open); got != "[shop.b@2]" {
		t.Errorf("open %s", got)
	}
	for keyspace, want := range map[string]string{
		"": "[shop.a@1 shop.a@3 shop.ab@4]", "shop": "[shop.a@1 shop.a@3 shop.ab@4]", "sho": "[]",
	} {
		all, err := tp.FinishedWorkflows(ctx, keyspace)
		must(t, err)
		if got := ids(all); got != want {
			t.Errorf("finished workflows of keyspace %q: %s", keyspace, got)
		}
	}
	must(t, tp.DeleteFinishedWorkflows(ctx, ended))
	must(t, tp.DeleteFinishedWorkflows(ctx, ended)) // already deleted
	all, err := tp.FinishedWorkflows(ctx, "")
	must(t, err)
	if got := ids(all); got != "[shop.ab@4]" {
		t.Errorf("left %s", got)
	}
	for _, bad := range []string{"", "shop", "mysql.x", "shop.x/y"} {
		_, err := tp.CreateWorkflow(ctx, workflowRecord(bad, 1))
		wantErr(t, err, topo.ErrInvalid)
	}
}

func TestWatchWorkflow(t *testing.T) {
	tp, _ := newTopo(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	watch := tp.WatchWorkflow(ctx, "shop.a")
	if e := <-watch; e.Record != nil || e.Revision != 0 {
		t.Errorf("before creation: %v", e)
	}
	_, err := tp.CreateWorkflow(ctx, workflowRecord("shop.ab", 1)) // a different workflow with the same ID prefix
	must(t, err)
	rec := workflowRecord("shop.a", 2)
	rev, err := tp.CreateWorkflow(ctx, rec)
	must(t, err)
	if e := <-watch; e.Revision != rev || !proto.Equal(e.Record, rec) {
		t.Errorf("got %v", e)
	}
	_, err = tp.FinishWorkflow(ctx, rec, rev)
	must(t, err)
	if e := <-watch; e.Record != nil {
		t.Errorf("after the end: %v", e)
	}
	cancel()
	for range watch {
	}
}

func TestWatchReleases(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		tp, store := newTopo(t)
		defer store.Close()
		ctx, cancel := context.WithCancel(t.Context())
		released := tp.WatchReleases(ctx)
		seen := func() bool {
			synctest.Wait()
			select {
			case <-released:
				return true
			default:
				return false
			}
		}
		l, err := tp.Lock(ctx, "a", "ann", 3*time.Second)
		must(t, err)
		if seen() {
			t.Error("acquiring a lock was reported as a release")
		}
		l.Unlock()
		if !seen() {
			t.Error("Unlock was not reported")
		}
		lease, err := tp.Grant(ctx, 2*time.Second)
		must(t, err)
		_, err = tp.Txn(ctx, nil, []topo.Op{{Key: "locks/b", Value: []byte("dead"), Lease: lease}})
		must(t, err)
		if seen() {
			t.Error("a held lock was reported as released")
		}
		<-time.After(2 * time.Second)
		if !seen() {
			t.Error("lock expiry was not reported")
		}
		cancel()
		for range released {
		}
	})
}

func TestHeldLocks(t *testing.T) {
	tp, _ := newTopo(t)
	l, err := tp.Lock(t.Context(), "shards/shop/-80", "ann", 3*time.Second)
	must(t, err)
	held, err := tp.HeldLocks(t.Context())
	must(t, err)
	if len(held) != 1 || held["shards/shop/-80"] != "ann" {
		t.Errorf("held %v", held)
	}
	l.Unlock()
	if held, err = tp.HeldLocks(t.Context()); err != nil || len(held) != 0 {
		t.Errorf("held %v, %v", held, err)
	}
}

func TestDeleteFinishedWorkflowsSkipsOnlyChangedEntries(t *testing.T) {
	ctx, tp := t.Context(), topo.New(mem.New())
	for _, id := range []string{"k.a", "k.b", "k.c"} {
		if err := tp.AddFinishedWorkflow(ctx, &workflowv1.Workflow{Id: &id}); err != nil {
			t.Fatal(err)
		}
	}
	all, err := tp.FinishedWorkflows(ctx, "")
	if err := errors.Join(err, tp.PutFinishedWorkflow(ctx, all[1].Record, all[1].Revision),
		tp.DeleteFinishedWorkflows(ctx, all)); err != nil {
		t.Fatal(err)
	}
	if left, err := tp.FinishedWorkflows(ctx, ""); len(left) != 1 || left[0].Record.GetId() != "k.b" {
		t.Errorf("got %v, %v; want only k.b", left, err)
	}
}
