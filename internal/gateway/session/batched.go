package session

import (
	"bytes"
	"cmp"
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/batched"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/sourceguard"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// WorkerConn is the connection of a batched.Worker, for Serve.
type WorkerConn struct {
	net.Conn
	Link *batched.Link
}

// ticketWarnings returns the warnings about the admission of the running statement, such as a wait
// for a lagging replica. A batched.Worker gets none, because it reports its count of warnings as
// altered values or skipped rows.
func (s *Session) ticketWarnings() []error {
	if isWorker := s.back.BatchPosition != nil; isWorker {
		return nil
	}
	return s.stmt.ticket.Warnings
}

// batchStatement is one attempt to run BATCH.
type batchStatement struct {
	s    *Session
	st   *statement
	tree *parse.BatchStmt
}

// run checks the statement, waits for its workflow, and responds.
func (b batchStatement) run() error {
	s := b.s
	q, checked, err := b.check()
	if worker, ok := s.conn.socket.(WorkerConn); ok {
		worker.Link.Checked = checked
		return s.sendOutcome(err)
	}
	if err == nil {
		err = b.admit(q)
	}
	if err != nil {
		return s.fail(err)
	}
	rows, err := s.back.EstimateRows(q.snap, checked.Target)
	if err != nil {
		return s.fail(err)
	}
	if b.tree.DryRun {
		return b.describe(checked, rows)
	}
	id, err := b.submit(checked, rows)
	// The entry is written now, because the workflow outlives this gateway.
	s.audit.begin("BATCH "+checked.Verb, checked.Target.String(), id)
	if err != nil {
		return s.fail(err)
	}
	s.audit.end(nil)

	// The wait can take hours. Neither the batches nor a cutover may have to wait for this session.
	b.st.ticket.Release()
	s.planning.release()
	s.back.LeaveFence()
	s.gate.EndTxn()
	s.back.Crashes.End(false)
	defer services{s}.KillOnHangUp()()
	affected, warnings, err := b.await(id, checked.Target.Database.Name)
	if err != nil {
		return s.flushErr(err)
	}
	ok := wire.OK{Affected: uint64(affected)}
	s.last.setWarnings()
	if warnings > 0 {
		ok.Warnings = 1
		s.last.setWarnings(backend.WarningOf(errcode.New(errcode.BatchWarnings, warnings)))
	}
	s.last.rowCount = affected
	return s.sendServerOK(ok)
}

// describe responds to a dry run.
func (b batchStatement) describe(checked *batchdml.Statement, rows uint64) error {
	const timeout = 10 * time.Second
	s := b.s
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), timeout)
	defer cancel()
	warning, err := batchdml.FailoverWarning(ctx, s.shared.Topo, checked.Target.Database.Keyspace, checked.Verb)
	if err != nil {
		return s.fail(err)
	}
	return s.sendTextResult(batched.Describe(checked, rows, warning))
}

// await is batched.Await, and stops the workflow after KILL QUERY.
func (b batchStatement) await(id, database string) (affected, warnings int64, err error) {
	const stopTimeout, watchTimeout = 30 * time.Second, 3 * time.Second
	s := b.s
	affected, warnings, err = batched.Await(s.back.WaitContext(), s.meta, s.shared.Sealer, s.log, id, false)
	reason := s.back.Interrupted()
	if err != nil && errcode.Has(reason, errcode.Killed) && !s.conn.killed.Load() {
		// A client may disconnect as soon as it has sent the KILL.
		ctx, cancel := context.WithTimeout(s.ctx, stopTimeout)
		defer cancel()
		if bus.Call(ctx, s.shared.Topo, &batchv1.Interrupt{Workflow: &id}, new(busv1.Done)) == nil {
			affected, warnings, err = batched.Await(ctx, s.meta, s.shared.Sealer, s.log, id, true)
		}
	}
	if err == nil { // the client's next statement must not meet the barrier
		ctx, cancel := context.WithTimeout(s.ctx, watchTimeout)
		defer cancel()
		s.shared.Targets.Await(ctx, func(snap *discovery.Snapshot) bool {
			isOwn := func(b vschema.Barrier) bool { return b.Workflow == id }
			return !slices.ContainsFunc(snap.VSchema.Database(database).Barriers(), isOwn)
		})
	}
	return affected, warnings, err
}

// check authorizes and analyzes the DELETE or UPDATE.
func (b batchStatement) check() (*query, *batchdml.Statement, error) {
	s := b.s
	// Such a comment can start inside a clause and end outside it, where no edit is safe.
	if sourceguard.HasConditionalComment(b.st.sql) {
		return nil, nil, batchdml.Refuse("it has an executable comment")
	}
	// The job outlives the session, and runs with the default roles.
	if s.user.account.IsSeparate() {
		return nil, nil, batchdml.Refuse("the session has other roles than the default ones")
	}
	if isLocal(b.tree.Stmt) {
		return nil, nil, batchdml.Refuse("it is neither a DELETE nor an UPDATE")
	}
	// A worker keeps the result after the command's buffer has been reused.
	q, err := s.compile(b.st.snap, bytes.Clone(b.tree.Stmt.Range().Text(b.st.sql)))
	if err != nil {
		return nil, nil, err
	}
	if err := s.meta.LoadDatabases(q.plan.Databases, q.plan.Databases); err != nil {
		return nil, nil, err
	}
	system := s.vars.System()
	padsChars := strings.Contains(strings.ToUpper(system.Value("sql_mode")), "PAD_CHAR_TO_FULL_LENGTH")
	env := s.env(s.meta.WithLoadedCatalog(q.snap))
	checked, err := batchdml.Check(env, q.original.sql, q.original.tree, padsChars, q.plan.Databases)
	if err != nil {
		return nil, nil, err
	}
	first := checked.Table.KeyColumns()[0]
	if !strings.EqualFold(cmp.Or(b.tree.On.Name, first), first) {
		return nil, nil, batchdml.Refuse("the batches follow the key that starts with %s; leave ON out", first)
	}
	// The scan reads the keys.
	table := grant.Object{Database: checked.Target.Database.Name, Table: checked.Target.Name}
	return q, checked, s.checkNeeds([]plan.Need{{Object: table, AnyOf: grant.Select}})
}

// admit refuses a session whose state the batches would not share.
func (b batchStatement) admit(q *query) error {
	s := b.s
	env := s.env(q.snap)
	switch {
	case !s.autocommits():
		return batchdml.Refuse("no ROLLBACK could undo it; end the transaction and SET autocommit = 1")
	case s.back.Tx.Locked(), s.readLock != nil, s.back.Tx.HasCreatedTemporary():
		return batchdml.Refuse("the session has table locks or temporary tables, or has had such tables; " +
			"use a new connection")
	case s.vars.IsReadOnly(), env.Replica, env.ForcedShard != "":
		return batchdml.Refuse("the session is read-only, or has selected a shard or replicas")
	// The keys would be read with other settings than those under which the write compares them.
	case len(props.SettingsOf(q.original.tree, q.original.sql, env.Mode).Variables) > 0:
		return batchdml.Refuse("it has a SET_VAR hint; set the variable in the session")
	}
	// The batches have other digests, so BATCH would evade the rules for the plain statement.
	ticket := &b.st.ticket
	ticket.Release()
	digest := digests.NewShape(q.original.sql, env.Mode).ID
	err := s.shared.Rules.Admit(s.back.WaitContext(), ticket, digest, s.user.login.User, env.Database)
	if err != nil || !q.plan.Scatters() {
		return err
	}
	ticket.ApplyDirectives(q.original.sql, q.original.slots)
	return ticket.AdmitScatter()
}

func (b batchStatement) submit(checked *batchdml.Statement, rows uint64) (id string, _ error) {
	s := b.s
	now := ""
	if expr := checked.ClockExpr(); expr != "" {
		t, err := s.parseDerived([]byte("DO " + expr))
		if err != nil {
			return "", err
		}
		literal, err := s.vars.Evaluate(b.st.snap, t.tree.(*parse.DoStmt).Exprs[0], t.sql)
		if err != nil {
			return "", err
		}
		now, _ = rewrite.LiteralText(literal, s.back.Mode) // WithClock checks it
	}
	sql, err := checked.WithClock(now)
	if err != nil {
		return "", err
	}
	account, system := s.user.account, s.vars.System()
	return batched.Submit(s.meta, s.shared.Sealer, checked, rows, &batchv1.Statement{
		Sql: sql, Settings: []byte(system.SQL()), DefaultDatabase: new(s.back.Route.Scope.Database),
		FoundRows: new(s.resp.Caps&wire.ClientFoundRows != 0),
		User:      &account.Name.User, Host: &account.Name.Host, AccountId: &account.ID,
		Scan: new(checked.ScanID()), Limit: &b.tree.Limit,
	})
}

// guardScans refuses a program or a definition of stored code that may disturb a batched statement.
func guardScans(s *Session, q *query) error {
	canHaveProgram := q.plan.IsCall || q.plan.Class == plan.Other || q.plan.Class == plan.DDL
	if !q.plan.UnknownCode || !canHaveProgram || q.text == nil {
		return nil
	}
	for _, scan := range batchdml.Scans(s.env(q.snap)) {
		scanned := []string{scan.Database.Name}
		if err := s.meta.LoadDatabases(scanned, scanned); err != nil {
			return err
		}
		env := s.env(s.meta.WithLoadedCatalog(q.snap))
		databases := q.plan.Databases
		if len(databases) == 0 {
			databases = []string{env.Database}
		}
		if err := scan.CheckProgram(env, q.sql, databases); err != nil {
			return err
		}
	}
	return nil
}
