package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// restoreSetup restores the sidecar tables, the server_id and the required settings if they were
// changed. It changes no variable of an adopted server. It skips a server whose data directory was
// deleted, because that server may report its tables as dropped.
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
	if err != nil {
		return err
	}
	if err := rp.KeepSettings(ctx); err != nil {
		return err
	}
	return rp.RenewApplier(ctx)
}

// reportSettings adds the required settings that the server lacks to a status.
func (a *Agent) reportSettings(s *tabletv1.FullStatus) {
	if rp, err := a.currentRepl(); err == nil {
		s.WrongSettings = rp.WrongSettings()
	}
	if s.WrongSettings == nil {
		s.Unknowns["wrong_settings"] = "the server's settings have not been read yet"
	}
}
