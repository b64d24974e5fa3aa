package ddl

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// checkNewCode refuses the definition of stored code with which a user could exceed its rights. It
// accepts all other statements.
func (r *Runner) checkNewCode(q Statement) error {
	if err := r.checkRoutineDDL(q); err != nil {
		return err
	}
	x := sqlddl.Of(q.Tree)
	definesCode := x != nil && x.Stored != nil
	if !definesCode && !isCompound(q.Tree) {
		return nil
	}
	// The first word is left out, so that an ALTER EVENT statement is not taken for one in a body.
	code := parse.Lexemes(q.SQL, r.back.Mode)
	if definesCode {
		code = code.Within(x.Range())
		code.Next()
	}
	database := r.back.Route.Scope.Database
	if definesCode {
		database = r.databaseOfDDL(x)
	}
	// This concerns the procedure's callers, so it also applies to an administrator's statement.
	if r.meta.Grants().Global().Has(grant.GlobalLevel) {
		return r.checkInvoker(x, code, database)
	}
	// A running event could call the code before the agents have blocked it. So this cannot wait
	// for a CALL.
	if code.Has("EXECUTE") && q.Plan.Fast != nil {
		if err := r.CheckDynamicSQL(q.Plan.Fast.Database); err != nil {
			return err
		}
	}
	account := cmp.Or(r.stmt.definer, r.meta.User.Account())
	if privilege.AltersEvent(code) {
		if threat := r.threatOf(account, database); threat != "" {
			return errcode.New(errcode.Unsupported, "ALTER EVENT in stored code for a user who may write "+threat,
				"send it as a statement of its own, or grant SHARD_ADMIN")
		}
	}
	if definesCode && x.Object == "EVENT" && x.Verb == "ALTER" {
		return r.checkAlterEvent(x, account, database)
	}
	return r.checkInvoker(x, code, database)
}

// checkSetPassword refuses to define code with which a server account could open itself to logins.
// MySQL refuses the statement itself.
func (r *Runner) checkSetPassword(q Statement) error {
	x := sqlddl.Of(q.Tree)
	definesCode := x != nil && x.Stored != nil
	if definesCode && r.back.Mode.MariaDB && props.SetsPassword(parse.Lexemes(q.SQL, r.back.Mode)) {
		return errcode.New(errcode.Unsupported, props.PasswordFeature+" in stored code",
			"send it as a statement of its own")
	}
	return nil
}

// isCompound reports whether a statement is one of MariaDB's, such as BEGIN NOT ATOMIC.
func isCompound(stmt parse.Statement) bool {
	x, ok := props.Body(stmt).(*parse.OtherStmt)
	return ok && props.IsCompound(x)
}

// threatOf describes what dynamic SQL in a database could damage under a user's account, or returns
// "".
func (r *Runner) threatOf(user *users.Account, database string) string {
	snap := r.meta.Targets.Current()
	own := snap.VSchema.Database(database)
	if own == nil {
		return ""
	}
	if threat := privilege.DynamicSQLThreat(user.Grants, own, snap.VSchema.Databases()); threat != "" {
		return threat
	}
	if snap.Binlogs[own.Keyspace] != nil && privilege.SharesKeyspace(user.Grants, snap.VSchema, own.Keyspace) {
		return "the merged binlog of keyspace " + own.Keyspace
	}
	return ""
}

// checkAlterEvent keeps a user who must run no dynamic SQL from taking over an event that has some.
// Every ALTER EVENT makes its user the definer, and the agents would block the event only after it
// has run.
func (r *Runner) checkAlterEvent(x *parse.DDLStmt, user *users.Account, database string) error {
	threat := cmp.Or(r.threatOf(user, database), r.threatOf(user, x.Stored.RenameTo.Schema.Name))
	// An unrecognized header can look like a body.
	replacesBody := x.Stored.Body.End > x.Stored.Body.Start && len(x.Opaque) == 0
	if threat == "" || replacesBody {
		return nil
	}
	refuse := func(reason string) error {
		return errcode.New(errcode.Unsupported,
			"ALTER EVENT without DO for a user who may write "+threat+", because "+reason,
			"repeat the event's statement in a DO clause without dynamic SQL, or grant SHARD_ADMIN")
	}
	// No lock keeps the body from changing between the check below and the statement.
	for _, other := range r.cfg.Accounts.All() {
		mayDefine := other.Grants.On(database, "")&(grant.Event|grant.CreateRoutine) != 0
		isTrusted := users.IsOwner(other.Name) || other.Grants.Global().Has(grant.ShardAdmin)
		isOther := other.Name != user.Name
		mayInterfere := isOther && mayDefine && !isTrusted
		if mayInterfere && r.threatOf(other, database) == "" {
			return refuse("another user may put dynamic SQL into the event")
		}
	}
	// The name is in the client's character set, so the gateway could read another event.
	if strings.ContainsFunc(x.Name.Name.Name, func(r rune) bool { return r > unicode.MaxASCII }) {
		return refuse("the event's name is not in ASCII")
	}
	isDynamic, err := r.back.EventHasDynamicSQL(r.ctx, database, x.Name.Name.Name)
	if isDynamic {
		return refuse("the event has dynamic SQL")
	}
	return err
}

// checkInvoker refuses a procedure that would run dynamic SQL as its caller, if a user who must run
// none may call it. That user's running event could call it before the agents have blocked it.
func (r *Runner) checkInvoker(x *parse.DDLStmt, code parse.Cursor, database string) error {
	if !privilege.LendsDynamicSQL(x, code) {
		return nil
	}
	procedure := grant.OnRoutine(grant.Procedure, database, x.Name.Name.Name)
	isExposedCaller := func(caller *users.Account) bool {
		return caller.Grants.OnObject(procedure).Has(grant.Execute) && r.threatOf(caller, database) != ""
	}
	for _, caller := range r.cfg.Accounts.All() {
		// The message names neither that user nor the database, which may be another tenant's.
		if slices.ContainsFunc(caller.OnServers(), isExposedCaller) {
			return errcode.New(errcode.Unsupported, "SQL SECURITY INVOKER for a procedure that may have dynamic SQL, "+
				"because a user who may call it may also write a sharded database, a reference table or "+
				"the merged binlog of other tenants",
				"use SQL SECURITY DEFINER, or create the procedure again without dynamic SQL")
		}
	}
	return nil
}

// checkRoutineDDL makes the checks that routineddl.Call relies on. No server checks the user's
// privileges for a statement that goes through that call.
func (r *Runner) checkRoutineDDL(q Statement) error {
	if q.Plan.Class != plan.DDL {
		return nil
	}
	x := routineddl.Header(q.SQL, r.back.Mode)
	if x == nil {
		return nil
	}
	database := r.databaseOfDDL(x)
	account := cmp.Or(r.stmt.definer, r.meta.User.Account())
	missing := routineddl.Needs(x) &^ account.Grants.OnObject(grant.OnRoutine(x.Object, database, x.Name.Name.Name))
	switch {
	case missing.Has(grant.CreateRoutine):
		return errcode.New(errcode.DatabaseDenied, account.Name.User, database)
	case missing != 0:
		return wire.Errorf(errno.RoutineAccessDenied, "alter routine command denied to user %s for routine '%s.%s'",
			account.Name.SQL(), database, x.Name.Name.Name)
	}
	r.stmt.changesRoutine = true
	return routineddl.Check(q.SQL, r.back.Mode)
}
