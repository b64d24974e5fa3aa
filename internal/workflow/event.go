package workflow

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// ErrSuperseded rejects a stale event from an owner: another node has taken over, or an operator
// has changed the workflow's course. The caller should read the record again.
var ErrSuperseded = errors.New("superseded")

// Event is an input to the state machine.
type Event interface {
	apply(m *machine) error
}

// Run identifies one attempt of one step.
type Run struct {
	// Token is the owner's fencing token.
	Token int64
	// Operation is the operation's number. Rollback is true if the step is being undone.
	Operation uint32
	Rollback  bool
	// Step is the zero-based index of the step. Attempt counts from 1 in each direction.
	Step    int
	Attempt uint32
}

// TakeOver makes a node the owner. Its lock token must be higher than that of every previous owner.
type TakeOver struct {
	Owner string
	Token int64
	// Idle is the record's age on the new owner's clock, or zero if that is unknown.
	Idle Idle
	// Interruption says why the previous owner's attempt ended, if the new owner knows.
	Interruption string
	// Delay postpones the operation's deadline, to make up for a slow topology.
	Delay time.Duration
}

// Idle states how long a record has been unchanged since the write with the timestamp Written. For
// is measured on a single clock, whereas the timestamps in a record come from the clocks of its
// writers.
type Idle struct {
	Written time.Time
	For     time.Duration
}

// Begin starts or retries the next step. The owner applies it when Next returns ToBegin.
type Begin struct{ Token int64 }

// Outcome is the result of one attempt of a step.
type Outcome struct {
	Run Run
	// Err is empty if the step was performed or, during a rollback, undone.
	Err string
	// Detail holds the codes of Err, if it has any.
	Detail *errorv1.Error
	Class  workflowv1.ErrorClass
	// Happened reports whether a failed irreversible step took effect anyway.
	Happened fact.Truth
	Took     time.Duration
	// Facts are merged into the record's facts. A nil value deletes a fact.
	Facts Facts
	Parts []*workflowv1.Part
	// Evidence, if not nil, replaces the record's evidence.
	Evidence *workflowv1.Evidence
	// Delay is like TakeOver.Delay. It applies only after a success, so that a step that keeps
	// failing still reaches the deadline.
	Delay time.Duration
}

// Checkpoint saves the facts of a running or interrupted step. Facts from the current owner and
// operation are always accepted, even if an operator has paused or canceled in the meantime.
type Checkpoint struct {
	Run   Run
	Facts Facts
}

// Pause is an operator's request to start no further steps. It is deferred while urgent steps are
// in progress.
type Pause struct{}

// Resume continues a paused or waiting workflow and removes the operation's deadline. A step that
// is waiting to retry does so immediately.
type Resume struct{}

// Cancel is an operator's request to roll back the current operation and then all earlier ones. To
// cancel an idle workflow, Start its kind's "cancel" operation instead.
type Cancel struct {
	By   string
	Args *anypb.Any
}

// AddClaims gives a workflow more claims.
type AddClaims struct{ Claims []*workflowv1.Claim }

func (e AddClaims) apply(m *machine) error {
	m.w.Claims = append(m.w.Claims, Missing(e.Claims, m.w.GetClaims())...)
	return nil
}

// Missing returns the wanted claims that are not among those that a workflow has.
func Missing(wanted, has []*workflowv1.Claim) []*workflowv1.Claim {
	return slices.DeleteFunc(slices.Clone(wanted), func(c *workflowv1.Claim) bool {
		return slices.ContainsFunc(has, func(old *workflowv1.Claim) bool {
			return old.GetDatabase() == c.GetDatabase() && proto.Equal(old, c)
		})
	})
}

// Start begins the next operation of an idle workflow.
type Start struct{ Operation Operation }

// Apply returns the record that results from an event, without modifying w. An error, either
// ErrSuperseded or a coded rejection, means that the event had no effect.
func Apply(w *workflowv1.Workflow, ev Event, now time.Time) (*workflowv1.Workflow, error) {
	m := &machine{w: proto.Clone(w).(*workflowv1.Workflow), now: now}
	m.op = m.w.GetOperation()
	if Final(m.w.GetState()) {
		return nil, fmt.Errorf("workflow %s is %s: %w", w.GetId(), StateName(w.GetState()), ErrSuperseded)
	}
	if m.op == nil {
		return nil, invalidf("workflow %s has no operation", w.GetId())
	}
	if err := ev.apply(m); err != nil {
		return nil, err
	}
	m.w.UpdatedAt = timestamppb.New(now)
	if err := checkRecord(m.w); err != nil {
		return nil, err
	}
	return m.w, nil
}

func (e TakeOver) apply(m *machine) error {
	// Tokens come from the locks and only grow, which fences a node that has lost its locks.
	if e.Token <= m.w.GetOwner().GetToken() {
		return fmt.Errorf("token %d of %s is not newer than %d of %s: %w", e.Token, e.Owner, m.w.GetOwner().GetToken(),
			m.w.GetOwner().GetName(), ErrSuperseded)
	}
	if Next(m.w).Type == Nothing {
		return fmt.Errorf("workflow %s is %s, there is nothing to take over: %w",
			m.w.GetId(), StateName(m.w.GetState()), ErrSuperseded)
	}
	m.rebaseDeadlines(e.Idle)
	m.postponeDeadline(e.Delay)
	previous := m.w.GetOwner().GetName()
	m.w.Owner = &workflowv1.Owner{
		Name: new(clip(e.Owner, maxText)), Token: &e.Token, Since: timestamppb.New(m.now),
		Takeovers: new(m.w.GetOwner().GetTakeovers() + 1),
	}
	if m.w.GetState() == workflowv1.State_STATE_PENDING {
		m.w.State = workflowv1.State_STATE_RUNNING.Enum()
		m.op.BeganAt = timestamppb.New(m.now)
	}
	if i, ok := m.current(); ok && m.begun(i) && m.op.Steps[i].RetryAt == nil {
		// The size limit of a record leaves room for one reason.
		for _, other := range m.op.GetSteps() {
			other.LastInterruption = nil
		}
		s := m.op.Steps[i]
		why := cmp.Or(e.Interruption, ownerName(previous)+" stopped, restarted or lost contact with etcd")
		s.Interruptions = new(s.GetInterruptions() + 1)
		s.LastInterruption = new(clipError(why, maxInterruption))
		m.begin(i) // the previous owner is gone and its progress is unknown
	}
	m.advance()
	return nil
}

// ownerName returns the name of an owner with its role. That of a gateway already starts with it.
func ownerName(name string) string {
	if strings.HasPrefix(name, "gateway ") {
		return name
	}
	return "control node " + name
}

// postponeDeadline moves the operation's deadline, if it has one.
func (m *machine) postponeDeadline(by time.Duration) {
	if m.op.GiveUpAt != nil {
		m.op.GiveUpAt = timestamppb.New(m.op.GetGiveUpAt().AsTime().Add(by))
	}
}

// rebaseDeadlines converts the operation's deadline and the retry time to the new owner's clock.
func (m *machine) rebaseDeadlines(idle Idle) {
	m.postponeDeadline(m.clockOffset(idle))
	if i, ok := m.current(); ok && m.op.Steps[i].RetryAt != nil {
		// The previous owner's clock may have been ahead, which must not lengthen the delay.
		if latest := m.now.Add(retryDelay(m.op.Steps[i])); m.op.Steps[i].GetRetryAt().AsTime().After(latest) {
			m.op.Steps[i].RetryAt = timestamppb.New(latest)
		}
	}
}

// clockOffset returns how far the local clock is ahead of the clock of the record's last writer. A
// difference below ClockSlack counts as elapsed time. So does any positive difference if the idle
// time is unknown. A write in the future can only be due to clock skew.
func (m *machine) clockOffset(idle Idle) time.Duration {
	written := m.w.GetUpdatedAt().AsTime()
	ahead := m.now.Sub(written)
	switch {
	case !idle.Written.IsZero() && idle.Written.Equal(written):
		ahead -= idle.For
	case ahead > 0:
		return 0
	}
	if ahead.Abs() < ClockSlack {
		return 0
	}
	return ahead
}

func (e Begin) apply(m *machine) error {
	next := Next(m.w)
	if next.Type != ToBegin || e.Token != m.w.GetOwner().GetToken() {
		return fmt.Errorf("there is nothing to begin: %w", ErrSuperseded)
	}
	// A retry time beyond MaxDelay means that the clock was set back, and is treated as due.
	if next.At.After(m.now) && !next.At.After(m.now.Add(next.MaxDelay)) {
		return fmt.Errorf("the next attempt is not due before %s: %w", next.At.Format(time.RFC3339Nano), ErrSuperseded)
	}
	m.advance()
	// advance may have ended or paused the operation, and does not begin a step that awaits a
	// retry.
	if m.active() {
		if i, ok := m.current(); ok && m.op.Steps[i].RetryAt != nil {
			m.begin(i)
		}
	}
	return nil
}

func (e Outcome) apply(m *machine) error {
	if e.Run.Rollback != m.op.GetRollback() {
		// An operator started a rollback in the meantime. Keep the facts, because the step's Undo
		// needs them.
		return Checkpoint{Run: e.Run, Facts: e.Facts}.apply(m)
	}
	s, err := m.stepOf(e.Run)
	if err != nil {
		return err
	}
	m.mergeFacts(e.Facts)
	addTook(s, e.Took)
	s.Parts = truncateParts(e.Parts)
	if e.Evidence != nil {
		m.w.Evidence = truncateEvidence(e.Evidence)
	}
	if e.Err == "" {
		m.succeeded(s)
		m.postponeDeadline(e.Delay)
	} else {
		m.failed(s, e)
	}
	m.advance()
	return nil
}

func (e Checkpoint) apply(m *machine) error {
	// The attempt need not be current. A step that was interrupted still reports what it has
	// changed.
	if e.Run.Token != m.w.GetOwner().GetToken() || e.Run.Operation != m.op.GetNumber() || m.op.EndedAt != nil {
		return fmt.Errorf("stale checkpoint for workflow %s: %w", m.w.GetId(), ErrSuperseded)
	}
	m.mergeFacts(e.Facts)
	return nil
}

func (e Pause) apply(m *machine) error {
	switch m.w.GetState() {
	case workflowv1.State_STATE_PENDING:
		m.w.State = workflowv1.State_STATE_PAUSED.Enum()
	case workflowv1.State_STATE_RUNNING, workflowv1.State_STATE_UNDOING:
		m.w.Pausing = new(true)
		m.maybePause()
	case workflowv1.State_STATE_PAUSED:
	case workflowv1.State_STATE_IDLE:
		return m.refuseIdle("pause")
	default:
		return m.refuse("there is nothing to pause")
	}
	return nil
}

func (e Resume) apply(m *machine) error {
	switch m.w.GetState() {
	case workflowv1.State_STATE_PENDING:
	case workflowv1.State_STATE_RUNNING, workflowv1.State_STATE_UNDOING:
		m.w.Pausing = nil
		if i, ok := m.current(); ok && m.op.Steps[i].RetryAt != nil {
			m.op.Steps[i].RetryAt = immediately()
		}
	case workflowv1.State_STATE_PAUSED, workflowv1.State_STATE_WAITING:
		m.op.GiveUpAt = nil // the operator now decides how long to wait
		m.resume()
	case workflowv1.State_STATE_IDLE:
		return m.refuseIdle("resume")
	default:
		return m.refuse("there is nothing to resume")
	}
	return nil
}

// Amend replaces the arguments of the current operation and resumes it immediately. Its steps must
// stay the same.
type Amend struct {
	// Operation is the number of the operation to amend.
	Operation uint32
	Args      *anypb.Any
}

func (e Amend) apply(m *machine) error {
	if m.op.GetNumber() != e.Operation || m.op.EndedAt != nil {
		return m.refuse("the operation has finished")
	}
	m.op.Args = e.Args
	return Resume{}.apply(m)
}

func (e Cancel) apply(m *machine) error {
	state := m.w.GetState()
	switch {
	case state == workflowv1.State_STATE_IDLE:
		if m.w.GetCancelling() != nil {
			return nil // a cancel is already pending
		}
		return m.refuse("an idle workflow is canceled by starting its cancel operation")
	// A cancel operation is not rolled back. Repeating the request only replaces its arguments.
	case m.op.GetCancels():
		if e.Args != nil {
			m.op.Args = e.Args
		}
	default:
		if step, why, past := PastPointOfNoReturn(m.w); past {
			return errcode.New(errcode.WorkflowNoReturn, m.w.GetId(), fmt.Sprintf("step %q cannot be rolled back: %s",
				step, why), cancelHint(m.op))
		}
		m.w.Cancelling = &workflowv1.Cancelling{
			By: new(clip(e.By, maxName)), At: timestamppb.New(m.now),
			// A request without arguments must not drop the data that an earlier one keeps.
			Args: cmp.Or(e.Args, m.w.GetCancelling().GetArgs()),
		}
	}
	if state == workflowv1.State_STATE_PAUSED || state == workflowv1.State_STATE_WAITING {
		m.resume()
	} else if i, ok := m.current(); ok && m.op.Steps[i].RetryAt != nil {
		m.op.Steps[i].RetryAt = immediately() // the new arguments may let it succeed
	}
	m.w.Pausing = nil
	// The owner sees the changed record, interrupts the running step and performs the rollback.
	if !m.op.GetCancels() && !m.op.GetRollback() {
		m.startRollback("", nil, workflowv1.ErrorClass_ERROR_CLASS_UNSPECIFIED)
		m.maybeFinish()
	}
	return nil
}

func cancelHint(op *workflowv1.Operation) string {
	if op.GetCancelHint() != "" {
		return op.GetCancelHint()
	}
	return "let the workflow finish"
}

func (e Start) apply(m *machine) error {
	if m.w.GetState() != workflowv1.State_STATE_IDLE {
		return m.refuse(fmt.Sprintf("operation %s has not finished", m.op.GetName()))
	}
	op, err := e.Operation.record(m.op.GetNumber() + 1)
	if err != nil {
		return err
	}
	m.w.Operation = op
	m.w.State = workflowv1.State_STATE_PENDING.Enum()
	m.w.Pausing = nil
	m.w.Evidence = nil // it describes an earlier operation
	if op.GetCancels() {
		m.w.Cancelling = nil
	} else if m.w.GetCancelling() != nil {
		return m.refuse("it is being canceled")
	}
	return nil
}
