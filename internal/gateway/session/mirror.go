package session

import (
	"bytes"
	"context"
	"errors"
	"net"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/sourceguard"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file has the session's part of a rehearsal: clients' sessions take samples, and a Mirror
// repeats them. See package gateway/mirror.

// MaxSampleBytes is the length of the longest statement that a session copies for a Tap.
const MaxSampleBytes = 64 << 10

// Tap receives samples of the statements that have succeeded. Its methods must not block.
type Tap interface {
	// Wants reports whether to take a sample of a statement. It must not allocate.
	Wants(snap *discovery.Snapshot, p *plan.Plan, digest uint64) bool
	// Offer hands over a sample.
	Offer(*Sample)
}

// Sample is a statement with the session state that gives it its meaning. It is immutable.
type Sample struct {
	// SQL has the parameters of a prepared statement as literals. It is nil if there is an
	// Obstacle.
	SQL      []byte
	Shape    *digests.Shape
	Database string
	Account  grant.Name
	// Obstacle says why no other session can repeat the statement, or is "".
	Obstacle string

	mode   parse.Mode
	system variables.SystemVars
}

// NewSample returns a sample of a statement from a session with the default settings.
func (sh *Shared) NewSample(sql []byte, database string, account grant.Name) *Sample {
	mode := sh.defaultMode()
	return &Sample{SQL: sql, Shape: digests.NewShape(sql, mode), Database: database, Account: account, mode: mode}
}

func (sh *Shared) defaultMode() parse.Mode {
	return parse.Mode{MariaDB: sh.MariaDB, Version: rewrite.VersionNumber(sh.ServerVersion), Seed: sh.FingerprintSeed}
}

// offerSample shows a statement that has ended to the taps. The client has its response already.
func (s *Session) offerSample(st *statement, taps []Tap) {
	// A statement for a named shard would not go to any other.
	isRouted := st.plan != nil && s.back.Route.Scope.Shard == ""
	if !isRouted || st.digest.Errno != 0 || st.digest.Shape == nil {
		return
	}
	if st.plan.Class == plan.DDL || st.plan.Class == plan.Show {
		return
	}
	for _, tap := range taps {
		if tap.Wants(st.snap, st.plan, st.digest.Shape.ID) {
			tap.Offer(s.sample(st))
		}
	}
}

func (s *Session) sample(st *statement) *Sample {
	sample := &Sample{
		Shape: st.digest.Shape, Database: s.back.Route.Scope.Database, Account: s.user.account.Name,
		mode: s.back.Mode, system: s.vars.System(),
	}
	size := len(st.source.sql)
	if st.prepared != nil {
		for i := range s.buf.execute.Params {
			size += len(s.buf.execute.Params[i].Raw)
		}
	}
	switch {
	case size > MaxSampleBytes:
		sample.Obstacle = "the statement is too long"
	case s.back.Tx.HasCreatedTemporary():
		sample.Obstacle = "the session has temporary tables"
	case st.prepared != nil:
		var err error
		if sample.SQL, err = st.prepared.WithParams(&s.buf.execute, s.back.Mode, s.back.Settings); err != nil {
			sample.Obstacle = "the parameters cannot be written as text"
		}
	default:
		sample.SQL = bytes.Clone(st.source.sql)
	}
	return sample
}

// Mirror is a session without a client, which repeats samples under their users' privileges. It
// never runs a statement that writes or locks. Rules, digests and the audit log do not see it, and
// no fence waits for it. It is not safe for concurrent use.
type Mirror struct{ s *Session }

// NewMirror opens a Mirror, which the caller must close.
func NewMirror(ctx context.Context, sh *Shared) *Mirror {
	id := sh.Clients.NextID()
	s := &Session{
		shared: sh, id: id, log: sh.Log, ctx: ctx,
		back: backend.New(ctx, sh.Backend, id, sh.Scopes.Intern(route.Scope{})),
	}
	s.gate = newGate(s)
	// Nothing is sent, but the connection holds the session's timeouts.
	unused, _ := net.Pipe()
	s.resp = responseWriter{Conn: wire.NewConn(unused, 0)}
	s.user.login = new(wire.Login)
	s.client = sh.Clients.Add(id, s)
	s.vars = variables.New(sh.Variables, s, s.back, s.client)
	s.back.State = s.vars
	s.attachParts()
	s.back.Reset()
	return &Mirror{s}
}

// Close releases the session.
func (m *Mirror) Close() {
	m.s.back.Close()
	m.s.shared.Clients.Remove(m.s.client)
	m.s.back.Memory.Close()
	m.s.back.Disk.Close()
}

// Trial describes what Try has done with a sample.
type Trial struct {
	// Plan is nil if the statement could not be planned.
	Plan *plan.Plan
	// UsesSession is true if the statement reads state that a sample lacks, such as user variables.
	UsesSession bool
	// Ran is true if servers got the statement. It then took Took, and used Shards.
	Ran    bool
	Took   time.Duration
	Shards []*discovery.Shard
}

// sessionState has the uses of state that a Sample lacks.
const sessionState = props.UsesLastInsertID | props.SetsLastInsertID | props.UsesFoundRows | props.UsesRowCount |
	props.UsesUserVars | props.SetsUserVars | props.UsesConnectionID

// ErrNoRows is the error of Try for a statement that neither reads nor writes rows, such as SET.
var ErrNoRows = errors.New("the statement neither reads nor writes rows")

// Try plans a sample. If it only reads and sink is not nil, Try also runs it for at most limit, and
// sends the rows to sink. The Trial is valid even with an error.
func (m *Mirror) Try(sample *Sample, sink exec.Sink, limit time.Duration) (t Trial, err error) {
	s := m.s
	if err := m.assume(sample); err != nil {
		return t, err
	}
	s.back.BeginCommand(len(sample.SQL))
	defer s.back.EndCommand()
	timer := time.AfterFunc(limit, func() { s.TimeOut(limit) })
	defer timer.Stop()

	st := &s.stmt
	defer st.reset()
	st.source.sql = sample.SQL
	st.digest.Shape = sample.Shape // so that admit applies no rules
	if err := s.admit(st); err != nil {
		return t, err
	}
	storesResult := false
	if !s.reusePlan(st) {
		if err := m.plan(st); err != nil {
			return t, err
		}
		t.UsesSession = props.UsesOf(st.source.tree, s.back.Mode)&sessionState != 0
		// A plan does not show INTO OUTFILE, so such a statement must not come from the cache.
		storesResult = hasInto(st.source.tree)
		if !storesResult && !t.UsesSession {
			s.cachePlan(st)
		}
	}
	p := st.plan
	t.Plan = p
	onlyReads := p.Class == plan.Read && p.ReplicaSafe && !storesResult
	isRepeatable := !t.UsesSession && !p.NeedsSettings
	if sink == nil || !onlyReads || !isRepeatable {
		return t, nil
	}

	// A statement that has succeeded for its client can still crash a server with another plan.
	defer func() { s.back.Crashes.End(err == nil) }()
	if err := s.back.WatchForCrashes(sample.Shape, sample.SQL, nil); err != nil {
		return t, err
	}
	s.back.Visits.Reset()
	s.back.Route.SetDatabases(st.snap, p.Databases)
	began := time.Now()
	_, err = s.runPlan(s.back.Statement(s.meta.WithLoadedCatalog(st.snap)), &st.query, sink)
	t.Ran, t.Took = true, time.Since(began)
	t.Shards = append(t.Shards, s.back.Visits.Shards()...)
	if err != nil {
		err = s.back.HandleError(err)
	}
	s.back.AfterPlan(p)
	// A killed read may be incomplete even though no server failed.
	if reason := s.back.Interrupted(); reason != nil {
		return t, reason
	}
	return t, err
}

// assume gives the session the user, the database and the settings of a sample.
func (m *Mirror) assume(sample *Sample) error {
	s := m.s
	account := s.shared.Accounts.Find(sample.Account)
	if account == nil {
		return errcode.New(errcode.AccountDenied, sample.Account, "the account was dropped or renamed")
	}
	s.user.account = account
	s.user.login.User = account.Name.User
	s.back.User = account.Name.User
	s.applyAccount()
	s.back.Route.Scope = s.shared.Scopes.Intern(route.Scope{Database: sample.Database})
	s.back.Mode = sample.mode
	s.vars.AdoptSystem(sample.system)
	return nil
}

// plan takes st through the stages from parse to authorize.
func (m *Mirror) plan(st *statement) error {
	s := m.s
	if rewrite.ReferencesSidecar(st.sql, st.slots) || sourceguard.NamesReservedVariable(st.sql, s.back.Mode) {
		return errcode.New(errcode.ForbiddenObject, rewrite.Sidecar)
	}
	if err := s.parse(st.text); err != nil {
		return err
	}
	body := props.Body(st.tree)
	if _, isCall := body.(*parse.CallStmt); !isCall && !props.IsRowStatement(body) {
		return ErrNoRows
	}
	if err := s.rewrite(&st.query); err != nil {
		return err
	}
	if err := s.plan(&st.query); err != nil {
		return err
	}
	return s.authorize(st.plan)
}

func hasInto(stmt parse.Statement) (found bool) {
	parse.Walk(props.Body(stmt), func(n parse.Node) bool {
		if q, ok := n.(parse.Query); ok && semantics.ClausesOf(q).Into != nil {
			found = true
		}
		return !found
	})
	return found
}

// Env returns the planner's inputs for the last sample that Try has handled.
func (m *Mirror) Env() plan.Env { return m.s.env(m.s.back.Route.Snapshot()) }
