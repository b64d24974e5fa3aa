package session

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// fencedError means that a server rejected a write because it is read-only. The write had no
// effect.
type fencedError struct{ my *wire.MySQLError }

func (e *fencedError) Error() string { return e.my.Error() }
func (e *fencedError) Unwrap() error { return e.my }

// runFast sends the statement to one shard and forwards the response. raw is the client's original
// packet. If it is nil, a new packet is built from body, the COM_QUERY payload without the command
// byte.
func (s *Session) runFast(sh *discovery.Shard, p *plan.Plan, body, raw []byte) error {
	span := s.back.Visits.Begin("query", sh)
	err := s.forwardQuery(sh, p, body, raw)
	span.End(err != nil || s.current.Errno != 0)
	return err
}

func (s *Session) forwardQuery(sh *discovery.Shard, p *plan.Plan, body, raw []byte) error {
	s.mayCommitPartly = backend.MayOpenTxn(p)
	s.fastPlan, s.header.database = p, backend.DatabaseOf(sh.Keyspace)
	if s.header.database.Affects(body) {
		text, err := s.back.ForServer(sh, body)
		if err != nil {
			return s.fail(err)
		}
		body, raw = text, nil
	}
	if err := s.back.AdmitEffects(sh, p); err != nil {
		return s.fail(err)
	}
	if s.back.Tx.Active() {
		return s.runInTxn(sh, p, body, raw)
	}
	ep, err := s.back.EndpointFor(sh, p)
	if err != nil {
		return s.fail(err)
	}
	s.fastShard = sh
	return s.runAutocommit(sh, ep, p.Writes(), func(c *pool.Conn) error {
		c.Dirty = c.Dirty || backend.DirtiesConn(p)
		if err := s.back.PushState(c, p); err != nil {
			return err
		}
		if err := s.send(c, body, raw); err != nil {
			return err
		}
		return s.forward(c, wire.ResponseQuery, true)
	})
}

// runAutocommit runs a statement outside a transaction on a primary or replica. It retries a
// statement that definitely had no effect: immediately after a lost connection, or after buffering
// during a reparent. A write whose connection was lost is known to have had no effect only after a
// planned reparent.
func (s *Session) runAutocommit(
	sh *discovery.Shard, ep *discovery.Endpoint, write bool, f func(*pool.Conn) error,
) error {
	var buffering route.BufferState
	for attempt := 0; ; attempt++ {
		c, err := s.back.Get(ep, write)
		if err == nil {
			c.KillHard.Store(write && s.shared.MariaDB)
			if err = f(c); err == nil {
				return nil
			}
			ep, err = s.retryTarget(&buffering, sh, ep, c, write, attempt, err)
		} else if next, ok := s.back.BufferIfUnreachable(s.back.WaitContext(), &buffering, sh, ep, err); ok {
			ep, err = next, nil
		} else {
			return s.fail(buffering.ErrOr(s.back.ConnectError(ep, err)))
		}
		if ep == nil {
			return err
		}
	}
}

// retryTarget decides how to proceed after a statement failed with err, and returns the server to
// retry on. It returns nil if the client has received a response, or if the session must end with
// the returned error.
func (s *Session) retryTarget(
	h *route.BufferState, sh *discovery.Shard, ep *discovery.Endpoint, c *pool.Conn, write bool, attempt int, err error,
) (*discovery.Endpoint, error) {
	if fenced, ok := errors.AsType[*fencedError](err); ok { // c was already discarded
		if next := s.back.Fallback(s.back.WaitContext(), h, sh, ep); next != nil {
			return next, nil
		}
		next, ok := s.back.Route.Buffer(s.back.WaitContext(), h, sh, ep)
		if !ok {
			return nil, s.fail(h.ErrOr(fenced.my))
		}
		return next, nil
	}
	lost, ok := errors.AsType[*backend.ConnLostError](err)
	if !ok {
		return nil, err
	}
	c.Discard()
	if next := s.back.Fallback(s.back.WaitContext(), h, sh, ep); next != nil {
		return next, nil
	}
	write = write && lost.Sent && (lost.NoRetry || !s.back.WriteNotApplied(sh, c, lost.Err))
	if write || s.back.Interrupted() != nil || pool.StallCause(lost) != nil {
		return nil, s.reportConnLost(ep.Addr, lost, write)
	}
	if attempt == 0 {
		return ep, nil
	}
	next, ok := s.back.Route.Buffer(s.back.WaitContext(), h, sh, ep)
	if !ok {
		return nil, s.fail(h.ErrOr(errcode.Wrap(errcode.ServerLost, lost.Err, ep.Addr)))
	}
	return next, nil
}

// reportConnLost responds to a statement whose server connection was lost. The outcome of a write
// is unknown, so the client gets an error that drivers treat as a connection lost during a query.
func (s *Session) reportConnLost(addr string, lost *backend.ConnLostError, write bool) error {
	if reason := s.back.Interrupted(); reason != nil && !write {
		return s.fail(reason)
	}
	if !write {
		return s.fail(errcode.Wrap(errcode.ServerLost, lost.Err, addr))
	}
	if err := s.fail(errcode.Wrap(errcode.OutcomeUnknownClose, pool.StallCause(lost))); err != nil {
		return err
	}
	return fmt.Errorf("outcome of a write is unknown: %w", lost)
}

// send writes a COM_QUERY to the server. It uses the client's original packet if raw is set, and
// builds a new one otherwise.
func (s *Session) send(c *pool.Conn, body, raw []byte) error {
	w := c.Wire()
	var err error
	switch {
	case raw != nil:
		err = w.WriteRaw(raw)
	case len(body)+1 < 0xffffff:
		n := len(body) + 1
		s.head = [5]byte{byte(n), byte(n >> 8), byte(n >> 16), 0, wire.ComQuery}
		err = w.WriteRaw2(s.head[:], body)
	default:
		err = w.WriteCommand(wire.ComQuery, body)
	}
	if err != nil {
		return &backend.ConnLostError{Err: err}
	}
	return nil
}

// forward copies one complete response from the server to the client without decoding it. If
// release is set, the connection returns to its pool as soon as the last byte is read, unless a
// transaction needs it. A *backend.ConnLostError means that the server connection broke before the
// client received anything. Any other error ends the session.
func (s *Session) forward(c *pool.Conn, kind wire.ResponseKind, release bool) error {
	w := c.Wire()
	s.back.Watch(c)
	s.scan.Reset(kind, c.Caps())
	s.header.reset(kind)
	sent := false
	for {
		// Reading the responses to pipelined statements may have buffered part of this one.
		chunk := w.Buffered()
		var err error
		if len(chunk) == 0 {
			chunk, err = w.Fill()
		}
		if err != nil {
			s.back.Unwatch(c)
			if !sent {
				return &backend.ConnLostError{Sent: true, NoRetry: s.relayed, Err: err}
			}
			c.Discard()
			return fmt.Errorf("server connection broke in the middle of a result: %w", err)
		}
		n, done, err := s.scan.Feed(chunk)
		if err != nil || done && n != len(chunk) {
			s.back.Unwatch(c)
			c.Discard()
			return fmt.Errorf("server %s sent an invalid MySQL response: %w",
				c.Pool().Addr(), cmp.Or(err, wire.ErrMalformed))
		}
		if done {
			if my := s.trailingError(chunk); sent && my != nil && route.IsDisconnect(my) {
				// The server is closing the connection.
				s.back.Unwatch(c)
				c.Discard()
				return errors.New("the server closed the connection in the middle of a response")
			}
			if !sent && s.scan.IsErr && (release || s.back.Tx.Active()) {
				if err := s.interceptReparentError(c, n, !release); err != nil {
					return err
				}
			}
			return s.finishResponse(c, n, release)
		}
		sent = true
		if err := s.resp.Conn.WriteRaw(s.header.patch(chunk)); err != nil {
			// The client cannot receive the rest of the result. Closing the connection makes the
			// server stop sending it.
			s.back.Unwatch(c)
			c.Discard()
			return err
		}
		w.Discard(n)
	}
}

// interceptReparentError withholds an error response that was caused by a reparent rather than by
// the statement. If it returns a *fencedError, it has discarded the connection. If it returns a
// *backend.ConnLostError, the caller must discard it. In a transaction only the latter is used,
// because the transaction cannot continue.
func (s *Session) interceptReparentError(c *pool.Conn, n int, inTxn bool) error {
	w := c.Wire()
	my := s.trailingError(w.Buffered()[:n])
	if my == nil || !route.IsReparentError(my) {
		return nil // forward the error unchanged
	}
	disconnected, readOnly := route.IsDisconnect(my), route.IsReadOnly(my)
	if disconnected || readOnly && inTxn && s.back.Route.Scope.Primary() {
		s.back.Unwatch(c)
		w.Discard(n)
		w.Release()
		return &backend.ConnLostError{Sent: disconnected, NoRetry: s.relayed, Err: my}
	}
	if !readOnly || inTxn || s.relayed || s.mayCommitPartly {
		// A file cannot be resent; a procedure may have partly committed.
		return nil
	}
	s.back.Unwatch(c)
	w.Discard(n)
	w.Release()
	// The fenced server is about to kill its connections. Drop the idle ones, because a write sent
	// on a closing connection would have an unknown outcome.
	server := c.Pool()
	c.Discard()
	server.DropIdle()
	return &fencedError{my: my}
}

// trailingError parses the ERR packet at the end of a response, given the response's last bytes. It
// returns nil if there is none or if the start of the packet was already forwarded.
func (s *Session) trailingError(end []byte) *wire.MySQLError {
	const header = 4
	at := len(end) - s.scan.LastPacket
	if !s.scan.IsErr || at < 0 {
		return nil
	}
	my, err := wire.ParseErr(end[at+header:])
	if err != nil {
		return nil
	}
	return my
}

// finishResponse records the outcome of a fully read response, releases the connection, and sends
// the last bytes to the client.
func (s *Session) finishResponse(c *pool.Conn, n int, release bool) error {
	killed := s.back.Unwatch(c)
	w := c.Wire()
	if s.scan.IsErr {
		s.recordError(w.Buffered()[:n])
		s.noteError(s.scan.Errno, nil)
	}
	if s.scan.HadResultSet {
		s.resp.returned += s.scan.Rows
	} else {
		s.resp.affected += s.scan.Affected
	}
	if s.detached && s.scan.LastPacket <= n {
		s.patchStatus(w.Buffered()[n-s.scan.LastPacket : n])
	}
	lease := w.Lease(n)
	defer lease.Free()
	response := lease.Bytes()
	if killed && s.scan.IsErr {
		response = s.patchKillError(response)
	}
	if s.scan.LocalInfile {
		return s.relayInfile(c, lease.Bytes())
	}
	if s.scan.IsErr || s.scan.Warnings > 0 || s.scan.InsertID > 0 {
		s.recordFullResult(c)
	} else {
		s.recordCounts()
	}
	if p := s.fastPlan; p != nil && (p.Effects != nil || p.Offset != nil) {
		s.recordState(c, p)
	}
	w.Release()
	if !s.registerCursor() && release {
		s.releaseConn(c)
	}
	s.publishDDL(!s.scan.IsErr)
	s.auditForwarded()
	return s.resp.Conn.WriteRaw(s.header.patch(response))
}

// patchKillError replaces a trailing "query interrupted" error in response with the gateway's
// reason for the kill.
func (s *Session) patchKillError(response []byte) []byte {
	my := s.trailingError(response)
	if my == nil {
		return response
	}
	patched := s.withKillReason(my)
	if patched == my {
		return response
	}
	s.warnings = append(s.warnings[:0], backend.Warning{Level: "Error", Code: patched.Errno, Text: patched.Message})
	s.noteError(patched.Errno, nil)
	packet := wire.AppendErr(nil, patched)
	n := len(packet)
	at := len(response) - s.scan.LastPacket
	return slices.Concat(response[:at], []byte{byte(n), byte(n >> 8), byte(n >> 16), response[at+3]}, packet)
}

// recordError stores a response's error for SHOW WARNINGS.
func (s *Session) recordError(end []byte) {
	w := backend.Warning{Level: "Error", Code: s.scan.Errno}
	if my := s.trailingError(end); my != nil {
		w.Text, w.State = my.Message, my.State
	}
	s.warnings = append(s.warnings[:0], w)
}

// recordCounts updates ROW_COUNT() and FOUND_ROWS(). That is sufficient for a result without an
// error, warnings or insert ID.
func (s *Session) recordCounts() {
	if s.detached {
		return // no statement was executed
	}
	if len(s.warnings) > 0 && !s.scan.IsErr && !s.keepsWarnings(s.fastPlan) {
		s.warnings = s.warnings[:0]
	}
	if s.scan.HadResultSet {
		s.rowCount = -1
		s.foundRows = s.scan.Rows
	} else {
		s.rowCount = int64(s.scan.Affected)
	}
}

// recordState updates the connection state that the response does not show.
func (s *Session) recordState(c *pool.Conn, p *plan.Plan) {
	switch offset := s.offset(p, s.body, s.slots); {
	case s.scan.IsErr:
	case offset > 0 && s.scan.Rows > 0:
		s.foundRows += offset
	case offset > 0, p.Class == plan.Other && s.scan.HadResultSet:
		s.pullFoundRows(c)
	case p.Class == plan.Read && !s.scan.HadResultSet: // SELECT ... INTO
		s.foundRows = s.scan.Affected
	}
	if p.Class == plan.Other && s.scan.Results > 1 && !s.scan.IsErr { // CALL ends with an OK packet
		s.rowCount = int64(s.scan.Affected)
	}
	s.back.PullState(c, p)
}

// recordFullResult handles a result with an error, warnings or an insert ID. It fetches the
// warnings while the session still holds the connection.
func (s *Session) recordFullResult(c *pool.Conn) {
	s.recordCounts()
	if s.scan.IsErr {
		s.rowCount = -1
		if p := s.fastPlan; p != nil && p.Class == plan.Other && p.Effects != nil {
			s.recordConditions(c)
		}
		return
	}
	if s.scan.Warnings > 0 { // first, because any other query would clear them
		s.warnings = s.back.Warnings(c, s.warnings[:0])
	}
	if !s.scan.HadResultSet && s.scan.InsertID > 0 && s.isGeneratedID(c, s.scan.InsertID) {
		s.lastInsertID = s.scan.InsertID
	}
}

// recordConditions adds the conditions that a stored program raised besides the recorded error.
func (s *Session) recordConditions(c *pool.Conn) {
	failure, all := s.warnings[0], s.back.Warnings(c, nil)
	for i, w := range slices.Backward(all) {
		if w.Code == failure.Code {
			all[i], s.warnings = failure, all // SHOW WARNINGS lacks the SQLSTATE
			return
		}
	}
}

// isGeneratedID reports whether the server generated the insert ID in its OK packet. The packet
// also reports an explicitly inserted value, which does not change LAST_INSERT_ID(). If the number
// appears in the statement, the server is therefore queried.
func (s *Session) isGeneratedID(c *pool.Conn, id uint64) bool {
	if !rewrite.ContainsNumber(s.body, s.slots, s.ex.Params, id) {
		return true
	}
	_, rows, err := backend.QueryAll(s.ctx, c, "SELECT LAST_INSERT_ID() LIMIT 1", 1)
	return err == nil && len(rows) == 1 && parseUint(rows[0][0]) == id
}

// releaseConn releases a connection after an autocommit statement. If the server reports an open
// transaction, which a stored procedure may have begun, the session adopts the connection instead.
func (s *Session) releaseConn(c *pool.Conn) {
	if s.scan.Status&wire.StatusInTrans != 0 && !s.scan.IsErr {
		s.back.Adopt(s.fastShard, c)
		return
	}
	if s.scan.IsErr && s.mayCommitPartly { // a procedure may have left its transaction open
		c.Discard()
		return
	}
	c.Release()
}

// parseUint parses a decimal number and returns 0 if b is not numeric.
func parseUint(b []byte) uint64 {
	n, _ := strconv.ParseUint(string(b), 10, 64)
	return n
}
