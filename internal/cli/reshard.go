package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func (a *app) reshardCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "reshard", Short: "Split or merge shards online", RunE: helpOnly,
		Long: "Split or merge shards while the application keeps running. The target shards must\ncover the same key " +
			"range as the source shards.\n\nA reshard has three steps:\n  1. create          Copy the rows to the " +
			"target shards and keep replicating changes.\n  2. switch-traffic  Verify the copy and route queries to " +
			"the target shards.\n  3. complete        Make the switch permanent and drop the source " +
			"tables.\n\nBefore `complete`, `reverse-traffic` switches back to the source shards. `cancel` rolls\nthe " +
			"workflow back, and is possible only while writes go to the source.\n\nA workflow is identified as " +
			"KEYSPACE.NAME, with a NAME of your choice.\nSee docs/guides/resharding.md for a walkthrough.",
	}
	cmd.AddCommand(a.reshardCreate())
	cmd.AddCommand(a.workflowVerbs(cmd.Name(), reshard.Kind)...)
	return cmd
}

func (a *app) materializeCreate() *cobra.Command {
	var source, target, query, into string
	var copyOpts copyFlags
	var opts operationFlags
	cmd := &cobra.Command{
		Use:   "materialize KEYSPACE.NAME --source DATABASE [--target DATABASE] --query SELECT --into TABLE",
		Short: "Maintain a materialized view of a table in a database of KEYSPACE",
		Long: "Keep a table continuously in sync with the result of a query on another database.\n\n" +
			"The query reads one table. It can select columns and expressions, or compute COUNT\n" +
			"and SUM with GROUP BY.\n\n`pelorus workflow cancel` stops the workflow and drops the table. With " +
			"--keep-data,\nthe table is kept but no longer updated.",
		Example: "  pelorus database materialize reports.totals --source commerce --into order_count \\\n" +
			"    --query 'SELECT customer_id, COUNT(*) AS n FROM orders GROUP BY customer_id'",
		Args: exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if source == "" || query == "" || into == "" {
				return usagef("--source, --query and --into are required")
			}
			req := &controlv1.CreateMaterializeRequest{
				Id: &args[0], Source: &source, Query: &query, Into: &into, DryRun: &opts.dryRun,
				By: new(currentUser()), NoThrottle: &copyOpts.noThrottle, Priority: &copyOpts.priority,
				CopyFrom: copyOpts.from, Target: &target,
			}
			res, err := call(cmd.Context(), a, a.control().Reshards.CreateMaterialize, req)
			if err != nil {
				return err
			}
			return a.reportCopy(cmd, opts, res, res.GetWorkflow(), res.GetSteps())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&source, "source", "", "database that the query reads from (required)")
	cmd.Flags().StringVar(&target, "target", "", "database of KEYSPACE that gets the result (default: its first)")
	cmd.Flags().StringVar(&query, "query", "",
		"SELECT statement on one source table, optionally with GROUP BY (required)")
	cmd.Flags().StringVar(&into, "into", "", "name of the table to create for the result (required)")
	copyOpts.registerCommon(cmd)
	opts.register(cmd, "wait until the initial copy is complete")
	return cmd
}

// operationFlags holds the flags common to all workflow operations.
type operationFlags struct{ dryRun, wait bool }

func (w *operationFlags) register(cmd *cobra.Command, waitHelp string) {
	cmd.Flags().BoolVar(&w.dryRun, "dry-run", false, "print the steps without making changes")
	cmd.Flags().BoolVar(&w.wait, "wait", false, waitHelp)
}

// reportOperation reports on a submitted operation. It prints the steps of a dry run, waits for the
// result with --wait, and otherwise confirms that the operation has started.
func (a *app) reportOperation(
	cmd *cobra.Command, opts operationFlags, res proto.Message, w *workflowv1.Workflow, steps []*controlv1.Step,
	activity string,
) error {
	switch {
	case opts.dryRun && a.JSON:
		return a.printProto(res)
	case opts.dryRun:
		var rows [][]string
		for _, s := range steps {
			rows = append(rows, []string{s.GetName(), s.GetTarget(), s.GetDetail()})
			if s.GetTarget() == workflow.WarningTarget {
				a.warn(s.GetDetail())
			}
		}
		err := a.printTable([]string{"STEP", "TARGET", "DETAIL"}, rows)
		fmt.Fprintln(a.Out, "\nnothing was changed")
		return err
	case opts.wait:
		return a.waitAndPrint(cmd, w, isCanceling(w))
	}
	return a.reportAccepted(cmd, res, w,
		fmt.Sprintf("workflow %s %s; check progress with `pelorus workflow show %[1]s`",
			w.GetId(), activity))
}

func (a *app) reshardCreate() *cobra.Command {
	var sources, targets []string
	var copyOpts copyFlags
	var opts operationFlags
	cmd := &cobra.Command{
		Use:     "create KEYSPACE.NAME --source-shards A,B --target-shards C,D",
		Short:   "Start copying rows from the source shards to the target shards",
		Example: "  pelorus reshard create commerce.split --source-shards=-80 --target-shards=-40,40-80",
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(sources) == 0 || len(targets) == 0 {
				return usagef("--source-shards and --target-shards are required")
			}
			req := &controlv1.CreateReshardRequest{
				Id: &args[0], SourceShards: sources, TargetShards: targets, DryRun: &opts.dryRun,
				By:           new(currentUser()),
				EarlyIndexes: &copyOpts.earlyIndexes, NoThrottle: &copyOpts.noThrottle, Priority: &copyOpts.priority,
				OnDdl: copyOpts.onDDL.value, CopyFrom: copyOpts.from,
			}
			res, err := call(cmd.Context(), a, a.control().Reshards.CreateReshard, req)
			if err != nil {
				return a.printObstacles(err)
			}
			return a.reportCopy(cmd, opts, res, res.GetWorkflow(), res.GetSteps())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringSliceVar(&sources, "source-shards", nil, "comma-separated serving shards to copy from (required)")
	cmd.Flags().StringSliceVar(&targets, "target-shards", nil,
		"comma-separated non-serving shards to copy to, covering the same key range (required)")
	copyOpts.register(cmd)
	opts.register(cmd, "wait until the initial copy is complete")
	return cmd
}

// reportCopy reports that a copy has started or, with --wait, waits until it is complete.
func (a *app) reportCopy(
	cmd *cobra.Command, opts operationFlags, res proto.Message, w *workflowv1.Workflow, steps []*controlv1.Step,
) error {
	if !opts.wait || opts.dryRun {
		return a.reportOperation(cmd, opts, res, w, steps, "is starting the copy")
	}
	return a.followCopy(cmd, w)
}

func (a *app) moveTablesCreate() *cobra.Command {
	var source, target string
	var tables []string
	var all bool
	var copyOpts copyFlags
	var opts operationFlags
	cmd := &cobra.Command{
		Use:   "move-tables KEYSPACE.NAME --source DATABASE [--target DATABASE] --tables A,B|--all-tables",
		Short: "Move tables to another database online",
		Long: "Move tables to a database of KEYSPACE while the application keeps running. To shard a\n" +
			"table within its database, use ALTER TABLE ... SHARD BY instead.\n\n" +
			"The command starts the copy, as a workflow with a NAME of your choice.\n" +
			"`pelorus workflow switch-traffic` then routes queries to the target database, whichever\n" +
			"database they name, and `pelorus workflow complete` drops the source tables.\n\n" +
			"Move tables together if queries join them: a join across shards copies rows between servers.",
		Example: "  pelorus database move-tables sales.move --source commerce --tables orders,order_item",
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case source == "":
				return usagef("--source is required")
			case (len(tables) > 0) == all:
				return usagef("exactly one of --tables and --all-tables is required")
			}
			req := &controlv1.CreateMoveTablesRequest{
				Id: &args[0], Source: &source, Tables: tables, DryRun: &opts.dryRun, By: new(currentUser()),
				EarlyIndexes: &copyOpts.earlyIndexes, NoThrottle: &copyOpts.noThrottle, Priority: &copyOpts.priority,
				OnDdl: copyOpts.onDDL.value, CopyFrom: copyOpts.from, Target: &target,
			}
			res, err := call(cmd.Context(), a, a.control().Reshards.CreateMoveTables, req)
			if err != nil {
				return a.printObstacles(err)
			}
			return a.reportCopy(cmd, opts, res, res.GetWorkflow(), res.GetSteps())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&source, "source", "", "database to move the tables from (required)")
	cmd.Flags().StringVar(&target, "target", "", "database of KEYSPACE to move the tables to (default: its first)")
	cmd.Flags().StringSliceVar(&tables, "tables", nil, "comma-separated tables to move")
	cmd.Flags().BoolVar(&all, "all-tables", false, "move all tables of the source except sequence tables")
	copyOpts.register(cmd)
	opts.register(cmd, "wait until the initial copy is complete")
	return cmd
}

// copyFlags holds the flags that control the copy phase.
type copyFlags struct {
	earlyIndexes, noThrottle bool
	priority                 int32
	onDDL                    onDDL
	from                     copyFrom
}

// registerCommon registers the flags that a materialization has too.
func (c *copyFlags) registerCommon(cmd *cobra.Command) {
	cmd.Flags().Var(&c.from, "copy-from",
		"comma-separated types of the source tablets to read rows from, best first, such as rdonly,replica; "+
			"the primary is the default, and is read while no other tablet is usable")
	cmd.Flags().BoolVar(&c.noThrottle, "no-throttle", false,
		"disable throttling (the copy may slow down application queries)")
	cmd.Flags().Int32Var(&c.priority, "priority", 0,
		"priority of the copy; lower-priority copies that use one of the same shards wait for it")
}

func (c *copyFlags) register(cmd *cobra.Command) {
	c.registerCommon(cmd)
	cmd.Flags().BoolVar(&c.earlyIndexes, "early-indexes", false,
		"maintain secondary indexes on the targets during the copy instead of building them afterward")
	cmd.Flags().Var(&c.onDDL, "on-ddl",
		"action when a source table is altered: apply the DDL to the targets or else copy the table again (default; "+
			"naming it implies --early-indexes), stop the stream, or ignore the DDL (also implies it)")
}

// copyFrom implements pflag.Value for --copy-from.
type copyFrom []string

func (*copyFrom) Type() string     { return "types" }
func (c *copyFrom) String() string { return strings.Join(*c, ",") }

func (c *copyFrom) Set(text string) error {
	*c = append(*c, strings.Split(text, ",")...)
	return move.CheckCopyFrom(*c)
}

// onDDL implements pflag.Value for --on-ddl.
type onDDL struct{ value *reshardv1.OnDdl }

func (*onDDL) Type() string { return "stop|apply|ignore" }

func (o *onDDL) String() string {
	if o.value == nil {
		return ""
	}
	return strings.ToLower(strings.TrimPrefix(o.value.String(), "ON_DDL_"))
}

func (o *onDDL) Set(word string) error {
	n := reshardv1.OnDdl_value["ON_DDL_"+strings.ToUpper(word)]
	if n == 0 {
		return errors.New("must be stop, apply or ignore")
	}
	o.value = reshardv1.OnDdl(n).Enum()
	return nil
}

// streamPollInterval is the interval between polls of a workflow's streams.
const streamPollInterval = 250 * time.Millisecond

// followCopy waits until a new movement has been set up and has copied all rows.
func (a *app) followCopy(cmd *cobra.Command, w *workflowv1.Workflow) error {
	w, err := a.follow(cmd, w)
	if err != nil {
		return err
	}
	if a.JSON || a.Verbose || outcomeError(w, false) != nil {
		if err := a.waitAndPrint(cmd, w, false); err != nil {
			return err
		}
	}
	if err := a.awaitCopy(cmd, w.GetId()); err != nil || a.JSON {
		return err
	}
	fmt.Fprintf(a.Out, "workflow %s has copied all rows, and keeps the copy up to date\n", w.GetId())
	if slices.Contains(cutoverKinds(), w.GetKind()) {
		fmt.Fprintf(a.Out, "to serve the copy, run `pelorus workflow switch-traffic %s --wait`\n", w.GetId())
	}
	return nil
}

// awaitCopy displays progress until the copy phase is complete.
func (a *app) awaitCopy(cmd *cobra.Command, id string) error {
	return a.watchStreams(cmd, id, a.Verbose, func(res *controlv1.GetReshardResponse) (bool, error) {
		if workflow.Final(res.GetWorkflow().GetState()) {
			return false, errors.New("the workflow is " + workflow.StateName(res.GetWorkflow().GetState()))
		}
		if res.GetWorkflow().GetCondition().GetCritical() {
			return false, conditionError(res.GetWorkflow())
		}
		for _, s := range res.GetStreams() {
			status := s.GetStatus()
			// A table with an obstacle waits for an operator, so its recopy would never end.
			recopying := slices.ContainsFunc(status.GetRecopies().GetList(), func(r *tabletv1.TableRecopy) bool {
				return res.GetMovement().GetObstacles()[r.GetTable()] == ""
			})
			if !status.GetCopied() || status.GetError() != "" || recopying {
				return false, nil
			}
		}
		return len(res.GetStreams()) > 0, nil
	})
}

// watchStreams displays a workflow's streams until isDone returns true or an error. It shows one
// line for all of them, unless perShard is set.
func (a *app) watchStreams(
	cmd *cobra.Command, id string, perShard bool, isDone func(*controlv1.GetReshardResponse) (bool, error),
) error {
	view := liveView{w: a.Err}
	line := workflowProgress{progressLine: a.startProgress()}
	defer line.end()
	var result error
	ctx, cancel := a.waitContext(cmd)
	defer cancel()
	ctxErr := retry.Poll(ctx, streamPollInterval, func() (bool, error) {
		res, err := call(ctx, a, a.control().Reshards.GetReshard,
			&controlv1.GetReshardRequest{Id: &id})
		switch {
		case err == nil:
			switch w := res.GetWorkflow(); {
			case perShard:
				view.show(streamLines(res.GetMovement(), res.GetStreams()), streamProgressKey(res.GetStreams()))
			case workflow.Next(w).Type != workflow.Nothing:
				line.show(ctx, w)
			default:
				text, problem := summarizeStreams(res.GetStreams())
				line.update(id+": "+text, problem)
			}
			a.warn(workflow.Warnings(res.GetWorkflow())...)
			if done, err := isDone(res); done || err != nil {
				result = err
				return true, nil
			}
		case exitCode(err) == exitRefused, exitCode(err) == exitUsage:
			result = err
			return true, nil
		case ctx.Err() == nil:
			// The control node may be restarting. The workflow does not depend on it, so keep
			// watching.
			view.drawn = 0 // the next lines follow the error
			line.update(id+": unknown", formatError(err))
		}
		return false, nil
	})
	if ctxErr != nil {
		return stoppedWaiting(ctx, id)
	}
	return result
}

// showMovement prints a workflow that moves rows, with its streams.
func (a *app) showMovement(ctx context.Context, id string) error {
	res, err := call(ctx, a, a.control().Reshards.GetReshard, &controlv1.GetReshardRequest{Id: &id})
	if err != nil {
		return err
	}
	if a.JSON {
		return a.printProto(res)
	}
	if err := a.printWorkflow(res.GetWorkflow()); err != nil {
		return err
	}
	if lines := adaptationLines(res.GetMovement()); len(lines) > 0 {
		fmt.Fprintln(a.Out, "\nchanges on the source\n  "+strings.Join(lines, "\n  "))
	}
	if len(res.GetStreams()) > 0 {
		lines := streamLines(res.GetMovement(), res.GetStreams())
		fmt.Fprintln(a.Out, "\nstreams by source shard\n  "+strings.Join(lines, "\n  "))
	}
	for _, d := range res.GetMovement().GetPendingCleanups() {
		if len(d.GetIndex()) > 0 {
			fmt.Fprintf(a.Out,
				"pending on %s/%s: its agent will build the missing indexes of the kept tables %v\n",
				d.GetKeyspace(), d.GetShard(), d.GetIndex())
			continue
		}
		fmt.Fprintf(a.Out, "pending cleanup on %s/%s: its agent will drop or empty the tables %v\n",
			d.GetKeyspace(), d.GetShard(), slices.Concat(d.GetDrop(), d.GetEmpty()))
	}
	if res.GetWorkflow().GetKind() == imports.Kind {
		return a.showImportSource(ctx, id)
	}
	return nil
}

// verifyMovement compares the source and target of a movement, repeatedly if every is positive.
// The workflow is idle between rounds, so traffic can still be switched.
func (a *app) verifyMovement(cmd *cobra.Command, id string, opts operationFlags, every time.Duration) error {
	if every <= 0 || opts.dryRun {
		return a.verifyOnce(cmd, id, opts)
	}
	for round := 0; ; round++ {
		res, err := call(cmd.Context(), a, a.control().Reshards.GetReshard,
			&controlv1.GetReshardRequest{Id: &id})
		if err != nil {
			return err
		}
		switch state := res.GetWorkflow().GetState(); {
		case round > 0 && workflow.Final(state):
			return nil
		case res.GetWorkflow().GetCondition().GetCritical():
			return conditionError(res.GetWorkflow())
		case round == 0 || state == workflowv1.State_STATE_IDLE:
			err := a.verifyRound(cmd, id)
			// Another operation, such as a switch, may have begun since the state was read. That
			// only skips a later round.
			skipped := round > 0 && connect.CodeOf(err) == connect.CodeFailedPrecondition
			if err != nil && !skipped {
				return err
			}
		}
		if err := retry.Sleep(cmd.Context(), every); err != nil {
			return err
		}
	}
}

// verifyRound runs one round of a repeated comparison. Rows that changed too fast to compare are
// not an error, because a later round may cover them.
func (a *app) verifyRound(cmd *cobra.Command, id string) error {
	res, err := call(cmd.Context(), a, a.control().Reshards.VerifyReshard,
		&controlv1.VerifyReshardRequest{Id: &id, By: new(currentUser())})
	if err != nil {
		return err
	}
	w, err := a.followAndPrint(cmd, res.GetWorkflow())
	if err != nil {
		return err
	}
	facts := workflow.Facts(w.GetFacts())
	mismatched, _ := facts.Number(movement.FactWrong)
	if unstable, _ := facts.Number(movement.FactUnverified); unstable > 0 && mismatched == 0 {
		return nil
	}
	return outcomeError(w, false)
}

func (a *app) verifyOnce(cmd *cobra.Command, id string, opts operationFlags) error {
	res, err := call(cmd.Context(), a, a.control().Reshards.VerifyReshard,
		&controlv1.VerifyReshardRequest{Id: &id, DryRun: &opts.dryRun, By: new(currentUser())})
	if err != nil {
		return err
	}
	return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is comparing source and target")
}
