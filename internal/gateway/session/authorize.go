package session

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// sees reports whether the user has a privilege in a keyspace.
func (s *Session) sees(keyspace string) bool {
	return s.back.Route.Visible == nil || s.back.Route.Visible(keyspace)
}

func (s *Session) hiddenKeyspaces(snap *discovery.Snapshot) (hidden []string) {
	if s.back.Route.Visible != nil {
		for _, k := range snap.VSchema.Keyspaces() {
			if !s.sees(k.Name) {
				hidden = append(hidden, k.Name)
			}
		}
	}
	return hidden
}

// buildPlan plans a statement that the user may run. It checks the named objects first, so that a
// planning error reveals nothing about those that the user may not use.
func (s *Session) buildPlan(sql []byte, slots []parse.Slot, stmt parse.Statement, env plan.Env) (*plan.Plan, error) {
	needs := planner.NeedsOf(stmt, env)
	if err := s.checkNeeds(needs); err != nil {
		return nil, err
	}
	p, err := s.planWithCatalog(sql, slots, stmt, env)
	if err != nil {
		return nil, err
	}
	if current := s.shared.Targets.Current().Catalog; current != env.Catalog {
		env.Catalog = current
		needs = planner.NeedsOf(stmt, env)
	}
	if _, set := stmt.(*parse.SetStmt); set && liftsReadOnly(stmt) {
		p.NoCache = true
		if s.readOnly {
			return nil, errcode.New(errcode.PrivilegeNeeded, "write")
		}
	}
	planner.Require(p, needs)
	return p, s.authorize(p)
}

// authorize checks a plan, which may come from another user's session, against the grants. It does
// not allocate unless it fails.
func (s *Session) authorize(p *plan.Plan) error {
	if s.global.Has(grant.GlobalLevel) {
		return nil
	}
	if err := s.checkNeeds(p.Needs); err != nil {
		return err
	}
	if s.readOnly && p.Writes() {
		return errcode.New(errcode.PrivilegeNeeded, "write")
	}
	// The session's keyspace may have been revoked. Only plain expressions still work in it.
	if f := p.Fast; f != nil && f.Keyspace != "" && len(p.Needs) == 0 &&
		(p.Class != plan.Read || p.Uses&props.CallsStored != 0) &&
		!s.sees(f.Keyspace) && !route.SystemSchema(f.Keyspace) {
		return errcode.New(errcode.KeyspaceDenied, s.login.User, f.Keyspace)
	}
	return nil
}

func (s *Session) checkNeeds(needs []plan.Need) error {
	for _, n := range needs {
		anyOf := cmp.Or(n.AnyOf, grant.KeyspaceLevel)
		if s.global&anyOf != 0 || n.Alias.Table != "" && s.account.Grants.On(n.Alias.Keyspace,
			n.Alias.Table)&anyOf != 0 {
			continue
		}
		switch held, visible := s.account.Grants.On(n.Keyspace, n.Table), s.sees(n.Keyspace); {
		case held&n.AnyOf != 0, visible && n.AnyOf == 0:
		case n.AnyOf == grant.CreateUser:
			return errcode.New(errcode.TableDenied, grant.Select, s.account.Name, n.Table)
		case n.Alias.Table != "":
			return errcode.New(errcode.TableDenied, n.AnyOf, s.account.Name, n.Alias.Table)
		case !visible && n.Inferred:
			return errcode.New(errcode.NoKeyspace)
		case !visible, n.Table == "":
			return errcode.New(errcode.KeyspaceDenied, s.login.User, n.Keyspace)
		case !held.Has(grant.CreateTemporaryTables) || !s.mayBeTemporary(n.Object):
			return errcode.New(errcode.TableDenied, n.AnyOf, s.account.Name, n.Table)
		}
	}
	return nil
}

// mayBeTemporary reports whether a name may denote a temporary table, which needs no grants. The
// server then decides.
func (s *Session) mayBeTemporary(o grant.Object) bool {
	snap := s.shared.Targets.Current()
	k := snap.VSchema.Keyspace(o.Keyspace)
	return (s.back.Route.Scope.Shard != "" || k != nil && !k.Sharded) &&
		snap.Catalog.Keyspace(o.Keyspace) != nil && snap.Catalog.Table(o.Keyspace, o.Table) == nil
}

// authorizeLocal checks a statement that the session runs without a plan.
func (s *Session) authorizeLocal(snap *discovery.Snapshot, stmt parse.Statement) error {
	switch st := stmt.(type) {
	case *parse.VSchemaStmt:
		// A vschema can make gateways read and write any table as a lookup or a sequence.
		const needed = grant.VSchemaAdmin | grant.Select | grant.Insert | grant.Update | grant.Delete
		if missing := needed &^ s.global; missing != 0 {
			return errcode.New(errcode.PrivilegeNeeded, "global "+missing.String())
		}
	case *parse.LoadDataStmt, *parse.LockTablesStmt, *parse.ExplainStmt:
		return s.checkNeeds(planner.NeedsOf(stmt, s.env(snap)))
	case *parse.ShowStmt:
		if slices.Contains([]string{"PELORUS POOLS", "PELORUS PLANS"}, showKind(st)) &&
			s.back.Route.Visible != nil && !s.global.Has(grant.Process) {
			return errcode.New(errcode.PrivilegeNeeded, "PROCESS")
		}
	}
	return nil
}
