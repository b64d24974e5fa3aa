// Package run executes workflows. Journal stores their records in the topology. Runner runs their
// steps, takes over workflows from crashed control nodes, and handles requests to pause, resume or
// cancel.
//
// Package workflow decides the state transitions, and each Kind implements its own steps. A step
// runs only after the holder of the operation's locks has recorded it as begun.
package run

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"

	"google.golang.org/protobuf/types/known/anypb"
)

const (
	// FirstOperation is the default initial operation of a workflow. CancelOperation undoes the
	// completed operations of a kind that has several.
	FirstOperation  = "run"
	CancelOperation = "cancel"
	// maxLocks limits Operation.Locks, each of which has its own lease. Step.Locks share one.
	maxLocks = 90
)

// WorkflowLock returns the name of the lock that a workflow's operations hold by default.
func WorkflowLock(id string) string { return "workflows/" + id }

// Kind defines the operations of one type of workflow.
type Kind interface {
	// Name is stored in records and must never change.
	Name() string
	// Operation builds the named operation, or returns an error for the requester. It is called
	// when the operation is requested and again by each node that takes over. It must therefore do
	// no I/O, and the step names may depend only on the spec, the arguments, the stage and the
	// facts of earlier operations.
	Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (Operation, error)
}

// Operation is an ordered list of steps that is completed or rolled back as a whole.
type Operation struct {
	Steps []Step
	// NextStage, Cancels and CancelHint are described in workflow.Operation.
	NextStage  string
	Cancels    bool
	CancelHint string
	// Locks are held while the operation runs, and all of the owner's journal writes are
	// conditional on them. The default is "workflows/ID". They are released when the operation
	// ends, pauses or waits for an operator.
	Locks []string
	// LockTTL is how long the locks outlive a crashed owner. Zero selects the runner's value.
	LockTTL time.Duration
	// Timeout is the time after which the operation rolls back, unless the request overrides it.
	// Zero means no timeout.
	Timeout time.Duration
	// Close, if set, releases what the steps keep for each other, such as connections. It is called
	// when this node stops running the operation, for whatever reason, while no step runs.
	Close func()
}

// Step is a step with its implementation. The context passed to its functions is canceled when the
// locks are lost, the step times out, or an operator pauses or cancels. They must then return
// promptly. They must also be idempotent, because any node may call them again after an
// interruption at any point.
type Step struct {
	workflow.Step
	// Timeout limits one attempt. Zero adds no limit. Both timeouts grow while etcd is slow.
	Timeout time.Duration
	// ProgressTimeout fails an attempt that does not call Work.Progress for this long. It doubles
	// after each failure, but only twice if the step is urgent. Zero adds no limit.
	ProgressTimeout time.Duration
	// OutlastsDeadline marks a step whose duration depends on the amount of data, and that fails by
	// itself when it stops making progress. The operation's deadline does not interrupt it, and
	// moves by the time of its successful attempt. The step must have a Timeout.
	OutlastsDeadline bool
	// Observes marks a step that changes nothing on any server, so that it may overlap the work of
	// another owner. It keeps running when the workflow's lock expires, unless the lock cannot be
	// reclaimed. ReadOnly promises less: only that there is nothing to undo.
	Observes bool
	// Locks are held in addition to the operation's locks, for resources that must be locked only
	// briefly. They are acquired together before the step runs in either direction, and kept while
	// the following steps have the same list, except between the attempts of a failing step.
	// Journal writes are not conditional on them, so the step must guard its own changes with
	// comparisons.
	Locks []string
	// Do performs the step. It checks its preconditions first and returns nil only after it has
	// verified the result.
	Do func(ctx context.Context, w *Work) error
	// Undo restores the state from before Do, even if Do ran only partly or not at all.
	Undo func(ctx context.Context, w *Work) error
	// Done checks the actual state and reports whether the step is complete, or Unknown. When it
	// returns True, it must have set the facts that Do would set. It is required for a point of no
	// return. If it is nil, Do is repeated after a takeover.
	Done func(ctx context.Context, w *Work) fact.Truth
	// Write is an optional fast path for a step that changes only the topology. It returns the
	// whole effect of Do as one change. If the step directly follows another, the change is
	// committed in the journal write that marks both as done, which saves a round trip. If that
	// fails for any reason, nothing has changed and Do is called as usual.
	Write func(ctx context.Context, w *Work) (topo.Change, error)
}

// Permanent marks err as an error that retrying cannot fix.
func Permanent(err error) error { return &permanentError{err} }

// Refused returns the permanent error of a step that the cluster's state does not allow.
func Refused(format string, args ...any) error {
	return Permanent(errcode.Refused(format, args...))
}

type permanentError struct{ error }

func (e *permanentError) Unwrap() error { return e.error }

// IsPermanent reports whether err was marked by Permanent.
func IsPermanent(err error) bool {
	var perm *permanentError
	return errors.As(err, &perm)
}

// classOf classifies an error. Unmarked errors are retryable.
func classOf(err error) workflowv1.ErrorClass {
	if IsPermanent(err) {
		return workflowv1.ErrorClass_ERROR_CLASS_PERMANENT
	}
	return workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE
}

// kinds maps names to the kinds registered with a runner.
type kinds map[string]Kind

// operation builds and validates an operation of a workflow.
func (k kinds) operation(w *workflowv1.Workflow, name string, args *anypb.Any) (Operation, error) {
	kind, ok := k[w.GetKind()]
	if !ok {
		return Operation{}, errcode.New(errcode.WorkflowUnknownSteps, w.GetId(), w.GetKind())
	}
	op, err := kind.Operation(w, name, args)
	if err != nil {
		return Operation{}, err
	}
	// All nodes acquire the locks in the same order, which prevents deadlocks.
	op.Locks = slices.Compact(slices.Sorted(slices.Values(op.Locks)))
	if len(op.Locks) == 0 {
		op.Locks = []string{WorkflowLock(w.GetId())}
	}
	if op.LockTTL != 0 && op.LockTTL < topo.MinLockTTL {
		return Operation{}, fmt.Errorf("operation %s of kind %s: lock TTL %s is below the minimum of %s",
			name, w.GetKind(), op.LockTTL, topo.MinLockTTL)
	}
	if len(op.Locks) > maxLocks {
		return Operation{}, fmt.Errorf("operation %s of kind %s needs %d locks, the limit is %d",
			name, w.GetKind(), len(op.Locks), maxLocks)
	}
	if err := op.validateFuncs(); err != nil {
		return Operation{}, fmt.Errorf("operation %s of kind %s: %w", name, w.GetKind(), err)
	}
	return op, nil
}

// currentOperation builds the record's current operation. It fails if the steps differ from the
// recorded ones.
func (k kinds) currentOperation(w *workflowv1.Workflow) (Operation, error) {
	op, err := k.operation(w, w.GetOperation().GetName(), w.GetOperation().GetArgs())
	if err != nil {
		return Operation{}, err
	}
	if !workflow.SameSteps(w.GetOperation(), op.declared()) {
		return Operation{}, errcode.New(errcode.WorkflowUnknownSteps, w.GetId(), w.GetKind())
	}
	return op, nil
}

// validateFuncs checks that every step has the functions it needs.
func (o Operation) validateFuncs() error {
	passed := false
	for _, s := range o.Steps {
		passed = passed || s.NoReturn != ""
		needsUndo := !s.ReadOnly && !passed && !o.Cancels
		switch {
		case s.Do == nil:
			return fmt.Errorf("step %q has no Do function", s.Name)
		case s.NoReturn != "" && s.Done == nil:
			return fmt.Errorf("step %q is a point of no return and needs a Done function", s.Name)
		case needsUndo && s.Undo == nil:
			return fmt.Errorf("step %q has no Undo function and is neither ReadOnly nor NoReturn", s.Name)
		}
	}
	return nil
}

// declared returns the step declarations to store in the record.
func (o Operation) declared() []workflow.Step {
	out := make([]workflow.Step, len(o.Steps))
	for i, s := range o.Steps {
		out[i] = s.Step
	}
	return out
}

// plan returns the operation declaration to store in the record. A zero limit selects o.Timeout.
func (o Operation) plan(
	name string, args *anypb.Any, by string, limit time.Duration, now time.Time,
) workflow.Operation {
	out := workflow.Operation{
		Name: name, Args: args, Steps: o.declared(), NextStage: o.NextStage, Cancels: o.Cancels,
		CancelHint: o.CancelHint, By: by,
	}
	if limit == 0 {
		limit = o.Timeout
	}
	// A deadline triggers a rollback, which a cancel operation does not have.
	if limit > 0 && !o.Cancels {
		out.Deadline = now.Add(limit)
	}
	return out
}
