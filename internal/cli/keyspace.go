package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// durabilityAuto is displayed for a keyspace that has no explicit durability policy.
const durabilityAuto = "auto"

func formatDurability(d topov1.Durability) string {
	return cmp.Or(FormatEnum(d.String(), "DURABILITY_"), durabilityAuto)
}

const durabilityHelp = "durability policy: none, semi_sync or cross_cell; with none, a failover can lose commits (if " +
	"never set: " + durabilityAuto + ", which uses semi_sync in shards where two replicas can acknowledge)"

func parseDurability(word string) (*topov1.Durability, error) {
	if word == "" {
		return nil, nil
	}
	v, ok := topov1.Durability_value["DURABILITY_"+strings.ToUpper(strings.ReplaceAll(word, "-", "_"))]
	if !ok || v == 0 {
		return nil, Usagef("invalid durability %q: must be none, semi_sync or cross_cell", word)
	}
	return topov1.Durability(v).Enum(), nil
}

func (a *App) keyspaceCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "keyspace", Short: "Manage keyspaces", GroupID: GroupCluster, RunE: HelpOnly}
	cmd.AddCommand(a.keyspaceCreate(), a.keyspaceList(), a.keyspaceShow(), a.keyspaceSet(), a.keyspaceDelete())
	return cmd
}

func (a *App) keyspaceCreate() *cobra.Command {
	var dbName, durability string
	var shards []string
	var ifNotExists bool
	cmd := &cobra.Command{
		Use: "create KEYSPACE", Short: "Create a keyspace and, optionally, its shards",
		Example: "  pelorus keyspace create commerce --shards=-80,80- --durability semi_sync",
		Args:    ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := parseDurability(durability)
			if err != nil {
				return err
			}
			req := &controlv1.CreateKeyspaceRequest{
				Name: &args[0], DbName: FlagIfSet(cmd, "db-name", dbName), Durability: d, Shards: shards,
				IfNotExists: &ifNotExists,
			}
			res, err := Call(cmd.Context(), a.Console, a.Control().Keyspaces.CreateKeyspace, req)
			if err != nil {
				return err
			}
			return a.PrintOutcome(res, "keyspace %s created with %d shards", args[0], len(res.GetShards()))
		},
	}
	a.JSONFlag(cmd)
	cmd.Flags().StringVar(&dbName, "db-name", "", "database name on the MySQL servers (default: the keyspace name)")
	cmd.Flags().StringVar(&durability, "durability", "", durabilityHelp)
	cmd.Flags().StringSliceVar(&shards, "shards", nil,
		"comma-separated key ranges of the shards to create, such as -80,80-")
	cmd.Flags().BoolVar(&ifNotExists, "if-not-exists", false,
		"succeed if the keyspace already exists, and create any missing shards")
	return cmd
}

func (a *App) keyspaceList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List keyspaces", Args: NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := Call(cmd.Context(), a.Console, a.Control().Keyspaces.ListKeyspaces,
				&controlv1.ListKeyspacesRequest{})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.PrintProto(res)
			}
			return a.keyspaceTable(res.GetKeyspaces())
		},
	}
	a.JSONFlag(cmd)
	return cmd
}

func (a *App) keyspaceTable(list []*topov1.Keyspace) error {
	var rows [][]string
	for _, k := range list {
		db := k.GetDbName()
		if db == "" {
			db = k.GetName()
		}
		rows = append(rows, []string{
			k.GetName(), db, formatDurability(k.GetDurability()), FormatTime(k.GetCreatedAt()),
		})
	}
	return a.Table([]string{"KEYSPACE", "DATABASE", "DURABILITY", "CREATED"}, rows)
}

func (a *App) keyspaceShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show KEYSPACE", Short: "Show a keyspace and its shards", Args: ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := Call(cmd.Context(), a.Console, a.Control().Keyspaces.GetKeyspace,
				&controlv1.GetKeyspaceRequest{Name: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.PrintProto(res)
			}
			if err := a.keyspaceTable([]*topov1.Keyspace{res.GetKeyspace()}); err != nil {
				return err
			}
			fmt.Fprintln(a.Out)
			return a.shardTable(res.GetShards())
		},
	}
	a.JSONFlag(cmd)
	return cmd
}

func (a *App) keyspaceSet() *cobra.Command {
	var durability string
	cmd := &cobra.Command{
		Use: "set KEYSPACE", Short: "Change a keyspace's durability policy",
		Example: "  pelorus keyspace set commerce --durability cross_cell",
		Args:    ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := parseDurability(durability)
			if err != nil {
				return err
			}
			if d == nil {
				return Usagef("nothing to change: specify --durability")
			}
			res, err := Call(cmd.Context(), a.Console, a.Control().Keyspaces.UpdateKeyspace,
				&controlv1.UpdateKeyspaceRequest{Name: &args[0], Durability: d})
			if err != nil {
				return err
			}
			return a.PrintOutcome(res, "keyspace %s updated", args[0])
		},
	}
	a.JSONFlag(cmd)
	cmd.Flags().StringVar(&durability, "durability", "", durabilityHelp)
	return cmd
}

func (a *App) keyspaceDelete() *cobra.Command {
	var recursive, force bool
	cmd := &cobra.Command{
		Use: "delete KEYSPACE", Short: "Delete a keyspace from the topology, keeping its servers and data",
		Example: "  pelorus keyspace delete staging --recursive",
		Args:    ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.DeleteKeyspaceRequest{Name: &args[0], Recursive: &recursive, Force: &force}
			res, err := Call(cmd.Context(), a.Console, a.Control().Keyspaces.DeleteKeyspace, req)
			if err != nil {
				return err
			}
			return a.PrintOutcome(res, "keyspace %s deleted", args[0])
		},
	}
	a.JSONFlag(cmd)
	cmd.Flags().BoolVar(&recursive, "recursive", false, "also delete the records of the keyspace's shards and tablets")
	cmd.Flags().BoolVar(&force, "force", false,
		"delete the keyspace even if a shard is serving (its queries will fail)")
	return cmd
}
