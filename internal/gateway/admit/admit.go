// Package admit decides whether a statement may run now, or must first wait for another operation.
//
// A statement can wait for three things. A barrier is stored in the topology, so a gateway cannot
// miss it and it does not expire. An announced cutover is faster, and expires if its sender dies. A
// read lock belongs to another client. See docs/design/barriers.md.
package admit

import (
	"errors"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/readlock"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// ErrRestart ends an attempt that has had no effect, so that the statement is planned again.
// Clients never see it.
var ErrRestart = errors.New("the statement must start again")

// Config has what the gates of one gateway share.
type Config struct {
	Topo      *topo.Topo
	Targets   *discovery.Watcher
	Cutovers  *schematrack.Cutovers // may be nil
	Moves     *schematrack.Moves
	ReadLocks *readlock.Registry
}

// Session describes the running statement. Its methods may have to parse that statement, so a Gate
// calls them only while something is in the way.
type Session interface {
	// Tree returns nil if the statement cannot be parsed.
	Tree() parse.Statement
	Uses() schematrack.Uses
}

// Statement is one attempt to run a statement.
type Statement struct {
	// Snapshot is the one with which it was planned.
	Snapshot *discovery.Snapshot
	// Plan is nil if the statement is Local, or if planning has failed.
	Plan *plan.Plan
	// SQL is the text of Session.Tree.
	SQL []byte
	// Local is true if the session runs it without a plan.
	Local bool
	// HoldsReadLock is true if the session has a read lock of its own.
	HoldsReadLock bool
}

// Gate admits the statements of one session. It is not safe for concurrent use.
type Gate struct {
	cfg      Config
	back     *backend.Backend
	session  Session
	cutovers schematrack.Observer
	// running is the statement that was last admitted with a plan, until it ends.
	running Statement
	// A statement waits only once for each of these, so that a series of locks cannot starve it.
	hasAwaitedPause, hasAwaitedTables bool
}

// New returns the Gate of a session, which must close it.
func New(cfg Config, back *backend.Backend, session Session) Gate {
	return Gate{cfg: cfg, back: back, session: session}
}

// BeginAttempt must be called before an attempt takes its snapshot. A cutover publishes the new
// schema before it ends, so the attempt either sees the cutover or gets that schema.
func (g *Gate) BeginAttempt() {
	g.back.ReadsOnReplicas = backend.SnapshotReads{}
	c := g.cfg.Cutovers
	if c == nil {
		return
	}
	if g.back.Tx.AwaitsServer() {
		c.BeginTxn(&g.cutovers, g.back.Route.Scope.Database)
	}
	c.Observe(&g.cutovers, g.back.Tx.OnServers())
}

// Await returns nil if st may run, and ErrRestart after a wait. Any other error is for the client,
// such as errcode.HeldByWorkflow after gatewayfence.BarrierTimeout, or errcode.TxnRolledBack. While
// nothing is in the way of a read or a write, Await takes no lock and does not allocate.
func (g *Gate) Await(st Statement) error {
	// During a cutover the shards' schemas differ, so an error of the planner may not outlast it.
	if st.Plan == nil {
		return g.awaitCutovers(st)
	}
	if err := g.awaitReadLocks(st); err != nil {
		return err
	}
	if err := g.awaitCutovers(st); err != nil {
		return err
	}
	if err := g.awaitBarriers(st); err != nil {
		return err
	}
	return g.guardSnapshots(st)
}

// EndTxn records that no cutover need wait for the session's transaction.
func (g *Gate) EndTxn() { g.cutovers.EndTxn() }

// EndStatement must follow the last attempt of each statement.
func (g *Gate) EndStatement() {
	g.back.ReadsOnReplicas = backend.SnapshotReads{}
	g.running = Statement{}
	g.hasAwaitedPause, g.hasAwaitedTables = false, false
	if !g.back.Tx.OnServers() {
		g.EndTxn()
	}
}

func (g *Gate) Close() {
	if c := g.cfg.Cutovers; c != nil {
		c.Forget(&g.cutovers)
	}
}
