package movement

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// streamCheckInterval is how often a step that depends on the streams checks their status.
const streamCheckInterval = time.Second

// StreamCondition explains why the stream from a source shard makes no progress, or returns nil. s
// and readErr are the results of StreamStatus.
func StreamCondition(
	m *reshardv1.Movement, source *reshardv1.MovementEnd, s *tabletv1.StreamStatus, readErr error,
) *workflowv1.Condition {
	stream := "the stream from "
	if move.IsReverse(m) {
		stream = "the reverse stream from "
	}
	stream += shardPath(source.GetKeyspace(), source.GetShard())
	const checkSource = "check the shard's primary with `pelorus status`"
	stalledFor := s.GetStalledFor().AsDuration()
	switch {
	case m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING:
		return workflow.NewCondition(workflow.Paused, "the streams are stopped", "run "+command(m, "resume"))
	case readErr != nil:
		return workflow.NewCondition(workflow.Unknown, fmt.Sprintf("cannot read the status of %s: %v", stream, readErr),
			checkSource)
	case s.GetWorkflow() == "":
		return workflow.NewCondition(workflow.Unknown, stream+" has not started", checkSource)
	case s.GetErrorPermanent():
		return workflow.NewCondition(workflow.Failed, stream+" has failed: "+s.GetError(), choices(m, s.GetRemedy()))
	case s.GetError() == "" && stalledFor < workflow.StalledAfter:
		return obstacleCondition(m, s)
	}
	cause := s.GetError()
	if cause == "" {
		cause = "it is waiting for " + s.GetWaitsFor()
	}
	stream += " is stalled"
	if stalledFor >= time.Second {
		stream += fmt.Sprintf(" (for %s)", stalledFor.Round(time.Second))
	}
	c := workflow.NewCondition(workflow.Stalled, stream+": "+cause,
		"it continues by itself once the servers accept its statements; check them for outages and locks")
	c.Critical = new(stalledFor >= workflow.CriticalAfter)
	return c
}

// command returns the quoted command line that applies verb to a movement's workflow.
func command(m *reshardv1.Movement, verb string) string {
	return fmt.Sprintf("`pelorus workflow %s %s`", verb, m.GetWorkflow())
}

// choices lists what the operator can do about a failed stream.
func choices(m *reshardv1.Movement, remedy string) string {
	giveUp := "run " + command(m, "cancel") + " and create the workflow again"
	if move.IsReverse(m) {
		giveUp = "run " + command(m, "complete") + ", which gives up switching back"
	}
	switch remedy {
	case move.RemedyApplyDDL:
		return "alter the targets too with " + command(m, "resume --on-ddl=apply") + ", or " + giveUp
	case move.RemedySkipDDL:
		return "make the same change on the receiving primaries and run " + command(m, "resume --on-ddl=ignore") +
			", or " + giveUp
	case move.RemedyFixServer:
		return "correct the table or grant on the server, run " + command(m, "resume") + " and verify, or " + giveUp
	}
	return "the shards that take writes have all data; " + giveUp
}

// streamStatuses returns the results of StreamStatus for all sources.
func (j *Job) streamStatuses(ctx context.Context, m *reshardv1.Movement) ([]*tabletv1.StreamStatus, []error) {
	sources := m.GetSources()
	find := shards.NewPrimaryFinder(j.Topo, len(sources))
	statuses := make([]*tabletv1.StreamStatus, len(sources))
	return statuses, shards.ForEach(ctx, len(sources), func(i int) error {
		p, err := find(ctx, sources[i].GetKeyspace(), sources[i].GetShard())
		if err == nil {
			statuses[i], err = StreamStatus(ctx, j.Agents.Agent(p.Tablet), m)
		}
		return err
	})
}

// checkStreams returns a permanent error if the streams are paused or one has failed or been
// stalled for long. It returns a retryable error for any other condition.
func (j *Job) checkStreams(ctx context.Context, m *reshardv1.Movement) error {
	statuses, errs := j.streamStatuses(ctx, m)
	var worst *workflowv1.Condition
	for i, e := range m.GetSources() {
		s, err := statuses[i], errs[i]
		c := StreamCondition(m, e, s, err)
		// An agent that answers but has not started the stream yet is about to do so.
		if starting := err == nil && c.GetState() == workflow.Unknown; !starting {
			worst = workflow.Worse(worst, c)
		}
	}
	if worst == nil {
		return nil
	}
	err := errcode.New(errcode.RefusedByState, worst.GetCause()+"; "+worst.GetHint())
	if worst.GetCritical() || worst.GetState() == workflow.Paused {
		return run.Permanent(err)
	}
	return err
}

// whileStreaming wraps a step that waits for the streams, so that it fails as soon as checkStreams
// returns a permanent error.
func (j *Job) whileStreaming(do func(context.Context, *run.Work) error) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		if abandoned, _ := w.Facts().Flag(factReverseAbandoned); abandoned {
			return run.Permanent(errcode.New(errcode.RefusedByState,
				"reverse replication was abandoned with --force-unreachable, so the other shards "+
					"lack recent writes; run `complete` if the targets are serving, or `cancel` otherwise"))
		}
		m, err := j.movementOrPlan(ctx, w)
		if err != nil {
			return err
		}
		// A stream that has already failed would otherwise be noticed only after the first
		// interval.
		if err := j.checkStreams(ctx, m); run.IsPermanent(err) {
			return err
		}
		ctx, cancel := context.WithCancelCause(ctx)
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel(nil)
		wg.Go(func() {
			for retry.Sleep(ctx, streamCheckInterval+shards.FanOutTime(len(m.GetSources()))) == nil {
				if err := j.checkStreams(ctx, m); run.IsPermanent(err) {
					cancel(err)
				}
			}
		})
		err = do(ctx, w)
		// The step only saw its context end. The cause says what happened to the stream.
		if cause := context.Cause(ctx); err != nil && run.IsPermanent(cause) {
			return cause
		}
		return err
	}
}
