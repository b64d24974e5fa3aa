package workflow

import (
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// Values of Condition.State.
const (
	// Failed means that there will be no progress until an operator acts.
	Failed = "failed"
	// Stalled means that there is no progress, but Pelorus keeps trying.
	Stalled = "stalled"
	// Paused means that an operator stopped the streams.
	Paused = "paused"
	// Unknown means that the progress cannot be determined.
	Unknown = "unknown"
)

const (
	// StalledAfter is how long work may fail or wait before it is reported. It exceeds the duration
	// of a failover. The report becomes critical after CriticalAfter.
	StalledAfter, CriticalAfter = 30 * time.Second, 5 * time.Minute
	// A step is also reported after stalledFailures failures, and is critical after
	// criticalFailures.
	stalledFailures, criticalFailures = 3, 10
	// stalledInterruptions is the number of interruptions after which a step is reported.
	stalledInterruptions = 2
	// recoveredAfter is how long a retry without checkpoints must run to count as successful.
	recoveredAfter = 10 * time.Minute
)

// NewCondition returns a condition. Only Failed is critical by default.
func NewCondition(state, cause, hint string) *workflowv1.Condition {
	return &workflowv1.Condition{State: &state, Cause: &cause, Hint: &hint, Critical: new(state == Failed)}
}

// Worse returns the more serious of two conditions, or a if they rank equally. Either may be nil.
func Worse(a, b *workflowv1.Condition) *workflowv1.Condition {
	rank := func(c *workflowv1.Condition) int {
		return slices.Index([]string{Paused, Unknown, Stalled, Failed}, c.GetState())
	}
	if rank(b) > rank(a) || b.GetCritical() && !a.GetCritical() {
		return b
	}
	return a
}

// CurrentStep returns the running or next step of the current operation, or nil if none is left.
func CurrentStep(w *workflowv1.Workflow) *workflowv1.Step {
	m := &machine{w: w, op: w.GetOperation()}
	if i, ok := m.current(); ok {
		return m.op.GetSteps()[i]
	}
	return nil
}

// RetryReason says why the last unsuccessful attempt of a step ended, or "" if there was none in
// the current direction. s may be nil.
func RetryReason(s *workflowv1.Step) string {
	switch {
	case wasInterrupted(s):
		return "interrupted: " + s.GetLastInterruption()
	// A resume or a rollback resets the failures and leaves the last error in the record.
	case s.GetFailures() > 0:
		return s.GetLastError()
	}
	return ""
}

// CurrentRetryReason is the RetryReason of the current step, for a status line. It omits an
// interruption once the new owner has run for StalledAfter, because the step may go on for hours.
// StepCondition reports one that keeps restarting.
func CurrentRetryReason(w *workflowv1.Workflow, now time.Time) string {
	s := CurrentStep(w)
	if wasInterrupted(s) && now.Sub(w.GetOwner().GetSince().AsTime()) >= StalledAfter {
		return ""
	}
	return RetryReason(s)
}

// wasInterrupted reports whether a takeover, and no failure since, has ended an attempt of a step.
func wasInterrupted(s *workflowv1.Step) bool {
	return s.GetInterruptions() > 0 && s.GetLastInterruption() != ""
}

// StepCondition explains why the current operation makes no progress. It returns nil if the
// operation is progressing, paused or over. attended reports whether a control node is running it.
func StepCondition(w *workflowv1.Workflow, attended bool, now time.Time) *workflowv1.Condition {
	stalled := func(critical bool, cause, hint string) *workflowv1.Condition {
		if _, _, past := PastPointOfNoReturn(w); !past && !w.GetOperation().GetRollback() {
			hint += ", or run `pelorus workflow cancel " + w.GetId() + "`"
		}
		c := NewCondition(Stalled, cause, hint)
		c.Critical = &critical
		return c
	}
	s := CurrentStep(w)
	step := fmt.Sprintf("step %q", s.GetName())
	if w.GetOperation().GetRollback() {
		step = "the rollback of " + step
	}
	unchanged, running := now.Sub(w.GetUpdatedAt().AsTime()), now.Sub(s.GetBeganAt().AsTime())
	overdue := s.GetBeganAt() != nil && running >= StalledAfter
	switch {
	case w.GetState() == workflowv1.State_STATE_WAITING:
		c := stalled(true, step+" failed: "+s.GetLastError(),
			"fix the cause and run `pelorus workflow resume "+w.GetId()+"`")
		c.State = new(Failed)
		return c
	case s == nil || Next(w).Type == Nothing:
		return nil
	case (!attended || Next(w).Type == ToTakeOver) && unchanged >= StalledAfter:
		return stalled(s.GetUrgent() || unchanged >= CriticalAfter,
			fmt.Sprintf("no control node has run %s for %s", step, unchanged.Round(time.Second)),
			"check whether another workflow holds its locks and whether a control node knows its steps")
	case keepsRestarting(w, s, now):
		return stalled(s.GetUrgent() || s.GetInterruptions() >= criticalFailures,
			fmt.Sprintf("%s keeps restarting (interruptions: %d): %s",
				step, s.GetInterruptions(), s.GetLastInterruption()),
			"check the load and the logs of etcd and the control nodes")
	case isFailing(w, s, now) && (overdue || s.GetFailures() >= stalledFailures):
		critical := s.GetFailures() >= criticalFailures
		if s.GetUrgent() {
			// It blocks writes and is retried every second, so time matters and not the count.
			critical = overdue
		}
		return stalled(critical,
			fmt.Sprintf("%s is being retried (failures: %d): %s", step, s.GetFailures(), s.GetLastError()),
			"fix the cause")
	case s.GetUrgent() && overdue:
		return stalled(true, fmt.Sprintf("%s blocks writes and has run for %s", step, running.Round(time.Second)),
			"check the servers with `pelorus status`")
	}
	return nil
}

// keepsRestarting reports whether a step was interrupted repeatedly, and last of all recently. A
// single interruption is the normal result of restarting a control node.
func keepsRestarting(w *workflowv1.Workflow, s *workflowv1.Step, now time.Time) bool {
	repeatedly := s.GetInterruptions() >= stalledInterruptions && s.GetLastInterruption() != ""
	// Each interruption is recorded by a takeover.
	return repeatedly && now.Sub(w.GetOwner().GetSince().AsTime()) < CriticalAfter
}

// isFailing reports whether a step has failed and shown no sign of recovery since.
func isFailing(w *workflowv1.Workflow, s *workflowv1.Step, now time.Time) bool {
	if s.GetFailures() == 0 || s.GetRetryAt() != nil {
		return s.GetFailures() > 0
	}
	// A write that is later than the start of the retry is a checkpoint.
	failedAt := s.GetFailedAt().AsTime()
	return s.GetFailedAt() != nil && now.Sub(failedAt) < recoveredAfter &&
		w.GetUpdatedAt().AsTime().Sub(failedAt) < retryDelay(s)+ClockSlack
}
