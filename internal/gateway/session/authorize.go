package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// sees reports whether the user has a privilege in a database.
func (s *Session) sees(database string) bool {
	return s.back.Route.Visible == nil || s.back.Route.Visible(database)
}

// authorize is the authorize stage. It checks a plan, which may come from another user's session,
// against the grants. It does not allocate unless it fails, or the plan has dynamic SQL.
func (s *Session) authorize(p *plan.Plan) error {
	// The grants come first, so that the other error names only what the user may see.
	if err := s.checkGrants(p); err != nil || !s.code.IsRunning() {
		return err
	}
	return codeHost{s}.confinePlan(p)
}

func (s *Session) checkGrants(p *plan.Plan) error {
	if s.user.global.Has(grant.GlobalLevel) {
		return nil
	}
	// The privilege may have been revoked since USE, or since the statement was prepared.
	if s.back.Route.Scope.Shard != "" || p.Fast != nil && p.Fast.Kind == plan.OneShard {
		if err := checkShardAccess(s.user.global); err != nil {
			return err
		}
	}
	if err := cmp.Or(s.checkNeeds(p.Needs), s.user.checkWholeTables(p, s.shared)); err != nil {
		return err
	}
	if !s.user.global.Has(grant.ShardAdmin) {
		if err := checkHelperAccess(p.Needs); err != nil {
			return err
		}
	}
	if p.Effects != nil && p.Effects.Dynamic && p.Fast != nil {
		if err := s.ddl.CheckDynamicSQL(p.Fast.Database); err != nil {
			return err
		}
	}
	// A statement can write without naming a table, as CALL does.
	if s.user.readOnly && p.Writes() {
		return errcode.New(errcode.PrivilegeNeeded, "write")
	}

	// A statement that names no object runs in the session's database, which may have been revoked
	// since USE. Only plain expressions still work in it.
	if p.Fast == nil || p.Fast.Database == "" || len(p.Needs) > 0 {
		return nil
	}
	plainExpression := p.Class == plan.Read && p.Uses&props.CallsStored == 0
	if !plainExpression && !s.mayUse(p.Fast.Database) {
		return errcode.New(errcode.DatabaseDenied, s.user.login.User, p.Fast.Database)
	}
	return nil
}

// checkShardAccess returns an error unless an account with the global privileges may select a
// shard. That bypasses the vschema and the constraints across shards.
func checkShardAccess(global grant.Privilege) error {
	if global.Has(grant.ShardAdmin) {
		return nil
	}
	return errcode.New(errcode.PrivilegeNeeded, grant.ShardAdmin.String())
}

// mayUse reports whether the user may run statements in a database or system schema.
func (s *Session) mayUse(database string) bool {
	return s.sees(database) || route.SystemSchema(database)
}

// ofTemporaryTables has the privileges that the creator of a temporary table has on it. Any other
// can only be needed on the permanent table of that name.
const ofTemporaryTables = grant.Select | grant.Insert | grant.Update | grant.Delete | grant.Drop | grant.Alter |
	grant.Index

// checkNeeds returns the error for the first need that the user's grants do not meet.
func (s *Session) checkNeeds(needs []plan.Need) error {
	account := s.user.account
	for _, n := range needs {
		// A need without privileges asks only that the database is visible, which any grant makes
		// it.
		anyOf := cmp.Or(n.AnyOf, grant.DatabaseLevel)
		if s.user.global&anyOf != 0 {
			continue
		}
		// Grants on a table's old name still count after a routing rule has redirected it.
		redirected := n.Alias.Table != ""
		if redirected && account.Grants.On(n.Alias.Database, n.Alias.Table)&anyOf != 0 {
			continue
		}
		granted, visible := account.Grants.On(n.Database, n.Table), s.sees(n.Database)
		switch {
		case granted&n.AnyOf != 0, visible && n.AnyOf == 0:
			continue
		case n.ByColumn && hasSomeColumn(account.Grants, n):
			if err := checkColumns(account, n); err != nil {
				return err
			}
		case account.IsSeparate() && n.AnyOf != 0 && n.AnyOf&^users.Defining == 0:
			return errcode.New(errcode.Unsupported,
				"the privilege "+n.AnyOf.String()+" in a session with other roles than the default ones",
				"make the role a default role, and run SET ROLE DEFAULT or connect again")
		case n.AnyOf == grant.CreateUser: // mysql.user, for which a server would demand SELECT
			return errcode.New(errcode.TableDenied, grant.Select, account.Name, n.Table)
		// The next two errors avoid names that the client did not write and may not see.
		case redirected:
			return errcode.New(errcode.TableDenied, n.AnyOf, account.Name, n.Alias.Table)
		case n.Database == "":
			return errcode.New(errcode.NoDatabase)
		case !visible, n.Table == "":
			return errcode.New(errcode.DatabaseDenied, s.user.login.User, n.Database)
		// The parent of a foreign key is the permanent table, even while a temporary one hides it.
		case n.AnyOf.Has(grant.References):
			return errcode.New(errcode.TableDenied, grant.References, account.Name, n.Table)
		case !granted.Has(grant.CreateTemporaryTables) || n.AnyOf&ofTemporaryTables == 0 || !s.mayBeTemporary(n.Object):
			return errcode.New(errcode.TableDenied, n.AnyOf, account.Name, n.Table)
		}
	}
	return nil
}

// hasSomeColumn reports whether grants meet a need for at least one column of its table.
func hasSomeColumn(grants grant.Set, n plan.Need) bool {
	granted := grants.OnAnyColumn(n.Database, n.Table)
	if n.Alias.Table != "" {
		granted |= grants.OnAnyColumn(n.Alias.Database, n.Alias.Table)
	}
	return granted&n.AnyOf != 0
}

// checkColumns returns an error unless the account has the privilege of a need on all its Columns.
func checkColumns(account *users.Account, n plan.Need) error {
	for column := range strings.SplitSeq(n.Columns, "\x00") {
		granted := account.Grants[n.WithColumn(column)]
		if n.Alias.Table != "" {
			granted |= account.Grants[n.Alias.WithColumn(column)]
		}
		if column != "" && granted&n.AnyOf == 0 {
			return errcode.New(errcode.ColumnDenied, n.AnyOf, account.Name, column, cmp.Or(n.Alias.Table, n.Table))
		}
	}
	return nil
}

// checkWholeTables refuses a plan if the user has only some columns of a table, and no server would
// check the statement's own columns. That is so if the gateway replaces a view with its query, or
// runs the table's triggers or other stored code.
func (u *user) checkWholeTables(p *plan.Plan, shared *Shared) error {
	grants := u.account.Grants
	at := slices.IndexFunc(p.Needs, func(n plan.Need) bool {
		if !n.ByColumn || u.global&n.AnyOf != 0 {
			return false
		}
		granted := grants.On(n.Database, n.Table)
		if n.Alias.Table != "" {
			granted |= grants.On(n.Alias.Database, n.Alias.Table)
		}
		if granted&n.AnyOf != 0 || !hasSomeColumn(grants, n) {
			return false
		}
		// An unknown table may be a view.
		def := shared.Targets.Current().Catalog.Table(n.Database, n.Table)
		mayExpandView := p.Fast == nil && (def == nil || def.View != nil)
		return mayExpandView || isInterpreted(p)
	})
	if at < 0 {
		return nil
	}
	n := p.Needs[at]
	return errcode.New(errcode.TableDenied, n.AnyOf, u.account.Name, cmp.Or(n.Alias.Table, n.Table))
}

// mayBeTemporary reports whether a name may denote a temporary table, which needs no grants. The
// server then decides.
func (s *Session) mayBeTemporary(o grant.Object) bool {
	snap := s.shared.Targets.Current()
	db := snap.VSchema.Database(o.Database)
	targetsOneShard := s.back.Route.Scope.Shard != ""
	names := s.temporary.names
	if i := names.index(o.Database, o.Table); i >= 0 && names[i].confirmed && !targetsOneShard {
		return true
	}
	allowsTemporary := targetsOneShard || db != nil && !db.Sharded
	// For a table with an entry, the gateway would use counters and lookup tables with its own
	// rights.
	if db != nil && db.Sharded && db.Table(o.Table) == nil {
		allowsTemporary = allowsTemporary || s.back.Tx.HasCreatedTemporary()
	}
	// Until the database is loaded, the absence of a table proves nothing.
	isAbsent := snap.Catalog.Database(o.Database) != nil && snap.Catalog.Table(o.Database, o.Table) == nil
	return allowsTemporary && isAbsent
}

// authorizeLocal checks a statement that the session runs without a plan.
func (s *Session) authorizeLocal(snap *discovery.Snapshot, stmt parse.Statement) error {
	if s.code.IsRunning() {
		if err := (codeHost{s}).confineLocal(stmt); err != nil {
			return err
		}
	}
	switch st := stmt.(type) {
	case *parse.VSchemaStmt:
		// A vschema can make gateways read and write any table as a lookup or a sequence.
		const needed = grant.VSchemaAdmin | grant.Select | grant.Insert | grant.Update | grant.Delete
		if missing := needed &^ s.user.global; missing != 0 {
			return errcode.New(errcode.PrivilegeNeeded, "global "+missing.String())
		}
	case *parse.LoadDataStmt, *parse.LockTablesStmt, *parse.ExplainStmt:
		if s.back.Route.Scope.Shard != "" {
			if err := checkShardAccess(s.user.global); err != nil {
				return err
			}
		}
		return s.checkNeeds(planner.NeedsOf(stmt, s.env(snap)))
	case *parse.ShowStmt:
		// These describe the whole gateway, and cannot be filtered by database.
		coversAllDatabases := show.Kind(st) == "PELORUS POOLS" || show.Kind(st) == "PELORUS PLANS"
		seesAllDatabases := s.back.Route.Visible == nil
		if coversAllDatabases && !seesAllDatabases && !s.user.global.Has(grant.Process) {
			return errcode.New(errcode.PrivilegeNeeded, "PROCESS")
		}
	}
	return nil
}
