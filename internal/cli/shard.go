package cli

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func (a *app) shardCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "shard", Short: "Manage shards", RunE: helpOnly}
	cmd.AddCommand(a.shardCreate(), a.shardList(), a.shardShow(), a.shardSet(), a.shardDelete(), a.shardInit())
	return cmd
}

func (a *app) shardTable(list []*topov1.Shard, statuses ...*controlv1.ShardStatus) error {
	health := map[string]string{}
	for _, s := range statuses {
		if s.Health != nil {
			health[s.GetKeyspace()+"/"+s.GetName()] = formatHealth(s.GetHealth())
		}
	}
	var rows [][]string
	for _, s := range list {
		serving := "unknown"
		if s.Serving != nil {
			serving = strconv.FormatBool(s.GetServing())
		}
		rows = append(rows, []string{
			s.GetKeyspace() + "/" + s.GetName(), serving, s.GetPrimary(), strconv.FormatUint(s.GetTerm(), 10),
			formatTime(s.GetPrimarySince()),
		})
	}
	header := []string{"SHARD", "SERVING", "PRIMARY", "TERM", "SINCE"}
	if len(health) > 0 {
		header = append(header, "HEALTH")
		for i, row := range rows {
			rows[i] = append(row, health[row[0]])
		}
	}
	if err := a.printTable(header, rows); err != nil {
		return err
	}
	a.printOutages(statuses)
	return nil
}

// printOutages prints the cause and the advice for each shard that is down.
func (a *app) printOutages(statuses []*controlv1.ShardStatus) {
	for _, s := range statuses {
		if s.GetAdvice() != "" && len(s.GetReasons()) > 0 {
			fmt.Fprintf(a.Out, "\nShard %s/%s is down: %s.\n  %s\n", s.GetKeyspace(), s.GetName(), s.GetReasons()[0],
				s.GetAdvice())
		}
	}
}

// shardRemarks returns the reasons for a shard's health, or only the cause of an outage.
func shardRemarks(s *controlv1.ShardStatus) string {
	if s.GetAdvice() != "" && len(s.GetReasons()) > 0 {
		return s.GetReasons()[0]
	}
	return strings.Join(s.GetReasons(), "; ")
}

func (a *app) shardCreate() *cobra.Command {
	var serving, ifNotExists bool
	cmd := &cobra.Command{
		Use: "create KEYSPACE/SHARD", Short: "Create a shard",
		Example: "  pelorus shard create commerce/-40",
		Args:    exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			req := &controlv1.CreateShardRequest{
				Keyspace: &keyspace, Name: &shard, Serving: flagIfSet(cmd, "serving", serving),
				IfNotExists: &ifNotExists,
			}
			res, err := call(cmd.Context(), a, a.control().Shards.CreateShard, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "shard %s created", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&serving, "serving", true,
		"route queries to this shard; if not given, it serves unless its key range overlaps a serving shard")
	cmd.Flags().BoolVar(&ifNotExists, "if-not-exists", false, "succeed if the shard already exists")
	return cmd
}

func (a *app) shardList() *cobra.Command {
	var keyspace string
	cmd := &cobra.Command{
		Use: "list", Short: "List shards", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Shards.ListShards,
				&controlv1.ListShardsRequest{Keyspace: flagIfSet(cmd, "keyspace", keyspace)})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.shardTable(res.GetShards(), res.GetStatuses()...)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&keyspace, "keyspace", "", "list only the shards of this keyspace")
	return cmd
}

func (a *app) shardShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show KEYSPACE/SHARD", Short: "Show a shard and its tablets", Args: exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Shards.GetShard,
				&controlv1.GetShardRequest{Keyspace: &keyspace, Name: &shard})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			if err := a.shardTable([]*topov1.Shard{res.GetShard()}, &controlv1.ShardStatus{
				Keyspace: &keyspace, Name: &shard, Health: res.Health, Reasons: res.Reasons, Advice: res.Advice,
			}); err != nil {
				return err
			}
			fmt.Fprintln(a.Out)
			var rows [][]string
			for _, t := range res.GetTablets() {
				rows = append(rows, []string{
					t.GetAlias(), formatTabletType(t.GetType()), fmt.Sprintf("%s:%d", t.GetHost(), t.GetMysqlPort()),
					t.GetServerVersion(),
				})
			}
			return a.printTable([]string{"TABLET", "TYPE", "SERVER", "VERSION"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) shardSet() *cobra.Command {
	var serving, force bool
	cmd := &cobra.Command{
		Use: "set KEYSPACE/SHARD", Short: "Change whether a shard is serving",
		Example: "  pelorus shard set commerce/-80 --serving=true",
		Args:    exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			if !cmd.Flags().Changed("serving") {
				return usagef("nothing to change: specify --serving")
			}
			req := &controlv1.UpdateShardRequest{Keyspace: &keyspace, Name: &shard, Serving: &serving, Force: &force}
			res, err := call(cmd.Context(), a, a.control().Shards.UpdateShard, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "shard %s updated", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&serving, "serving", true, "route queries to this shard (use --serving=false to stop)")
	cmd.Flags().BoolVar(&force, "force", false,
		"proceed even if a key range is left without a serving shard (its queries will fail) or a workflow is "+
			"moving its rows")
	return cmd
}

const discardUndoHelp = "give up undoing the mistakes from before the cutover that need the old shards"

func (a *app) shardDelete() *cobra.Command {
	var recursive, force, discard bool
	cmd := &cobra.Command{
		Use: "delete KEYSPACE/SHARD", Short: "Delete a shard from the topology, keeping its servers and data",
		Example: "  pelorus shard delete commerce/-80 --recursive",
		Args:    exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			req := &controlv1.DeleteShardRequest{
				Keyspace: &keyspace, Name: &shard, Recursive: &recursive, Force: &force, DiscardUndo: &discard,
			}
			res, err := call(cmd.Context(), a, a.control().Shards.DeleteShard, req)
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			return a.printOutcome(res, "shard %s deleted", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&recursive, "recursive", false, "also delete the records of the shard's tablets")
	cmd.Flags().BoolVar(&discard, "discard-undo", false, discardUndoHelp)
	cmd.Flags().BoolVar(&force, "force", false, "delete the shard even if it is serving (its queries will fail)")
	return cmd
}

func (a *app) shardInit() *cobra.Command {
	var primary string
	var dryRun, force bool
	cmd := &cobra.Command{
		Use: "init KEYSPACE/SHARD", Short: "Elect the first primary of a new shard",
		Example: "  pelorus shard init commerce/-80 --primary zone1-101",
		Args:    exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			req := &controlv1.InitShardRequest{
				Keyspace: &keyspace, Name: &shard, Primary: flagIfSet(cmd, "primary", primary), DryRun: &dryRun,
				Force: &force, Timeout: durationpb.New(electionTimeout),
			}
			res, err := call(cmd.Context(), a, a.control().Shards.InitShard, req)
			if err != nil {
				return noteUnknownOutcome(err, args[0], dryRun)
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.printSteps(dryRun, res.GetShard(), res.GetSteps())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&primary, "primary", "",
		"alias of the tablet to promote (default: the replica with the lowest alias)")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the steps without making changes")
	cmd.Flags().BoolVar(&force, "force", false,
		"proceed even if the servers have different GTID sets (transactions missing from the new primary will be lost)")
	return cmd
}

func (a *app) reparentCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "reparent", Short: "Change the primary of a shard", RunE: helpOnly,
	}
	cmd.AddCommand(a.reparentPlanned(), a.reparentEmergency())
	return cmd
}

func (a *app) reparentPlanned() *cobra.Command {
	var primary string
	var dryRun, force bool
	cmd := &cobra.Command{
		Use:   "planned KEYSPACE/SHARD",
		Short: "Switch over from a healthy primary to a replica (open transactions may fail)",
		Long: "Switch over from a healthy primary to a replica.\n\n" +
			"The old primary stops accepting writes, and the replica is promoted once it has caught\n" +
			"up, so no committed transaction is lost. Gateways buffer new statements meanwhile.\n" +
			"Transactions that are open on the old primary can fail, and the application must retry\n" +
			"them.\n\n" +
			"If the primary is dead or unreachable, use `pelorus reparent emergency`.",
		Example: "  pelorus reparent planned commerce/-80 --dry-run\n" +
			"  pelorus reparent planned commerce/-80 --new-primary zone1-102",
		Args: exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			req := &controlv1.ReparentPlannedRequest{
				Keyspace: &keyspace, Name: &shard, NewPrimary: flagIfSet(cmd, "new-primary", primary), DryRun: &dryRun,
				Force: &force, Timeout: a.operationTimeout(),
			}
			res, err := call(cmd.Context(), a, a.control().Shards.ReparentPlanned, req)
			if err != nil {
				return noteUnknownOutcome(err, args[0], dryRun)
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.printReparent(dryRun, res.GetShard(), res.GetSteps())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&primary, "new-primary", "",
		"alias of the tablet to promote (default: the best candidate among the replicas)")
	cmd.Flags().BoolVar(&force, "force", false,
		"allow the promotion of a replica whose data may differ or is far behind")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the steps without making changes")
	return cmd
}

func (a *app) reparentEmergency() *cobra.Command {
	var primary string
	var dryRun, force bool
	cmd := &cobra.Command{
		Use: "emergency KEYSPACE/SHARD", Short: "Fail over from a dead or unreachable primary",
		Long: "Fail over from a dead or unreachable primary.\n\n" +
			"By default the most advanced replica is promoted. The orchestrator normally does this\n" +
			"automatically; use this command when automatic recovery is disabled or blocked.\n\n" +
			"Without semi-sync, or with --force, committed transactions can be lost. If the primary\n" +
			"is healthy, use `pelorus reparent planned`.",
		Example: "  pelorus reparent emergency commerce/-80 --dry-run\n" +
			"  pelorus reparent emergency commerce/-80",
		Args: exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			req := &controlv1.ReparentEmergencyRequest{
				Keyspace: &keyspace, Name: &shard, NewPrimary: flagIfSet(cmd, "new-primary", primary), DryRun: &dryRun,
				Force: &force, Timeout: a.operationTimeout(),
			}
			res, err := call(cmd.Context(), a, a.control().Shards.ReparentEmergency, req)
			if err != nil {
				return noteUnknownOutcome(err, args[0], dryRun)
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.printReparent(dryRun, res.GetShard(), res.GetSteps())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&primary, "new-primary", "",
		"alias of the tablet to promote (default: the most advanced replica)")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the steps without making changes")
	cmd.Flags().BoolVar(&force, "force", false,
		"fail over even if acknowledged transactions may be lost or the new primary's data may differ")
	return cmd
}

const (
	// electionTimeout is when the election of a first primary rolls back. The shard has no clients
	// yet, so it is the longest that the control node accepts, whatever --timeout says.
	electionTimeout = 10 * time.Minute
)

// operationTimeout returns the server-side timeout for a reparent. It is slightly shorter than
// --timeout, so that the control node can still report which step timed out. Without --timeout it
// is nil, and the control node waits for a catch-up that makes progress.
func (a *app) operationTimeout() *durationpb.Duration {
	if a.Timeout == 0 {
		return nil
	}
	return durationpb.New(min(a.Timeout-a.Timeout/10, electionTimeout))
}

// noteUnknownOutcome adds a note to err that the operation may still be running. It returns err
// unchanged if the control node responded or the request never reached it.
func noteUnknownOutcome(err error, shard string, dryRun bool) error {
	if dryRun || connect.IsWireError(err) || neverSent(err) {
		return err
	}
	return fmt.Errorf("%w; the operation may still be running: check `pelorus orchestrator recovery list %s`", err,
		shard)
}

// printReparent prints the outcome of a reparent, and its steps only in a dry run or with
// --verbose.
func (a *app) printReparent(dryRun bool, shard *topov1.Shard, steps []*controlv1.Step) error {
	if dryRun {
		return a.printSteps(true, shard, steps)
	}
	for _, s := range steps {
		switch {
		case s.GetTarget() == workflow.WarningTarget:
			a.warn(s.GetDetail())
		case s.GetError() != "": // such as that of a replica which was not attached
			a.warn("step " + strings.TrimSpace(s.GetName()+" "+s.GetTarget()) + ": " + s.GetError())
		}
	}
	if a.Verbose {
		return a.printSteps(false, shard, steps)
	}
	fmt.Fprintln(a.Out, primaryLine(shard))
	return nil
}

func primaryLine(shard *topov1.Shard) string {
	return fmt.Sprintf("%s/%s: primary %s, term %d",
		shard.GetKeyspace(), shard.GetName(), shard.GetPrimary(), shard.GetTerm())
}

// printSteps prints the steps that an operation performed or, in a dry run, would perform.
func (a *app) printSteps(dryRun bool, shard *topov1.Shard, steps []*controlv1.Step) error {
	var rows [][]string
	for _, s := range steps {
		took, result := "", "ok"
		switch {
		case s.GetError() != "":
			result = s.GetError()
		case dryRun || s.GetStartedAt() == nil:
			result = "would be done"
		}
		if s.GetDuration() != nil && !dryRun {
			took = s.GetDuration().AsDuration().Round(time.Millisecond).String()
		}
		rows = append(rows, []string{s.GetName(), s.GetTarget(), s.GetDetail(), took, result})
	}
	if err := a.printTable([]string{"STEP", "TARGET", "DETAIL", "TOOK", "RESULT"}, rows); err != nil {
		return err
	}
	if dryRun {
		fmt.Fprintln(a.Out, "\nnothing was changed")
	}
	if shard != nil {
		fmt.Fprintln(a.Out, "\n"+primaryLine(shard))
	}
	return nil
}
