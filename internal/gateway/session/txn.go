package session

import (
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// forwardInTxn forwards st on the transaction's connection to its shard.
func (s *Session) forwardInTxn(st *statement, req request) error {
	p, scan := st.plan, &s.buf.scan
	// The text for a replay must have the parameter types with which the server runs the write.
	if st.prepared != nil && p.Writes() {
		if err := s.refreshParameters(st); err != nil {
			return s.fail(err)
		}
	}
	// These errors can abort the transaction, which HandleError then rolls back.
	if err := s.back.CheckShardAllowed(st.shard, p.Writes()); err != nil {
		return s.fail(s.back.HandleError(err))
	}
	ss, err := s.back.Join(s.back.WaitContext(), backend.Target{Shard: st.shard, Choice: st.choice}, p.Writes())
	if err != nil {
		return s.fail(s.back.HandleError(err))
	}
	if err := s.back.AdmitReplay(s.back.WaitContext(), ss, p, false); err != nil {
		return s.fail(err)
	}
	if backend.MayOpenTxn(p) {
		if err := s.back.BeforeCode(s.ctx, ss); err != nil {
			return s.handleTxnConnLost(ss, p, err)
		}
	}
	s.back.NoteStatement(ss, p)
	if err := s.back.PushState(ss.Conn, p); err != nil {
		return s.handleTxnConnLost(ss, p, err)
	}

	// A replay runs a write with NOW() set to this time.
	began := time.Now()
	st.defersEnd = backend.MayOpenTxn(p) && ss.DefersResponse()
	if st.prepared != nil {
		err = s.executeOn(ss.Conn, st, ss)
	} else {
		err = s.sendWithBegin(ss, st, func() error { return s.send(ss.Conn, req) })
		if err == nil {
			err = s.forward(ss.Conn, wire.ResponseQuery, false)
		}
	}
	if err != nil {
		if withheld, ok := errors.AsType[*withheldError](err); ok {
			s.back.Drop(ss)
			return s.fail(s.back.Abort(withheld.error))
		}
		// After these two, the client has received nothing. Any other error ends the session.
		_, refused := errors.AsType[*wire.MySQLError](err)
		_, lost := errors.AsType[*backend.ConnLostError](err)
		if refused || lost {
			return s.handleTxnConnLost(ss, p, err)
		}
		s.back.Drop(ss)
		return err
	}

	// A stored procedure may have written before it failed, and the transaction keeps those writes.
	inTxn := s.back.Tx.Open() || !s.back.Tx.Autocommit
	tookEffect := !scan.IsErr || st.mayCommitPartly() && inTxn
	if p.Writes() && tookEffect {
		sql := backend.ForReplay(st.shard, req.sql, req.labeled)
		if st.prepared != nil { // a replay has only text
			if sql, err = st.prepared.WithParams(&s.buf.execute, s.back.Mode, s.back.Settings); err != nil {
				return err
			}
		}
		s.back.RecordWrite(ss, backend.WriteRecord{
			Plan: p, SQL: sql, Began: began, Rows: scan.HadResultSet, Empty: scan.Affected == 0 && scan.Rows == 0,
			OK: wire.OK{InsertID: scan.InsertID, Affected: scan.Affected}, Failed: scan.IsErr,
			Keys: s.back.RoutedKeys(p),
		})
	}
	err = s.back.AfterStatement(ss, p, scan.Status, scan.IsErr, scan.Errno)
	if st.defersEnd {
		return s.sendDeferredEnd(st, err)
	}
	return nil
}

// sendDeferredEnd sends the last packet of a forwarded response, or failure if that is not nil.
func (s *Session) sendDeferredEnd(st *statement, failure error) error {
	st.defersEnd = false
	switch {
	case failure == nil:
		return s.resp.Conn.WriteRaw(s.buf.padder.Pad(s.buf.header.patch(st.deferredEnd)))
	case st.isEndPartial: // only a disconnect can keep the client from seeing a success
		return failure
	}
	s.resp.Conn.SetSeq(st.deferredEnd[3]) // the error takes the place of the server's packet
	return s.txnFailed(failure)
}

// sendWithBegin makes the command that send writes share a round trip with the statements that
// begin the transaction on the shard. An error is a *backend.ConnLostError.
func (s *Session) sendWithBegin(ss *backend.ShardSession, st *statement, send func() error) error {
	n, err := s.back.PipelineBegin(ss, st.shard, st.plan, st.prepared != nil)
	if err == nil {
		err = send()
	}
	if err == nil {
		err = s.back.ReadPipelined(ss, n)
	}
	if err != nil {
		s.back.Drop(ss) // a response may still be outstanding
	}
	return err
}

// handleTxnConnLost handles the loss of a transaction's server connection by rolling back the whole
// transaction. An autocommit write on that connection may have been applied. pl is nil for commands
// that are not statements.
func (s *Session) handleTxnConnLost(p *backend.ShardSession, pl *plan.Plan, err error) error {
	lost, isLost := errors.AsType[*backend.ConnLostError](err)
	// The server has only refused something, so the connection and the transaction remain.
	if _, my := errors.AsType[*wire.MySQLError](err); my && !isLost {
		p.Conn.ResetClock()
		return s.fail(err)
	}
	// The rollback clears the state from which this follows.
	addr, autocommit := p.Addr(), s.back.Autocommits(p, pl)
	reason := p.LossReason()
	s.back.FailShardSession(p, err)
	// The other shards must not commit their part without this one.
	s.back.Rollback()
	// A rollback undoes every write but one that committed by itself.
	sentWrite := isLost && lost.Sent && pl != nil
	mayBeCommitted := sentWrite && pl.MayWrite() && autocommit
	if mayBeCommitted && !s.back.WriteNotAppliedOn(p, lost.Err) {
		return s.reportConnLost(addr, lost, true)
	}
	return s.fail(errcode.New(errcode.TxnRolledBack, reason+": "+err.Error()))
}

// txnStmt runs BEGIN, COMMIT, ROLLBACK and savepoints.
func (s *Session) txnStmt(st *parse.TxnStmt) error {
	// Every transaction has the same BEGIN or SAVEPOINT, so a block would stop the application.
	s.back.Crashes.End(false)
	var err error
	var chain, release bool
	switch st.Kind {
	case "BEGIN":
		err = s.startTxn(st)
	case "COMMIT", "ROLLBACK":
		// completion_type applies unless the statement says AND CHAIN or RELEASE itself.
		chain, release = s.vars.Completion(st)
		if s.readLock != nil { // its snapshot outlasts the client's transactions
			s.readLock.inTxn = chain
			break
		}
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
	if err := s.sendOK(); err != nil {
		return err
	}
	// RELEASE disconnects, but only after the client has its OK.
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
	// As on a direct connection that breaks during COMMIT, the client must reconnect and check.
	if e, ok := errcode.Of(err); ok && e.Closes() {
		return err
	}
	return nil
}
