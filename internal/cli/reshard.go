package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func (a *app) reshardCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "reshard", Short: "Split or merge shards online", GroupID: groupCluster, RunE: helpOnly,
		Long: "Split or merge shards while the application keeps running. The target shards must\ncover the same key " +
			"range as the source shards.\n\nA reshard has three steps:\n  1. create          Copy the rows to the " +
			"target shards and keep replicating changes.\n  2. switch-traffic  Verify the copy and route queries to " +
			"the target shards.\n  3. complete        Make the switch permanent and drop the source " +
			"tables.\n\nBefore `complete`, `reverse-traffic` switches back to the source shards. `cancel` rolls\nthe " +
			"workflow back, and is possible only while writes go to the source.\n\nA workflow is identified as " +
			"KEYSPACE.NAME, with a NAME of your choice.\nSee docs/guides/resharding.md for a walkthrough.",
	}
	cmd.AddCommand(a.reshardCreate(), a.rehearseWorkflow("the new shards", "pelorus reshard rehearse commerce.split"))
	cmd.AddCommand(a.movementCommands(reshardHelp)...)
	return cmd
}

func (a *app) moveTablesCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "movetables", Short: "Move tables to another database online", GroupID: groupCluster, RunE: helpOnly,
		Long: "Move tables to another database while the application keeps running. To shard a table\nwithin its " +
			"database, use ALTER TABLE ... SHARD BY instead.\n\nA move has three steps:\n" +
			"  1. create          Copy the tables to the target database and keep replicating changes.\n" +
			"  2. switch-traffic  Verify the copy and route queries to the target database,\n" +
			"                     whichever database the queries name.\n" +
			"  3. complete        Make the switch permanent and drop the source tables.\n\n" +
			"Before `complete`, `reverse-traffic` switches back to the source database. `cancel`\n" +
			"rolls the workflow back, and is possible only while writes go to the source.\n\n" +
			"Move tables together if queries join them: a join across shards copies rows between servers.\n\n" +
			"A workflow is identified as KEYSPACE.NAME: the target's keyspace and a name of your\n" +
			"choice. See docs/guides/resharding.md for a walkthrough.",
	}
	cmd.AddCommand(a.moveTablesCreate())
	cmd.AddCommand(a.movementCommands(moveTablesHelp)...)
	return cmd
}

func (a *app) materializeCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "materialize", Short: "Maintain a materialized view of a table in another database", GroupID: groupCluster,
		RunE: helpOnly,
		Long: "Keep a table continuously in sync with the result of a query on another database.\n\nThe query reads " +
			"one table. It can select columns and expressions, or compute COUNT\nand SUM with GROUP BY.\n\n`cancel` " +
			"stops the workflow and drops the table. With --keep-data, the table is kept\nbut no longer updated.",
	}
	h := materializeHelp
	cmd.AddCommand(a.materializeCreate(), a.movementShow(), a.movementPause(h), a.movementResume(h),
		a.movementVerify(h),
		a.movementCancel(h))
	return cmd
}

func (a *app) materializeCreate() *cobra.Command {
	var source, target, query, into string
	var copyOpts copyFlags
	var opts operationFlags
	cmd := &cobra.Command{
		Use:   "create KEYSPACE.NAME --source DATABASE [--target DATABASE] --query SELECT --into TABLE",
		Short: "Create a materialized table in a database of KEYSPACE and keep it in sync",
		Example: "  pelorus materialize create reports.totals --source commerce --into order_count \\\n" +
			"    --query 'SELECT customer_id, COUNT(*) AS n FROM orders GROUP BY customer_id'",
		Args: exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if source == "" || query == "" || into == "" {
				return usagef("--source, --query and --into are required")
			}
			req := &controlv1.CreateMaterializeRequest{
				Id: &args[0], Source: &source, Query: &query, Into: &into, DryRun: &opts.dryRun,
				By: proto.String(currentUser()), NoThrottle: &copyOpts.noThrottle, Priority: &copyOpts.priority,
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

// movementHelp adapts the help of the shared subcommands to reshard, movetables or materialize.
type movementHelp struct {
	command, exampleID string
	source, target     string
	cancel             string   // summary of the cancel command
	unusedFlags        []string // shared flags that do not apply to this kind of workflow
}

var (
	reshardHelp = movementHelp{
		command: "reshard", exampleID: "commerce.split", source: "source shards", target: "target shards",
		cancel:      "Roll back the workflow and remove the copied data from the target shards",
		unusedFlags: []string{"keep-routing-rules"},
	}
	moveTablesHelp = movementHelp{
		command: "movetables", exampleID: "sales.move", source: "source database", target: "target database",
		cancel:      "Roll back the workflow and remove the copied data from the target database",
		unusedFlags: []string{"remove-shards"},
	}
	materializeHelp = movementHelp{
		command: "materialize", exampleID: "reports.totals", source: "source table", target: "materialized table",
		cancel:      "Stop the workflow and drop the materialized table",
		unusedFlags: []string{"keep-routing-rules"},
	}
)

func (h movementHelp) example(subcommand string, flags ...string) string {
	return "  " + strings.Join(append([]string{"pelorus", h.command, subcommand, h.exampleID}, flags...), " ")
}

// hideFlags omits the unused flags from the help. The command still accepts them.
func (h movementHelp) hideFlags(cmd *cobra.Command) {
	for _, name := range h.unusedFlags {
		if f := cmd.Flags().Lookup(name); f != nil {
			f.Hidden = true
		}
	}
}

// movementCommands returns the subcommands shared by reshard and movetables.
func (a *app) movementCommands(h movementHelp) []*cobra.Command {
	return []*cobra.Command{
		a.movementShow(), a.movementPause(h), a.movementResume(h), a.movementVerify(h), a.movementSwitch(h),
		a.movementReverse(h),
		a.movementComplete(h), a.movementCancel(h),
	}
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
		}
		err := a.printTable([]string{"STEP", "TARGET", "DETAIL"}, rows)
		fmt.Fprintln(a.Out, "\nnothing was changed")
		return err
	case opts.wait:
		return a.waitAndPrint(cmd, w, isCanceling(w))
	}
	return a.reportAccepted(cmd, res, w, fmt.Sprintf("workflow %s %s; check progress with `pelorus %s show %[1]s`",
		w.GetId(), activity, w.GetKind()))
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
				By:           proto.String(currentUser()),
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
	if err := a.waitAndPrint(cmd, w, false); err != nil {
		return err
	}
	return a.awaitCopy(cmd, w.GetId())
}

func (a *app) moveTablesCreate() *cobra.Command {
	var source, target string
	var tables []string
	var all bool
	var copyOpts copyFlags
	var opts operationFlags
	cmd := &cobra.Command{
		Use:     "create KEYSPACE.NAME --source DATABASE [--target DATABASE] --tables A,B|--all-tables",
		Short:   "Start copying tables from the source into a database of KEYSPACE",
		Example: "  pelorus movetables create sales.move --source commerce --tables orders,order_item",
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case source == "":
				return usagef("--source is required")
			case (len(tables) > 0) == all:
				return usagef("exactly one of --tables and --all-tables is required")
			}
			req := &controlv1.CreateMoveTablesRequest{
				Id: &args[0], Source: &source, Tables: tables, DryRun: &opts.dryRun, By: proto.String(currentUser()),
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
			"naming it implies --early-indexes), stop the stream, or ignore the DDL")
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

// awaitCopy displays progress until the copy phase is complete.
func (a *app) awaitCopy(cmd *cobra.Command, id string) error {
	return a.watchStreams(cmd, id, func(res *controlv1.GetReshardResponse) (bool, error) {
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

// watchStreams displays a workflow's streams until isDone returns true or an error.
func (a *app) watchStreams(
	cmd *cobra.Command, id string, isDone func(*controlv1.GetReshardResponse) (bool, error),
) error {
	view := liveView{w: a.Err}
	var result error
	ctx, cancel := a.waitContext(cmd)
	defer cancel()
	ctxErr := retry.Poll(ctx, streamPollInterval, func() (bool, error) {
		res, err := call(ctx, a, a.control().Reshards.GetReshard,
			&controlv1.GetReshardRequest{Id: &id})
		switch {
		case err == nil:
			view.show(streamLines(res.GetMovement(), res.GetStreams()), streamProgressKey(res.GetStreams()))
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
			view.show([]string{formatError(err)}, err.Error())
		}
		return false, nil
	})
	if ctxErr != nil {
		return stoppedWaiting(ctx, id)
	}
	return result
}

func (a *app) movementShow() *cobra.Command {
	var watch bool
	cmd := &cobra.Command{
		Use: "show KEYSPACE.NAME", Short: "Show the progress of a workflow and its streams",
		Args: exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if watch {
				return a.watchStreams(cmd, args[0], func(res *controlv1.GetReshardResponse) (bool, error) {
					return workflow.Final(res.GetWorkflow().GetState()), nil
				})
			}
			res, err := call(cmd.Context(), a, a.control().Reshards.GetReshard,
				&controlv1.GetReshardRequest{Id: &args[0]})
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
				_, err = fmt.Fprintln(a.Out, "\nstreams by source shard\n  "+strings.Join(lines, "\n  "))
				return err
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
			return nil
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&watch, "watch", false, "refresh the stream progress until the workflow finishes")
	return cmd
}

func (a *app) movementPause(h movementHelp) *cobra.Command {
	var opts operationFlags
	cmd := &cobra.Command{
		Use: "pause KEYSPACE.NAME", Short: "Pause the streams, or the running operation at its next safe point",
		Example: h.example("pause"),
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Reshards.PauseReshard,
				&controlv1.PauseReshardRequest{Id: &args[0], DryRun: &opts.dryRun, By: proto.String(currentUser())})
			if err != nil {
				return err
			}
			if !opts.wait || opts.dryRun {
				return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is pausing")
			}
			w, err := a.followAndPrint(cmd, res.GetWorkflow())
			if err != nil || w.GetState() == workflowv1.State_STATE_PAUSED { // paused is the requested state
				return err
			}
			return outcomeError(w, false)
		},
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait until the workflow is paused")
	return cmd
}

func (a *app) movementResume(h movementHelp) *cobra.Command {
	var policy onDDL
	var opts operationFlags
	cmd := &cobra.Command{
		Use: "resume KEYSPACE.NAME", Short: "Resume a paused or waiting workflow, or retry its failed streams",
		Example: h.example("resume"),
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.ResumeReshardRequest{
				Id: &args[0], DryRun: &opts.dryRun, By: proto.String(currentUser()),
				Args: &reshardv1.ResumeArgs{OnDdl: policy.value},
			}
			res, err := call(cmd.Context(), a, a.control().Reshards.ResumeReshard, req)
			if err != nil {
				return err
			}
			return a.reportResume(cmd, opts, res)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().Var(&policy, "on-ddl",
		"change the action taken when a source table is altered; also applies to the DDL that stopped a stream")
	opts.register(cmd, "wait until the resumed operation has finished")
	return cmd
}

func (a *app) movementVerify(h movementHelp) *cobra.Command {
	var opts operationFlags
	var every time.Duration
	cmd := &cobra.Command{
		Use: "verify KEYSPACE.NAME", Short: "Compare all rows between source and target (like VDiff in Vitess)",
		Example: h.example("verify", "--wait"),
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE:    func(cmd *cobra.Command, args []string) error { return a.verifyMovement(cmd, args[0], opts, every) },
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait until the comparison has finished")
	cmd.Flags().DurationVar(&every, "every", 0,
		"repeat the comparison after this interval until rows differ or the workflow finishes (implies --wait)")
	return cmd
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
		&controlv1.VerifyReshardRequest{Id: &id, By: proto.String(currentUser())})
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
		&controlv1.VerifyReshardRequest{Id: &id, DryRun: &opts.dryRun, By: proto.String(currentUser())})
	if err != nil {
		return err
	}
	return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is comparing source and target")
}

// switchFlags adds the flags shared by switch-traffic and reverse-traffic.
func switchFlags(cmd *cobra.Command, opts *operationFlags) func() *reshardv1.SwitchArgs {
	var types []string
	var lag time.Duration
	var unverified, force, rehearsed bool
	cmd.Flags().StringSliceVar(&types, "tablet-types", nil,
		"comma-separated tablet types to switch: primary, replica, rdonly (default: all)")
	cmd.Flags().DurationVar(&lag, "max-lag", movement.DefaultLag,
		"do not start the cutover unless the streams catch up within this time")
	cmd.Flags().BoolVar(&unverified, "no-verify", false,
		"skip the row comparison before the switch (differences go undetected)")
	cmd.Flags().BoolVar(&force, "force-unreachable", false,
		"finish the switch even if reverse replication cannot start (traffic cannot be switched back afterward)")
	cmd.Flags().BoolVar(&rehearsed, "require-rehearsal", false,
		"refuse unless the last rehearsal of this switch is clean")
	opts.register(cmd, "wait until traffic has been switched")
	return func() *reshardv1.SwitchArgs {
		return &reshardv1.SwitchArgs{
			Types: types, MaxLag: durationpb.New(lag), Unverified: &unverified,
			RequireRehearsal: flagIfSet(cmd, "require-rehearsal", rehearsed),
			ForceUnreachable: flagIfSet(cmd, "force-unreachable", force),
		}
	}
}

func (a *app) movementSwitch(h movementHelp) *cobra.Command {
	var opts operationFlags
	cmd := &cobra.Command{
		Use:   "switch-traffic KEYSPACE.NAME",
		Short: "Switch reads and writes from the " + h.source + " to the " + h.target,
		Long: "Switch reads and writes from the " + h.source + " to the " + h.target + ".\n\n" +
			"During the cutover of writes, the source rejects writes and gateways buffer them until\n" +
			"the target has caught up. Reverse replication then keeps the source up to date, so that\n" +
			"`reverse-traffic` can switch back. To switch reads first, use --tablet-types.",
		Example: h.example("switch-traffic", "--tablet-types replica,rdonly --wait") + "\n" +
			h.example("switch-traffic", "--wait"),
		Args: exactArgs("KEYSPACE.NAME"),
	}
	args := switchFlags(cmd, &opts)
	var allowDirect bool
	if h.command == importHelp.command {
		cmd.Flags().BoolVar(&allowDirect, "allow-direct-writes", false,
			"switch although clients write to the source without a gateway; their writes then fail")
	}
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		req := &controlv1.SwitchTrafficRequest{
			Id: &names[0], Args: args(), DryRun: &opts.dryRun, By: proto.String(currentUser()),
		}
		req.Args.AllowDirectWrites = flagIfSet(cmd, "allow-direct-writes", allowDirect)
		res, err := call(cmd.Context(), a, a.control().Reshards.SwitchTraffic, req)
		if err != nil {
			return err
		}
		return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(),
			"is switching traffic to the "+h.target)
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) movementReverse(h movementHelp) *cobra.Command {
	var opts operationFlags
	cmd := &cobra.Command{
		Use: "reverse-traffic KEYSPACE.NAME", Short: "Switch reads and writes back to the " + h.source,
		Example: h.example("reverse-traffic", "--wait"),
		Args:    exactArgs("KEYSPACE.NAME"),
	}
	args := switchFlags(cmd, &opts)
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		req := &controlv1.ReverseTrafficRequest{
			Id: &names[0], Args: args(), DryRun: &opts.dryRun, By: proto.String(currentUser()),
		}
		res, err := call(cmd.Context(), a, a.control().Reshards.ReverseTraffic, req)
		if err != nil {
			return err
		}
		return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(),
			"is switching traffic back to the "+h.source)
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) movementComplete(h movementHelp) *cobra.Command {
	var opts operationFlags
	var keep, rename, remove, force, rules bool
	cmd := &cobra.Command{
		Use: "complete KEYSPACE.NAME", Short: "Make the switch permanent and drop the source tables (irreversible)",
		Example: h.example("complete", "--wait"),
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.CompleteReshardRequest{Id: &args[0], Args: &reshardv1.CompleteArgs{
				KeepData: flagIfSet(cmd, "keep-data", keep), RemoveShards: flagIfSet(cmd, "remove-shards", remove),
				ForceUnreachable: flagIfSet(cmd, "force-unreachable", force),
				KeepRoutingRules: flagIfSet(cmd, "keep-routing-rules", rules),
			}, DryRun: &opts.dryRun, By: proto.String(currentUser())}
			if rename {
				// Renamed tables keep their data.
				req.Args.KeepData, req.Args.RenameTables = &rename, &rename
			}
			a.warnAboutTrash(cmd.Context(), args[0])
			res, err := call(cmd.Context(), a, a.control().Reshards.CompleteReshard, req)
			if err != nil {
				return err
			}
			return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is completing")
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&keep, "keep-data", false, "keep the source tables instead of dropping them")
	cmd.Flags().BoolVar(&rename, "rename-tables", false,
		"rename the source tables to _NAME_old instead of dropping them")
	cmd.Flags().BoolVar(&remove, "remove-shards", false,
		"stop the source shards' servers and remove the shards from the topology")
	cmd.Flags().BoolVar(&force, "force-unreachable", false,
		"skip unreachable shards; their agents finish the cleanup when they return")
	cmd.Flags().BoolVar(&rules, "keep-routing-rules", false,
		"keep routing queries that name the source database to the target (default with --keep-data)")
	h.hideFlags(cmd)
	opts.register(cmd, "wait until the workflow is complete")
	return cmd
}

func (a *app) movementCancel(h movementHelp) *cobra.Command {
	var opts operationFlags
	var keep, force, rules bool
	cmd := &cobra.Command{
		Use: "cancel KEYSPACE.NAME", Short: h.cancel,
		Example: h.example("cancel", "--wait"),
		Args:    exactArgs("KEYSPACE.NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.CancelReshardRequest{Id: &args[0], Args: &reshardv1.CancelArgs{
				KeepData:         flagIfSet(cmd, "keep-data", keep),
				ForceUnreachable: flagIfSet(cmd, "force-unreachable", force),
				KeepRoutingRules: flagIfSet(cmd, "keep-routing-rules", rules),
			}, DryRun: &opts.dryRun, By: proto.String(currentUser())}
			res, err := call(cmd.Context(), a, a.control().Reshards.CancelReshard, req)
			if err != nil {
				return err
			}
			if opts.wait && !opts.dryRun {
				return a.waitAndPrint(cmd, res.GetWorkflow(), true)
			}
			if state := res.GetWorkflow().GetState(); workflow.Final(state) {
				return a.printOutcome(res, "workflow %s is %s", args[0], workflow.StateName(state))
			}
			return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is rolling back")
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&keep, "keep-data", false, "keep the copied data in the "+h.target)
	cmd.Flags().BoolVar(&force, "force-unreachable", false,
		"skip unreachable shards; their agents finish the cleanup when they return")
	cmd.Flags().BoolVar(&rules, "keep-routing-rules", false,
		"keep the rules that route the tables to the source database")
	h.hideFlags(cmd)
	opts.register(cmd, "wait until the rollback has finished")
	return cmd
}
