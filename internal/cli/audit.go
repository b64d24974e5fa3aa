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
		Use: "audit", Short: "Show who did what through the control API", RunE: helpOnly,
	}
	cmd.AddCommand(list)
	return cmd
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
