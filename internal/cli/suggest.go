package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/prose"
)

// listedQueries is the number of expensive statements in the report of `vschema suggest`.
const listedQueries = 10

func (a *app) vschemaSuggest() *cobra.Command {
	var queries, output, indexOutput string
	req := &controlv1.SuggestVSchemaRequest{Source: new(""), NoLookups: new(false)}
	cmd := &cobra.Command{
		Use: "suggest KEYSPACE", Short: "Propose a sharded vschema from keys, table sizes and observed queries",
		Long: "Propose a sharded vschema from keys, table sizes and observed queries.\n\n" +
			"The command changes nothing. It prints the vschema on standard output, and its reasons on\n" +
			"standard error. With --output, it prints the reasons on standard output.",
		Example: "  pelorus vschema suggest legacy --output vschema.json\n" +
			"  pelorus vschema suggest legacy --queries queries.sql --place orders=customer_id",
		Args: exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Keyspace = &args[0]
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
			document, creates := strings.TrimSpace(res.GetVschema())+"\n", ""
			for _, x := range res.GetIndexes() {
				creates += x.GetCreateIndex() + ";\n"
			}
			if len(res.GetLookups()) > 0 {
				return errors.New("the control node is of release 0.3, and has proposed lookup vindexes; " +
					"upgrade it, or pass --no-indexes")
			}
			for _, file := range [][2]string{{output, document}, {indexOutput, creates}} {
				if file[0] == "" {
					continue
				}
				if err := os.WriteFile(file[0], []byte(file[1]), 0o644); err != nil {
					return err
				}
			}
			switch {
			case a.JSON:
				return a.printProto(res)
			case output != "":
				printSuggestion(a.Out, res)
			default:
				printSuggestion(a.Err, res)
				_, err = io.WriteString(a.Out, document)
			}
			a.warn(res.GetWarnings()...)
			return err
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	f.StringVar(&output, "output", "", "file to write the vschema to")
	f.StringVar(&indexOutput, "index-output", "", "file to write the CREATE GLOBAL INDEX statements to")
	f.StringVar(&queries, "queries", "", "file of the application's SQL statements, or - for standard input")
	f.StringVar(req.Source, "source", "",
		"whose query digests to use: gateways, servers or none (default: those that saw the application)")
	f.StringToStringVar(&req.Placements, "place", nil,
		"fix a table's placement, as TABLE=COLUMN, TABLE=reference or TABLE=pinned (repeatable)")
	f.BoolVar(req.NoLookups, "no-indexes", false, "propose no non-unique global indexes")
	// These are the names of release 0.3.
	f.StringVar(&indexOutput, "lookup-output", "", "same as --index-output")
	f.BoolVar(req.NoLookups, "no-lookups", false, "same as --no-indexes")
	f.Lookup("lookup-output").Hidden = true
	f.Lookup("no-lookups").Hidden = true
	return cmd
}

func placementText(t *controlv1.SuggestedTable) string {
	if t.Column != nil {
		return fmt.Sprintf("sharded by %s(%s)", t.GetVindex(), t.GetColumn())
	}
	return t.GetPlacement()
}

func printSuggestion(w io.Writer, res *controlv1.SuggestVSchemaResponse) {
	for _, t := range res.GetTables() {
		fmt.Fprintf(w, "%s (about %s): %s\n", t.GetName(), prose.Count(t.GetRows(), "row"), placementText(t))
		for _, reason := range t.GetReasons() {
			fmt.Fprintln(w, "  "+reason)
		}
	}
	for _, x := range res.GetIndexes() {
		fmt.Fprintf(w, "%s: global index on %s\n  %s\n  After moving the tables, run in the new keyspace: %s\n",
			x.GetTable(), x.GetColumn(), x.GetReason(), x.GetCreateIndex())
	}
	printReaches(w, res)
	if len(res.GetObstacles()) > 0 {
		fmt.Fprintln(w, "\nThese objects rule out a better vschema:")
		for _, obstacle := range res.GetObstacles() {
			fmt.Fprintln(w, "  "+obstacle)
		}
		fmt.Fprintln(w, "Without them, these tables would be placed differently:")
		for _, t := range res.GetUnobstructed() {
			fmt.Fprintf(w, "  %s: %s\n", t.GetName(), placementText(t))
		}
	}
}

func printReaches(w io.Writer, res *controlv1.SuggestVSchemaResponse) {
	if res.GetSkippedCalls() > 0 {
		defer fmt.Fprintf(w, "Another %s could not be planned and %s not counted.\n",
			prose.Count(res.GetSkippedCalls(), "call"), prose.Pick(res.GetSkippedCalls(), "is", "are"))
	}
	if res.OneShardShare == nil {
		fmt.Fprintln(w, "\nNo queries were observed, so the proposal rests on keys and sizes alone.\n"+
			"Run the application through a gateway first, or pass its statements with --queries.")
		return
	}
	line := func(q *controlv1.QueryReach) {
		fmt.Fprintln(w, strings.TrimRight(fmt.Sprintf("  %5.1f%%  %-16s  %.200s",
			100*float64(q.GetCalls())/float64(res.GetCalls()), q.GetReach(), q.GetText()), " "))
	}
	fmt.Fprintf(w, "\n%.1f%% of %s would reach one shard (source: %s).\n", 100*res.GetOneShardShare(),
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
			fmt.Fprintln(w, "The most frequent statements that need more:")
		}
		line(q)
	}
}
