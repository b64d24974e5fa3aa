// Package ddl checks and runs the statements by which a client changes definitions. It leaves
// planning and responding to package session, and the order of the shards to schema/ddljournal.
//
// A statement takes one of four paths:
//
//   - Runner.ChangeDatabase creates or drops a database through its record in etcd.
//   - Runner.Migrate asks a control node for the online schema change that ddl_strategy demands.
//   - Runner.Submit has the journal run a statement that several servers need.
//   - The session runs any other statement itself, between Runner.BeginDirect and Runner.Publish.
package ddl

import (
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Config is what the runners of all sessions share.
type Config struct {
	Accounts *logins.Directory
	Code     *coderegistry.Registry
	Prepared *prepared.Config
	Driver   ddldriver.Driver
	// Journal may be nil, in which case statements run on all shards at once.
	Journal *ddljournal.Runner
	// Sealer opens the row values in the errors of online schema changes.
	Sealer  rowdata.Sealer
	MariaDB bool // announced flavor
}

// Session is what a Runner needs from its session.
type Session interface {
	// Env returns the session state that the planner needs.
	Env(snap *discovery.Snapshot) plan.Env
	// Compile parses, plans and authorizes a statement that the gateway has produced.
	Compile(snap *discovery.Snapshot, sql []byte) (Statement, error)
	// RunStep runs such a statement as a part of the client's, and returns its warnings.
	RunStep(sql []byte) ([]backend.Warning, error)
	// Strategy returns the ddl_strategy that applies to the running statement.
	Strategy() sqlddl.Strategy
	// MayBeTemporary reports whether a name may denote a temporary table.
	MayBeTemporary(table grant.Object) bool
	// AddWarnings adds to the warnings of the running statement.
	AddWarnings(list []backend.Warning)
	// OnHangUp calls f in another goroutine if the client disconnects before stop is called.
	OnHangUp(f func()) (stop func())
	// KillOnHangUp ends the session if the client disconnects before stop is called.
	KillOnHangUp() (stop func())
}

// Statement is a statement of any kind, as far as the session has compiled it.
type Statement struct {
	SQL      []byte
	Slots    []parse.Slot
	Tree     parse.Statement // nil if the parser does not support the statement
	Snapshot *discovery.Snapshot
	Plan     *plan.Plan // nil before planning
	// DefinesCode is true if the statement creates or alters a view or stored code.
	DefinesCode bool
	// RunsAsDefiner is true for a step of stored code that must use the connections of its definer.
	RunsAsDefiner bool
}

// State is what the attempts and steps of one client statement share. The session sets it to the
// zero value before each statement.
type State struct {
	// definer is the other user whom the DEFINER clause has named, or nil. See BecomeDefiner.
	definer        *users.Account
	restoreAccount func() // set between BecomeDefiner and LeaveDefiner
	changesRoutine bool   // see checkRoutineDDL

	direct   *ddldriver.Direct // set between BeginDirect and Publish
	event    *Statement        // likewise, if it is about an event
	counters []*vschema.Table  // to reset if the DDL succeeds
	indexes  indexWork         // see AwaitIndexes
	journal  journalState      // see runJournaled
}

// ChangesRoutine reports whether the statement must go through routineddl.Call.
func (state *State) ChangesRoutine() bool { return state.changesRoutine }

// WasJournaled reports whether the journal has run a step of the statement.
func (state *State) WasJournaled() bool { return state.journal.hasRun }

// Runner handles the DDL of one session. It is not safe for concurrent use.
type Runner struct {
	cfg     Config
	ctx     context.Context // ends with the gateway, and not with a killed statement
	session Session
	meta    *meta.Client
	back    *backend.Backend
	vars    *variables.Variables
	stmt    *State
	// lastDropped is the record of the last database that the session has dropped, or nil.
	lastDropped *topov1.Database
}

// New returns the runner of a session.
func New(
	ctx context.Context, cfg Config, session Session,
	client *meta.Client, back *backend.Backend, vars *variables.Variables, state *State,
) *Runner {
	return &Runner{cfg: cfg, ctx: ctx, session: session, meta: client, back: back, vars: vars, stmt: state}
}

// Outcome says how a statement goes on after Runner.Submit.
type Outcome struct {
	// Result is the response if the journal has run the statement. Otherwise it is nil, and the
	// session must run the statement itself.
	Result *Result
	// Replacement is the text that the session must run in place of the statement's, or nil.
	Replacement []byte
	// HidesRows accompanies an error whose row values the user must not see.
	HidesRows bool

	redefined []gatewayfence.Change // see ddljournal.Result
}

// Submit refuses DDL that would break a constraint, hide rows or make replicas diverge, and gives
// the DDL of tables to the journal. It accepts statements of other kinds. fill is
// ddljournal.Statement.Fill. Submit fails with admit.ErrRestart if q must be planned again.
func (r *Runner) Submit(q Statement, fill func(workflow string) error) (Outcome, error) {
	// An event runs without a gateway, and can call any procedure, so this cannot wait for a CALL.
	if sqlddl.Of(q.Tree) != nil && props.UsesXA(q.SQL, r.back.Mode) {
		return Outcome{}, backend.RefuseXA()
	}
	// These apply to an inert event too, because a later move can give its body to a server.
	if err := cmp.Or(r.checkSetPassword(q), r.checkLogged(q), r.checkUntrusted(q)); err != nil {
		return Outcome{}, err
	}
	// The checks below are for what a server runs. Gateways check each statement of an inert event.
	inert, err := r.inertEvent(q)
	if err != nil {
		return Outcome{}, err
	}
	if inert != nil {
		return Outcome{Replacement: inert}, r.register(q)
	}
	if err := r.checkNewCode(q); err != nil {
		return Outcome{}, err
	}
	if err := r.register(q); err != nil && r.needsRecord(q) {
		return Outcome{}, err
	} else if err != nil {
		r.addConditions("Warning", err)
	}
	if r.back.Mode.MariaDB {
		if err := r.checkReplicable(q); err != nil {
			return Outcome{}, err
		}
	}
	if err := r.widenSwaps(q); err != nil {
		return Outcome{}, err
	}
	if r.usesJournal(q) {
		return r.runJournaled(q, fill)
	}
	if err := cmp.Or(r.checkInert(q), r.checkConstraints(q)); err != nil {
		return Outcome{}, err
	}
	return Outcome{}, r.carrySwaps(q)
}

// ChangesUnreadable reports whether p is DDL on a table that the user may not read. A
// server would quote that table's rows to the user, as in "Incorrect integer value".
func (r *Runner) ChangesUnreadable(p *plan.Plan) bool {
	if p.Class != plan.DDL {
		return false
	}
	return slices.ContainsFunc(p.Needs, func(n plan.Need) bool {
		rewritesRows := n.AnyOf&(grant.Alter|grant.Index) != 0 && n.Table != ""
		return rewritesRows && !r.mayRead(n.Database, n.Table)
	})
}

func (r *Runner) mayRead(database, table string) bool {
	return r.meta.Grants().On(database, table).Has(grant.Select)
}

// addConditions adds notes or warnings to the running statement.
func (r *Runner) addConditions(level string, errs ...error) {
	r.session.AddWarnings(backend.Conditions(level, errs...))
}

// schemaChange describes what a statement may change in the catalog, or returns nil.
func (r *Runner) schemaChange(stmt parse.Statement, p *plan.Plan) *bus.SchemaChange {
	if r.meta.Schemas == nil || p.Temporary {
		return nil
	}
	scope := r.back.Route.Scope
	return ddldriver.ChangeOf(stmt, scope.Database, scope.Shard)
}
