package orch_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// finishFailover records a failover into term that has just finished its steps on a node.
func (b *fixture) finishFailover(id, node string, term uint64, outageBegan time.Time) {
	spec, err := anypb.New(&orchv1.RecoverySpec{Keyspace: new("shop"), Shard: new("0"), Term: new(term - 1)})
	b.must(err)
	facts := workflow.Facts{recovery.FactWriteTerm: workflow.Number(int64(term))}
	if !outageBegan.IsZero() {
		facts[recovery.FactOutageBegan] = workflow.Time(outageBegan)
	}
	b.must(b.topo.AddFinishedWorkflow(b.t.Context(), &workflowv1.Workflow{
		Id: &id, Kind: new("emergency_reparent"), State: workflowv1.State_STATE_DONE.Enum(), Spec: spec, Facts: facts,
		CreatedAt: timestamppb.Now(), UpdatedAt: timestamppb.Now(), Owner: &workflowv1.Owner{Name: &node},
	}))
}

func (b *fixture) result(id string) recovery.Result {
	entries, err := b.topo.FinishedWorkflow(b.t.Context(), id)
	b.must(err)
	return recovery.ResultOf(entries[0].Record)
}

// acknowledge makes the primary report a write in a term.
func (b *fixture) acknowledge(term uint64) {
	b.change(func(s *et.Shard) {
		s.Status(et.Primary).AgentStartedAt = timestamppb.New(time.Now().Add(-time.Hour))
		s.Status(et.Primary).AcknowledgedWrites = &tabletv1.AcknowledgedWrites{
			Term: &term, FirstAgo: durationpb.New(0), LastAgo: durationpb.New(0),
		}
	})
}

func (b *fixture) firedAt(moment hooks.Moment) (events []hooks.Event) {
	b.locked(func() {
		for _, e := range b.fired {
			if e.Moment == moment {
				events = append(events, e)
			}
		}
	})
	return events
}

// Two failovers end one outage. The second was run by a node that has died since.
func TestRecoveryIsDoneAtTheFirstWrite(t *testing.T) {
	runFixture(t, func(b *fixture) {
		b.acknowledge(et.Term - 2)
		b.finishFailover("shop.first", "c1", et.Term-1, time.Now())
		b.finishFailover("shop.second", "c2", et.Term, time.Time{})
		b.advance(time.Minute)
		if r := b.result("shop.first"); r.State != workflowv1.State_STATE_CANCELLED || r.Outage != nil {
			t.Errorf("the superseded recovery: %+v", r)
		}
		if r := b.result("shop.second"); r.State != workflowv1.State_STATE_RUNNING || len(b.firedAt(hooks.After)) > 0 {
			t.Errorf("without a write: %+v, hooks %v", r, b.firedAt(hooks.After))
		}

		b.acknowledge(et.Term)
		b.advance(time.Minute)
		r := b.result("shop.second")
		if r.State != workflowv1.State_STATE_DONE || r.Outage == nil || r.Outage.Truncate(time.Second) != time.Minute {
			t.Errorf("after a write: %+v", r)
		}
		after := b.firedAt(hooks.After)
		if len(after) != 1 || after[0].OutageSeconds == nil || len(b.firedAt(hooks.Failed)) != 1 {
			t.Errorf("hooks: after %v, failed %v", after, b.firedAt(hooks.Failed))
		}
	})
}

// An agent that omits its acknowledged writes shows that its heartbeat has returned, but not when.
func TestOutageIsUnknownWithAnOlderAgent(t *testing.T) {
	runFixture(t, func(b *fixture) {
		blockHeartbeat := func(d time.Duration) {
			b.change(func(s *et.Shard) { s.Status(et.Primary).Server.CommitBlockedFor = durationpb.New(d) })
		}
		blockHeartbeat(time.Second)
		b.finishFailover("shop.only", "c1", et.Term, time.Now())
		b.advance(time.Second)
		if r := b.result("shop.only"); r.State != workflowv1.State_STATE_RUNNING {
			t.Errorf("with a blocked heartbeat: %+v", r)
		}
		blockHeartbeat(0)
		b.advance(time.Second)
		if r := b.result("shop.only"); r.State != workflowv1.State_STATE_DONE || r.Outage != nil {
			t.Errorf("after the heartbeat: %+v", r)
		}
	})
}
