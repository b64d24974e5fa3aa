// Package workflow is the state machine for crash-safe multi-step operations. An operation is an
// ordered list of steps that is either completed or rolled back as a whole, even if nodes crash.
// Apply computes the next record from the current record and an event. Next returns the owner's
// next action. Each step is recorded as begun before it runs and as done afterward; the end of one
// step and the start of the next share one write.
//
// The package is pure. Package run stores the records, runs the steps and supplies the time. The
// machine does not interpret steps, so its decisions hold for every kind of workflow, including
// those of later releases.
package workflow

import (
	"fmt"
	"time"
	"unicode/utf8"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Step declares a step to the state machine. It is stored in the record so that nodes of all
// releases decide alike.
type Step struct {
	// Name is unique within the operation. It must not change between releases, because a node that
	// takes over matches steps by name.
	Name string
	// Changes describes the step's effect for operators.
	Changes string
	// NoReturn marks a point of no return. It explains why this step and all earlier ones cannot be
	// rolled back once it has taken effect. It is empty for a reversible step.
	NoReturn string
	// ReadOnly steps change nothing and need no rollback.
	ReadOnly bool
	// Urgent steps block something, such as application writes. A workflow never pauses between two
	// urgent steps.
	Urgent bool
	// Tries is the number of failures after which the operation rolls back, unless it has passed a
	// point of no return. Zero means 1. A permanent error rolls back immediately.
	Tries int
	// WaitOnFailure makes the workflow wait for an operator after Tries failures instead of rolling
	// back.
	WaitOnFailure bool
}

// Operation declares one operation of a workflow.
type Operation struct {
	Name  string
	Args  *anypb.Any
	Steps []Step
	// NextStage is the stage in which the workflow idles after this operation. If it is empty, the
	// workflow ends.
	NextStage string
	// Cancels marks an operation that ends the workflow as canceled. Such an operation is never
	// rolled back.
	Cancels bool
	// Deadline is when the operation rolls back unless it has passed a point of no return. Zero
	// means no deadline.
	Deadline time.Time
	// CancelHint tells the operator what to do instead of canceling after the point of no return.
	CancelHint string
	// By is the operator or component that requested the operation.
	By string
}

// Plan describes a workflow to create.
type Plan struct {
	// ID is KEYSPACE.NAME.
	ID, Kind, Title string
	Spec            *anypb.Any
	// Reservations name the resources that this workflow holds exclusively until it is final.
	Reservations []string
	// Claims say what it does to which data; see package claim.
	Claims []*workflowv1.Claim
	Facts  Facts
	// Evidence records why the workflow was started. It is truncated, with a note, if it is too
	// large.
	Evidence  *workflowv1.Evidence
	Operation Operation
}

// New creates the record of a pending workflow. The record takes ownership of the plan's messages.
func New(p Plan, now time.Time) (*workflowv1.Workflow, error) {
	w := p.record(now)
	w.State = workflowv1.State_STATE_PENDING.Enum()
	op, err := p.Operation.record(1)
	if err != nil {
		return nil, fmt.Errorf("workflow %s: %w", p.ID, err)
	}
	w.Operation = op
	return w, checkRecord(w)
}

// Declined creates a final record for a workflow that was considered the given number of times but
// not started. It omits the plan's operation.
func Declined(p Plan, times uint32, now time.Time) (*workflowv1.Workflow, error) {
	w := p.record(now)
	// A declined workflow never runs, so it must not block others.
	w.State, w.DeclineCount = workflowv1.State_STATE_DECLINED.Enum(), &times
	w.Reservations = nil
	w.Claims = nil
	return w, checkRecord(w)
}

// MergeDeclined merges two declined records of the same workflow without modifying them. The result
// has the content of later, the creation time of first and the sum of their counts. It returns
// false if first is not a matching declined record.
func MergeDeclined(first, later *workflowv1.Workflow) (*workflowv1.Workflow, bool) {
	if first.GetState() != workflowv1.State_STATE_DECLINED || first.GetId() != later.GetId() ||
		first.GetKind() != later.GetKind() {
		return nil, false
	}
	out := proto.CloneOf(later)
	out.CreatedAt, out.DeclineCount = first.CreatedAt, new(first.GetDeclineCount()+later.GetDeclineCount())
	if out.GetUpdatedAt().AsTime().Before(first.GetUpdatedAt().AsTime()) {
		out.UpdatedAt = first.UpdatedAt // the first writer's clock was ahead
	}
	return out, true
}

func (p Plan) record(now time.Time) *workflowv1.Workflow {
	at := timestamppb.New(now)
	w := &workflowv1.Workflow{
		Id: &p.ID, Kind: &p.Kind, Title: new(clip(p.Title, maxText)), Spec: p.Spec,
		Reservations: p.Reservations, Claims: p.Claims,
		CreatedAt: at, UpdatedAt: at, CreatedBy: new(clip(p.Operation.By, maxName)),
		Evidence: truncateEvidence(p.Evidence),
	}
	if len(p.Facts) > 0 {
		w.Facts = p.Facts
	}
	return w
}

// record creates the operation's record with the given number.
func (o Operation) record(number uint32) (*workflowv1.Operation, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	out := &workflowv1.Operation{
		Name: &o.Name, Args: o.Args, Number: &number, Then: &o.NextStage, Cancels: &o.Cancels,
		Rollback:   new(false),
		CancelHint: new(clip(o.CancelHint, maxText)), By: new(clip(o.By, maxName)),
	}
	if !o.Deadline.IsZero() {
		out.GiveUpAt = timestamppb.New(o.Deadline)
	}
	for _, s := range o.Steps {
		rec := &workflowv1.Step{
			Name: &s.Name, Changes: new(clip(s.Changes, maxText)), ReadOnly: &s.ReadOnly, Urgent: &s.Urgent,
			Keep:  &s.WaitOnFailure,
			Tries: new(uint32(max(s.Tries, 1))), State: workflowv1.StepState_STEP_STATE_PENDING.Enum(),
		}
		if s.NoReturn != "" {
			rec.NoReturn = new(clip(s.NoReturn, maxText))
		}
		out.Steps = append(out.Steps, rec)
	}
	return out, nil
}

func (o Operation) validate() error {
	if o.Name == "" || len(o.Name) > maxName {
		return invalidf("operation name %q must have 1 to %d bytes", o.Name, maxName)
	}
	if len(o.Steps) == 0 || len(o.Steps) > MaxSteps {
		return invalidf("operation %s has %d steps, must have 1 to %d", o.Name, len(o.Steps), MaxSteps)
	}
	if o.Cancels && o.NextStage != "" {
		return invalidf("operation %s cancels the workflow and cannot have the next stage %q", o.Name, o.NextStage)
	}
	if len(o.NextStage) > maxName {
		return invalidf("operation %s: stage %q is longer than %d bytes", o.Name, o.NextStage, maxName)
	}
	seen := map[string]bool{}
	for _, s := range o.Steps {
		switch {
		case s.Name == "" || len(s.Name) > maxName || !utf8.ValidString(s.Name):
			return invalidf("step name %q must have 1 to %d bytes", s.Name, maxName)
		case seen[s.Name]:
			return invalidf("two steps are named %q", s.Name)
		case s.Changes == "":
			return invalidf("step %q has no description of its changes", s.Name)
		case s.ReadOnly && s.NoReturn != "":
			return invalidf("step %q is read-only and cannot be a point of no return", s.Name)
		case s.Urgent && s.WaitOnFailure:
			return invalidf("step %q is urgent and must not wait for an operator", s.Name)
		case s.Tries < 0 || s.Tries > MaxTries:
			return invalidf("step %q has %d tries, must have 0 to %d", s.Name, s.Tries, MaxTries)
		}
		seen[s.Name] = true
	}
	return nil
}

// SameSteps reports whether a recorded operation has exactly these steps in this order. A node
// whose code has different steps must not continue the operation.
func SameSteps(op *workflowv1.Operation, steps []Step) bool {
	if len(op.GetSteps()) != len(steps) {
		return false
	}
	for i, s := range op.GetSteps() {
		if s.GetName() != steps[i].Name {
			return false
		}
	}
	return true
}

// Final reports whether s is a terminal state.
func Final(s workflowv1.State) bool {
	switch s {
	case workflowv1.State_STATE_DONE, workflowv1.State_STATE_CANCELLED, workflowv1.State_STATE_FAILED,
		workflowv1.State_STATE_DECLINED:
		return true
	}
	return false
}

// PastPointOfNoReturn returns the irreversible step that the current operation has or may have
// performed, and why it is irreversible. ok is false if the operation can still be rolled back.
func PastPointOfNoReturn(w *workflowv1.Workflow) (step, why string, ok bool) {
	op := w.GetOperation()
	if op.GetCancels() {
		return op.GetName(), "objects removed by a cancel cannot be restored", true
	}
	for _, s := range op.GetSteps() {
		// A step that has only begun counts, because it may have taken effect.
		if s.NoReturn != nil && s.GetState() != workflowv1.StepState_STEP_STATE_PENDING {
			return s.GetName(), s.GetNoReturn(), true
		}
	}
	return "", "", false
}

func invalidf(format string, args ...any) error {
	return errcode.New(errcode.WorkflowInvalid, fmt.Sprintf(format, args...))
}
