// Package orchcmd is the part of the command line that is about what the orchestrator does: workflows, recoveries, what is found wrong, and what
// people forbid.
//
// It asks control and prints. It decides nothing.
package orchcmd

import (
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/cli/console"
)

// commands are made for one run of the program.
type commands struct{ *console.Console }

// Commands are the commands of the package.
func Commands(c *console.Console) []*cobra.Command {
	a := &commands{c}
	return []*cobra.Command{
		a.workflowCommand(), a.recoveryCommand(), a.orchestratorCommand(), a.maintenanceCommand(), a.topCommand(), a.verifyCommand(),
		a.reshardCommand(), a.moveTablesCommand(), a.materializeCommand(), a.streamCommand(), a.backfillCommand(), a.changesCommand(),
	}
}
