package movement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Keys of the facts that a cutover records. Keys that end in a space are followed by a shard name.
const (
	// factGeneration is the stream generation before the cutover.
	factGeneration = "generation"
	// factEnd is the final position of a source after writes stopped. factStart is the position of
	// a target before it took its first write.
	factEnd, factStart = "end ", "start "
	// factReverseAbandoned records that the operator gave up on reverse replication to the
	// previously serving shards.
	factReverseAbandoned = "reverse_abandoned"
)

const (
	// stopWritesTimeout and finalCatchUpTimeout bound how long writes are buffered without progress
	// before the cutover is rolled back. Stopping writes is attempted stopWritesAttempts times,
	// because a cross-shard commit may be in flight.
	stopWritesTimeout, finalCatchUpTimeout, stopWritesAttempts = 3 * time.Second, 3 * time.Second, 4
	// maxStopStepTime limits an attempt of either step that keeps making progress.
	maxStopStepTime = time.Minute
	// ResumeRequests is the number of consecutive etcd requests that resuming writes needs.
	ResumeRequests = 6
	// resumeWritesTimeout limits the attempts to resume writes on unreachable sources. Their agents
	// resume writes later on their own.
	resumeWritesTimeout = time.Second
	// announceTimeout limits the wait for the gateways to pause or resume transactions.
	announceTimeout = bus.ShortTxnTime + time.Second
	// writableTimeout is how long the newly serving shards may take to accept writes before an
	// error is reported.
	writableTimeout = 10 * time.Second
)

// StopAllowance returns what a cutover on that many shards adds to the timeout for stopping writes.
func StopAllowance(count int) time.Duration {
	// Some shards may have to be visited one at a time; see shards.Lock.
	const perShard, serialShards = 50 * time.Millisecond, 80
	return time.Duration(min(count, serialShards))*perShard + shards.FanOutTime(count)
}

func (j *Job) precheckStep() run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: "precheck", Changes: "checks that the copy is complete and waits for low stream lag",
			ReadOnly: true, Tries: 2,
		},
		Do: j.whileStreaming(j.precheck), ProgressTimeout: ProgressTimeout + j.maxLag(),
	}
}

// cutoverSteps returns the steps that switch write traffic.
func (j *Job) cutoverSteps() []run.Step {
	locks := j.Switcher.Locks()
	stopTimeout := stopWritesTimeout + StopAllowance(len(locks))
	catchUpTimeout := finalCatchUpTimeout + shards.FanOutTime(len(locks))
	steps := []run.Step{j.precheckStep()}
	if !j.Switching.GetUnverified() {
		steps = append(steps, j.verifyStep(true))
	}
	return append(steps,
		run.Step{
			Step: workflow.Step{
				Name: "reduce lag", Changes: "recopies rows with conflict keys and waits for the streams to catch up",
				ReadOnly: true, Tries: maxStepAttempts,
			},
			Do: j.whileStreaming(j.reduceLag), ProgressTimeout: ProgressTimeout + j.maxLag(),
		},
		run.Step{
			Step: workflow.Step{
				Name: "stop writes", Changes: "stops writes on the serving shards; gateways buffer statements",
				Urgent: true,
				Tries:  stopWritesAttempts,
			},
			Do: j.stopWritesFirst, Undo: j.undoStopWrites, Locks: locks,
			ProgressTimeout: stopTimeout, Timeout: maxStopStepTime,
		},
		run.Step{
			Step: workflow.Step{
				Name: "catch up", Changes: "applies the remaining changes to the new shards", Urgent: true,
				ReadOnly: true,
			},
			Do: j.catchUp, Locks: locks, ProgressTimeout: catchUpTimeout, Timeout: maxStopStepTime,
		},
		run.Step{
			Step: workflow.Step{
				Name: "switch writes", Changes: "switches traffic to the new shards in one topology transaction",
				Urgent:   true,
				NoReturn: "applications already write to the new shards; reverse traffic instead",
			},
			Do: j.switchWrites, Done: j.writesSwitched, Write: j.cutoverChange, Locks: locks,
			// It may have to repeat both steps.
			ProgressTimeout: stopTimeout + catchUpTimeout, Timeout: 2 * maxStopStepTime,
		},
		run.Step{
			Step: workflow.Step{
				Name: "allow writes", Changes: "enables application writes on the new shards", Urgent: true,
			},
			Do: j.waitWritable,
		},
		run.Step{
			Step: workflow.Step{
				Name: "reverse streams", Changes: "starts reverse replication to the previously serving shards",
			},
			Do: j.afterCutover,
		},
	)
}

// RecordFinalPosition records the position of a source after its writes have stopped.
func RecordFinalPosition(w *run.Work, shard, position string) error {
	return w.Set(factEnd+shard, workflow.Text(position))
}

// FinalPosition returns what RecordFinalPosition has recorded.
func FinalPosition(w *run.Work, shard string) (position string, known bool) {
	return w.Facts().Text(factEnd + shard)
}

func (j *Job) stopWritesFirst(ctx context.Context, w *run.Work) error {
	j.IsFirstStop = true
	defer func() { j.IsFirstStop = false }()
	return j.stopWrites(ctx, w)
}

// stopWrites stops writes on all sources. If that fails, it resumes them.
func (j *Job) stopWrites(ctx context.Context, w *run.Work) error {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil {
		return err
	}
	if !w.Dry() {
		j.pinPrimaries(ctx, m)
	}
	if err := j.restartStreams(ctx, w); err != nil { // an earlier attempt may have stopped them
		return err
	}
	if err := j.AwaitOpenDDL(ctx, w, m); err != nil {
		return err
	}
	if !w.Dry() {
		// An agent that removes a write block changes the revision.
		if _, j.stopRevision, err = j.Movement(ctx); err != nil {
			return err
		}
	}
	if err := j.Switcher.StopWrites(ctx, w, m); err != nil {
		if w.Dry() {
			return err
		}
		// Some sources may have stopped, and must not stay blocked until the next attempt.
		return errors.Join(err, j.resumeWrites(ctx, w, m))
	}
	j.stoppedWrites = true
	j.stopFence = w.StepFence()
	return nil
}

// AwaitOpenDDL fails unless the journaled DDL in the keyspaces of m ends soon. That DDL could not
// finish while writes are stopped. A dry run does not check.
func (j *Job) AwaitOpenDDL(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if w.Dry() {
		return nil
	}
	return j.checkNoOpenDDL(ctx, m, w.Stretch(openDDLTimeout))
}

// writesStopped reports whether writes are known to be stopped, which requires that this node
// stopped them and has held the shard locks ever since. An agent resumes writes on its own only
// after it has found its shard unlocked.
func (j *Job) writesStopped(w *run.Work) bool {
	return j.stoppedWrites && slices.Equal(j.stopFence, w.StepFence())
}

// pinPrimaries looks up the primaries of a movement once, so that the steps during which writes are
// stopped do not wait for etcd each time. The shard locks keep the primaries from changing.
func (j *Job) pinPrimaries(ctx context.Context, m *reshardv1.Movement) {
	pinned := map[string]*shards.Primary{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	find := shards.NewPrimaryFinder(j.Topo, shardCount(m))
	for _, e := range slices.Concat(m.GetSources(), m.GetTargets()) {
		wg.Go(func() {
			// After an error, the action that needs the primary looks it up and reports that.
			if p, err := find(ctx, e.GetKeyspace(), e.GetShard()); err == nil {
				mu.Lock()
				defer mu.Unlock()
				pinned[shardPath(e.GetKeyspace(), e.GetShard())] = p
			}
		})
	}
	wg.Wait()
	j.pinned = pinned
}

// AssumePrimary makes Primary and Finder return p for its shard, which the topology may not have
// yet.
func (j *Job) AssumePrimary(p *shards.Primary) { j.pinned = map[string]*shards.Primary{p.Path(): p} }

// Primary is FindPrimary, without a request to etcd during a cutover.
func (j *Job) Primary(ctx context.Context, keyspace, shard string) (*shards.Primary, error) {
	return j.Finder(1)(ctx, keyspace, shard)
}

// Finder is NewPrimaryFinder, without requests to etcd during a cutover.
func (j *Job) Finder(count int) shards.PrimaryFinder {
	find := shards.NewPrimaryFinder(j.Topo, count)
	return func(ctx context.Context, keyspace, shard string) (*shards.Primary, error) {
		if p := j.pinned[shardPath(keyspace, shard)]; p != nil {
			return p, nil
		}
		return find(ctx, keyspace, shard)
	}
}

// shardCount returns the number of a movement's sources and targets.
func shardCount(m *reshardv1.Movement) int { return len(m.GetSources()) + len(m.GetTargets()) }

// undoStopWrites resumes writes on the sources during a rollback.
func (j *Job) undoStopWrites(ctx context.Context, w *run.Work) error {
	j.pinned = nil // the shard locks may have been released since
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.resumeWrites(ctx, w, m); err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	// Unreachable sources resume on their own once no cutover is running.
	return j.restartAfterRollback(ctx, w)
}

func (j *Job) resumeWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	j.stoppedWrites = false
	// The caller's deadline may already have expired.
	timeout := resumeWritesTimeout + shards.FanOutTime(len(m.GetSources()))
	ctx, cancel := j.Topo.WithTimeout(context.WithoutCancel(ctx), timeout, ResumeRequests)
	defer cancel()
	return j.Switcher.ResumeWrites(ctx, w, m)
}

// CheckOwnership returns a permanent error if this node no longer owns the workflow. A node that
// was paused could otherwise resume writes that the new owner has stopped.
func (j *Job) CheckOwnership(ctx context.Context, w *run.Work) error {
	err := j.Topo.CheckLocksHeld(ctx, w.Fence())
	if errors.Is(err, topo.ErrConflict) {
		return run.Permanent(fmt.Errorf("cannot resume writes: another control node now owns the workflow: %w", err))
	}
	return err
}

// catchUp waits until the targets reach the sources' final positions. It then records the targets'
// own positions, from which reverse replication starts.
func (j *Job) catchUp(ctx context.Context, w *run.Work) error {
	// After a takeover or a pause, the sources may have taken writes beyond the recorded positions.
	if !j.writesStopped(w) && !w.Dry() {
		if err := j.stopWrites(ctx, w); err != nil {
			return err
		}
	}
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	ends := make([]gtid.Position, len(m.GetSources()))
	facts := w.Facts()
	for i, e := range m.GetSources() {
		text, ok := facts.Text(factEnd + e.GetShard())
		if !ok {
			return run.Permanent(fmt.Errorf("the final position of shard %s was not recorded", e.GetShard()))
		}
		if ends[i], err = ParsePosition(text); err != nil {
			return err
		}
	}
	if err := j.checkNoOpenDDL(ctx, m, 0); err != nil {
		return err
	}
	m, changed, err := j.settleDatabases(ctx, w, m, ends)
	if err != nil {
		return err
	}
	// The vschema changes with DDL, such as a table that was renamed since the precheck. In another
	// kind of movement, the streams stop at that DDL.
	if move.Reshards(m) || move.Imports(m) {
		if err := j.checkPlacementsUnchanged(ctx, m); err != nil {
			return err
		}
	}
	into, err := move.StreamsInto(m)
	if err != nil {
		return err
	}
	err = j.catchUpAndInstall(ctx, w, m, changed, func() error {
		if err := j.applyRemaining(ctx, w, m, into, ends); err != nil {
			return err
		}
		// This follows the recopy of conflicts, before which the rows of a merge may differ.
		limited, cancel := context.WithTimeout(ctx, w.Stretch(lateTimeout))
		defer cancel()
		return j.compareLateTables(limited, w, true)
	})
	if err != nil || j.CheckStopped == nil {
		return err
	}
	return j.CheckStopped(ctx, w, m)
}

// applyRemaining is the part of catchUp that concerns rows. into is the result of move.StreamsInto.
func (j *Job) applyRemaining(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, into [][]int, ends []gtid.Position,
) error {
	return j.Each(ctx, w, m.GetTargets(), "apply the remaining changes",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			if err := waitForStreams(ctx, conn, m, into[at], ends); err != nil {
				return err
			}
			// A stream also advances past the changes of a suspended table, so its position is not
			// enough.
			if err := checkCurrent(ctx, conn, m, into[at]); err != nil {
				return err
			}
			// Only now do the sources have a final state from which contested rows can be read.
			contested := subset(m, into[at], []int{at})
			if err := resolveConflicts(ctx, conn, contested, func(ctx context.Context) (*Sessions, error) {
				return j.openSessions(ctx, contested, false)
			}); err != nil {
				return err
			}
			if err := MarkCutover(ctx, conn, m, ends); err != nil {
				return err
			}
			// This follows the recopy of conflicts, so that reverse replication does not send those
			// rows back.
			position, err := tailer.Position(ctx, conn)
			if err != nil {
				return err
			}
			return w.Set(factStart+p.Shard, workflow.Text(position.String()))
		})
}

// switchWrites commits the cutover in the topology.
func (j *Job) switchWrites(ctx context.Context, w *run.Work) error {
	if !w.Dry() && (w.Attempt() > 1 || !j.writesStopped(w)) { // writes may have been resumed in the meantime
		if err := j.stopWrites(ctx, w); err != nil {
			return err
		}
		if err := j.catchUp(ctx, w); err != nil {
			return err
		}
	}
	change, err := j.cutoverChange(ctx, w)
	if err != nil {
		return err
	}
	return w.Act(ctx, j.ID, "switch traffic", func(ctx context.Context) error {
		_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
		// Another attempt would stop writes again for a transaction that is just as large.
		if errors.Is(err, topo.ErrInvalid) {
			return run.Permanent(err)
		}
		return err
	})
}

// cutoverChange returns one topology transaction that changes the routing and reverses the
// movement.
func (j *Job) cutoverChange(ctx context.Context, w *run.Work) (topo.Change, error) {
	m, rev, err := j.Movement(ctx)
	switch {
	case err != nil:
		return topo.Change{}, err
	case m == nil && w.Dry():
		return topo.Change{}, nil
	case m == nil:
		return topo.Change{},
			run.Permanent(fmt.Errorf("the movement of workflow %s is missing from the topology", j.ID))
	case (!j.writesStopped(w) || rev != j.stopRevision) && !w.Dry():
		// An agent that removes a write block changes the revision, so the transaction fails if one
		// does so later.
		return topo.Change{}, errors.New("writes may have been resumed on the sources")
	}
	routing, err := j.Switcher.RoutingChange(ctx, w, m, j.types, true)
	if err != nil {
		return topo.Change{}, err
	}
	if err := j.addDroppedDatabases(ctx, m); err != nil {
		return topo.Change{}, err
	}
	move.Reverse(m)
	// The reverse streams must not start before reverseStreams has removed the old ones.
	m.State = reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum()
	out, err := topo.MovementChange(m, rev)
	out.If = append(out.If, routing.If...)
	out.Do = append(out.Do, routing.Do...)
	// The transaction may be delayed until the locks have expired and an agent has resumed writes.
	out.If = append(out.If, j.stopFence...)
	return out, err
}

// writesSwitched reports whether the cutover has been committed.
func (j *Job) writesSwitched(ctx context.Context, w *run.Work) fact.Truth {
	m, _, err := j.Movement(ctx)
	before, known := w.Facts().Number(factGeneration)
	if err != nil || m == nil || !known {
		return fact.Unknown
	}
	// move.Reverse raises the generation in the same transaction that changes the routing.
	return fact.Of(int64(m.GetGeneration()) > before)
}

// waitWritable waits until the newly serving shards accept writes.
func (j *Job) waitWritable(ctx context.Context, w *run.Work) error {
	j.pinned = nil // this step holds no shard locks
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	timeout := writableTimeout + shards.FanOutTime(len(m.GetSources()))
	limited, cancel := j.Topo.WithTimeout(ctx, timeout, 2*ResumeRequests)
	defer cancel()
	if err := j.Switcher.WaitWritable(limited, w, m); err != nil {
		return err
	}
	return j.restoreKeysAfterSwitch(shards.WithProgress(ctx, w.Progress), m)
}

// reverseStreams starts reverse replication. It removes the streams of the old direction first,
// because they would otherwise send the reverse streams' writes back.
func (j *Job) reverseStreams(ctx context.Context, w *run.Work) error {
	if w.Dry() {
		w.Note(j.ID, "start reverse replication")
	}
	m, err := j.movementOrPlan(ctx, w)
	// Streams that are already running were started by an earlier attempt.
	if err != nil || w.Dry() || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return err
	}
	if err := j.Each(ctx, w, m.GetSources(), "remove incoming streams",
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			return forEachStream(ctx, conn, m, applier.DropStream)
		}); err != nil {
		return err
	}
	starts := make([]gtid.Position, len(m.GetSources()))
	facts := w.Facts()
	for i, e := range m.GetSources() {
		text, ok := facts.Text(factStart + e.GetShard())
		if !ok {
			return run.Permanent(fmt.Errorf("the position at which shard %s started serving was not recorded",
				e.GetShard()))
		}
		if starts[i], err = ParsePosition(text); err != nil {
			return err
		}
	}
	progress := copier.CopiedProgress
	// Change feeds on the old shards find the place to continue in this progress.
	if move.Reshards(m) {
		_, revision, err := j.Movement(ctx)
		if err != nil {
			return err
		}
		progress = copier.SuccessorProgress(j.Topo.Epoch() + revision)
	}
	if err := j.recordLateChanges(ctx, w, m); err != nil {
		return j.abandonReverseReplication(ctx, w, err)
	}
	if err := j.announceNewHome(ctx, w, m, starts); err != nil {
		return j.abandonReverseReplication(ctx, w, err)
	}
	if err := j.dropTargetIndexes(ctx, w); err != nil {
		return j.abandonReverseReplication(ctx, w, err)
	}
	if err := j.relaxKeysBeforeStart(ctx, w); err != nil {
		return j.abandonReverseReplication(ctx, w, err)
	}
	if err := j.insertStreams(ctx, w, m, starts, slices.Repeat([]string{progress}, len(starts))); err != nil {
		return j.abandonReverseReplication(ctx, w, err)
	}
	if err := j.startStreams(ctx, w); err != nil {
		return j.abandonReverseReplication(ctx, w, err)
	}
	return nil
}

// abandonReverseReplication finishes a cutover without reverse replication if the operator passed
// --force-unreachable. cause is why it could not be started. The step is still retried for long
// enough to outlast a failover.
func (j *Job) abandonReverseReplication(ctx context.Context, w *run.Work, cause error) error {
	args := new(reshardv1.SwitchArgs)
	if err := w.Args(args); err != nil {
		return err
	}
	if !args.GetForceUnreachable() || w.Attempt() < maxStepAttempts || ctx.Err() != nil {
		return fmt.Errorf("cannot start reverse replication; if the previously serving shards are permanently lost, "+
			"repeat the command with --force-unreachable to finish without it, after which traffic cannot be "+
			"reversed: %w", cause)
	}
	if err := j.switchReadsStep(readTypes, false).Do(ctx, w); err != nil {
		// Reads on the old shards would become increasingly stale.
		return err
	}
	w.Warn("reverse replication was abandoned: the previously serving shards will not receive new writes")
	return w.Set(factReverseAbandoned, workflow.Flag(true))
}

// Announce pauses or resumes the new transactions and calls of some databases at the gateways.
func (j *Job) Announce(ctx context.Context, w *run.Work, phase bus.Phase, databases []string) {
	if w.Dry() || len(databases) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, w.Stretch(announceTimeout))
	defer cancel()
	// The wait for a silent gateway is bounded, and must not use up the step's progress timeout.
	w.Progress()
	defer w.Progress()
	defer time.AfterFunc(w.Stretch(announceTimeout)/2, w.Progress).Stop()
	// The servers stop a gateway that misses a pause, and a pause expires by itself.
	_ = bus.Announce(ctx, j.Topo,
		bus.SchemaChange{Database: databases[0], OtherDatabases: databases[1:], Phase: phase})
}
