package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movedatabase"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func (a *app) databaseMove() *cobra.Command {
	req := new(controlv1.MoveDatabaseRequest)
	var copyOpts copyFlags
	var opts operationFlags
	cmd := &cobra.Command{
		Use:   "move DATABASE --to-shard SHARD|--beside OTHER",
		Short: "Move a database to another serving shard online",
		Long: "Move a database to another serving shard of its keyspace while it stays in use. Its\n" +
			"sharded tables stay where they are.\n\n" +
			"The workflow copies and verifies the rows, switches traffic, and removes the old copy.\n" +
			"Gateways buffer the database's writes during the switch. Repeat the command to follow a\n" +
			"move or to retry it. `pelorus workflow` has the commands for the single steps.",
		Example: "  pelorus database move tenant42 --to-shard 80- --wait\n" +
			"  pelorus database move reports --beside shop --dry-run",
		Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if (req.GetToShard() == "") == (req.GetBeside() == "") {
				return usagef("exactly one of --to-shard and --beside is required")
			}
			req.Name = &args[0]
			req.By = new(currentUser())
			req.CopyFrom = copyOpts.from
			res, err := call(cmd.Context(), a, a.control().Databases.MoveDatabase, req)
			if err != nil {
				return a.printObstacles(err)
			}
			switch w := res.GetWorkflow(); {
			case w == nil && len(res.GetSteps()) == 0:
				return a.printOutcome(res, "database %s is there already", args[0])
			case opts.wait && !opts.dryRun:
				return a.awaitMove(cmd, w)
			}
			return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is moving "+args[0])
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	req.ToShard = f.String("to-shard", "", "serving shard to move to")
	req.Beside = f.String("beside", "", "database whose home to share, so that both always stay on one shard")
	req.KeepOld = f.Bool("keep-old", false,
		"keep the old copy up to date after the switch, so that the move can be reversed")
	req.NoSwitch = f.Bool("no-switch", false, "only copy, and leave the switch and the rest to an operator")
	copyOpts.registerCommon(cmd)
	req.NoThrottle = &copyOpts.noThrottle
	req.Priority = &copyOpts.priority
	opts.register(cmd, "wait until the workflow has ended or needs an operator")
	req.DryRun = &opts.dryRun
	return cmd
}

// awaitMove displays the progress of a move until it no longer goes on by itself.
func (a *app) awaitMove(cmd *cobra.Command, w *workflowv1.Workflow) error {
	spec, err := movedatabase.SpecOf(w)
	if err != nil {
		return err
	}
	if spec.GetNoSwitch() && movedatabase.MovesRows(spec) {
		return a.followCopy(cmd, w)
	}
	err = a.watchStreams(cmd, w.GetId(), a.Verbose, func(res *controlv1.GetReshardResponse) (bool, error) {
		w = res.GetWorkflow()
		switch isIdle := w.GetState() == workflowv1.State_STATE_IDLE; {
		case !isIdle:
			return workflow.Next(w).Type == workflow.Nothing, nil
		case res.GetMovement() == nil: // it was read after the workflow, which has ended since
			return false, nil
		case w.GetCondition().GetCritical():
			return false, conditionError(w)
		}
		return movedatabase.Pending(w, spec, res.GetMovement()) == "", nil
	})
	if err != nil {
		return err
	}
	if err := outcomeError(w, false); err != nil {
		return err
	}
	res := &controlv1.GetWorkflowResponse{Workflow: w}
	moved := fmt.Sprintf("database %s has its home on %s/%s", spec.GetDatabase(), spec.GetKeyspace(),
		spec.GetTargetShard())
	switch {
	case w.GetState() == workflowv1.State_STATE_DONE:
		return a.printOutcome(res, "%s", moved)
	case w.GetState() == workflowv1.State_STATE_CANCELLED:
		return fmt.Errorf("workflow %s was canceled", w.GetId())
	case w.GetStage() == movement.Switched:
		return a.printOutcome(res, "%s; remove the old copy with `pelorus workflow complete %s`, or go back with "+
			"`pelorus workflow reverse-traffic %[2]s`", moved, w.GetId())
	}
	return &codedError{Code: exitRefused, Err: fmt.Errorf("workflow %s was paused or reversed; go on with "+
		"`pelorus workflow resume`, `switch-traffic` or `cancel`", w.GetId())}
}
