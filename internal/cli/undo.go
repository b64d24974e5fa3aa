package cli

import (
	"bufio"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

func (a *app) undoCommand() *cobra.Command {
	req := &undov1.UndoRequest{}
	var onConflict string
	var yes bool
	cmd := &cobra.Command{
		Use: "undo ID", Short: "Reverse a transaction, a DROP, a TRUNCATE or a migration", Args: exactArgs("ID"),
		Long: "Reverse a mistake that \"undo list\" shows. The ID decides how.\n\n" +
			"A transaction is reversed from its row images, on all shards atomically. If a later write has\n" +
			"changed the same values, nothing is changed unless --on-conflict says what to do. A dropped or\n" +
			"truncated table returns from the trash, and a migration is reverted. On a terminal, the\n" +
			"command first shows what it will do, and asks.",
		Example: "  pelorus undo list commerce --table orders\n" +
			"  pelorus undo commerce.t6a1xk-4f9c1e0b7d21 --dry-run\n" +
			"  pelorus undo commerce.t6a1xk-4f9c1e0b7d21 --on-conflict skip",
		RunE: func(cmd *cobra.Command, args []string) error {
			choice, valid := map[string]undov1.OnConflict{
				"fail":      undov1.OnConflict_ON_CONFLICT_UNSPECIFIED,
				"skip":      undov1.OnConflict_ON_CONFLICT_SKIP,
				"overwrite": undov1.OnConflict_ON_CONFLICT_OVERWRITE,
			}[onConflict]
			if !valid {
				return usagef("invalid --on-conflict %q: expected fail, skip or overwrite", onConflict)
			}
			req.By = new(currentUser())
			req.Id = &args[0]
			req.OnConflict = &choice
			return a.runUndo(cmd, req, !yes && !a.JSON && a.canEditLines())
		},
	}
	req.DryRun = cmd.Flags().Bool("dry-run", false, "show the rows and the conflicts, and change nothing")
	cmd.Flags().StringVar(&onConflict, "on-conflict", "fail",
		"for a value that has changed since: fail, skip, or overwrite, which loses that change")
	req.WithoutCascades = cmd.Flags().Bool("without-cascades", false,
		"proceed although rows that a foreign key changed were not recorded; they stay lost")
	req.ByName = cmd.Flags().Bool("by-name", false,
		"write to the tables and columns that have the names now, even if they have replaced the original ones")
	cmd.Flags().StringSliceVar(&req.KeepTriggerChanges, "keep-trigger-changes", nil,
		"tables in which triggers may leave changes, such as the rows of an audit table")
	req.ShownRows = cmd.Flags().Uint32("show", 10, "number of rows to show for each table")
	req.Into = cmd.Flags().String("into", "", "for a DROP or a TRUNCATE: restore under this other name")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask on a terminal")
	cmd.Flags().Bool("wait", true, "wait until the undo has ended, which the command always does")
	a.jsonFlag(cmd)
	cmd.AddCommand(a.undoList(), a.trashCommand())
	return cmd
}

func (a *app) runUndo(cmd *cobra.Command, req *undov1.UndoRequest, asks bool) error {
	send := func(req *undov1.UndoRequest, showsRows bool) error {
		res, err := call(cmd.Context(), a, a.control().Undo.Undo, req)
		switch {
		case err != nil:
		case res.Restore != nil:
			err = a.printRestored(req.GetId(), req.GetDryRun(), res.GetRestore())
		case res.Revert != nil:
			a.waits = true
			err = a.reportMigration(cmd, res.GetRevert(), req.GetDryRun(), true)
		case a.JSON:
			err = a.printProto(res)
		default:
			err = a.printUndo(res, showsRows || res.Refusal != nil, !req.GetDryRun() && res.Refusal == nil)
		}
		if err == nil && res.Refusal != nil {
			refusal := errcode.New(errcode.CannotUndo, req.GetId(), inert(res.GetRefusal()))
			return &codedError{Code: exitRefused, Err: refusal}
		}
		return err
	}
	if !asks || req.GetDryRun() {
		return send(req, true)
	}
	preview := proto.CloneOf(req)
	preview.DryRun = new(true)
	if err := send(preview, true); err != nil {
		return err
	}
	a.flushWarnings()
	fmt.Fprint(a.Out, "Undo this? [y/N] ")
	answer, _ := bufio.NewReader(a.In).ReadString('\n') // the end of the input is a no
	if !slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(answer))) {
		fmt.Fprintln(a.Out, "nothing was changed")
		return nil
	}
	return send(req, false)
}

func (a *app) printUndo(res *undov1.UndoResponse, showsRows, done bool) error {
	if showsRows {
		t := res.GetTransaction()
		fmt.Fprintf(a.Out, "committed %s by %s on %s\n", formatTime(t.GetCommitted()),
			inert(cmp.Or(t.GetUser(), "an unknown user")), prose.List(t.GetShards(), 4))
		for _, statement := range t.GetStatements() {
			fmt.Fprintln(a.Out, "  "+inert(prose.OneLine(statement)))
		}
	}
	for _, t := range res.GetTables() {
		if !showsRows || len(t.GetExamples()) == 0 {
			continue
		}
		fmt.Fprintf(a.Out, "\n%s:\n", inert(t.GetCount().GetDatabase()+"."+t.GetCount().GetTable()))
		header := inertRow(slices.Concat([]string{"ROW"}, t.GetColumns())...)
		if err := a.printTable(header, exampleRows(t)); err != nil {
			return err
		}
	}
	verbs := [3]string{"to insert", "to update", "to delete"}
	if done {
		verbs = [3]string{"inserted", "updated", "deleted"}
	}
	fmt.Fprintln(a.Out)
	for _, t := range res.GetTables() {
		c := t.GetCount()
		counts := nonZero([]uint64{c.GetInserted(), c.GetUpdated(), c.GetDeleted(), t.GetRestored(), t.GetConflicts()},
			verbs[0], verbs[1], verbs[2], "already as before", "changed since")
		fmt.Fprintf(a.Out, "%s: %s\n", inert(c.GetDatabase()+"."+c.GetTable()), cmp.Or(counts, "no net change"))
	}
	for _, note := range res.GetNotes() {
		fmt.Fprintln(a.Out, "note: "+inert(note))
	}
	if done {
		fmt.Fprintln(a.Out, "the transaction is undone")
	}
	return nil
}

// exampleRows returns a line for each row as it is now, and one for what the undo makes of it.
func exampleRows(t *undov1.TableUndo) (rows [][]string) {
	add := func(label string, values []string) {
		if values == nil {
			values = slices.Repeat([]string{"-"}, len(t.GetColumns()))
		}
		row := []string{label}
		for _, v := range values {
			row = append(row, prose.Clip(v, 40))
		}
		rows = append(rows, inertRow(row...))
	}
	for _, e := range t.GetExamples() {
		switch {
		case e.GetConflict():
			add("CHANGED SINCE", e.GetCurrent())
			add("  was before", e.GetBefore())
		case e.GetCurrent() == nil:
			add("insert", e.GetBefore())
		case e.GetBefore() == nil:
			add("delete", e.GetCurrent())
		default:
			add("update", e.GetCurrent())
			add("  back to", e.GetBefore())
		}
	}
	return rows
}

// nonZero joins the counts that are not zero, each with its word.
func nonZero(counts []uint64, words ...string) string {
	var parts []string
	for i, n := range counts {
		if n > 0 {
			parts = append(parts, fmt.Sprint(n, " ", words[i]))
		}
	}
	return strings.Join(parts, ", ")
}

func (a *app) undoList() *cobra.Command {
	req := &undov1.ListUndoableRequest{}
	var since, until string
	cmd := &cobra.Command{
		Use: "list DATABASE", Short: "List the mistakes of a database that can be undone, largest first",
		Args: exactArgs("DATABASE"),
		Example: "  pelorus undo list commerce --min-rows 100\n" +
			"  pelorus undo list commerce --table orders --user ann --since 24h",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			req.Database = &args[0]
			if req.Since, err = parseSince(since, time.Now()); err != nil {
				return err
			}
			if req.Until, err = parseSince(until, time.Now()); err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Undo.ListUndoable, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, m := range res.GetMistakes() {
				rows = append(rows, mistakeRow(m))
				if m.Obstacle != nil {
					res.Notes = append(res.Notes, m.GetId()+" cannot be undone: "+m.GetObstacle())
				}
			}
			err = a.printTable([]string{"ID", "TIME", "USER", "ROWS", "EFFECT", "STATEMENT"}, rows)
			for _, note := range res.GetNotes() {
				fmt.Fprintln(a.Err, "note: "+inert(note))
			}
			return err
		},
	}
	req.Table = cmd.Flags().String("table", "", "list only mistakes that changed this table")
	req.User = cmd.Flags().String("user", "", "list only transactions of this user")
	cmd.Flags().StringVar(&since, "since", "",
		"earliest commit, as a time or a duration ago (default: an hour before --until)")
	cmd.Flags().StringVar(&until, "until", "", "latest commit, as a time or a duration ago (default: now)")
	req.MinRows = cmd.Flags().Uint64("min-rows", 0, "least number of changed rows, counted over all shards")
	req.Inserts = cmd.Flags().Bool("inserts", false, "also list transactions that only inserted rows")
	req.NewestFirst = cmd.Flags().Bool("newest", false, "list the newest first, which reads less of the binlogs")
	req.Limit = cmd.Flags().Uint32("limit", 20, "greatest number of transactions to list, up to 1000")
	a.jsonFlag(cmd)
	return cmd
}

func mistakeRow(m *undov1.Mistake) []string {
	rows := "unknown"
	if m.Rows != nil {
		rows = fmt.Sprint(m.GetRows())
	}
	return inertRow(m.GetId(), formatTime(m.GetTime()), cmp.Or(m.GetUser(), "unknown"), rows, m.GetEffect(),
		shortQuery(prose.OneLine(cmp.Or(m.GetStatement(), "unknown"))))
}
