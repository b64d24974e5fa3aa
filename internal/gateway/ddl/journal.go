package ddl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/admit"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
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
	// hasRun is true once the journal has run a statement.
	hasRun bool
}

// Result is the response to a statement that the journal has run.
type Result struct {
	OK       wire.OK
	Warnings []backend.Warning
}

// usesJournal reports whether q is DDL that the journal must plan.
func (r *Runner) usesJournal(q Statement) bool {
	p := q.Plan
	if p.Class != plan.DDL || r.meta.Schemas == nil || r.cfg.Journal == nil {
		return false
	}
	// TRUNCATE of an unsharded table needs the journal for the trash.
	x := sqlddl.Of(q.Tree)
	isLeftToHome := p.StaysOnPinnedShard() && (x == nil || x.Verb != "TRUNCATE")
	// An operator selects a shard in order to repair it.
	staysOnShard := r.back.Route.Scope.Shard != "" || p.Temporary || isLeftToHome
	if r.changedOnSource(q) != nil {
		return false
	}
	return !staysOnShard && ddljournal.Applies(q.Tree)
}

// runJournaled is Submit for a statement that the journal must plan.
func (r *Runner) runJournaled(q Statement, fill func(workflow string) error) (Outcome, error) {
	x := sqlddl.Of(q.Tree)
	mayGrow := x.Verb != "DROP" && x.Verb != "TRUNCATE"
	state := &r.stmt.journal
	deposit := len(q.SQL)
	if state.hasRestarted {
		deposit = 0
	}
	if err := r.AdmitDefinition(q.Snapshot, r.databaseOfDDL(x), deposit, mayGrow); err != nil {
		return Outcome{}, err
	}
	st := &ddljournal.Statement{
		SQL: q.SQL, Tree: q.Tree, Mode: r.back.Mode,
		Database: cmp.Or(r.back.Route.Scope.Database, r.databaseOfDDL(x)),
		By:       "SQL user " + r.meta.User.Login().User,

		NoKeyChecks: r.vars.SkipsForeignKeyChecks(), NonStandardKeys: r.vars.AllowsNonStandardKeys(),
		HoldsLocks: r.back.Tx.Locked(), Direct: r.session.Strategy().Direct, AtHome: q.Plan.StaysOnPinnedShard(),
		MayHaveTemporary: r.back.Tx.HasCreatedTemporary(), Fill: fill, Progress: &state.progress,
		HasBinlog:     func(keyspace string) bool { return q.Snapshot.Binlogs[keyspace] != nil },
		AllowBlocking: r.session.Strategy().AllowBlocking,
		Swaps:         r.swapsOf,
	}
	if q.DefinesCode {
		st.Guarded = q.Snapshot.VSchema
	}
	hidesRows := r.ChangesUnreadable(q.Plan)
	st.MayNotRead = hidesRows || slices.ContainsFunc(q.Plan.Needs, func(n plan.Need) bool {
		return n.AnyOf&grant.References != 0 && !r.mayRead(n.Database, n.Table)
	})
	account := cmp.Or(r.stmt.definer, r.meta.User.Account())
	st.Session.User = &ddlv1.User{Name: &account.Name.User, Host: &account.Name.Host, Id: new(account.ServerID())}
	st.Session.Variables = r.vars.StateSQL(q.Plan.Effects)
	if settings := r.back.Settings; settings != nil {
		st.Session.Settings = settings.SQL
		st.NotUTF8 = settings.NonUTF8Client
	}

	// As on a server, a client that leaves ends its waits, but not a statement that is running.
	interrupt, cancel := context.WithCancelCause(r.back.WaitContext())
	defer cancel(nil)
	defer r.session.OnHangUp(func() { cancel(errcode.New(errcode.Killed)) })()
	st.Interrupt = interrupt

	r.back.LeaveFence() // the statement's own fence would wait for it
	result, err := r.cfg.Journal.Run(context.WithoutCancel(r.ctx), journalClient{r, q}, st)
	if err == nil && result.Remaining != nil {
		for _, notice := range result.Notices {
			r.session.AddWarnings([]backend.Warning{backend.WarningOf(notice)})
		}
	}
	switch {
	case errors.Is(err, ddljournal.ErrRestart):
		state.hasRestarted = true
		return Outcome{}, admit.ErrRestart
	case err != nil:
		return Outcome{HidesRows: hidesRows}, r.journalError(err)
	case bytes.Equal(result.Remaining, q.SQL):
		return Outcome{redefined: result.Redefined}, nil
	case result.Remaining != nil:
		return Outcome{Replacement: result.Remaining, redefined: result.Redefined}, nil
	}

	state.hasRun = true
	r.stmt.indexes = indexWork{database: result.Database, tables: result.Tables, before: result.Before}
	res := &Result{OK: result.OK}
	for _, w := range result.Warnings {
		res.Warnings = append(res.Warnings, backend.Warning{Level: w.Level, Code: w.Code, Text: w.Text})
	}
	if hidesRows {
		backend.HideRowValues(res.Warnings)
	}
	for _, notice := range result.Notices {
		res.Warn(backend.WarningOf(notice))
	}
	return Outcome{Result: res}, nil
}

func (r *Runner) swapsOf(database string) []*topov1.TableSwap {
	if db := r.meta.Targets.Current().Databases[database]; db != nil {
		return db.Redefinitions.GetSwaps()
	}
	return nil
}

// carrySwaps is ddljournal.Runner.CarrySwaps for any statement that the journal does not plan.
func (r *Runner) carrySwaps(q Statement) error {
	if r.cfg.Journal == nil || q.Plan.Temporary || !ddljournal.MayRename(q.Tree) {
		return nil
	}
	err := r.cfg.Journal.CarrySwaps(r.ctx, journalClient{r, q}, &ddljournal.Statement{
		SQL: q.SQL, Tree: q.Tree, Database: r.back.Route.Scope.Database,
		Swaps: r.swapsOf, Interrupt: r.back.WaitContext(), Progress: &r.stmt.journal.progress,
	})
	if err != nil {
		return r.journalError(err)
	}
	return nil
}

// widenSwaps is ddljournal.Runner.WidenSwaps for any statement.
func (r *Runner) widenSwaps(q Statement) error {
	if r.cfg.Journal == nil || !ddljournal.MayHideRenames(q.Tree) {
		return nil
	}
	database := r.back.Route.Scope.Database
	if x := sqlddl.Of(q.Tree); x != nil {
		database = r.databaseOfDDL(x)
	}
	err := r.cfg.Journal.WidenSwaps(r.ctx, journalClient{r, q}, &ddljournal.Statement{
		SQL: q.SQL, Tree: q.Tree, Mode: r.back.Mode, Database: database,
		Swaps: r.swapsOf, Interrupt: r.back.WaitContext(), Progress: &r.stmt.journal.progress,
	})
	if err != nil {
		return r.journalError(err)
	}
	return nil
}

// Warn adds warnings of the gateway's own.
func (res *Result) Warn(warnings ...backend.Warning) {
	res.Warnings = append(res.Warnings, warnings...)
	res.OK.Warnings += uint16(len(warnings))
}

// journalError returns the error of a journaled statement for the client.
func (r *Runner) journalError(err error) error {
	reason := r.back.Interrupted()
	// The client must learn of a statement that may still take effect, even if it has killed it.
	if reason == nil || errcode.Has(err, errcode.DDLOutcomeUnknown) {
		return r.back.HandleError(err)
	}
	return r.back.HandleError(reason)
}

// journalClient implements ddljournal.Client for one attempt of a statement.
type journalClient struct {
	r *Runner
	q Statement
}

func (c journalClient) Connect(
	ctx context.Context, as ddljournal.Account, _ ddljournal.Session, database, shard string,
) (*ddljournal.Conn, error) {
	return c.r.back.ConnectForDDL(ctx, as, database, shard, c.q.Plan)
}

func (journalClient) HasLogged(context.Context, string, string, string, []byte) (bool, error) {
	return false, ddljournal.ErrNoBinlog
}

func (c journalClient) Announce(ctx context.Context, change bus.SchemaChange) error {
	if change.Phase != "" {
		return c.r.meta.Schemas.AnnouncePhase(ctx, change)
	}
	return c.r.meta.Schemas.Changed(ctx, change)
}

func (c journalClient) Fence(ctx context.Context, changes ...gatewayfence.Change) error {
	return c.r.requireVSchemas(ctx, changes...)
}

func (c journalClient) IndexServers(_ context.Context, database string) (indexddl.Servers, error) {
	return indexServers{c.r, database}, nil
}

func (c journalClient) ResetCounters(_ context.Context, database string, tables []string) {
	if db := c.r.meta.Targets.Current().VSchema.Database(database); db != nil {
		for _, table := range tables {
			t := c.r.counterOwner(db, table)
			c.r.back.ResetCounter(t.Database.Name, t.Name)
		}
	}
}

func (c journalClient) Schema(_ context.Context, databases, suspects []string) (constraint.Schema, error) {
	r := c.r
	for _, name := range databases {
		if err := r.meta.LoadDatabase(name, true); err != nil {
			return constraint.Schema{}, err
		}
		if suspects == nil {
			continue
		}
		// Check skips a shard that is over its rate limit, which may have caused the restart.
		if r.stmt.journal.hasRestarted {
			_ = r.meta.Schemas.Reload(r.back.WaitContext(), name) // the journal reports a shard that is down
		}
		r.meta.Schemas.Check(r.back.WaitContext(), name, shardschema.Changes{Names: slices.Clone(suspects)})
	}
	return r.session.Env(r.back.Route.Snapshot()).Schema(), nil
}

func (c journalClient) Query(_ context.Context, database, sql string) (map[string][]string, error) {
	answers, err := c.r.queryShards(database, sql)
	if err != nil {
		err = c.r.back.HandleError(err)
	}
	// With autocommit off, the query has begun a transaction, whose locks would block the
	// statement.
	return answers, cmp.Or(err, c.r.back.Commit())
}

func (c journalClient) Translate(_ context.Context, sql []byte) (list []ddljournal.ShardSQL, err error) {
	r, q := c.r, c.q
	if !bytes.Equal(sql, q.SQL) {
		if q, err = r.session.Compile(r.back.Route.Snapshot(), sql); err != nil {
			return nil, err
		}
	}
	switch op, isBroadcast := q.Plan.Root.(*plan.Broadcast); {
	case isBroadcast:
		for _, next := range append([]*plan.Broadcast{op}, op.Then...) {
			list = append(list, ddljournal.ShardSQL{Database: next.Database,
				SQL: next.Text.Append(nil, q.SQL, q.Slots)})
		}
	case q.Plan.Fast == nil: // the database has just been spread
		return nil, ddljournal.ErrRestart
	case q.Plan.Fast.Rewrite != nil:
		rewritten := q.Plan.Fast.Rewrite.Append(nil, q.SQL, q.Slots)
		list = []ddljournal.ShardSQL{{Database: q.Plan.Fast.Database, SQL: rewritten}}
	default:
		list = []ddljournal.ShardSQL{{Database: q.Plan.Fast.Database, SQL: bytes.Clone(q.SQL)}}
	}
	for i, next := range list {
		db := r.back.Route.Snapshot().Databases[next.Database]
		if db == nil || len(db.Shards) == 0 {
			return nil, errcode.New(errcode.NoSuchDatabase, next.Database)
		}
		if list[i].SQL, err = r.back.ForServer(db.Shards[0], next.SQL); err != nil {
			return nil, err
		}
	}
	return list, nil
}

func (c journalClient) Migrate(_ context.Context, spec *migrationv1.Spec, table string) error {
	r := c.r
	if spec.GetSpread() {
		return r.spreadDatabase(spec)
	}
	if len(spec.GetInertEvents()) > 0 {
		_, err := r.requestMigration(spec, true, meta.RemoteError)
		return err
	}
	x, err := sqlddl.ParseAlter(spec.GetSql(), r.back.Mode)
	if err != nil {
		return sqlddl.Refuse(err.Error())
	}
	// The servers may still accept the statement, as they do CREATE INDEX without ALTER.
	if spec.GetPlain() && r.authorizeMigration(x, spec.GetKeyspace()) != nil {
		return sqlddl.Refuse("it needs the privileges of ALTER TABLE")
	}
	if x.Moves && len(x.Tables()) == 1 {
		x.Table = table // as the servers spell it
	}
	_, err = r.runMigration(x, spec, true)
	return err
}

// requireVSchemas runs gatewayfence.Fence.Require for vschemas that the running statement has
// stored. The session must not have an open transaction that has written the tables.
func (r *Runner) requireVSchemas(ctx context.Context, changes ...gatewayfence.Change) error {
	r.back.LeaveFence() // the fence would wait for this statement
	return r.cfg.Driver.Fence.Require(ctx, changes...)
}
