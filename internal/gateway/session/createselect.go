package session

import (
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// createSelect runs a CREATE TABLE ... SELECT in steps.
func (s *Session) createSelect(q *query, op *plan.CreateSelect) error {
	create := op.Create
	// The shards create an empty table, so they cannot derive its columns from the query.
	if op.Columns != nil {
		columns, err := exec.DefineColumns(s.ctx, op.Columns, exec.Input{Src: q.sql, Slots: q.slots},
			s.back.Statement(s.back.Route.Snapshot()))
		if err != nil {
			return s.fail(s.back.HandleError(err))
		}
		create = create[:op.ColumnsAt] + columns + create[op.ColumnsAt:]
	}
	_, r, err := s.runStep([]byte(create))
	if err != nil {
		return s.fail(s.back.HandleError(err))
	}
	// With IF NOT EXISTS, an existing table gets no rows.
	at := slices.IndexFunc(r.Warnings, func(w backend.Warning) bool { return w.Code == errno.TableExists })
	if at >= 0 {
		s.last.setWarnings(r.Warnings[at])
		s.last.rowCount = 0
		return s.resp.OK(wire.OK{Warnings: 1}, s.stmt.more)
	}
	ok, r, err := s.runStep([]byte(op.Insert))
	if err == nil && op.Copy != "" {
		ok, r, err = s.runStep([]byte(op.Copy))
	}
	if err == nil && op.Copy != "" {
		_, _, err = s.runStep([]byte(op.Drop))
	}
	// DDL commits its own work, even with autocommit off.
	if err == nil && rewrite.EndsTransaction(q.tree) {
		err = s.back.Commit()
	}
	if err != nil {
		err = s.back.HandleError(err)
		// On a single server, a failed statement leaves no table behind.
		if _, _, failed := s.runStep([]byte(op.Drop)); failed != nil {
			s.back.RollbackIfAborted()
			err = errors.Join(err, failed)
		}
		return s.fail(err)
	}
	pending := s.awaitIndexes()
	ok.Warnings += uint16(len(pending))
	s.last.setWarnings(append(r.Warnings, pending...)...)
	s.last.rowCount = int64(ok.Affected)
	if r.InsertID != 0 {
		s.last.insertID = r.InsertID
	}
	return s.sendServerOK(ok)
}

// runStep runs a statement without a result set as a part of the client's statement. It sends
// nothing to the client.
func (s *Session) runStep(sql []byte) (wire.OK, *backend.Statement, error) {
	for {
		ok, r, err := s.attemptStep(sql)
		// The earlier steps have had their effects, so only this one can start again. It has been
		// undone, and its next plan is current.
		if !planIsStale(err) {
			return ok, r, err
		}
		if err := s.back.HandleError(err); !planIsStale(err) {
			return wire.OK{}, nil, err
		}
		r.RepeatStep()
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
	snap := q.snap
	// See runUncacheable for the reasons of these steps.
	if rewrite.EndsTransaction(q.tree) {
		if err := s.back.Commit(); err != nil {
			return wire.OK{}, nil, err
		}
	}
	if err := s.admitDDL(snap, q.plan, q.tree, q.sql); err != nil {
		return wire.OK{}, nil, err
	}
	if rewrite.IsTemporaryDDL(q.tree) {
		s.back.ReserveConn()
	}
	if err := s.beginIndexDDL(q); err != nil {
		return wire.OK{}, nil, err
	}
	s.stmt.ddl = s.schemaChange(q.tree, q.plan)
	s.noteTemporaryChanges(q)
	r := s.back.Statement(snap)
	defer s.back.LeaveFence()
	if err := s.enterFence(q, planned); err != nil {
		s.publishDDL(false) // it undoes the work on index tables
		return wire.OK{}, r, err
	}
	ok, err := s.runPlan(r, q, s.resp.Rows(false, false))
	// The next step is planned with the table that this one has created.
	s.publishDDL(err == nil)
	s.back.ReleaseIdleConns()
	return ok, r, err
}
