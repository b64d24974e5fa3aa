package session

import (
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// createSelect runs a CREATE TABLE ... SELECT in steps.
func (s *Session) createSelect(b *bound, op *plan.CreateSelect, more bool) error {
	if err := s.authorize(b.plan); err != nil {
		return s.fail(err)
	}
	create := op.Create
	if op.Columns != nil {
		columns, err := exec.DefineColumns(s.ctx, op.Columns, exec.Input{Src: b.sql, Slots: b.slots},
			s.back.Statement(s.back.Route.Snapshot()))
		if err != nil {
			return s.fail(s.back.HandleError(err))
		}
		create = create[:op.ColumnsAt] + columns + create[op.ColumnsAt:]
	}
	ok, r, err := s.runStep([]byte(create))
	if err != nil {
		return s.fail(s.back.HandleError(err))
	}
	at := slices.IndexFunc(r.Warnings, func(w backend.Warning) bool { return w.Code == errno.TableExists })
	if at >= 0 {
		s.warnings, s.rowCount = append(s.warnings[:0], r.Warnings[at]), 0
		return s.resp.OK(wire.OK{Warnings: 1}, more)
	}
	if ok, r, err = s.runStep([]byte(op.Insert)); err == nil && rewrite.EndsTransaction(b.stmt) {
		err = s.back.Commit()
	}
	if err != nil {
		err = s.back.HandleError(err)
		if _, _, failed := s.runStep([]byte(op.Drop)); failed != nil {
			s.back.RollbackIfAborted()
			err = errors.Join(err, failed)
		}
		return s.fail(err)
	}
	s.warnings, s.rowCount, ok.Status = append(s.warnings[:0], r.Warnings...), int64(ok.Affected), 0
	if r.InsertID != 0 {
		s.lastInsertID = r.InsertID
	}
	return s.resp.OK(ok, more)
}

// runStep runs a statement without a result set as a part of the client's statement. It sends
// nothing to the client.
func (s *Session) runStep(sql []byte) (_ wire.OK, _ *backend.Statement, err error) {
	snap := s.back.Route.Snapshot()
	if len(sql) >= largeText {
		n := parse.EstimateMemory(sql, s.back.Mode) + textCopies*len(sql)
		if err := s.back.Memory.Reserve(n); err != nil {
			return wire.OK{}, nil, err
		}
		defer s.back.Memory.Release(n)
	}
	_, slots, _ := parse.Fingerprint(sql, s.back.Mode, nil)
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil {
		return wire.OK{}, nil, errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	b, err := s.bind(snap, stmt, sql, slots)
	if err == nil {
		err = s.authorize(b.plan)
	}
	if err == nil && rewrite.EndsTransaction(stmt) {
		err = s.back.Commit()
	}
	if err == nil {
		err = s.admitDDL(snap, b.plan, b.stmt, b.sql)
	}
	if err != nil {
		return wire.OK{}, nil, err
	}
	if rewrite.IsTemporaryDDL(stmt) {
		s.back.ReserveConn()
	}
	s.ddl = s.schemaChange(stmt, b.plan)
	r := s.back.Statement(snap)
	ok, err := s.runPlan(r, b.plan, b.sql, b.slots, s.resp.Rows(false, false))
	s.publishDDL(err == nil)
	s.back.ReleaseIdleConns()
	return ok, r, err
}
