package topo_test

import (
	"errors"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestPolicy(t *testing.T) {
	tp, _ := newTopo(t)
	ctx := t.Context()
	views := tp.WatchPolicy(ctx)
	await(t, views, "the empty policy", func(p *orchv1.Policy) bool { return len(p.Modes) == 0 })
	observe := func(by string) func(*orchv1.Policy) error {
		return func(p *orchv1.Policy) error {
			p.Modes = append(p.Modes, &orchv1.Mode{Observe: new(true), By: &by})
			return nil
		}
	}
	must(t, tp.UpdatePolicy(ctx, observe("ann")))
	refused := errors.New("no")
	wantErr(t, tp.UpdatePolicy(ctx, func(*orchv1.Policy) error { return refused }), refused)
	// Another writer changes the policy between the read and the write.
	first := true
	must(t, tp.UpdatePolicy(ctx, func(p *orchv1.Policy) error {
		if first {
			first = false
			must(t, tp.UpdatePolicy(ctx, observe("bob")))
		}
		return observe("cid")(p)
	}))
	got, rev, err := tp.Policy(ctx)
	must(t, err)
	if len(got.Modes) != 3 || got.Modes[1].GetBy() != "bob" || rev == 0 {
		t.Errorf("policy %v at %d", got, rev)
	}
	await(t, views, "all three modes", func(p *orchv1.Policy) bool { return proto.Equal(p, got) })
	wantErr(t, tp.UpdatePolicy(ctx, func(p *orchv1.Policy) error {
		p.Windows = make([]*orchv1.Window, 5000)
		return nil
	}), topo.ErrInvalid)
}

func TestNodeRecordExpiresWithLease(t *testing.T) {
	tp, _ := newTopo(t)
	ctx := t.Context()
	views := tp.WatchNodes(ctx)
	id, err := tp.Grant(ctx, time.Minute)
	must(t, err)
	wantErr(t, tp.RegisterNode(ctx, &orchv1.ControlNode{Name: new("a\nb")}, id), topo.ErrInvalid)
	must(t,
		tp.RegisterNode(ctx, &orchv1.ControlNode{Name: new("control a:1"), Release: new("1")}, id))
	must(t,
		tp.RegisterNode(ctx, &orchv1.ControlNode{Name: new("control a:1"), Release: new("2")}, id))
	await(t, views, "the node", func(n []*orchv1.ControlNode) bool { return len(n) == 1 && n[0].GetRelease() == "2" })
	nodes, err := tp.Nodes(ctx)
	must(t, err)
	if len(nodes) != 1 {
		t.Errorf("nodes %v", nodes)
	}
	must(t, tp.Revoke(ctx, id))
	await(t, views, "the node's removal", func(n []*orchv1.ControlNode) bool { return len(n) == 0 })
}

func TestWatchWorkflows(t *testing.T) {
	tp, _ := newTopo(t)
	ctx := t.Context()
	views := tp.WatchWorkflows(ctx)
	w := &workflowv1.Workflow{
		Id: new("shop.one"), Reservations: []string{"recovery shop/-80"}, CreatedAt: timestamppb.Now(),
	}
	rev, err := tp.CreateWorkflow(ctx, w)
	must(t, err)
	await(t, views, "the open workflow", func(v *topo.WorkflowsView) bool {
		return v.Open["shop.one"] != nil && v.Reservations["recovery shop/-80"] == "shop.one" && len(v.Finished) == 0
	})
	_, err = tp.FinishWorkflow(ctx, w, rev)
	must(t, err)
	await(t, views, "the finished workflow", func(v *topo.WorkflowsView) bool {
		return len(v.Open) == 0 && len(v.Reservations) == 0 && len(v.Finished) == 1 &&
			proto.Equal(v.Finished[0].Record, w) &&
			v.Finished[0].Revision > rev
	})
}
