package bootstrap

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
)

// createCounterObjects returns the statements that let gateways, agents and control nodes use
// AUTO_INCREMENT counters. The accounts must exist.
func (p *Provisioner) createCounterObjects(fl *flavor.Flavor) []string {
	creator := p.definer()
	if fl.IsMariaDB() && !p.adopted {
		creator = "root@localhost" // no account of Pelorus has SUPER
	}
	return append(autoinc.CreatorSQL(creator), autoinc.SetupSQL(p.definer(), value.String(p.creds.App.User)+"@'%'",
		value.String(p.creds.Stream.User)+"@'%'")...)
}

// missingCounterObjects is the part of Missing that checks autoinc.View and autoinc.Procedure.
func (p *Provisioner) missingCounterObjects(ctx context.Context) (string, error) {
	r, err := p.db.Query(ctx, "SELECT 1 FROM mysql.tables_priv WHERE user = "+value.String(p.creds.App.User)+
		" AND CONCAT(db, '.', table_name) = "+value.String(autoinc.View)+
		" AND EXISTS (SELECT 1 FROM information_schema.views WHERE table_schema = '"+SidecarDatabase+"')")
	if err != nil {
		return "", fmt.Errorf("check the view %s: %w", autoinc.View, err)
	}
	if len(r.Rows) == 0 {
		return "the view " + autoinc.View + " is missing", nil
	}
	r, err = p.db.Query(ctx, "SELECT 1 FROM information_schema.routines WHERE routine_schema = '"+SidecarDatabase+
		"' AND routine_name = '"+autoinc.CacheCreator+"'")
	if err != nil {
		return "", fmt.Errorf("check the procedure %s: %w", autoinc.CacheCreator, err)
	}
	if len(r.Rows) == 0 {
		return "the procedure " + autoinc.CacheCreator + " is missing", nil
	}
	// The stream account gets its grant last.
	return p.missingProcedure(ctx, autoinc.Procedure, p.creds.Stream.User)
}
