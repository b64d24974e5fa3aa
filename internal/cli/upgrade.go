package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

func (a *app) upgradeCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "upgrade", Short: "Follow and finalize an upgrade of Pelorus", RunE: helpOnly,
		Long: "Follow and finalize an upgrade of Pelorus.\n\nRestart each process with the new release. Until you " +
			"finalize, the cluster uses\nno new feature, and you can go back to the previous release.",
	}
	status := &cobra.Command{
		Use: "status", Short: "Show the cluster version and the release of each process", Args: noArgs,
		Example: "  pelorus cluster upgrade status",
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.upgradeStatus(cmd) },
	}
	a.jsonFlag(status)
	var dryRun bool
	finalize := &cobra.Command{
		Use: "finalize", Short: "Raise the cluster version, which enables new features", Args: noArgs,
		Long: "Raise the cluster version to the release that all processes run. This enables the\nrelease's new " +
			"features and cannot be undone: older binaries then refuse to start.\nIt is refused while any process " +
			"is old or has not reported its release.",
		Example: "  pelorus cluster upgrade finalize --dry-run",
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.finalizeUpgrade(cmd, dryRun) },
	}
	a.jsonFlag(finalize)
	finalize.Flags().BoolVar(&dryRun, "dry-run", false, "check all processes without changing the version")
	cmd.AddCommand(status, finalize)
	return cmd
}

func (a *app) upgradeStatus(cmd *cobra.Command) error {
	res, err := call(cmd.Context(), a, a.control().Upgrade.GetUpgradeStatus, &controlv1.GetUpgradeStatusRequest{})
	if err != nil {
		return err
	}
	if a.JSON {
		return a.printProto(res)
	}
	progress := "the upgrade to " + res.GetTargetVersion() + " is under way"
	switch {
	case res.GetFinalized():
		progress = "no upgrade is under way"
	case res.GetReady():
		progress = "all processes run " + res.GetTargetVersion() + ", so you can run `pelorus cluster upgrade finalize`"
	}
	fmt.Fprintf(a.Out, "cluster version %s; %s%s\n\n", cmp.Or(res.GetClusterVersion(), "unknown"), progress,
		featureLines("finalizing enables", res.GetPendingFeatures()))
	var rows [][]string
	for _, p := range res.GetProcesses() {
		rows = append(rows, []string{p.GetKind(), p.GetName(), cmp.Or(p.GetRelease(), "unknown"), p.GetNextStep()})
	}
	return a.printTable([]string{"KIND", "NAME", "RELEASE", "NEXT STEP"}, rows)
}

func (a *app) finalizeUpgrade(cmd *cobra.Command, dryRun bool) error {
	res, err := call(cmd.Context(), a, a.control().Upgrade.FinalizeUpgrade,
		&controlv1.FinalizeUpgradeRequest{DryRun: &dryRun})
	if err != nil {
		return err
	}
	from, to := cmp.Or(res.GetPreviousVersion(), "unknown"), res.GetClusterVersion()
	switch {
	case from == to:
		return a.printOutcome(res, "the cluster version is already %s", to)
	case dryRun:
		return a.printOutcome(res, "would raise the cluster version from %s to %s%s", from, to,
			featureLines("this would enable", res.GetActivatedFeatures()))
	}
	return a.printOutcome(res, "raised the cluster version from %s to %s%s", from, to,
		featureLines("this enables", res.GetActivatedFeatures()))
}

// featureLines returns a line for each feature. Each starts with a newline.
func featureLines(verb string, features []string) string {
	var text strings.Builder
	for _, name := range features {
		fmt.Fprintf(&text, "\n%s %s", verb, name)
	}
	return text.String()
}
