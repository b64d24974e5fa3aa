package session

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/ddl"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// isLocal reports whether the session handles stmt itself instead of passing it to the planner.
func isLocal(stmt parse.Statement) bool {
	// Accounts and databases are stored in the topology, from which agents set up the servers.
	if grant.IsStatement(stmt) || ddl.DatabaseStatement(stmt) != nil {
		return true
	}
	switch st := stmt.(type) {
	case *parse.SetStmt:
		return st.Special != "STATEMENT" || isLocal(st.Body) // MariaDB's SET STATEMENT ... FOR runs another statement
	// These change the session's state, or have a way of their own to the shards.
	case *parse.UseStmt, *parse.TxnStmt, *parse.KillStmt, *parse.LockTablesStmt, *parse.PrepareStmt,
		*parse.ExecuteStmt, *parse.DeallocateStmt, *parse.VSchemaStmt, *parse.LoadDataStmt, *parse.DoStmt,
		*parse.BatchStmt:
		return true
	case *parse.ShowStmt:
		own := []string{"VARIABLES", "PELORUS CONNECTIONS", "PELORUS DIGESTS", "PELORUS MIGRATIONS", "PELORUS RULES"}
		return slices.Contains(own, show.Kind(st)) || show.IsLocal(st)
	case *parse.ExplainStmt:
		return st.Format == "PELORUS" && !st.Analyze
	// These would affect one arbitrary server, or read a pooled connection's diagnostics.
	case *parse.OtherStmt:
		return len(st.Words) > 0 && slices.Contains([]string{"FLUSH", "XA", "SHUTDOWN", "RESET", "GET"}, st.Words[0])
	}
	return false
}

// runLocal runs a statement for which isLocal is true.
func (s *Session) runLocal(local *statement) error {
	snap, stmt, sql := local.snap, local.tree, local.sql
	s.stmt.digest.Type = plan.Local
	// There is no plan to authorize. The queries that a handler derives are authorized one by one.
	if err := s.authorizeLocal(snap, stmt); err != nil {
		return s.fail(err)
	}
	if err := s.guardLocal(local); err != nil {
		return s.fail(err)
	}
	if grant.IsStatement(stmt) {
		return s.accountStatement(snap, sql)
	}
	if x := ddl.DatabaseStatement(stmt); x != nil {
		return s.runDatabaseStatement(x, sql)
	}
	// A statement that executes itself would recurse forever.
	if s.stmt.nested {
		if err := prepared.CheckNotNested(stmt); err != nil {
			return s.fail(err)
		}
	}
	switch st := stmt.(type) {
	case *parse.SetStmt:
		return s.sendOutcome(s.vars.Set(snap, st, sql))
	case *parse.UseStmt:
		return s.useStmt(st)
	case *parse.TxnStmt:
		return s.txnStmt(st)
	case *parse.KillStmt:
		return s.kill(snap, st, sql)
	case *parse.LockTablesStmt:
		if s.readLock != nil {
			return s.sendOutcome(s.lockUnderReadLock(st))
		}
		return s.sendOutcome(s.locks.run(snap, st, sql))
	case *parse.PrepareStmt:
		return s.sqlPrepare(snap, st, sql)
	case *parse.ExecuteStmt:
		return s.sqlExecute(snap, st, sql)
	case *parse.DeallocateStmt:
		s.counts.close++
		return s.sendOutcome(s.prepared.DropNamed(st.Name.Name))
	case *parse.BatchStmt:
		return batchStatement{s, local, st}.run()
	case *parse.VSchemaStmt:
		return s.alterVSchema(sql)
	case *parse.LoadDataStmt:
		s.stmt.digest.Type = plan.MultiShard // unlike the others, it does its work on the shards
		if s.shared.MariaDB {                // MySQL limits only queries
			s.startTimer(local)
		}
		return s.loadData(local, st)
	case *parse.DoStmt:
		if s.shared.MariaDB {
			s.startTimer(local)
		}
		return s.sendOutcome(s.vars.Do(snap, st, sql))
	case *parse.ShowStmt:
		// A server may evaluate the condition.
		if err := s.back.AdmitVisibleText(); err != nil {
			return s.fail(err)
		}
		return s.runShow(snap, st, sql)
	case *parse.ExplainStmt:
		return s.explain(snap, st, sql)
	case *parse.OtherStmt:
		if st.Words[0] == "GET" {
			return s.getDiagnostics(st.Text(sql))
		}
		return s.runServerAdmin(st, sql)
	}
	return s.fail(errcode.New(errcode.InternalFault, "no handler for a locally executed statement"))
}

// sendOK responds with OK to a statement that changed no rows.
func (s *Session) sendOK() error {
	s.last.rowCount = 0
	n := len(s.stmt.conditions)
	// MariaDB keeps the previous warnings after a statement that has none and uses no table.
	if n > 0 || !s.shared.MariaDB {
		s.last.setWarnings(s.stmt.conditions...)
		s.stmt.conditions = nil
	}
	return s.resp.OK(wire.OK{Warnings: uint16(n)}, s.stmt.more)
}

// sendOutcome responds with err, or with OK if err is nil.
func (s *Session) sendOutcome(err error) error {
	if err != nil {
		return s.fail(err)
	}
	return s.sendOK()
}

// runServerAdmin handles XA, FLUSH, RESET and SHUTDOWN, which apply to a single server rather than
// to a sharded database.
func (s *Session) runServerAdmin(st *parse.OtherStmt, sql []byte) error {
	switch st.Words[0] {
	// The gateway commits across shards itself, and could not recover a client's XA transaction.
	case "XA":
		return s.fail(errcode.New(errcode.XAForbidden))
	case "FLUSH":
		if len(st.Words) == 2 && st.Words[1] == "PRIVILEGES" {
			return s.sendOutcome(s.back.Commit()) // account changes apply without it
		}
		// mysqldump sends these. One that promises a lock must not succeed without it.
		harmless := []string{"TABLES", "TABLE", "STATUS", "LOCAL", "NO_WRITE_TO_BINLOG"}
		if len(st.Words) > 1 && slices.Contains(harmless, st.Words[1]) && !locksTables(sql, s.back.Mode) {
			if st.Words[len(st.Words)-1] == "STATUS" {
				s.counts = commandCounts{}
			}
			// The servers close their files themselves, so only the implicit commit is left.
			return s.sendOutcome(s.back.Commit())
		}
		if isGlobalReadLock(sql, s.back.Mode) {
			// The lock exists to find a position, so it needs a merged binlog.
			if log, err := s.binlog.Choose(); !errcode.Has(err, errcode.NoBinlog) {
				if err == nil {
					err = s.takeReadLock(log)
				}
				return s.sendOutcome(err)
			}
			return s.fail(errcode.New(errcode.PrivilegeNeeded, "RELOAD (this lock needs a merged binlog; run "+
				"`pelorus changes binlog enable KEYSPACE`, or dump with --single-transaction or --lock-tables)"))
		}
		if locksTables(sql, s.back.Mode) {
			return s.fail(errcode.New(errcode.PrivilegeNeeded,
				"RELOAD (no user can lock whole servers; dump with --single-transaction or --lock-tables)"))
		}
		return s.fail(errcode.New(errcode.PrivilegeNeeded, "RELOAD on the servers, which no user of a gateway has"))
	default:
		return s.fail(errcode.New(errcode.PrivilegeNeeded, "SUPER"))
	}
}

// locksTables reports whether a FLUSH statement has WITH READ LOCK or FOR EXPORT.
func locksTables(sql []byte, mode parse.Mode) bool {
	return parse.Cursor(parse.Lexemes(sql, mode)).Has("WITH", "FOR")
}

// explain handles EXPLAIN FORMAT=PELORUS, which shows how a statement would be routed.
func (s *Session) explain(snap *discovery.Snapshot, st *parse.ExplainStmt, sql []byte) error {
	// A plan refers to offsets in its statement's own text, so the body needs a tree of its own.
	body, err := s.parseDerived(st.BodySpan.Text(sql))
	if err != nil {
		return s.fail(err)
	}
	if isLocal(body.tree) {
		return s.sendTextResult(show.SingleColumn("plan", "answered by the gateway"))
	}
	p, err := s.authorizedPlan(body, s.env(snap))
	if err != nil {
		return s.fail(err)
	}
	// The session would plan this write again, and might then run its functions itself.
	if p.Fast == nil && s.prefersReplayable(p) {
		env := s.env(snap)
		env.Replayable = true
		if again, err := s.authorizedPlan(body, env); err == nil && isInterpreted(again) {
			p = again
		}
	}
	var to backend.Target
	if p.Fast != nil {
		to, _ = s.back.Find(snap, p.Fast, body.sql, body.slots, nil) // on error, show the plan without a shard
	}
	return s.sendTextResult(show.Plan(p, to.Shard))
}

// kill runs KILL [QUERY] id.
func (s *Session) kill(snap *discovery.Snapshot, st *parse.KillStmt, sql []byte) error {
	// A server would kill the pooled connections of its own account with that name.
	if st.User {
		return s.fail(errcode.New(errcode.AccountManaged, "KILL USER (use \"pelorus user kill --user\")"))
	}
	text, err := s.vars.Value(snap, st.ID, sql)
	if err != nil {
		return s.fail(err)
	}
	return s.killStatement(parseUint([]byte(strings.Trim(text, "'\""))), st.Query)
}

func (s *Session) killStatement(id uint64, queryOnly bool) error {
	victim := s.shared.Clients.Find(id)
	// Behind a load balancer, a driver's KILL arrives at any gateway.
	if victim == nil {
		return s.sendOutcome(s.killElsewhere(id, queryOnly))
	}
	if err := s.checkKill(id, victim.User()); err != nil {
		return s.fail(err)
	}
	if victim == s.client { // as in MySQL, the KILL statement interrupts itself
		if err := s.fail(errcode.New(errcode.Killed)); err != nil || queryOnly {
			return err
		}
		return errQuit
	}
	victim.Session().Kill(queryOnly)
	return s.sendOK()
}
