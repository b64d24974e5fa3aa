package cli

import (
	"cmp"
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/version"
)

func (a *app) versionCommand() *cobra.Command {
	var cluster bool
	cmd := &cobra.Command{
		Use: "version", Short: "Print the version of this binary or of the cluster's components", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cluster {
				return a.clusterVersion(cmd)
			}
			info := version.Get()
			if a.JSON {
				return a.printJSON(info)
			}
			return a.printTable([]string{"VERSION", "REVISION", "GO", "PLATFORM"},
				[][]string{{info.Version, info.Revision, info.Go, info.Platform}})
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&cluster, "cluster", false,
		"show the cluster version and the versions of the control node, gateways, agents and servers")
	return cmd
}

func (a *app) clusterVersion(cmd *cobra.Command) error {
	res, err := call(cmd.Context(), a, a.control().Cluster.GetVersion,
		&controlv1.GetVersionRequest{Cluster: new(true)})
	if err != nil {
		return err
	}
	if a.JSON {
		return a.printProto(res)
	}
	rows := [][]string{
		{"cluster version", cmp.Or(res.GetClusterVersion(), "unknown"), "", ""},
		{"control", res.GetControlVersion(), "", ""},
	}
	for _, c := range res.GetComponents() {
		rows = append(rows, []string{c.GetTablet(), c.GetAgentVersion(), c.GetFlavor(), c.GetServerVersion()})
	}
	for _, g := range res.GetGateways() {
		rows = append(rows, []string{"gateway " + g.GetName(), g.GetRelease(), "", ""})
	}
	return a.printTable([]string{"COMPONENT", "PELORUS", "FLAVOR", "SERVER"}, rows)
}
