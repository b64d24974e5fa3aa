package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// upgradeData converts the stopped server's data if the binary is of a newer release series. If it
// fails, the server is not launched, so the damage detector sees no exit to blame on the data.
func (a *Agent) upgradeData(ctx context.Context) error {
	needed, err := a.srv.NeedsUpgrade()
	if err != nil || !needed {
		return err
	}
	series := a.srv.Binary().Flavor.Series()
	a.role.mu.Lock()
	a.role.lastError = "the server's data is being upgraded to " + series
	a.role.ready = false
	a.role.mu.Unlock()
	begin := time.Now()
	a.log.Info("server_upgrade_started", "to", series)
	if err := a.srv.Upgrade(ctx); err != nil {
		return fmt.Errorf("upgrade to %s: %w", series, err)
	}
	a.log.Info("server_upgrade_prepared", "to", series, "took", time.Since(begin).Round(time.Millisecond))
	a.resetServerCache()
	return nil
}

// recordDataVersion notes which version runs on a managed server's data. A full disk must not keep
// the server from getting its role, so a failure is only logged.
func (a *Agent) recordDataVersion(running *flavor.Flavor) {
	if a.srv == nil {
		return
	}
	if err := a.srv.RecordVersion(running); err != nil {
		a.log.Warn("a later change of the server's series may go unnoticed", "error", err)
	}
	a.oldSystemTables.Store(new(a.srv.OldSystemTables(running)))
}
