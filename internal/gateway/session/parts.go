package session

import (
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/binlogdump"
	"github.com/pelorusdb/pelorus/internal/gateway/ddl"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/gateway/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// attachParts completes a session that has its backend and its variables.
func (s *Session) attachParts() {
	sh, own := s.shared, services{s}
	s.meta = meta.New(meta.Config{
		Targets: sh.Targets, Schemas: sh.Schemas, Topo: sh.Topo, TopoShares: sh.TopoShares,
		WaitPrimary: sh.Backend.WaitPrimary,
	}, &s.user, s.back)
	s.ddl = ddl.New(s.ctx, ddl.Config{
		Accounts: sh.Accounts, Prepared: sh.Prepared, Journal: sh.DDL, Sealer: sh.Sealer, MariaDB: sh.MariaDB,
		Driver: ddldriver.Driver{Topo: sh.Topo, Fence: sh.Fence, Log: s.log}, Code: sh.Code,
	}, own, s.meta, s.back, s.vars, &s.stmt.ddl)
	s.binlog = binlogdump.NewView(sh.Binlogs, s.meta, s.back, s.vars, sh.MariaDB)
	s.show = show.New(show.Config{
		Accounts: sh.Accounts, Clients: sh.Clients, Plans: sh.Plans, Insight: sh.Insight, Binlogs: sh.Binlogs,
		Consumers: &sh.Consumers, Sealer: sh.Sealer, DefaultMode: sh.defaultMode(), MariaDB: sh.MariaDB,
	}, own, s.meta, s.back, s.binlog)
	s.code = stored.New(codeHost{s}, s.back, s.vars, sh.MariaDB, sh.Limits.MaxPacket)
	s.back.GuardHidden = s.code.GuardHidden
	s.audit = auditTrail{log: sh.Audit, user: &s.user, socket: s.conn.socket, back: s.back}
	s.temporary = temporaryTables{back: s.back}
	s.locks = lockedTables{
		compiler: s, meta: s.meta, back: s.back, temporary: &s.temporary, announcer: lockSession{s: s},
		mariaDB: sh.MariaDB,
	}
}

// Login and Account implement meta.User.
func (u *user) Login() *wire.Login      { return u.login }
func (u *user) Account() *users.Account { return u.account }

// services implements ddl.Session and show.Session.
type services struct{ s *Session }

func (v services) Env(snap *discovery.Snapshot) plan.Env  { return v.s.env(snap) }
func (v services) MayBeTemporary(table grant.Object) bool { return v.s.mayBeTemporary(table) }

func (v services) Strategy() sqlddl.Strategy {
	strategy, u := v.s.vars.DDLStrategy(), &v.s.user
	switch {
	case v.s.resp.step == nil:
		return strategy
	case u.isOtherDefiner() && !u.client.Grants.Covers(u.account.Grants):
		return sqlddl.Strategy{}
	}
	// The next statement of stored code relies on the change, so it cannot go on in the background.
	return sqlddl.Strategy{Direct: strategy.Direct, AllowBlocking: strategy.AllowBlocking}
}
func (v services) AddWarnings(list []backend.Warning) { v.s.AddWarnings(list) }

func (v services) Compile(snap *discovery.Snapshot, sql []byte) (ddl.Statement, error) {
	q, err := v.s.compile(snap, sql)
	if err != nil {
		return ddl.Statement{}, err
	}
	return q.forDDL(), nil
}

func (v services) RunStep(sql []byte) ([]backend.Warning, error) {
	_, r, err := v.s.runStep(sql)
	if err != nil {
		return nil, err
	}
	return r.Warnings, nil
}
