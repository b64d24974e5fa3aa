package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// maxShedRows limits the table of shed statements in the status.
const maxShedRows = 10

// printOverload prints what the gateways shed, queue and block. It prints nothing if all of them
// have reported, and none has a problem.
func (a *app) printOverload(status *controlv1.GetStatusResponse) error {
	overload := status.GetOverload()
	if overload == nil && len(status.GetGateways()) > 0 {
		fmt.Fprintln(a.Out, "\nIt is unknown whether the gateways shed statements: the control node has no report.")
	}
	if missing := overload.GetGateways().GetMissing(); len(missing) > 0 {
		fmt.Fprintln(a.Out)
		for _, g := range missing {
			fmt.Fprintf(a.Out, "It is unknown whether %s sheds statements: %s\n", g.GetName(), inert(g.GetReason()))
		}
	}
	for _, p := range overload.GetProblems() {
		fmt.Fprintf(a.Out, "\n%s: %s\n", prose.List(p.GetScopes(), 8), strings.ReplaceAll(p.GetMessage(), "\n", "\n  "))
		if text := p.GetCause().GetText(); text != "" {
			fmt.Fprintf(a.Out, "    %s\n", inert(text))
		}
		for _, r := range p.GetRemedies() {
			fmt.Fprintf(a.Out, "  To %s:\n    %s\n", r.GetPurpose(), r.GetCommand())
		}
	}
	return a.printShedStatements(overload.GetServers())
}

// printShedStatements lists the statements that are shed most. They can differ from the cause.
func (a *app) printShedStatements(servers []*controlv1.ServerQueue) error {
	type shedFlow struct {
		*controlv1.FlowQueue
		tablet string
	}
	var flows []shedFlow
	for _, s := range servers {
		for _, f := range s.GetFlows() {
			if f.GetShed() > 0 && insight.IsShedding(s) {
				flows = append(flows, shedFlow{f, s.GetTablet()})
			}
		}
	}
	if len(flows) == 0 {
		return nil
	}
	slices.SortStableFunc(flows, func(a, b shedFlow) int { return cmp.Compare(b.GetShed(), a.GetShed()) })
	var rows [][]string
	for _, f := range flows[:min(len(flows), maxShedRows)] {
		w := f.GetWorkload()
		rows = append(rows, inertRow(f.tablet, fmt.Sprint(f.GetShed()), fmt.Sprint(f.GetWaiting()),
			fmt.Sprint(f.GetRunning()), w.GetUser(), w.GetDatabase(), w.GetDigest(), shortQuery(w.GetText())))
	}
	fmt.Fprintln(a.Out)
	return a.printTable([]string{"TABLET", "SHED", "WAITING", "RUNNING", "USER", "DATABASE", "DIGEST", "QUERY"}, rows)
}
