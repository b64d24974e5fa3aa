package orchcmd

import (
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/cli/console"
)

// opsCommands builds the commands for workflows, data movement and the orchestrator.
type opsCommands struct{ *console.Console }

// OpsCommands returns the top-level commands for workflows, data movement and the orchestrator.
func OpsCommands(c *console.Console) []*cobra.Command {
	a := &opsCommands{c}
	return []*cobra.Command{
		a.workflowCommand(), a.recoveryCommand(), a.orchestratorCommand(), a.maintenanceCommand(), a.topCommand(), a.verifyCommand(),
		a.reshardCommand(), a.moveTablesCommand(), a.materializeCommand(), a.streamCommand(), a.backfillCommand(), a.changesCommand(),
	}
}
