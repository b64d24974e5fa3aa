package cli

import (
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/version"
)

func (a *App) versionCommand() *cobra.Command {
	var cluster bool
	cmd := &cobra.Command{
		Use: "version", Short: "Print the version of this binary or of the cluster's components", Args: NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cluster {
				return a.clusterVersion(cmd)
			}
			info := version.Get()
			if a.JSON {
				return a.PrintJSON(info)
			}
			return a.Table([]string{"VERSION", "REVISION", "GO", "PLATFORM"},
				[][]string{{info.Version, info.Revision, info.Go, info.Platform}})
		},
	}
	a.JSONFlag(cmd)
	cmd.Flags().BoolVar(&cluster, "cluster", false,
		"show the versions of the control node and of all agents and MySQL servers")
	return cmd
}

func (a *App) clusterVersion(cmd *cobra.Command) error {
	res, err := Call(cmd.Context(), a.Console, a.Control().Cluster.GetVersion,
		&controlv1.GetVersionRequest{Cluster: proto.Bool(true)})
	if err != nil {
		return err
	}
	if a.JSON {
		return a.PrintProto(res)
	}
	rows := [][]string{{"control", res.GetControlVersion(), "", ""}}
	for _, c := range res.GetComponents() {
		rows = append(rows, []string{c.GetTablet(), c.GetAgentVersion(), c.GetFlavor(), c.GetServerVersion()})
	}
	return a.Table([]string{"COMPONENT", "PELORUS", "FLAVOR", "SERVER"}, rows)
}
