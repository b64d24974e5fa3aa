package session

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// The gateway runs the stored code that no single shard can. Each statement of that code is a step,
// which passes through the stages like a client's statement, while the statement that involves the
// code waits. See docs/design/stored-code.md.

// stepResponse receives the response to a step instead of the client.
type stepResponse struct {
	stored.Step
	ok  wire.OK
	err error
	// wasRefused is true if Admit has kept the step from running.
	wasRefused bool
}

// codeHost implements stored.Session.
type codeHost struct{ s *Session }

func isInterpreted(p *plan.Plan) bool {
	_, ok := p.Root.(*plan.Interpret)
	return ok
}

// mustTakeOverCall reports whether st must be planned again, so that the gateway runs a procedure
// that its plan leaves to a server. A server does not lock a procedure for a CALL, so it could run
// a new definition with a COMMIT, which would leave out the writes on other shards. Nor can a
// server take a named lock on another.
func (h codeHost) mustTakeOverCall(st *statement) bool {
	s, p := h.s, st.plan
	if p == nil || !p.CallsProcedure || st.takesOverCall {
		return false
	}
	// A replica must get only those statements of the procedure that read.
	if h.sharesPreparedName(p) || s.back.Tx.IsSplit() {
		return true
	}
	// The procedure that gives a call its definer's privileges replaces FOUND_ROWS().
	if p.Effects != nil && p.Effects.NeedsFoundRows && s.back.ActsAsDefiner() {
		return true
	}
	usesLocks := p.Effects != nil && p.Effects.Locks && s.back.Route.Scope.Shard == ""
	if !usesLocks && !s.back.Tx.HasWrittenBesides(nil) {
		return false
	}
	var params []vindex.Value
	var err error
	if st.prepared != nil {
		params, err = st.prepared.Values(&s.buf.execute)
	}
	if err != nil || p.Fast == nil {
		return true
	}
	to, err := s.back.Find(st.snap, p.Fast, st.sql, st.slots, params)
	if err != nil {
		return true
	}
	return s.back.Tx.HasWrittenBesides(to.Shard) || usesLocks && !h.holdsNamedLocks(st, to.Shard)
}

// holdsNamedLocks reports whether a shard is the one on which the code of st takes named locks.
func (h codeHost) holdsNamedLocks(st *statement, shard *discovery.Shard) bool {
	other, err := h.s.back.Route.LockShardBesides(st.snap, shard, st.plan.Effects.LockDatabases)
	return err != nil || other == nil // the statement itself meets the error
}

// sharesPreparedName reports whether stored code uses the name of one of the session's prepared
// statements, which only the gateway has. After a server's PREPARE, the client would still execute
// its own statement.
func (h codeHost) sharesPreparedName(p *plan.Plan) bool {
	isPrepared := func(name string) bool {
		_, err := h.s.prepared.Named(name)
		return err == nil
	}
	return p.Effects != nil && h.s.back.Route.Scope.Shard == "" && slices.ContainsFunc(p.Effects.Prepared, isPrepared)
}

// respondInterpreted is the run and respond stages of a statement whose plan is a plan.Interpret.
func (h codeHost) respondInterpreted(st *statement) error {
	s := h.s
	s.beginPlan(st.plan)
	s.limitPlan(st)
	op := st.plan.Root.(*plan.Interpret)
	isCall := op.Procedure != nil || op.Block != nil
	out := s.rowWriter()
	if isCall { // the packet that ends the call follows every result set
		out = s.resp.Rows(st.binary, true)
	}
	ok, warnings, err := h.interpret(&st.query, out)
	switch {
	case errors.Is(err, stored.ErrSessionEnds):
		return errors.Join(s.flushErr(err), err)
	// A procedure keeps the effects of its earlier statements, so it must not start again.
	case err != nil && (isCall || out.Started()):
		return s.flushErr(err)
	case err != nil:
		return s.fail(err)
	}
	s.last.setWarnings(warnings...)
	if out.Started() {
		s.last.rowCount = -1
		return out.Finish(ok, st.more)
	}
	s.last.rowCount = int64(ok.Affected)
	return s.sendServerOK(ok)
}

// interpret runs a query whose plan is a plan.Interpret.
func (h codeHost) interpret(q *query, sink exec.Sink) (wire.OK, []backend.Warning, error) {
	s := h.s
	source := cmp.Or(q.original, q.text)
	st := stored.Statement{
		SQL: source.sql, Tree: source.tree, Plan: q.plan, Sink: sink, Placeholders: h.placeholders(),
		AcceptsResults: s.resp.Caps&wire.ClientMultiResults != 0,
	}
	_, st.IsFromDo = s.stmt.source.tree.(*parse.DoStmt)
	// The steps take their own shares and turns, and may be DDL that would wait for this statement.
	s.stmt.ticket.Release()
	s.stmt.rowTurn.Release()
	s.planning.release()
	s.gate.EndStatement()
	s.back.LeaveFence()
	s.back.EndWork()
	s.back.Crashes.End(false)
	defer s.vars.SuspendOverride()()
	return s.code.Run(st)
}

// placeholders describes the arguments of the running CALL that were placeholders in its prepared
// text.
func (h codeHost) placeholders() map[int]stored.Placeholder {
	s := h.s
	if s.stmt.preparedText == nil {
		return nil
	}
	prepared := text{sql: s.stmt.preparedText}
	err := s.parse(&prepared)
	call, isCall := props.Body(prepared.tree).(*parse.CallStmt)
	if err != nil || !isCall {
		return nil
	}
	announce := func() func() {
		s.resp.Status = func(more bool) uint16 { return s.status(more) | wire.StatusPSOutParams }
		return func() { s.resp.Status = s.status }
	}
	marks := map[int]stored.Placeholder{}
	for i, e := range call.Args {
		param, isPlaceholder := e.(*parse.Param)
		switch {
		case !isPlaceholder:
		case !s.stmt.nested:
			marks[i] = stored.Placeholder{Announce: announce}
		case param.Index < len(s.stmt.using):
			if v, ok := s.stmt.using[param.Index].(*parse.Variable); ok && !v.System {
				marks[i] = stored.Placeholder{User: v.Name}
			}
		}
	}
	return marks
}

// RunStep implements stored.Session.
func (h codeHost) RunStep(step stored.Step) stored.Outcome {
	s := h.s
	outer, outerStep, span := s.stmt, s.resp.step, s.back.Visits.Span
	returned, affected, slots := s.resp.returned, s.resp.affected, s.buf.slots
	response := &stepResponse{Step: step}
	s.stmt, s.resp.step, s.back.Visits.Span, s.buf.slots = statement{}, response, nil, nil
	endStep, written := s.back.BeginStep(), s.back.PartsWritten()

	st := s.begin()
	st.source.sql = step.SQL
	st.newTable.filling = outer.newTable.filling
	st.continuation = true // so its response is not forwarded
	fatal := s.runStatement(st)
	if fatal == nil {
		fatal = s.vars.Settle()
	}
	out := stored.Outcome{OK: response.ok, Err: response.err, Wrote: s.back.PartsWritten() > written}
	out.Plan, out.SQL = st.plan, st.source.sql
	mayHaveRun := st.plan != nil && !response.wasRefused
	out.OutlastsRollback = mayHaveRun && !isInterpreted(st.plan) && st.plan.Nontransactional.Table != ""
	if fatal != nil {
		out.Err = errors.Join(cmp.Or(out.Err, fatal), stored.ErrSessionEnds)
	}

	endStep()
	s.stmt, s.resp.step, s.back.Visits.Span, s.buf.slots = outer, outerStep, span, slots
	s.resp.returned, s.resp.affected = returned, affected
	return out
}

// admitStep calls stored.Step.Admit, if q is a step that has one.
func (h codeHost) admitStep(q *query) error {
	step := h.s.resp.step
	if step == nil || step.Admit == nil {
		return nil
	}
	err := step.Admit(q.snap.VSchema, h.s.meta.WithLoadedCatalog(q.snap).Catalog)
	step.wasRefused = err != nil
	return err
}

// Atomically implements stored.Session.
func (h codeHost) Atomically(savepoint string, run func() error, mayRepeat func() bool) error {
	s := h.s
	undone := s.back.BeginUndoable()
	defer s.back.ForgetSavepoint(savepoint)
	err := s.runAtomically(steps{run: run, mayRepeat: mayRepeat, savepoint: savepoint})
	if err != nil {
		undone()
	}
	// The commit has failed in such a way that the client must reconnect and check.
	if e, ok := errcode.Of(err); ok && e.Closes() {
		return errors.Join(err, stored.ErrSessionEnds)
	}
	return err
}

// Last implements stored.Session.
func (h codeHost) Last() stored.Last {
	d := &h.s.last
	return stored.Last{InsertID: d.insertID, RowCount: d.rowCount, FoundRows: d.foundRows,
		Warnings: slices.Clone(d.warnings)}
}

// SetLast implements stored.Session.
func (h codeHost) SetLast(last stored.Last) {
	d := &h.s.last
	d.insertID, d.rowCount, d.foundRows = last.InsertID, last.RowCount, last.FoundRows
	d.setWarnings(last.Warnings...)
}

// User implements stored.Session.
func (h codeHost) User() *users.Account { return h.s.user.account }

// SetUser implements stored.Session. The server connections keep the account of the client.
func (h codeHost) SetUser(account *users.Account) {
	u := &h.s.user
	if u.client == nil {
		u.client = u.account
	}
	u.setAccount(account, h.s.back)
	if account == u.client {
		u.client = nil
	}
}

// FindDefiner implements stored.Session.
func (h codeHost) FindDefiner(definer string) *users.Account {
	at := strings.LastIndexByte(definer, '@')
	if at < 0 {
		return nil
	}
	name := grant.Name{User: definer[:at], Host: definer[at+1:]}
	snap := h.s.back.Route.Snapshot()
	if account := meta.FindDefiner(h.s.shared.Accounts.All(), name, snap); account != nil {
		return account
	}
	// On the source of an import, every administrator uses the import's account, which is no user.
	source := snap.SourceDatabase(h.s.back.Route.Scope.Database)
	isImportAccount := source != nil && source.Keyspace.Import.GetSource().GetUser() == name.User
	if isImportAccount && h.User().Grants.Global().Has(grant.GlobalLevel) {
		return h.User()
	}
	return nil
}

// UseDatabase implements stored.Session.
func (h codeHost) UseDatabase(name string) (restore func()) {
	r := &h.s.back.Route
	outer, depth := r.Scope, len(r.OuterDatabases)
	r.OuterDatabases = append(r.OuterDatabases, outer.Database)
	r.Scope = h.s.shared.Scopes.Intern(route.Scope{Database: name, Type: outer.Type})
	return func() { r.Scope, r.OuterDatabases = outer, r.OuterDatabases[:depth] }
}

// Catalog implements stored.Session.
func (h codeHost) Catalog(database string) (*catalog.Catalog, error) {
	if h.s.back.Route.Snapshot().Databases[database] == nil {
		return nil, nil
	}
	if h.s.meta.Schemas == nil { // nothing loads catalogs
		return h.s.shared.Targets.Current().Catalog, nil
	}
	err := h.s.meta.LoadDatabase(database, true)
	return h.s.shared.Targets.Current().Catalog, err
}

// hasOnlyDefinersRights reports whether the connections can do nothing that the definer of the
// running code may not. u.client must be set.
func (u *user) hasOnlyDefinersRights() bool { return u.account.Grants.Covers(u.client.Grants) }

// isOtherDefiner reports whether code is running with the privileges of another user than the
// client.
func (u *user) isOtherDefiner() bool {
	return u.client != nil && !u.client.SharesServerAccount(u.account)
}

// mayLendPrivileges reports whether DDL may need a privilege that the client has and the definer
// lacks. plan.Plan.Needs leaves some to the server, such as DROP for ALTER TABLE ... RENAME.
// database is the default one.
func (u *user) mayLendPrivileges(x *parse.DDLStmt, database string) bool {
	onDatabase := u.account.Grants.On(cmp.Or(x.Name.Schema.Name, database), "")
	switch {
	case len(x.Opaque) > 0: // it may name further objects
		return true
	case x.Object == "TRIGGER":
		return !onDatabase.Has(grant.Trigger)
	case x.Object == "PROCEDURE", x.Object == "FUNCTION", strings.HasPrefix(x.Object, "PACKAGE"):
		return !onDatabase.Has(grant.AlterRoutine)
	case x.Temporary, x.Verb == "DROP", x.Verb == "TRUNCATE":
		return false
	}
	return slices.ContainsFunc(x.Tables, func(t parse.TableName) bool {
		in := cmp.Or(t.Schema.Name, database)
		lent := u.client.Grants.OnAnyColumn(in, t.Name.Name) &^ u.account.Grants.On(in, t.Name.Name)
		return lent&(grant.Select|grant.Insert|grant.Create|grant.Drop|grant.Alter) != 0
	})
}

// mayLeaveSession reports whether q is DDL that has the same effect on other connections than the
// session's. It commits the transaction first, so only temporary tables and locks can tie it to
// those.
func (h codeHost) mayLeaveSession(q *query) (bool, error) {
	back, p := h.s.back, q.plan
	x, isDDL := props.Body(q.tree).(*parse.DDLStmt)
	if !isDDL || p == nil || p.Class != plan.DDL {
		return false, nil
	}
	changesTables := slices.Contains([]string{"TABLE", "INDEX", "SEQUENCE", "VIEW"}, x.Object)
	isPlain := changesTables && len(x.Opaque) == 0 && rewrite.EndsTransaction(q.tree)
	if !isPlain || p.Temporary || back.Tx.Locked() {
		return false, nil
	}
	if x.Query != nil {
		callsCode := p.Uses&props.CallsStored != 0 || isInterpreted(p)
		changesSession := p.Effects.Changes() || q.uses.Locks != rewrite.NoLocks
		mayReadTemporary := back.Tx.HasCreatedTemporary() || back.Tx.MayHaveUnknownTemporary()
		return !callsCode && !changesSession && !mayReadTemporary, nil
	}
	for _, t := range append(slices.Clip(x.Tables), x.Like) {
		if t.Name.Name == "" {
			continue
		}
		isTemporary, err := back.HasTemporary(cmp.Or(t.Schema.Name, back.Route.Scope.Database), t.Name.Name)
		if isTemporary || err != nil {
			return false, err
		}
	}
	return true, nil
}

// mayDefaultToDatabase reports whether q may give a temporary table a column whose default calls
// DATABASE(), from its own text or from a table that it copies.
func (h codeHost) mayDefaultToDatabase(q *query) bool {
	if q.plan == nil || q.plan.Class != plan.DDL || !q.plan.Temporary {
		return false
	}
	mode := h.s.back.Mode
	hasCall := func(c catalog.Column) bool { return props.CallsDatabase(parse.Lexemes([]byte(c.Default), mode)) }
	copiesCall := slices.ContainsFunc(q.plan.Needs, func(n plan.Need) bool {
		def := q.snap.Catalog.Table(n.Database, n.Table)
		return def != nil && slices.ContainsFunc(def.Columns, hasCall)
	})
	return copiesCall || props.CallsDatabase(parse.Lexemes(q.sql, mode))
}

// checkDefinerStep refuses a step of a definer's code that a server could run with the client's
// privileges. The gateway has checked only the objects that the statement names. It sets
// q.runsAsDefiner if the step need not use the client's connections at all.
func (h codeHost) checkDefinerStep(q *query) error {
	u := &h.s.user
	if !u.isOtherDefiner() {
		return nil
	}
	refuse := func(what string) error {
		return errcode.New(errcode.Unsupported, what+" in code that the gateway runs for another definer",
			"call the code as its definer, or give it SQL SECURITY INVOKER")
	}
	if definesCode(q.tree) { // the client would become the definer
		return refuse("the definition of a view or stored code")
	}
	// The definer's procedure, which would insert the rows, has its own default database.
	if h.mayDefaultToDatabase(q) {
		return refuse("a temporary table with DATABASE() in a default")
	}
	var err error
	if q.runsAsDefiner, err = h.mayLeaveSession(q); q.runsAsDefiner || err != nil {
		return err
	}
	if x, isDDL := props.Body(q.tree).(*parse.DDLStmt); isDDL {
		if err := h.s.back.AdmitVisibleDDL(q.plan, x.Query != nil); err != nil {
			return err
		}
	}
	if u.hasOnlyDefinersRights() || q.plan != nil && isInterpreted(q.plan) {
		return nil
	}
	if _, hasOnlyWords := props.Body(q.tree).(*parse.OtherStmt); hasOnlyWords || q.tree == nil {
		return refuse("a statement that the gateway does not analyze")
	}
	schemas, database := h.s.meta.WithLoadedCatalog(q.snap).Catalog, h.s.back.Route.Scope.Database
	if x, isDDL := props.Body(q.tree).(*parse.DDLStmt); isDDL && u.mayLendPrivileges(x, database) {
		return refuse("DDL for which the caller has more privileges")
	}
	isSafe := true
	checkRoutine := func(qualifier string, find func(*catalog.Database, string) *catalog.Routine, name string) {
		in := cmp.Or(qualifier, database)
		r := find(schemas.Database(in), name)
		hasOwnRights := r != nil && !r.Invoker
		isSafe = isSafe && hasOwnRights &&
			u.account.Grants.OnObject(grant.OnRoutine(r.Kind, in, name)).Has(grant.Execute)
	}
	parse.Walk(q.tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.CallStmt:
			checkRoutine(x.Name.Schema.Name, (*catalog.Database).Procedure, x.Name.Name.Name)
		case *parse.FuncCall:
			if props.IsStored(x, h.s.back.Mode) {
				checkRoutine(x.Schema.Name, (*catalog.Database).Function, x.Name)
			}
		}
		return isSafe
	})
	// The gateway itself expands a view whose rows are on several shards.
	for _, name := range q.plan.Tables {
		in, table, _ := strings.Cut(name, ".")
		def := schemas.Table(in, table)
		if def != nil && def.View != nil {
			isSafe = isSafe && !def.View.Invoker && !props.ViewCallsFunction(def.View, h.s.back.Mode)
		}
	}
	if !isSafe {
		return refuse("a routine or view that would run with the caller's privileges")
	}
	return nil
}
