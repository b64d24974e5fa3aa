package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/insight"
)

func (a *app) activityCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "activity", Short: "Show running statements, lock waits and server load",
		RunE: helpOnly,
	}
	cmd.AddCommand(
		a.activityView("list", "List the running statements and open transactions of all shards", a.printSessions),
		a.activityView("locks", "Show who blocks whom, beginning with the root blockers", a.printLockWaits),
		a.activityView("servers", "Show the CPU, I/O, buffer pool and lag of each server", a.printServerLoads),
		a.activityEnd())
	return cmd
}

func (a *app) activityView(name, short string, show func(*activityv1.GetActivityResponse) error) *cobra.Command {
	req := &activityv1.GetActivityRequest{}
	cmd := &cobra.Command{
		Use: name, Short: short, Args: noArgs, Example: "  pelorus queries activity " + name + " --keyspace commerce",
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Activity.GetActivity, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			a.warnOfUnknown(res.GetMissing())
			return show(res)
		},
	}
	req.Keyspace = cmd.Flags().String("keyspace", "", "ask only the servers of this keyspace")
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) warnOfUnknown(missing []*activityv1.Missing) {
	for _, m := range missing {
		a.warn(fmt.Sprintf("incomplete for %s: %s", m.GetName(), m.GetReason()))
	}
}

// inertRow makes cells that clients have chosen safe for a terminal.
func inertRow(cells ...string) []string {
	for i, cell := range cells {
		cells[i] = inert(prose.OneLine(cell))
	}
	return cells
}

func sessionState(s *activityv1.Session) string {
	switch {
	case s.GetIdle():
		return "idle"
	case len(s.GetWaits()) > 0:
		return "waiting"
	}
	return "running"
}

func (a *app) printSessions(res *activityv1.GetActivityResponse) error {
	var rows [][]string
	for _, s := range res.GetSessions() {
		rows = append(rows, inertRow(s.GetId(), s.GetUser()+"@"+s.GetHost(), s.GetDatabase(), sessionState(s),
			formatDuration(s.GetTime()), formatDuration(s.GetTransactionAge()), prose.List(s.GetShards(), 2),
			shortQuery(prose.OneLine(s.GetStatement()))))
	}
	return a.printTable(
		[]string{"SESSION", "CLIENT", "DATABASE", "STATE", "TIME", "TRANSACTION", "SHARDS", "STATEMENT"}, rows)
}

func (a *app) printLockWaits(res *activityv1.GetActivityResponse) error {
	found := false
	for _, s := range res.GetSessions() {
		if s.GetBlocks() == 0 && len(s.GetWaits()) == 0 {
			continue
		}
		found = true
		line := func(format string, args ...any) {
			fmt.Fprintln(a.Out, strings.Repeat("    ", int(s.GetDepth()))+inert(fmt.Sprintf(format, args...)))
		}
		line("%s@%s, connection %d of %s, %s for %s", s.GetUser(), s.GetHost(), s.GetConnectionId(),
			cmp.Or(s.GetGateway(), s.GetTablet()), sessionState(s), formatDuration(s.GetTime()))
		label := "statement"
		if s.GetIdle() {
			label = "last statement"
		}
		line("  %s: %s", label, cmp.Or(prose.OneLine(s.GetStatement()), "unknown"))
		for _, w := range s.GetWaits() {
			note := ""
			if len(w.GetBlockers()) == 0 {
				note = "; the holder is unknown"
			} else if w.GetInferred() {
				note = "; the holder is inferred"
			}
			line("  waits for %s (%s, %s)%s", w.GetLock(), w.GetShard(), w.GetTablet(), note)
		}
		switch blocked := prose.Count(s.GetBlocks(), "session"); {
		case s.GetBlocks() == 0:
		case s.GetProtection() != "":
			line("  blocks %s, and cannot be ended: %s", blocked, s.GetProtection())
		default:
			line("  blocks %s; to end it: pelorus queries activity end %s", blocked, s.GetId())
		}
	}
	if !found {
		fmt.Fprintln(a.Out, "no server reports a lock wait")
	}
	return nil
}

func formatIfKnown[T any](v *T, format func(T) string) string {
	if v == nil {
		return ""
	}
	return format(*v)
}

func (a *app) printServerLoads(res *activityv1.GetActivityResponse) error {
	percent := func(v float64) string { return fmt.Sprintf("%.1f%%", 100*v) }
	number := func(v float64) string { return fmt.Sprintf("%.0f", v) }
	size := func(v float64) string { return formatSize(uint64(v)) }
	var rows [][]string
	for _, s := range res.GetServers() {
		l := cmp.Or(s.GetLoad(), &activityv1.Load{})
		role := "replica"
		if s.GetPrimary() {
			role = "primary"
		}
		rows = append(rows, []string{
			s.GetTablet(), s.GetShard(), role, formatIfKnown(l.CpuCores, percent),
			formatIfKnown(l.MemoryBytes, formatSize), formatIfKnown(l.StatementsPerSecond, number),
			formatIfKnown(l.ReadBytesPerSecond, size), formatIfKnown(l.WrittenBytesPerSecond, size),
			formatIfKnown(l.SyncsPerSecond, number), formatIfKnown(l.BufferPoolBytes, formatSize),
			formatIfKnown(l.BufferPoolUsed, percent), formatIfKnown(l.BufferPoolDirty, percent),
			formatIfKnown(l.BufferPoolHitRate, percent), formatDuration(s.GetLag()),
		})
	}
	return a.printTable([]string{
		"TABLET", "SHARD", "ROLE", "CPU", "MEMORY", "QPS", "READ/S", "WRITTEN/S", "SYNCS/S", "POOL", "USED", "DIRTY",
		"HITS", "LAG",
	}, rows)
}

func (a *app) activityEnd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "end SESSION", Short: "Disconnect a session and roll back its transaction", Args: exactArgs("SESSION"),
		Long: "Disconnect a session and roll back its transaction on all shards.\n\nCopy SESSION from `pelorus " +
			"queries activity locks` or `list`. The command fails if the listed\ntransaction has already ended. A " +
			"gateway finishes a commit that is in progress.",
		Example: "  pelorus queries activity end client/gw1/10.0.0.2:15306/42/hmx3k0q1ab",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &activityv1.EndSessionRequest{Id: &args[0]}
			res, err := call(cmd.Context(), a, a.control().Activity.EndSession, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "session %s is disconnected; its locks last until it has rolled back", args[0])
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) queriesExplain() *cobra.Command {
	query := &controlv1.ExplainQueryRequest{}
	req := &activityv1.ExplainOnServersRequest{Query: query}
	cmd := &cobra.Command{
		Use: "explain SQL|DIGEST", Short: "Show the gateway's plan and the servers' own plans for a statement",
		Args:    exactArgs("SQL|DIGEST"),
		Example: "  pelorus queries explain --database commerce 'SELECT * FROM customer ORDER BY name'",
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := insight.ParseDigest(args[0]); err == nil {
				query.Digest = &args[0]
			} else {
				query.Sql = &args[0]
			}
			routing, err := call(cmd.Context(), a, a.control().Queries.ExplainQuery, query)
			if err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Activity.ExplainOnServers, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			fmt.Fprintf(a.Out, "Gateway: %s\n", routing.GetPlan().GetPlanType())
			a.printPlanNode(routing.GetPlan().GetRoot(), "  ")
			for _, r := range res.GetRoutes() {
				fmt.Fprintf(a.Out, "\nServers of %s\n", inert(prose.OneLine(r.GetDatabase()+": "+r.GetSql())))
				a.warnOfUnknown(r.GetMissing())
				var rows [][]string
				for _, row := range r.GetRows() {
					rows = append(rows, inertRow(row.GetValues()...))
				}
				if err := a.printTable(r.GetColumns(), rows); err != nil {
					return err
				}
			}
			return nil
		},
	}
	query.Keyspace = cmd.Flags().String("database", "", "default database of the statement")
	req.Shard = cmd.Flags().String("shard", "", "ask only this shard, such as 80- (default: the first eight)")
	a.jsonFlag(cmd)
	return cmd
}
