package cli

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

func (a *app) indexCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "index", Short: "List and rebuild global indexes", RunE: helpOnly}
	cmd.AddCommand(a.indexList(), a.indexRebuild())
	return cmd
}

func (a *app) indexList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list DATABASE", Short: "List the global indexes of a database with their state and progress",
		Args: exactArgs("DATABASE"), Example: "  pelorus schema index list commerce",
		Long: "List the global indexes of a database with their state and progress.\n\nGateways use an index that is " +
			"readable. For one that is pending, building or refused,\nstatements use all shards instead.",
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Keyspaces.ListIndexes,
				&controlv1.ListIndexesRequest{Database: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, x := range res.GetIndexes() {
				scanned := ""
				if x.RowsScanned != nil {
					scanned = strconv.FormatInt(x.GetRowsScanned(), 10)
				}
				rows = append(rows, []string{
					x.GetTable(), x.GetName(), strconv.FormatBool(x.GetUnique()), x.GetState(), scanned,
					x.GetWorkflow(), x.GetDetail(),
				})
			}
			return a.printTable([]string{"TABLE", "INDEX", "UNIQUE", "STATE", "SCANNED", "WORKFLOW", "DETAIL"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) indexRebuild() *cobra.Command {
	var opts operationFlags
	cmd := &cobra.Command{
		Use: "rebuild DATABASE.TABLE", Short: "Replace the global indexes of a table with new ones, online",
		Args: exactArgs("DATABASE.TABLE"), Example: "  pelorus schema index rebuild commerce.customer --wait",
		Long: "Replace the global indexes of a table with new ones, online.\n\nThe new indexes have no orphaned " +
			"entries. Gateways use the old ones until the new ones\nare complete. A control node does this by itself " +
			"when most entries are orphans.",
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, table, ok := strings.Cut(args[0], ".")
			if !ok {
				return usagef("specify the table as DATABASE.TABLE")
			}
			res, err := call(cmd.Context(), a, a.control().Keyspaces.RebuildIndexes,
				&controlv1.RebuildIndexesRequest{
					Database: &keyspace, Table: &table, By: new(currentUser()), DryRun: &opts.dryRun,
				})
			if err != nil {
				return err
			}
			if !opts.wait && !opts.dryRun {
				return a.reportStarted(cmd, res, res.GetWorkflow(), "index")
			}
			return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is building the indexes")
		},
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait until the new indexes are readable")
	return cmd
}
