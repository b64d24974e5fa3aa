package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// durabilityAuto is displayed for a keyspace that has no explicit durability policy.
const durabilityAuto = "auto"

func formatDurability(d topov1.Durability) string {
	return cmp.Or(formatEnum(d.String(), "DURABILITY_"), durabilityAuto)
}

const durabilityHelp = "durability policy: none (a failover can lose commits), semi_sync (a replica acknowledges " +
	"each commit) or cross_cell (a replica in another cell does); if never set, it is " + durabilityAuto +
	": semi_sync in shards where two replicas can acknowledge"

const primaryCellsHelp = "comma-separated cells in which the primaries belong; if empty, any cell"

func parseDurability(word string) (*topov1.Durability, error) {
	if word == "" {
		return nil, nil
	}
	v, ok := topov1.Durability_value["DURABILITY_"+strings.ToUpper(strings.ReplaceAll(word, "-", "_"))]
	if !ok || v == 0 {
		return nil, usagef("invalid durability %q: must be none, semi_sync or cross_cell", word)
	}
	return topov1.Durability(v).Enum(), nil
}

func (a *app) keyspaceCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "keyspace", Short: "Manage keyspaces", RunE: helpOnly}
	cmd.AddCommand(a.keyspaceCreate(), a.keyspaceList(), a.keyspaceShow(), a.keyspaceSet(), a.keyspaceDelete())
	return cmd
}

func (a *app) keyspaceCreate() *cobra.Command {
	var dbName, durability string
	var shards, primaryCells []string
	var ifNotExists bool
	cmd := &cobra.Command{
		Use: "create KEYSPACE", Short: "Create a keyspace and, optionally, its shards",
		Example: "  pelorus keyspace create commerce --shards=-80,80- --durability semi_sync",
		Args:    exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := parseDurability(durability)
			if err != nil {
				return err
			}
			req := &controlv1.CreateKeyspaceRequest{
				Name: &args[0], DbName: flagIfSet(cmd, "db-name", dbName), Durability: d, Shards: shards,
				IfNotExists: &ifNotExists, PrimaryCells: primaryCells,
			}
			existed := false
			if ifNotExists {
				// The response does not say whether the keyspace is new. This read only chooses the
				// message, so errors are left for the creation to report.
				_, err := call(cmd.Context(), a, a.control().Keyspaces.GetKeyspace,
					&controlv1.GetKeyspaceRequest{Name: &args[0]})
				existed = err == nil
			}
			res, err := call(cmd.Context(), a, a.control().Keyspaces.CreateKeyspace, req)
			if err != nil {
				return err
			}
			var names []string
			for _, shard := range res.GetShards() {
				if shard.GetServing() {
					names = append(names, shard.GetName())
				}
			}
			if problem := doctor.PartitionProblem(names); problem != "" && len(shards) > 0 {
				a.warn(problem + "; rows in a gap cannot be stored until pelorus shard create fills it")
			}
			if existed {
				return a.printOutcome(res, "keyspace %s already exists and has %s", args[0],
					prose.Count(len(res.GetShards()), "shard"))
			}
			return a.printOutcome(res, "keyspace %s created with %s", args[0],
				prose.Count(len(res.GetShards()), "shard"))
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&dbName, "db-name", "", "database name on the MySQL servers (default: the keyspace name)")
	cmd.Flags().StringVar(&durability, "durability", "", durabilityHelp)
	cmd.Flags().StringSliceVar(&primaryCells, "primary-cells", nil, primaryCellsHelp)
	cmd.Flags().StringSliceVar(&shards, "shards", nil,
		"comma-separated key ranges of the shards to create, such as -80,80-")
	cmd.Flags().BoolVar(&ifNotExists, "if-not-exists", false,
		"succeed if the keyspace already exists, and create any missing shards")
	return cmd
}

func (a *app) keyspaceList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List keyspaces", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Keyspaces.ListKeyspaces,
				&controlv1.ListKeyspacesRequest{})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.keyspaceTable(res.GetKeyspaces(), res.GetDatabases())
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

// keyspaceTable prints keyspaces. counts has the numbers of their databases, which are 0 if
// unknown.
func (a *app) keyspaceTable(list []*topov1.Keyspace, counts map[string]uint32) error {
	var rows [][]string
	for _, k := range list {
		db := k.GetDbName()
		if db == "" {
			db = k.GetName()
		}
		if n := counts[k.GetName()]; n > 1 {
			db += fmt.Sprintf(" and %d more", n-1)
		}
		rows = append(rows, []string{
			k.GetName(), db, formatDurability(k.GetDurability()), formatTime(k.GetCreatedAt()),
		})
	}
	return a.printTable([]string{"KEYSPACE", "DATABASE", "DURABILITY", "CREATED"}, rows)
}

func (a *app) keyspaceShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show KEYSPACE", Short: "Show a keyspace and its shards", Args: exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Keyspaces.GetKeyspace,
				&controlv1.GetKeyspaceRequest{Name: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			counts := map[string]uint32{args[0]: res.GetDatabases()}
			if err := a.keyspaceTable([]*topov1.Keyspace{res.GetKeyspace()}, counts); err != nil {
				return err
			}
			if cells := res.GetKeyspace().GetPrimaryCells().GetNames(); len(cells) > 0 {
				fmt.Fprintf(a.Out, "\nprimary cells: %s\n", strings.Join(cells, ", "))
			}
			fmt.Fprintln(a.Out)
			return a.shardTable(res.GetShards())
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) keyspaceSet() *cobra.Command {
	var durability, trashPeriod string
	var primaryCells []string
	var makeDefault, diskCheck bool
	cmd := &cobra.Command{
		Use: "set KEYSPACE", Short: "Change a keyspace's settings, or make it the default",
		Example: "  pelorus keyspace set commerce --durability cross_cell\n  pelorus keyspace set tenants --default",
		Args:    exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := parseDurability(durability)
			if err != nil {
				return err
			}
			setsDiskCheck := cmd.Flags().Changed("disk-check")
			hasSetting := d != nil || trashPeriod != "" || setsDiskCheck
			setsPrimaryCells := cmd.Flags().Changed("primary-cells")
			if !hasSetting && !setsPrimaryCells && !makeDefault {
				return usagef("nothing to change: specify --durability, --primary-cells, --trash-period, " +
					"--disk-check or --default")
			}
			req := &controlv1.UpdateKeyspaceRequest{Name: &args[0], Durability: d, MakeDefault: &makeDefault}
			if setsPrimaryCells {
				req.PrimaryCells = &topov1.NameList{Names: primaryCells}
			}
			if setsDiskCheck {
				req.SkipsDiskCheck = new(!diskCheck)
			}
			if trashPeriod != "" {
				period, err := spec.Duration(trashPeriod).Parse()
				if err != nil {
					return usagef("--trash-period %v", err)
				}
				req.TrashPeriod = durationpb.New(period)
			}
			res, err := call(cmd.Context(), a, a.control().Keyspaces.UpdateKeyspace, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "keyspace %s updated", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&durability, "durability", "", durabilityHelp)
	cmd.Flags().StringSliceVar(&primaryCells, "primary-cells", nil, primaryCellsHelp)
	cmd.Flags().StringVar(&trashPeriod, "trash-period", "",
		"how long DROP and TRUNCATE can be undone, such as 12h or 7d; 0 keeps nothing (initially 1d)")
	cmd.Flags().BoolVar(&diskCheck, "disk-check", true,
		"refuse bulk work that is not expected to fit; if false, it starts, and still pauses on a nearly full disk")
	cmd.Flags().BoolVar(&makeDefault, "default", false,
		"use this keyspace for CREATE DATABASE in a session without a database (default: the oldest keyspace)")
	return cmd
}

func (a *app) keyspaceDelete() *cobra.Command {
	var recursive, force bool
	cmd := &cobra.Command{
		Use: "delete KEYSPACE", Short: "Delete a keyspace from the topology, keeping its servers and data",
		Example: "  pelorus keyspace delete staging --recursive",
		Args:    exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.DeleteKeyspaceRequest{Name: &args[0], Recursive: &recursive, Force: &force}
			res, err := call(cmd.Context(), a, a.control().Keyspaces.DeleteKeyspace, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "keyspace %s deleted", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&recursive, "recursive", false,
		"also delete the records of the keyspace's shards, tablets and databases")
	cmd.Flags().BoolVar(&force, "force", false,
		"delete the keyspace even if a shard is serving (its queries will fail)")
	return cmd
}
