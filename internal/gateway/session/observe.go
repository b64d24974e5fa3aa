package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// statement runs a statement that the client sent as text, and records it.
func (s *Session) statement(sql, raw []byte, more bool) error {
	s.beginStatement()
	err := s.query(sql, raw, more)
	s.endStatement(err)
	return err
}

// beginStatement starts to measure a client's statement. admit must follow.
func (s *Session) beginStatement() {
	s.current = digests.Statement{Began: s.shared.Digests.Now()}
	s.resp.returned, s.resp.affected = 0, 0
	s.back.Visits.Reset()
}

// shapeOf returns the shape of a statement. ok is false if it has no fingerprint.
func (s *Session) shapeOf(sql []byte, fingerprint parse.Digest, ok bool) *digests.Shape {
	if !ok {
		return digests.NewShape(sql, s.back.Mode)
	}
	return s.shared.Digests.Shape(fingerprint, sql, s.back.Mode)
}

// admit identifies the running statement, starts its trace and applies the query rules. For SQL
// EXECUTE it is called again with the prepared statement, which then replaces the EXECUTE.
func (s *Session) admit(shape *digests.Shape, sql []byte, slots []parse.Slot) error {
	st := &s.current
	st.Shape, st.Keyspace, st.Type = shape, s.back.Route.Scope.Keyspace, plan.NoPlan
	if s.back.Visits.Span == nil {
		s.back.Visits.Span = s.shared.Tracer.Start(sql, slots)
	}
	s.ticket.Release()
	if shape.Exempt {
		return nil
	}
	err := s.shared.Rules.Admit(s.back.WaitContext(), &s.ticket, shape.ID, s.login.User, st.Keyspace)
	s.back.ReplicaReads.ByRule = s.ticket.Replicas
	return err
}

// beginPlan notes the plan that is about to run, and enables the timeouts. Writes never time out,
// because an interrupted write can have an unknown outcome.
func (s *Session) beginPlan(p *plan.Plan) {
	s.current.Type = p.Type()
	limit := s.ticket.Timeout
	if global := s.shared.Limits.QueryTimeout; global > 0 && !p.Locks && (limit == 0 || global < limit) {
		limit = global
	}
	if limit > 0 && p.Class == plan.Read {
		s.client.SetQueryTimeout(limit)
	}
}

// noteError records the error that the client receives.
func (s *Session) noteError(number uint16, err error) {
	s.current.Errno, s.current.Cause = number, digests.ByStatement
	e, coded := errcode.Of(err)
	if !coded {
		return
	}
	switch info, _ := errcode.Lookup(e.Code()); {
	case e.Code() == errcode.QueryBlocked || e.Code() == errcode.QueryThrottled:
		s.current.Cause = digests.ByRule
	case info.RPC == errcode.Unavailable || info.RPC == errcode.ResourceExhausted && info.Retry || e.Closes() ||
		e.Code() == errcode.OutcomeUnknown || e.Code() == errcode.TxnRolledBack:
		s.current.Cause = digests.ByCluster
	}
}

// endStatement records the statement. err is the result of its handler.
func (s *Session) endStatement(err error) {
	s.ticket.Release()
	s.back.ReplicaReads.ByRule = false
	st := &s.current
	if err != nil && st.Errno == 0 && !errors.Is(err, errQuit) {
		st.Errno = errno.ConnectionLost // the session ended before the statement had a response
	}
	st.User, st.Host, st.Connection, st.Mode = s.login.User, s.host, s.id, s.back.Mode
	st.Returned, st.Affected, st.Shards = s.resp.returned, s.resp.affected, s.back.Visits.Shards()
	if span := s.back.Visits.Span; span != nil {
		span.End(st)
	}
	s.shared.Digests.Record(st)
	s.back.Visits.Reset()
}

// showDigests runs SHOW PELORUS DIGESTS. Without the PROCESS privilege, a user sees only their own.
func (s *Session) showDigests(st *parse.ShowStmt, more bool) error {
	if st.HasLike || st.Where != nil || st.Limit != nil {
		return s.fail(errcode.New(errcode.BadQueryRequest,
			"SHOW PELORUS DIGESTS takes no LIKE, WHERE or LIMIT; use the filters of `pelorus queries top`"))
	}
	req := &controlv1.ListDigestsRequest{Limit: new(uint32(insight.MaxListed))}
	all := s.global.Has(grant.Process)
	if !all {
		req.User = &s.login.User
	}
	var res *controlv1.ListDigestsResponse
	if err := s.withTopo(grant.Process, func(ctx context.Context) (err error) {
		res, err = s.shared.Insight.Digests(ctx, req, nil)
		return err
	}); err != nil {
		return s.fail(err)
	}
	millis := func(d interface{ AsDuration() time.Duration }) string {
		return fmt.Sprintf("%.3f", d.AsDuration().Seconds()*1000)
	}
	var rows [][]string
	for _, d := range res.GetDigests() {
		if !all && d.GetUser() != s.login.User { // an empty filter matches every user
			continue
		}
		advice := ""
		if list := d.GetAdvice(); len(list) > 0 && all { // it can name the tables behind a view
			advice = list[0].GetText()
		}
		rows = append(rows, []string{
			d.GetDigest(), d.GetUser(), d.GetKeyspace(), d.GetText(), d.GetPlanType(), fmt.Sprint(d.GetCalls()),
			fmt.Sprint(d.GetErrors()), millis(d.GetTotalTime()), millis(d.GetP50()), millis(d.GetP99()),
			millis(d.GetMax()), fmt.Sprint(d.GetRowsReturned()), fmt.Sprint(d.GetRowsAffected()),
			fmt.Sprintf("%.1f", insight.ShardsPerCall(d)), d.GetLastSeen().AsTime().Format(time.DateTime), advice,
		})
	}
	for _, g := range res.GetGateways().GetMissing() {
		s.addConditions("Warning", errcode.New(errcode.StatisticsMissing, g.GetName(), g.GetReason()))
	}
	s.warnings, s.evaluated = s.evaluated, nil
	result := newTextResult([]string{
		"Digest", "User", "Keyspace", "Query", "Plan_type", "Calls", "Errors", "Total_ms", "P50_ms", "P99_ms", "Max_ms",
		"Rows_returned", "Rows_affected", "Shards_per_call", "Last_seen", "Advice",
	}, rows...)
	result.Warnings = uint16(len(s.warnings))
	return s.sendTextResult(more, result)
}
