package session

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// newTable is the state of CREATE TABLE ... SELECT.
type newTable struct {
	// fill is ddljournal.Statement.Fill for the next step of CREATE TABLE ... SELECT, or nil.
	fill func(workflow string) error
	// filling is the workflow whose new table the session is filling, or "". Its barrier keeps
	// only the other sessions away.
	filling string
	// insertsRows is plan.Env.FillsNewTable.
	insertsRows bool
}

// createSelect runs a CREATE TABLE ... SELECT in steps.
func (s *Session) createSelect(q *query, op *plan.CreateSelect) error {
	if op.Query != "" {
		if _, err := s.compile(q.snap, []byte(op.Query)); err != nil {
			return s.fail(err)
		}
	}
	// The shards create an empty table, so they cannot derive its columns from the query.
	if op.Columns != nil {
		columns, err := exec.DefineColumns(s.ctx, op.Columns, exec.Input{Src: q.sql, Slots: q.slots},
			s.back.DescribingStatement(s.back.Route.Snapshot(), q.plan))
		if err != nil {
			return s.fail(s.back.HandleError(err))
		}
		if err := checkDefinitions(s.back, op, columns); err != nil {
			return s.fail(err)
		}
		op = op.Complete(columns)
	}
	var ok wire.OK
	var filled *backend.Statement
	fill := func(workflow string) (err error) {
		s.stmt.newTable.fill, s.stmt.newTable.filling = nil, workflow
		defer func() { s.stmt.newTable.filling = "" }()
		ok, filled, err = s.fillNewTable(q, op)
		return err
	}
	s.stmt.newTable.fill = fill
	_, created, err := s.runStep([]byte(op.Create))
	s.stmt.newTable.fill = nil
	// With IF NOT EXISTS, an existing table gets no rows.
	if op.MayExist != "" && errno.Is(err, errno.TableExists) {
		s.last.setWarnings(backend.Warning{
			Level: "Note", Code: errno.TableExists, Text: "Table '" + op.MayExist + "' already exists",
		})
		s.last.rowCount = 0
		return s.resp.OK(wire.OK{Warnings: 1}, s.stmt.more)
	}
	if err != nil {
		return s.fail(s.back.HandleError(err))
	}
	// The journal has filled its table, or has dropped it again.
	if !s.stmt.ddl.WasJournaled() {
		err = fill("")
	}
	if err != nil {
		// On a single server, a failed statement leaves no table behind.
		if _, _, failed := s.runStep([]byte(op.Drop)); failed != nil {
			s.back.RollbackIfAborted()
			err = errors.Join(err, failed)
		}
		return s.fail(err)
	}
	r := cmp.Or(filled, created) // a control node may have finished the statement
	pending := s.ddl.AwaitIndexes()
	ok.Warnings += uint16(len(pending))
	s.last.setWarnings(append(r.Warnings, pending...)...)
	s.last.rowCount = int64(ok.Affected)
	if r.InsertID != 0 {
		s.last.insertID = r.InsertID
	}
	if r.HasFound { // the query has SQL_CALC_FOUND_ROWS
		s.last.foundRows = r.Found
	}
	return s.sendServerOK(ok)
}

// checkDefinitions refuses the columns that a server has derived for a new table, if the session
// would read their text differently. Servers print it in UTF-8 and with backslash escapes.
func checkDefinitions(back *backend.Backend, op *plan.CreateSelect, columns []plan.ColumnDefinition) error {
	isUTF8 := strings.HasPrefix(back.Settings.Charset(), "utf8")
	isMisread := func(r rune) bool {
		if r == '\\' {
			return back.Mode.NoBackslashEscapes
		}
		return r >= utf8.RuneSelf && !isUTF8
	}
	for _, c := range columns {
		isDeclared := slices.ContainsFunc(op.Defined, func(d plan.ColumnDefinition) bool {
			return strings.EqualFold(d.Name, c.Name)
		})
		if !isDeclared && strings.ContainsFunc(c.Name+c.SQL, isMisread) {
			return errcode.New(errcode.Unsupported,
				"copying the definition of column "+c.Name+" under this character set or SQL mode",
				"create the table first, and fill it with INSERT ... SELECT")
		}
	}
	return nil
}

// fillNewTable runs and commits the steps of CREATE TABLE ... SELECT that follow the first.
func (s *Session) fillNewTable(q *query, op *plan.CreateSelect) (wire.OK, *backend.Statement, error) {
	s.stmt.newTable.insertsRows = true
	ok, r, err := s.runStep([]byte(op.Insert))
	s.stmt.newTable.insertsRows = false
	if err == nil && op.Copy != "" {
		selected, warnings := r, ok.Warnings
		if ok, r, err = s.runStep([]byte(op.Copy)); err == nil {
			r.Warnings, ok.Warnings = append(selected.Warnings, r.Warnings...), warnings+ok.Warnings
			r.Found, r.HasFound = selected.Found, selected.HasFound
		}
	}
	if err == nil && op.Copy != "" {
		_, _, err = s.runStep([]byte(op.Drop))
	}
	isDDL := rewrite.EndsTransaction(q.tree)
	// DDL commits its own work, even with autocommit off.
	if err == nil && isDDL {
		err = s.back.Commit()
	}
	if err == nil {
		return ok, r, nil
	}
	err = s.back.HandleError(err)
	if isDDL { // the transaction would keep the table from being dropped
		s.back.Rollback()
	}
	return ok, r, err
}

// runStep runs a statement without a result set as a part of the client's statement. It sends
// nothing to the client.
func (s *Session) runStep(sql []byte) (wire.OK, *backend.Statement, error) {
	for {
		ok, r, err := s.attemptStep(sql)
		if errors.Is(err, errRestart) {
			continue
		}
		// The earlier steps have had their effects, so only this one can start again. It has been
		// undone, and its next plan is current.
		if !planIsStale(err) {
			return ok, r, err
		}
		if err := s.back.HandleError(err); !planIsStale(err) {
			return wire.OK{}, nil, err
		}
		if r != nil { // otherwise the step has not begun to run
			r.RepeatStep()
		}
	}
}

func (s *Session) attemptStep(sql []byte) (_ wire.OK, _ *backend.Statement, err error) {
	planned := s.back.Route.Snapshot()
	// A command can have any number of steps, so each releases its memory when it ends.
	if len(sql) >= largeText {
		n := parse.EstimateMemory(sql, s.back.Mode) + textCopies*len(sql)
		if err := s.back.Memory.Reserve(n); err != nil {
			return wire.OK{}, nil, err
		}
		defer s.back.Memory.Release(n)
	}
	q, err := s.compile(planned, sql)
	if err != nil {
		return wire.OK{}, nil, err
	}
	// As in LOAD DATA ... SET token = UUID(), whose rows can go to any shard.
	if s.prefersReplayable(q.plan) {
		if q, err = s.compileAs(query{snap: planned, replayable: true}, sql); err != nil {
			return wire.OK{}, nil, err
		}
	}
	// The rows of CREATE TEMPORARY TABLE ... SELECT must not make their shards unsafe for replay.
	if s.stmt.plan != nil && s.stmt.plan.Temporary && q.plan.Class == plan.Write {
		if err := s.temporary.markWrite(q); err != nil {
			return wire.OK{}, nil, err
		}
	}
	// See runUncacheable for the reasons of these steps.
	if rewrite.EndsTransaction(q.tree) {
		if err := s.back.Commit(); err != nil {
			return wire.OK{}, nil, err
		}
	}
	journaled, err := s.beginDDL(q)
	if err != nil {
		return wire.OK{}, nil, err
	}
	r := s.back.Statement(q.snap)
	if journaled != nil {
		r.Warnings = journaled.Warnings
		return journaled.OK, r, nil
	}
	if rewrite.IsTemporaryDDL(q.tree) {
		s.back.ReserveConn()
	}
	s.temporary.noteChanges(q)
	defer s.back.LeaveFence()
	if err := s.enterFence(q, planned); err != nil {
		s.ddl.Publish(false) // it undoes the work on index tables
		return wire.OK{}, r, err
	}
	ok, err := s.runPlan(r, q, s.resp.Rows(false, false))
	// The next step is planned with the table that this one has created.
	s.ddl.Publish(err == nil)
	s.back.ReleaseIdleConns()
	return ok, r, err
}
