package session

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file connects a session with package ddljournal. See docs/design/journaled-ddl.md.

// journalState is what the attempts of a DDL statement share.
type journalState struct {
	progress     ddljournal.Progress
	hasRestarted bool
	// fill is ddljournal.Statement.Fill for the next step of CREATE TABLE ... SELECT, or nil.
	fill func(workflow string) error
	// filling is the workflow whose new table the session is filling, or "". Its barrier keeps
	// only the other sessions away.
	filling string
	// insertsRows is plan.Env.FillsNewTable.
	insertsRows bool
	// hasRun is true once the journal has run a statement.
	hasRun bool
	// redefined is ddljournal.Result.Redefined for the statement that the session runs itself.
	redefined []gatewayfence.Change
	// stop keeps the writes away from those tables. It is nil if that has failed.
	stop *gatewayfence.Stop
}

// ddlResult is the response to a statement that the journal has run.
type ddlResult struct {
	ok       wire.OK
	warnings []backend.Warning
}

// usesJournal reports whether q is DDL that the journal must plan.
func (s *Session) usesJournal(q *query) bool {
	p := q.plan
	if p.Class != plan.DDL || s.shared.Schemas == nil || s.shared.DDL == nil {
		return false
	}
	// TRUNCATE of an unsharded table needs the journal for the trash.
	x := ddl.Of(q.tree)
	isLeftToHome := p.StaysOnPinnedShard() && (x == nil || x.Verb != "TRUNCATE")
	// An operator selects a shard in order to repair it.
	staysOnShard := s.back.Route.Scope.Shard != "" || p.Temporary || isLeftToHome
	if s.changedOnSource(q) != nil {
		return false
	}
	return !staysOnShard && ddljournal.Applies(q.tree)
}

// runJournaled has the journal plan q. It returns nil if the caller must run q, which may have a
// new text and plan. It fails with errRestart if q must be planned again.
func (s *Session) runJournaled(q *query) (*ddlResult, error) {
	x := ddl.Of(q.tree)
	mayGrow := x.Verb != "DROP" && x.Verb != "TRUNCATE"
	state := &s.stmt.journal
	deposit := len(q.sql)
	if state.hasRestarted {
		deposit = 0
	}
	if err := s.admitDefinition(q.snap, s.databaseOfDDL(x), deposit, mayGrow); err != nil {
		return nil, err
	}
	st := &ddljournal.Statement{
		SQL: q.sql, Tree: q.tree, Mode: s.back.Mode,
		Database: cmp.Or(s.back.Route.Scope.Database, s.databaseOfDDL(x)),
		By:       "SQL user " + s.user.login.User,

		NoKeyChecks: s.vars.SkipsForeignKeyChecks(), NonStandardKeys: s.vars.AllowsNonStandardKeys(),
		HoldsLocks: s.back.Tx.Locked(), Direct: s.vars.DDLStrategy().Direct, AtHome: q.plan.StaysOnPinnedShard(),
		MayHaveTemporary: s.back.Tx.HasCreatedTemporary(), Fill: state.fill, Progress: &state.progress,
		HasBinlog:     func(keyspace string) bool { return q.snap.Binlogs[keyspace] != nil },
		AllowBlocking: s.vars.DDLStrategy().AllowBlocking,
	}
	hidesRows := s.changesUnreadable(q.plan)
	st.MayNotRead = hidesRows || slices.ContainsFunc(q.plan.Needs, func(n plan.Need) bool {
		return n.AnyOf&grant.References != 0 && !s.mayRead(n.Database, n.Table)
	})
	account := cmp.Or(s.stmt.definer, s.user.account)
	st.Session.User = &ddlv1.User{Name: &account.Name.User, Host: &account.Name.Host, Id: &account.ID}
	st.Session.Variables = s.vars.StateSQL(q.plan.Effects)
	if settings := s.back.Settings; settings != nil {
		st.Session.Settings = settings.SQL
		st.NotUTF8 = settings.NonUTF8Client
	}

	// As on a server, a client that leaves ends its waits, but not a statement that is running.
	interrupt, cancel := context.WithCancelCause(s.back.WaitContext())
	defer cancel(nil)
	defer s.onHangUp(func() { cancel(errcode.New(errcode.Killed)) })()
	st.Interrupt = interrupt

	s.back.LeaveFence() // the statement's own fence would wait for it
	result, err := s.shared.DDL.Run(context.WithoutCancel(s.ctx), journalClient{s, q}, st)
	if err == nil && result.Remaining != nil {
		state.redefined = result.Redefined
		for _, notice := range result.Notices {
			s.AddWarnings([]backend.Warning{warningOf(notice)})
		}
	}
	switch {
	case errors.Is(err, ddljournal.ErrRestart):
		state.hasRestarted = true
		return nil, errRestart
	case err != nil:
		s.stmt.hidesRows = hidesRows
		return nil, s.journalError(err)
	case bytes.Equal(result.Remaining, q.sql):
		return nil, nil
	case result.Remaining != nil:
		next, err := s.compile(q.snap, result.Remaining)
		if err == nil {
			*q = *next
		}
		return nil, err
	}

	state.hasRun = true
	s.stmt.indexes = indexWork{database: result.Database, tables: result.Tables, before: result.Before}
	r := &ddlResult{ok: result.OK}
	for _, w := range result.Warnings {
		r.warnings = append(r.warnings, backend.Warning{Level: w.Level, Code: w.Code, Text: w.Text})
	}
	if hidesRows {
		hideRowValues(r.warnings)
	}
	for _, notice := range result.Notices {
		r.add(warningOf(notice))
	}
	return r, nil
}

// add adds warnings of the gateway's own.
func (r *ddlResult) add(warnings ...backend.Warning) {
	r.warnings = append(r.warnings, warnings...)
	r.ok.Warnings += uint16(len(warnings))
}

// journalError returns the error of a journaled statement for the client.
func (s *Session) journalError(err error) error {
	reason := s.back.Interrupted()
	// The client must learn of a statement that may still take effect, even if it has killed it.
	if reason == nil || errcode.Has(err, errcode.DDLOutcomeUnknown) {
		return s.back.HandleError(err)
	}
	return s.back.HandleError(reason)
}

// respondToDDL sends the response to a statement that the journal has run.
func (s *Session) respondToDDL(p *plan.Plan, r *ddlResult) error {
	s.beginPlan(p)
	r.add(s.stmt.conditions...) // those of an online schema change
	s.stmt.conditions = nil
	r.add(s.awaitIndexes()...)
	s.last.setWarnings(r.warnings[:min(len(r.warnings), backend.MaxWarnings)]...)
	s.last.rowCount = int64(r.ok.Affected)
	return s.sendServerOK(r.ok)
}

// journalClient implements ddljournal.Client for one attempt of a statement.
type journalClient struct {
	s *Session
	q *query
}

func (c journalClient) Connect(
	ctx context.Context, as ddljournal.Account, _ ddljournal.Session, database, shard string,
) (*ddljournal.Conn, error) {
	return c.s.back.ConnectForDDL(ctx, as, database, shard, c.q.plan)
}

func (journalClient) HasLogged(context.Context, string, string, string, []byte) (bool, error) {
	return false, ddljournal.ErrNoBinlog
}

func (c journalClient) Announce(ctx context.Context, change bus.SchemaChange) error {
	if change.Phase != "" {
		return c.s.shared.Schemas.AnnouncePhase(ctx, change)
	}
	return c.s.shared.Schemas.Changed(ctx, change)
}

func (c journalClient) Fence(ctx context.Context, changes ...gatewayfence.Change) error {
	return c.s.requireVSchemas(ctx, changes...)
}

func (c journalClient) IndexServers(_ context.Context, database string) (indexddl.Servers, error) {
	return indexServers{c.s, database}, nil
}

func (c journalClient) ResetCounters(_ context.Context, database string, tables []string) {
	if db := c.s.shared.Targets.Current().VSchema.Database(database); db != nil {
		for _, table := range tables {
			t := c.s.counterOwner(db, table)
			c.s.back.ResetCounter(t.Database.Name, t.Name)
		}
	}
}

func (c journalClient) Schema(_ context.Context, databases, suspects []string) (constraint.Schema, error) {
	s := c.s
	for _, name := range databases {
		if err := s.loadDatabase(name, true); err != nil {
			return constraint.Schema{}, err
		}
		if suspects == nil {
			continue
		}
		// Check skips a shard that is over its rate limit, which may have caused the restart.
		if s.stmt.journal.hasRestarted {
			_ = s.shared.Schemas.Reload(s.back.WaitContext(), name) // the journal reports a shard that is down
		}
		s.shared.Schemas.Check(s.back.WaitContext(), name, shardschema.Changes{Names: slices.Clone(suspects)})
	}
	return s.env(s.back.Route.Snapshot()).Schema(), nil
}

func (c journalClient) Query(_ context.Context, database, sql string) (map[string][]string, error) {
	answers, err := c.s.queryShards(database, sql)
	if err != nil {
		err = c.s.back.HandleError(err)
	}
	// With autocommit off, the query has begun a transaction, whose locks would block the
	// statement.
	return answers, cmp.Or(err, c.s.back.Commit())
}

func (c journalClient) Translate(_ context.Context, sql []byte) (list []ddljournal.ShardSQL, err error) {
	s, q := c.s, c.q
	if !bytes.Equal(sql, q.sql) {
		if q, err = s.compile(s.back.Route.Snapshot(), sql); err != nil {
			return nil, err
		}
	}
	switch op, isBroadcast := q.plan.Root.(*plan.Broadcast); {
	case isBroadcast:
		for _, next := range append([]*plan.Broadcast{op}, op.Then...) {
			list = append(list, ddljournal.ShardSQL{Database: next.Database,
				SQL: next.Text.Append(nil, q.sql, q.slots)})
		}
	case q.plan.Fast == nil: // the database has just been spread
		return nil, ddljournal.ErrRestart
	case q.plan.Fast.Rewrite != nil:
		rewritten := q.plan.Fast.Rewrite.Append(nil, q.sql, q.slots)
		list = []ddljournal.ShardSQL{{Database: q.plan.Fast.Database, SQL: rewritten}}
	default:
		list = []ddljournal.ShardSQL{{Database: q.plan.Fast.Database, SQL: bytes.Clone(q.sql)}}
	}
	for i, next := range list {
		db := s.back.Route.Snapshot().Databases[next.Database]
		if db == nil || len(db.Shards) == 0 {
			return nil, errcode.New(errcode.NoSuchDatabase, next.Database)
		}
		if list[i].SQL, err = s.back.ForServer(db.Shards[0], next.SQL); err != nil {
			return nil, err
		}
	}
	return list, nil
}

func (c journalClient) Migrate(_ context.Context, spec *migrationv1.Spec, table string) error {
	s := c.s
	if spec.GetSpread() {
		return s.spreadDatabase(spec.GetKeyspace())
	}
	x := &ddl.Alter{Table: table}
	if spec.GetPlain() {
		var err error
		if x, err = ddl.ParseAlter(spec.GetSql(), s.back.Mode); err != nil {
			return ddl.Refuse(err.Error())
		}
		// The servers may still accept the statement, as they do CREATE INDEX without ALTER.
		if s.authorizeMigration(x, spec.GetKeyspace()) != nil {
			return ddl.Refuse("it needs the privileges of ALTER TABLE")
		}
	}
	_, err := s.runMigration(x, spec, true)
	return err
}
