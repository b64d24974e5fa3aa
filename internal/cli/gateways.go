package cli

import (
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// printGateways prints the gateway section of `status`.
func (a *app) printGateways(res *controlv1.GetStatusResponse) error {
	if why := res.GetGatewaysUnknown(); why != "" {
		fmt.Fprintf(a.Out, "\nThe gateways cannot be listed: %s\n", why)
	}
	var rows [][]string
	for _, g := range res.GetGateways() {
		rows = append(rows, []string{g.GetName(), g.GetCell(), g.GetRelease(), g.GetProblem()})
	}
	for _, g := range res.GetStoppedGateways() {
		remark := "down: it has crashed, or cannot reach etcd"
		if at := g.GetShutDownAt(); at != nil {
			remark = "stopped at " + at.AsTime().Format(time.RFC3339)
		}
		rows = append(rows, []string{g.GetName(), g.GetCell(), g.GetRelease(), remark})
	}
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintln(a.Out)
	return a.printTable([]string{"GATEWAY", "CELL", "RELEASE", "REMARKS"}, rows)
}
