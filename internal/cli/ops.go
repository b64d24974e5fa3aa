package cli

import (
	"github.com/spf13/cobra"
)

// opsCommands builds the commands for workflows, data movement and the orchestrator.
type opsCommands struct{ *Console }

// OpsCommands returns the top-level commands for workflows, data movement and the orchestrator.
func OpsCommands(c *Console) []*cobra.Command {
	a := &opsCommands{c}
	return []*cobra.Command{
		a.workflowCommand(), a.recoveryCommand(), a.orchestratorCommand(), a.maintenanceCommand(), a.topCommand(),
		a.verifyCommand(),
		a.reshardCommand(), a.moveTablesCommand(), a.materializeCommand(), a.streamCommand(), a.backfillCommand(),
		a.changesCommand(),
	}
}
