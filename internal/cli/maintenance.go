package cli

import (
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
)

func (a *app) maintenanceCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "maintenance", Short: "Manage maintenance windows, which suspend automatic repairs",
		RunE: helpOnly,
	}
	cmd.AddCommand(a.maintenanceStart(), a.maintenanceEnd(), a.maintenanceList())
	return cmd
}

func (a *app) maintenanceStart() *cobra.Command {
	var where scopeFlags
	var until, reason, owner string
	var duration time.Duration
	var freeze bool
	cmd := &cobra.Command{
		Use: "start [KEYSPACE[/SHARD]]", Short: "Start a maintenance window for the cluster, a keyspace or a shard",
		Example: "  pelorus orchestrator maintenance start commerce/-80 --for 2h --reason 'replacing disks'",
		Args:    atMostOne("KEYSPACE[/SHARD]"),
		Long: "Start a maintenance window for the cluster, a keyspace or a shard.\n\nThe orchestrator makes no " +
			"automatic repairs during the window, but it still fails\nover a dead primary unless --freeze is given. " +
			"Operator commands are not affected.\n\nThe window starts immediately. Set its end with --for or " +
			"--until, at most 30 days\nahead.",
		RunE: func(cmd *cobra.Command, args []string) error {
			scope, err := where.scope(args)
			if err != nil {
				return err
			}
			req := &controlv1.StartMaintenanceRequest{Scope: scope, Freeze: &freeze, Owner: &owner, Reason: &reason}
			switch {
			case (until == "") == (duration == 0):
				return usagef("exactly one of --for and --until is required")
			case duration != 0:
				req.Duration = durationpb.New(duration)
			default:
				at, err := time.Parse(time.RFC3339, until)
				if err != nil {
					return usagef("invalid --until %q: expected a time such as 2026-11-21T15:04:05Z", until)
				}
				req.Until = timestamppb.New(at)
			}
			res, err := call(cmd.Context(), a, a.control().Orchestrator.StartMaintenance, req)
			if err != nil {
				return err
			}
			w := res.GetWindow()
			return a.printOutcome(res,
				"%s of %s is active until %s; end it early with `pelorus orchestrator maintenance end %s`",
				windowKind(w), formatScope(w.GetScope()), formatTime(w.GetUntil()), w.GetId())
		},
	}
	a.jsonFlag(cmd)
	where.register(cmd)
	cmd.Flags().DurationVar(&duration, "for", 0, "duration of the window, such as 2h")
	cmd.Flags().StringVar(&until, "until", "", "end time of the window, such as 2026-11-21T15:04:05Z")
	cmd.Flags().BoolVar(&freeze, "freeze", false,
		"also suspend automatic failover (a shard whose primary dies stays unavailable for writes)")
	cmd.Flags().StringVar(&owner, "owner", currentUser(), "operator to contact about the window")
	cmd.Flags().StringVar(&reason, "reason", "", "reason for the window (required)")
	return cmd
}

func windowKind(w *orchv1.Window) string {
	if w.GetFreeze() {
		return "freeze"
	}
	return "maintenance"
}

func (a *app) maintenanceEnd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "end ID", Short: "End a maintenance window or freeze early",
		Example: "  pelorus orchestrator maintenance end m3f9a1c",
		Args:    exactArgs("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.EndMaintenanceRequest{Id: &args[0], By: new(currentUser())}
			res, err := call(cmd.Context(), a, a.control().Orchestrator.EndMaintenance, req)
			if err != nil {
				return err
			}
			if res.GetWindow() == nil { // an earlier attempt has ended it
				return a.printOutcome(res, "window %s has ended", args[0])
			}
			return a.printOutcome(res, "%s of %s has ended",
				windowKind(res.GetWindow()), formatScope(res.GetWindow().GetScope()))
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) maintenanceList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List active maintenance windows and freezes", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Orchestrator.GetPolicy,
				&controlv1.GetPolicyRequest{})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(&controlv1.GetPolicyResponse{Windows: res.GetWindows()})
			}
			var rows [][]string
			for _, w := range res.GetWindows() {
				rows = append(rows, []string{
					w.GetId(), formatScope(w.GetScope()), windowKind(w), formatTime(w.GetFrom()),
					formatTime(w.GetUntil()), w.GetOwner(), w.GetReason(),
				})
			}
			return a.printTable([]string{"ID", "SCOPE", "TYPE", "FROM", "UNTIL", "OWNER", "REASON"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}
