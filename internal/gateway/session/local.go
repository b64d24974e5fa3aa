package session

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// isLocal reports whether the session handles stmt itself instead of passing it to the planner.
func (s *Session) isLocal(stmt parse.Statement) bool {
	if grant.IsStatement(stmt) {
		return true
	}
	switch st := stmt.(type) {
	case *parse.SetStmt:
		return st.Special != "STATEMENT"
	case *parse.UseStmt, *parse.TxnStmt, *parse.KillStmt, *parse.LockTablesStmt, *parse.PrepareStmt,
		*parse.ExecuteStmt, *parse.DeallocateStmt, *parse.VSchemaStmt, *parse.LoadDataStmt, *parse.DoStmt:
		return true
	case *parse.ShowStmt:
		return slices.Contains([]string{"VARIABLES", "PELORUS CONNECTIONS", "PELORUS DIGESTS"}, showKind(st)) ||
			showKind(st) == "PELORUS MIGRATIONS" || isLocalShow(st)
	case *parse.ExplainStmt:
		return st.Format == "PELORUS" && !st.Analyze
	case *parse.OtherStmt:
		return len(st.Words) > 0 && (st.Words[0] == "FLUSH" || st.Words[0] == "XA" || st.Words[0] == "SHUTDOWN" ||
			st.Words[0] == "RESET" || st.Words[0] == "GET")
	}
	return false
}

// runLocal runs a statement for which isLocal is true.
func (s *Session) runLocal(snap *discovery.Snapshot, stmt parse.Statement, sql []byte, more bool) error {
	s.current.Type = plan.Local
	if err := s.authorizeLocal(snap, stmt); err != nil {
		return s.fail(err)
	}
	if grant.IsStatement(stmt) {
		return s.accountStatement(snap, sql, more)
	}
	if s.executing {
		if err := prepared.CheckNotNested(stmt); err != nil {
			return s.fail(err)
		}
	}
	switch st := stmt.(type) {
	case *parse.SetStmt:
		return s.sendOutcome(s.vars.Set(snap, st, sql), more)
	case *parse.UseStmt:
		return s.useStmt(st, more)
	case *parse.TxnStmt:
		return s.txnStmt(st, more)
	case *parse.KillStmt:
		return s.kill(snap, st, sql, more)
	case *parse.LockTablesStmt:
		return s.lockTables(snap, st, sql, more)
	case *parse.PrepareStmt:
		return s.sqlPrepare(snap, st, sql, more)
	case *parse.ExecuteStmt:
		return s.sqlExecute(snap, st, sql, more)
	case *parse.DeallocateStmt:
		return s.sqlDeallocate(st, more)
	case *parse.VSchemaStmt:
		return s.alterVSchema(sql, more)
	case *parse.LoadDataStmt:
		s.current.Type = plan.MultiShard
		return s.loadData(snap, st, sql, more)
	case *parse.DoStmt:
		for _, e := range st.Exprs {
			if err := s.vars.Do(snap, e, sql); err != nil {
				return s.fail(err)
			}
		}
		return s.sendOK(more)
	case *parse.ShowStmt:
		return s.show(snap, st, sql, more)
	case *parse.ExplainStmt:
		return s.explain(snap, st, sql, more)
	case *parse.OtherStmt:
		if st.Words[0] == "GET" {
			return s.getDiagnostics(st.Text(sql), more)
		}
		return s.runServerAdmin(st, sql, more)
	}
	return s.fail(errcode.New(errcode.InternalFault, "no handler for a locally executed statement"))
}

// sendOK responds with OK to a statement that changed no rows.
func (s *Session) sendOK(more bool) error {
	s.rowCount = 0
	n := len(s.evaluated)
	if n > 0 || !s.shared.MariaDB {
		s.warnings, s.evaluated = append(s.warnings[:0], s.evaluated...), nil
	}
	return s.resp.OK(wire.OK{Warnings: uint16(n)}, more)
}

// sendOutcome responds with err, or with OK if err is nil.
func (s *Session) sendOutcome(err error, more bool) error {
	if err != nil {
		return s.fail(err)
	}
	return s.sendOK(more)
}

// runServerAdmin handles XA, FLUSH, RESET and SHUTDOWN, which apply to a single server rather than
// to a sharded database.
func (s *Session) runServerAdmin(st *parse.OtherStmt, sql []byte, more bool) error {
	switch st.Words[0] {
	case "XA":
		return s.fail(errcode.New(errcode.XAForbidden))
	case "FLUSH":
		if len(st.Words) == 2 && st.Words[1] == "PRIVILEGES" {
			return s.sendOutcome(s.back.Commit(), more) // account changes apply without it
		}
		if len(st.Words) > 1 && (st.Words[1] == "TABLES" || st.Words[1] == "TABLE" || st.Words[1] == "STATUS" ||
			st.Words[1] == "LOCAL" || st.Words[1] == "NO_WRITE_TO_BINLOG") &&
			!locksTables(sql, s.back.Mode) {
			return s.sendOK(more) // a no-op: the servers close their files themselves
		}
		return s.fail(errcode.New(errcode.PrivilegeNeeded, "RELOAD"))
	default:
		return s.fail(errcode.New(errcode.PrivilegeNeeded, "SUPER"))
	}
}

// locksTables reports whether a FLUSH statement has WITH READ LOCK or FOR EXPORT.
func locksTables(sql []byte, mode parse.Mode) bool {
	return slices.ContainsFunc(parse.Lexemes(sql, mode),
		func(t parse.Lexeme) bool { return t.Word == "WITH" || t.Word == "FOR" })
}

// explain handles EXPLAIN FORMAT=PELORUS, which shows how a statement would be routed.
func (s *Session) explain(snap *discovery.Snapshot, st *parse.ExplainStmt, sql []byte, more bool) error {
	body := bytes.Clone(st.BodySpan.Text(sql))
	_, slots, _ := parse.Fingerprint(body, s.back.Mode, nil)
	stmt, err := parse.Parse(body, s.back.Mode)
	if err != nil {
		return s.fail(errcode.New(errcode.SyntaxError, parse.ErrorDetail(err)))
	}
	if s.isLocal(stmt) {
		return s.sendTextResult(more, singleColumnResult("plan", "answered by the gateway"))
	}
	p, err := s.buildPlan(body, slots, stmt, s.env(snap))
	if err != nil {
		return s.fail(err)
	}
	var to *discovery.Shard
	if p.Fast != nil {
		to, _ = s.back.Route.Find(snap, p.Fast, body, slots, nil) // on error, show the plan without a shard
	}
	return s.sendTextResult(more, planResult(p, to))
}

// alterVSchema runs ALTER VSCHEMA.
func (s *Session) alterVSchema(sql []byte, more bool) error {
	if s.back.Route.Scope.Keyspace == "" {
		return s.fail(errcode.New(errcode.NoKeyspace))
	}
	changed := s.shared.Targets.Changed()
	if err := s.shared.Admin.AlterVSchema(s.ctx, s.back.Route.Scope.Keyspace, string(sql)); err != nil {
		return s.fail(err)
	}
	// The client expects its next statement to see the change, so wait a bounded time for the
	// topology watch.
	discovery.WaitForChange(s.ctx, changed)
	return s.sendOK(more)
}

// lockTables runs LOCK TABLES and UNLOCK TABLES on every shard of the keyspace.
func (s *Session) lockTables(snap *discovery.Snapshot, st *parse.LockTablesStmt, sql []byte, more bool) error {
	if st.Unlock && !s.back.Tx.Locked() {
		return s.sendOK(more) // as in MySQL, UNLOCK TABLES commits only if tables were locked
	}
	if err := s.back.Commit(); err != nil {
		return s.fail(err)
	}
	if st.Unlock {
		return s.sendOutcome(s.back.UnlockTables(), more)
	}
	ks := snap.Keyspaces[s.back.Route.Scope.Keyspace]
	if len(st.Tables) > 0 && st.Tables[0].Schema.Name != "" {
		ks = snap.Keyspaces[st.Tables[0].Schema.Name]
	}
	if ks == nil {
		return s.fail(errcode.New(errcode.NoKeyspace))
	}
	for _, t := range st.Tables {
		if t.Schema.Name != "" && t.Schema.Name != ks.Name {
			return s.fail(errcode.New(errcode.CrossKeyspace, ks.Name+", "+t.Schema.Name))
		}
	}
	return s.sendOutcome(s.back.LockTables(ks.Shards, withLookupLocks(snap.VSchema.Keyspace(ks.Name), st, sql)), more)
}

// withLookupLocks adds the lookup tables of the locked tables to LOCK TABLES, because a connection
// can use only the tables that it has locked. k may be nil.
func withLookupLocks(k *vschema.Keyspace, st *parse.LockTablesStmt, sql []byte) string {
	if k == nil || len(st.Tables) == 0 {
		return string(sql)
	}
	mode, added, locked := " READ, ", "", map[string]bool{}
	if slices.ContainsFunc(parse.Lexemes(sql, parse.Mode{}), func(l parse.Lexeme) bool { return l.Word == "WRITE" }) {
		mode = " WRITE, "
	}
	for _, name := range st.Tables {
		locked[name.Name.Name] = true
	}
	for _, name := range st.Tables {
		for _, cv := range cmp.Or(k.Table(name.Name.Name), &vschema.Table{}).ColumnVindexes {
			if lookup, ok := cv.Vindex.(vindex.Lookup); !ok || lookup.Table().Autocommit {
				continue // another connection writes it
			}
			if t := cv.Lookup; t != nil && t.Keyspace == k && !locked[t.Name] {
				added, locked[t.Name] = added+value.Ident(t.Name)+mode, true
			}
		}
	}
	at := st.Tables[0].Start
	return string(sql[:at]) + added + string(sql[at:])
}

// kill runs KILL [QUERY] id.
func (s *Session) kill(snap *discovery.Snapshot, st *parse.KillStmt, sql []byte, more bool) error {
	if st.User {
		return s.fail(errcode.New(errcode.AccountManaged, "KILL USER (use \"pelorus user kill --user\")"))
	}
	text, err := s.vars.Value(snap, st.ID, sql)
	if err != nil {
		return s.fail(err)
	}
	return s.killStatement(parseUint([]byte(strings.Trim(text, "'\""))), st.Query, more)
}

func (s *Session) killStatement(id uint64, queryOnly, more bool) error {
	victim := s.shared.Clients.Find(id)
	if victim == nil {
		return s.sendOutcome(s.killElsewhere(id, queryOnly), more)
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
	return s.sendOK(more)
}
