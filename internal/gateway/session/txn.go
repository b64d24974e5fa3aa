package session

import (
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// runInTxn forwards a statement on the transaction's connection to the shard.
func (s *Session) runInTxn(sh *discovery.Shard, p *plan.Plan, body, raw []byte) error {
	if err := s.back.CheckShardAllowed(sh, p.Writes()); err != nil {
		return s.fail(s.back.HandleError(err))
	}
	pt, err := s.back.ShardSession(s.back.WaitContext(), sh, p.Writes())
	if err != nil {
		return s.fail(s.back.HandleError(err))
	}
	s.back.NoteStatement(pt, p)
	if err := s.back.PushState(pt.Conn, p); err != nil {
		return s.handleTxnConnLost(pt, p, err)
	}
	began := time.Now()
	n, err := s.back.PipelineBegin(pt, p)
	if err == nil {
		err = s.send(pt.Conn, body, raw)
	}
	if err == nil {
		err = s.back.ReadPipelined(pt, n)
	}
	if err != nil {
		s.back.Drop(pt) // a response may still be outstanding
		return s.handleTxnConnLost(pt, p, err)
	}
	if err = s.forward(pt.Conn, wire.ResponseQuery, false); err != nil {
		var lost *backend.ConnLostError
		if errors.As(err, &lost) {
			return s.handleTxnConnLost(pt, p, err)
		}
		s.back.Drop(pt)
		return err
	}
	if s.wroteInTxn(p) {
		s.back.RecordWrite(pt, s.lastWriteRecord(p, body, began))
	}
	s.back.AfterStatement(pt, p, s.scan.Status, s.scan.IsErr, s.scan.Errno)
	return nil
}

// wroteInTxn reports whether the statement just forwarded wrote in the transaction. A stored
// procedure may have written before it failed.
func (s *Session) wroteInTxn(p *plan.Plan) bool {
	return p.Writes() && (!s.scan.IsErr || s.mayCommitPartly && (s.back.Tx.Open() || !s.back.Tx.Autocommit))
}

// lastWriteRecord describes the write that was just forwarded.
func (s *Session) lastWriteRecord(p *plan.Plan, sql []byte, began time.Time) backend.WriteRecord {
	ok := wire.OK{InsertID: s.scan.InsertID, Affected: s.scan.Affected}
	return backend.WriteRecord{Plan: p, SQL: sql, Began: began, OK: ok, Rows: s.scan.HadResultSet}
}

// handleTxnConnLost handles the loss of a transaction's server connection by rolling back the whole
// transaction. An autocommit write on that connection may have been applied. pl is nil for commands
// that are not statements.
func (s *Session) handleTxnConnLost(p *backend.ShardSession, pl *plan.Plan, err error) error {
	lost, isLost := errors.AsType[*backend.ConnLostError](err)
	if _, my := errors.AsType[*wire.MySQLError](err); my && !isLost {
		p.Conn.ResetClock()
		return s.fail(err)
	}
	addr, autocommit := p.Addr(), s.back.Autocommits(p, pl)
	s.back.FailShardSession(p, err)
	s.back.Rollback()
	if isLost && lost.Sent && autocommit && pl != nil && pl.Writes() && !s.back.WriteNotAppliedOn(p, lost.Err) {
		return s.reportConnLost(addr, lost, true)
	}
	return s.fail(errcode.New(errcode.TxnRolledBack, "lost the connection to the server at "+addr+": "+err.Error()))
}

// txnStmt runs BEGIN, COMMIT, ROLLBACK and savepoints.
func (s *Session) txnStmt(st *parse.TxnStmt, more bool) error {
	var err error
	var chain, release bool
	switch st.Kind {
	case "BEGIN":
		err = s.back.StartTxn(st)
	case "COMMIT", "ROLLBACK":
		chain, release = s.vars.Completion(st)
		err = s.back.EndTxn(st.Kind == "COMMIT", chain)
		s.AddWarnings(s.back.Tx.RollbackWarnings)
	case "SAVEPOINT":
		err = s.back.Savepoint(st.Name.Name)
	case "ROLLBACK TO":
		err = s.back.RollbackTo(st.Name.Name)
	case "RELEASE":
		err = s.back.ReleaseSavepoint(st.Name.Name)
	}
	if err != nil {
		return s.txnFailed(err)
	}
	if err := s.sendOK(more); err != nil {
		return err
	}
	if release {
		return errQuit
	}
	return nil
}

// txnFailed responds to a failed transaction statement. If the outcome is unknown, it also ends the
// session.
func (s *Session) txnFailed(err error) error {
	if ferr := s.fail(err); ferr != nil {
		return ferr
	}
	if e, ok := errcode.Of(err); ok && e.Closes() {
		return err
	}
	return nil
}
