package session

import (
	"bytes"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// comPrepare handles COM_STMT_PREPARE. A server describes the parameters and columns, and the
// gateway assigns the statement ID.
func (s *Session) comPrepare(payload []byte) error {
	for {
		if err := s.prepareOnce(payload); !errors.Is(err, route.ErrMoved) {
			return err
		}
	}
}

// prepareOnce is one attempt of comPrepare, with the current topology.
func (s *Session) prepareOnce(payload []byte) error {
	sql := append([]byte(nil), payload[1:]...)
	if err := s.prepared.CheckLimit(); err != nil {
		return s.fail(err)
	}
	snap := s.back.Route.Snapshot()
	slots, ok := parse.Slots(sql, s.back.Mode)
	if !ok {
		return s.fail(errcode.New(errcode.SyntaxError, "cannot tokenize the statement"))
	}
	if rewrite.ReferencesSidecar(sql, slots) {
		return s.fail(errcode.New(errcode.ForbiddenObject, rewrite.Sidecar))
	}
	if err := s.reserveForParse(sql); err != nil {
		return s.fail(err)
	}
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil {
		return s.fail(errcode.New(errcode.SyntaxError, parse.ErrorDetail(err)))
	}
	st := prepared.New(sql, slots, s.back.Route.Scope, s.back.Mode)
	fingerprint, _, ok := parse.Fingerprint(sql, s.back.Mode, s.slots[:0])
	st.Shape = s.shapeOf(sql, fingerprint, ok)
	if st.Params > math.MaxUint16 {
		return s.fail(wire.Errorf(errno.TooManyPlaceholders, "Prepared statement contains too many placeholders"))
	}
	if s.isLocal(stmt) {
		return s.registerPrepared(st, nil, nil)
	}
	if err := variables.CheckStatementSet(stmt); err != nil {
		return s.fail(err)
	}
	u := rewrite.Statement(stmt, sql, s.back.Mode, s.Values())
	text := sql
	if u.SQL != nil {
		text = u.SQL
	}
	p, err := s.buildPlan(sql, slots, stmt, s.env(snap))
	if err != nil {
		return s.fail(err)
	}
	if u.SQL == nil && !needsPinnedConn(u, p) && p.Fast != nil && p.Fast.Rewrite == nil && p.Class != plan.DDL {
		st.Plan, st.Version, st.Conversion = p, snap.Version, s.vars.Conversion()
	}
	if st.Plan == nil && st.Params > 0 { // it runs as text
		st.SQL = rewrite.NameParams(stmt, sql, s.back.Mode)
		st.Slots, _ = parse.Slots(st.SQL, s.back.Mode)
	}
	if p.Class == plan.DDL {
		return s.registerPrepared(st, nil, nil)
	}
	if g := plan.AsGather(p.Root); g != nil && (g.Session || spansKeyspaces(p)) { // no server has all its tables
		cols, err := exec.Describe(s.ctx, g, exec.Input{Src: sql, Slots: slots}, s.back.Statement(snap))
		if err != nil {
			return s.fail(s.back.HandleError(err))
		}
		return s.registerPrepared(st, nil, cols)
	}
	if p.Fast == nil || p.Fast.Rewrite != nil {
		if u.SQL != nil { // the tree belongs to the client's text
			stmt, _ = parse.Parse(text, s.back.Mode) // the server reports an error
		}
		if described, keyspace := planner.Describe(text, stmt, s.env(snap)); described != nil {
			text, p = described, &plan.Plan{Fast: &plan.Fast{Keyspace: keyspace}}
		}
	}
	sh, err := s.back.Route.AnyShardForPlan(snap, p)
	if err != nil {
		return s.fail(err)
	}
	translated, err := s.back.ForServer(sh, text)
	if err != nil {
		return s.fail(err)
	}
	if !bytes.Equal(translated, text) || needsDecoding(snap, p) {
		st.Plan, text = nil, translated
	}
	st.Text = s.shared.Prepared.Table.Retain(string(text))
	params, cols, err := s.back.Describe(sh, st.Text)
	if err != nil {
		s.shared.Prepared.Table.Release(st.Text)
		return s.fail(err)
	}
	return s.registerPrepared(st, params, resultNamesOf(snap, p).columns(cols))
}

func spansKeyspaces(p *plan.Plan) bool {
	if len(p.Tables) == 0 {
		return false
	}
	first, _, _ := strings.Cut(p.Tables[0], ".")
	return !strings.HasPrefix(p.Tables[len(p.Tables)-1], first+".")
}

// registerPrepared stores the statement and sends the response to COM_STMT_PREPARE.
func (s *Session) registerPrepared(st *prepared.Statement, params, cols []wire.Column) error {
	if err := s.prepared.Add(st); err != nil {
		return s.fail(err)
	}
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

// comExecute handles COM_STMT_EXECUTE. A requested cursor is opened only for a single-shard query.
// Otherwise the rows are sent immediately, which clients accept.
func (s *Session) comExecute(payload []byte) error {
	st, err := s.prepared.Lookup(payload)
	if err != nil {
		return s.fail(err)
	}
	s.beginStatement()
	err = s.executePrepared(st, payload)
	s.endStatement(err)
	return err
}

func (s *Session) executePrepared(st *prepared.Statement, payload []byte) error {
	defer s.prepared.DropLong(st)
	s.cursors.Close(st)
	// The statement runs in the keyspace in which it was prepared.
	savedScope := s.back.Route.Scope
	s.back.Route.Scope = st.Scope
	defer func() { s.back.Route.Scope = savedScope }()
	var comments []parse.Slot
	if !st.Executed {
		comments, st.Executed = st.Slots, true
	}
	rejection := s.admit(st.Shape, st.SQL, comments)
	if err := st.LongDataErr(); err != nil {
		return s.fail(err)
	}
	ex := &s.ex
	if err := st.Parse(ex, payload, s.resp.Caps); err != nil {
		return s.fail(errcode.New(errcode.MalformedPacket, err.Error()))
	}
	if rejection != nil { // only now, because later executions may omit the parameter types
		return s.fail(rejection)
	}
	for {
		if err := s.executeOnce(st, ex); !errors.Is(err, route.ErrMoved) {
			return err
		}
	}
}

// executeOnce is one attempt to run a prepared statement, with the current topology.
func (s *Session) executeOnce(st *prepared.Statement, ex *wire.Execute) error {
	if err := s.awaitCutovers(st.SQL); err != nil {
		return s.fail(err)
	}
	snap := s.back.Route.Snapshot()
	if p := s.preparedPlan(snap, st); p != nil && p.Class != plan.Show {
		s.beginPlan(p)
		values, err := st.Values(ex)
		if err != nil {
			return s.fail(errcode.New(errcode.MalformedPacket, err.Error()))
		}
		sh, err := s.back.Route.Find(snap, p.Fast, st.SQL, st.Slots, values)
		if err == nil {
			span := s.back.Visits.Begin("query", sh)
			err = s.executeFast(sh, p, st, ex)
			span.End(err != nil || s.current.Errno != 0)
			return err
		}
		if !errors.Is(err, route.ErrNotFast) {
			return s.fail(err)
		}
	}
	return s.executeText(st, ex)
}

// preparedPlan returns the statement's fast-path plan, or nil. It rebuilds the plan if the topology
// has changed.
func (s *Session) preparedPlan(snap *discovery.Snapshot, st *prepared.Statement) *plan.Plan {
	if st.Plan == nil || st.Scope != s.back.Route.Scope || st.Mode != s.back.Mode {
		return nil
	}
	if st.Version != snap.Version || st.Conversion != s.vars.Conversion() {
		stmt, err := parse.Parse(st.SQL, st.Mode)
		if err != nil {
			return nil
		}
		p, err := s.buildPlan(st.SQL, st.Slots, stmt, s.env(snap))
		if err != nil || p.Fast == nil || p.Fast.Rewrite != nil {
			return nil
		}
		st.Plan, st.Version, st.Conversion = p, snap.Version, s.vars.Conversion()
	}
	if s.back.NeedsPreEvaluation(st.Plan) || s.authorize(st.Plan) != nil {
		return nil
	}
	return st.Plan
}

// executeFast forwards the binary parameters to one shard, using that connection's handle for the
// statement.
func (s *Session) executeFast(sh *discovery.Shard, p *plan.Plan, st *prepared.Statement, ex *wire.Execute) error {
	write := p.Writes()
	s.body, s.slots, s.mayCommitPartly = st.SQL, append(s.slots[:0], st.Slots...), backend.MayOpenTxn(p)
	s.fastPlan, s.header.database = p, backend.DatabaseOf(sh.Keyspace)
	if err := s.back.AdmitEffects(sh, p); err != nil {
		return s.fail(err)
	}
	if s.back.Tx.Active() {
		if err := s.back.CheckShardAllowed(sh, write); err != nil {
			return s.fail(s.back.HandleError(err))
		}
		pt, err := s.back.ShardSession(s.back.WaitContext(), sh, write)
		if err != nil {
			return s.fail(s.back.HandleError(err))
		}
		if err := s.back.BeginOn(s.ctx, pt); err != nil {
			return s.handleTxnConnLost(pt, p, err)
		}
		s.back.NoteStatement(pt, p)
		if err := s.back.PinClock(pt, p); err != nil {
			return s.handleTxnConnLost(pt, p, err)
		}
		if err := s.back.PushState(pt.Conn, p); err != nil {
			return s.handleTxnConnLost(pt, p, err)
		}
		began := time.Now()
		if err := s.executeOn(pt.Conn, st, ex, s.wantsCursor(p, ex), false); err != nil {
			var my *wire.MySQLError
			var lost *backend.ConnLostError
			if errors.As(err, &my) || errors.As(err, &lost) {
				return s.handleTxnConnLost(pt, p, err)
			}
			s.back.Drop(pt)
			return err
		}
		if s.wroteInTxn(p) {
			text, err := st.WithParams(ex, s.back.Mode, s.back.Settings)
			if err != nil {
				return err
			}
			s.back.RecordWrite(pt, s.lastWriteRecord(p, text, began))
		}
		s.back.AfterStatement(pt, p, s.scan.Status, s.scan.IsErr, s.scan.Errno)
		return nil
	}
	ep, err := s.back.EndpointFor(sh, p)
	if err != nil {
		return s.fail(err)
	}
	s.fastShard = sh
	return s.runAutocommit(sh, ep, write, func(c *pool.Conn) error {
		c.Dirty = c.Dirty || backend.DirtiesConn(p)
		if err := s.back.PushState(c, p); err != nil {
			return err
		}
		err := s.executeOn(c, st, ex, s.wantsCursor(p, ex), true)
		if err != nil && isPrepareError(err) {
			c.Release()
			return s.fail(err)
		}
		return err
	})
}

// isPrepareError reports whether an error from executeOn means that the server rejected the
// statement's SQL.
func isPrepareError(err error) bool {
	_, fenced := errors.AsType[*fencedError](err)
	_, lost := errors.AsType[*backend.ConnLostError](err)
	_, my := errors.AsType[*wire.MySQLError](err)
	return my && !fenced && !lost
}

// executeOn sends COM_STMT_EXECUTE with the connection's handle for the statement, and forwards the
// response.
func (s *Session) executeOn(c *pool.Conn, st *prepared.Statement, ex *wire.Execute, withCursor, release bool) error {
	id, err := s.back.Handle(c, st.Text)
	if err != nil {
		return err
	}
	flags, response := byte(0), wire.ResponseQuery
	if withCursor {
		flags, response = wire.CursorReadOnly, wire.ResponseCursor
		s.cursors.BeginOpen(c, st, id)
		defer s.cursors.CancelOpen()
	}
	for i := range ex.Params {
		ex.Params[i].Long = false // send long data inline
	}
	s.out = wire.AppendStmtExecute(s.out[:0], id, flags, ex.Params, nil, c.Caps())
	if err := s.sendPacket(c); err != nil {
		return err
	}
	return s.forward(c, response, release)
}

// sendPacket sends the command in s.out to a server.
func (s *Session) sendPacket(c *pool.Conn) error {
	w := c.Wire()
	w.SetSeq(0)
	err := w.WritePacket(s.out)
	if err == nil {
		err = w.Flush()
	}
	if err != nil {
		return &backend.ConnLostError{Err: err}
	}
	return nil
}

// executeText runs a prepared statement as text, with binary rows for the client.
func (s *Session) executeText(st *prepared.Statement, ex *wire.Execute) error {
	text, err := st.WithParams(ex, s.back.Mode, s.back.Settings)
	if err != nil {
		return s.fail(err)
	}
	s.binary = true
	defer func() { s.binary = false }()
	return s.query(text, nil, false)
}

// Statements prepared with SQL PREPARE are stored as text. EXECUTE substitutes the variables'
// values into that text.

func (s *Session) sqlPrepare(snap *discovery.Snapshot, st *parse.PrepareStmt, sql []byte, more bool) error {
	text := st.Text
	if st.Expr != nil {
		literal, err := s.vars.Evaluate(snap, st.Expr, sql)
		if err != nil {
			return s.fail(err)
		}
		text = rewrite.Unquote(literal, s.back.Mode)
	}
	if st.Var != "" {
		v, ok := s.vars.User()[strings.ToLower(st.Var)]
		if !ok || v == "NULL" {
			return s.fail(errcode.New(errcode.SyntaxError, "PREPARE from a variable that is NULL"))
		}
		text = rewrite.Unquote(v, s.back.Mode)
	}
	if err := s.checkPreparable(snap, []byte(text)); err != nil {
		_ = s.prepared.DropNamed(st.Name.Name) // a failed PREPARE drops the old statement, if there is one
		return s.fail(err)
	}
	if err := s.prepared.AddNamed(st.Name.Name, text, s.back.Route.Scope, s.back.Mode); err != nil {
		return s.fail(err)
	}
	s.rowCount, s.warnings = 0, s.warnings[:0]
	return s.resp.OK(wire.OK{Info: "Statement prepared"}, more)
}

// checkPreparable returns the error with which a server would reject PREPARE. It checks statements
// that one shard runs unchanged. The others report their errors at EXECUTE.
func (s *Session) checkPreparable(snap *discovery.Snapshot, sql []byte) error {
	if err := s.reserveForParse(sql); err != nil {
		return err
	}
	slots, _ := parse.Slots(sql, s.back.Mode)
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil || s.isLocal(stmt) || rewrite.ReferencesSidecar(sql, slots) ||
		variables.CheckStatementSet(stmt) != nil || rewrite.Statement(stmt, sql, s.back.Mode, s.Values()).SQL != nil {
		return nil
	}
	if err := s.checkNeeds(planner.NeedsOf(stmt, s.env(snap))); err != nil {
		return err
	}
	p, err := s.buildPlan(sql, slots, stmt, s.env(snap))
	if err != nil || p.Fast == nil || p.Fast.Rewrite != nil {
		return nil
	}
	sh, err := s.back.Route.AnyShardForPlan(snap, p)
	if err == nil {
		sql, err = s.back.ForServer(sh, sql)
	}
	if err != nil {
		return err
	}
	text := s.shared.Prepared.Table.Retain(string(sql))
	defer s.shared.Prepared.Table.Release(text)
	_, _, err = s.back.Describe(sh, text)
	return err
}

func (s *Session) sqlExecute(snap *discovery.Snapshot, st *parse.ExecuteStmt, sql []byte, more bool) error {
	var text string
	var err error
	scope := s.back.Route.Scope
	if st.Immediate != nil {
		if text, err = s.vars.Value(snap, st.Immediate, sql); err == nil {
			text = rewrite.Unquote(text, s.back.Mode)
		}
	} else {
		var named prepared.Named
		named, err = s.prepared.Named(st.Name.Name)
		text, scope = named.SQL, named.Scope
	}
	if err != nil {
		return s.fail(err)
	}
	values := make([][]byte, len(st.Using))
	for i, e := range st.Using {
		literal, err := s.vars.Parameter(snap, e, sql)
		if err != nil {
			return s.fail(err)
		}
		values[i] = []byte(literal)
	}
	full, err := prepared.Bind(text, s.back.Mode, st.Using, values)
	if err != nil {
		return s.fail(err)
	}
	if current := s.back.Route.Scope; scope != current { // it runs in the keyspace in which it was prepared
		s.back.Route.Scope = scope
		defer func() { s.back.Route.Scope = current }()
	}
	s.executing, s.current.Shape = true, nil // digests and rules apply to the prepared statement
	defer func() { s.executing = false }()
	return s.query(full, nil, more)
}

func (s *Session) sqlDeallocate(st *parse.DeallocateStmt, more bool) error {
	return s.sendOutcome(s.prepared.DropNamed(st.Name.Name), more)
}
