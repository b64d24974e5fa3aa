package cli

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// maxQueryColumn is the number of characters of a statement that a table shows.
const maxQueryColumn = 80

func (a *app) queriesCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "queries", Short: "Find expensive, running or stuck statements, and limit them", RunE: helpOnly,
	}
	cmd.AddCommand(a.queriesTop(), a.queriesShow(), a.queriesHot(), a.queriesSlow(), a.queriesExplain(),
		a.queryRuleCommand(), a.activityCommand(), a.transactionCommand())
	return cmd
}

func (a *app) queriesTop() *cobra.Command {
	req := &controlv1.ListDigestsRequest{}
	var order string
	var period periodFlags
	cmd := &cobra.Command{
		Use: "top", Short: "List the statements that took the most time, merged over all gateways", Args: noArgs,
		Example: `  pelorus queries top --since 15m
  pelorus queries top --since 2026-11-21T14:00:00Z --until 2026-11-21T15:00:00Z --sort p99 --database shop
  pelorus queries top --plan-type scatter`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			n := controlv1.DigestOrder_value["DIGEST_ORDER_"+strings.ToUpper(strings.ReplaceAll(order, "-", "_"))]
			if n == 0 {
				return usagef("invalid --sort %q: use total-time, calls, errors, p99, rows, shards or last-seen", order)
			}
			req.Order = new(controlv1.DigestOrder(n))
			if err := period.apply(req, time.Now()); err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Queries.ListDigests, req)
			if err != nil {
				return err
			}
			a.warnOfMissing(res.GetGateways())
			if a.JSON {
				return a.printProto(res)
			}
			a.notePeriod(res.GetPeriod())
			return a.printDigests(res.GetDigests(), true)
		},
	}
	a.jsonFlag(cmd)
	period.register(cmd)
	f := cmd.Flags()
	f.StringVar(&order, "sort", "total-time", "sort by total-time, calls, errors, p99, rows, shards or last-seen")
	req.Limit = f.Uint32("limit", 20, "number of digests to list, at most 1000")
	req.User = f.String("user", "", "list only this user's statements")
	req.Keyspace = new("")
	databaseFlag(cmd, req.Keyspace, "list only the statements of sessions in this database")
	req.PlanType = f.String("plan-type", "",
		"list only this type of plan: single-shard, multi-shard, scatter, join, gather, stored-code, local or none")
	req.Search = f.String("search", "", "list only statements that contain this text")
	return cmd
}

// periodFlags select a period of the history.
type periodFlags struct{ since, until string }

func (p *periodFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.since, "since", "",
		"start of the period: an RFC 3339 time, or an age such as 15m or 2d (default: the start of each gateway)")
	cmd.Flags().StringVar(&p.until, "until", "", "end of the period, in the same form (default: now); needs --since")
}

func (p *periodFlags) apply(req *controlv1.ListDigestsRequest, now time.Time) (err error) {
	if p.since == "" && p.until != "" {
		return usagef("--until needs --since")
	}
	if req.Since, err = parseSince(p.since, now); err != nil {
		return err
	}
	req.Until, err = parseSince(p.until, now)
	return err
}

// notePeriod says what the figures of a period cover. It leaves standard output to the table.
func (a *app) notePeriod(p *controlv1.DigestPeriod) {
	if p == nil {
		return
	}
	fmt.Fprintf(a.Err, "From %s to %s.\n", formatTime(p.GetSince()), formatTime(p.GetUntil()))
	if p.GetOmittedCalls() > 0 {
		fmt.Fprintf(a.Err, "The history omits minor digests with %s and a total time of %s.\n",
			prose.Count(p.GetOmittedCalls(), "call"), formatLatency(p.GetOmittedTime()))
	}
}

func (a *app) warnOfMissing(c *controlv1.GatewayCoverage) {
	for _, g := range c.GetMissing() {
		a.warn(fmt.Sprintf("the figures omit gateway %s: %s", g.GetName(), g.GetReason()))
	}
	if len(c.GetAnswered())+len(c.GetMissing()) == 0 {
		a.warn("no gateway is registered")
	}
}

func (a *app) printDigests(list []*controlv1.QueryDigest, withText bool) error {
	head := []string{"DIGEST", "USER", "KEYSPACE", "CALLS", "ERRORS", "TOTAL", "P50", "P99", "ROWS", "SHARDS", "PLAN"}
	if withText {
		head = append(head, "QUERY")
	}
	var rows [][]string
	for _, d := range list {
		rows = append(rows, []string{
			d.GetDigest(), inert(d.GetUser()), cmp.Or(inert(d.GetKeyspace()), "-"), fmt.Sprint(d.GetCalls()),
			fmt.Sprint(d.GetErrors()), formatLatency(d.GetTotalTime()), formatLatency(d.GetP50()),
			formatLatency(d.GetP99()), fmt.Sprint(d.GetRowsReturned() + d.GetRowsAffected()),
			fmt.Sprintf("%.1f", insight.ShardsPerCall(d)), d.GetPlanType(), shortQuery(d.GetText()),
		}[:len(head)])
	}
	return a.printTable(head, rows)
}

// formatLatency rounds a duration to three digits.
func formatLatency(d *durationpb.Duration) string {
	unit := time.Microsecond
	for d.AsDuration()/1000 >= unit {
		unit *= 10
	}
	return d.AsDuration().Round(unit).String()
}

// inert replaces the characters with which a SQL client could control the operator's terminal.
func inert(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, text)
}

func shortQuery(text string) string {
	if runes := []rune(text); len(runes) > maxQueryColumn {
		text = string(runes[:maxQueryColumn-3]) + "..."
	}
	return inert(text)
}

func (a *app) queriesShow() *cobra.Command {
	var period periodFlags
	cmd := &cobra.Command{
		Use: "show DIGEST", Short: "Show a digest's text, statistics, history, plan and advice",
		Args: exactArgs("DIGEST"), Example: "  pelorus queries show 5f0c2a9e41b7d3c8 --since 2d",
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := insight.ParseDigest(args[0]); err != nil {
				return usagef("%v", err)
			}
			req := &controlv1.ListDigestsRequest{Digest: &args[0], History: new(true)}
			if err := period.apply(req, time.Now()); err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Queries.ListDigests, req)
			// The digest may come from the history, or from a log that is older than the gateways.
			if err == nil && len(res.GetDigests()) == 0 && period == (periodFlags{}) {
				req.Window = durationpb.New(insight.Retention)
				res, err = call(cmd.Context(), a, a.control().Queries.ListDigests, req)
			}
			if err != nil {
				return err
			}
			a.warnOfMissing(res.GetGateways())
			if len(res.GetDigests()) == 0 {
				return errcode.New(errcode.NoSuchDigest, args[0])
			}
			if a.JSON {
				return a.printProto(res)
			}
			a.notePeriod(res.GetPeriod())
			first := res.GetDigests()[0]
			fmt.Fprintf(a.Out, "%s\n\n", inert(first.GetText()))
			if err := a.printDigests(res.GetDigests(), false); err != nil {
				return err
			}
			a.printHistory(res)
			explained, err := call(cmd.Context(), a, a.control().Queries.ExplainQuery,
				&controlv1.ExplainQueryRequest{Digest: &args[0], Keyspace: first.Keyspace})
			if err != nil {
				fmt.Fprintf(a.Out, "\nPlan: unknown: %s\n", inert(err.Error()))
				return nil
			}
			p := explained.GetPlan()
			fmt.Fprintf(a.Out, "\nPlan: %s (%s)\n", p.GetPlanType(), inert(p.GetReason()))
			a.printPlanNode(p.GetRoot(), "  ")
			for _, advice := range p.GetAdvice() {
				fmt.Fprintf(a.Out, "\nAdvice: %s\n", inert(advice.GetText()))
			}
			return nil
		},
	}
	a.jsonFlag(cmd)
	period.register(cmd)
	return cmd
}

// printHistory needs at least one digest.
func (a *app) printHistory(res *controlv1.ListDigestsResponse) {
	unit := "minute"
	if step := res.GetPeriod().GetStep().AsDuration(); step > time.Minute {
		unit = fmt.Sprintf("%.0f minutes", step.Minutes())
	}
	calls := make([]uint64, max(len(res.GetDigests()[0].GetHistory()), 1))
	for _, d := range res.GetDigests() {
		for i, p := range d.GetHistory() {
			calls[min(i, len(calls)-1)] += p.GetCalls()
		}
	}
	fmt.Fprintf(a.Out, "\nCalls per %s, oldest first: %s\n", unit, strings.Trim(fmt.Sprint(calls), "[]"))
}

func (a *app) printPlanNode(n *controlv1.PlanNode, indent string) {
	line := strings.TrimSpace(n.GetOperator() + " " + n.GetDetail())
	if n.GetSql() != "" {
		line += ": " + n.GetSql()
	}
	fmt.Fprintln(a.Out, indent+inert(line))
	for _, in := range n.GetInputs() {
		a.printPlanNode(in, indent+"  ")
	}
}

func (a *app) queriesSlow() *cobra.Command {
	req := &controlv1.ListSlowQueriesRequest{}
	cmd := &cobra.Command{
		Use: "slow", Short: "List the latest statements that exceeded a gateway's --slow-query-time", Args: noArgs,
		Example: "  pelorus queries slow --user analyst",
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Queries.ListSlowQueries, req)
			if err != nil {
				return err
			}
			a.warnOfMissing(res.GetGateways())
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, q := range res.GetQueries() {
				errno := "-"
				if q.Errno != nil {
					errno = strconv.Itoa(int(q.GetErrno()))
				}
				rows = append(rows, []string{
					formatTime(q.GetTime()), formatLatency(q.GetDuration()), q.GetDigest(), inert(q.GetUser()),
					inert(q.GetClientHost()), fmt.Sprint(q.GetRowsReturned() + q.GetRowsAffected()),
					fmt.Sprint(q.GetShards()), errno, shortQuery(q.GetText()),
				})
			}
			return a.printTable(
				[]string{"ENDED", "TOOK", "DIGEST", "USER", "CLIENT", "ROWS", "SHARDS", "ERROR", "QUERY"}, rows)
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	req.Limit = f.Uint32("limit", 20, "number of statements to list, at most 1000")
	req.Digest = f.String("digest", "", "list only this digest")
	req.User = f.String("user", "", "list only this user's statements")
	req.Keyspace = new("")
	databaseFlag(cmd, req.Keyspace, "list only the statements of sessions in this database")
	return cmd
}
