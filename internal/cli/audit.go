package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
)

func (a *app) auditCommand() *cobra.Command {
	var wholeCluster bool
	list := &cobra.Command{
		Use: "list", Short: "List the control node's recent audit entries, newest first", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if wholeCluster {
				return a.printClusterAudit(cmd.Context())
			}
			entries, err := a.fetchAudit(cmd.Context())
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printJSON(entries)
			}
			var rows [][]string
			for _, e := range entries {
				row := []string{e.Time.Format(time.RFC3339), e.Actor, e.Action, e.Object, string(e.Result), e.Detail}
				for i, cell := range row {
					if !strconv.CanBackquote(cell) { // a denied caller must not write to the terminal
						row[i] = strconv.Quote(cell)
					}
				}
				rows = append(rows, row)
			}
			return a.printTable([]string{"TIME", "ACTOR", "ACTION", "OBJECT", "RESULT", "DETAIL"}, rows)
		},
	}
	a.jsonFlag(list)
	list.Flags().BoolVar(&wholeCluster, "cluster", false, "include other control nodes, gateways and agents")
	cmd := &cobra.Command{
		Use: "audit", Short: "Show who did what, and choose the audited tables", RunE: helpOnly,
	}
	cmd.AddCommand(list, a.auditTableCommand())
	return cmd
}

func (a *app) auditTableCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "table", Short: "Choose the tables whose reads and writes gateways record", RunE: helpOnly,
	}
	var reads, writes bool
	set := &cobra.Command{
		Use: "set TABLE", Short: "Audit the reads or writes of a table", Args: exactArgs("TABLE"),
		Long: "Audit the reads or writes of a table.\n\nTABLE is DATABASE.TABLE, or DATABASE.* for all tables of a " +
			"database. The flags replace\nits earlier setting, and apply to the next statement of every session.",
		Example: "  pelorus security audit table set commerce.customer --reads --writes\n" +
			"  pelorus security audit table set 'billing.*' --writes",
		RunE: func(cmd *cobra.Command, args []string) error {
			if !reads && !writes {
				return usagef("give --reads, --writes or both")
			}
			return a.setAuditedTable(cmd.Context(),
				&topov1.AuditedTable{Table: &args[0], Reads: &reads, Writes: &writes})
		},
	}
	set.Flags().BoolVar(&reads, "reads", false, "record the statements that read the table")
	set.Flags().BoolVar(&writes, "writes", false, "record the statements that change its rows or its definition")
	remove := &cobra.Command{
		Use: "delete TABLE", Short: "Remove the audit setting of a table", Args: exactArgs("TABLE"),
		Example: "  pelorus security audit table delete commerce.customer",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.setAuditedTable(cmd.Context(),
				&topov1.AuditedTable{Table: &args[0], Reads: new(false), Writes: new(false)})
		},
	}
	list := &cobra.Command{
		Use: "list", Short: "List the audited tables", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Queries.ListAuditedTables,
				&controlv1.ListAuditedTablesRequest{})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, t := range res.GetTables() {
				rows = append(rows, inertRow(t.GetTable(), auditedAccess(t)))
			}
			return a.printTable([]string{"TABLE", "AUDITED"}, rows)
		},
	}
	for _, sub := range []*cobra.Command{set, list, remove} {
		a.jsonFlag(sub)
		cmd.AddCommand(sub)
	}
	return cmd
}

func (a *app) setAuditedTable(ctx context.Context, setting *topov1.AuditedTable) error {
	res, err := call(ctx, a, a.control().Queries.SetAuditedTable, &controlv1.SetAuditedTableRequest{Setting: setting})
	if err != nil {
		return err
	}
	a.warn(res.GetWarnings()...)
	if !setting.GetReads() && !setting.GetWrites() {
		return a.printOutcome(res, "%s has no audit setting of its own", setting.GetTable())
	}
	return a.printOutcome(res, "%s of %s are audited", auditedAccess(setting), setting.GetTable())
}

func auditedAccess(t *topov1.AuditedTable) string {
	switch {
	case t.GetReads() && t.GetWrites():
		return "reads and writes"
	case t.GetReads():
		return "reads"
	}
	return "writes"
}

func (a *app) printClusterAudit(ctx context.Context) error {
	res, err := call(ctx, a, a.control().Activity.ListAudit, &activityv1.ListAuditRequest{})
	if err != nil {
		return err
	}
	a.warnOfUnknown(res.GetMissing())
	if a.JSON {
		return a.printProto(res)
	}
	var rows [][]string
	for _, e := range res.GetEntries() {
		rows = append(rows, inertRow(formatTime(e.GetTime()), e.GetProcess(), e.GetActor(), e.GetAction(),
			e.GetObject(), e.GetResult(), e.GetDetail()))
	}
	return a.printTable([]string{"TIME", "PROCESS", "ACTOR", "ACTION", "OBJECT", "RESULT", "DETAIL"}, rows)
}

func (a *app) fetchAudit(ctx context.Context) (entries []audit.Entry, _ error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(a.Timeout, controlStallLimit))
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, a.controlURL()+"/audit", nil)
	if err != nil {
		return nil, err
	}
	resp, err := controlHTTP{a}.Do(req)
	if err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil,
			fmt.Errorf(
				"read the audit log: %s; it needs a current control node and an admin's --token or PELORUS_TOKEN",
				resp.Status)
	}
	err = json.NewDecoder(resp.Body).Decode(&entries)
	return entries, err
}
