package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
)

// restoreSetup restores the sidecar tables and the server_id if they were changed. It does not
// change the server_id of an adopted server. It skips a server whose data directory was deleted,
// because that server may report its tables as dropped.
func (a *Agent) restoreSetup(ctx context.Context, rp *repl.Repl, database string) error {
	id := uint32(0)
	if a.srv != nil {
		if !a.srv.Initialized() {
			return nil
		}
		id = a.srv.ID()
	}
	problems, err := a.provisioner.Restore(ctx, rp.Flavor(), database, id)
	for _, problem := range problems {
		a.log.Warn("setup_restored", "reason", problem)
	}
	return err
}
