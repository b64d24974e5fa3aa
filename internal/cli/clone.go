package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/backup"
)

func (a *app) tabletClone() *cobra.Command {
	var from string
	var force, wait, fromBackup bool
	cmd := &cobra.Command{
		Use: "clone ALIAS", Short: "Replace a tablet's data with a clone of another tablet",
		Example: "  pelorus tablet clone zone1-103 --from zone1-102",
		Args:    exactArgs("ALIAS"),
		Long: "Replace a tablet's data with a clone of another tablet in the same shard.\n\nErrant transactions, " +
			"which exist only on this tablet, are saved to a file first\n(see `pelorus tablet errant`). The old data " +
			"is kept until the cloned server is\nreplicating, so the disk needs room for both copies.\n\nThe command " +
			"returns once the copy has started. It continues as a background workflow.",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.CloneTabletRequest{
				Alias: &args[0], Donor: flagIfSet(cmd, "from", from), Force: &force, By: new(currentUser()),
			}
			if fromBackup && req.Donor != nil {
				return usagef("--from and --from-backup cannot be combined")
			} else if fromBackup {
				req.Donor = new(backup.Donor)
			}
			res, err := call(cmd.Context(), a, a.control().Fleet.CloneTablet, req)
			if err != nil {
				return err
			}
			if wait {
				return a.waitAndPrint(cmd, res.GetWorkflow(), false)
			}
			return a.reportStarted(cmd, res, res.GetWorkflow(), "clone")
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&from, "from", "",
		"alias of the donor tablet (default: a replica in the same cell; the primary only as a last resort)")
	cmd.Flags().BoolVar(&fromBackup, "from-backup", false,
		"restore the shard's newest backup and its archived binlog instead of copying a tablet")
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the tablet replicates again")
	cmd.Flags().BoolVar(&force, "force", false, "clone even if errant transactions cannot be saved (they will be lost)")
	return cmd
}

func (a *app) tabletErrant() *cobra.Command {
	cmd := &cobra.Command{
		Use: "errant ALIAS [NAME]", Short: "List or print a tablet's saved errant transactions", Args: aliasAndName,
		Long: "List or print a tablet's saved errant transactions.\n\nErrant transactions exist on a tablet but not " +
			"on its primary. Pelorus saves them to\na file before it removes them from the server. Without NAME, " +
			"this command lists\nthose files. With NAME, it prints one file: the binlog events as " +
			"executable\nstatements, with the changed rows in comments.",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 {
				return a.printErrantFile(cmd, args[0], args[1])
			}
			res, err := call(cmd.Context(), a, a.control().Fleet.ListErrant,
				&controlv1.ListErrantRequest{Alias: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, f := range res.GetFiles() {
				rows = append(rows, []string{
					f.GetName(), f.GetSavedAt().AsTime().Format(time.RFC3339), fmt.Sprint(f.GetTransactions()),
					formatErrantTables(f), f.GetPath(), f.GetReason(),
				})
			}
			return a.printTable([]string{"NAME", "SAVED", "TRANSACTIONS", "ROWS", "PATH", "REASON"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

// aliasAndName validates the arguments ALIAS [NAME].
func aliasAndName(cmd *cobra.Command, args []string) error {
	if len(args) < 1 || len(args) > 2 {
		return usagef("%s takes ALIAS and an optional NAME, got %d arguments", cmd.CommandPath(), len(args))
	}
	return nil
}

// formatErrantTables summarizes a file's inserted, updated and deleted rows per table.
func formatErrantTables(f *tabletv1.ErrantFile) string {
	var out []string
	for _, t := range f.GetTables() {
		out = append(out, fmt.Sprintf("%s +%d ~%d -%d", t.GetName(), t.GetInserted(), t.GetUpdated(), t.GetDeleted()))
	}
	return strings.Join(out, ", ")
}

// printErrantFile fetches a file of errant transactions in chunks and prints it.
func (a *app) printErrantFile(cmd *cobra.Command, alias, name string) error {
	var offset uint64
	for {
		res, err := call(cmd.Context(), a, a.control().Fleet.ReadErrant,
			&controlv1.ReadErrantRequest{Alias: &alias, Name: &name, Offset: &offset})
		if err != nil {
			return err
		}
		if len(res.GetData()) == 0 {
			return nil
		}
		if _, err := a.Out.Write(res.GetData()); err != nil {
			return err
		}
		offset += uint64(len(res.GetData()))
	}
}
