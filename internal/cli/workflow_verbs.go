package cli

import (
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movedatabase"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movetables"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// The control API has one service for movements, one for migrations and one for all other
// workflows. Each verb in this file calls the service of its workflow's kind. A verb's Long help
// continues its Short one.

// verbResponse is the response to any request that changes a workflow.
type verbResponse interface {
	proto.Message
	GetWorkflow() *workflowv1.Workflow
}

// plannedSteps returns the steps of a dry run, or nil for a response of a kind that has none.
func plannedSteps(res verbResponse) []*controlv1.Step {
	if plan, ok := res.(interface{ GetSteps() []*controlv1.Step }); ok {
		return plan.GetSteps()
	}
	return nil
}

// reportVerb reports on a submitted operation. activity completes the sentence "workflow ID ...".
func (a *app) reportVerb(
	cmd *cobra.Command, w workflowRef, opts operationFlags, res verbResponse, activity string,
) error {
	if w.isMigration() {
		return a.reportMigration(cmd, res, opts.dryRun, opts.wait)
	}
	return a.reportOperation(cmd, opts, res, res.GetWorkflow(), plannedSteps(res), activity)
}

func (a *app) showVerb() verb {
	cmd := &cobra.Command{
		Use: "show", Short: "Show a workflow's state and progress",
		Long: "\n\nThe steps of a migration are listed only with --verbose.",
	}
	wait := cmd.Flags().Bool("wait", false, "wait until the workflow finishes, becomes idle or needs an operator")
	watch := cmd.Flags().Bool("watch", false, "refresh the progress of the streams until the workflow finishes")
	limitFlags(cmd, movementKinds(), "watch")
	return verb{cmd: cmd, examples: []string{"", "--wait"}, run: func(w workflowRef) (err error) {
		if *watch {
			return a.watchStreams(cmd, w.id, true, func(res *controlv1.GetReshardResponse) (bool, error) {
				return workflow.Final(res.GetWorkflow().GetState()), nil
			})
		}
		ctx := cmd.Context()
		var res *controlv1.GetWorkflowResponse
		if hasOwnView := w.isMovement() || w.isMigration(); *wait || !hasOwnView {
			res, err = call(ctx, a, a.control().Workflows.GetWorkflow, &controlv1.GetWorkflowRequest{Id: &w.id})
		}
		if err == nil && *wait {
			res.Workflow, err = a.follow(cmd, res.GetWorkflow())
		}
		switch {
		case err != nil:
			return err
		case w.isMovement():
			return a.showMovement(ctx, w.id)
		case w.isMigration():
			return a.showMigration(ctx, w.id)
		case a.JSON:
			return a.printProto(res)
		}
		return a.printWorkflow(res.GetWorkflow())
	}}
}

func (a *app) pauseVerb() verb {
	cmd := &cobra.Command{Use: "pause", Short: "Pause a copy, or the running operation at its next safe point"}
	var opts operationFlags
	opts.register(cmd, "wait until the workflow is paused")
	limitFlags(cmd, copyingKinds(), "dry-run")
	return verb{cmd: cmd, examples: []string{""}, run: func(w workflowRef) (err error) {
		var res verbResponse
		switch ctx := cmd.Context(); {
		case w.isMovement():
			res, err = call(ctx, a, a.control().Reshards.PauseReshard,
				&controlv1.PauseReshardRequest{Id: &w.id, DryRun: &opts.dryRun, By: new(currentUser())})
		case w.isMigration():
			res, err = call(ctx, a, a.control().Migrations.PauseMigration,
				&controlv1.PauseMigrationRequest{Id: &w.id, DryRun: &opts.dryRun, By: new(currentUser())})
		default:
			res, err = call(ctx, a, a.control().Workflows.PauseWorkflow, &controlv1.PauseWorkflowRequest{Id: &w.id})
		}
		switch {
		case err != nil:
			return err
		case opts.dryRun, w.isMovement() && !opts.wait:
			return a.reportVerb(cmd, w, opts, res, "is pausing")
		case w.isMigration(): // its workflow's record does not show a pause, so there is nothing to follow
			return a.showMigration(cmd.Context(), w.id)
		case !opts.wait:
			return a.printOutcome(res,
				"workflow %s pauses at its next safe point; resume it with `pelorus workflow resume %[1]s`", w.id)
		}
		now, err := a.followAndPrint(cmd, res.GetWorkflow())
		if err != nil || now.GetState() == workflowv1.State_STATE_PAUSED { // paused is the requested state
			return err
		}
		return outcomeError(now, false)
	}}
}

func (a *app) resumeVerb() verb {
	cmd := &cobra.Command{Use: "resume", Short: "Resume a paused or waiting workflow, or retry what has failed"}
	var policy onDDL
	var opts operationFlags
	cmd.Flags().Var(&policy, "on-ddl",
		"change the action taken when a source table is altered; also applies to the DDL that stopped a stream")
	opts.register(cmd, "wait until the resumed operation has finished")
	limitFlags(cmd, movementKinds(), "on-ddl")
	limitFlags(cmd, copyingKinds(), "dry-run")
	return verb{cmd: cmd, examples: []string{""}, run: func(w workflowRef) (err error) {
		var res verbResponse
		switch ctx := cmd.Context(); {
		case w.isMovement():
			res, err = call(ctx, a, a.control().Reshards.ResumeReshard, &controlv1.ResumeReshardRequest{
				Id: &w.id, DryRun: &opts.dryRun, By: new(currentUser()),
				Args: &reshardv1.ResumeArgs{OnDdl: policy.value},
			})
		// ResumeMigration requires a copy to restart, and a migration can wait at a step without
		// one.
		case w.isMigration() && (opts.dryRun || !w.needsOperator):
			res, err = call(ctx, a, a.control().Migrations.ResumeMigration,
				&controlv1.ResumeMigrationRequest{Id: &w.id, DryRun: &opts.dryRun, By: new(currentUser())})
		default:
			res, err = call(ctx, a, a.control().Workflows.ResumeWorkflow, &controlv1.ResumeWorkflowRequest{Id: &w.id})
		}
		if err != nil {
			return err
		}
		// The record of an idle migration does not show a resume, so there is nothing to follow.
		isFollowed := opts.wait && (w.needsOperator || res.GetWorkflow().GetStage() == "")
		switch {
		case opts.dryRun:
		case w.isMigration() && !isFollowed:
			return a.showMigration(cmd.Context(), w.id)
		case w.isMovement() && res.GetWorkflow().GetOperation().GetName() == movement.Resume:
			return a.awaitStreamsRunning(cmd, res.GetWorkflow())
		}
		return a.reportVerb(cmd, w, opts, res, "is resuming")
	}}
}

func (a *app) verifyVerb() verb {
	cmd := &cobra.Command{
		Use: "verify", Short: "Compare all rows between source and target (like VDiff in Vitess)",
		Long: "\n\nEvery switch of writes runs this comparison first, also that of a migration.",
	}
	var opts operationFlags
	opts.register(cmd, "wait until the comparison has finished")
	every := cmd.Flags().Duration("every", 0,
		"repeat the comparison after this interval until rows differ or the workflow finishes (implies --wait)")
	return verb{cmd: cmd, kinds: movementKinds(), examples: []string{"--wait"}, run: func(w workflowRef) error {
		return a.verifyMovement(cmd, w.id, opts, *every)
	}}
}

func (a *app) rehearseVerb() verb {
	cmd := &cobra.Command{
		Use: "rehearse", Short: "Compare real reads on the serving side and on the copy", Long: rehearseHelp,
	}
	var flags rehearseFlags
	flags.register(cmd)
	return verb{
		cmd: cmd, kinds: []string{reshard.Kind, imports.Kind, onlineddl.Kind},
		examples: []string{"", "--duration 24h --wait=false", "--log slow.log"},
		run: func(w workflowRef) error {
			return a.rehearse(cmd.Context(), w.id, &rehearsalv1.StartRehearsalRequest{Workflow: &w.id}, flags)
		},
	}
}

// switchFlags adds the flags shared by switch-traffic and reverse-traffic. The returned function
// gives their values as the arguments for a movement and for a migration.
func switchFlags(cmd *cobra.Command, opts *operationFlags) func() (*reshardv1.SwitchArgs, *migrationv1.CutoverArgs) {
	f := cmd.Flags()
	types := f.StringSlice("tablet-types", nil,
		"comma-separated tablet types to switch: primary, replica, rdonly (default: all)")
	lag := f.Duration("max-lag", movement.DefaultLag,
		"do not start the cutover unless the streams catch up within this time")
	unverified := f.Bool("no-verify", false,
		"compare only the tables that were copied again since a verification (other differences go undetected)")
	unreachable := f.Bool("force-unreachable", false,
		"finish the switch even if reverse replication cannot start (traffic cannot be switched back afterward)")
	rehearsed := f.Bool("require-rehearsal", false, "refuse unless the last rehearsal of this switch is clean")
	force := f.Bool("force", false, "kill the connections that hold the table; their transactions fail")
	discardLate := discardLateFlag(cmd)
	migrationWait := f.Duration("migration-wait", movement.DefaultMigrationWait,
		"give up if running migrations take longer than this; new ones cannot start meanwhile")
	limitFlags(cmd, []string{reshard.Kind}, "migration-wait")
	opts.register(cmd, "wait until traffic has been switched")
	limitFlags(cmd, switchingMovements(), "tablet-types", "max-lag", "force-unreachable")
	limitFlags(cmd, []string{onlineddl.Kind}, "force")
	return func() (*reshardv1.SwitchArgs, *migrationv1.CutoverArgs) {
		return &reshardv1.SwitchArgs{
			Types: *types, MaxLag: durationpb.New(*lag), Unverified: unverified,
			RequireRehearsal:   flagIfSet(cmd, "require-rehearsal", *rehearsed),
			ForceUnreachable:   flagIfSet(cmd, "force-unreachable", *unreachable),
			DiscardLateChanges: discardLate(),
			MigrationWait:      durationpb.New(*migrationWait),
		}, &migrationv1.CutoverArgs{Unverified: unverified, Force: force}
	}
}

// discardLateFlag adds --discard-late-changes. The returned function gives its value.
func discardLateFlag(cmd *cobra.Command) func() *bool {
	const name = "discard-late-changes"
	discard := cmd.Flags().Bool(name, false, "give up the changes that reached the old tables after the last switch")
	limitFlags(cmd, []string{imports.Kind, movedatabase.Kind, movetables.Kind}, name)
	return func() *bool { return flagIfSet(cmd, name, *discard) }
}

func (a *app) switchVerb() verb {
	cmd := &cobra.Command{
		Use: "switch-traffic", Short: "Switch reads and writes to the copy (the cutover)",
		Long: "\n\nDuring the cutover, gateways buffer writes until the copy has caught up. Reverse\n" +
			"replication then keeps the old side up to date, so that `reverse-traffic` can switch back.\n\n" +
			"The switch of an import is refused while clients write to its source without a gateway.\n" +
			"Afterward that source rejects writes.",
	}
	var opts operationFlags
	args := switchFlags(cmd, &opts)
	allowDirect := cmd.Flags().Bool("allow-direct-writes", false,
		"switch although clients write to the source without a gateway; their writes then fail")
	limitFlags(cmd, []string{imports.Kind}, "allow-direct-writes")
	examples := []string{"--tablet-types replica,rdonly --wait", "--wait"}
	return verb{cmd: cmd, kinds: cutoverKinds(), examples: examples, run: func(w workflowRef) (err error) {
		ctx := cmd.Context()
		movementArgs, migrationArgs := args()
		// For a movement, the control node makes this check.
		if w.isMigration() && movementArgs.GetRequireRehearsal() {
			if err := a.requireCleanRehearsal(ctx, w.id); err != nil {
				return err
			}
		}
		var res verbResponse
		if w.isMigration() {
			res, err = call(ctx, a, a.control().Migrations.CutOverMigration, &controlv1.CutOverMigrationRequest{
				Id: &w.id, Args: migrationArgs, DryRun: &opts.dryRun, By: new(currentUser()),
			})
		} else {
			movementArgs.AllowDirectWrites = flagIfSet(cmd, "allow-direct-writes", *allowDirect)
			res, err = call(ctx, a, a.control().Reshards.SwitchTraffic, &controlv1.SwitchTrafficRequest{
				Id: &w.id, Args: movementArgs, DryRun: &opts.dryRun, By: new(currentUser()),
			})
		}
		if err != nil {
			return err
		}
		return a.reportVerb(cmd, w, opts, res, "is switching traffic to the target")
	}}
}

func (a *app) reverseVerb() verb {
	cmd := &cobra.Command{
		Use: "reverse-traffic", Short: "Switch reads and writes back to the old side, keeping later writes",
		Long: "\n\nThis is possible until `complete`. It reverts a migration to the old definition of its table.",
	}
	var opts operationFlags
	args := switchFlags(cmd, &opts)
	limitFlags(cmd, switchingMovements(), "require-rehearsal")
	return verb{cmd: cmd, kinds: cutoverKinds(), examples: []string{"--wait"}, run: func(w workflowRef) (err error) {
		ctx := cmd.Context()
		movementArgs, migrationArgs := args()
		var res verbResponse
		if w.isMigration() {
			res, err = call(ctx, a, a.control().Migrations.RevertMigration, &controlv1.RevertMigrationRequest{
				Id: &w.id, Args: migrationArgs, DryRun: &opts.dryRun, By: new(currentUser()),
			})
		} else {
			res, err = call(ctx, a, a.control().Reshards.ReverseTraffic, &controlv1.ReverseTrafficRequest{
				Id: &w.id, Args: movementArgs, DryRun: &opts.dryRun, By: new(currentUser()),
			})
		}
		if err != nil {
			return err
		}
		return a.reportVerb(cmd, w, opts, res, "is switching traffic back to the source")
	}}
}

const forceUnreachableHelp = "skip the shards, or an import's source, that are unreachable; a shard's agent finishes " +
	"the cleanup when it returns"

// completeFlags adds the flags of complete. The returned function gives their values.
func completeFlags(cmd *cobra.Command) func() *reshardv1.CompleteArgs {
	f := cmd.Flags()
	keep := f.Bool("keep-data", false, "keep the source tables instead of dropping them")
	rename := f.Bool("rename-tables", false, "rename the source tables to _NAME_old instead of dropping them")
	rules := f.Bool("keep-routing-rules", false,
		"keep routing queries that name the source database of moved tables to the target (default with --keep-data)")
	remove := f.Bool("remove-shards", false, "stop the source shards' servers and remove the shards from the topology")
	force := f.Bool("force-unreachable", false, forceUnreachableHelp)
	discard := f.Bool("discard-undo", false, discardUndoHelp)
	discardLate := discardLateFlag(cmd)
	keepBlock := f.Bool("keep-write-block", false, "leave the triggers that reject writes on the source")
	limitFlags(cmd, []string{reshard.Kind, movetables.Kind}, "keep-data", "rename-tables", "keep-routing-rules")
	limitFlags(cmd, []string{reshard.Kind}, "remove-shards", "discard-undo")
	limitFlags(cmd, []string{reshard.Kind, imports.Kind, movetables.Kind}, "force-unreachable")
	limitFlags(cmd, []string{imports.Kind}, "keep-write-block")
	return func() *reshardv1.CompleteArgs {
		args := &reshardv1.CompleteArgs{
			KeepData:           flagIfSet(cmd, "keep-data", *keep),
			RemoveShards:       flagIfSet(cmd, "remove-shards", *remove),
			ForceUnreachable:   flagIfSet(cmd, "force-unreachable", *force),
			DiscardUndo:        flagIfSet(cmd, "discard-undo", *discard),
			KeepRoutingRules:   flagIfSet(cmd, "keep-routing-rules", *rules),
			KeepWriteBlock:     flagIfSet(cmd, "keep-write-block", *keepBlock),
			DiscardLateChanges: discardLate(),
		}
		if *rename {
			args.KeepData, args.RenameTables = rename, rename // renamed tables keep their data
		}
		return args
	}
}

func (a *app) completeVerb() verb {
	cmd := &cobra.Command{
		Use: "complete", Short: "Make the switch permanent and remove the old side (irreversible)",
		Long: "\n\nThe tables that no longer serve are dropped, except by an import. Its source keeps its\n" +
			"tables and gets its triggers back, but its events stay disabled. That source accepts writes\n" +
			"again, which nothing reads, so shut it down or pass --keep-write-block.",
	}
	var opts operationFlags
	args := completeFlags(cmd)
	opts.register(cmd, "wait until the workflow is complete")
	return verb{cmd: cmd, kinds: cutoverKinds(), examples: []string{"--wait"}, run: func(w workflowRef) (err error) {
		ctx := cmd.Context()
		var res verbResponse
		if w.isMigration() {
			res, err = call(ctx, a, a.control().Migrations.CompleteMigration,
				&controlv1.CompleteMigrationRequest{Id: &w.id, DryRun: &opts.dryRun, By: new(currentUser())})
		} else {
			res, err = call(ctx, a, a.control().Reshards.CompleteReshard, &controlv1.CompleteReshardRequest{
				Id: &w.id, Args: args(), DryRun: &opts.dryRun, By: new(currentUser()),
			})
		}
		if err != nil {
			return err
		}
		return a.reportVerb(cmd, w, opts, res, "is completing")
	}}
}

// cancelFlags adds the flags of cancel. The returned function gives their values.
func cancelFlags(cmd *cobra.Command) func() *reshardv1.CancelArgs {
	f := cmd.Flags()
	keep := f.Bool("keep-data", false, "keep the copied data on the target")
	force := f.Bool("force-unreachable", false, forceUnreachableHelp)
	rules := f.Bool("keep-routing-rules", false, "keep the rules that route moved tables to the source database")
	limitFlags(cmd, []string{reshard.Kind, imports.Kind, movetables.Kind, materialize.Kind}, "force-unreachable")
	limitFlags(cmd, copyingKinds(), "keep-data")
	limitFlags(cmd, []string{reshard.Kind, movetables.Kind}, "keep-routing-rules")
	return func() *reshardv1.CancelArgs {
		return &reshardv1.CancelArgs{
			KeepData:         flagIfSet(cmd, "keep-data", *keep),
			ForceUnreachable: flagIfSet(cmd, "force-unreachable", *force),
			KeepRoutingRules: flagIfSet(cmd, "keep-routing-rules", *rules),
		}
	}
}

func (a *app) cancelVerb() verb {
	cmd := &cobra.Command{
		Use: "cancel", Short: "Roll back a workflow and remove what it has copied",
		Long: "\n\nAfter a cutover, run `reverse-traffic` first. No shard is ever deleted.\n\n" +
			"Gateways stop forwarding to the source of a canceled import, so first connect the\n" +
			"applications to it again. The copied users remain. With --keep-data, gateways serve the\n" +
			"imported copy, which has no triggers, and whose events are disabled.",
	}
	var opts operationFlags
	args := cancelFlags(cmd)
	opts.register(cmd, "wait until the rollback has finished")
	limitFlags(cmd, copyingKinds(), "dry-run")
	return verb{cmd: cmd, examples: []string{"--wait"}, run: func(w workflowRef) (err error) {
		var res verbResponse
		switch ctx := cmd.Context(); {
		case w.isMovement():
			res, err = call(ctx, a, a.control().Reshards.CancelReshard,
				&controlv1.CancelReshardRequest{Id: &w.id, Args: args(), DryRun: &opts.dryRun, By: new(currentUser())})
		case w.isMigration():
			res, err = call(ctx, a, a.control().Migrations.CancelMigration, &controlv1.CancelMigrationRequest{
				Id: &w.id, KeepData: args().KeepData, DryRun: &opts.dryRun, By: new(currentUser()),
			})
		default:
			res, err = call(ctx, a, a.control().Workflows.CancelWorkflow,
				&controlv1.CancelWorkflowRequest{Id: &w.id, By: new(currentUser())})
		}
		if err != nil {
			return err
		}
		switch state := res.GetWorkflow().GetState(); {
		case w.isMigration():
		case opts.wait && !opts.dryRun:
			return a.waitAndPrint(cmd, res.GetWorkflow(), true)
		case workflow.Final(state):
			return a.printOutcome(res, "workflow %s is %s", w.id, workflow.StateName(state))
		}
		return a.reportVerb(cmd, w, opts, res, "is rolling back")
	}}
}
