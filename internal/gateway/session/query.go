package session

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// comQuery handles COM_QUERY, which may contain several statements. packet is the command with its
// header, or nil.
func (s *Session) comQuery(payload, packet []byte) error {
	sql := payload[1:]
	if s.conn.queryAttributes {
		var err error
		if sql, _, err = wire.StripQueryAttributes(payload, s.resp.Caps); err != nil {
			return s.fail(errcode.New(errcode.MalformedPacket, err.Error()))
		}
		packet = nil // pooled connections do not negotiate attributes
	}
	for continuation := false; ; continuation = true {
		first, rest := s.nextStatement(sql)
		more := rest != nil
		// Not even the first statement runs. Clients rely on that as a defense against SQL
		// injection.
		if more && !s.conn.multiStatements {
			return s.fail(errcode.New(errcode.MultiStatementsOff))
		}
		if more {
			packet = nil // a server must get one statement at a time
		}

		s.counts.add(wire.ComQuery)
		st := s.begin()
		st.source.sql, st.packet = first, packet
		st.more, st.continuation = more, continuation
		if err := s.runStatement(st); err != nil || !more {
			return err
		}
		// As in MySQL, an error ends the command.
		if st.failed {
			return s.resp.Conn.Flush()
		}

		// The statement may have changed sql_mode or the user's grants, which apply to the next.
		if err := s.vars.Settle(); err != nil {
			return s.flushErr(err)
		}
		if err := s.refreshAccount(); err != nil {
			return err
		}
		if lost := s.back.CheckReservedConns(); lost != nil {
			return errors.Join(s.flushErr(lost), errQuit)
		}
		// The read buffer is not reused until the whole response has been sent, so rest is valid.
		sql = rest
	}
}

// nextStatement splits off the first statement of sql. rest is nil if it is the only one.
func (s *Session) nextStatement(sql []byte) (first, rest []byte) {
	if bytes.IndexByte(sql, ';') < 0 { // this saves most queries a pass of the lexer
		return sql, nil
	}
	span, next, err := parse.Split(sql, s.back.Mode)
	if err != nil || next >= len(sql) { // the parse stage reports the error
		return sql, nil
	}
	rest = sql[next:]
	// A final comment is a statement of its own only for a client that may send several.
	onlyComments := !s.conn.multiStatements && rewrite.Empty(rest)
	if rewrite.Blank(rest) || onlyComments {
		return sql, nil
	}
	return span.Text(sql), rest
}

// result is the outcome of a plan that the executor has run. Its rows have been sent.
type result struct {
	ok   wire.OK
	rows *rowWriter
	run  *backend.Statement // of the last attempt
}

// warn adds warnings of the gateway's own to the result of a statement that has succeeded.
func (r *result) warn(warnings ...backend.Warning) {
	r.run.Warnings = append(r.run.Warnings, warnings...)
	r.ok.Warnings += uint16(len(warnings))
}

// dropSyntaxWarnings removes the warnings about deprecated syntax from the result of a statement
// that has succeeded.
func (r *result) dropSyntaxWarnings() {
	listed := len(r.run.Warnings)
	isAboutSyntax := func(w backend.Warning) bool { return w.Code == errno.DeprecatedSyntax }
	r.run.Warnings = slices.DeleteFunc(r.run.Warnings, isAboutSyntax)
	// The count can exceed the list, which max_error_count limits.
	r.ok.Warnings -= min(uint16(listed-len(r.run.Warnings)), r.ok.Warnings)
}

// execute runs the plan of st through the executor, and encodes its rows for the client.
func (s *Session) execute(st *statement) (result, error) {
	p := st.plan
	res := result{rows: s.rowWriter()}
	if err := s.reserveForCopies(st.sql); err != nil {
		return res, err
	}
	res.rows.names = resultNamesOf(st.snap, p)
	var omissions []backend.Warning
	if p.Class == plan.Show && s.parse(st.text) == nil {
		res.rows.tableColumn, res.rows.listsTables = show.TableNameColumn(st.tree)
		if x, ok := props.Body(st.tree).(*parse.ShowStmt); ok && show.Kind(x) == "STATUS" {
			res.rows.status = s.statusOverrides(x.Scope == "GLOBAL")
		}
		var err error
		if res.rows.definition, omissions, err = s.show.CreateEdit(st.snap, st.tree, p); err != nil {
			return res, err
		}
		res.rows.definition = s.show.WithPlainDefiner(st.snap, st.tree, res.rows.definition)
		if p.Sizes != nil && p.Sizes.InRows {
			sizes, err := s.show.ReadSizes(st.snap, p.Sizes)
			if err != nil {
				return res, err
			}
			res.rows.sizes = sizes[p.Sizes.Databases[0]] // SHOW describes one database
		}
	}
	// A transaction loses its earlier statements with its primary, and a procedure may have
	// committed part of its work. Both are known now, and not after the rollback.
	retryable := !s.back.Tx.Active() && !st.mayCommitPartly()
	deadline := time.Now().Add(s.shared.Backend.WaitPrimary)

	insertID, written := s.last.insertID, s.back.PartsWritten()
	res.run = s.back.Statement(st.snap)
	res.run.AllowReplicas(p)
	var err error
	res.ok, err = s.runGuarded(res.run, st, res.rows)
	// No retry is possible once the client has a part of the result.
	if !res.rows.Started() && res.run.RetryOnPrimary(err) {
		res.ok, err = s.runClientPlan(res.run, &st.query, res.rows)
	}
	for err != nil && retryable && !res.rows.Started() {
		if s.back.PartsWritten() > written { // the failed attempt has left changes
			break
		}
		if refusal := s.back.Crashes.Check(); refusal != nil && route.IsTransient(err) {
			err = refusal
			break
		}
		if !s.back.Route.BufferPlan(s.back.WaitContext(), deadline, err) {
			break
		}
		s.back.RollbackIfAborted()
		s.back.MarkRetry()
		// The plan survives a reparent, but not a change of the shards or the routing.
		current := s.back.Route.Snapshot()
		if current.Layout != st.snap.Layout {
			return res, errRestart
		}
		res.run = s.back.Statement(current)
		res.ok, err = s.runClientPlan(res.run, &st.query, res.rows)
	}
	// Once the client has the response, it may use the new schema through any gateway.
	s.ddl.Publish(err == nil)

	if err == nil {
		if err := s.gate.RecheckSnapshots(); err != nil {
			return res, s.back.Abort(err)
		}
	}
	// A killed read may be incomplete even though no server failed. A completed write is not
	// undone, so the client must see its success.
	mayHaveCommitted := p.Writes() || p.CallsWriter && p.Fast != nil
	if err == nil && !mayHaveCommitted {
		err = s.back.Interrupted()
	}
	if err != nil {
		return res, s.back.HandleError(err)
	}
	s.back.AfterPlan(p)
	// A server reports the argument of LAST_INSERT_ID() as the insert ID of an UPDATE. Here the
	// query that selects the rows may have evaluated the call.
	mayHaveCalled := s.last.insertID != insertID || res.ok.Affected > 0
	if res.ok.InsertID == 0 && mayHaveCalled && s.updateSetsInsertID(st) {
		res.ok.InsertID = s.last.insertID
	}
	res.warn(omissions...)
	return res, nil
}

// updateSetsInsertID reports whether st is an UPDATE that selects its rows first, and whose own
// text calls LAST_INSERT_ID with an argument.
func (s *Session) updateSetsInsertID(st *statement) (found bool) {
	_, selectsFirst := st.plan.Root.(*plan.Modify)
	setsID := st.plan.Effects != nil && st.plan.Effects.SetsInsertID
	if !selectsFirst || !setsID || s.parse(st.text) != nil {
		return false
	}
	if _, isUpdate := st.tree.(*parse.UpdateStmt); !isUpdate {
		return false
	}
	parse.Walk(st.tree, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && call.Name == "LAST_INSERT_ID" {
			found = found || len(call.Args) > 0
		}
		return !found
	})
	return found
}

// respond is the respond stage. It ends the response to a statement that execute has run, and
// records what the next statement can read about it.
func (s *Session) respond(st *statement, res result, err error) error {
	if err != nil {
		if res.rows.Started() { // it cannot start again, whatever the error
			return s.flushErr(err)
		}
		return s.fail(err)
	}
	p, r, ok := st.plan, res.run, res.ok
	if len(r.Warnings) > 0 || !s.keepsWarnings(p) {
		s.last.setWarnings(r.Warnings...)
	}
	// The gateway has generated this ID, so the shards have seen only an explicit value.
	if r.InsertID != 0 {
		s.last.insertID = r.InsertID
		ok.InsertID = r.InsertID
	}
	if res.rows.Started() {
		s.last.setResultSet(res.rows.Count())
		if r.HasFound { // SQL_CALC_FOUND_ROWS and OFFSET count rows that were not sent
			s.last.foundRows = r.Found
		}
		return res.rows.Finish(res.ok, st.more)
	}

	s.last.rowCount = int64(ok.Affected)
	if p.Class == plan.Read { // SELECT ... INTO
		s.last.foundRows = ok.Affected
	}
	// The query of an INSERT can have SQL_CALC_FOUND_ROWS too.
	setsFoundRows := p.Class == plan.Read || p.IsCall || p.Uses&props.CalcsFoundRows != 0
	if r.HasFound && setsFoundRows {
		s.last.foundRows = r.Found
	}
	// The ID in an OK packet changes LAST_INSERT_ID() only if it was generated. The Insert operator
	// has reported such an ID in r.InsertID, and the one that stored code sets was read back.
	_, isInsertOp := p.Root.(*plan.Insert)
	alreadyKnown := isInsertOp || p.Effects != nil && p.Effects.SetsInsertID
	if ok.InsertID != 0 && !st.explicitID && !alreadyKnown {
		s.last.insertID = ok.InsertID
	}
	return s.sendServerOK(ok)
}

// runClientPlan is runPlan for a statement sent by the client.
func (s *Session) runClientPlan(r *backend.Statement, q *query, out *rowWriter) (wire.OK, error) {
	p := q.plan
	r.Original = q.sql
	if p.Fast == nil {
		r.CheckTables = s.gate.CheckSwaps
	}
	if p.Uses&props.ReturnsExpression != 0 {
		return s.runReturning(r, q, out)
	}
	if p.Fast == nil || p.Class != plan.Write || r.NeedsDefiner(p) {
		return s.runPlan(r, q, out)
	}
	to, err := s.back.Find(r.Snapshot(), p.Fast, q.sql, q.slots, nil)
	if err != nil { // the executor routes it, or reports the same error
		return s.runPlan(r, q, out)
	}

	// A single-shard write keeps its connection, to ask whether the insert ID was generated.
	sql, err := s.shardSQL(to.Shard, q)
	if err != nil {
		return wire.OK{}, err
	}
	shardQuery := exec.Query{SQL: sql, Write: true}
	labeled := r.Labeled(p, to.Shard, shardQuery)
	autocommit := !s.back.Tx.Active()
	write := func(ctx context.Context, c *pool.Conn) (wire.OK, error) {
		s.last.setWarnings()
		ok, err := s.queryPinned(ctx, c, p, labeled, out)
		r.Warnings = s.last.warnings
		my, fromServer := errors.AsType[*wire.MySQLError](err)
		connLost := err != nil && (!fromServer || route.IsDisconnect(my))
		// With this code the statement is buffered and retried. Without it, its outcome is unknown.
		if connLost && autocommit && s.back.WriteNotApplied(to.Shard, c, err) {
			err = errcode.Wrap(errcode.ServerUnreachable, err, c.Pool().Addr())
		}
		return ok, err
	}
	return r.WithConn(to, p, shardQuery, [][]byte{backend.ForReplay(to.Shard, sql, labeled)}, write)
}

// shardSQL returns the text that sh gets for a query with a single-shard plan.
func (s *Session) shardSQL(sh *discovery.Shard, q *query) ([]byte, error) {
	sql := q.sql
	if edits := q.plan.Fast.Rewrite; edits != nil {
		sql = edits.Append(nil, sql, q.slots)
	}
	return s.back.ForServer(sh, sql)
}

// runPlan runs the plan of q and sends its rows to sink.
func (s *Session) runPlan(r *backend.Statement, q *query, sink exec.Sink) (wire.OK, error) {
	if isInterpreted(q.plan) { // q is a part of the client's statement, such as a value of SET
		ok, warnings, err := codeHost{s}.interpret(q, sink)
		r.Warnings = warnings
		return ok, err
	}
	ok, err := r.Run(q.plan, q.sql, q.slots, sink)
	if !errors.Is(err, exec.ErrNeedsScatter) {
		return ok, err
	}
	// A vindex cannot map one of the values, so its rows may be on any shard. Nothing has run yet.
	if st := &s.stmt; q == &st.query {
		if err := s.parse(st.text); err != nil {
			return wire.OK{}, err
		}
		// The single shard would have found the settings in the text.
		if s.hasUnappliedSettings(st) {
			return wire.OK{}, s.restartWithSettings(st)
		}
	}
	env := s.env(r.Snapshot())
	env.Unbound = true
	env.Replayable = q.replayable
	p, err := s.authorizedPlan(q.text, env)
	if err == nil && !env.Replayable && s.prefersReplayable(p) {
		env.Replayable = true
		p, err = s.authorizedPlan(q.text, env)
	}
	if err != nil {
		return wire.OK{}, err
	}
	if isInterpreted(p) {
		return s.runPlan(r, &query{text: q.text, original: q.original, snap: q.snap, plan: p}, sink)
	}
	return r.Run(p, q.sql, q.slots, sink)
}

// rowWriter starts the running statement's result set.
func (s *Session) rowWriter() *rowWriter {
	out := s.resp.Rows(s.stmt.binary, s.stmt.more)
	if s.stmt.opensCursor() {
		out.cursor = s.stmt.cursorRows
	}
	return out
}

// sendTextResult sends a small result set generated by the gateway.
func (s *Session) sendTextResult(t *show.Result) error {
	s.last.setResultSet(uint64(len(t.Rows)))
	return s.resp.Text(t, s.stmt.binary, s.stmt.more)
}

// sendServerOK responds with a server's OK packet. The status flags of that server describe one
// shard, so they are replaced with the session's.
func (s *Session) sendServerOK(ok wire.OK) error {
	ok.Status = 0
	return s.resp.OK(ok, s.stmt.more)
}
