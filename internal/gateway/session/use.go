package session

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// use changes the keyspace: "ks", "ks:shard", "ks@replica" or "ks:shard@replica", or a system
// schema.
func (s *Session) use(name string) error {
	sc, err := s.shared.resolve(s.login.User, s.back.Route.Scope.Keyspace, name)
	if err != nil {
		return err
	}
	s.back.Route.Scope = s.shared.Scopes.Intern(sc)
	s.publishIdentity()
	return nil
}

// Admit returns an error if user may not log in to the named database.
func (sh *Shared) Admit(user, name string) error {
	_, err := sh.resolve(user, "", name)
	return err
}

// resolve parses a target name and checks that user may access it. An omitted keyspace means
// currentKeyspace.
func (sh *Shared) resolve(user, currentKeyspace, name string) (route.Scope, error) {
	sc, err := route.Parse(sh.Targets.Current(), currentKeyspace, name)
	if err == nil && !route.SystemSchema(sc.Keyspace) && !sh.CanAccess(user, sc.Keyspace) {
		err = errcode.New(errcode.KeyspaceDenied, user, sc.Keyspace)
	}
	return sc, err
}

// useStmt runs USE.
func (s *Session) useStmt(st *parse.UseStmt, more bool) error {
	if err := s.use(st.DB); err != nil {
		return s.fail(err)
	}
	s.rowCount = 0
	s.warnings = s.warnings[:0]
	return s.resp.OK(wire.OK{State: schemaState(st.DB)}, more)
}

// schemaState encodes the session state change for a new default database.
func schemaState(name string) []byte {
	return wire.AppendState(nil, wire.StateSchema, wire.AppendLenencString(nil, name))
}

// comInitDB handles COM_INIT_DB, the protocol equivalent of USE.
func (s *Session) comInitDB(name string) error {
	if name == "" {
		return s.fail(errcode.New(errcode.NoKeyspace))
	}
	if err := s.use(name); err != nil {
		return s.fail(err)
	}
	return s.resp.OK(wire.OK{State: schemaState(name)}, false)
}
