package bootstrap

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// createSchedulerProcedure returns the statements that create fence.SchedulerProcedure, if the
// flavor needs it.
func (p *Provisioner) createSchedulerProcedure(fl *flavor.Flavor) []string {
	if !fl.IsMariaDB() {
		return nil
	}
	definer := "'root'@'localhost'"
	if p.adopted {
		definer = "CURRENT_USER"
	}
	return []string{"CREATE OR REPLACE DEFINER = " + definer + " PROCEDURE " + fence.SchedulerProcedure +
		"(wanted BOOL) SET GLOBAL event_scheduler = IF(wanted AND CONCAT(@@GLOBAL.read_only) IN ('0', 'OFF'), 1, 0)"}
}

// missingSchedulerProcedure is the part of Missing that checks fence.SchedulerProcedure.
func (p *Provisioner) missingSchedulerProcedure(ctx context.Context, fl *flavor.Flavor) (string, error) {
	if !fl.IsMariaDB() {
		return "", nil
	}
	r, err := p.db.Query(ctx,
		"SELECT 1 FROM mysql.proc WHERE CONCAT(db, '.', name) = "+value.String(fence.SchedulerProcedure))
	if err != nil {
		return "", fmt.Errorf("check the procedure %s: %w", fence.SchedulerProcedure, err)
	}
	if len(r.Rows) == 0 {
		return "the procedure " + fence.SchedulerProcedure + " is missing", nil
	}
	return "", nil
}
