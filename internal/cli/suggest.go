package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// The report of `schema suggest` lists this many expensive statements, and tables that stay.
const listedQueries, listedTables = 10, 10

func (a *app) schemaSuggest() *cobra.Command {
	var queries, output, indexOutput string
	var apply, wait bool
	req := &controlv1.SuggestVSchemaRequest{Source: new(""), NoLookups: new(false), MinBytes: new(int64(0))}
	cmd := &cobra.Command{
		Use: "suggest DATABASE", Short: "Propose which tables to shard, from their sizes, keys and observed queries",
		Long: "Propose which tables to shard, from their sizes, keys and observed queries.\n\n" +
			"The command prints ALTER TABLE ... SHARD BY and CREATE GLOBAL INDEX statements, with its\n" +
			"reasons as SQL comments. It changes nothing without --apply. With --apply, a workflow runs\n" +
			"the statements online, one after another, and goes on if the command ends. --apply changes\n" +
			"nothing if most calls of a table would begin to need all shards, or to fail.\n\n" +
			"With --output, it proposes a vschema for another keyspace instead, to which\n" +
			"`pelorus database move-tables` can move the database.",
		Example: "  pelorus schema suggest shop\n" +
			"  pelorus schema suggest shop --min-size 10GiB --apply --wait\n" +
			"  pelorus schema suggest shop --queries queries.sql --place orders=customer_id\n" +
			"  pelorus schema suggest legacy --output vschema.json",
		Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case apply && output != "":
				return usagef("--apply and --output exclude each other")
			case wait && !apply:
				return usagef("--wait needs --apply")
			}
			req.Database = &args[0]
			req.InPlace = new(output == "")
			if queries != "" {
				text, err := a.readFile(queries)
				if err != nil {
					return err
				}
				req.Queries = new(strings.ToValidUTF8(text, "?"))
			}
			res, err := call(cmd.Context(), a, a.control().Advisor.SuggestVSchema, req)
			if err != nil {
				return err
			}
			if err := writeSuggestion(res, output, indexOutput); err != nil {
				return err
			}
			if !a.JSON {
				printSuggestion(a.Out, res)
			}
			a.warn(res.GetWarnings()...)
			switch harm := describeHarm(res); {
			case harm != "" && apply:
				err = errcode.Refused("--apply has changed nothing in %s, because %s", args[0], harm)
			case harm != "":
				a.warn(harm)
			case apply && len(res.GetStatements()) > 0:
				res.Workflow, err = a.applySuggestion(cmd, args[0], res.GetStatements(), wait)
			}
			if a.JSON {
				err = cmp.Or(err, a.printProto(res))
			}
			return err
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	f.BoolVar(&apply, "apply", false, "run the statements")
	f.BoolVar(&wait, "wait", false, "with --apply, wait until all statements have finished")
	f.Var(newSizeValue(req.MinBytes), "min-size",
		"size from which a table is sharded (default: 1GiB, or 5,000 rows and 5% of the database)")
	f.StringSliceVar(&req.Tables, "tables", nil,
		"comma-separated tables to shard, whatever their size; other tables then count as large only by --min-size")
	f.StringVar(&output, "output", "",
		"propose a vschema for an import into another keyspace, and write it to this file")
	f.StringVar(&indexOutput, "index-output", "", "file to write the CREATE GLOBAL INDEX statements to")
	f.StringVar(&queries, "queries", "", "file of the application's SQL statements, or - for standard input")
	f.StringVar(req.Source, "source", "",
		"whose query digests to use: gateways, servers or none (default: those that saw the application)")
	f.StringToStringVar(&req.Placements, "place", nil,
		"fix a table's placement, as TABLE=COLUMN[,...], TABLE=reference or TABLE=unsharded (repeatable)")
	f.BoolVar(req.NoLookups, "no-indexes", false, "propose no non-unique global indexes")
	return cmd
}

// describeHarm names the placements that make most calls of their tables worse, and says what to
// do. It returns "" if there are none.
func describeHarm(res *controlv1.SuggestVSchemaResponse) string {
	var harmed []string
	for _, t := range res.GetTables() {
		if t.GetHarmful() {
			harmed = append(harmed, fmt.Sprintf("%d of the %s of table %s (%s)", t.GetWorseCalls(),
				prose.Count(t.GetCalls(), "call"), t.GetName(), placementText(t)))
		}
	}
	if harmed == nil {
		return ""
	}
	return strings.Join(harmed, " and ") + " would need all shards or fail; add the key to those statements, " +
		"pass --place TABLE=COLUMN or --place TABLE=unsharded, or accept the cost and run " +
		"ALTER TABLE ... SHARD BY yourself"
}

// writeSuggestion writes the vschema and the statements for indexes to those files that are named.
func writeSuggestion(res *controlv1.SuggestVSchemaResponse, output, indexOutput string) error {
	var creates string
	for _, s := range res.GetStatements() {
		if s.GetIndex() != "" {
			creates += s.GetSql() + ";\n"
		}
	}
	for _, file := range [][2]string{{output, strings.TrimSpace(res.GetVschema()) + "\n"}, {indexOutput, creates}} {
		if file[0] == "" {
			continue
		}
		if err := os.WriteFile(file[0], []byte(file[1]), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// applySuggestion starts the workflow that runs the statements, and returns its latest record.
func (a *app) applySuggestion(
	cmd *cobra.Command, database string, statements []*controlv1.SuggestedStatement, wait bool,
) (*workflowv1.Workflow, error) {
	req := &controlv1.ApplySuggestionRequest{Database: &database, By: new(currentUser())}
	for _, s := range statements { // the journal need not store the reasons
		req.Statements = append(req.Statements,
			&controlv1.SuggestedStatement{Sql: s.Sql, Table: s.Table, Index: s.Index})
	}
	res, err := call(cmd.Context(), a, a.control().Advisor.ApplySuggestion, req)
	if err != nil {
		return nil, err
	}
	w := res.GetWorkflow()
	if !wait {
		fmt.Fprintf(a.Err, "workflow %s runs the statements; follow it with `pelorus workflow show %[1]s --wait`\n",
			w.GetId())
		return w, nil
	}
	if w, err = a.follow(cmd, w); err != nil {
		return w, err
	}
	// outcomeError would say that everything was rolled back.
	if op := w.GetOperation(); op.GetRollback() {
		return w, fmt.Errorf("workflow %s: %s (the earlier statements stay in effect; repeat the command for the rest)",
			w.GetId(), cmp.Or(op.GetError(), "it was canceled"))
	}
	return w, outcomeError(w, false)
}

// comment prints text as SQL comments. A name or a query in it may have line breaks.
func comment(w io.Writer, format string, args ...any) {
	for line := range strings.Lines(fmt.Sprintf(format, args...)) {
		fmt.Fprintln(w, strings.TrimRight("-- "+line, " \n"))
	}
}

// printSuggestion prints a proposal as a script of SQL statements.
func printSuggestion(w io.Writer, res *controlv1.SuggestVSchemaResponse) {
	explain := func(reasons []string, format string, args ...any) {
		comment(w, format, args...)
		for _, reason := range reasons {
			comment(w, "  %s", reason)
		}
	}
	isImport := res.Vschema != nil
	var small []string
	var stuck []*controlv1.SuggestedTable
	for _, t := range res.GetTables() {
		switch {
		case t.GetChanges() && isImport:
			explain(t.GetReasons(), "%s: %s", t.GetName(), placementText(t))
			fmt.Fprintln(w)
		case t.GetChanges():
		case len(t.GetReasons()) > 0:
			stuck = append(stuck, t)
		case t.GetPlacement() == "unsharded":
			small = append(small, t.GetName())
		}
	}
	for _, s := range res.GetStatements() {
		if isImport {
			explain(s.GetReasons(), "%s, in the new keyspace after the move:", s.GetTable())
		} else {
			explain(s.GetReasons(), "%s:", s.GetTable())
		}
		fmt.Fprintf(w, "%s;\n\n", s.GetSql())
	}
	for _, t := range stuck {
		explain(t.GetReasons(), "%s (about %s) stays %s:", t.GetName(), prose.Count(t.GetRows(), "row"),
			placementText(t))
		fmt.Fprintln(w)
	}
	if !isImport && len(res.GetStatements()) == 0 {
		comment(w, "There is nothing to change.")
	}
	if len(small) > 0 {
		comment(w, "%s no sharding: %s.", prose.Count(len(small), "table")+prose.Pick(len(small), " needs", " need"),
			prose.List(small, listedTables))
	}
	printCosts(w, res)
	printReaches(w, res)
}

// printCosts prints what the average call of each used table costs now, and would cost.
func printCosts(w io.Writer, res *controlv1.SuggestVSchemaResponse) {
	var rows string
	for _, t := range res.GetTables() {
		if t.GetCalls() == 0 {
			continue
		}
		change := func(count func(*controlv1.CallCost) float64) string {
			text := func(c *controlv1.CallCost) string {
				if c == nil {
					return "refused"
				}
				return fmt.Sprintf("%.1f", count(c))
			}
			return text(t.GetBefore()) + " -> " + text(t.GetAfter())
		}
		rows += fmt.Sprintf("  %s\t%d\t%s\t%s\t%s\t%d\n", t.GetName(), t.GetCalls(),
			change((*controlv1.CallCost).GetStatements), change((*controlv1.CallCost).GetCommits),
			change((*controlv1.CallCost).GetRoundTrips), t.GetWorseCalls())
	}
	if rows == "" {
		return
	}
	var aligned strings.Builder
	table := tabwriter.NewWriter(&aligned, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "  TABLE\tCALLS\tSTATEMENTS\tCOMMITS\tROUND TRIPS\tWORSE CALLS\n", rows)
	table.Flush()
	comment(w, "Estimated cost of a call on %d shards, before and after:\n%s", res.GetAssumedShards(), aligned.String())
}

func placementText(t *controlv1.SuggestedTable) string {
	if t.Column != nil {
		return fmt.Sprintf("sharded by %s(%s)", t.GetVindex(), t.GetColumn())
	}
	return t.GetPlacement()
}

func printReaches(w io.Writer, res *controlv1.SuggestVSchemaResponse) {
	if res.GetSkippedCalls() > 0 {
		defer comment(w, "Another %s could not be planned and %s not counted.",
			prose.Count(res.GetSkippedCalls(), "call"), prose.Pick(res.GetSkippedCalls(), "is", "are"))
	}
	if res.OneShardShare == nil {
		comment(w, "No queries were observed (source: %s), so the proposal rests on keys and sizes alone.\n"+
			"Run the application through a gateway first, or pass its statements with --queries.", res.GetSource())
		return
	}
	line := func(q *controlv1.QueryReach) {
		comment(w, "  %5.1f%%  %-16s  %.200s", 100*float64(q.GetCalls())/float64(res.GetCalls()), q.GetReach(),
			q.GetText())
	}
	comment(w, "%.1f%% of %s would reach one shard (source: %s).", 100*res.GetOneShardShare(),
		prose.Count(res.GetCalls(), "observed call"), res.GetSource())
	for _, sum := range res.GetReaches() {
		line(sum)
	}
	listed := 0
	for _, q := range res.GetQueries() {
		if q.GetReach() == "one-shard" || q.GetReach() == "pinned-shard" || listed == listedQueries {
			continue
		}
		listed++
		if listed == 1 {
			comment(w, "The most frequent statements that need more:")
		}
		line(q)
	}
}
