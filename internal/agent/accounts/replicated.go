package accounts

import (
	"context"
	"fmt"
	"regexp"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

var userAccountPattern = regexp.MustCompile(`\b` + flavor.UserAccountPrefix + `[a-z0-9]{0,9}_[a-z2-7]{16}\b`)

// Unblock creates a dropped user's account, without privileges, if the applier has stopped at a
// statement that names it. Servers let any account run statements such as SET DEFAULT ROLE on
// itself, and write them to the binlog. The agent's next retry of the applier then succeeds.
// Call it after a Sync that knew the users.
func (m *Manager) Unblock(ctx context.Context) error {
	r, err := m.cfg.DB.Query(ctx, m.fl.ApplierErrorsQuery())
	if err != nil {
		return fmt.Errorf("read the applier's error: %w", err)
	}
	found, err := m.readAccounts(ctx, "%")
	if err != nil {
		return err
	}
	for i := range r.Rows {
		name := userAccountPattern.FindString(r.Map(i)["Last_SQL_Error"])
		if _, exists := found[name]; name != "" && !exists && m.users[name] == nil {
			m.cfg.Log.Info("creating the account of a dropped user for the applier", "account", name)
			_, err := m.repair(ctx, []*account{m.retiredAccount(name)}, found)
			return err
		}
	}
	return nil
}
