package run

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

const (
	// DefaultLockTTL is how long an operation stalls after its node crashes before another node can
	// take over.
	DefaultLockTTL = 3 * time.Second
	// DefaultPollInterval is how often a node polls for unattended workflows. A released lock also
	// triggers a poll. Each poll makes two topology list calls.
	DefaultPollInterval = time.Second
	// DefaultMaxActive limits the recoveries that a node runs concurrently and, separately, its
	// other workflows, which may take days. The excess waits for the next poll. The value is sized
	// to recover from the loss of a host with 500 primaries in one round.
	DefaultMaxActive = 512
	// lockWait limits the wait for an operation's locks. The next poll tries again.
	lockWait = 10 * time.Second
	// pruneInterval is how often old records are pruned.
	pruneInterval = 10 * time.Minute
)

// Config configures a Runner.
type Config struct {
	Topo *topo.Topo
	// Owner names this node in records and locks.
	Owner string
	Kinds []Kind
	// ShouldTakeOver reports whether this node should take over an unattended workflow that has
	// been unchanged for at least idle on the local clock. Nil accepts all. It must accept every
	// workflow that the other nodes leave to this one. Workflows started on this node always begin
	// here.
	ShouldTakeOver func(w *workflowv1.Workflow, idle time.Duration) bool
	// ShouldHandOver, if not nil, is called after an attempt of a step has failed. If it returns
	// true, this node releases the workflow, and ShouldTakeOver decides which node continues.
	ShouldHandOver func(w *workflowv1.Workflow) bool
	Log            *slog.Logger
	// Admit is called after a workflow has been validated and before it is recorded; an error
	// rejects it. OnStopped receives a copy of the record when this node has finished an operation
	// or stopped to wait for an operator; it must not block. Both may be nil.
	Admit     func(context.Context, Request) error
	OnStopped func(context.Context, *workflowv1.Workflow)
	// Sealer encrypts the row values in errors, results and checkpoints, so that the journal has
	// none. Without it they are left out of errors and results.
	Sealer rowdata.Sealer
	// Traces gets a span for each attempt of a step. It may be nil.
	Traces *traces.Exporter
	// LockTTL, PollInterval and MaxActive use their defaults if they are zero.
	LockTTL      time.Duration
	PollInterval time.Duration
	MaxActive    int
	// Failpoint lets tests simulate a crash at a chosen point. It is nil in production.
	Failpoint Failpoint
}

// Runner executes workflows. Create it with New and start it with Run.
type Runner struct {
	cfg     Config
	kinds   kinds
	journal *Journal

	// pending holds the revisions of the workflows that were pending at the last poll. Only Run
	// uses it.
	pending       map[string]int64
	idleTimes     idleTracker
	interruptions interruptions

	mu     sync.Mutex
	base   context.Context        // nil unless Run is running
	queued []*workflowv1.Workflow // submitted before Run started
	active map[string]*task
	wg     sync.WaitGroup
}

// task is a workflow that this node is running. rerun requests another pass after the current one.
// recovery marks a workflow that blocks the other recoveries of its shard.
type task struct{ rerun, recovery bool }

// New validates cfg and creates a Runner.
func New(cfg Config) (*Runner, error) {
	if cfg.LockTTL == 0 {
		cfg.LockTTL = DefaultLockTTL
	}
	if cfg.PollInterval == 0 {
		cfg.PollInterval = DefaultPollInterval
	}
	if cfg.MaxActive == 0 {
		cfg.MaxActive = DefaultMaxActive
	}
	if cfg.ShouldTakeOver == nil {
		cfg.ShouldTakeOver = func(*workflowv1.Workflow, time.Duration) bool { return true }
	}
	if cfg.ShouldHandOver == nil {
		cfg.ShouldHandOver = func(*workflowv1.Workflow) bool { return false }
	}
	switch {
	case cfg.Topo == nil || cfg.Log == nil || cfg.Owner == "":
		return nil, errors.New("workflow runner: Topo, Log and Owner are required")
	case cfg.LockTTL < topo.MinLockTTL:
		return nil, fmt.Errorf("workflow runner: lock TTL %s is below the minimum of %s", cfg.LockTTL, topo.MinLockTTL)
	case cfg.PollInterval < 0 || cfg.MaxActive < 0:
		return nil, errors.New("workflow runner: PollInterval and MaxActive must not be negative")
	}
	r := &Runner{cfg: cfg, kinds: kinds{}, journal: NewJournal(cfg.Topo, cfg.Log), active: map[string]*task{}}
	for _, k := range cfg.Kinds {
		if r.kinds[k.Name()] != nil {
			return nil, fmt.Errorf("workflow runner: two kinds are named %q", k.Name())
		}
		r.kinds[k.Name()] = k
	}
	return r, nil
}

// Journal returns the runner's journal.
func (r *Runner) Journal() *Journal { return r.journal }

// Run executes workflows until ctx is done. Workflows started through this runner run immediately,
// and unattended ones are found by polling. When Run returns, no step is running and all locks have
// been released for other nodes.
func (r *Runner) Run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.mu.Lock()
	queued := r.queued
	r.base, r.queued = ctx, nil
	r.mu.Unlock()
	for _, w := range queued {
		r.spawn(w)
	}
	released := r.cfg.Topo.WatchReleases(ctx)
	tick := time.NewTicker(r.cfg.PollInterval)
	defer tick.Stop()
	pruned := time.Now()
	for ctx.Err() == nil {
		if err := r.poll(ctx); err != nil && ctx.Err() == nil {
			r.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "failed to poll workflows", obs.Err(err))
		}
		if time.Since(pruned) >= pruneInterval {
			pruned = time.Now()
			if err := r.journal.Prune(ctx); err != nil && ctx.Err() == nil {
				r.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "failed to prune old workflows", obs.Err(err))
			}
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
		case <-released: // the holder may have crashed
		}
	}
	r.mu.Lock()
	r.base = nil
	r.mu.Unlock()
	r.wg.Wait()
	for range released { // drain until the watch closes
	}
}

// poll starts the runnable workflows that this node should take over and whose locks are free.
func (r *Runner) poll(ctx context.Context) error {
	began := time.Now()
	open, err := r.cfg.Topo.OpenWorkflows(ctx, "")
	if err != nil {
		return err
	}
	r.idleTimes.observePoll(open, began)
	r.interruptions.keepOnly(open)
	if len(open) == 0 {
		return nil
	}
	held, err := r.cfg.Topo.HeldLocks(ctx)
	if err != nil {
		return err
	}
	pending := map[string]int64{}
	for _, e := range open {
		w := e.Record
		next := workflow.Next(w).Type
		if next == workflow.ToTakeOver {
			pending[w.GetId()] = e.Revision
			if r.pending[w.GetId()] != e.Revision {
				continue // give its creator until the next poll to start it
			}
		}
		if next == workflow.Nothing {
			continue
		}
		if idle, _ := r.idleTimes.idle(w, time.Now()); r.cfg.ShouldTakeOver(w, idle) && r.canRun(w, held) {
			r.spawn(w)
		}
	}
	r.pending = pending
	return nil
}

// canRun reports whether this node knows the workflow's steps and none of its locks is held.
func (r *Runner) canRun(w *workflowv1.Workflow, held map[string]string) bool {
	if workflow.Next(w).Type == workflow.ToCancel {
		return r.kinds[w.GetKind()] != nil // the locks are unknown until "cancel" has started
	}
	op, err := r.kinds.currentOperation(w)
	if err != nil {
		r.cfg.Log.Debug("leaving workflow to other nodes", "workflow", w.GetId(), "error", err)
		return false
	}
	for _, name := range op.Locks {
		if _, taken := held[name]; taken {
			return false
		}
	}
	return true
}

// spawn starts running a workflow. If it is already running here, spawn schedules another pass so
// that no request is missed.
func (r *Runner) spawn(w *workflowv1.Workflow) {
	r.mu.Lock()
	defer r.mu.Unlock()
	id, newTask := w.GetId(), &task{recovery: isRecovery(w)}
	if t := r.active[id]; t != nil {
		t.rerun = true
		return
	}
	if r.base == nil && len(r.queued) < r.cfg.MaxActive {
		r.queued = append(r.queued, w)
	}
	// The classes are limited separately, so that long workflows cannot keep a failover from
	// starting.
	sameClass := 0
	for _, t := range r.active {
		if t.recovery == newTask.recovery {
			sameClass++
		}
	}
	if r.base == nil || sameClass >= r.cfg.MaxActive {
		// The workflow stays in the journal, where a later poll finds it.
		return
	}
	ctx := r.base
	r.active[id] = newTask
	r.wg.Go(func() {
		for {
			r.drive(ctx, id)
			// The flag is checked and the task removed under one lock, so that no request falls in
			// between.
			r.mu.Lock()
			if !newTask.rerun || ctx.Err() != nil {
				delete(r.active, id)
				r.mu.Unlock()
				return
			}
			newTask.rerun = false
			r.mu.Unlock()
		}
	})
}

// isRecovery reports whether a workflow holds a shard's recovery reservation, which blocks the
// shard's other recoveries.
func isRecovery(w *workflowv1.Workflow) bool {
	return slices.ContainsFunc(w.GetReservations(), func(c string) bool {
		return strings.HasPrefix(c, topo.RecoveryReservationPrefix)
	})
}

// Request describes a workflow to start.
type Request struct {
	// ID is KEYSPACE.NAME. NewID generates one.
	ID, Kind string
	// Title is a human-readable description.
	Title string
	Spec  proto.Message
	// Reservations name the resources that this workflow holds exclusively until it finishes, such
	// as "primary of shop/-80".
	Reservations []string
	// Claims say what it does to which data. Its steps can add more with Work.Claim.
	Claims   []*claim.Claim
	Facts    workflow.Facts
	Evidence *workflowv1.Evidence
	// Operation is FirstOperation if empty.
	Operation string
	Args      proto.Message
	// By identifies the requester.
	By string
	// Timeout is the time after which the operation rolls back. Zero selects the kind's default.
	Timeout time.Duration
	// CreateTimeout limits storing the admitted workflow, so that it does not start on stale
	// evidence. Zero leaves only the context's deadline. Precondition, if not nil, is called just
	// before storing, and an error rejects the request.
	CreateTimeout time.Duration
	Precondition  func() error
}

// plan builds the plan and the first operation for a request.
func (r *Runner) plan(req Request, now time.Time) (workflow.Plan, Operation, error) {
	if req.Operation == "" {
		req.Operation = FirstOperation
	}
	p := workflow.Plan{
		ID: req.ID, Kind: req.Kind, Title: req.Title, Reservations: req.Reservations, Claims: req.Claims,
		Facts: req.Facts, Evidence: req.Evidence,
	}
	args, err := pack(req.Args)
	if err != nil {
		return p, Operation{}, err
	}
	if p.Spec, err = pack(req.Spec); err != nil {
		return p, Operation{}, err
	}
	op, err := r.kinds.operation(&workflowv1.Workflow{Id: &req.ID, Kind: &req.Kind, Spec: p.Spec, Facts: req.Facts},
		req.Operation, args)
	if err != nil {
		return p, Operation{}, err
	}
	p.Operation = op.plan(req.Operation, args, req.By, req.Timeout, now)
	return p, op, nil
}

func pack(m proto.Message) (*anypb.Any, error) {
	if m == nil {
		return nil, nil
	}
	a, err := anypb.New(m)
	if err != nil {
		return nil, fmt.Errorf("encode %T: %w", m, err)
	}
	return a, nil
}

// Begin records a workflow and returns while it runs in the background. It fails with
// WorkflowConflict if another workflow holds a reservation or excludes a claim, and with
// RecordExists if an open workflow has the same ID.
func (r *Runner) Begin(ctx context.Context, req Request) (*workflowv1.Workflow, error) {
	now := time.Now()
	p, _, err := r.plan(req, now)
	if err != nil {
		return nil, err
	}
	w, err := workflow.New(p, now)
	if err != nil {
		return nil, err
	}
	if r.cfg.Admit != nil {
		if err := r.cfg.Admit(ctx, req); err != nil {
			return nil, fmt.Errorf("workflow %s was not started: %w", req.ID, err)
		}
	}
	// The precondition comes after Admit, whose hooks can take long enough for it to change.
	if req.Precondition != nil {
		if err := req.Precondition(); err != nil {
			return nil, fmt.Errorf("workflow %s was not started: %w", req.ID, err)
		}
	}
	if req.CreateTimeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = r.cfg.Topo.WithTimeout(ctx, req.CreateTimeout, 2)
		defer cancel()
	}
	recordCall(ctx, w)
	if err := patiently(ctx, func() error {
		_, err := r.journal.create(ctx, w)
		return err
	}); err != nil {
		// The conflict may be with an overlapping attempt of the same API call.
		if earlier, _ := r.journal.Requested(ctx, ""); earlier != nil {
			return earlier, nil
		}
		return nil, err
	}
	r.idleTimes.observeCreated(w, now)
	obs.Event(ctx, r.cfg.Log, eventStarted, slog.String("workflow", w.GetId()), slog.String("kind", w.GetKind()),
		slog.String("title", w.GetTitle()))
	r.spawn(w)
	return w, nil
}

// Operate starts the next operation of an idle workflow.
func (r *Runner) Operate(
	ctx context.Context, id, name string, args proto.Message, by string, limit time.Duration,
) (*workflowv1.Workflow, error) {
	packed, err := pack(args)
	if err != nil {
		return nil, err
	}
	return r.change(ctx, id, func(w *workflowv1.Workflow) (workflow.Event, error) {
		if w.GetState() != workflowv1.State_STATE_IDLE {
			return nil, errcode.New(errcode.WorkflowRefused, id, workflow.StateName(w.GetState()),
				fmt.Sprintf("cannot start %s until operation %s has finished", name, w.GetOperation().GetName()))
		}
		return r.start(w, name, packed, by, limit)
	})
}

func (r *Runner) start(
	w *workflowv1.Workflow, name string, args *anypb.Any, by string, limit time.Duration,
) (workflow.Event, error) {
	op, err := r.kinds.operation(w, name, args)
	if err != nil {
		return nil, err
	}
	return workflow.Start{Operation: op.plan(name, args, by, limit, time.Now())}, nil
}

// Pause prevents further steps from starting once no urgent step is in progress. A recovery cannot
// be paused, because a forgotten one would block every failover of its shard.
func (r *Runner) Pause(ctx context.Context, id string) (*workflowv1.Workflow, error) {
	return r.change(ctx, id, func(w *workflowv1.Workflow) (workflow.Event, error) {
		if isRecovery(w) {
			return nil, errcode.New(errcode.WorkflowRefused, id, workflow.StateName(w.GetState()),
				"a recovery cannot be paused because it blocks all other recoveries of the shard; let it finish "+
					"or cancel it")
		}
		return workflow.Pause{}, nil
	})
}

// Resume continues a workflow that is paused, waiting for an operator, or waiting to retry.
func (r *Runner) Resume(ctx context.Context, id string) (*workflowv1.Workflow, error) {
	return r.change(ctx, id, func(*workflowv1.Workflow) (workflow.Event, error) { return workflow.Resume{}, nil })
}

// Cancel requests a rollback of the whole workflow. It returns once the request is recorded,
// without waiting for the rollback. It is idempotent. After the point of no return it fails with
// WorkflowNoReturn.
func (r *Runner) Cancel(ctx context.Context, id string, args proto.Message, by string) (*workflowv1.Workflow, error) {
	packed, err := pack(args)
	if err != nil {
		return nil, err
	}
	w, err := r.change(ctx, id, func(w *workflowv1.Workflow) (workflow.Event, error) {
		return r.cancelEvent(w, packed, by)
	})
	// A workflow that has already been rolled back is what the caller wanted, which makes the call
	// idempotent.
	if s := w.GetState(); s == workflowv1.State_STATE_CANCELLED || s == workflowv1.State_STATE_FAILED {
		return w, nil
	}
	return w, err
}

// cancelEvent returns the event that cancels w.
func (r *Runner) cancelEvent(w *workflowv1.Workflow, packed *anypb.Any, by string) (workflow.Event, error) {
	if w.GetState() == workflowv1.State_STATE_IDLE && w.GetCancelling() == nil {
		return r.start(w, CancelOperation, packed, by, 0)
	}
	// A node that does not know the kind can still record the request for one that does.
	if r.kinds[w.GetKind()] == nil {
		return workflow.Cancel{By: by, Args: packed}, nil
	}
	if w.GetOperation().GetCancels() && packed != nil {
		if err := r.checkSameSteps(w, packed); err != nil {
			return nil, err
		}
	} else if w.GetStage() != "" && !w.GetOperation().GetCancels() {
		// Accept the request only if the cancel operation can run once the current operation
		// has rolled back.
		if _, err := r.kinds.operation(w, CancelOperation, packed); err != nil {
			return nil, err
		}
	}
	return workflow.Cancel{By: by, Args: packed}, nil
}

// checkSameSteps rejects arguments that would change the steps of the current operation.
func (r *Runner) checkSameSteps(w *workflowv1.Workflow, args *anypb.Any) error {
	name := w.GetOperation().GetName()
	op, err := r.kinds.operation(w, name, args)
	if err == nil && !workflow.SameSteps(w.GetOperation(), op.declared()) {
		err = errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"operation "+name+" is in progress, and these options would change its steps")
	}
	return err
}

// Amend replaces the arguments of the named operation, which must be in progress. Its steps must
// stay the same.
func (r *Runner) Amend(ctx context.Context, id, name string, args proto.Message) (*workflowv1.Workflow, error) {
	packed, err := pack(args)
	if err != nil {
		return nil, err
	}
	return r.change(ctx, id, func(w *workflowv1.Workflow) (workflow.Event, error) {
		if w.GetOperation().GetName() != name {
			return nil, errcode.New(errcode.WorkflowRefused, id, workflow.StateName(w.GetState()),
				"operation "+name+" is not in progress")
		}
		if err := r.checkSameSteps(w, packed); err != nil {
			return nil, err
		}
		return workflow.Amend{Operation: w.GetOperation().GetNumber(), Args: packed}, nil
	})
}

// change applies an operator's event and runs the workflow if it then has work to do.
func (r *Runner) change(
	ctx context.Context, id string, event func(*workflowv1.Workflow) (workflow.Event, error),
) (*workflowv1.Workflow, error) {
	var w *workflowv1.Workflow
	err := patiently(ctx, func() (err error) {
		w, err = r.journal.change(ctx, id, oncePerCall(ctx, event))
		return err
	})
	if recordsCall(ctx, w) {
		err = nil // an overlapping attempt of the same API call has applied the event
	}
	if err == nil && workflow.Next(w).Type != workflow.Nothing {
		r.spawn(w)
	}
	return w, err
}

// NewID generates a workflow ID from a keyspace, a label and the time, such as
// shop.dead-primary-20261121T150405-123456.
func NewID(keyspace, label string, now time.Time) string {
	now = now.UTC()
	return fmt.Sprintf("%s.%s-%s-%06d", keyspace, label, now.Format("20060102T150405"), now.Nanosecond()/1000)
}
