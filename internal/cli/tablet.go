package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

func (a *app) tabletCommand() *cobra.Command {
	cmd := group("tablet", "Manage tablets: the MySQL servers and their agents", a.tabletRehearse())
	cmd.AddCommand(a.tabletList(), a.tabletShow(), a.tabletStatus(), a.tabletSet(), a.tabletSetType(),
		a.tabletStart(), a.tabletStop(),
		a.tabletDelete(), a.tabletClone(), a.tabletErrant())
	return cmd
}

func (a *app) tabletList() *cobra.Command {
	var keyspace, shard, cell string
	cmd := &cobra.Command{
		Use: "list", Short: "List tablets with their health and replication lag", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			req := &controlv1.ListTabletsRequest{
				Keyspace: flagIfSet(cmd, "keyspace", keyspace), Shard: flagIfSet(cmd, "shard", shard),
				Cell: flagIfSet(cmd, "cell", cell),
			}
			res, err := call(cmd.Context(), a, a.control().Fleet.ListTablets, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.tabletTable(res.GetTablets())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&keyspace, "keyspace", "", "list only the tablets of this keyspace")
	cmd.Flags().StringVar(&shard, "shard", "", "list only the tablets of this shard (requires --keyspace)")
	cmd.Flags().StringVar(&cell, "cell", "", "list only the tablets in this cell")
	return cmd
}

func (a *app) tabletTable(list []*controlv1.TabletStatus) error {
	var rows [][]string
	for _, t := range list {
		rec := t.GetTablet()
		rows = append(rows, []string{
			rec.GetAlias(), rec.GetKeyspace() + "/" + rec.GetShard(), formatTabletType(rec.GetType()),
			fmt.Sprintf("%s:%d", rec.GetHost(), rec.GetMysqlPort()),
			formatEnum(t.GetHealth().String(), "HEALTH_"), formatLag(t), strings.Join(tabletRemarks(t), "; "),
		})
	}
	return a.printTable([]string{"TABLET", "SHARD", "TYPE", "SERVER", "HEALTH", "LAG", "REMARKS"}, rows)
}

// formatLag formats a replica's lag. An unknown lag is shown as "unknown", never as zero.
func formatLag(t *controlv1.TabletStatus) string {
	lag := t.GetStatus().GetLag()
	switch {
	case t.GetTablet().GetType() == topov1.TabletType_TABLET_TYPE_PRIMARY:
		return ""
	case t.GetStale():
		return "unknown"
	case lag.GetHeartbeatLag() != nil:
		return fmt.Sprintf("%.1fs", lag.GetHeartbeatLag().AsDuration().Seconds())
	case lag != nil && lag.SecondsBehind != nil:
		return fmt.Sprintf("%ds", lag.GetSecondsBehind())
	}
	return "unknown"
}

func tabletRemarks(t *controlv1.TabletStatus) []string {
	remarks := t.GetReasons()
	if t.GetUnreachable() != "" && len(remarks) == 0 {
		remarks = append(remarks, t.GetUnreachable())
	}
	return remarks
}

func (a *app) tabletShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show ALIAS", Short: "Show a tablet's record and last reported status", Args: exactArgs("ALIAS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Fleet.GetTablet,
				&controlv1.GetTabletRequest{Alias: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res.GetTablet())
			}
			return a.tabletTable([]*controlv1.TabletStatus{res.GetTablet()})
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) tabletStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status ALIAS", Short: "Fetch a tablet's full status from its agent (unknown fields are omitted)",
		Args: exactArgs("ALIAS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Fleet.GetTabletStatus,
				&controlv1.GetTabletStatusRequest{Alias: &args[0]})
			if err != nil {
				return err
			}
			return a.printProto(res.GetStatus())
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) tabletSetType() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set-type ALIAS TYPE", Short: "Change a tablet's type to replica, rdonly, spare or drained",
		Example: "  pelorus tablet set-type zone1-103 rdonly",
		Args:    exactArgs("ALIAS", "TYPE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			v, ok := topov1.TabletType_value["TABLET_TYPE_"+strings.ToUpper(args[1])]
			if !ok || v == 0 {
				return usagef("invalid tablet type %q: must be replica, rdonly, spare or drained", args[1])
			}
			if topov1.TabletType(v) == topov1.TabletType_TABLET_TYPE_PRIMARY {
				return usagef(
					"cannot set the type to primary; use `pelorus reparent planned KEYSPACE/SHARD --new-primary %s`",
					args[0])
			}
			res, err := call(cmd.Context(), a, a.control().Fleet.SetTabletType,
				&controlv1.SetTabletTypeRequest{Alias: &args[0], Type: topov1.TabletType(v).Enum()})
			if err != nil {
				return err
			}
			return a.printOutcome(res, "tablet %s is now %s", args[0], args[1])
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) tabletStart() *cobra.Command {
	var lose bool
	cmd := &cobra.Command{
		Use: "start ALIAS", Short: "Start a tablet's MySQL server",
		Example: "  pelorus tablet start zone1-103",
		Args:    exactArgs("ALIAS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Fleet.StartTablet,
				&controlv1.StartTabletRequest{Alias: &args[0], AcceptDataLoss: &lose})
			if err != nil {
				return err
			}
			return a.printOutcome(res, "server of tablet %s is running", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&lose, "accept-data-loss", false,
		"allow this tablet to become primary even though it lost unapplied relay log transactions (acknowledged "+
			"writes may be lost)")
	return cmd
}

func (a *app) tabletStop() *cobra.Command {
	var fast, force bool
	cmd := &cobra.Command{
		Use: "stop ALIAS", Short: "Stop a tablet's MySQL server, leaving its agent running",
		Example: "  pelorus tablet stop zone1-103",
		Args:    exactArgs("ALIAS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Fleet.StopTablet,
				&controlv1.StopTabletRequest{Alias: &args[0], Fast: &fast, Force: &force})
			if err != nil {
				return err
			}
			if res.GetKilled() {
				return a.printOutcome(res,
					"server of tablet %s did not shut down in time and was killed; crash recovery at the next start "+
						"may take minutes", args[0])
			}
			return a.printOutcome(res, "server of tablet %s stopped", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&fast, "fast", false,
		"kill the server if it has not shut down after 10s (normally only if it makes no progress)")
	cmd.Flags().BoolVar(&force, "force", false,
		"stop the server even if it is the primary (interrupts writes to the shard)")
	return cmd
}

func (a *app) tabletDelete() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "delete ALIAS", Short: "Delete a tablet from the topology, keeping its server and data",
		Example: "  pelorus tablet delete zone1-103",
		Args:    exactArgs("ALIAS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Fleet.DeleteTablet,
				&controlv1.DeleteTabletRequest{Alias: &args[0], Force: &force})
			if err != nil {
				return err
			}
			return a.printOutcome(res, "tablet %s deleted", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&force, "force", false,
		"delete the tablet even if it is the primary or may hold the only copy of some commits (they may be lost)")
	return cmd
}

func (a *app) statusCommand() *cobra.Command {
	var keyspace string
	cmd := &cobra.Command{
		Use: "status", Short: "Show the health of all shards, tablets and gateways",
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Cluster.GetStatus,
				&controlv1.GetStatusRequest{Keyspace: flagIfSet(cmd, "keyspace", keyspace)})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			if f := res.GetTopology(); f != nil {
				fmt.Fprintf(a.Out, "%s\n\n", describeSuspension(f))
			}
			var shards [][]string
			var tablets []*controlv1.TabletStatus
			for _, k := range res.GetKeyspaces() {
				for _, s := range k.GetShards() {
					rec := s.GetShard()
					shards = append(shards, []string{
						k.GetName() + "/" + s.GetName(), formatEnum(s.GetHealth().String(), "HEALTH_"),
						rec.GetPrimary(), fmt.Sprint(rec.GetTerm()), shardRemarks(s),
					})
					tablets = append(tablets, s.GetTablets()...)
				}
				if len(k.GetShards()) == 0 {
					shards = append(shards, []string{k.GetName(), "", "", "", "no shards"})
				}
			}
			if err := a.printTable([]string{"SHARD", "HEALTH", "PRIMARY", "TERM", "REMARKS"}, shards); err != nil {
				return err
			}
			fmt.Fprintln(a.Out)
			if err := a.tabletTable(tablets); err != nil {
				return err
			}
			if err := a.printGateways(res); err != nil {
				return err
			}
			if err := a.printBinlogs(res.GetKeyspaces()); err != nil {
				return err
			}
			for _, k := range res.GetKeyspaces() {
				a.printOutages(k.GetShards())
			}
			if err := a.printOverload(res); err != nil {
				return err
			}
			if err := a.printWorkflowConditions(res); err != nil || res.GetSpec() == nil {
				return err
			}
			fmt.Fprintln(a.Out)
			return a.printSpecStatus(res.GetSpec())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&keyspace, "keyspace", "", "show only this keyspace")
	return cmd
}

// errUnhealthy makes `doctor` exit with code 1 when a finding is critical.
var errUnhealthy = errors.New("doctor found critical problems")

func (a *app) doctorCommand() *cobra.Command {
	var keyspace string
	cmd := &cobra.Command{
		Use: "doctor", Short: "Check the cluster for problems and suggest fixes", Args: noArgs,
		Long: "Check the cluster for current and impending problems, and suggest a fix for each.\n\nThe report also " +
			"lists the Pelorus releases in use and what to upgrade next.\nThe exit code is 1 if any finding has the " +
			"severity \"critical\" (SEVERITY_ERROR in JSON).",
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Cluster.RunDoctor,
				&controlv1.RunDoctorRequest{Keyspace: flagIfSet(cmd, "keyspace", keyspace)})
			if err != nil {
				return err
			}
			if a.JSON {
				err = a.printProto(res)
			} else {
				err = a.printDoctorReport(res)
			}
			for _, f := range res.GetFindings() {
				if err == nil && f.GetSeverity() == controlv1.Severity_SEVERITY_ERROR {
					err = errUnhealthy
				}
			}
			return err
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&keyspace, "keyspace", "", "check only this keyspace")
	return cmd
}

func (a *app) printDoctorReport(res *controlv1.RunDoctorResponse) error {
	for _, group := range groupFindings(res.GetFindings()) {
		f := group[0]
		var scopes []string
		for _, each := range group {
			scopes = append(scopes, each.GetScope())
		}
		severity := formatEnum(f.GetSeverity().String(), "SEVERITY_")
		if f.GetSeverity() == controlv1.Severity_SEVERITY_ERROR {
			severity = "critical"
		}
		fmt.Fprintf(a.Out, "%-8s %s: %s\n", severity, prose.List(scopes, 8), f.GetMessage())
		if f.GetHint() != "" {
			fmt.Fprintf(a.Out, "         %s\n", f.GetHint())
		}
	}
	a.printUpgradePlan(res.GetUpgrade())
	_, err := fmt.Fprintf(a.Out, "checked %s and %s: %s\n", prose.Count(res.GetShardsChecked(), "shard"),
		prose.Count(res.GetTabletsChecked(), "tablet"), prose.Count(len(res.GetFindings()), "finding"))
	return err
}

// groupFindings groups findings that differ only in scope. Groups are ordered by first occurrence.
func groupFindings(list []*controlv1.Finding) [][]*controlv1.Finding {
	type groupKey struct {
		severity              controlv1.Severity
		code, message, action string
	}
	var out [][]*controlv1.Finding
	at := map[groupKey]int{}
	for _, f := range list {
		key := groupKey{f.GetSeverity(), f.GetCode(), f.GetMessage(), f.GetHint()}
		if i, ok := at[key]; ok {
			out[i] = append(out[i], f)
			continue
		}
		at[key] = len(out)
		out = append(out, []*controlv1.Finding{f})
	}
	return out
}

// printUpgradePlan prints the releases in use, the next upgrade steps, and the analyses that are
// limited until the upgrade is complete.
func (a *app) printUpgradePlan(u *controlv1.Upgrade) {
	releases := map[string]map[string]int{}
	for _, p := range u.GetComponents() {
		release := cmp.Or(p.GetRelease(), "unknown")
		if releases[release] == nil {
			releases[release] = map[string]int{}
		}
		releases[release][p.GetKind()]++
	}
	for _, release := range slices.Sorted(maps.Keys(releases)) {
		var parts []string
		for _, kind := range slices.Sorted(maps.Keys(releases[release])) {
			word := kind
			if kind == "control" {
				word = "control node"
			}
			parts = append(parts, prose.Count(releases[release][kind], word))
		}
		fmt.Fprintf(a.Out, "release  %s: %s\n", release, strings.Join(parts, ", "))
	}
	for _, unseen := range u.GetUnknownReleases() {
		fmt.Fprintf(a.Out, "unknown  %s\n", unseen)
	}
	for i, step := range u.GetNext() {
		when := "later"
		if i == 0 {
			when = "next"
		}
		fmt.Fprintf(a.Out, "%-8s %s: %s\n", when, strings.Join(step.GetNames(), ", "), step.GetAdvice())
	}
	a.printLimitedAnalyses(u.GetIncompleteAnalyses())
}

// printLimitedAnalyses prints the analyses that lack input, grouped by the missing facts and the
// tablets that omit them.
func (a *app) printLimitedAnalyses(list []*controlv1.IncompleteAnalysis) {
	var order []*controlv1.IncompleteAnalysis
	codes := map[string][]string{}
	missingKey := func(b *controlv1.IncompleteAnalysis) string {
		return strings.Join(b.GetTablets(), " ") + "," + strings.Join(b.GetFacts(), " ")
	}
	for _, b := range list {
		if codes[missingKey(b)] == nil {
			order = append(order, b)
		}
		codes[missingKey(b)] = append(codes[missingKey(b)], b.GetCode())
	}
	for _, b := range order {
		fmt.Fprintf(a.Out, "limited  %s: %s do not report %s\n",
			strings.Join(codes[missingKey(b)], ", "), prose.List(b.GetTablets(), 8), strings.Join(b.GetFacts(), ", "))
	}
}
