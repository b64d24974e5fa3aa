package bootstrap

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
)

// createBodiesProcedure returns the statements that let gateways read the bodies of the database's
// routines. The accounts must exist.
func (p *Provisioner) createBodiesProcedure(database string) []string {
	if database == "" {
		return nil
	}
	return []string{
		"DROP PROCEDURE IF EXISTS " + infoschema.BodiesProcedure,
		"CREATE DEFINER = " + p.definer() + " PROCEDURE " + infoschema.BodiesProcedure +
			infoschema.BodiesDefinition(database),
		"GRANT EXECUTE ON PROCEDURE " + infoschema.BodiesProcedure + " TO " + value.String(p.creds.App.User) + "@'%'",
	}
}

// missingProcedure is the part of Missing that checks a procedure of the sidecar database, and a
// user's grant on it.
func (p *Provisioner) missingProcedure(ctx context.Context, procedure, user string) (string, error) {
	// The grant can outlive the procedure, so check both.
	name := value.String(procedure)
	r, err := p.db.Query(ctx, "SELECT 1 FROM mysql.procs_priv WHERE user = "+value.String(user)+
		" AND CONCAT(db, '.', routine_name) = "+name+" AND EXISTS (SELECT 1 FROM information_schema.routines "+
		"WHERE routine_schema = "+value.String(flavor.Sidecar)+" AND CONCAT(routine_schema, '.', routine_name) = "+
		name+")")
	if err != nil {
		return "", fmt.Errorf("check the procedure %s: %w", procedure, err)
	}
	if len(r.Rows) == 0 {
		return "the procedure " + procedure + " is missing", nil
	}
	return "", nil
}

// definer returns the administrator's account for a DEFINER clause.
func (p *Provisioner) definer() string {
	if p.adopted {
		return "CURRENT_USER"
	}
	return value.String(p.creds.DBA.User) + "@'%'"
}
