package session

import (
	"bytes"
	"errors"
	"math"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/sourceguard"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/param"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// comPrepare handles COM_STMT_PREPARE. A server describes the parameters and columns, and the
// gateway assigns the statement ID.
func (s *Session) comPrepare(payload []byte) error {
	t := &text{sql: bytes.Clone(payload[1:])} // it outlives the command's buffer
	defer recordFailedPrepare(s, t, s.shared.Digests.Now())
	if err := s.prepared.CheckLimit(); err != nil {
		return s.fail(err)
	}
	var ok bool
	// Unlike a fingerprint, this allows as many placeholders as the protocol does.
	if t.slots, ok = parse.Slots(t.sql, s.back.Mode); !ok {
		return s.fail(errcode.New(errcode.SyntaxError, "cannot tokenize the statement"))
	}
	if rewrite.ReferencesSidecar(t.sql, t.slots) {
		return s.fail(errcode.New(errcode.ForbiddenObject, rewrite.Sidecar))
	}
	if err := s.reserveForParse(t); err != nil {
		return s.fail(err)
	}
	if sourceguard.NamesReservedVariable(t.sql, s.back.Mode) {
		return s.fail(errcode.New(errcode.ForbiddenObject, rewrite.Sidecar))
	}
	if err := s.parse(t); err != nil {
		return s.fail(err)
	}
	if err := s.back.SetHangUpPolicy(backend.Stop); err != nil {
		return s.fail(err)
	}
	defer func() { _ = s.back.SetHangUpPolicy(backend.Finish) }() // as in end
	// Describing the statement needs a shard, which a cutover can replace meanwhile.
	for {
		if err := s.prepareOnce(t); !startsAgain(err) {
			return err
		}
	}
}

// prepareOnce is one attempt of comPrepare, with the current topology.
func (s *Session) prepareOnce(t *text) error {
	snap, mode := s.back.Route.Snapshot(), s.back.Mode
	st := prepared.New(t.sql, t.slots, s.back.Route.Scope, mode)
	fingerprint, _, ok := parse.Fingerprint(t.sql, mode, s.buf.slots[:0])
	st.Shape = s.shapeOf(t.sql, fingerprint, ok)
	// Preparing can crash a server too. Its success says nothing about the executions, and the
	// invented parameter keeps it apart from those of a statement that has none.
	defer s.back.Crashes.End(false)
	if err := s.back.WatchForCrashes(st.Shape, t.sql, []wire.Param{{Raw: []byte("\x00prepare")}}); err != nil {
		return s.fail(err)
	}
	if st.Params > math.MaxUint16 { // the response counts them in two bytes
		return s.fail(wire.Errorf(errno.TooManyPlaceholders, "Prepared statement contains too many placeholders"))
	}
	// No server could describe it. It runs as text, and is authorized then.
	if isLocal(t.tree) {
		st.Contexts = prepared.NewContexts(t.tree, st.Params, nil, nil, snap)
		return s.registerPrepared(st, nil, nil)
	}
	if err := variables.CheckStatementSet(t.tree); err != nil {
		return s.fail(err)
	}
	if err := s.locks.checkByName(snap, t.tree); err != nil {
		return s.fail(err)
	}
	uses := rewrite.Statement(t.tree, t.sql, mode, s.Values())
	if uses.Err != nil && uses.ListsClients { // without the table's columns, nothing can be described
		return s.fail(uses.Err)
	}
	t.onlyDescribed = uses.SQL != nil
	p, err := s.authorizedPlan(t, s.env(snap))
	if err != nil {
		return s.fail(err)
	}
	snap = s.meta.WithLoadedCatalog(snap)

	// A server can execute the prepared statement only if it gets the client's text unchanged. All
	// others run as text, because their session values or their tree matter at each execution.
	// A plan for a temporary table would outlive it, and miss the table that it has hidden.
	needsTree := p.Class == plan.DDL || s.temporary.names.mayHide(snap)
	needsSession := uses.SQL != nil || needsPinnedConn(uses, p) || needsTree
	needsSession = needsSession || mustPlanAgain(snap, p)
	if goesUnchanged(p) && !needsSession {
		st.Plan, st.Version, st.Conversion = p, snap.Version, s.vars.Conversion()
	}
	st.KeepNames(t.tree) // even with a plan, it runs as text if its values select several shards

	// The rest finds the definitions of the parameters and the columns.
	if p.Class == plan.DDL {
		return s.registerPrepared(st, nil, nil)
	}
	if g := finalQueryOf(p); g != nil {
		cols, err := exec.Describe(s.ctx, g, exec.Input{Src: t.sql, Slots: t.slots}, s.back.Statement(snap))
		if err != nil {
			return s.fail(s.back.HandleError(err))
		}
		var params []wire.Column
		if st.Params > 0 {
			if params, err = s.describeParameters(t, p, snap); err != nil {
				return s.fail(err)
			}
		}
		st.Contexts = prepared.NewContexts(t.tree, st.Params, params, p, snap)
		return s.registerPrepared(st, params, cols)
	}
	d, err := s.describable(t, uses.SQL, p, snap)
	if err != nil {
		return s.fail(err)
	}
	// Forwarding would neither translate database names nor decode the response.
	if d.isTranslated || needsDecoding(snap, d.plan) {
		st.Plan = nil
	}
	// Sessions that prepare the same text share its handles on the pooled connections.
	if st.Plan != nil && s.back.Labels(p) {
		d.sql = s.back.Author().Prepared(d.sql)
	}
	st.Text = s.shared.Prepared.Table.Retain(string(d.sql))
	params, cols, err := s.back.Describe(d.to, st.Text)
	if err != nil {
		s.shared.Prepared.Table.Release(st.Text)
		return s.fail(err)
	}
	st.Contexts = prepared.NewContexts(t.tree, st.Params, params, p, snap)
	return s.registerPrepared(st, params, resultNamesOf(snap, d.plan).columns(cols))
}

// goesUnchanged reports whether p sends the statement to one shard without edits.
func goesUnchanged(p *plan.Plan) bool { return p.Fast != nil && p.Fast.Rewrite == nil }

func spansDatabases(p *plan.Plan) bool {
	if len(p.Tables) == 0 {
		return false
	}
	// The names are sorted, so it is enough to compare the first with the last.
	first, _, _ := strings.Cut(p.Tables[0], ".")
	return !strings.HasPrefix(p.Tables[len(p.Tables)-1], first+".")
}

// registerPrepared stores the statement and sends the response to COM_STMT_PREPARE.
func (s *Session) registerPrepared(st *prepared.Statement, params, cols []wire.Column) error {
	if err := s.prepared.Add(st); err != nil {
		return s.fail(err)
	}
	s.back.Crashes.Acquit()
	// A statement that no server has described still needs a definition for each parameter.
	if params == nil {
		params = st.UntypedParams()
	}
	return s.resp.Prepared(st.ID, params, cols)
}

func (s *Session) comClose(payload []byte) {
	if st, err := s.prepared.Lookup(payload); err == nil {
		s.cursors.Close(st)
		s.prepared.Drop(st)
	}
}

// clearPrepared discards all prepared statements and closes their cursors.
func (s *Session) clearPrepared() {
	s.cursors.CloseAll()
	s.prepared.Clear()
}

func (s *Session) comStmtReset(payload []byte) error {
	st, err := s.prepared.Lookup(payload)
	if err != nil {
		return s.fail(err)
	}
	s.prepared.DropLong(st)
	s.cursors.Close(st)
	return s.resp.OK(wire.OK{}, false)
}

// comLongData handles COM_STMT_SEND_LONG_DATA. The command has no response, even for an unknown
// statement.
func (s *Session) comLongData(payload []byte) {
	d, err := wire.ParseLongData(payload)
	if err != nil {
		return
	}
	if st, err := s.prepared.Lookup(payload); err == nil {
		s.prepared.AddLong(st, d)
	}
}

// comExecute handles COM_STMT_EXECUTE.
func (s *Session) comExecute(payload []byte) error {
	ps, err := s.prepared.Lookup(payload)
	if err != nil {
		return s.fail(err)
	}
	// An execution consumes the long data and replaces the cursor, even if it fails.
	defer s.prepared.DropLong(ps)
	s.cursors.Close(ps)
	// The statement runs in the database in which it was prepared.
	current := s.back.Route.Scope
	s.back.Route.Scope = ps.Scope
	defer func() { s.back.Route.Scope = current }()

	st := s.begin()
	st.source = text{sql: ps.SQL, slots: ps.Slots}
	st.prepared = ps
	st.binary = true
	// This happens once, outside the stages, because the parameters are the same in every attempt.
	if err := s.bindParameters(ps, payload); err != nil {
		err = s.fail(err)
		s.end(st, err)
		return err
	}
	// A server may ignore the request for a cursor, so clients accept rows instead.
	if s.buf.execute.Flags&wire.CursorReadOnly != 0 && !s.cursors.Full() {
		st.cursorRows = &prepared.Result{Disk: &s.back.Disk}
		defer s.cursors.Keep(ps, st.cursorRows)
	}
	return s.runStatement(st)
}

// bindParameters applies the query rules to an execution, and decodes its parameters.
func (s *Session) bindParameters(ps *prepared.Statement, payload []byte) error {
	// A trace context in a comment belongs to the request that prepared the statement. The tracer
	// finds comments by their slots.
	var comments []parse.Slot
	if !ps.Executed {
		comments = ps.Slots
		ps.Executed = true
	}
	rejection := s.applyRules(ps.Shape, ps.SQL, ps.Slots, comments)
	if err := ps.LongDataErr(); err != nil {
		return err
	}
	// Even a rejected execution is decoded, because later ones may omit the parameter types.
	if err := ps.Parse(&s.buf.execute, payload, s.resp.Caps); err != nil {
		return errcode.New(errcode.MalformedPacket, err.Error())
	}
	if rejection != nil {
		return rejection
	}
	return s.back.WatchForCrashes(ps.Shape, ps.SQL, s.buf.execute.Params)
}

// preparedPlan returns the plan with which a server can execute a prepared statement, or nil.
func (s *Session) preparedPlan(st *statement) *plan.Plan {
	ps := st.prepared
	// Under another sql_mode, a connection would prepare the text with another meaning.
	if ps.Plan == nil || ps.Mode != s.back.Mode {
		return nil
	}
	if s.temporary.names.mayHide(st.snap) { // a new plan must not be kept either; see prepareOnce
		return nil
	}
	// A prepared statement outlives reshards and schema changes, and its plan must follow them.
	isCurrent := plancache.IsCurrent(ps.Plan, ps.Version, s.back.Route.Scope.Database, st.snap)
	if !isCurrent || ps.Conversion != s.vars.Conversion() {
		// The tree is not kept between commands, because it is many times the size of the text.
		p, err := s.authorizedPlan(st.text, s.env(st.snap))
		// Running it as text reports the error.
		if err != nil || !goesUnchanged(p) || mustPlanAgain(st.snap, p) {
			return nil
		}
		ps.Plan, ps.Version, ps.Conversion = p, st.snap.Version, s.vars.Conversion()
	}
	if ps.Plan.Class == plan.Show { // see canForward
		return nil
	}
	return ps.Plan
}

// isPrepareError reports whether an error from executeOn means that the server rejected the
// statement's SQL.
func isPrepareError(err error) bool {
	_, fenced := errors.AsType[*fencedError](err)
	_, lost := errors.AsType[*backend.ConnLostError](err)
	_, my := errors.AsType[*wire.MySQLError](err)
	return my && !fenced && !lost
}

// executeOn sends COM_STMT_EXECUTE with the connection's handle for the running statement, and
// forwards the response. ss is the shard session that owns c, or nil outside a transaction.
func (s *Session) executeOn(c *pool.Conn, st *statement, ss *backend.ShardSession) error {
	ex := &s.buf.execute
	id, err := s.back.Handle(c, st.prepared.Text, st.prepared.Contexts.Signature(ex.Params))
	if err != nil {
		return err
	}
	flags, response := byte(0), wire.ResponseQuery
	if st.opensCursor() {
		flags, response = wire.CursorReadOnly, wire.ResponseCursor
		s.cursors.BeginOpen(c, st.prepared, id)
		defer s.cursors.CancelOpen()
	}
	// The gateway has collected the long data, because it did not know the connection yet.
	for i := range ex.Params {
		ex.Params[i].Long = false
	}
	s.buf.out = wire.AppendStmtExecute(s.buf.out[:0], id, flags, ex.Params, nil, c.Caps())
	if ss == nil {
		err = s.sendPacket(c)
	} else {
		err = s.sendWithBegin(ss, st, func() error { return s.sendPacket(c) })
	}
	if err != nil {
		return err
	}
	return s.forward(c, response, ss == nil)
}

// sendPacket sends the command in s.buf.out to a server.
func (s *Session) sendPacket(c *pool.Conn) error {
	w := c.Wire()
	w.SetSeq(0)
	err := w.WritePacket(s.buf.out)
	if err == nil {
		err = w.Flush()
	}
	if err != nil {
		return &backend.ConnLostError{Err: err}
	}
	return nil
}

// restartAsText inlines the parameters of a prepared statement that no single server can execute.
// The client still gets binary rows.
func (s *Session) restartAsText(st *statement) error {
	if err := s.refreshParameters(st); err != nil {
		return s.fail(err)
	}
	sql, err := st.prepared.WithParams(&s.buf.execute, s.back.Mode, s.back.Settings)
	if err != nil {
		return s.fail(err)
	}
	st.preparedText = st.prepared.SQL
	st.replaceSource(sql)
	return errRestart
}

// Statements prepared with SQL PREPARE are stored as text. EXECUTE substitutes the variables'
// values into that text.

func (s *Session) sqlPrepare(snap *discovery.Snapshot, st *parse.PrepareStmt, sql []byte) error {
	body := st.Text
	if st.Expr != nil {
		literal, err := s.vars.Evaluate(snap, st.Expr, sql)
		if err != nil {
			return s.fail(err)
		}
		body = rewrite.Unquote(literal, s.back.Mode)
	}
	if st.Var != "" {
		v, ok := s.vars.User()[strings.ToLower(st.Var)]
		if !ok || v == "NULL" {
			return s.fail(errcode.New(errcode.SyntaxError, "PREPARE from a variable that is NULL"))
		}
		body = rewrite.Unquote(v, s.back.Mode)
	}

	s.counts.prepare++
	// As in MySQL, even a PREPARE that fails from here on drops the old statement, if there is one.
	_ = s.prepared.DropNamed(st.Name.Name)
	t := &text{sql: []byte(body)}
	if err := s.checkPreparable(snap, t); err != nil {
		return s.fail(err)
	}
	named := prepared.NewNamed(t.tree, t.sql, s.back.Route.Scope, s.back.Mode)
	named.Author = s.code.Innermost()
	if err := s.prepared.AddNamed(st.Name.Name, named); err != nil {
		return s.fail(err)
	}
	s.last.rowCount = 0
	s.last.setWarnings()
	return s.resp.OK(wire.OK{Info: "Statement prepared"}, s.stmt.more)
}

// checkPreparable parses t and returns the error with which a server would reject PREPARE. It asks
// a server only about statements that one shard runs unchanged. The others report their errors at
// EXECUTE.
func (s *Session) checkPreparable(snap *discovery.Snapshot, t *text) error {
	if err := s.reserveForParse(t); err != nil {
		return err
	}
	if err := s.parse(t); err != nil {
		return err
	}
	if isLocal(t.tree) {
		return prepared.CheckNotNested(t.tree)
	}
	t.slots, _ = parse.Slots(t.sql, s.back.Mode)
	// No server may see these two. EXECUTE refuses them.
	if rewrite.ReferencesSidecar(t.sql, t.slots) || variables.CheckStatementSet(t.tree) != nil {
		return nil
	}
	if err := s.locks.checkByName(snap, t.tree); err != nil {
		return err
	}
	// The text that a server gets depends on the session's values at the time of EXECUTE.
	if rewrite.Statement(t.tree, t.sql, s.back.Mode, s.Values()).SQL != nil {
		return nil
	}
	// A missing privilege is certain. A planning error may go away once the values are known.
	if err := s.checkNeeds(planner.NeedsOf(t.tree, s.env(snap))); err != nil {
		return err
	}
	p, err := s.authorizedPlan(t, s.env(snap))
	if errcode.Has(err, errcode.NoDatabase) {
		return err
	}
	if err != nil || !goesUnchanged(p) {
		return nil
	}
	// The caller's account would prepare the text, which may have a definer's values.
	if s.back.MustHideText() {
		return nil
	}
	to, err := s.back.DescribeTarget(snap, p)
	if err != nil {
		return err
	}
	sql, err := s.back.ForServer(to.Shard, t.sql)
	if err != nil {
		return err
	}
	shared := s.shared.Prepared.Table.Retain(string(sql))
	defer s.shared.Prepared.Table.Release(shared)
	_, _, err = s.back.Describe(to, shared)
	return err
}

// sqlExecute runs EXECUTE and EXECUTE IMMEDIATE. The text with its values replaces the running
// statement.
func (s *Session) sqlExecute(snap *discovery.Snapshot, execute *parse.ExecuteStmt, sql []byte) error {
	named, err := s.executedStatement(snap, execute, sql)
	if err != nil {
		return s.fail(err)
	}
	s.counts.execute++
	values, err := s.valuesOf(snap, execute.Using, sql)
	if err != nil {
		return s.fail(err)
	}
	// It runs in the database in which it was prepared. If that is the current one, a prepared USE
	// stays in effect.
	if current := s.back.Route.Scope; named.Scope != current {
		s.back.Route.Scope = named.Scope
		defer func() { s.back.Route.Scope = current }()
	}
	if len(values) > 0 && !named.Contexts.IsCurrent(snap) {
		if err := s.deriveContexts(named.Contexts, []byte(named.SQL), snap); err != nil {
			return s.fail(err)
		}
	}
	bound, err := named.Bind(s.back.Mode, execute.Using, values)
	if err != nil {
		return s.fail(err)
	}
	st := &s.stmt
	st.replaceSource(bound)
	st.nested = true
	st.preparedText, st.using = []byte(named.SQL), execute.Using
	st.digest.Shape = nil // digests and rules apply to the prepared statement
	return s.runAttempts(st)
}

// valuesOf evaluates the expressions of EXECUTE ... USING.
func (s *Session) valuesOf(snap *discovery.Snapshot, using []parse.Expr, sql []byte) ([]param.Value, error) {
	values := make([]param.Value, len(using))
	total := 0
	for i, e := range using {
		var err error
		if values[i], err = s.vars.Parameter(snap, e, sql); err != nil {
			return nil, err
		}
		// A short statement can name a large variable thousands of times.
		total += values[i].Size()
		if total > s.shared.Limits.MaxPacket {
			return nil, errcode.New(errcode.StatementLimit, "bytes of parameters", s.shared.Limits.MaxPacket)
		}
		if total >= largeText {
			if err := s.back.TryReserveMemory(textCopies * values[i].Size()); err != nil {
				return nil, err
			}
		}
	}
	return values, nil
}

// executedStatement returns the statement that an EXECUTE names or contains.
func (s *Session) executedStatement(
	snap *discovery.Snapshot, execute *parse.ExecuteStmt, sql []byte,
) (prepared.Named, error) {
	if execute.Immediate == nil {
		return s.prepared.Named(execute.Name.Name)
	}
	literal, err := s.vars.Value(snap, execute.Immediate, sql)
	if err != nil {
		return prepared.Named{}, err
	}
	t := &text{sql: []byte(rewrite.Unquote(literal, s.back.Mode))}
	// Only placeholders need the tree. Without one, the parse stage decides what a syntax error
	// means.
	if len(execute.Using) > 0 {
		_ = s.parse(t)
	}
	return prepared.NewNamed(t.tree, t.sql, s.back.Route.Scope, s.back.Mode), nil
}
