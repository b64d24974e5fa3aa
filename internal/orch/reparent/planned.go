package reparent

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// drainTimeout is how long an open transaction may take to finish before its connection is closed.
const drainTimeout = time.Second

const (
	// pendingCommitTimeout is how long the primary's pending commits may take to complete before
	// the replicas are compared with it.
	pendingCommitTimeout = 5 * time.Second
	// shortCatchUp is the duration of a round of catching up after which little is left to apply.
	shortCatchUp = 250 * time.Millisecond
	// preattachTimeout limits attaching a replica to the candidate, which is only an optimization.
	preattachTimeout = 2 * time.Second
	// pointBackTimeout limits pointing replicas back at the old primary. It is short because an
	// emergency reparent may be waiting.
	pointBackTimeout = time.Second
)

// plannedSteps returns the steps of a planned reparent.
func (j *job) plannedSteps() []run.Step {
	swap := j.swapStep(func(ctx context.Context, w *run.Work) error {
		if w.Attempt() > 1 {
			return j.demote(ctx, w) // another node may have undone the demotion
		}
		return nil
	})
	swap.Write = j.swapChange
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "precheck", Changes: "checks preconditions and selects the new primary", ReadOnly: true,
			},
			Do: j.choosePlanned,
		},
		{
			Step: workflow.Step{
				Name:     "catch up",
				Changes:  "waits for the candidate to catch up while the old primary still accepts writes",
				ReadOnly: true,
			},
			Do: j.catchUpBeforeDemote, OutlastsDeadline: j.manualWithoutTimeout(), Timeout: MaxTimeout,
		},
		{
			Step: workflow.Step{
				Name: "attach replica",
				Changes: "one replica is attached to the candidate in advance, so that it can acknowledge the new " +
					"primary's first commit", Urgent: true,
			},
			Do: j.preattach, Undo: j.undoPreattach,
		},
		{
			Step: workflow.Step{
				Name:    "demote",
				Changes: "the old primary stops accepting writes, and the candidate applies all of its transactions",
				Urgent:  true,
			},
			Do: j.demote, Undo: j.undoDemote,
		},
		swap,
		j.establishStep(),
		j.retypeStep(),
	}
}

func (j *job) choosePlanned(ctx context.Context, w *run.Work) error {
	shard, err := j.records(ctx)
	if err != nil {
		return err
	}
	shard.Poll(ctx, discovery.StatusTimeout)
	if err := waitForPendingCommits(ctx, shard); err != nil {
		return err
	}
	var plan recovery.Plan
	if j.spec.GetCause() == string(analysis.PrimaryMisplaced) {
		plan, err = recovery.PlanReturn(shard.Shard)
	} else {
		plan, err = recovery.PlanSwitchover(shard.Shard, j.spec.GetNewPrimary(), j.spec.GetForce())
	}
	if err != nil {
		return run.Permanent(err)
	}
	return recordPlan(w, plan)
}

// waitForPendingCommits waits until the primary has committed the transactions that the replicas
// already reported, which would otherwise appear errant. On timeout it returns nil and leaves the
// error to recovery.PlanSwitchover.
func waitForPendingCommits(ctx context.Context, shard *discovery.Shard) error {
	tick := time.NewTicker(pendingCommitTimeout / 100)
	defer tick.Stop()
	end := time.Now().Add(pendingCommitTimeout)
	for len(recovery.AheadOfPrimary(shard.Shard)) > 0 && time.Now().Before(end) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		// Only the primary is read again. Under load, fresh positions of the replicas would be
		// ahead again.
		shard.PollOne(ctx, discovery.StatusTimeout, shard.Record.GetPrimary())
	}
	return ctx.Err()
}

// catchUpBeforeDemote waits until the candidate reaches the old primary's current position. This
// shortens the time for which writes are buffered.
func (j *job) catchUpBeforeDemote(ctx context.Context, w *run.Work) error {
	if !w.Dry() && j.spec.GetCause() == "" { // automatic reparents skip the queue; the primary may be fenced
		// A retry may still have the slot of the previous attempt.
		j.releaseSlot()
		j.releaseSlot = j.queue.acquire(ctx)
	}
	next, shard, err := j.successorAndShard(ctx, w)
	if err != nil {
		return err
	}
	old := shard.Record.GetPrimary()
	advanced := func() string {
		// The shard lock keeps a failover from replacing a primary that has failed meanwhile.
		if !recovery.WritableInTerm(statusOf(ctx, shard, old), j.spec.GetTerm()).IsTrue() {
			return ""
		}
		return statusOf(ctx, shard, next).GetServer().GetExecuted()
	}
	var roundBegan time.Time
	catchUp := func(ctx context.Context) error {
		roundBegan = time.Now()
		resp, err := shard.Agent(old).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		if err != nil {
			return err
		}
		server := resp.Msg.GetStatus().GetServer()
		if server.GetExecuted() == "" {
			return errcode.New(errcode.EvidenceMissing,
				fmt.Sprintf("which transactions the primary %s has executed", old))
		}
		wait := func(ctx context.Context) error { return waitForPosition(ctx, shard, next, server.GetExecuted()) }
		if !j.manualWithoutTimeout() {
			return wait(ctx)
		}
		return repeatWhileAdvancing(ctx, ManualTimeout, advanced, wait)
	}
	return w.Act(ctx, next, "catch up with "+old+" while it still accepts writes", func(ctx context.Context) error {
		return unlessStalled(ctx, shard, []string{old, next}, func(ctx context.Context) error {
			if err := repeatWhileShrinking(ctx, catchUp); err != nil {
				return err
			}
			// After the demotion, clients would wait for about as long as the last round took.
			if last := time.Since(roundBegan); j.manualWithoutTimeout() && last > DefaultTimeout {
				return run.Refused("%s stays %s behind %s; reduce the write load, or choose another tablet with "+
					"--new-primary", next, last.Round(time.Second), old)
			}
			return nil
		})
	})
}

// repeatWhileShrinking runs rounds of catching up until one is short, or no shorter than the one
// before. The primary writes on during a round, and the candidate would otherwise have to apply all
// of that while clients wait.
func repeatWhileShrinking(ctx context.Context, round func(context.Context) error) error {
	for previous := time.Duration(math.MaxInt64); ; {
		began := time.Now()
		if err := round(ctx); err != nil {
			return err
		}
		took := time.Since(began)
		if took < shortCatchUp || took >= previous {
			return nil
		}
		previous = took
	}
}

// preattach points one future semi-sync replica at the candidate in advance, because connecting is
// the slowest part of a planned reparent. The candidate acknowledges the old primary's commits in
// the meantime. If no replica can be attached, writes are just buffered for longer.
func (j *job) preattach(ctx context.Context, w *run.Work) error {
	next, shard, err := j.successorAndShard(ctx, w)
	if err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, preattachTimeout)
	defer cancel()
	shard.Poll(bounded, preattachTimeout/3)
	// The candidate may have become unfit while it was catching up.
	if err := recovery.CheckFit(shard.Shard, next); err != nil && !j.spec.GetForce() {
		return run.Permanent(err)
	}
	alias := recovery.ChoosePreattach(shard.Shard, next)
	if alias == "" {
		// The step is only an optimization, so it fails only if it was interrupted.
		return ctx.Err()
	}
	j.preattached = j.setSource(bounded, w, shard, alias, next, j.spec.GetTerm()) == nil
	// A call that timed out may still have moved the replica.
	if !j.preattached && ctx.Err() == nil {
		j.pointBack(ctx, w, shard, []string{alias})
	}
	return ctx.Err()
}

// undoPreattach points every replica that preattach may have moved back at the old primary.
func (j *job) undoPreattach(ctx context.Context, w *run.Work) error {
	// This is the last step of a rollback, and retype, which normally frees the slot, will not run.
	defer j.releaseSlot()
	next, err := successor(w)
	if err != nil {
		return err
	}
	shard, err := j.shardForRollback(ctx)
	if shard == nil || err != nil {
		return err
	}
	old := shard.Record.GetPrimary()
	// The journal does not record which replica was moved, so all that qualify are pointed back.
	j.pointBack(ctx, w, shard, slices.DeleteFunc(durability.Ackers(shard.Keyspace, records(shard), next),
		func(alias string) bool { return alias == old }))
	return ctx.Err()
}

// pointBack concurrently points replicas at the old primary. An agent that misses the call reverts
// by itself after a while.
func (j *job) pointBack(ctx context.Context, w *run.Work, shard *discovery.Shard, aliases []string) {
	ctx, cancel := context.WithTimeout(ctx, pointBackTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, alias := range aliases {
		wg.Go(func() { _ = j.setSource(ctx, w, shard, alias, shard.Record.GetPrimary(), j.spec.GetTerm()) })
	}
	wg.Wait()
}

// demote fences the old primary and waits for the candidate to reach its final position. It is
// idempotent.
func (j *job) demote(ctx context.Context, w *run.Work) error {
	next, shard, err := j.successorAndShard(ctx, w)
	if err != nil {
		return err
	}
	old := shard.Record.GetPrimary()
	// A healthy primary takes writes until it is demoted. Its last heartbeat may be a second older,
	// which is many times the outage of a planned reparent.
	lastWrite := j.LastWrite(old, j.spec.GetTerm())
	if healthy := j.spec.GetCause() == "" && time.Since(lastWrite) < evidence.MaxAge; healthy {
		lastWrite = time.Now()
	}
	if err := recordOutage(w, lastWrite); err != nil {
		return err
	}
	var position string
	var idle *topov1.IdleSessions
	err = w.Act(ctx, old, fmt.Sprintf("fence: no more writes in term %d", j.spec.GetTerm()),
		func(ctx context.Context) error {
			return unlessStalled(ctx, shard, []string{old}, func(ctx context.Context) (err error) {
				position, idle, err = j.fenceByAgent(ctx, shard, drainTimeout)
				return err
			})
		})
	if err == nil {
		err = errors.Join(j.saveIdleSessions(w, idle), w.Set(factPromotionPosition, workflow.Text(position)))
	}
	if err != nil {
		return err
	}
	// Writes went on while the agent waited for large transactions to roll back.
	if latest := j.LastWrite(old, j.spec.GetTerm()); latest.Sub(lastWrite) > drainTimeout {
		if err := w.Set(recovery.FactOutageBegan, workflow.Time(latest)); err != nil {
			return err
		}
	}
	return w.Act(ctx, next, "reach the final position of "+old, func(ctx context.Context) error {
		return unlessStalled(ctx, shard, []string{old, next}, func(ctx context.Context) error {
			return waitForPosition(ctx, shard, next, position)
		})
	})
}

// saveIdleSessions stores the sessions that were idle at the demotion, for inclusion in the next
// shard record.
func (j *job) saveIdleSessions(w *run.Work, idle *topov1.IdleSessions) error {
	// Clear the list of an earlier attempt. The primary may have accepted writes since.
	if len(idle.GetIds()) == 0 {
		return w.Set(factIdleSessions, nil)
	}
	out, err := proto.Marshal(&topov1.Switchover{Term: j.spec.Term, Idle: idle})
	if err != nil {
		return fmt.Errorf("encode the idle sessions: %w", err)
	}
	return w.Set(factIdleSessions, workflow.Data(out))
}

// loadIdleSessions returns the value stored by saveIdleSessions, or nil.
func loadIdleSessions(facts workflow.Facts) (*topov1.Switchover, error) {
	data, ok := facts.Data(factIdleSessions)
	if !ok {
		return nil, nil
	}
	out := new(topov1.Switchover)
	if err := proto.Unmarshal(data, out); err != nil {
		return nil, run.Permanent(fmt.Errorf("decode workflow fact %s: %w", factIdleSessions, err))
	}
	return out, nil
}

// fenceByAgent asks the old primary's agent to fence its server. It returns the final position and
// the sessions that were idle.
func (j *job) fenceByAgent(
	ctx context.Context, shard *discovery.Shard, drain time.Duration,
) (position string, idle *topov1.IdleSessions, err error) {
	later := j.preattached && j.queue.hasWaiters() // repointing the old primary would slow down queued reparents
	resp, err := shard.Agent(shard.Record.GetPrimary()).Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{
		Term: j.spec.Term, Drain: durationpb.New(drain), DeferReplication: &later,
	}))
	// A missing position would read as the empty one, which every candidate has reached.
	if err == nil && resp.Msg.Position == nil {
		err = errors.New("the agent did not report the final position")
	}
	if err != nil {
		return "", nil, err
	}
	return resp.Msg.GetPosition(), resp.Msg.GetIdleSessions(), nil
}

// waitForPosition waits until a replica has applied a position. Its agent meanwhile ends the
// sessions that block the applier.
func waitForPosition(ctx context.Context, shard *discovery.Shard, alias, position string) error {
	left := DefaultTimeout
	if end, ok := ctx.Deadline(); ok {
		left = time.Until(end)
	}
	resp, err := shard.Agent(alias).WaitPosition(ctx, connect.NewRequest(&tabletv1.WaitPositionRequest{
		Position: &position, Timeout: durationpb.New(left), ForPromotion: new(true),
	}))
	if err != nil {
		return err
	}
	if !resp.Msg.GetReached() {
		return errcode.New(errcode.OperationTimeout, fmt.Sprintf("%s reaching position %.200q", alias, position),
			left.Round(time.Millisecond))
	}
	return nil
}
