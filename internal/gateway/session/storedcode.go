package session

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/privilege"
	"github.com/pelorusdb/pelorus/internal/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// checkNewCode refuses the definition of stored code with which a user could exceed its rights. It
// accepts all other statements.
func (s *Session) checkNewCode(q *query) error {
	if err := s.checkRoutineDDL(q); err != nil {
		return err
	}
	x := ddl.Of(q.tree)
	if x == nil || x.Stored == nil || s.user.global.Has(grant.GlobalLevel) {
		return nil
	}
	// An event runs without a gateway, so this cannot wait for a CALL.
	if parse.Lexemes(q.sql, s.back.Mode).Has("EXECUTE") && q.plan.Fast != nil {
		return s.checkDynamicSQL(q.plan.Fast.Database)
	}
	return nil
}

// checkRoutineDDL makes the checks that routineddl.Call relies on. No server checks the user's
// privileges for a statement that goes through that call.
func (s *Session) checkRoutineDDL(q *query) error {
	if q.plan.Class != plan.DDL {
		return nil
	}
	x := routineddl.Header(q.sql, s.back.Mode)
	if x == nil {
		return nil
	}
	database := s.databaseOfDDL(x)
	account := cmp.Or(s.stmt.definer, s.user.account)
	missing := routineddl.Needs(x) &^ account.Grants.On(database, "")
	switch {
	case missing.Has(grant.CreateRoutine):
		return errcode.New(errcode.DatabaseDenied, account.Name.User, database)
	case missing != 0:
		return wire.Errorf(errno.RoutineAccessDenied, "alter routine command denied to user %s for routine '%s.%s'",
			account.Name.SQL(), database, x.Name.Name.Name)
	}
	s.stmt.changesRoutine = true
	return routineddl.Check(q.sql, s.back.Mode)
}

// checkDynamicSQL refuses dynamic SQL in a database, if the user may write in another one on the
// same servers that is spread, or a reference table. No gateway sees that SQL, so it would change
// one shard or one copy only. Package constraint refuses it in a database that has sharded tables
// itself, unless the vschema opts out. It also refuses dynamic SQL that could stop the replicas
// of a merged binlog for other tenants.
func (s *Session) checkDynamicSQL(database string) error {
	snap := s.shared.Targets.Current()
	vschemas := snap.VSchema
	own := vschemas.Database(database)
	if own == nil || !own.AllAtHome() || own.ShardLocal(vschema.Routines) {
		return nil
	}
	for _, other := range vschemas.Databases() {
		if other == own || other.Keyspace != own.Keyspace {
			continue
		}
		if what := privilege.UnsafeTarget(s.user.account.Grants, other); what != "" {
			return errcode.New(errcode.Unsupported, "dynamic SQL for a user who may write "+what,
				"use a user without those grants, grant SHARD_ADMIN, or add routines to shard_local in the vschema of "+
					own.Name)
		}
	}
	if snap.Binlogs[own.Keyspace] != nil && privilege.SharesKeyspace(s.user.account.Grants, vschemas, own.Keyspace) {
		return errcode.New(errcode.Unsupported, "dynamic SQL for a user who shares a merged binlog with other tenants",
			"grant SHARD_ADMIN, or add routines to shard_local in the vschema of "+own.Name)
	}
	return nil
}
