package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

func (a *app) databaseCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "database", Short: "List, create, drop and move databases, or move tables between them", RunE: helpOnly,
		Long: "A keyspace holds many databases. Each keeps its unsharded tables on one shard, its home.\n" +
			"It exists on the other shards too once it has a sharded table.\n\n" +
			"See docs/guides/databases.md.",
	}
	cmd.AddCommand(a.databaseList(), a.databaseShow(), a.databaseCreate(), a.databaseAdopt(), a.databaseDrop(),
		a.databaseMove(), a.moveTablesCreate(), a.materializeCreate())
	return cmd
}

// databaseFlag adds --database.
func databaseFlag(cmd *cobra.Command, name *string, help string) {
	cmd.Flags().StringVar(name, "database", "", help)
}

// databaseOrders returns the values by which `database list` can sort, highest first.
func databaseOrders() map[string]func(*controlv1.DatabaseSummary) float64 {
	return map[string]func(*controlv1.DatabaseSummary) float64{
		"name":    func(*controlv1.DatabaseSummary) float64 { return 0 }, // the order of the response
		"size":    func(d *controlv1.DatabaseSummary) float64 { return float64(d.GetBytes()) },
		"queries": (*controlv1.DatabaseSummary).GetQueriesPerSecond,
		"time":    (*controlv1.DatabaseSummary).GetQuerySecondsPerSecond,
	}
}

func (a *app) databaseList() *cobra.Command {
	var keyspace, shard, order string
	cmd := &cobra.Command{
		Use: "list", Short: "List databases with their home shards, sizes and load", Args: noArgs,
		Long: "List databases with their home shards, sizes and load.\n\n" +
			"SIZE is the servers' estimate, with indexes. QPS and TIME/S are the statements of the\n" +
			"sessions that use the database, and their total time, per second over the last 30 seconds.\n" +
			"A ? marks what is not known yet.",
		Example: "  pelorus database list --shard=-80 --sort time",
		RunE: func(cmd *cobra.Command, _ []string) error {
			weight := databaseOrders()[order]
			if weight == nil {
				return usagef("--sort must be one of %s",
					strings.Join(slices.Sorted(maps.Keys(databaseOrders())), ", "))
			}
			res, err := call(cmd.Context(), a, a.control().Databases.ListDatabases,
				&controlv1.ListDatabasesRequest{Keyspace: flagIfSet(cmd, "keyspace", keyspace)})
			if err != nil {
				return err
			}
			res.Databases = slices.DeleteFunc(res.Databases, func(d *controlv1.DatabaseSummary) bool {
				return shard != "" && d.GetHomeShard() != shard
			})
			slices.SortStableFunc(res.Databases, func(x, y *controlv1.DatabaseSummary) int {
				return cmp.Compare(weight(y), weight(x))
			})
			if a.JSON {
				return a.printProto(res)
			}
			a.warnOfMissing(res.GetGateways())
			return a.databaseTable(res.GetDatabases()...)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&keyspace, "keyspace", "", "list only the databases of this keyspace")
	cmd.Flags().StringVar(&shard, "shard", "", "list only the databases whose home is on this shard")
	cmd.Flags().StringVar(&order, "sort", "name", "order of the list: name, size, queries or time")
	return cmd
}

// formatKnown formats a value that may be unknown.
func formatKnown[T any](v *T, format func(T) string) string {
	if v == nil {
		return "?"
	}
	return format(*v)
}

func formatCount[T uint32 | uint64](n T) string { return fmt.Sprint(n) }

func (a *app) databaseTable(list ...*controlv1.DatabaseSummary) error {
	rate := func(perSecond float64) string { return fmt.Sprintf("%.1f", perSecond) }
	busy := func(seconds float64) string {
		return formatLatency(durationpb.New(time.Duration(seconds * float64(time.Second))))
	}
	var rows [][]string
	for _, d := range list {
		shards, state := "home", d.GetState()
		if d.GetSpread() {
			shards = "all"
		}
		if d.GetMove() != "" {
			state = "moving (" + d.GetMove() + ")"
		}
		rows = append(rows, []string{
			inert(d.GetName()), d.GetKeyspace(), cmp.Or(d.GetHomeShard(), "-"), shards,
			formatKnown(d.Tables, formatCount), formatKnown(d.Bytes, humanize.IBytes),
			formatKnown(d.QueriesPerSecond, rate), formatKnown(d.QuerySecondsPerSecond, busy), state,
		})
	}
	return a.printTable(
		[]string{"DATABASE", "KEYSPACE", "HOME", "SHARDS", "TABLES", "SIZE", "QPS", "TIME/S", "STATE"}, rows)
}

// maxListedNeighbors limits the databases that `database show` names.
const maxListedNeighbors = 10

func (a *app) databaseShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show DATABASE", Short: "Show a database, and the placement and size of its tables",
		Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Databases.GetDatabase,
				&controlv1.GetDatabaseRequest{Name: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			a.warn(res.GetWarnings()...)
			a.warnOfMissing(res.GetGateways())
			if err := a.databaseTable(res.GetDatabase()); err != nil {
				return err
			}
			if len(res.GetBeside()) > 0 {
				fmt.Fprintf(a.Out, "\nsame home as %s\n", inert(prose.List(res.GetBeside(), maxListedNeighbors)))
			}
			var rows [][]string
			for _, t := range res.GetTables() {
				placement := t.GetPlacement()
				if len(t.GetColumns()) > 0 {
					placement += " by (" + strings.Join(t.GetColumns(), ", ") + ")"
				}
				rows = append(rows, []string{
					inert(t.GetName()), inert(placement), formatKnown(t.Rows, formatCount),
					formatKnown(t.Bytes, humanize.IBytes),
				})
			}
			fmt.Fprintln(a.Out)
			return a.printTable([]string{"TABLE", "PLACEMENT", "ROWS", "SIZE"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

const defaultKeyspaceHelp = "keyspace of the database (default: the cluster's default keyspace)"

func (a *app) databaseCreate() *cobra.Command {
	req := new(controlv1.CreateDatabaseRequest)
	cmd := &cobra.Command{
		Use: "create DATABASE", Short: "Create a database, like CREATE DATABASE",
		Example: "  pelorus database create tenant42 --keyspace shop", Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = &args[0]
			res, err := call(cmd.Context(), a, a.control().Databases.CreateDatabase, req)
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			outcome := "created"
			if res.GetExisted() {
				outcome = "already exists"
			}
			d := res.GetDatabase()
			return a.printOutcome(res, "database %s %s with its home on %s/%s", args[0], outcome, d.GetKeyspace(),
				d.GetHomeShard())
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	req.Keyspace = f.String("keyspace", "", defaultKeyspaceHelp)
	req.AutoSharding = f.Bool("auto-sharding", false, "shard each new table by its primary key, like SHARDING = AUTO")
	req.CharacterSet = f.String("character-set", "", "default character set (default: that of the servers)")
	req.Collation = f.String("collation", "", "default collation")
	req.IfNotExists = f.Bool("if-not-exists", false, "succeed if the database already exists")
	return cmd
}

func (a *app) databaseAdopt() *cobra.Command {
	req := new(controlv1.AdoptDatabaseRequest)
	cmd := &cobra.Command{
		Use: "adopt DATABASE", Short: "Register a database that the servers of one shard already have",
		Example: "  pelorus database adopt wiki --keyspace legacy", Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = &args[0]
			res, err := call(cmd.Context(), a, a.control().Databases.AdoptDatabase, req)
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			d := res.GetDatabase()
			return a.printOutcome(res, "database %s adopted with its home on %s/%s", args[0], d.GetKeyspace(),
				d.GetHomeShard())
		},
	}
	a.jsonFlag(cmd)
	req.Keyspace = cmd.Flags().String("keyspace", "", defaultKeyspaceHelp)
	req.Shard = cmd.Flags().String("shard", "", "shard that has the database (required if there are several)")
	return cmd
}

func (a *app) databaseDrop() *cobra.Command {
	req := new(controlv1.DropDatabaseRequest)
	cmd := &cobra.Command{
		Use: "drop DATABASE", Short: "Drop a database with all its data, like DROP DATABASE",
		Args:    exactArgs("DATABASE"),
		Example: "  pelorus database drop tenant_17",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = &args[0]
			res, err := call(cmd.Context(), a, a.control().Databases.DropDatabase, req)
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			if res.Tables == nil {
				return a.printOutcome(res, "database %s does not exist", args[0])
			}
			return a.printOutcome(res, "database %s dropped with %s", args[0],
				prose.Count(int(res.GetTables()), "table"))
		},
	}
	a.jsonFlag(cmd)
	req.IfExists = cmd.Flags().Bool("if-exists", false, "succeed if the database does not exist")
	return cmd
}
