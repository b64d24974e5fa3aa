package cli

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const (
	// acceptPollInterval is the interval between polls of a newly submitted operation.
	acceptPollInterval = 50 * time.Millisecond
	// acceptGrace is how long a command without --wait watches a long step for an early failure.
	acceptGrace = 2 * time.Second
	// acceptStallLimit is how long an operation's record may stay unchanged during its checks. It
	// covers several attempts with the default --max-lag.
	acceptStallLimit = 10 * movement.DefaultLag
	// resumeWatch is how long `resume` watches streams that are still applying their backlog.
	resumeWatch = 10 * time.Second
)

// reportAccepted finishes a command without --wait. It watches the submitted operation until it
// ends or has passed its checks, and returns the error if it was refused. Otherwise it prints res
// or message.
func (a *app) reportAccepted(cmd *cobra.Command, res proto.Message, w *workflowv1.Workflow, message string) error {
	if err := a.awaitAccepted(cmd, w); err != nil {
		return err
	}
	return a.printOutcome(res, "%s", message)
}

// reportStarted is like reportAccepted for a new workflow with a generated name.
func (a *app) reportStarted(cmd *cobra.Command, res proto.Message, w *workflowv1.Workflow, what string) error {
	return a.reportAccepted(cmd, res, w,
		fmt.Sprintf("%s workflow %s started; follow it with `pelorus workflow show %[2]s --wait`", what, w.GetId()))
}

// awaitAccepted is like reportAccepted but prints no result.
func (a *app) awaitAccepted(cmd *cobra.Command, w *workflowv1.Workflow) error {
	ctx, cancel := a.waitContext(cmd)
	defer cancel()
	var advanced atomic.Bool
	ctx, stop := progress.WithStallLimit(ctx, acceptStallLimit,
		func(context.Context) bool { return advanced.Swap(false) })
	defer stop()
	line := workflowProgress{progressLine: a.startProgress()}
	defer line.end()
	defer func() { a.warn(workflow.Warnings(w)...) }()
	cancels := isCanceling(w)
	for checking := time.Now(); workflow.Next(w).Type != workflow.Nothing; {
		// The grace period starts when the checks end.
		if !pastChecks(w) {
			checking = time.Now()
		} else if time.Since(checking) >= acceptGrace {
			return nil
		}
		_ = retry.Sleep(ctx, acceptPollInterval) // the call checks ctx
		res, err := call(ctx, a, a.control().Workflows.GetWorkflow, &controlv1.GetWorkflowRequest{Id: w.Id})
		if err != nil {
			return fmt.Errorf(
				"the request was submitted, but its result is unknown; see `pelorus workflow show %s`: %w",
				w.GetId(), err)
		}
		if !proto.Equal(w.GetUpdatedAt(), res.GetWorkflow().GetUpdatedAt()) {
			advanced.Store(true)
		}
		w = res.GetWorkflow()
		line.show(ctx, w)
	}
	// The request was accepted, although outcomeError reports a pause as a refusal.
	if w.GetState() == workflowv1.State_STATE_PAUSED {
		return nil
	}
	return outcomeError(w, cancels)
}

// isCanceling reports whether the workflow is being canceled or has been.
func isCanceling(w *workflowv1.Workflow) bool {
	return w.GetCancelling() != nil || w.GetOperation().GetCancels() || w.GetState() == workflowv1.State_STATE_CANCELLED
}

// pastChecks reports whether an operation can no longer be refused, or has reached a step whose
// duration depends on the data or on clients. Step names are the same in all releases.
func pastChecks(w *workflowv1.Workflow) bool {
	if _, _, past := workflow.PastPointOfNoReturn(w); past || isCanceling(w) {
		return true
	}
	if w.GetState() != workflowv1.State_STATE_RUNNING {
		return false
	}
	switch step := workflow.CurrentStep(w); step.GetName() {
	case "verify", "compare", "wait", "fence", "fill", "clone", "copy", "restore", "cut over", "run batches",
		movement.MigrationsStep:
		return true
	case "create shadow tables":
		// A server can still reject the statement here. Only a step that is being retried may take
		// long.
		return step.GetFailures() > 0
	}
	return false
}

// outcomeError returns an error if the workflow's operation, or its cancellation if cancel is set,
// did not succeed.
func outcomeError(w *workflowv1.Workflow, cancel bool) error {
	op, state := w.GetOperation(), w.GetState()
	switch {
	case state == workflowv1.State_STATE_WAITING, state == workflowv1.State_STATE_PAUSED:
		return &codedError{
			Code: exitRefused,
			Err:  fmt.Errorf("workflow %s is %s: %s", w.GetId(), workflow.StateName(state), workflowReason(w)),
		}
	case cancel || !op.GetRollback() && state != workflowv1.State_STATE_FAILED:
		return nil
	case op.GetError() == "":
		return fmt.Errorf("workflow %s was canceled", w.GetId())
	}
	effect := "nothing was changed"
	if workflow.Changed(op) {
		effect = "the operation was rolled back"
	}
	return &codedError{
		Code: failureExitCode(w), Err: fmt.Errorf("workflow %s: %s (%s)", w.GetId(), op.GetError(), effect),
	}
}

// failureExitCode returns the exit code for an operation that was rolled back after an error.
func failureExitCode(w *workflowv1.Workflow) int {
	op, problem := w.GetOperation(), w.GetEvidence().GetProblem()
	if op.GetName() == movement.Verify &&
		(problem == movement.ProblemRowsDiffer || problem == movement.ProblemNotAllCompared) {
		return exitFailed // the comparison ran, and this is its result
	}
	if e, ok := errcode.Of(apierr.From(op)); ok {
		if e.Code() == errcode.NoPrimary {
			return exitRefused // its API code is "unavailable", but the cluster's state is the cause
		}
		return exitCode(connect.NewError(connect.Code(e.RPC()), nil))
	}
	steps := op.GetSteps()
	checkFailed := len(steps) > 0 && steps[0].GetFailed() && steps[0].GetReadOnly()
	if checkFailed && op.GetErrorClass() == workflowv1.ErrorClass_ERROR_CLASS_PERMANENT {
		return exitRefused // the initial check rejected the request
	}
	return exitFailed
}

// formatCondition returns the cause of a condition and the operator's choices.
func formatCondition(c *workflowv1.Condition) string { return c.GetCause() + "; " + c.GetHint() }

// conditionError returns the refusal for a workflow that has a condition.
func conditionError(w *workflowv1.Workflow) error {
	return &codedError{
		Code: exitRefused, Err: fmt.Errorf("workflow %s: %s", w.GetId(), formatCondition(w.GetCondition())),
	}
}

// awaitStreamsRunning finishes the `resume` of a movement. It succeeds only if the streams run
// again.
func (a *app) awaitStreamsRunning(cmd *cobra.Command, w *workflowv1.Workflow) error {
	if err := a.awaitAccepted(cmd, w); err != nil {
		return err
	}
	began := time.Now()
	err := a.watchStreams(cmd, w.GetId(), a.Verbose, func(now *controlv1.GetReshardResponse) (bool, error) {
		w = now.GetWorkflow()
		over := time.Since(began) >= resumeWatch
		if c := w.GetCondition(); c != nil {
			if over || c.GetCritical() {
				return true, conditionError(w)
			}
			return false, nil
		}
		return over || !slices.ContainsFunc(now.GetStreams(), func(s *controlv1.ShardStream) bool {
			return !s.GetStatus().GetEstablished()
		}), nil
	})
	if err != nil {
		return err
	}
	return a.printOutcome(&controlv1.ResumeReshardResponse{Workflow: w}, "the streams of workflow %s are running",
		w.GetId())
}

// printWorkflowConditions prints the section of `status` about workflows, if there is anything to
// report.
func (a *app) printWorkflowConditions(res *controlv1.GetStatusResponse) error {
	if res.GetWorkflowsUnknown() != "" {
		fmt.Fprintln(a.Out, "\nthe workflows could not be checked: "+res.GetWorkflowsUnknown())
	}
	var rows [][]string
	for _, w := range res.GetWorkflows() {
		rows = append(rows, []string{w.GetId(), w.GetKind(), workflowState(w), workflowReason(w)})
	}
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintln(a.Out)
	return a.printTable([]string{"WORKFLOW", "KIND", "STATE", "REASON"}, rows)
}
