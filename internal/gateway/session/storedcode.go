package session

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// checkNewCode refuses the definition of stored code with which a user who is no administrator
// could exceed its rights. It accepts all other statements.
func (s *Session) checkNewCode(q *query) error {
	x := ddl.Of(q.tree)
	if x == nil || x.Stored == nil || s.user.global.Has(grant.GlobalLevel) {
		return nil
	}
	tokens := parse.Lexemes(q.sql, s.back.Mode)
	if s.back.Mode.MariaDB && isEvaluatedByReaders(x, tokens) {
		return errcode.New(errcode.Unsupported, "a DETERMINISTIC function with SQL SECURITY INVOKER on MariaDB",
			"create it with SQL SECURITY DEFINER or as NOT DETERMINISTIC")
	}
	// An event runs without a gateway, so this cannot wait for a CALL.
	if tokens.Has("EXECUTE") && q.plan.Fast != nil {
		return s.checkDynamicSQL(q.plan.Fast.Database)
	}
	return nil
}

// isEvaluatedByReaders reports whether a statement may define a function that MariaDB calls with
// the privileges of any session that creates or describes a view. It does so for a deterministic
// function in an expression such as REPEAT('a', f()). Gateways describe every view, and replicas
// create it.
func isEvaluatedByReaders(x *parse.DDLStmt, tokens parse.Cursor) bool {
	var isInvoker, isDeterministic bool
	for i := range tokens {
		isInvoker = isInvoker || tokens[i:].Starts("SECURITY", "INVOKER")
		isDeterministic = isDeterministic || tokens[i].Word == "DETERMINISTIC" && tokens.At(i-1).Word != "NOT"
	}
	// ALTER FUNCTION does not show whether the function is deterministic.
	isFunction := slices.Contains([]string{"FUNCTION", "PACKAGE", "PACKAGE BODY"}, x.Object)
	mayBeDeterministic := isDeterministic || x.Verb == "ALTER"
	return isFunction && isInvoker && mayBeDeterministic
}

// checkDynamicSQL refuses dynamic SQL in a compact database, if the user may write in a spread one
// on the same servers. No gateway sees that SQL, and a server cannot exclude index tables from a
// grant on their database. Package constraint refuses it in the spread database itself.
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
	const changesRows = grant.Insert | grant.Update | grant.Delete | grant.Drop | grant.Alter
	for _, other := range vschemas.Databases() {
		isProtected := other.Sharded && other.Keyspace == own.Keyspace && !other.ShardLocal(vschema.Routines)
		if isProtected && s.user.account.Grants.On(other.Name, "")&changesRows != 0 {
			return errcode.New(errcode.Unsupported,
				"dynamic SQL for a user who may write the sharded database "+other.Name,
				"use a user without those grants, grant SHARD_ADMIN, or add routines to shard_local in the vschema of "+
					own.Name)
		}
	}
	return nil
}
