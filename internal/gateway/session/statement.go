package session

import (
	"bytes"
	"cmp"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/admit"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/ddl"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/hotrows"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/rules"
	"github.com/pelorusdb/pelorus/internal/gateway/sourceguard"
	"github.com/pelorusdb/pelorus/internal/gateway/tableaudit"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// statement is the state of the running statement. A session reuses one value for all statements,
// so that a cached plan runs without allocating.
type statement struct {
	// query is the current attempt. Its text is source until the rewrite stage changes it.
	query

	// source is the text from which each attempt starts. packet is the client's COM_QUERY packet
	// if that consists of source alone, and otherwise nil.
	source text
	packet []byte
	// prepared is set while source has placeholders, whose values are in buffers.execute.
	prepared *prepared.Statement
	nested   bool // source is the text of a SQL EXECUTE
	// preparedText is source from before its placeholders were replaced, or nil. using has their
	// values in a SQL EXECUTE.
	preparedText []byte
	using        []parse.Expr

	// The form of the response.
	binary       bool // rows use the binary protocol
	more         bool // another statement follows in the same command
	continuation bool // another statement preceded it in the same command
	// cursorRows is set if the client asks for a cursor and may have one. It receives the rows,
	// unless the statement is forwarded.
	cursorRows *prepared.Result

	key           plancache.Key
	fingerprinted bool // key and the slots are valid
	local         bool // the session runs it without a plan
	hasNewCatalog bool // this attempt began because the catalog had changed; see awaitSchemas

	// audited is the choice of audited tables for this attempt, or nil. See tableAuditor.
	audited       *tableaudit.Choice
	auditedUses   []plan.TableAccess
	hasSharedPlan bool // the plan of this attempt is from the cache

	hasAwaitedReplicas bool // see batchPacer

	settings ownSettings
	rowTurn  hotrows.Turn

	ddl      ddl.State
	newTable newTable

	takesOverCall bool // see codeHost.mustTakeOverCall

	// See avoidReplayConflict.
	wantsReplayable bool // the following attempts set query.replayable
	guarded         bool // it runs behind a savepoint, so it cannot be forwarded
	hasRival        bool // another shard is unsafe for replay, so the types of its parameters matter

	// The state of forwarding.
	shard      *discovery.Shard
	choice     plan.Choice // of the shards that can replace shard
	detached   bool        // the response is from a connection outside the transaction
	relayed    bool        // the client's file was relayed, so no retry is possible
	explicitID bool        // the insert ID of the response was given by the client, not generated
	// defersEnd makes finishResponse keep the last packet in deferredEnd instead of sending it.
	// If the client has a part of that packet already, deferredEnd is the rest, and isEndPartial is
	// true.
	defersEnd    bool
	deferredEnd  []byte
	isEndPartial bool

	// The outcome.
	hidesRows  bool              // errors and warnings must not quote rows; see ddl.Runner.ChangesUnreadable
	failed     bool              // the client has received an error
	conditions []backend.Warning // the gateway's own warnings, until the statement responds
	digest     digests.Statement // its Shape is nil until the query rules were applied
	ticket     rules.Ticket
}

// reset prepares st for the next statement. The ticket must have been released.
func (st *statement) reset() {
	ticket := st.ticket // it has buffers to reuse
	*st = statement{}
	st.ticket = ticket
	st.text = &st.source
}

// replaceSource makes the following attempts run sql.
func (st *statement) replaceSource(sql []byte) {
	st.source = text{sql: sql}
	st.packet = nil
	st.prepared = nil
}

// mayCommitPartly reports whether the statement can commit part of its work and then fail, as CALL
// can.
func (st *statement) mayCommitPartly() bool { return backend.MayOpenTxn(st.plan) }

// opensCursor reports whether the client gets the rows of st by COM_STMT_FETCH.
func (st *statement) opensCursor() bool {
	return st.cursorRows != nil && st.plan != nil && st.plan.Class == plan.Read
}

// errRestart ends an attempt that has had no effect, so that the statement passes through the
// stages again. Clients never see it.
var errRestart = admit.ErrRestart

// runStatement runs st, which begin has returned, and records it in the statistics.
func (s *Session) runStatement(st *statement) error {
	err := s.runAttempts(st)
	if err == nil {
		s.locks.sync(st, s.last.warnings)
		s.noteReadVariables(st)
	}
	err = cmp.Or(err, s.endSettings(st))
	s.end(st, err)
	return err
}

// noteReadVariables tells the session's variables which of them a write has named.
func (s *Session) noteReadVariables(st *statement) {
	if st.plan == nil || !st.plan.Writes() {
		return
	}
	if st.uses != nil {
		for name := range st.uses.Replaced {
			s.vars.NoteReadByWrite(name)
		}
	}
	if st.plan.Effects != nil {
		for _, name := range st.plan.Effects.Variables {
			s.vars.NoteReadByWrite(name)
		}
	}
}

// runAttempts repeats runStages until the client has a response or the session must end.
func (s *Session) runAttempts(st *statement) error {
	for {
		written, wasNested := s.back.PartsWritten(), st.nested
		err := s.runStages(st)
		// In DO f(), g(), a cutover can stop g after f has written. EXECUTE starts again with
		// another text, and so does not repeat its arguments.
		wouldWriteTwice := s.back.PartsWritten() > written && st.nested == wasNested
		if wouldWriteTwice && startsAgain(err) {
			err = s.flushErr(err)
		}
		// DDL that ended without a response may still have changed some shards.
		s.ddl.Publish(false)
		s.ddl.LeaveDefiner()
		s.audit.finish(err)
		if !startsAgain(err) {
			return err
		}
	}
}

// startsAgain reports whether an attempt that ended with err had no effect and must be repeated.
// route.ErrMoved means that a cutover has replaced the statement's shards.
func startsAgain(err error) bool {
	return errors.Is(err, errRestart) || errors.Is(err, route.ErrMoved) || planIsStale(err)
}

// runStages is one attempt to run a statement and respond to it. Text, prepared and multi-statement
// commands all come here. Like every handler, it returns nil once the client has a response, even
// if that is an error. An error that startsAgain does not accept ends the session.
func (s *Session) runStages(st *statement) error {
	// Admit: fix the attempt's view of the cluster, and apply the query rules.
	if err := cmp.Or(s.admit(st), s.back.CheckStateKept()); err != nil {
		return s.fail(err)
	}
	q := &st.query
	planned := st.snap

	// A plan from an earlier execution replaces the next four stages. It is used only if it passes
	// this user's authorization.
	reused := s.reusePlan(st)
	if !reused && st.prepared != nil {
		return s.restartAsText(st)
	}

	// Parse. A local statement needs no plan, and one that the parser rejects gets it here.
	if !reused {
		if err := s.parseSource(st); err != nil {
			return s.fail(err)
		}
	}
	needsPlan := q.plan == nil && !st.local
	if needsPlan {
		// Rewrite: substitute the values that the session has and servers lack.
		if err := s.rewrite(q); err != nil {
			return s.fail(err)
		}
		// Plan. During a cutover the shards' schemas differ, so the error may not outlast it.
		if err := s.plan(q); err != nil {
			return s.fail(cmp.Or(s.gate.Await(admit.Statement{Snapshot: st.snap}), s.locks.asNotLocked(err, q)))
		}
		// Authorize. Nothing above has run the statement or committed a transaction.
		if err := cmp.Or(s.authorize(q.plan), codeHost{s}.checkDefinerStep(q)); err != nil {
			return s.fail(err)
		}
	}

	if (codeHost{s}).mustTakeOverCall(st) {
		st.takesOverCall = true
		return errRestart
	}
	if q.plan != nil && st.lacksSettings() {
		if st.prepared != nil {
			return s.restartAsText(st)
		}
		// On MariaDB, the cached plan only leads here. On MySQL the next attempt has the same text,
		// and would run it without the checks of runUncacheable.
		if needsPlan && s.shared.MariaDB {
			s.cachePlan(st)
		}
		return s.fail(s.restartWithSettings(st))
	}

	// The rest of admission depends on the statement's tables, which are known only now.
	if s.readLock != nil {
		if err := s.admitUnderReadLock(st); err != nil {
			return s.fail(err)
		}
	}
	if st.local || !mayTimeOut(q.plan) {
		st.ticket.NoteUntimed()
	}
	if err := s.batch.await(st); err != nil {
		return s.fail(err)
	}
	s.age.watch(st)
	if err := s.awaitSchemas(st); err != nil {
		return s.fail(err)
	}
	attempt := admit.Statement{Snapshot: st.snap, Plan: st.plan, Local: st.local, HoldsReadLock: s.readLock != nil}
	attempt.SQL = st.sql
	if err := s.gate.Await(attempt); err != nil {
		// Only the values show that SET id = ? WHERE id = ? passes a vschema.KeyBarrier.
		if st.prepared != nil && errcode.Has(err, errcode.RefusedByState) {
			return s.restartAsText(st)
		}
		return s.fail(err)
	}
	if err := (tableAuditor{s}).admit(st); err != nil {
		return s.fail(err)
	}
	isDDL := !st.local && q.plan.Class == plan.DDL
	if isDDL {
		if err := s.ddl.CheckForSource(st.forDDL()); err != nil {
			return s.fail(err)
		}
	}

	// Run.
	if err := st.setHangUpPolicy(s); err != nil {
		return s.fail(err)
	}
	if st.local {
		return s.runLocal(st)
	}
	if err := s.locks.check(st); err != nil {
		if rewrite.EndsTransaction(st.tree) { // a server commits before it opens the tables of DDL
			err = cmp.Or(s.back.Commit(), err)
		}
		return s.fail(err)
	}
	if err := st.takeRowTurn(s); err != nil {
		return s.fail(err)
	}
	if err := s.checkDDLForBinlog(q); err != nil {
		return s.fail(err)
	}
	if err := s.enterFence(q, planned); err != nil {
		return s.fail(err)
	}
	if err := (codeHost{s}).admitStep(q); err != nil {
		return s.flushErr(err) // the step must not start again by itself
	}
	if needsPlan && isInterpreted(q.plan) {
		return codeHost{s}.respondInterpreted(st)
	}
	// DDL can wait for a workflow, whose fence must not wait for it in turn. It enters the fence
	// again if this session goes on to run it with its plan.
	if isDDL {
		s.back.LeaveFence()
		s.gate.EndTxn() // nor must its cutover
	}
	if needsPlan {
		if handled, err := s.runUncacheable(st); handled {
			return err
		}
		s.cachePlan(st)
	}
	if isDDL {
		if err := s.enterFence(q, planned); err != nil {
			return s.fail(err)
		}
	}
	if err := s.avoidReplayConflict(st); err != nil {
		return s.fail(err)
	}
	needsText := st.guarded || st.hasRival || st.ddl.ChangesRoutine()
	if needsText && st.prepared != nil {
		return s.restartAsText(st)
	}
	// A forwarded response would bypass the filter of errors and warnings.
	st.hidesRows = s.ddl.ChangesUnreadable(q.plan)
	bypassed := s.bypassedIndexes(st)
	editsWarnings := st.hidesRows || bypassed != ""
	if editsWarnings && st.prepared != nil {
		return s.restartAsText(st)
	}
	s.audit.beginStoredDDL(st)
	s.beginPlan(q.plan)
	s.limitPlan(st)
	s.temporary.noteChanges(q)
	s.back.NoteShardWrite(q.plan)
	if st.canForward() && !editsWarnings {
		// The server's response goes to the client as it arrives, so this responds too.
		if err := s.runForwarded(st); !errors.Is(err, route.ErrNotFast) {
			return err
		}
		// The values do not select a single shard. Only the executor can go on, and it takes text.
		if st.prepared != nil {
			return s.restartAsText(st)
		}
	}
	res, err := s.execute(st)
	if st.hidesRows && res.run != nil {
		backend.HideRowValues(res.run.Warnings)
	}
	// The servers have parsed text, but the client got those warnings from COM_STMT_PREPARE. An
	// Insert operator has removed them already, because it counts warnings in its info string.
	if err == nil && st.binary && st.plan.Class == plan.Write {
		res.dropSyntaxWarnings()
	}
	if err == nil && bypassed != "" {
		res.warn(backend.WarningOf(errcode.New(errcode.GlobalIndexBypassed, bypassed)))
	}
	if err == nil && st.plan.Class == plan.DDL {
		res.warn(st.conditions...) // see ddl.Runner.Publish
		res.warn(s.ddl.AwaitIndexes()...)
	}

	// Respond.
	return s.respond(st, res, err)
}

// admit starts an attempt. On the first one, it also applies the query rules.
func (s *Session) admit(st *statement) error {
	s.back.LeaveFence() // that of the previous attempt, or of an earlier statement of the command
	s.back.Fence.EndUnknownCode(s.back.Tx.Open())
	s.gate.BeginAttempt()
	st.query = query{text: &st.source, snap: s.back.Route.Snapshot(), replayable: st.wantsReplayable}
	s.back.Route.SetDatabases(nil, nil)
	step := s.resp.step
	s.back.Route.AvoidsReplicas = step != nil // stored code reads its own writes
	st.local, st.explicitID = false, false
	st.audited = s.shared.AuditedTables.Load()
	st.hasSharedPlan = false
	if st.prepared != nil {
		return nil // comExecute has applied the rules, and the plan is not in the shared cache
	}
	// The process list already shows a prepared statement, with its placeholders. A step would show
	// the values of another user's variables.
	if !st.binary && step == nil {
		s.client.Begin("Query", st.sql)
	}

	fingerprint, slots, ok := parse.Fingerprint(st.sql, s.back.Mode, s.buf.slots[:0])
	s.buf.slots = slots
	st.fingerprinted = ok
	st.slots = nil // after a failure they are incomplete
	if ok {
		st.slots = slots
	}
	st.key = plancache.Key{
		Fingerprint: fingerprint, Scope: s.back.Route.Scope, Mode: s.back.Mode, Conversion: s.vars.Conversion(),
		SelectLimit: s.vars.SelectLimit(), Replayable: st.replayable,
		SkipsGatewayTriggers: step != nil && step.SkipsTriggers, LocksInFunctions: step != nil && step.LocksInFunctions,
	}

	// Later attempts keep the digest of the client's text, and its share of a concurrency limit.
	if st.digest.Shape != nil {
		return nil
	}
	// The slots of a large INSERT end before a final comment.
	if !ok && bytes.Contains(st.sql, []byte(rules.DirectivePrefix)) {
		slots, _ = parse.Slots(st.sql, s.back.Mode) // the parse stage reports an error
	}
	rejection := s.applyRules(s.shapeOf(st.sql, fingerprint, ok), st.sql, slots, slots)
	if rejection == nil {
		rejection = s.back.WatchForCrashes(st.digest.Shape, st.sql, nil)
	}
	// Only the parser can tell whether the statistics may keep the text.
	if rejection != nil {
		st.digest.IsUnparsed = s.reserveForParse(st.text) != nil || s.parse(st.text) != nil
	}
	return rejection
}

// reusePlan gives st the plan or the tree of an earlier execution, and reports whether there is one
// that the user may run.
func (s *Session) reusePlan(st *statement) bool {
	var p *plan.Plan
	switch {
	case st.takesOverCall:
		return false
	// checkDefinerStep needs the tree.
	case s.user.client != nil && !s.user.hasOnlyDefinersRights():
		return false
	// A prepared statement has only its usual plan, and writesTemporary needs the tree.
	case st.replayable && (st.prepared != nil || s.back.Tx.HasCreatedTemporary()):
		return false
	case st.prepared != nil:
		p = s.preparedPlan(st)
	case st.fingerprinted:
		e := s.shared.Plans.Get(st.key, st.snap)
		if e == nil {
			return false
		}
		// The fingerprint does not show how an older server reads such a comment.
		if st.snap.HasSource && sourceguard.HasConditionalComment(st.sql) {
			return false
		}
		if e.Stmt != nil {
			st.tree = e.Stmt
			st.local = true
			return true
		}
		if st.audited != nil && !(tableAuditor{s}).isCurrent(st, e.Plan) {
			return false
		}
		// Some plans depend on the value of a literal, which the fingerprint omits.
		if e.Plan.MatchesGuards(st.sql, st.slots) && !amplifies(e.Plan, st.sql) {
			p = e.Plan
		}
	}
	// Evaluating calls in advance changes the text.
	if p == nil || s.back.NeedsPreEvaluation(p) {
		return false
	}
	if s.temporary.names.mayHide(st.snap) || s.ddl.DynamicSQLReason(p) != "" {
		return false
	}
	// A refusal is not reported from here, because it could name a table that only the plan
	// reveals. Planning again gives this user another plan, or the error for a named object.
	if s.authorize(p) != nil {
		return false
	}
	st.plan = p
	st.hasSharedPlan = st.prepared == nil
	return true
}

// parseSource is the parse stage. It decides whether st is local.
func (s *Session) parseSource(st *statement) error {
	// This check reads the text on purpose: it must also cover what the parser skips or rejects.
	if rewrite.ReferencesSidecar(st.sql, st.slots) {
		return errcode.New(errcode.ForbiddenObject, rewrite.Sidecar)
	}
	if err := s.reserveForParse(st.text); err != nil {
		return err
	}
	if sourceguard.NamesReservedVariable(st.sql, s.back.Mode) {
		return errcode.New(errcode.ForbiddenObject, rewrite.Sidecar)
	}
	if err := variables.CheckNames(st.sql, s.back.Mode); err != nil {
		return err
	}
	if err := s.parse(st.text); err != nil {
		if setsPurgedGTIDs(st.sql, s.back.Mode) {
			st.replaceSource([]byte("SET GLOBAL gtid_purged = ''")) // it is ignored or refused with any value
			return errRestart
		}
		return s.planUnparsed(st, err)
	}
	// Drivers put their timeout before any statement, and no server must get a COMMIT or a SET.
	if body := props.Body(st.tree); body != st.tree && isLocal(body) {
		if !s.shared.MariaDB {
			return errcode.New(errcode.SyntaxError, "MySQL has no SET STATEMENT")
		}
		return s.restartWithSettings(st)
	}
	// This precedes authorization, so that the audit log also names the objects of denied DDL.
	s.audit.beginDDL(st.tree, st.sql)
	tableAuditor{s}.noteNamed(st)

	st.local = isLocal(st.tree) ||
		s.show.AsksSnapshotPosition(st.tree) ||
		s.show.ListsSystemObjectsForDump(st.tree) ||
		s.sourceOfRoutine(st.snap, st.tree) != nil
	if st.local {
		// BEGIN and COMMIT are as frequent as queries. Without literals, all statements with this
		// fingerprint have the same tree.
		_, isTxn := st.tree.(*parse.TxnStmt)
		if isTxn && st.fingerprinted && len(st.slots) == 0 {
			s.shared.Plans.Put(st.key, st.snap, &plancache.Entry{Stmt: st.tree})
		}
		return nil
	}
	resolved, err := s.ddl.PrepareForLog(st.forDDL())
	if resolved == nil && err == nil {
		resolved, err = s.ddl.ResolveDefiner(st.forDDL())
	}
	if err != nil {
		return err
	}
	// The new text is another statement, so it starts from the beginning.
	if resolved != nil {
		st.replaceSource(resolved)
		return errRestart
	}
	if sql := sqlddl.WithGlobalMarkers(st.sql, st.tree, s.back.Mode); sql != nil {
		st.replaceSource(sql)
		return errRestart
	}
	return s.substituteEngine(st)
}

// planUnparsed gives a statement that the parser does not support a plan that leaves it to a
// server. It returns syntaxErr if that would be unsafe.
func (s *Session) planUnparsed(st *statement, syntaxErr error) error {
	if rewrite.Blank(bytes.TrimSuffix(st.sql, []byte{0})) { // servers ignore a final zero byte
		return errcode.New(errcode.EmptyQuery)
	}
	st.digest.IsUnparsed = true
	s.back.Crashes.SetText(st.digest.RunningText())
	scope := s.back.Route.Scope
	db := st.snap.Databases[scope.Database]
	// The gateway cannot tell which objects the statement uses, so the user must be allowed all.
	mayDoAnything := s.user.global.Has(grant.DatabaseLevel)
	if db == nil || !mayDoAnything || !parse.Tokenizes(st.sql, s.back.Mode) {
		return syntaxErr
	}
	// A setting would reach only one pooled connection, and be lost.
	if tokens := parse.Lexemes(st.sql, s.back.Mode); tokens.Is("SET") && !tokens.Starts("SET", "STATEMENT") {
		return syntaxErr
	}
	fast, err := s.shardOfUnparsed(st, db)
	if fast == nil {
		return cmp.Or(err, syntaxErr)
	}
	// The client asked for an online schema change, and must not get a blocking one instead.
	if s.vars.DDLStrategy().Name != "" {
		if _, err := sqlddl.ParseAlter(string(st.sql), s.back.Mode); !errors.Is(err, sqlddl.ErrDirect) {
			return sqlddl.Refuse("the gateway cannot parse it")
		}
	}
	s.audit.begin("UNPARSED STATEMENT", db.Name, "") // it may be DDL
	p := &plan.Plan{Class: plan.Other, Fast: fast, NoCache: true, UnknownCode: true}
	if err := (codeHost{s}).checkDefinerStep(&st.query); err != nil {
		return err
	}
	p.Databases = []string{db.Name}
	p.Effects = planner.EffectsOf(p, st.sql, nil, s.env(st.snap))
	p.KeepsTxn = planner.KeepsTxn(p, st.sql, nil, s.env(st.snap))
	p.CallsProcedure = planner.CallsProcedure(p, st.sql, s.back.Mode)
	if _, err := s.guardSource(st.text, nil, p, st.snap); err != nil {
		return err
	}
	st.plan = p
	return nil
}

// shardOfUnparsed returns the one shard that has everything which a statement of unknown syntax may
// use in db, or nil.
func (s *Session) shardOfUnparsed(st *statement, db *discovery.Database) (*plan.Fast, error) {
	onlyShard := &plan.Fast{Database: db.Name, Kind: plan.Unsharded}
	database := st.snap.VSchema.Database(db.Name)
	isSpread := database != nil && database.Sharded
	switch {
	case s.back.Route.Scope.Shard != "", !isSpread && len(db.Shards) == 1:
		return onlyShard, nil
	case !isSpread, s.shared.Schemas == nil:
		return nil, nil
	}
	if err := s.meta.LoadDatabase(db.Name, true); err != nil {
		return nil, err
	}
	schema := s.env(s.meta.WithLoadedCatalog(st.snap)).Schema()
	// A spread database keeps its global indexes and inert triggers even while it has one shard.
	current := schema.Catalog.Database(db.Name)
	if len(db.Shards) == 1 && len(current.IndexTables()) == 0 && !current.HasGatewayTriggers() {
		return onlyShard, nil
	}
	// Every shard must have every definition.
	if parse.Lexemes(st.sql, s.back.Mode).Is("CREATE", "ALTER", "DROP", "RENAME") {
		return nil, nil
	}
	if id := schema.KeyspaceIDOf(database, string(st.sql), false); id != nil {
		return &plan.Fast{Database: db.Name, Kind: plan.Pinned, ID: id}, nil
	}
	return nil, nil
}

// runUncacheable does the work that depends on the tree of a newly planned statement, and that a
// cached plan would therefore skip. If handled is true, the attempt has ended with the result err.
func (s *Session) runUncacheable(st *statement) (handled bool, err error) {
	p := st.plan
	if s.back.NeedsPreEvaluation(p) {
		sql, err := s.back.PreEvaluate(st.tree, st.sql)
		if err != nil {
			return true, s.fail(err)
		}
		// The new values can change the routing, and a retry must use the same ones.
		if sql != nil {
			st.replaceSource(sql)
			return true, errRestart
		}
	}
	// A server's implicit commit would end the transaction on its own shard only.
	if rewrite.EndsTransaction(st.tree) {
		if err := s.back.Commit(); err != nil {
			return true, s.fail(err)
		}
	}
	if err := s.ddl.BecomeDefiner(st.forDDL()); err != nil {
		return true, s.fail(err)
	}
	// Its steps are statements of their own, each of which gets the checks below.
	switch op := p.Root.(type) {
	case *plan.CreateSelect:
		s.beginPlan(p)
		return true, s.createSelect(&st.query, op)
	case *plan.DropTables:
		s.beginPlan(p)
		return true, s.dropTables(op)
	}
	// A temporary table exists on one connection, which must stay with the session.
	if rewrite.IsTemporaryDDL(st.tree) {
		s.back.ReserveConn()
	}
	// With ddl_strategy, the statement becomes a request to a control node, and no server gets it.
	if p.Class == plan.DDL && !p.Temporary {
		online, err := s.ddl.OnlineStatement(st.tree, st.sql)
		if err != nil {
			return true, s.fail(err)
		}
		if online != nil {
			return true, s.submitMigration(online, &st.query)
		}
	}
	journaled, err := s.beginDDL(&st.query)
	if err != nil {
		return true, s.fail(err)
	}
	if journaled != nil {
		return true, s.respondToDDL(p, journaled)
	}
	// Only the rewrite stage finds these uses, so such a plan is never cached.
	if needsPinnedConn(st.uses, st.plan) {
		return true, s.runPinned(st)
	}
	return false, nil
}

// cachePlan shares the plan of st with all sessions, if it is valid for them.
func (s *Session) cachePlan(st *statement) {
	hasSessionValues := st.text != &st.source
	// DDL must pass through runUncacheable every time, for its implicit commit and its checks.
	// The checks of a compound statement depend on its strings, and on the user.
	reusable := !st.plan.NoCache && st.plan.Class != plan.DDL && !props.IsCompound(props.Body(st.tree))
	if st.fingerprinted && reusable && !hasSessionValues {
		s.shared.Plans.Put(st.key, st.snap, &plancache.Entry{Plan: st.plan})
	}
}

// canForward reports whether a single server's response can go to the client without decoding.
func (st *statement) canForward() bool {
	p := st.plan
	switch {
	case p.Fast == nil, p.Class == plan.Show: // the rows of SHOW may need filtering
		return false
	case st.ddl.ChangesRoutine(): // the executor sends it through routineddl.Call
		return false
	case st.guarded: // the response must wait until the write is accepted
		return false
	case len(st.conditions) > 0: // the response must count the gateway's warnings
		return false
	case st.prepared != nil: // comPrepare has kept the plan only if it can be forwarded
		return true
	case st.binary: // the server would send text rows
		return false
	case st.more, st.continuation: // its status flags or packet numbers would be wrong
		return false
	}
	return !needsDecoding(st.snap, p)
}

// setsPurgedGTIDs recognizes mysqldump's SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '...'. The parser
// does not join strings across the end of a comment.
func setsPurgedGTIDs(sql []byte, mode parse.Mode) bool {
	tokens := parse.Lexemes(sql, mode)
	start := []string{"SET", "@@", "GLOBAL", ".", "GTID_PURGED", "="}
	return tokens.Starts(start...) && len(tokens) == len(start)+2
}
