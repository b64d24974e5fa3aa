package workflow

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// minRetryDelay is the delay after a step's first failure. It doubles up to maxRetryDelay, or
	// up to maxUrgentRetryDelay for an urgent step.
	minRetryDelay       = 250 * time.Millisecond
	maxRetryDelay       = 30 * time.Second
	maxUrgentRetryDelay = time.Second
)

// ClockSlack is the clock difference between two owners below which skew is treated as elapsed
// time.
const ClockSlack = 5 * time.Second

// immediately returns a timestamp that is in the past on every clock.
func immediately() *timestamppb.Timestamp { return &timestamppb.Timestamp{} }

// ActionType is the kind of action that a workflow's owner must take next.
type ActionType uint8

// Action types.
const (
	// Nothing means that the workflow is final or needs an operator's command.
	Nothing ActionType = iota
	// ToTakeOver means that the workflow needs an owner.
	ToTakeOver
	// ToBegin means applying Begin at Action.At.
	ToBegin
	// ToPerform means running the step that is recorded as begun and then applying its Outcome.
	ToPerform
	// ToCancel means applying Start with the kind's "cancel" operation.
	ToCancel
)

// Action is what a workflow's owner has to do next.
type Action struct {
	Type ActionType
	// Run identifies the attempt to perform.
	Run Run
	// At is when to begin; zero means immediately. MaxDelay caps the wait, in case the clock has
	// been set back since the record was written.
	At       time.Time
	MaxDelay time.Duration
}

// Changed reports whether any step with side effects was begun, even if it has since been rolled
// back.
func Changed(op *workflowv1.Operation) bool {
	return slices.ContainsFunc(op.GetSteps(), func(s *workflowv1.Step) bool {
		return !s.GetReadOnly() && s.BeganAt != nil
	})
}

// Next returns the owner's next action. It depends only on the record.
func Next(w *workflowv1.Workflow) Action {
	m := &machine{w: w, op: w.GetOperation()}
	switch w.GetState() {
	case workflowv1.State_STATE_PENDING:
		return Action{Type: ToTakeOver}
	case workflowv1.State_STATE_RUNNING, workflowv1.State_STATE_UNDOING:
	case workflowv1.State_STATE_IDLE:
		if w.GetCancelling() != nil {
			return Action{Type: ToCancel}
		}
		return Action{}
	default:
		return Action{}
	}
	i, ok := m.current()
	switch {
	case !ok:
		return Action{Type: ToBegin} // fully undone; the next write finishes the operation
	case m.op.Steps[i].RetryAt != nil:
		return Action{Type: ToBegin, At: m.op.Steps[i].GetRetryAt().AsTime(), MaxDelay: retryDelay(m.op.Steps[i])}
	case !m.begun(i):
		return Action{Type: ToBegin}
	}
	return Action{Type: ToPerform, Run: Run{
		Token: w.GetOwner().GetToken(), Operation: m.op.GetNumber(), Rollback: m.op.GetRollback(), Step: i,
		Attempt: m.op.Steps[i].GetAttempts(),
	}}
}

// machine holds a record while an event is applied to it.
type machine struct {
	w   *workflowv1.Workflow
	op  *workflowv1.Operation
	now time.Time
}

// current returns the index of the running or next step in the current direction. ok is false if no
// step is left.
func (m *machine) current() (i int, ok bool) {
	if m.op.GetRollback() {
		// A step that failed or was interrupted is undone too, because it may have taken effect in
		// part.
		for i := range slices.Backward(m.op.GetSteps()) {
			if m.op.Steps[i].GetState() != workflowv1.StepState_STEP_STATE_PENDING {
				return i, true
			}
		}
		return 0, false
	}
	for i, s := range m.op.GetSteps() {
		if s.GetState() != workflowv1.StepState_STEP_STATE_DONE {
			return i, true
		}
	}
	return 0, false
}

// begun reports whether step i is recorded as begun in the current direction.
func (m *machine) begun(i int) bool { return m.op.Steps[i].GetState() == m.activeStepState() }

func (m *machine) activeStepState() workflowv1.StepState {
	if m.op.GetRollback() {
		return workflowv1.StepState_STEP_STATE_UNDOING
	}
	return workflowv1.StepState_STEP_STATE_BEGUN
}

// active reports whether the workflow's state allows steps to begin.
func (m *machine) active() bool {
	return m.w.GetState() == workflowv1.State_STATE_RUNNING || m.w.GetState() == workflowv1.State_STATE_UNDOING
}

// stepOf returns the step of r, or ErrSuperseded if r is no longer the current attempt.
func (m *machine) stepOf(r Run) (*workflowv1.Step, error) {
	i, ok := m.current()
	// A pause does not interrupt a step, so its outcome is still recorded.
	acceptsOutcome := m.active() || m.w.GetState() == workflowv1.State_STATE_PAUSED
	running := ok && m.begun(i) && m.op.Steps[i].RetryAt == nil
	// The token changes with the owner, which rejects the late outcome of a former one.
	isCurrent := acceptsOutcome && running && r == Run{
		Token: m.w.GetOwner().GetToken(), Operation: m.op.GetNumber(), Rollback: m.op.GetRollback(), Step: i,
		Attempt: m.op.Steps[i].GetAttempts(),
	}
	if !isCurrent {
		return nil, fmt.Errorf("workflow %s: attempt %d of step %d is no longer current: %w",
			m.w.GetId(), r.Attempt, r.Step, ErrSuperseded)
	}
	return m.op.Steps[i], nil
}

// mergeFacts merges f into the record's facts.
func (m *machine) mergeFacts(f Facts) {
	if len(f) == 0 {
		return
	}
	if m.w.Facts == nil {
		m.w.Facts = Facts{}
	}
	merge(m.w.Facts, f)
}

// begin marks a step as begun before it runs. From then on it may have taken effect or, during a
// rollback, been undone.
func (m *machine) begin(i int) {
	s := m.op.Steps[i]
	// A retry keeps the time of the first attempt, from which a stall is measured.
	if !m.begun(i) || s.BeganAt == nil {
		s.BeganAt = timestamppb.New(m.now)
	}
	s.State = m.activeStepState().Enum()
	s.Attempts = new(s.GetAttempts() + 1)
	s.RetryAt = nil
}

// succeeded marks a step as done or, during a rollback, as undone.
func (m *machine) succeeded(s *workflowv1.Step) {
	s.State = workflowv1.StepState_STEP_STATE_DONE.Enum()
	if m.op.GetRollback() {
		s.State = workflowv1.StepState_STEP_STATE_PENDING.Enum()
	}
}

// failed handles a step failure by retrying, rolling back or waiting for an operator.
func (m *machine) failed(s *workflowv1.Step, e Outcome) {
	s.Failures, s.FailedAt = new(s.GetFailures()+1), timestamppb.New(m.now)
	s.LastError = new(clipError(e.Err, maxError))
	s.LastInterruption = nil
	s.ErrorDetail = e.Detail
	s.ErrorClass = e.Class.Enum()
	forward := !m.op.GetRollback()
	if forward && s.NoReturn != nil {
		// The error does not show whether an irreversible step took effect: its response may have
		// been lost. The step itself has checked.
		switch e.Happened {
		case fact.True:
			m.succeeded(s)
			return
		case fact.False:
			// A pending step does not count as a point of no return, so a rollback is possible
			// again.
			s.State = workflowv1.StepState_STEP_STATE_PENDING.Enum()
		}
	}
	// Retry an irreversible step with an unknown result even after a permanent error. Once the
	// result is known, no operator is needed.
	ambiguous := forward && s.NoReturn != nil && e.Happened == fact.Unknown
	permanent := e.Class == workflowv1.ErrorClass_ERROR_CLASS_PERMANENT && !ambiguous
	_, _, past := PastPointOfNoReturn(m.w)
	canRollBack := forward && !past
	// A rollback, or a step beyond the point of no return, has no alternative, so it is retried
	// without limit.
	exhausted := permanent || canRollBack && s.GetFailures() >= s.GetTries()
	switch {
	case !exhausted:
		m.retry(s)
	case canRollBack && !s.GetKeep():
		m.startRollback(fmt.Sprintf("step %q: %s", s.GetName(), s.GetLastError()), e.Detail, e.Class)
	default:
		m.waitForOperator(s)
	}
}

// retry schedules the step's next attempt with exponential backoff.
func (m *machine) retry(s *workflowv1.Step) { s.RetryAt = timestamppb.New(m.now.Add(retryDelay(s))) }

// retryDelay returns the delay after the step's latest failure.
func retryDelay(s *workflowv1.Step) time.Duration {
	delay, limit := minRetryDelay, maxRetryDelay
	if s.GetUrgent() {
		limit = maxUrgentRetryDelay
	}
	for range min(max(s.GetFailures(), 1)-1, 16) {
		delay = min(2*delay, limit)
	}
	return delay
}

// waitForOperator stops the workflow until an operator resumes or cancels it.
func (m *machine) waitForOperator(s *workflowv1.Step) {
	doing := "step"
	if m.op.GetRollback() {
		doing = "rollback of step"
	}
	text := fmt.Sprintf("%s %q failed: %s. Fix the cause, then resume",
		doing, s.GetName(), clipError(s.GetLastError(), maxText))
	if _, _, past := PastPointOfNoReturn(m.w); !past && !m.op.GetRollback() {
		text += ", or cancel"
	}
	m.w.State = workflowv1.State_STATE_WAITING.Enum()
	m.w.WaitingFor = &text
	m.w.Pausing = nil
}

// resume leaves the paused or waiting state. The owner retries any step that had begun.
func (m *machine) resume() {
	m.w.WaitingFor, m.w.Pausing = nil, nil
	switch {
	case m.op.GetRollback():
		m.w.State = workflowv1.State_STATE_UNDOING.Enum()
	// It was paused before any node took it over.
	case m.op.BeganAt == nil:
		m.w.State = workflowv1.State_STATE_PENDING.Enum()
		return
	default:
		m.w.State = workflowv1.State_STATE_RUNNING.Enum()
	}
	if i, ok := m.current(); ok && m.op.Steps[i].GetAttempts() > 0 {
		// The step gets all of its tries again.
		m.op.Steps[i].Failures, m.op.Steps[i].RetryAt = proto.Uint32(0), immediately()
	}
}

// startRollback reverses the operation. An empty reason means that an operator requested it.
func (m *machine) startRollback(reason string, detail *errorv1.Error, class workflowv1.ErrorClass) {
	if i, ok := m.current(); ok && reason != "" {
		m.op.Steps[i].Failed = new(true)
	}
	m.op.Rollback = new(true)
	if reason != "" {
		m.op.Error = new(clipError(reason, maxError))
		m.op.ErrorDetail = detail
		m.op.ErrorClass = class.Enum()
	}
	for _, s := range m.op.GetSteps() {
		// The rollback of a step counts its own attempts.
		s.ForwardAttempts = s.Attempts
		s.Attempts, s.Failures, s.RetryAt = nil, nil, nil
		s.Interruptions = nil
	}
	if m.w.GetState() != workflowv1.State_STATE_PAUSED {
		m.w.State = workflowv1.State_STATE_UNDOING.Enum()
	}
}

// advance applies the consequences of an owner's event in the same write. It starts a rollback if
// the deadline has passed, and then finishes the operation, pauses, or begins the next step.
func (m *machine) advance() {
	if !m.active() {
		return
	}
	_, _, past := PastPointOfNoReturn(m.w)
	canRollBack := !m.op.GetRollback() && !past
	overdue := m.op.GetGiveUpAt() != nil && !m.now.Before(m.op.GetGiveUpAt().AsTime())
	if canRollBack && overdue {
		// An operation whose steps are all done finishes, even after its deadline.
		if i, ok := m.current(); ok {
			text, detail := m.timeoutError(m.op.Steps[i])
			m.startRollback(text, detail, workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE)
		}
	}
	m.maybeFinish()
	if !m.active() || m.maybePause() {
		return
	}
	if i, ok := m.current(); ok && !m.begun(i) && m.op.Steps[i].RetryAt == nil {
		m.begin(i)
	}
}

// timeoutError describes an operation that has exceeded its deadline. If the step kept failing, its
// last error is the cause.
func (m *machine) timeoutError(s *workflowv1.Step) (string, *errorv1.Error) {
	text := fmt.Sprintf("timed out after %s in step %q",
		m.op.GetGiveUpAt().AsTime().Sub(m.op.GetBeganAt().AsTime()).Round(time.Millisecond), s.GetName())
	if s.LastError != nil && s.GetFailures() > 0 {
		return text + ": " + s.GetLastError(), s.GetErrorDetail()
	}
	if why := RetryReason(s); why != "" {
		return text + ": " + why, nil
	}
	return text, nil
}

// maybeFinish skips read-only steps during a rollback and finishes the operation if no step is
// left.
func (m *machine) maybeFinish() {
	for m.op.GetRollback() {
		i, ok := m.current()
		if !ok || !m.op.Steps[i].GetReadOnly() {
			break
		}
		m.op.Steps[i].State = workflowv1.StepState_STEP_STATE_PENDING.Enum()
	}
	if _, ok := m.current(); !ok {
		m.finish()
	}
}

// maybePause pauses if a pause was requested and no urgent step is in progress. It reports whether
// it paused.
func (m *machine) maybePause() bool {
	i, ok := m.current()
	// Urgent steps block writes, which a pause would leave blocked.
	if !ok || !m.w.GetPausing() || m.inUrgentSection(i) {
		return false
	}
	m.w.State, m.w.Pausing = workflowv1.State_STATE_PAUSED.Enum(), nil
	return true
}

// inUrgentSection reports whether step i is urgent and has either begun or follows another urgent
// step.
func (m *machine) inUrgentSection(i int) bool {
	s := m.op.Steps[i]
	if !s.GetUrgent() {
		return false
	}
	return s.GetState() != workflowv1.StepState_STEP_STATE_PENDING || i > 0 && m.op.Steps[i-1].GetUrgent()
}

// finish ends the operation. The workflow becomes idle if it has a stage, and final otherwise.
func (m *machine) finish() {
	m.op.EndedAt = timestamppb.New(m.now)
	ended := &workflowv1.Ended{
		Name: m.op.Name, BeganAt: m.op.BeganAt, EndedAt: m.op.EndedAt, By: m.op.By, Error: m.op.Error,
		ErrorDetail: m.op.ErrorDetail, End: workflowv1.End_END_DONE.Enum(),
	}
	state := workflowv1.State_STATE_DONE
	switch {
	// A rollback without an error was requested by an operator.
	case m.op.GetRollback() && (m.op.Error == nil || m.w.GetCancelling() != nil):
		ended.End, state = workflowv1.End_END_CANCELLED.Enum(), workflowv1.State_STATE_CANCELLED
	case m.op.GetRollback():
		ended.End, state = workflowv1.End_END_FAILED.Enum(), workflowv1.State_STATE_FAILED
	case m.op.GetCancels():
		state = workflowv1.State_STATE_CANCELLED
	}
	m.w.History = append(m.w.History, ended)
	if n := len(m.w.History); n > maxHistory {
		m.w.History = m.w.History[n-maxHistory:]
	}
	// An operation that was rolled back leaves the workflow in its earlier stage.
	if !m.op.GetRollback() {
		m.w.Stage = m.op.Then
	}
	m.w.Pausing = nil
	if m.w.GetStage() != "" {
		m.w.State = workflowv1.State_STATE_IDLE.Enum()
		return
	}
	m.w.State, m.w.Cancelling = state.Enum(), nil
	dropLongFacts(m.w)
}

// refuse returns the error for a request that the current state does not allow.
func (m *machine) refuse(why string) error {
	return errcode.New(errcode.WorkflowRefused, m.w.GetId(), StateName(m.w.GetState()), why)
}

// refuseIdle returns the error for a request to pause or resume an idle workflow.
func (m *machine) refuseIdle(verb string) error {
	return m.refuse(fmt.Sprintf("there is nothing to %s; for its streams, run `pelorus workflow %[1]s %[2]s`",
		verb, m.w.GetId()))
}

func addTook(s *workflowv1.Step, took time.Duration) {
	s.Took = durationpb.New(s.GetTook().AsDuration() + max(took, 0))
}

func sortedNames(f Facts) []string { return slices.Sorted(maps.Keys(f)) }

// StateName returns the display name of a state.
func StateName(s workflowv1.State) string {
	switch s {
	case workflowv1.State_STATE_PENDING:
		return "pending"
	case workflowv1.State_STATE_RUNNING:
		return "running"
	case workflowv1.State_STATE_UNDOING:
		return "undoing"
	case workflowv1.State_STATE_PAUSED:
		return "paused"
	case workflowv1.State_STATE_WAITING:
		return "waiting for an operator"
	case workflowv1.State_STATE_IDLE:
		return "idle"
	case workflowv1.State_STATE_DONE:
		return "done"
	case workflowv1.State_STATE_CANCELLED:
		return "cancelled"
	case workflowv1.State_STATE_FAILED:
		return "failed"
	case workflowv1.State_STATE_DECLINED:
		return "declined"
	}
	return "unknown"
}
