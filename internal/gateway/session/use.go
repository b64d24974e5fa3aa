package session

import (
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// use changes the database: "ks", "ks:shard", "ks@replica" or "ks:shard@replica", or a system
// schema.
func (s *Session) use(name string) error {
	sc, err := s.shared.resolve(s.user.account, s.back.Route.Scope.Database, name)
	// A name that does not parse still gets the refusal below, if its database is forbidden.
	if err != nil {
		return err
	}
	s.back.Route.Scope = s.shared.Scopes.Intern(sc)
	s.publishIdentity()
	return nil
}

// resolve parses a target name and checks that the account may use it. An omitted database means
// currentDatabase. The error does not reveal whether a forbidden database exists.
func (sh *Shared) resolve(a *users.Account, currentDatabase, name string) (route.Scope, error) {
	snap := sh.Targets.Current()
	sc, err := route.Parse(snap, currentDatabase, name)
	database := sc.Database
	if err != nil {
		database = cmp.Or(name[:strings.IndexAny(name+":", ":@/")], currentDatabase)
	}
	if db := snap.Databases[database]; db != nil && db.IsDropped() {
		err = errcode.New(errcode.NoSuchDatabase, database)
	}
	if database != "" && !route.SystemSchema(database) && !a.Grants.Sees(database) {
		err = errcode.New(errcode.DatabaseDenied, a.Name.User, database)
	}
	if err == nil && sc.Shard != "" {
		err = checkShardAccess(a.Grants.Global())
	}
	return sc, err
}

// useStmt runs USE.
func (s *Session) useStmt(st *parse.UseStmt) error {
	if err := s.use(st.DB); err != nil {
		return s.fail(err)
	}
	s.last.rowCount = 0
	s.last.setWarnings()
	return s.resp.OK(wire.OK{State: schemaState(st.DB)}, s.stmt.more)
}

// schemaState encodes the session state change for a new default database.
func schemaState(name string) []byte {
	return wire.AppendState(nil, wire.StateSchema, wire.AppendLenencString(nil, name))
}

// comInitDB handles COM_INIT_DB, the protocol equivalent of USE.
func (s *Session) comInitDB(name string) error {
	if name == "" {
		return s.fail(errcode.New(errcode.NoDatabase))
	}
	if err := s.use(name); err != nil {
		return s.fail(err)
	}
	return s.resp.OK(wire.OK{State: schemaState(name)}, false)
}
