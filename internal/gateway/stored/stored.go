// Package stored runs the procedures, functions and triggers that no single shard can run.
//
// It runs only their control flow. Each statement and expression goes through the session like a
// client's statement, with the variables replaced by literals, so servers evaluate all expressions.
// Servers also convert values to the types of variables. See docs/design/stored-code.md.
package stored

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Session is the part of a client session that stored code needs.
type Session interface {
	// RunStep runs one statement through the session's stages.
	RunStep(Step) Outcome
	// Atomically undoes the work of run if that fails. Inside a transaction it uses the savepoint.
	// Otherwise it repeats run after a cutover or a reparent, if mayRepeat allows that.
	Atomically(savepoint string, run func() error, mayRepeat func() bool) error
	// Last and SetLast access what a statement can read about the one before it.
	Last() Last
	SetLast(Last)
	// User returns the account whose privileges apply, and SetUser changes it.
	User() *users.Account
	SetUser(*users.Account)
	// FindDefiner returns the user that a server's definer stands for, or nil.
	FindDefiner(definer string) *users.Account
	// CheckRegistered is coderegistry.Registry.Check.
	CheckRegistered(database string, procedure *catalog.Routine) error
	// CheckTriggerRegistered is coderegistry.Registry.CheckTrigger.
	CheckTriggerRegistered(database, table string, trigger *catalog.Trigger) error
	// HasNamedTemporary reports whether the session may have given that name to a temporary table.
	HasNamedTemporary(database, table string) bool
	// UseDatabase changes the default database until restore is called.
	UseDatabase(name string) (restore func())
	// Catalog returns a catalog that has a database, if that exists.
	Catalog(database string) (*catalog.Catalog, error)
}

// Step is a statement that stored code runs.
type Step struct {
	SQL []byte
	// Sink receives the rows. If it is nil, they are discarded.
	Sink exec.Sink
	// SkipsTriggers is plan.Env.SkipsGatewayTriggers.
	SkipsTriggers bool
	// LocksInFunctions is plan.Env.LocksInFunctions.
	LocksInFunctions bool
	// Admit, if set, can refuse the statement before it runs. The statement is inside the fence by
	// then, so the arguments describe its tables until it ends.
	Admit func(*vschema.Cluster, *catalog.Catalog) error
}

// Outcome is the response to a Step.
type Outcome struct {
	OK  wire.OK
	Err error
	// Wrote is true if the statement may have changed rows.
	Wrote bool
	// OutlastsRollback is true if it may have changed a table without transactions.
	OutlastsRollback bool
	// Plan is that of the statement, or nil if the session has run it without one.
	Plan *plan.Plan
	// SQL is the text that has run. For EXECUTE, that is the prepared statement with its values.
	SQL []byte
}

// Last has the values of LAST_INSERT_ID(), ROW_COUNT() and FOUND_ROWS(), and the warnings.
type Last struct {
	InsertID  uint64
	RowCount  int64
	FoundRows uint64
	Warnings  []backend.Warning
}

// Results receives the result sets of a procedure.
type Results interface {
	exec.Sink
	// Started reports whether a result set has begun and not ended.
	Started() bool
	// NextResult ends it.
	NextResult(wire.OK) error
}

// Statement is a statement whose plan is a plan.Interpret.
type Statement struct {
	// SQL and Tree are from before the session substituted its values.
	SQL  []byte
	Tree parse.Statement
	Plan *plan.Plan
	// Event, unless it is nil, is a scheduled event to run in place of SQL.
	Event *plan.Routine
	// Sink receives the rows. For a CALL or a compound statement it must implement Results.
	Sink exec.Sink
	// Placeholders describes the arguments of a CALL that were placeholders, by position.
	Placeholders map[int]Placeholder
	// IsFromDo is true if the statement evaluates the expressions of DO.
	IsFromDo bool
	// isRowByRow is true if a write must raise its conditions in the order of its rows and columns.
	isRowByRow bool
	// AcceptsResults is false if the client cannot receive several results.
	AcceptsResults bool
}

// Placeholder says where the value of an OUT parameter goes. If User is empty, the client gets it
// in a result set, before which Announce is called.
type Placeholder struct {
	User     string
	Announce func() (end func())
}

// Runner runs the stored code of one session. Its methods are entered again for each statement of
// that code which involves further code. It is not safe for concurrent use.
type Runner struct {
	session Session
	back    *backend.Backend
	vars    *variables.Variables
	mariaDB bool
	memory  budget.Retained // of the variables' values and the open cursors
	// maxPacket limits the bytes of the values in one step.
	maxPacket int

	depth int // of Run
	// running has the routines and triggers that have begun and not ended, outermost first.
	running []*code
	// within is "trigger" or "function" while such code runs. It is then a part of another
	// statement.
	within string
	// used has the tables of the statements that such code is a part of, as "database.table".
	used []string
	// locksReads is true if the subqueries of expressions take shared locks. On a server they do,
	// unless they belong to a function that a SELECT statement has called.
	locksReads bool
	// atomicDepth counts the enclosing calls of atomically. handlers counts the running programs
	// since the innermost one that can handle an error.
	atomicDepth, handlers int
	// isInStrictWrite is true on MySQL while a strict write or assignment is running. Some
	// warnings in its triggers and functions are then errors too.
	isInStrictWrite bool
	// ignoresArguments is true on MySQL during DO and IGNORE, where an argument that does not fit
	// its parameter only raises a warning.
	ignoresArguments bool
	// env is that of the innermost statement's plan.
	env plan.Env
	// hasSignaled is true once code has raised an error itself, which no repetition would change.
	hasSignaled bool
	// hasLostRowCount is true while ROW_COUNT() should describe a statement in a function.
	hasLostRowCount bool
	// hasInsertIDArgument is true if the running write has called LAST_INSERT_ID(x). As on a
	// server, the statements of a trigger or function make it false again.
	hasInsertIDArgument bool
	// lastingWrites counts the steps that no rollback undoes, and that must not be repeated.
	lastingWrites int
	// hasSkippedHandler is true once an error has ended a procedure in spite of its handler.
	hasSkippedHandler bool
	// hasDefinersTable is true once the code of another user may have filled a temporary table.
	hasDefinersTable bool
	// raised has the warnings of the running instruction.
	raised []backend.Warning
	// doubts has the numbers of the conditions that are in doubt if that instruction raises them.
	doubts []uint16
	// failed has the conditions of a nested Run that has failed. The session keeps only its error.
	failed []backend.Warning
	// savepoints has the names of those that the innermost function or trigger has set, and
	// savepointLevel counts the running functions and triggers.
	savepoints     []string
	savepointLevel int
	// hidden has the user variables in use for values; see hide.
	hidden []string
	// sentHidden has those that the session's connections may have, also from earlier statements.
	sentHidden map[string]bool
	// userChanges counts the running programs whose definer is not the user who has invoked them.
	userChanges int
	// readings counts the running queries whose values the gateway reads.
	readings int
	// idleSteps counts the instructions since the last statement on a server.
	idleSteps int
	// rowsOfCalls adds up the rows that the statements of all code have changed.
	rowsOfCalls uint64

	// These last until the outermost Run returns.
	programs map[any]*program.Program
	definers map[string]*users.Account
	// jsonColumns has the results of hasJSONCheck.
	jsonColumns map[*program.Variable]bool
	// collations has the collation of each hidden variable that has a string.
	collations map[string]string
	// signals has the latest conditions of SIGNAL.
	signals []signaled
	// writes counts the statements with which functions and triggers have written each
	// "database.table".
	writes map[string]int
}

// New returns the runner of a session.
func New(session Session, back *backend.Backend, vars *variables.Variables, mariaDB bool, maxPacket int) *Runner {
	const unreservedBytes = 64 << 10
	return &Runner{
		session: session, back: back, vars: vars, mariaDB: mariaDB, maxPacket: maxPacket,
		memory: budget.NewRetained(&back.Memory, unreservedBytes), sentHidden: map[string]bool{},
	}
}

// maxDepth limits how deeply statements and code are nested. A server's stack allows fewer levels.
const maxDepth = 300

// Run runs a statement, and returns its OK packet with its warnings. It sets Last.InsertID, and
// leaves the rest of Last to the caller.
func (r *Runner) Run(st Statement) (ok wire.OK, warnings []backend.Warning, err error) {
	if r.depth+len(r.running) >= maxDepth {
		return ok, nil, errcode.New(errcode.StatementLimit, "levels of stored code", maxDepth)
	}
	if r.depth == 0 {
		r.programs, r.definers = map[any]*program.Program{}, map[string]*users.Account{}
		r.jsonColumns = map[*program.Variable]bool{}
		r.writes, r.collations = map[string]int{}, map[string]string{}
		r.hasSignaled, r.hasSkippedHandler = false, false
		r.locksReads = st.Plan.Env.LocksInFunctions // it is true for the client's SET and DO
		r.hasDefinersTable = false
	}
	wasInTxn := r.back.Tx.Open() || !r.back.Tx.Autocommit
	r.depth++
	outerRaised, outerEnv, hidden := r.raised, r.env, len(r.hidden)
	r.raised, r.env = nil, st.Plan.Env
	defer func() {
		r.raised, r.env = outerRaised, outerEnv
		r.unhide(hidden)
		r.depth--
		if r.depth == 0 {
			r.programs, r.definers, r.writes, r.jsonColumns = nil, nil, nil, nil
			r.collations, r.signals, r.failed = nil, nil, nil
			r.hasLostRowCount = false
		}
	}()
	restoreLimit, err := r.vars.KeepConditions()
	defer func() { err = cmp.Or(err, restoreLimit()) }()
	if err != nil {
		return ok, nil, err
	}
	defer r.ignoreArguments(r.ignoresArguments || st.IsFromDo)()
	r.back.SetTextPublic(false) // its steps have the values of rows and the results of functions
	op := st.Plan.Root.(*plan.Interpret)
	st.SQL = parse.WithoutCommentMarkers(st.SQL, r.back.Mode)
	switch {
	case st.Event != nil:
		err = r.event(st.Event)
	case op.Procedure != nil:
		ok, err = r.callStatement(st, op.Procedure)
	case op.Block != nil:
		ok, err = r.compound(st, op.Block)
	case op.Targets != nil:
		ok, err = r.write(st, op)
	default:
		ok, err = r.query(st, op)
	}
	// The handler may have been the procedure's only way to undo half of its work. The client would
	// commit that with its next transaction.
	if r.hasSkippedHandler && r.depth == 1 && r.back.Tx.Open() {
		r.back.Rollback()
		if wasInTxn && !errors.Is(err, ErrSessionEnds) {
			err = errcode.Wrap(errcode.TxnRolledBack, err, "a procedure could not handle an error of the gateway")
		}
	}
	if r.depth == 1 && r.mayLeaveSecrets(err) {
		r.back.DropTemporaryTables()
	}
	if err != nil {
		r.addFailure(conditionOfError(err))
		r.failed = r.raised
	}
	ok.Warnings = uint16(len(r.raised))
	return ok, r.raised, err
}

func (r *Runner) ignoreArguments(ignores bool) (restore func()) {
	outer := r.ignoresArguments
	r.ignoresArguments = ignores && !r.mariaDB
	return func() { r.ignoresArguments = outer }
}

// run runs a step, and adds its warnings to those of the running instruction.
func (r *Runner) run(step Step) Outcome {
	r.idleSteps = 0
	step.LocksInFunctions = r.locksReads
	for _, name := range r.hidden {
		r.sentHidden[name] = true
	}
	// A procedure could otherwise go on for long on other shards, while another client has its
	// lock.
	if r.within == "" && r.back.HoldsNamedLock() {
		if err := r.back.CheckReservedConns(); err != nil {
			return Outcome{Err: err}
		}
	}
	out := r.runMasked(step)
	out.Err = markMiswritten(out.Err, step.SQL, r.back.Mode)
	if out.Err != nil {
		out.Err = r.markDoubtfulDenial(out)
	}
	if out.OutlastsRollback {
		r.lastingWrites++
	}
	r.hasDefinersTable = r.hasDefinersTable || r.back.ActsAsDefiner() && r.mayFillTemporary(out.Plan)
	earlier := len(r.raised)
	switch {
	case out.Err != nil && r.failed != nil:
		r.warn(r.failed...)
	case out.Err != nil, out.OK.Warnings > 0:
		r.warn(r.session.Last().Warnings...)
	}
	out.Err = r.markDoubtsOfShards(out, r.raised[earlier:])
	if out.Err == nil && readsSeveralShards(out.Plan) {
		markOrder(r.raised[earlier:], dml.OtherOrder)
	}
	r.failed = nil
	return out
}

// warn adds to the warnings of the running instruction.
func (r *Runner) warn(list ...backend.Warning) {
	for _, w := range list {
		// A server warns of deprecated syntax when the code is created. Here it may even be the
		// gateway's own.
		const deprecatedCharset, deprecatedCollation = 3719, 3778
		deprecations := []uint16{errno.DeprecatedSyntax, errno.DeprecatedFeature,
			deprecatedCharset, deprecatedCollation}
		if len(r.raised) < backend.MaxWarnings && !slices.Contains(deprecations, w.Code) {
			if r.mariaDB && w.Code == errno.IncorrectValue { // MySQL has no state for it
				w.State = cmp.Or(w.State, stateOf(errno.TruncatedValue))
			}
			w.State = cmp.Or(w.State, stateOf(w.Code))
			r.raised = append(r.raised, w)
		}
	}
}

// pace must precede each instruction and each row. It ends code that was killed, and keeps a loop
// that needs no server from occupying a processor.
func (r *Runner) pace() error {
	const stepsPerPause = 1000
	r.idleSteps++
	if r.idleSteps%stepsPerPause == 0 {
		_ = retry.Sleep(r.back.WaitContext(), time.Millisecond) // the next line reports an interruption
	}
	return r.back.Interrupted()
}

// AsOneStatement calls run, which evaluates the expressions of a SET or DO one at a time. They all
// get the same NOW(). If run fails, it undoes what the stored functions of the earlier expressions
// have written.
func (r *Runner) AsOneStatement(tree parse.Statement, run func() error) error {
	defer r.back.FixTime()()
	// The enclosing statement of a function or trigger does that.
	if r.within != "" || !r.CallsWriter(tree) {
		return run()
	}
	if r.depth == 0 {
		r.hasSignaled = false
	}
	return r.atomically(true, run)
}

// CallsWriter reports whether a statement may call a stored function that writes, also through a
// view.
func (r *Runner) CallsWriter(tree parse.Statement) bool {
	return r.callsFunction(tree, props.Env.MayCallWriter)
}

// callsFunction returns the answer of matches for a statement that may call a stored function.
func (r *Runner) callsFunction(tree parse.Statement, matches func(props.Env, parse.Node) bool) bool {
	mayRunCode := func(n parse.Node) bool {
		_, isTable := n.(*parse.TableRef)
		return isTable || r.isStoredCall(n)
	}
	if !contains(tree, mayRunCode) {
		return false
	}
	database := r.back.Route.Scope.Database
	schemas, err := r.session.Catalog(database)
	if err != nil { // the statement meets that error again
		return true
	}
	return matches(props.Env{Catalog: schemas, Database: database, Mode: r.back.Mode}, tree)
}

// atomically makes run one statement: it has one time, and leaves no rows changed if it fails.
func (r *Runner) atomically(writes bool, run func() error) error {
	// The enclosing statement fails and is undone too, unless a handler catches the error.
	// In a function or trigger, a server undoes nothing even then; see partial.go.
	isCovered := r.atomicDepth > 0 && (r.handlers == 0 || r.within != "")
	if isCovered || !writes && r.back.Tx.Open() {
		defer r.back.FixTime()()
		err := run()
		// Nothing has restored the user variables that the triggers have assigned. This keeps the
		// session from repeating only the step, so that the enclosing statement starts again.
		if isCovered && errors.Is(err, errDefinitionChanged) {
			r.back.EndPart(backend.Uncommitted)
		}
		return err
	}
	handlers, last, raised := r.handlers, r.session.Last(), slices.Clone(r.raised)
	r.atomicDepth, r.handlers = r.atomicDepth+1, 0
	defer func() { r.atomicDepth, r.handlers = r.atomicDepth-1, handlers }()
	defer r.back.FixTime()()
	restoreVariables, isRepeated := r.vars.Checkpoint(), false
	attempt := func() error {
		if isRepeated {
			restoreVariables()
			r.session.SetLast(last)
			r.raised = slices.Clone(raised)
		}
		isRepeated = true
		return run()
	}
	lastingWrites := r.lastingWrites
	isUndone := func() bool { return r.lastingWrites == lastingWrites }
	mayRepeat := func() bool { return !r.hasSignaled && isUndone() }
	const maxAttempts = 5
	for n := 1; ; n++ {
		err := r.session.Atomically(savepointAt(r.atomicDepth), attempt, mayRepeat)
		if err != nil && !isUndone() {
			r.back.EndPart(backend.Permanent) // so the session does not repeat the statement either
			if errors.Is(err, errDefinitionChanged) {
				return refuse("a write to a table without transactions during a change of the statement's table")
			}
			return err
		}
		if errors.Is(err, errDefinitionChanged) {
			restoreVariables()
			r.session.SetLast(last)
		}
		if !errors.Is(err, errIDsInterleaved) || n == maxAttempts {
			return err
		}
	}
}

// code is what a server has recorded about a routine or trigger.
type code struct {
	identity any // its definition in the catalog
	database string
	program  *program.Program
	sqlMode  string
	charsets catalog.CodeCharsets
	definer  string // empty for SQL SECURITY INVOKER
	// kind and name describe it in messages. routine is nil for a trigger.
	kind, name string
	routine    *catalog.Routine
	// trigger and its table are set only for a trigger.
	trigger *catalog.Trigger
	table   string
	// isRegistered is true once it is known that a user has defined it; see Runner.Confine.
	isRegistered bool
}

// enter gives the session the database, the privileges and the settings of c while run runs.
func (r *Runner) enter(c code, run func() error) (err error) {
	if c.definer != "" {
		definer, err := r.definer(c.definer)
		if err != nil {
			return err
		}
		caller := r.session.User()
		r.session.SetUser(definer)
		defer r.session.SetUser(caller)
		defer r.back.ActAs(definer)()
		if definer.Name != caller.Name {
			defer r.separateUsers()()
		}
	}
	defer r.session.UseDatabase(c.database)()
	defer r.ignoreArguments(false)()
	collation := c.charsets.Connection
	dialect, err := r.vars.Dialect()
	if err != nil {
		return err
	}
	// A character set such as utf16 or swe7 changes even the literals that have only ASCII.
	if !c.program.UsesCollation && extendsASCII(dialect.Collation) {
		collation = "" // a change would cost two round trips on each shard of the transaction
	}
	leave, err := r.vars.EnterCode(c.sqlMode, collation)
	defer func() { err = cmp.Or(err, leave()) }()
	if err != nil {
		return err
	}
	r.running = append(r.running, &c)
	defer func() { r.running = r.running[:len(r.running)-1] }()
	return run()
}

func (r *Runner) definer(name string) (*users.Account, error) {
	account, isKnown := r.definers[name]
	if !isKnown {
		account = r.session.FindDefiner(name)
		r.definers[name] = account
	}
	if account == nil {
		return nil, wire.Errorf(errno.NoSuchDefiner, "The user specified as a definer (%s) does not exist", name)
	}
	return account, nil
}

// programOf parses code once for each statement of the client.
func (r *Runner) programOf(identity any, parse func() (*program.Program, error)) (*program.Program, error) {
	if p := r.programs[identity]; p != nil {
		return p, nil
	}
	p, err := parse()
	if err != nil {
		return nil, refuse(err.Error())
	}
	r.programs[identity] = p
	return p, nil
}

// partOfStatement runs a trigger or function. used has the tables of the statement that invokes it.
func (r *Runner) partOfStatement(kind string, used []string, run func() error) error {
	within, outer, last := r.within, r.used, r.session.Last()
	r.within, r.used = kind, slices.Concat(r.used, used)
	defer r.beginSavepointLevel()()
	defer func() {
		r.within, r.used = within, outer
		r.hasInsertIDArgument = false
		if kind == "trigger" { // a server does not restore it, so the next trigger sees it
			last.RowCount = r.session.Last().RowCount
		}
		r.session.SetLast(last)
	}()
	return run()
}

func refuse(what string) error {
	return errcode.New(errcode.Unsupported, what+", in stored code that the gateway runs,",
		"see the limits in docs/guides/stored-code.md")
}
