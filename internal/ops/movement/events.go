package movement

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// The copies of events are created disabled. They must get the status of the originals before any
// client can alter them, because the workflow would otherwise undo that client's ALTER EVENT.
//
// A shard that does not serve runs no events, so a reshard sets their status before the switch; see
// objectWriter. In any other movement both sides serve. That one enables the copies after the
// switch, while it still holds DDL.

const (
	// eventPause separates the last execution of an event on the old side from the first on the new
	// one. Schedules have whole seconds, so an execution could otherwise be repeated.
	eventPause = 1100 * time.Millisecond
	// factEventsHandedOver has the stream generation in which HandEventsOver has last succeeded.
	// Each switch of a workflow begins a new generation.
	factEventsHandedOver = "events_handed_over"
)

// eventsOf returns the events of a part that still exist, with their status on the serving side.
func eventsOf(part *reshardv1.Movement) []*stored.Object {
	return recorded(part, func(r *reshardv1.MovedObject) bool { return r.GetKind() == stored.Event && !r.GetGone() })
}

func partsWithEvents(m *reshardv1.Movement) []*reshardv1.Movement {
	return slices.DeleteFunc(move.Parts(m), func(part *reshardv1.Movement) bool { return len(eventsOf(part)) == 0 })
}

// withExpiringEvents adds the further databases in which an event may have expired since their
// objects were copied. No DDL shows that, and the copy would repeat the last execution.
func (j *Job) withExpiringEvents(m *reshardv1.Movement, set databaseSet) databaseSet {
	set = maps.Clone(set)
	for _, d := range m.GetDatabases() {
		if plan := j.copiedObjects[d.GetName()]; plan != nil && slices.ContainsFunc(plan.Objects, stored.MayExpire) {
			set.add(d.GetDbName())
		}
	}
	return set
}

// HandEventsOver disables the events on the old side of a switch, and then enables them on the new
// one. DDL must be held until it has succeeded.
func (j *Job) HandEventsOver(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	generation := int64(m.GetGeneration())
	handedOver, isRecorded := w.Facts().Number(factEventsHandedOver)
	isDone := isRecorded && handedOver == generation
	if isDone || w.Dry() || len(partsWithEvents(m)) == 0 {
		return nil
	}
	// An old side that cannot be reached does not hold this up, because its tables reject writes.
	// afterCutover tries it again, and reports the error.
	_ = j.disableOldEvents(ctx, w, m)
	if err := retry.Sleep(ctx, eventPause); err != nil {
		return err
	}
	if err := j.setEventStatus(ctx, w, m, (*reshardv1.Movement).GetSources, "enable the events", true); err != nil {
		return err
	}
	// A control node that takes over must not repeat this once DDL may have been released.
	if err := w.Set(factEventsHandedOver, workflow.Number(generation)); err != nil {
		return err
	}
	return w.Save(ctx)
}

// afterCutover starts reverse replication, and makes sure that the old side's events are disabled.
func (j *Job) afterCutover(ctx context.Context, w *run.Work) error {
	streamsErr := j.reverseStreams(ctx, w)
	isAbandoned, _ := w.Facts().Flag(factReverseAbandoned)
	if isAbandoned || w.Dry() {
		return streamsErr
	}
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return errors.Join(streamsErr, err)
	}
	return errors.Join(streamsErr, j.disableOldEvents(ctx, w, m))
}

// disableOldEvents must follow the switch, after which the old side is the movement's targets.
func (j *Job) disableOldEvents(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.setEventStatus(ctx, w, m, (*reshardv1.Movement).GetTargets, "disable the events", false)
}

// setEventStatus gives the events on one side their recorded status. If mayRun is false, it
// disables them all.
func (j *Job) setEventStatus(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, side func(*reshardv1.Movement) []*reshardv1.MovementEnd,
	detail string, mayRun bool,
) error {
	parts := partsWithEvents(m)
	if len(parts) == 0 {
		return nil
	}
	definers, err := j.readDefiners(ctx, m)
	if err != nil {
		return err
	}
	_, revision, err := j.Movement(ctx)
	if err != nil {
		return err
	}
	build := func(part *reshardv1.Movement) *tabletv1.ApplyObjectsRequest {
		events := eventsOf(part)
		for _, e := range events {
			e.Enabled = new(mayRun && e.GetEnabled())
			if move.Imports(m) {
				e.ShardDefiner = definers.namesakeOf(part, e)
			}
		}
		return &tabletv1.ApplyObjectsRequest{EventStatus: events}
	}
	return j.Each(shards.WithProgress(ctx, w.Progress), w, side(m), detail,
		func(ctx context.Context, at int, p *shards.Primary, _ *client.Conn) error {
			return j.applyObjects(ctx, p, revision, requestsFor(parts, side, side(m)[at], build))
		})
}
