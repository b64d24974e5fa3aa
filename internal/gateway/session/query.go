package session

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// comQuery handles COM_QUERY, which may contain several statements.
func (s *Session) comQuery(payload, raw []byte) error {
	sql := payload[1:]
	if s.qattrs {
		var err error
		if sql, _, err = wire.StripQueryAttributes(payload, s.resp.Caps); err != nil {
			return s.fail(errcode.New(errcode.MalformedPacket, err.Error()))
		}
		raw = nil
	}
	if bytes.IndexByte(sql, ';') >= 0 {
		return s.multiQuery(sql, raw)
	}
	return s.statement(sql, raw, false)
}

// multiQuery runs semicolon-separated statements, if the client has enabled multi-statements.
func (s *Session) multiQuery(sql, raw []byte) error {
	defer func() { s.continuation = false }()
	for {
		first, rest, err := parse.Split(sql, s.back.Mode)
		if err != nil || rest >= len(sql) || rewrite.Blank(sql[rest:]) || !s.multi && rewrite.Empty(sql[rest:]) {
			return s.statement(sql, raw, false)
		}
		if !s.multi {
			return s.fail(errcode.New(errcode.MultiStatementsOff))
		}
		// The read buffer is not reused until the whole response has been sent, so sql stays valid.
		if err := s.statement(first.Text(sql), nil, true); err != nil {
			return err
		}
		if s.failed {
			return s.resp.Conn.Flush()
		}
		if err := s.vars.Settle(); err != nil {
			return s.flushErr(err)
		}
		sql, raw = sql[rest:], nil
		s.continuation = true
		if err := s.refreshAccount(); err != nil {
			return err
		}
	}
}

// query runs one statement. If more is set, another statement follows in the same command, so the
// response has SERVER_MORE_RESULTS_EXISTS and is not flushed. If a cutover replaces the shard
// before the statement has any effect, it is retried on the new shards.
func (s *Session) query(sql, raw []byte, more bool) error {
	for {
		err := s.queryOnce(sql, raw, more)
		s.finishAudit(err)
		if !errors.Is(err, route.ErrMoved) {
			return err
		}
	}
}

// queryOnce is one attempt of query, with the current topology.
func (s *Session) queryOnce(sql, raw []byte, more bool) error {
	s.failed, s.explicitID = false, false
	if !s.binary { // a prepared statement is already listed, with its placeholders
		s.client.Begin("Query", sql)
	}
	if err := s.awaitCutovers(sql); err != nil {
		return s.fail(err)
	}
	snap := s.back.Route.Snapshot()
	fingerprint, slots, ok := parse.Fingerprint(sql, s.back.Mode, s.slots[:0])
	s.body, s.slots = sql, slots
	if s.current.Shape == nil { // otherwise this is a retry, or the statement was rewritten
		if err := s.admit(s.shapeOf(sql, fingerprint, ok), sql, slots); err != nil {
			return s.fail(err)
		}
	}
	if !ok {
		return s.planAndRun(snap, sql, raw, nil, nil, more)
	}
	key := plancache.Key{
		Fingerprint: fingerprint, Scope: s.back.Route.Scope, Mode: s.back.Mode, Conversion: s.vars.Conversion(),
		SelectLimit: s.vars.SelectLimit(),
	}
	e := s.shared.Plans.Get(key, snap.Version)
	if e == nil || e.Plan != nil && (!e.Plan.MatchesGuards(sql, slots) || s.back.NeedsPreEvaluation(e.Plan) ||
		s.authorize(e.Plan) != nil) { // this user gets another plan or the error
		return s.planAndRun(snap, sql, raw, slots, &key, more)
	}
	return s.run(snap, e, sql, raw, slots, more)
}

// run executes an entry whose plan the caller has authorized.
func (s *Session) run(
	snap *discovery.Snapshot, e *plancache.Entry, sql, raw []byte, slots []parse.Slot, more bool,
) error {
	if e.Stmt != nil {
		return s.runLocal(snap, e.Stmt, sql, more)
	}
	p := e.Plan
	s.beginPlan(p)
	if p.Fast != nil && !more && !s.binary && !s.continuation && !needsDecoding(snap, p) && p.Class != plan.Show {
		sh, err := s.back.Route.Find(snap, p.Fast, sql, slots, nil)
		if err == nil {
			if p.Fast.Rewrite != nil {
				s.rewritten = p.Fast.Rewrite.Append(s.rewritten[:0], sql, slots)
				sql, raw = s.rewritten, nil
			}
			return s.runFast(sh, p, sql, raw)
		}
		if !errors.Is(err, route.ErrNotFast) {
			return s.fail(err)
		}
	}
	return s.execute(snap, p, sql, slots, more)
}

// planAndRun parses and plans a statement, caches the plan if it is reusable, and runs it.
func (s *Session) planAndRun(
	snap *discovery.Snapshot, sql, raw []byte, slots []parse.Slot, key *plancache.Key, more bool,
) error {
	if rewrite.ReferencesSidecar(sql, slots) {
		return s.fail(errcode.New(errcode.ForbiddenObject, rewrite.Sidecar))
	}
	if err := s.reserveForParse(sql); err != nil {
		return s.fail(err)
	}
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil {
		return s.runUnparsed(snap, sql, raw, slots, err, more)
	}
	s.auditDDL(stmt, sql)
	if s.isLocal(stmt) {
		if key != nil && len(slots) == 0 {
			if _, ok := stmt.(*parse.TxnStmt); ok {
				s.shared.Plans.Put(*key, snap.Version, &plancache.Entry{Stmt: stmt})
			}
		}
		return s.runLocal(snap, stmt, sql, more)
	}
	if text := s.withOwnDefiner(stmt, sql); text != nil {
		return s.query(text, nil, more)
	}
	b, err := s.bind(snap, stmt, sql, slots)
	if err != nil {
		return s.fail(err)
	}
	p, sub := b.plan, b.uses
	if sub.SQL != nil { // the text contains this session's values, so the plan is not cached
		stmt, sql, slots, raw, key = b.stmt, b.sql, b.slots, nil, nil
		s.body, s.slots = sql, slots
	}
	if s.back.NeedsPreEvaluation(p) {
		text, err := s.back.PreEvaluate(stmt, sql)
		if err != nil {
			return s.fail(err)
		}
		if text != nil {
			return s.query(text, nil, more)
		}
	}
	if rewrite.EndsTransaction(stmt) {
		if err := s.back.Commit(); err != nil {
			return s.fail(err)
		}
	}
	if op, ok := p.Root.(*plan.CreateSelect); ok {
		s.beginPlan(p)
		return s.createSelect(b, op, more)
	}
	if rewrite.IsTemporaryDDL(stmt) {
		if p.Fast == nil {
			return s.fail(errcode.New(errcode.Unsupported, "a temporary table",
				"create it in an unsharded keyspace, or USE keyspace:shard"))
		}
		s.back.ReserveConn()
	}
	if p.Class == plan.DDL {
		if x, err := s.onlineStatement(stmt, sql); err != nil {
			return s.fail(err)
		} else if x != nil {
			return s.submitMigration(x, p, sql, more)
		}
	}
	if err := s.admitDDL(snap, p, stmt, sql); err != nil {
		return s.fail(err)
	}
	s.ddl = s.schemaChange(stmt, p)
	defer s.publishDDL(false)
	if needsPinnedConn(sub, p) {
		return s.runPinned(snap, b, more)
	}
	e := &plancache.Entry{Plan: p}
	if key != nil && !p.NoCache && p.Class != plan.DDL { // the steps above must run for every DDL statement
		s.shared.Plans.Put(*key, snap.Version, e)
	}
	return s.run(snap, e, sql, raw, slots, more)
}

// runUnparsed forwards a statement that the parser does not support, provided that the session
// targets a single shard.
func (s *Session) runUnparsed(
	snap *discovery.Snapshot, sql, raw []byte, slots []parse.Slot, err error, more bool,
) error {
	if rewrite.Blank(bytes.TrimSuffix(sql, []byte{0})) { // servers ignore a final zero byte
		return s.fail(errcode.New(errcode.EmptyQuery))
	}
	ks := snap.Keyspaces[s.back.Route.Scope.Keyspace]
	if ks == nil || (len(ks.Shards) != 1 && s.back.Route.Scope.Shard == "") ||
		!s.global.Has(grant.KeyspaceLevel) || !parse.Tokenizes(sql, s.back.Mode) {
		return s.fail(errcode.New(errcode.SyntaxError, parse.ErrorDetail(err)))
	}
	if _, err := ddl.ParseAlter(string(sql), s.back.Mode); s.vars.DDLStrategy().Name != "" &&
		!errors.Is(err, ddl.ErrDirect) {
		return s.fail(ddl.Refuse("the gateway cannot parse it"))
	}
	s.beginAudit("UNPARSED STATEMENT", ks.Name, "") // it may be DDL
	p := &plan.Plan{Class: plan.Other, Fast: &plan.Fast{Keyspace: ks.Name, Kind: plan.Unsharded}, NoCache: true}
	s.beginPlan(p)
	p.Effects = planner.EffectsOf(p, sql, nil, s.env(snap))
	sh, err := s.back.Route.Find(snap, p.Fast, sql, slots, nil)
	if err != nil {
		return s.fail(err)
	}
	if more || s.binary || s.continuation {
		return s.execute(snap, p, sql, slots, more)
	}
	return s.runFast(sh, p, sql, raw)
}

// env returns the session state that the planner needs.
func (s *Session) env(snap *discovery.Snapshot) plan.Env {
	return plan.Env{
		VSchema: snap.VSchema, Keyspace: s.back.Route.Scope.Keyspace, Mode: s.back.Mode,
		Catalog: snap.Catalog, Variables: s.vars.User(), Conversion: s.vars.Conversion(),
		SelectLimit: s.vars.SelectLimit(),
		ForcedShard: s.back.Route.Scope.Shard,
		Replica:     s.back.Route.Scope.Type != "" && s.back.Route.Scope.Type != "primary",
		TabletType:  s.back.Route.Scope.Type,
		Hidden:      s.hiddenKeyspaces(snap),
	}
}

// execute runs a plan through the executor and encodes its rows for the client.
func (s *Session) execute(snap *discovery.Snapshot, p *plan.Plan, sql []byte, slots []parse.Slot, more bool) error {
	if err := s.reserveForCopies(sql); err != nil {
		return s.fail(err)
	}
	out := s.resp.Rows(s.binary, more)
	out.names, out.hidesHelpers = resultNamesOf(snap, p), p.Class == plan.Show && listsTables(sql, s.back.Mode)
	r := s.back.Statement(snap)
	retryable := !s.back.Tx.Active() && !backend.MayOpenTxn(p) // a procedure may have partly committed
	deadline := time.Now().Add(s.shared.Backend.WaitPrimary)
	if p.Fast == nil && p.ReplicaSafe { // it has no side effects
		defer s.killOnHangUp()()
	}
	r.AllowReplicas(p)
	ok, err := s.runClientPlan(r, p, sql, slots, out)
	if !out.Started() && r.RetryOnPrimary(err) {
		ok, err = s.runClientPlan(r, p, sql, slots, out)
	}
	for err != nil && retryable && !out.Started() && s.back.Route.BufferPlan(s.back.WaitContext(), deadline, err) {
		s.back.RollbackIfAborted() // roll back the failed attempt
		s.back.MarkRetry()
		current := s.back.Route.Snapshot()
		if current.Layout != snap.Layout {
			return route.ErrMoved
		}
		r = s.back.Statement(current)
		ok, err = s.runClientPlan(r, p, sql, slots, out)
	}
	s.publishDDL(err == nil)
	if reason := s.back.Interrupted(); err == nil && reason != nil && !p.Writes() { // a completed write is not undone
		err = reason
	}
	if err != nil {
		err = s.back.HandleError(err)
		if out.Started() {
			if ferr := s.sendErr(err); ferr != nil {
				return ferr
			}
			return s.resp.Conn.Flush()
		}
		return s.fail(err)
	}
	s.back.AfterPlan(p)
	if len(r.Warnings) > 0 || !s.keepsWarnings(p) {
		s.warnings = append(s.warnings[:0], r.Warnings...)
	}
	if r.InsertID != 0 {
		s.lastInsertID = r.InsertID
	}
	if out.Started() {
		s.rowCount, s.foundRows = -1, out.Count()
		if r.HasFound {
			s.foundRows = r.Found
		}
		return out.Finish(ok, more)
	}
	s.rowCount = int64(ok.Affected)
	if p.Class == plan.Read { // SELECT ... INTO
		s.foundRows = ok.Affected
	}
	if r.InsertID != 0 {
		ok.InsertID = r.InsertID
	}
	_, inserted := p.Root.(*plan.Insert) // it reports a generated value in r.InsertID
	if ok.InsertID != 0 && !s.explicitID && !inserted && (p.Effects == nil || !p.Effects.SetsInsertID) {
		s.lastInsertID = ok.InsertID
	}
	ok.Status = 0
	return s.resp.OK(ok, more)
}

// runClientPlan is runPlan for a statement sent by the client. A single-shard write keeps its
// connection for the follow-up queries on warnings and the insert ID.
func (s *Session) runClientPlan(
	r *backend.Statement, p *plan.Plan, sql []byte, slots []parse.Slot, out *rowWriter,
) (wire.OK, error) {
	if p.Uses&props.ReturnsExpression != 0 {
		return s.runReturning(r, p, sql, slots, out)
	}
	if p.Fast == nil || p.Class != plan.Write {
		return s.runPlan(r, p, sql, slots, out)
	}
	sh, err := s.back.Route.Find(r.Snapshot(), p.Fast, sql, slots, nil)
	if err != nil {
		return s.runPlan(r, p, sql, slots, out)
	}
	if p.Fast.Rewrite != nil {
		sql = p.Fast.Rewrite.Append(nil, sql, slots)
	}
	if sql, err = s.back.ForServer(sh, sql); err != nil {
		return wire.OK{}, err
	}
	autocommit := !s.back.Tx.Active()
	return r.WithConn(sh, p, exec.Query{SQL: sql, Write: true},
		[][]byte{sql}, func(ctx context.Context, c *pool.Conn) (wire.OK, error) {
			s.warnings = s.warnings[:0]
			ok, err := s.queryPinned(ctx, c, p, sql, out)
			r.Warnings = s.warnings
			my, fromServer := errors.AsType[*wire.MySQLError](err)
			if err != nil && autocommit && (!fromServer || route.IsDisconnect(my)) &&
				s.back.WriteNotApplied(sh, c, err) {
				err = errcode.Wrap(errcode.ServerUnreachable, err, c.Pool().Addr())
			}
			return ok, err
		})
}

// runPlan runs a plan and sends its rows to sink. If a value may be on any shard, the statement is
// planned again without relying on its literals.
func (s *Session) runPlan(
	r *backend.Statement, p *plan.Plan, sql []byte, slots []parse.Slot, sink exec.Sink,
) (wire.OK, error) {
	ok, err := r.Run(p, sql, slots, sink)
	if !errors.Is(err, exec.ErrNeedsScatter) {
		return ok, err
	}
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil {
		return wire.OK{}, err
	}
	env := s.env(r.Snapshot())
	env.Unbound = true
	if p, err = s.buildPlan(sql, slots, stmt, env); err != nil {
		return wire.OK{}, err
	}
	return r.Run(p, sql, slots, sink)
}

// sendTextResult sends a small result set generated by the gateway.
func (s *Session) sendTextResult(more bool, t *textResult) error {
	s.rowCount, s.foundRows = -1, uint64(len(t.Rows))
	return s.resp.textResult(t, s.binary, more)
}
