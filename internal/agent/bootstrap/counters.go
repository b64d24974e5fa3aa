package bootstrap

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// createCountersView returns the statements that let gateways use AUTO_INCREMENT counters. The
// accounts must exist.
func (p *Provisioner) createCountersView() []string {
	return []string{
		"CREATE OR REPLACE DEFINER = " + p.definer() + " " + autoinc.ViewDefinition,
		"GRANT SELECT, INSERT, UPDATE, DELETE ON " + autoinc.View + " TO " + value.String(p.creds.App.User) + "@'%'",
	}
}

// missingCountersView is the part of Missing that checks autoinc.View.
func (p *Provisioner) missingCountersView(ctx context.Context) (string, error) {
	r, err := p.db.Query(ctx, "SELECT 1 FROM mysql.tables_priv WHERE user = "+value.String(p.creds.App.User)+
		" AND CONCAT(db, '.', table_name) = "+value.String(autoinc.View)+
		" AND EXISTS (SELECT 1 FROM information_schema.views WHERE table_schema = '"+SidecarDatabase+"')")
	if err != nil {
		return "", fmt.Errorf("check the view %s: %w", autoinc.View, err)
	}
	if len(r.Rows) == 0 {
		return "the view " + autoinc.View + " is missing", nil
	}
	return "", nil
}
