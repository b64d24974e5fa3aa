// Package condition tells whether open workflows make progress. A workflow's journal shows only its
// current step; whether it is stalled or has failed also depends on its streams and on the agents
// that copy tables, which this package asks.
package condition

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// maxConcurrentStatusCalls limits the agents that one request asks for stream status at once.
const maxConcurrentStatusCalls = 32

// Set sets the condition of each open workflow from its current step and its streams.
func Set(ctx context.Context, d movement.Deps, list ...*workflowv1.Workflow) error {
	open := map[string]*workflowv1.Workflow{}
	for _, w := range list {
		if !workflow.Final(w.GetState()) {
			open[w.GetId()] = w
		}
	}
	if len(open) == 0 {
		return nil
	}
	locks, err := d.Topo.HeldLocks(ctx)
	if err != nil {
		return err
	}
	holders := slices.Collect(maps.Values(locks))
	for _, w := range open {
		w.Condition = workflow.StepCondition(w, slices.Contains(holders, w.GetOwner().GetName()), time.Now())
		if w.GetKind() == onlineddl.Kind {
			_, c := onlineddl.Deps{Deps: d}.Describe(ctx, w)
			w.Condition = workflow.Worse(w.GetCondition(), c)
		}
	}
	movements, err := d.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	movements = slices.DeleteFunc(movements, func(m *reshardv1.Movement) bool { return open[m.GetWorkflow()] == nil })
	for i, streams := range SourceStreams(ctx, d, movements...) {
		if err := AddMovement(ctx, d, open[movements[i].GetWorkflow()], movements[i], streams); err != nil {
			return err
		}
	}
	return nil
}

// AddMovement gives a workflow the worst condition of its movement and of that movement's streams,
// unless its own is worse.
func AddMovement(
	ctx context.Context, d movement.Deps, w *workflowv1.Workflow, m *reshardv1.Movement,
	streams []*controlv1.ShardStream,
) error {
	for _, s := range streams {
		c := s.GetCondition()
		// An operation stops and starts streams as part of its work, so only a fault counts then.
		idle := w.GetState() == workflowv1.State_STATE_IDLE
		faulty := c.GetState() == workflow.Failed || c.GetState() == workflow.Stalled
		if idle || faulty {
			w.Condition = workflow.Worse(w.GetCondition(), c)
		}
	}
	late, err := movement.LateChangesCondition(ctx, d.Topo, w, m)
	w.Condition = workflow.Worse(w.GetCondition(), late)
	return err
}

// SourceStreams returns the status of each movement's streams, in the order of its sources.
func SourceStreams(ctx context.Context, d movement.Deps, movements ...*reshardv1.Movement) [][]*controlv1.ShardStream {
	out := make([][]*controlv1.ShardStream, len(movements))
	var calls []func()
	for i, m := range movements {
		if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
			continue
		}
		out[i] = make([]*controlv1.ShardStream, len(m.GetSources()))
		find := shards.NewPrimaryFinder(d.Topo, len(m.GetSources()))
		for k, e := range m.GetSources() {
			calls = append(calls, func() { out[i][k] = sourceStream(ctx, d, find, m, e) })
		}
	}
	fanout.Do(maxConcurrentStatusCalls, calls, func(_ int, call func()) { call() })
	return out
}

// sourceStream returns the stream status reported by a source shard's primary, or the reason why it
// is unavailable.
func sourceStream(
	ctx context.Context, d movement.Deps, find shards.PrimaryFinder, m *reshardv1.Movement, e *reshardv1.MovementEnd,
) *controlv1.ShardStream {
	out := &controlv1.ShardStream{Shard: new(e.GetKeyspace() + "/" + e.GetShard())}
	p, err := find(ctx, e.GetKeyspace(), e.GetShard())
	if err == nil {
		out.Tablet = p.Tablet.Alias
		out.Status, err = movement.StreamStatus(ctx, d.Agents.Agent(p.Tablet), m)
	}
	if err != nil {
		out.Error = new(err.Error())
	}
	out.Condition = movement.StreamCondition(m, e, out.GetStatus(), err)
	return out
}
