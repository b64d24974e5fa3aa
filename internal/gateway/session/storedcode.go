package session

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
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

// checkDynamicSQL refuses dynamic SQL in a compact database, if the user may write in a spread one
// on the same servers, or a reference table. No gateway sees that SQL, so it would change one shard
// or one copy only. Package constraint refuses it in the spread database itself.
func (s *Session) checkDynamicSQL(database string) error {
	vschemas := s.shared.Targets.Current().VSchema
	own := vschemas.Database(database)
	if own == nil || own.Sharded || own.ShardLocal(vschema.Routines) {
		return nil
	}
	// Such a user may write on a selected shard anyway.
	if s.user.global.Has(grant.ShardAdmin) {
		return nil
	}
	for _, other := range vschemas.Databases() {
		isBeside := other != own && other.Keyspace == own.Keyspace
		if !isBeside || other.ShardLocal(vschema.Routines) {
			continue
		}
		if what := unsafeTarget(s.user.account.Grants, other); what != "" {
			return errcode.New(errcode.Unsupported, "dynamic SQL for a user who may write "+what,
				"use a user without those grants, grant SHARD_ADMIN, or add routines to shard_local in the vschema of "+
					own.Name)
		}
	}
	return nil
}

// unsafeTarget describes something in db that the user's server account may write, and that only
// gateways can keep consistent. It returns "" if there is nothing.
func unsafeTarget(grants grant.Set, db *vschema.Database) string {
	const changesRows = grant.Insert | grant.Update | grant.Delete | grant.Drop | grant.Alter
	if db.Sharded {
		for _, privileges := range grants.Within(db.Name) {
			if privileges&changesRows != 0 {
				return "the sharded database " + db.Name
			}
		}
	}
	if !db.HasCopies {
		return ""
	}
	for _, t := range db.Tables() {
		// The account has the same privileges on a copy as on its source.
		source := cmp.Or(t.Source, t)
		if len(source.ReferencedBy) > 0 && grants.On(source.Database.Name, source.Name)&changesRows != 0 {
			return "the reference table " + source.String()
		}
	}
	return ""
}
