package accounts

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// procedureChanges returns the statements that install redo.UserProcedure for a user's account, if
// it is missing or of another release. They must precede the account's grants. has are the grants
// that it has now, from which this removes the one that DROP PROCEDURE may revoke.
func (m *Manager) procedureChanges(ctx context.Context, c *dba.Conn, a *account, has grants) ([]string, error) {
	if a.keyspace == "" {
		return nil, nil
	}
	name := redo.UserProcedure(a.User)
	parameters, body := redo.UserDefinition(a.User, m.fl.IsMariaDB())
	version := fmt.Sprintf("%x", sha256.Sum224([]byte(parameters+body)))
	installed, err := c.Query(ctx, "SELECT ROUTINE_COMMENT FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = '"+
		flavor.Sidecar+"' AND ROUTINE_NAME = "+value.String(redo.UserProcedurePrefix+a.User), 1)
	if err != nil || installed.Text(0, 0) == version {
		return nil, err
	}
	delete(has, procedureObject(name))
	create := "CREATE DEFINER = " + a.sql() + " PROCEDURE " + name + parameters + " COMMENT '" + version + "' " + body
	if len(installed.Rows) == 0 {
		return []string{create}, nil
	}
	return []string{a.dropProcedure(), create}, nil
}

func (a *account) dropProcedure() string {
	return "DROP PROCEDURE IF EXISTS " + flavor.Sidecar + "." + value.Ident(redo.UserProcedurePrefix+a.User)
}
