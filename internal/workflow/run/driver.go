package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// Audit log events.
const (
	eventStarted obs.EventName = "workflow_started"
	eventTaken   obs.EventName = "workflow_taken_over"
	eventStep    obs.EventName = "workflow_step"
	eventEnded   obs.EventName = "workflow_operation_ended"
	eventPaused  obs.EventName = "workflow_paused"
	eventWaits   obs.EventName = "workflow_needs_operator"
)

// The numbers of consecutive requests for which deadlines allow while etcd is slow.
const (
	// requestsPerStep extends the timeouts of a step. The busiest steps, those of a cutover, look
	// up the primaries several times.
	requestsPerStep = 20
	// requestsPerDelay extends the deadline of an operation, once for each step.
	requestsPerDelay = 8
	// requestsPerLock extends the wait for a lock: up to two grants, a write and a read.
	requestsPerLock = 4
)

// doneCheckTimeout limits the check of whether a failed irreversible step took effect.
const doneCheckTimeout = 5 * time.Second

// errStopped is the cause with which an operator's request cancels a step's context.
var errStopped = errors.New("the workflow was paused or canceled")

// driver runs one operation of a workflow while holding the operation's locks.
type driver struct {
	r     *Runner
	op    Operation
	entry topo.WorkflowEntry
	locks *operationLocks
	// isCreator is true if the locks were taken before the workflow was recorded.
	isCreator bool
	// attemptFailed is true if this driver's latest attempt of a step has failed.
	attemptFailed bool
	// stepLock holds the Step.Locks in stepLockNames. It is nil if there are none.
	stepLock      *topo.Lock
	stepLockNames []string
	changes       <-chan topo.WorkflowEntry
	failpoint     failpointState
	log           *slog.Logger
}

// drive runs a workflow until it has nothing to do, its locks are lost, or ctx is done.
func (r *Runner) drive(ctx context.Context, id string) {
	log := r.cfg.Log.With("workflow", id)
	w, rev, err := r.cfg.Topo.Workflow(ctx, id)
	if err == nil && workflow.Next(w).Type == workflow.ToCancel {
		w, err = r.startCancel(ctx, id)
		if err == nil {
			w, rev, err = r.cfg.Topo.Workflow(ctx, id)
		}
	}
	switch {
	case errors.Is(err, topo.ErrNotFound), err == nil && workflow.Next(w).Type == workflow.Nothing:
		return
	case err == nil:
		err = r.driveOperation(ctx, topo.WorkflowEntry{Record: w, Revision: rev}, log)
	}
	if errors.Is(err, workflow.ErrSuperseded) || errors.Is(err, context.DeadlineExceeded) {
		return // another node owns it or holds one of its locks
	}
	if err != nil && ctx.Err() == nil {
		log.LogAttrs(ctx, slog.LevelWarn, "workflow execution was interrupted; a node will resume it at its next poll",
			obs.Err(err))
	}
}

// startCancel starts the cancel operation for an accepted cancel request. That operation undoes the
// completed operations.
func (r *Runner) startCancel(ctx context.Context, id string) (*workflowv1.Workflow, error) {
	return r.journal.change(ctx, id, func(w *workflowv1.Workflow) (workflow.Event, error) {
		if workflow.Next(w).Type != workflow.ToCancel {
			return nil, fmt.Errorf("another node has started the cancel operation: %w", workflow.ErrSuperseded)
		}
		return r.start(w, CancelOperation, w.GetCancelling().GetArgs(), w.GetCancelling().GetBy(), 0)
	})
}

func (r *Runner) driveOperation(ctx context.Context, at topo.WorkflowEntry, log *slog.Logger) error {
	op, err := r.kinds.currentOperation(at.Record)
	if err != nil {
		return err
	}
	locks, err := r.lock(ctx, at.Record.GetId(), op)
	if err != nil {
		return err
	}
	d := &driver{r: r, op: op, entry: at, log: log, locks: locks}
	return d.run(ctx)
}

// run works on the operation, and then releases its locks.
func (d *driver) run(ctx context.Context) error {
	d.failpoint = failpointState{fn: d.r.cfg.Failpoint, record: d.entry.Record}
	owned, release := d.locks.keep(ctx)
	defer func() {
		// A client is waiting for the creator, and nothing waits for the own lock of a finished
		// workflow. The release has a timeout.
		if d.isCreator && d.locks.reclaimable() && workflow.Final(d.entry.Record.GetState()) {
			go release()
		} else {
			release()
		}
	}()
	defer d.unlockStep()
	if d.op.Close != nil {
		defer d.op.Close()
	}
	watch, stopWatch := context.WithCancel(owned)
	changes := d.r.cfg.Topo.WatchWorkflow(watch, d.entry.Record.GetId())
	d.changes = changes
	err := d.work(owned)
	stopWatch()
	for range changes { // drain until the watch closes
	}
	if err != nil && ctx.Err() == nil {
		d.r.interruptions.add(d.entry.Record, d.locks.token, err)
	}
	return err
}

// lockStep acquires the step's locks, unless the previous step has left the same ones. The returned
// context is canceled if they are lost.
func (d *driver) lockStep(
	ctx context.Context, step Step, held *acquisition,
) (context.Context, context.CancelFunc, error) {
	stillHeld := d.stepLock != nil && d.stepLock.Err() == nil
	if !stillHeld || !slices.Equal(d.stepLockNames, step.Locks) {
		d.unlockStep()
	}
	if d.stepLock == nil && len(step.Locks) > 0 {
		wait, cancel := d.r.cfg.Topo.WithTimeout(ctx, lockWait, requestsPerLock)
		defer cancel()
		l, err := d.r.cfg.Topo.LockAll(wait, step.Locks, d.r.cfg.Owner, cmp.Or(d.op.LockTTL, d.r.cfg.LockTTL))
		if err != nil {
			return nil, nil, err
		}
		d.stepLock = l
		d.stepLockNames = step.Locks
	}
	var needed []*topo.Lock
	if d.stepLock != nil {
		needed = append(needed, d.stepLock)
	}
	// Another node may take over as soon as the operation's locks expire, so a step that changes a
	// server cannot wait to see whether they are reclaimed.
	if !step.Observes {
		needed = append(needed, held.locks...)
	}
	var ends []context.CancelFunc
	for _, l := range needed {
		inner, end := l.Context(ctx)
		ctx = inner
		ends = append(ends, end)
	}
	return ctx, func() {
		for _, end := range slices.Backward(ends) {
			end()
		}
	}, nil
}

// unlockStep releases the step's locks, if it holds any.
func (d *driver) unlockStep() {
	if d.stepLock != nil {
		d.stepLock.Unlock()
		d.stepLock = nil
	}
}

// stepFence returns the comparison of the step's locks, if it holds any.
func (d *driver) stepFence() []topo.Cmp {
	if d.stepLock == nil {
		return nil
	}
	return []topo.Cmp{d.stepLock.Cmp()}
}

// delay returns the time that a slow topology adds to a typical step.
func (d *driver) delay() time.Duration { return d.r.cfg.Topo.Allow(0, requestsPerDelay) }

// takeOver records this node as the owner, unless Runner.Create has.
func (d *driver) takeOver(ctx context.Context) error {
	if d.isCreator && d.entry.Record.GetOwner().GetToken() == d.locks.token {
		return nil
	}
	ev := workflow.TakeOver{Owner: d.r.cfg.Owner, Token: d.locks.token, Delay: d.delay()}
	ev.Interruption = d.r.interruptions.reason(d.entry.Record)
	if idle, known := d.r.idleTimes.idle(d.entry.Record, time.Now()); known {
		ev.Idle = workflow.Idle{Written: d.entry.Record.GetUpdatedAt().AsTime(), For: idle}
	}
	before := d.entry.Record.GetOwner().GetName()
	if err := d.write(ctx, ev); err != nil {
		return err
	}
	if before != "" {
		obs.Event(ctx, d.log, eventTaken, slog.String("from", before),
			slog.String("state", workflow.StateName(d.entry.Record.GetState())))
	}
	return nil
}

// work takes the actions returned by workflow.Next until the operation has nothing more to do.
func (d *driver) work(ctx context.Context) error {
	// Another operation, with different steps and locks, may have started while this node waited
	// for the locks.
	number := d.entry.Record.GetOperation().GetNumber()
	if err := d.takeOver(ctx); err != nil {
		if errors.Is(err, workflow.ErrSuperseded) {
			return nil // finished, paused or taken over in the meantime
		}
		return err
	}
	for ctx.Err() == nil {
		next := workflow.Next(d.entry.Record)
		hasWork := next.Type == workflow.ToBegin || next.Type == workflow.ToPerform
		if !hasWork || d.entry.Record.GetOperation().GetNumber() != number {
			d.reportStopped(ctx)
			return nil
		}
		if d.attemptFailed && d.r.cfg.ShouldHandOver(d.entry.Record) {
			d.log.InfoContext(ctx, "leaving the next attempt to the control node that is best placed for it")
			return nil
		}
		var err error
		if next.Type == workflow.ToBegin {
			err = d.begin(ctx, min(time.Until(next.At), next.MaxDelay))
		} else {
			err = d.perform(ctx, next.Run)
		}
		// Operators pause and cancel without taking the locks, so the record can change at any
		// time.
		if errors.Is(err, workflow.ErrSuperseded) {
			err = d.refresh(ctx)
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// refresh reloads the record after an operator has changed it and checks that this node still owns
// it.
func (d *driver) refresh(ctx context.Context) error {
	w, rev, err := d.r.cfg.Topo.Workflow(ctx, d.entry.Record.GetId())
	if errors.Is(err, topo.ErrNotFound) {
		w, err = d.r.journal.finalRecord(ctx, d.entry.Record)
	}
	if err != nil {
		return err
	}
	if w.GetOwner().GetToken() != d.locks.token {
		return errLocksLost
	}
	d.entry = topo.WorkflowEntry{Record: w, Revision: rev}
	return nil
}

// begin waits until the next step is due and records it as begun. It returns early if the record
// changes.
func (d *driver) begin(ctx context.Context, wait time.Duration) error {
	// The step may be failing because a primary is dead, and the failover needs the shard lock.
	d.unlockStep()
	timer := time.NewTimer(max(0, wait))
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
			return d.write(ctx, workflow.Begin{Token: d.locks.token})
		case <-ctx.Done():
			return context.Cause(ctx)
		case e, ok := <-d.changes:
			if !ok {
				d.changes = nil
			} else if d.acceptIfNewer(e) {
				return nil
			}
		}
	}
}

// acceptIfNewer adopts e if it is newer than the driver's record, and reports whether it did.
func (d *driver) acceptIfNewer(e topo.WorkflowEntry) bool {
	// The watch also delivers this driver's own writes, possibly late.
	if e.Record == nil || e.Revision <= d.entry.Revision {
		return false
	}
	d.entry = e
	return true
}

// perform runs a step and records its outcome.
func (d *driver) perform(ctx context.Context, run workflow.Run) error {
	step := d.op.Steps[run.Step]
	work := newWork(d.entry.Record)
	work.locks = d.locks
	work.point = func(name string) error {
		return d.failpoint.hit(Point{At: Inside, Name: name, Step: step.Name, Rollback: run.Rollback})
	}
	at := d.entry // d.entry may change concurrently; write retries on conflict
	work.sealer = d.r.cfg.Sealer
	work.save = func(ctx context.Context, facts workflow.Facts) error {
		_, err := d.locks.write(ctx, at, workflow.Checkpoint{Run: run, Facts: facts})
		return err
	}
	work.claim = func(ctx context.Context, claims []*claim.Claim) error {
		_, err := d.locks.write(ctx, at, workflow.AddClaims{Claims: claims})
		return err
	}
	if err := d.failpoint.hit(Point{At: BeforeDo, Step: step.Name, Rollback: run.Rollback}); err != nil {
		return err
	}
	held, err := d.locks.await(ctx)
	if err != nil {
		return err
	}
	stepCtx, cancel := d.stepContext(ctx, step, run)
	defer cancel()
	began := time.Now()
	locked, release, err := d.lockStep(stepCtx, step, held)
	// A busy lock counts as a failed attempt, so that it gets a backoff and shows in the status.
	if err != nil && ctx.Err() == nil {
		return d.write(ctx, workflow.Outcome{
			Run: run, Err: err.Error(), Detail: apierr.Detail(err),
			Class: workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE, Took: time.Since(began),
		})
	}
	if err != nil {
		return context.Cause(ctx)
	}
	defer release()
	work.stepFence = d.stepFence()
	stoppable, stop := context.WithCancelCause(locked)
	defer stop(nil)
	defer work.watchProgress(d.r.cfg.Topo, step, stop)()
	result := make(chan workflow.Outcome, 1)
	go func() { result <- d.attempt(stoppable, ctx, step, run, work) }()
	out := d.await(result, run, stop)
	out.Took = time.Since(began)
	out.Delay = d.delay()
	if step.OutlastsDeadline {
		out.Delay += out.Took
	}
	work.fillOutcome(&out)
	if err := d.failpoint.hit(Point{At: AfterDo, Step: step.Name, Rollback: run.Rollback}); err != nil {
		return err
	}
	if out.Err != "" && ctx.Err() != nil {
		return context.Cause(ctx) // lost locks or shutdown, not a step failure
	}
	// The locks may have been reclaimed since, but the step was canceled or its writes were fenced.
	if lost := held.err(); out.Err != "" && lost != nil && !step.Observes {
		return lost
	}
	d.logOutcome(ctx, step, out)
	d.attemptFailed = out.Err != "" && context.Cause(stoppable) != errStopped
	// An operator's interruption is no failure. The facts are kept, because a retry or Undo needs
	// them.
	if out.Err != "" && context.Cause(stoppable) == errStopped {
		if len(out.Facts) == 0 {
			return nil
		}
		return d.write(ctx, workflow.Checkpoint{Run: run, Facts: out.Facts})
	}
	if both, err := d.combineWithNext(ctx, run, out); both || err != nil {
		return err
	}
	return d.write(ctx, out)
}

// stepContext applies the step's timeout and, while a rollback is still possible, the operation's
// deadline.
func (d *driver) stepContext(ctx context.Context, step Step, run workflow.Run) (context.Context, context.CancelFunc) {
	var deadlines []time.Time
	if step.Timeout > 0 {
		timeout := d.r.cfg.Topo.Allow(step.Timeout, requestsPerStep+requestsPerLock*min(len(step.Locks), 1))
		deadlines = append(deadlines, time.Now().Add(timeout))
	}
	op := d.entry.Record.GetOperation()
	_, _, past := workflow.PastPointOfNoReturn(d.entry.Record)
	canRollBack := !past && !run.Rollback
	if canRollBack && op.GetGiveUpAt() != nil && !step.OutlastsDeadline {
		deadlines = append(deadlines, op.GetGiveUpAt().AsTime())
	}
	cancels := make([]context.CancelFunc, len(deadlines))
	for i, deadline := range deadlines {
		ctx, cancels[i] = context.WithDeadline(ctx, deadline)
	}
	return ctx, func() {
		for _, cancel := range cancels {
			cancel()
		}
	}
}

// await waits for a step's outcome. It cancels the step if the record changes so that this attempt
// is no longer current.
func (d *driver) await(
	result <-chan workflow.Outcome, run workflow.Run, stop context.CancelCauseFunc,
) workflow.Outcome {
	for {
		select {
		// Even a canceled step is awaited, so that it cannot overlap its own retry or rollback.
		case out := <-result:
			return out
		case e, ok := <-d.changes:
			if !ok {
				d.changes = nil
			} else if d.acceptIfNewer(e) {
				if next := workflow.Next(e.Record); next.Type != workflow.ToPerform || next.Run != run {
					stop(errStopped)
				}
			}
		}
	}
}

// attempt runs a step's code. A panic becomes a permanent error, because it would recur on the next
// node.
func (d *driver) attempt(ctx, locked context.Context, step Step, run workflow.Run, work *Work) (out workflow.Outcome) {
	out.Run = run
	span := d.startSpan(step, run, work.record)
	err := d.call(ctx, step, run, work)
	span.End(err != nil)
	if err == nil {
		return out
	}
	// The error of a canceled call says only that it was canceled.
	cause := context.Cause(ctx)
	explains := errors.Is(cause, errNoProgress) || errors.Is(cause, topo.ErrLockLost)
	if explains && !errors.Is(err, cause) {
		err = fmt.Errorf("%w: %w", cause, err)
	}
	if latency := d.r.cfg.Topo.Latency(); latency > 0 && ctx.Err() != nil {
		err = fmt.Errorf("%w (requests to etcd take up to %s)", err, latency.Round(time.Millisecond))
	}
	out.Err = d.r.cfg.Sealer.Seal(err)
	out.Detail = apierr.Detail(err)
	out.Class = classOf(err)
	// The step may have taken effect although it failed. Its own context may have expired, so the
	// check uses that of the locks.
	if !run.Rollback && step.NoReturn != "" && locked.Err() == nil {
		checkCtx, cancel := d.r.cfg.Topo.WithTimeout(locked, doneCheckTimeout, requestsPerDelay)
		defer cancel()
		out.Happened = d.checkDone(checkCtx, step, work)
	}
	return out
}

// startSpan puts all steps of a workflow into one trace, on whichever nodes they run.
func (d *driver) startSpan(step Step, run workflow.Run, w *workflowv1.Workflow) traces.Span {
	name := w.GetKind() + ": " + step.Name
	if run.Rollback {
		name = w.GetKind() + ": roll back " + step.Name
	}
	// A later workflow can have the same ID.
	key := fmt.Sprint(w.GetId(), " ", w.GetCreatedAt().AsTime().UnixNano())
	return d.r.cfg.Traces.StartIn(key, name,
		attribute.String("pelorus.workflow", w.GetId()), attribute.Int("pelorus.attempt", int(run.Attempt)))
}

func (d *driver) call(ctx context.Context, step Step, run workflow.Run, work *Work) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = panicError(p)
			d.log.Error("workflow step panicked", "step", step.Name, "panic", p, "stack", string(debug.Stack()))
		}
	}()
	switch {
	case run.Rollback && step.Undo == nil:
		return nil
	case run.Rollback:
		return step.Undo(ctx, work)
	// An earlier attempt may have succeeded without its outcome being recorded.
	case run.Attempt > 1 && d.checkDone(ctx, step, work).IsTrue():
		return nil
	}
	return step.Do(ctx, work)
}

// checkDone calls Step.Done to find out whether the step has taken effect.
func (d *driver) checkDone(ctx context.Context, step Step, work *Work) (is fact.Truth) {
	if step.Done == nil {
		return fact.Unknown
	}
	defer func() {
		if p := recover(); p != nil {
			is = fact.Unknown
			d.log.Error("completion check of a workflow step panicked", "step", step.Name, "panic", p,
				"stack", string(debug.Stack()))
		}
	}()
	return step.Done(ctx, work)
}

func panicError(p any) error {
	return Permanent(fmt.Errorf("bug in Pelorus: %v: %w", p, errcode.New(errcode.InternalFault, "a step panicked")))
}

// write records an event, with a failpoint before and after the write.
func (d *driver) write(ctx context.Context, ev workflow.Event) error {
	op := d.entry.Record.GetOperation()
	point := Point{At: BeforeWrite, Rollback: op.GetRollback(), Name: fmt.Sprintf("%T", ev)}
	if next := workflow.Next(d.entry.Record); next.Type == workflow.ToPerform {
		point.Step = d.op.Steps[next.Run.Step].Name
	}
	if err := d.failpoint.hit(point); err != nil {
		return err
	}
	at, err := d.locks.write(ctx, d.entry, ev)
	var refused *errcode.Error
	if out, ok := ev.(workflow.Outcome); ok && errors.As(err, &refused) && refused.Code() == errcode.WorkflowInvalid {
		// The step's facts and results do not fit into the record. Record a failure without them.
		out.Err = err.Error()
		out.Detail = apierr.Detail(err)
		out.Class = workflowv1.ErrorClass_ERROR_CLASS_PERMANENT
		out.Facts, out.Parts = nil, nil
		at, err = d.locks.write(ctx, d.entry, out)
	}
	if err != nil {
		return err
	}
	d.entry = at
	point.At = AfterWrite
	return d.failpoint.hit(point)
}

// logOutcome logs the outcome of a step.
func (d *driver) logOutcome(ctx context.Context, step Step, out workflow.Outcome) {
	attrs := []slog.Attr{
		slog.String("step", step.Name), slog.Bool("rollback", out.Run.Rollback),
		slog.Int("attempt", int(out.Run.Attempt)),
		slog.Duration("took", out.Took),
	}
	if out.Err == "" {
		obs.Event(ctx, d.log, eventStep, attrs...)
		return
	}
	obs.Warn(ctx, d.log, eventStep, append(attrs, slog.String("error", out.Err))...)
}

// reportStopped logs why the driver has stopped and calls Config.OnStopped.
func (d *driver) reportStopped(ctx context.Context) {
	w := d.entry.Record
	attrs := []slog.Attr{slog.String("kind", w.GetKind()), slog.String("operation", w.GetOperation().GetName())}
	switch w.GetState() {
	case workflowv1.State_STATE_PAUSED:
		obs.Event(ctx, d.log, eventPaused, attrs...)
	case workflowv1.State_STATE_WAITING:
		obs.Warn(ctx, d.log, eventWaits, append(attrs, slog.String("for", w.GetWaitingFor()))...)
	default:
		obs.Event(ctx, d.log, eventEnded, append(attrs, slog.String("state", workflow.StateName(w.GetState())),
			slog.String("stage", w.GetStage()), slog.String("error", w.GetOperation().GetError()))...)
	}
	if d.r.cfg.OnStopped != nil {
		d.r.cfg.OnStopped(ctx, proto.Clone(w).(*workflowv1.Workflow))
	}
	if workflow.Next(w).Type != workflow.Nothing {
		d.r.spawn(w) // the next operation takes its own locks
	}
}
