package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// maxShownTables limits the tables that a line about the trash names.
const maxShownTables = 5

func (a *app) trashCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "trash", Short: "Undo DROP TABLE, DROP DATABASE and TRUNCATE", RunE: helpOnly,
		Long: "The servers keep the rows that these statements remove, for a day unless\n" +
			"\"pelorus keyspace set --trash-period\" has changed that. Empty tables are not kept.",
	}
	cmd.AddCommand(a.trashList(), a.trashRestore(), a.trashPurge())
	return cmd
}

// listDropped returns the entries of a database, or of all for "". It prints the warnings.
func (a *app) listDropped(ctx context.Context, database string) (*controlv1.ListDroppedResponse, error) {
	res, err := call(ctx, a, a.control().Trash.ListDropped, &controlv1.ListDroppedRequest{Database: &database})
	a.warn(res.GetWarnings()...)
	return res, err
}

// printDropped prints entries as a table, followed by their total size.
func (a *app) printDropped(entries []*controlv1.Dropped) error {
	var rows [][]string
	var total uint64
	for _, e := range entries {
		rows = append(rows, []string{
			e.GetId(), formatTime(e.GetTime()), e.GetUser(), e.GetDatabase(), humanize.IBytes(e.GetBytes()),
			formatTime(e.GetExpires()), prose.Clip(strings.Join(strings.Fields(e.GetStatement()), " "), 80),
		})
		total += e.GetBytes()
	}
	head := []string{"ID", "TIME", "USER", "DATABASE", "SIZE", "EXPIRES", "STATEMENT"}
	if err := a.printTable(head, rows); err != nil {
		return err
	}
	fmt.Fprintf(a.Out, "\n%s on the primaries, and as much on each set of replicas\n", humanize.IBytes(total))
	for _, e := range entries {
		if e.Obstacle != nil {
			fmt.Fprintf(a.Out, "%s cannot be restored: %s\n", e.GetId(), e.GetObstacle())
		}
	}
	return nil
}

func (a *app) trashList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list [DATABASE]", Short: "List the statements that can be undone, and the space that they hold",
		Example: "  pelorus undo trash list commerce", Args: rangeArgs(0, 1, "[DATABASE]"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := a.listDropped(cmd.Context(), strings.Join(args, ""))
			if err != nil {
				return err
			}
			if len(args) > 0 && len(res.GetEntries()) == 0 {
				a.warnOfOtherDatabases(cmd.Context())
				return a.printOutcome(res, "the trash has nothing from database %s", args[0])
			}
			if a.JSON || len(res.GetEntries()) == 0 {
				return a.printOutcome(res, "the trash is empty")
			}
			return a.printDropped(res.GetEntries())
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

// warnOfOtherDatabases names the databases that have entries in the trash. A user who finds none
// has often given the name of the keyspace, which is also that of its first database.
func (a *app) warnOfOtherDatabases(ctx context.Context) {
	res, _ := call(ctx, a, a.control().Trash.ListDropped, new(controlv1.ListDroppedRequest)) // it is only advice
	var names []string
	for _, e := range res.GetEntries() {
		names = append(names, e.GetDatabase())
	}
	slices.Sort(names)
	if len(names) > 0 {
		a.warn("this command takes a database, not a keyspace, and the trash has entries from " +
			prose.List(slices.Compact(names), 5) + "; `pelorus undo trash list` shows all")
	}
}

// restoreDropped restores an entry and prints the outcome.
func (a *app) restoreDropped(ctx context.Context, req *controlv1.RestoreDroppedRequest) error {
	res, err := call(ctx, a, a.control().Trash.RestoreDropped, req)
	if err != nil {
		return err
	}
	return a.printRestored(req.GetId(), req.GetDryRun(), res)
}

func (a *app) printRestored(id string, dryRun bool, res *controlv1.RestoreDroppedResponse) error {
	a.warn(res.GetWarnings()...)
	if res.Entry == nil {
		return a.printOutcome(res, "%s is no longer in the trash", id)
	}
	verb := "restored"
	if dryRun {
		verb = "would restore"
	}
	return a.printOutcome(res, "%s %s in database %s: %s", verb, prose.Count(len(res.GetTables()), "table"),
		res.GetDatabase(), prose.List(res.GetTables(), maxShownTables))
}

func (a *app) trashRestore() *cobra.Command {
	req := new(controlv1.RestoreDroppedRequest)
	cmd := &cobra.Command{
		Use: "restore ID", Short: "Bring back what a statement has dropped or truncated",
		Long: "Bring back what a statement has dropped or truncated. No row is overwritten: if the name is taken\n" +
			"or the table has new rows, the command fails, and --into restores under another name.",
		Example: "  pelorus undo trash restore drop-3f9a1c07be52\n" +
			"  pelorus undo trash restore drop-3f9a1c07be52 --into orders_old",
		Args: exactArgs("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Id = &args[0]
			return a.restoreDropped(cmd.Context(), req)
		},
	}
	a.jsonFlag(cmd)
	req.Into = cmd.Flags().String("into", "", "new name of the table, or of a whole database")
	req.Table = cmd.Flags().String("table", "", "restore only this table of the entry")
	req.DryRun = cmd.Flags().Bool("dry-run", false, "check the request, and change nothing")
	return cmd
}

func (a *app) trashPurge() *cobra.Command {
	cmd := &cobra.Command{
		Use: "purge ID", Short: "Release the space of an entry before it expires (irreversible)",
		Example: "  pelorus undo trash purge drop-3f9a1c07be52", Args: exactArgs("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Trash.PurgeDropped,
				&controlv1.PurgeDroppedRequest{Id: &args[0]})
			if err != nil {
				return err
			}
			return a.printOutcome(res, "%s purged; the agents are releasing %s", args[0],
				humanize.IBytes(res.GetEntry().GetBytes()))
		},
	}
	a.jsonFlag(cmd)
	return cmd
}
