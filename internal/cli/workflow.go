package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/ops/batches"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// longPollTimeout is the longest wait of a call for a workflow to change. pollRetryDelay is the
// delay after a failed call.
const (
	longPollTimeout = 20 * time.Second
	pollRetryDelay  = time.Second
)

func (a *app) workflowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "workflow", Short: "Follow, switch, reverse, complete or cancel any long operation", RunE: helpOnly,
		Long: "Follow and control long operations, such as imports, reshards, online schema changes\n" +
			"(migrations), moves and backups. Each is a workflow, which survives the failure of any process.\n\n" +
			"A workflow that copies data has these steps:\n" +
			"  1. rehearse        Optionally compare the answers of both sides to real reads.\n" +
			"  2. switch-traffic  Verify the copy and serve it. The old side is kept up to date.\n" +
			"  3. complete        Make the switch permanent.\n\n" +
			"Before `complete`, `reverse-traffic` switches back. `cancel` removes the copy.\n\n" +
			"A workflow is identified as KEYSPACE.NAME, or as NAME if no other keyspace uses that name.",
	}
	cmd.AddCommand(a.workflowList(), a.workflowStreams(), a.workflowDoctor())
	cmd.AddCommand(a.workflowVerbs(cmd.Name(), "")...)
	return cmd
}

func (a *app) workflowList() *cobra.Command {
	var keyspace, kind string
	var all bool
	cmd := &cobra.Command{
		Use: "list", Short: "List workflows, newest first", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			req := &controlv1.ListWorkflowsRequest{
				Keyspace: flagIfSet(cmd, "keyspace", keyspace), Kind: flagIfSet(cmd, "kind", kind), Finished: &all,
			}
			res, err := call(cmd.Context(), a, a.control().Workflows.ListWorkflows, req)
			if err != nil {
				return err
			}
			switch {
			case kind == onlineddl.Kind:
				return a.printMigrations(cmd.Context(), keyspace, res)
			case kind == imports.Kind:
				return a.printImports(cmd.Context(), res)
			case a.JSON:
				return a.printProto(res)
			}
			var rows [][]string
			for _, w := range res.GetWorkflows() {
				rows = append(rows, []string{
					w.GetId(), w.GetKind(), workflowState(w), w.GetStage(), w.GetOperation().GetName(),
					formatTime(w.GetCreatedAt()), workflowReason(w),
				})
			}
			return a.printTable([]string{"WORKFLOW", "KIND", "STATE", "STAGE", "OPERATION", "CREATED", "REASON"}, rows)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&keyspace, "keyspace", "", "list only the workflows of this keyspace")
	cmd.Flags().StringVar(&kind, "kind", "",
		"list only workflows of this kind, such as reshard; migration and import have further columns")
	cmd.Flags().BoolVar(&all, "all", false, "include finished workflows")
	return cmd
}

// workflowState returns a workflow's condition or, if it has none, its lifecycle state.
func workflowState(w *workflowv1.Workflow) string {
	// A waiting workflow also has a condition, but its state says more: an operator must act.
	if c := w.GetCondition(); c != nil && w.GetState() != workflowv1.State_STATE_WAITING {
		return c.GetState()
	}
	return workflow.StateName(w.GetState())
}

// workflowReason returns the reason why a workflow is waiting, repeats a step, was declined or has
// failed.
func workflowReason(w *workflowv1.Workflow) string {
	switch {
	case w.GetCondition() != nil:
		return formatCondition(w.GetCondition())
	case w.GetWaitingFor() != "":
		return w.GetWaitingFor()
	case w.GetState() == workflowv1.State_STATE_DECLINED:
		return w.GetEvidence().GetDecision()
	}
	pause, isPaused := workflow.Facts(w.GetFacts()).Text(indexes.FactPause)
	if isPaused && w.GetKind() == indexes.Kind && w.GetState() == workflowv1.State_STATE_RUNNING {
		return pause
	}
	s := workflow.CurrentStep(w)
	if why := workflow.CurrentRetryReason(w, time.Now()); why != "" && w.GetState() == workflowv1.State_STATE_RUNNING {
		return fmt.Sprintf("step %q is being repeated (attempts: %d): %s", s.GetName(), s.GetAttempts(), why)
	}
	return w.GetOperation().GetError()
}

// waitAndPrint is like followAndPrint but returns an error if the requested operation did not
// succeed.
func (a *app) waitAndPrint(cmd *cobra.Command, w *workflowv1.Workflow, cancel bool) error {
	w, err := a.followAndPrint(cmd, w)
	if err != nil {
		return err
	}
	return outcomeError(w, cancel)
}

// followAndPrint waits until the workflow has no runnable step, then prints and returns it.
func (a *app) followAndPrint(cmd *cobra.Command, w *workflowv1.Workflow) (*workflowv1.Workflow, error) {
	w, err := a.follow(cmd, w)
	if err != nil {
		return nil, err
	}
	if a.JSON {
		return w, a.printProto(&controlv1.GetWorkflowResponse{Workflow: w})
	}
	return w, a.printEnding(w)
}

// waitContext returns the context for a wait, which only an explicit --timeout limits.
func (a *app) waitContext(cmd *cobra.Command) (context.Context, context.CancelFunc) {
	return progress.WithTimeout(cmd.Context(), a.Timeout)
}

// stoppedWaiting returns the error of a wait for a workflow that ctx has ended.
func stoppedWaiting(ctx context.Context, id string) error {
	return fmt.Errorf("stopped waiting for workflow %s, which continues in the background: %w; follow it with "+
		"`pelorus workflow show %[1]s --wait`", id, context.Cause(ctx))
}

// follow waits until the workflow has no runnable step and prints progress to stderr. It retries
// while the control node is unreachable. It returns early on an interrupt or after an explicit
// --timeout; the workflow continues in both cases.
func (a *app) follow(cmd *cobra.Command, w *workflowv1.Workflow) (*workflowv1.Workflow, error) {
	ctx, cancel := a.waitContext(cmd)
	defer cancel()
	line := workflowProgress{progressLine: a.startProgress()}
	defer line.end()
	wait := refreshInterval
	for {
		if workflow.Next(w).Type == workflow.Nothing {
			a.warn(workflow.Warnings(w)...)
			return w, nil
		}
		line.show(ctx, w)
		req := &controlv1.GetWorkflowRequest{Id: w.Id, ChangedSince: w.GetUpdatedAt(), Wait: durationpb.New(wait)}
		res, err := call(ctx, a, a.control().Workflows.GetWorkflow, req)
		switch {
		case ctx.Err() != nil:
			return w, stoppedWaiting(ctx, w.GetId())
		case err == nil:
			w = res.GetWorkflow()
			continue
		case exitCode(err) == exitRefused:
			return w, err
		}
		// The wait also limits the control node's first read, so it may be too short for a slow
		// etcd.
		wait = longPollTimeout
		line.update(w.GetId()+": unknown", formatError(err))
		_ = retry.Sleep(ctx, pollRetryDelay) // the loop checks ctx
	}
}

// printWorkflow prints a workflow in human-readable form.
func (a *app) printWorkflow(w *workflowv1.Workflow) error {
	op := w.GetOperation()
	a.printField("workflow", w.GetId())
	a.printField("kind", w.GetKind())
	a.printField("title", w.GetTitle())
	a.printField("state", workflowState(w))
	a.printField("stage", w.GetStage())
	a.printField("operation", op.GetName())
	a.printField("reason", workflowReason(w))
	if progress, ok := workflow.Facts(w.GetFacts()).Text(batches.FactProgress); ok && w.GetKind() == batches.Kind {
		a.printField("progress", progress)
	}
	var claims []string
	if !workflow.Final(w.GetState()) {
		for _, c := range topo.HeldClaims(w) {
			claims = append(claims, claim.Describe(c))
		}
	}
	a.printField("claims", strings.Join(claims, "; "))
	a.printField("reserves", strings.Join(w.GetReservations(), ", "))
	a.printField("owner", w.GetOwner().GetName())
	a.printField("created", timeAndActor(formatTime(w.GetCreatedAt()), w.GetCreatedBy()))
	a.printField("updated", formatTime(w.GetUpdatedAt()))
	if step, why, past := workflow.PastPointOfNoReturn(w); past && !workflow.Final(w.GetState()) {
		a.printField("rollback", fmt.Sprintf("impossible after step %q: %s", step, why))
	}
	a.warn(workflow.Warnings(w)...)
	return cmp.Or(a.printStepTable(op.GetSteps()), a.printEvidence(w.GetEvidence()))
}

// printEnding prints a workflow at the end of a wait. Without --verbose, it leaves out the steps
// that had no error.
func (a *app) printEnding(w *workflowv1.Workflow) error {
	if a.Verbose {
		return a.printWorkflow(w)
	}
	a.printField("workflow", w.GetId())
	a.printField("state", workflowState(w))
	a.printField("stage", w.GetStage())
	a.printField("reason", workflowReason(w))
	var failed []*workflowv1.Step
	for _, s := range w.GetOperation().GetSteps() {
		hasFailedPart := slices.ContainsFunc(s.GetParts(), func(p *workflowv1.Part) bool { return p.Error != nil })
		if s.GetFailed() || workflow.RetryReason(s) != "" || hasFailedPart {
			failed = append(failed, s)
		}
	}
	return cmp.Or(a.printStepTable(failed), a.printEvidence(w.GetEvidence()))
}

// printStepTable prints steps after an empty line, or nothing if there are none.
func (a *app) printStepTable(steps []*workflowv1.Step) error {
	if len(steps) == 0 {
		return nil
	}
	fmt.Fprintln(a.Out)
	return a.printTable([]string{"STEP", "STATE", "ATTEMPTS", "TOOK", "DESCRIPTION", "ERROR"}, stepRows(steps))
}

func timeAndActor(when, by string) string {
	if by == "" {
		return when
	}
	return when + " by " + by
}

// stepRows returns one table row per step, each followed by rows for its per-target results.
func stepRows(steps []*workflowv1.Step) [][]string {
	var rows [][]string
	for _, s := range steps {
		failure := workflow.RetryReason(s)
		// A rollback resets the failures, but the step that caused it keeps its error.
		if failure == "" && s.GetFailed() {
			failure = s.GetLastError()
		}
		rows = append(rows, []string{
			s.GetName(), stepState(s),
			strconv.FormatUint(uint64(max(s.GetAttempts(), s.GetForwardAttempts())), 10), formatDuration(s.GetTook()),
			s.GetChanges(), failure,
		})
		for _, p := range s.GetParts() {
			rows = append(rows, []string{
				"  " + p.GetTarget(), "", "", formatDuration(p.GetTook()), p.GetDetail(), p.GetError(),
			})
		}
	}
	return rows
}

// stepState describes a step. The journal resets a step to pending when it has been rolled back.
func stepState(s *workflowv1.Step) string {
	pending := s.GetState() == workflowv1.StepState_STEP_STATE_PENDING
	// A step stays begun between its attempts.
	begun := s.GetState() == workflowv1.StepState_STEP_STATE_BEGUN
	allAttemptsFailed := s.GetFailures() >= max(1, s.GetAttempts())
	switch {
	case pending && s.GetFailed(), begun && allAttemptsFailed:
		return "failed"
	case pending && s.GetForwardAttempts() > 0:
		return "undone"
	}
	return formatEnum(s.GetState().String(), "STEP_STATE_")
}

// printEvidence prints the evidence on which a recovery decision was based.
func (a *app) printEvidence(e *workflowv1.Evidence) error {
	if e == nil {
		return nil
	}
	fmt.Fprintf(a.Out, "\n%s: %s (%s)\n", e.GetScope(), e.GetDecision(), e.GetProblem())
	var rows [][]string
	for _, o := range e.GetObservations() {
		rows = append(rows, []string{o.GetFact(), o.GetSource(), formatTimeOfDay(o.GetAt()), o.GetValue()})
	}
	if len(rows) > 0 {
		if err := a.printTable([]string{"FACT", "SOURCE", "AT", "VALUE"}, rows); err != nil {
			return err
		}
	}
	for _, u := range e.GetUnknown() {
		fmt.Fprintf(a.Out, "unknown: %s\n", u)
	}
	for _, alt := range e.GetAlternatives() {
		fmt.Fprintf(a.Out, "rejected alternative: %s: %s\n", alt.GetWhat(), alt.GetWhyNot())
	}
	return nil
}

// isListed reports whether a list has the workflow with an ID.
func isListed(list *controlv1.ListWorkflowsResponse, id string) bool {
	return slices.ContainsFunc(list.GetWorkflows(), func(w *workflowv1.Workflow) bool { return w.GetId() == id })
}
