package writeblock

import (
	"context"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// RunningDDLTimeout limits the wait for DDL that began before it was held. It allows for a
	// gateway that is paused.
	RunningDDLTimeout = gatewayfence.ApplyTimeout
	// roundsTimeout limits a step that changes the triggers of all tables while writes go on.
	roundsTimeout = 15 * time.Minute
	// holdAttempts allows for a reparent during the fence.
	holdAttempts = 3
)

// ExtendCutover adds the steps that hold DDL to those of a cutover. A write block stops only row
// changes, so a table that was created, altered or truncated behind it would be missed. whenHeld,
// unless it is nil, runs once the definitions can no longer change, except in a dry run.
func (b Blocker) ExtendCutover(steps []run.Step, whenHeld func(context.Context, *run.Work) error) []run.Step {
	b.Job.CheckStopped = b.checkBlocked
	b.Job.CutoverFence = &b.Fence
	// The precheck comes first, because it knows best why a stream or a server is unusable.
	steps = slices.Insert(steps, movement.StepIndex(steps, "precheck")+1, b.OldSideStep())
	stop := movement.StepIndex(steps, "stop writes")
	steps[stop].Timeout = roundsTimeout // it repeats the rounds if the locks were released after them
	// A failover needs the shard locks, so a step must give them up soon if a primary hangs.
	hangTimeout := steps[stop].ProgressTimeout
	// This step is not urgent, so DDL in the keyspace's other databases goes on. It passes its
	// locks to the next one, which keeps the agents from removing the triggers in between.
	steps = slices.Insert(steps, stop, run.Step{
		Step: workflow.Step{
			Name: "prepare write blocks", Changes: "creates inactive write blocks if there are many tables",
			Tries: steps[stop].Tries,
		},
		Do: b.prepareEarly, Undo: b.removeTriggers, Locks: steps[stop].Locks, Timeout: roundsTimeout,
		ProgressTimeout: hangTimeout,
	})
	steps = slices.Insert(steps, movement.StepIndex(steps, "reduce lag"), run.Step{
		Step: workflow.Step{
			Name: "hold DDL", Changes: "makes new DDL wait, and waits for running DDL", Tries: holdAttempts,
		},
		Do: func(ctx context.Context, w *run.Work) error {
			// A change after the verification of its table would otherwise go unnoticed.
			if !w.Dry() && !b.DiscardsLateChanges() {
				if err := b.checkOldSide(ctx, w); err != nil {
					return err
				}
			}
			if err := b.holdDDL(ctx, w); err != nil || w.Dry() {
				return err
			}
			// The precheck has looked too, but the verification may have taken hours.
			if err := b.CheckEvents(ctx, w); err != nil || whenHeld == nil {
				return err
			}
			return whenHeld(ctx, w)
		},
		Undo: b.releaseDDL,
	})
	return slices.Insert(steps, movement.StepIndex(steps, "allow writes")+1, run.Step{
		Step: workflow.Step{Name: "remove write blocks", Changes: "drops inactive write blocks on the serving side"},
		// The locks keep the agents from doing the same without pausing transactions.
		Do: b.removeTriggers, Locks: b.Switcher.Locks(), Timeout: roundsTimeout,
		ProgressTimeout: hangTimeout,
	}, run.Step{
		Step: workflow.Step{Name: "release DDL", Changes: "starts the events on the new side, and lets DDL run again"},
		Do: func(ctx context.Context, w *run.Work) error {
			if err := b.HandEventsOver(ctx, w); err != nil {
				return err
			}
			return b.releaseDDL(ctx, w)
		},
	})
}

func (b Blocker) holdDDL(ctx context.Context, w *run.Work) error {
	return w.Act(ctx, b.ID, "hold DDL", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, w.Stretch(RunningDDLTimeout))
		defer cancel()
		fence := b.Fence
		fence.Act = w.Act
		return fence.Raise(ctx, vschema.Barrier{Workflow: b.ID, Class: vschema.DDLBarrier}, b.Databases, w.Fence()...)
	})
}

func (b Blocker) releaseDDL(ctx context.Context, w *run.Work) error {
	return w.Act(ctx, b.ID, "release DDL", func(ctx context.Context) error {
		for _, database := range b.Databases {
			if err := b.Topo.LowerBarriers(ctx, database, b.ID, vschema.DDLBarrier, w.Fence()...); err != nil {
				return err
			}
		}
		return nil
	})
}

// announce pauses or resumes new transactions at the gateways.
func (b Blocker) announce(ctx context.Context, w *run.Work, phase bus.Phase) {
	b.Announce(ctx, w, phase, b.Databases)
}
