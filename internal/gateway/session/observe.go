package session

import (
	"cmp"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// begin starts a client's statement. The caller fills in its source and its form of response.
func (s *Session) begin() *statement {
	st := &s.stmt
	st.reset()
	st.digest.Began = s.shared.Digests.Now()
	s.resp.returned, s.resp.affected = 0, 0
	s.back.Visits.Reset()
	s.back.ForgetEffects()
	// This covers the waits before the run stage, whose setHangUpPolicy reports any error.
	if s.back.PartsWritten() == 0 {
		_ = s.back.SetHangUpPolicy(backend.StopIfUnsent)
	}
	return st
}

// shapeOf returns the shape of a statement. ok is false if it has no fingerprint.
func (s *Session) shapeOf(sql []byte, fingerprint parse.Digest, ok bool) *digests.Shape {
	if !ok {
		return digests.NewShape(sql, s.back.Mode)
	}
	return s.shared.Digests.Shape(fingerprint, sql, s.back.Mode)
}

// applyRules identifies the running statement, starts its trace and applies the query rules. For
// SQL EXECUTE it is called again with the prepared statement, which then replaces the EXECUTE.
// traced are the slots that may have a trace context.
func (s *Session) applyRules(shape *digests.Shape, sql []byte, slots, traced []parse.Slot) error {
	st := &s.stmt.digest
	st.Shape, st.Database, st.Type = shape, s.back.Route.Scope.Database, plan.NoPlan
	if s.back.Visits.Span == nil {
		s.back.Visits.Span = s.shared.Tracer.Start(sql, traced)
	}
	// A nested statement must not wait for the share of a concurrency limit that its EXECUTE has.
	s.stmt.ticket.Release()
	// A rule must not keep a client from ending its transaction, or an operator from investigating.
	var err error
	if !shape.Exempt {
		s.stmt.ticket.HoldsLocks = s.back.MayBlockOthers()
		err = s.shared.Rules.Admit(s.back.WaitContext(), &s.stmt.ticket, shape.ID, s.user.login.User, st.Database)
	}
	s.back.ReplicaReads.ByRule = s.stmt.ticket.Replicas
	s.stmt.ticket.ApplyDirectives(sql, slots)
	return cmp.Or(s.age.admit(&s.stmt), err)
}

// beginPlan notes the plan that is about to run, and enables the timeouts. Writes never time out,
// because an interrupted write can have an unknown outcome.
func (s *Session) beginPlan(p *plan.Plan) {
	s.stmt.digest.Type = p.Type()
	s.back.Route.SetDatabases(s.stmt.snap, p.Databases)
	if d := &s.stmt.digest; d.Shape != nil {
		flow := overload.Flow{
			User: s.user.login.User, Database: d.Database, Digest: d.Shape.ID, Batch: s.stmt.ticket.Batch,
		}
		s.back.BeginWork(flow, d.RunningText(), p)
	}
	// The stricter limit applies. The gateway's own exempts locking reads; a rule's does not.
	limit, global := s.stmt.ticket.Timeout, s.shared.Limits.QueryTimeout
	globalIsStricter := global > 0 && (limit == 0 || global < limit)
	if globalIsStricter && !p.Locks {
		limit = global
	}
	if limit > 0 && mayTimeOut(p) {
		s.client.SetQueryTimeout(limit)
	}
}

func mayTimeOut(p *plan.Plan) bool { return p.Class == plan.Read && !p.CallsWriter }

// noteError records the error that the client receives.
func (s *Session) noteError(number uint16, err error) {
	s.stmt.digest.Errno, s.stmt.digest.Cause = number, digests.ByStatement
	e, coded := errcode.Of(err)
	if !coded { // a server's error is about the statement
		return
	}
	// The cause separates the cluster's failures from the application's own errors.
	overloaded := e.RPC() == errcode.ResourceExhausted && e.Retry()
	unavailable := e.RPC() == errcode.Unavailable || e.Closes()
	txnLost := e.Code() == errcode.OutcomeUnknown || e.Code() == errcode.TxnRolledBack
	switch {
	case e.Code() == errcode.QueryBlocked, e.Code() == errcode.QueryThrottled,
		e.Code() == errcode.ScatterForbidden, e.Code() == errcode.TxnTooOld:
		s.stmt.digest.Cause = digests.ByRule
	case e.Code() == errcode.CrashBlocked:
		s.stmt.digest.Cause = digests.ByRule
	case overloaded, unavailable, txnLost:
		s.stmt.digest.Cause = digests.ByCluster
	}
}

// end records a statement. err is the result of its handler.
func (s *Session) end(st *statement, err error) {
	s.age.end(st)
	st.ticket.Release()
	s.back.EndWork()
	s.planning.release()
	s.gate.EndStatement()
	st.rowTurn.Release()
	if !st.failed {
		s.back.EndPart(st.change(s))
	}
	_ = s.back.SetHangUpPolicy(backend.Finish) // after an error, the session is being killed
	s.back.ReplicaReads.ByRule = false
	d := &st.digest
	// COMMIT RELEASE ends the session with errQuit, but has succeeded.
	if err != nil && d.Errno == 0 && !errors.Is(err, errQuit) {
		d.Errno = errno.ConnectionLost // the session ended before the statement had a response
	}
	if len(st.auditedUses) > 0 {
		tableAuditor{s}.record(st)
	}
	s.back.Crashes.End(d.Errno == 0)
	describeSender(s, d)
	d.Returned, d.Affected = s.resp.returned, s.resp.affected
	d.Shards = s.back.Visits.Shards()
	if span := s.back.Visits.Span; span != nil {
		span.End(d)
	}
	s.shared.Digests.Record(d)
	if taps := s.shared.Taps.Load(); taps != nil && s.resp.step == nil {
		s.offerSample(st, *taps)
	}
	s.back.Visits.Reset()
}

// describeSender adds to d what the session knows of every statement. d must have its Database.
func describeSender(s *Session, d *digests.Statement) {
	d.User, d.Host, d.Connection = s.user.login.User, s.user.host, s.id
	// Users may list their own digests, and the caller may have no right to read a definer's code.
	if s.user.client != nil {
		d.User = s.user.account.Name.User
	}
	d.Mode = s.back.Mode
	if ks := s.shared.Targets.Current().KeyspaceOf(d.Database); ks != nil {
		d.Keyspace = ks.Name
	}
}

// recordFailedPrepare counts a COM_STMT_PREPARE that has failed as a failed call of its statement,
// which no execution will record. began is from digests.Recorder.Now.
func recordFailedPrepare(s *Session, t *text, began time.Duration) {
	d := &s.stmt.digest
	if d.Errno == 0 {
		return
	}
	d.Shape = digests.NewShape(t.sql, s.back.Mode)
	d.IsUnparsed = t.tree == nil
	d.Database = s.back.Route.Scope.Database
	d.Type = plan.NoPlan
	d.Began = began
	describeSender(s, d)
	s.shared.Digests.Record(d)
}
