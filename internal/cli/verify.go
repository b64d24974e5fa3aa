package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/ops/verify"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func (a *app) verifyCommand() *cobra.Command {
	var tables []string
	var wait, repair bool
	var every time.Duration
	cmd := &cobra.Command{
		Use:     "verify KEYSPACE[/SHARD]|DATABASE|KEYSPACE.NAME",
		Short:   "Check that replicas match their primary and rows are on the correct shard",
		Example: "  pelorus verify commerce --wait",
		Args:    exactArgs("KEYSPACE[/SHARD]"),
		Long: "Check that replicas match their primary and that rows are on the correct shard.\n\nThe check runs " +
			"online and changes no data. The servers checksum each table in chunks,\nand rows are compared only " +
			"where the checksums differ. It also finds the rows that a global\nindex lacks, unique values that " +
			"two shards have, and rows that violate a foreign\nkey across shards." +
			"\n\nA keyspace stands for all its databases, or with --tables for its first." +
			"\n\nWithout --wait the command returns once the check has started. " +
			"It runs as a " +
			"background\nworkflow that survives the failure of a control node.\n\nGiven the KEYSPACE.NAME of a " +
			"workflow that moves rows, the command compares its\nsource and target, like `pelorus reshard verify`. " +
			"See docs/guides/verify.md for details.",
		RunE: func(cmd *cobra.Command, args []string) error {
			if strings.Contains(args[0], ".") {
				return a.verifyMovement(cmd, args[0], operationFlags{wait: wait}, every)
			}
			keyspace, shard, hasShard := strings.Cut(args[0], "/")
			req := &controlv1.VerifyRequest{Keyspace: &keyspace, Tables: tables, By: new(currentUser())}
			req.Repair = flagIfSet(cmd, "repair", repair)
			if hasShard {
				req.Shard = &shard
			}
			if every > 0 {
				req.Every = durationpb.New(every)
			}
			res, err := call(cmd.Context(), a, a.control().Keyspaces.Verify, req)
			if err != nil {
				return err
			}
			if !wait {
				return a.reportStarted(cmd, res, res.GetWorkflow(), "verification")
			}
			w, err := a.follow(cmd, res.GetWorkflow())
			if err != nil {
				return err
			}
			return a.printVerified(w)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringSliceVar(&tables, "tables", nil, "comma-separated tables to check (default: all)")
	cmd.Flags().BoolVar(&wait, "wait", false,
		"wait until the check has finished, and exit with a nonzero code if rows differ")
	cmd.Flags().BoolVar(&repair, "repair", false, "add the entries that global indexes lack")
	cmd.Flags().DurationVar(&every, "every", 0,
		"repeat the check after this interval until it finds a problem or the workflow is canceled")
	return cmd
}

// printVerified prints the result of a verification. It returns an error if rows differ or the
// verification is incomplete.
func (a *app) printVerified(w *workflowv1.Workflow) error {
	var err error
	if a.JSON {
		err = a.printProto(&controlv1.GetWorkflowResponse{Workflow: w})
	} else {
		err = a.printEvidence(w.GetEvidence())
	}
	if w.GetState() != workflowv1.State_STATE_DONE {
		return errors.Join(err, outcomeError(w, false))
	}
	facts := workflow.Facts(w.GetFacts())
	if n, _ := facts.Number(verify.FactRepaired); n > 0 && !a.JSON {
		fmt.Fprintf(a.Out, "added %d missing %s to global indexes\n", n, prose.Pick(n, "entry", "entries"))
	}
	if n, _ := facts.Number(verify.FactOrphans); n > 0 && !a.JSON {
		fmt.Fprintf(a.Out, "global indexes have about %d orphaned %s, which only take space\n", n,
			prose.Pick(n, "entry", "entries"))
	}
	if n, _ := facts.Number(verify.FactWrong); n > 0 {
		err = errors.Join(err, fmt.Errorf("%s %s", prose.Count(n, "row"),
			prose.Pick(n, "differs or is misplaced", "differ or are misplaced")))
	}
	if n, _ := facts.Number(verify.FactSkipped); n > 0 {
		err = errors.Join(err, fmt.Errorf("%d %s could not be compared", n,
			prose.Pick(n, "tablet or table", "tablets or tables")))
	}
	if n, _ := facts.Number(verify.FactUnverified); n > 0 {
		err = errors.Join(err,
			fmt.Errorf("%s changed too fast to be compared; verify again, if necessary under a lower write load",
				prose.Count(n, "row")))
	}
	return err
}
