package session

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/definers"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// accountStatement runs a statement for which grant.IsStatement is true.
func (s *Session) accountStatement(snap *discovery.Snapshot, sql []byte) error {
	st, err := grant.Parse(sql, s.back.Mode, s.user.account.Name, s.back.Route.Scope.Database)
	if err != nil {
		return s.fail(err)
	}
	if st.Verb == grant.VerbShowGrants || st.Verb == grant.VerbShowCreate {
		result, err := s.showAccount(st)
		if err != nil {
			return s.fail(err)
		}
		return s.sendTextResult(result)
	}
	if st.Verb == grant.VerbSetRole {
		return s.sendOutcome(s.shared.accountError(setRole(s, st)))
	}
	for _, t := range st.Targets {
		s.audit.begin(string(st.Verb), actorName(t.Name), st.Summary(t))
	}
	// The parser has taken USER() and an omitted name for the definer. A procedure with which users
	// change their own passwords would give them the definer's account.
	isDefiner := func(t grant.Target) bool { return t.Name == s.user.account.Name }
	if s.user.isOtherDefiner() && slices.ContainsFunc(st.Targets, isDefiner) {
		return s.fail(errcode.New(errcode.Unsupported,
			"a change of USER() or of the definer's account, in code that the gateway runs for another definer,",
			"name the caller's account, or give the code SQL SECURITY INVOKER"))
	}
	// As on a server, account statements commit implicitly.
	if err := s.back.Commit(); err != nil {
		return s.fail(err)
	}
	err = s.meta.WithTopo(grant.CreateUser, func(ctx context.Context) error { return s.changeAccounts(ctx, st) })
	// A grant may precede its object, so a name that does not exist is only a warning.
	o := st.Object
	namesDatabase := o.Database != "" && !o.Pattern
	if err == nil && st.Verb == grant.VerbGrant && namesDatabase {
		if o.Table != "" && s.shared.Schemas != nil {
			_ = s.meta.LoadDatabase(o.Database, false) // the grant has been made, even if the statement is killed now
		}
		db := s.shared.Targets.Current().Catalog.Database(o.Database)
		if snap.Databases[o.Database] == nil {
			s.addConditions("Warning", errcode.New(errcode.NoSuchDatabase, o.Database))
		} else if db != nil && o.Table != "" {
			s.addConditions("Warning", missingObjects(db, st, s.shared.MariaDB)...)
		}
		if d := snap.Databases[o.Database]; d != nil {
			s.addConditions("Warning", users.KeyspaceWarnings(st.Privileges, o.Database, d.Keyspace.Name)...)
		}
	}
	isForReplica := st.Privileges == st.Privileges&grant.Replication && len(st.Columns) == 0
	if err == nil && st.Verb == grant.VerbGrant && isForReplica {
		s.warnOfReplicaPlugin(st.Targets)
	}
	if err == nil && (st.Verb == grant.VerbDrop || st.Verb == grant.VerbRename) {
		s.addConditions("Warning", lostDefiners(s, snap, st.Targets)...)
	}
	s.last.warnings = s.last.warnings[:0]
	return s.sendOutcome(s.shared.accountError(err))
}

// lostDefiners returns a warning for each target of DROP USER or RENAME USER that has objects.
func lostDefiners(s *Session, snap *discovery.Snapshot, targets []grant.Target) []error {
	var gone []grant.Name
	for _, t := range targets {
		if s.shared.Accounts.Find(t.Name) == nil { // a later clause can give the name to another user
			gone = append(gone, t.Name)
		}
	}
	var primaries []definers.Primary
	for _, ks := range snap.Keyspaces {
		for _, sh := range ks.Shards {
			if sh.Primary != nil && !ks.IsSource() {
				primaries = append(primaries, definers.Primary{Keyspace: ks.Name, Query: columnReader(sh.Primary.Pool)})
			}
		}
	}
	return definers.Warnings(s.back.WaitContext(), gone, primaries)
}

// columnReader returns a definers.Primary.Query. It uses a connection of its own, because MariaDB
// can run a tenant's function in a session that opens a view.
func columnReader(server *pool.Pool) func(context.Context, string) ([]string, error) {
	return func(ctx context.Context, sql string) (values []string, _ error) {
		c, err := server.DialUnpooled(ctx, capacity.Auxiliary, shardschema.SessionSQL)
		if err != nil {
			return nil, err
		}
		defer c.Close()
		err = c.EachRow(ctx, sql, func(row []string) { values = append(values, row[0]) })
		return values, err
	}
}

// missingObjects returns a warning for each table, column or routine of a GRANT that db lacks.
func missingObjects(db *catalog.Database, st *grant.Statement, mariaDB bool) (warnings []error) {
	o := st.Object
	table := db.Table(o.Table)
	switch {
	case o.Routine == grant.Procedure && db.Procedure(o.Table) == nil,
		o.Routine == grant.Function && db.Function(o.Table) == nil:
		return []error{wire.Errorf(errno.NoSuchRoutine, "%s %s.%s does not exist", o.Routine, o.Database, o.Table)}
	case o.Routine != "":
		return nil
	case table == nil:
		return []error{errcode.New(errcode.NoSuchTable, o.Database, o.Table)}
	case table.View != nil && mariaDB && len(st.Columns) > 0:
		return []error{errcode.Refused("on MariaDB, privileges on the columns of view %s give no access; "+
			"grant them on a view that has only those columns", o.Table)}
	}
	for _, c := range st.Columns.Objects() {
		if table.Column(c.Column) == nil {
			warnings = append(warnings, wire.Errorf(errno.BadField, "Unknown column '%s' in '%s'", c.Column, o.Table))
		}
	}
	return warnings
}

// setRole runs SET ROLE.
func setRole(s *Session, st *grant.Statement) error {
	if s.user.client != nil || s.resp.step != nil {
		return errcode.New(errcode.Unsupported, "SET ROLE in stored code",
			"choose the roles before the call")
	}
	name := s.user.account.Name
	set, err := s.user.account.Choose(st)
	if err != nil {
		return err
	}
	// Only the first choice of each set writes to the topology.
	if s.user.auth.WithRoles(set) == nil {
		err := s.meta.WithTopo(grant.CreateUser, func(ctx context.Context) error {
			_, err := users.Update(ctx, s.shared.Topo, []string{name.User}, func(e *users.Edit) error {
				actor, err := s.user.actorIn(e)
				if err != nil {
					return err
				}
				return actor.AddRoleSet(set)
			})
			if err != nil {
				return err
			}
			return s.shared.Accounts.Await(ctx, s.shared.Topo, name.User)
		})
		if err != nil {
			return err
		}
	}
	switch next := s.user.auth.WithRoles(set); {
	case next == nil:
		return errcode.New(errcode.AccountDenied, name, "the account or its roles have just changed")
	// A server connection cannot change its account and keep its state.
	case !next.SharesServerAccount(s.user.account) && s.back.Tx.MayHaveTemporaryTables():
		return errcode.New(errcode.Unsupported,
			"SET ROLE in a transaction, or in a session with table locks, named locks or temporary tables,",
			"choose the roles first, or use another connection")
	}
	// refreshAccount applies it before the next statement.
	s.user.auth.SetRoles(set)
	return nil
}

// actorIn returns the session's account in an edit, where a concurrent REVOKE counts.
func (u *user) actorIn(e *users.Edit) (*users.Account, error) {
	actor := e.Find(u.account.Name)
	if actor == nil || actor.ID != u.account.ID || actor.Locked {
		return nil, errcode.New(errcode.AccountDenied, u.account.Name, "the account was dropped or locked")
	}
	return actor, nil
}

// warnOfReplicaPlugin warns of accounts with which a MariaDB replica cannot log in. Its own error
// would only say that a library is missing.
func (s *Session) warnOfReplicaPlugin(targets []grant.Target) {
	for _, t := range targets {
		a := s.shared.Accounts.Find(t.Name)
		hasSaltedPassword := a != nil && len(a.Password.GetSaltedHash()) > 0
		if s.shared.MariaDB && hasSaltedPassword {
			s.addConditions("Warning", errcode.Refused("a MariaDB replica lacks the plugin caching_sha2_password; "+
				"for one, run ALTER USER %s IDENTIFIED WITH mysql_native_password BY '...'", t.Name.SQL()))
		}
	}
}

// changeAccounts applies a statement and waits until the gateways enforce it.
func (s *Session) changeAccounts(ctx context.Context, st *grant.Statement) error {
	names, t := st.Users(), s.shared.Topo
	edit, err := users.Update(ctx, t, append(st.Users(), s.user.account.Name.User), func(e *users.Edit) error {
		actor, err := s.user.actorIn(e)
		if err != nil {
			return err
		}
		if err := e.Authorize(actor, s.user.account.Active, st); err != nil {
			return err
		}
		return e.Apply(st)
	})
	if err != nil {
		return err
	}
	// The change is stored now, even if waiting for the gateways fails.
	s.back.EndPart(backend.Permanent)
	s.audit.end(nil)
	s.addConditions("Note", edit.Notes...)
	// A gateway that does not confirm applies the change later, so that is only a warning.
	s.addConditions("Warning", bus.Notify(ctx, t, &busv1.ReloadUsers{Names: names})...)
	// The client's next statement must already see the change on this gateway.
	return s.shared.Accounts.Await(ctx, t, names...)
}

// addConditions adds warnings to the response of sendOK.
func (s *Session) addConditions(level string, errs ...error) {
	s.AddWarnings(backend.Conditions(level, errs...))
}

func (s *Session) showAccount(st *grant.Statement) (*show.Result, error) {
	verb, name := st.Verb, st.Targets[0].Name
	manages := s.user.global.Has(grant.CreateUser)
	// The refusals come first, so that they do not reveal whether the account exists. Each flavor
	// has its own errors.
	switch a := s.shared.Accounts.Find(name); {
	case name != s.user.account.Name && !manages && !s.shared.MariaDB:
		return nil, errcode.New(errcode.TableDenied, grant.Select, s.user.account.Name, "user")
	case name != s.user.account.Name && !manages:
		return nil, errcode.New(errcode.DatabaseDenied, s.user.login.User, "mysql")
	case a == nil && verb == grant.VerbShowGrants:
		return nil, errcode.New(errcode.NoSuchGrant, name)
	case a == nil && s.shared.MariaDB:
		return nil, s.shared.accountError(errcode.New(errcode.NoSuchAccount, name))
	case a == nil:
		return nil, errcode.New(errcode.AccountOperation, verb, name, "the account does not exist")
	case verb == grant.VerbShowGrants:
		var using *users.RoleSet
		if len(st.Roles) > 0 {
			set, err := a.Choose(st)
			if err != nil {
				return nil, s.shared.accountError(err)
			}
			using = &set
		} else if st.OfSession {
			using = &s.user.account.Active
		}
		return show.SingleColumn("Grants for "+actorName(name), a.GrantStatements(using, s.shared.MariaDB)...), nil
	default:
		// The password hash could be cracked, so it is shown only to a manager with all of the
		// account's privileges.
		sql := a.CreateStatement(manages && a.IsCoveredBy(s.user.account.Grants), s.shared.MariaDB)
		return show.SingleColumn("CREATE USER for "+actorName(name), sql), nil
	}
}
