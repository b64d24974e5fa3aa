package session

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// fencedError means that a server rejected a write because it is read-only. The write had no
// effect.
type fencedError struct{ my *wire.MySQLError }

func (e *fencedError) Error() string { return e.my.Error() }
func (e *fencedError) Unwrap() error { return e.my }

// withheldError means that the response to a statement of a transaction may lack rows. The client
// has received nothing, and the connection has unread bytes.
type withheldError struct{ error }

// runForwarded sends a statement to the one shard of its plan, and forwards the response. It
// returns route.ErrNotFast, without a response, if the values select no single shard.
func (s *Session) runForwarded(st *statement) error {
	var params []vindex.Value
	var err error
	if st.prepared != nil {
		if params, err = st.prepared.Values(&s.buf.execute); err != nil {
			return s.fail(errcode.New(errcode.MalformedPacket, err.Error()))
		}
	}
	to, err := s.back.Find(st.snap, st.plan.Fast, st.sql, st.slots, params)
	if err != nil {
		if errors.Is(err, route.ErrNotFast) {
			return err
		}
		return s.fail(err)
	}
	st.shard, st.choice = to.Shard, to.Choice
	span := s.back.Visits.Begin("query", st.shard)
	err = s.forwardToShard(st)
	span.End(err != nil || st.digest.Errno != 0)
	return err
}

// request is the COM_QUERY for a shard. If packet is not nil, it is the complete command. If
// labeled is not nil, it is sent instead of sql.
type request struct{ sql, packet, labeled []byte }

// requestFor returns the COM_QUERY for the shard of st. It reuses the client's packet if it can.
func (s *Session) requestFor(st *statement) (request, error) {
	req := request{sql: st.sql}
	// The packet has the client's text, without the session's values.
	if st.text == &st.source {
		req.packet = st.packet
	}
	if edits := st.plan.Fast.Rewrite; edits != nil {
		s.buf.rewritten = edits.Append(s.buf.rewritten[:0], st.sql, st.slots)
		req = request{sql: s.buf.rewritten}
	}
	if !s.buf.header.databases.Affects(req.sql) {
		return req, nil
	}
	sql, err := s.back.ForServer(st.shard, req.sql)
	return request{sql: sql}, err
}

// labeled returns a write for sh with its label. The result is valid until the next call.
func (s *Session) labeled(sh *discovery.Shard, sql, original []byte) []byte {
	const maxRetainedBytes = 8 << 10 // an idle session must not keep a large statement
	out := s.back.AppendLabeled(s.buf.labeled[:0], sh, sql, original, stamp.Plain)
	if cap(out) <= maxRetainedBytes {
		s.buf.labeled = out
	}
	return out
}

// forwardToShard runs st on st.shard, inside or outside a transaction.
func (s *Session) forwardToShard(st *statement) (err error) {
	sh, p := st.shard, st.plan
	s.buf.header.databases = sh.Keyspace.Renamed
	var req request
	if st.prepared == nil {
		if req, err = s.requestFor(st); err != nil {
			return s.fail(err)
		}
		if s.back.Labels(p) {
			req = request{sql: req.sql, labeled: s.labeled(sh, req.sql, st.sql)}
		}
	}
	// This can reserve a connection for stored code, which makes the transaction active.
	if err := s.back.AdmitEffects(sh, p); err != nil {
		return s.fail(err)
	}
	if s.back.Tx.Active() {
		return s.forwardInTxn(st, req)
	}
	ep, err := s.back.EndpointFor(sh, p)
	if err != nil {
		return s.fail(err)
	}
	return s.runAutocommit(st, ep, func(c *pool.Conn) error {
		// A retry gets another connection, so each attempt must set it up again.
		c.Dirty = c.Dirty || backend.DirtiesConn(p)
		backend.NoteLockingRead(c, p)
		if err := s.back.PushState(c, p); err != nil {
			return err
		}
		if st.prepared == nil {
			if err := s.send(c, req); err != nil {
				return err
			}
			return s.forward(c, wire.ResponseQuery, true)
		}
		err := s.executeOn(c, st, nil)
		// The server has refused to prepare the text. Nothing was forwarded, and c is still usable.
		if err != nil && isPrepareError(err) {
			c.Release()
			return s.fail(err)
		}
		return err
	})
}

// runAutocommit runs a statement outside a transaction on a primary or replica. It retries a
// statement that definitely had no effect: immediately after a lost connection, or after buffering
// during a reparent. A write whose connection was lost is known to have had no effect only after a
// planned reparent.
func (s *Session) runAutocommit(st *statement, ep *discovery.Endpoint, f func(*pool.Conn) error) error {
	write := st.plan.MayWrite()
	buffering := route.BufferState{Choice: st.choice}
	for attempt := 0; ; attempt++ {
		c, err := s.back.Get(&buffering, st.shard, ep, write)
		if err != nil {
			// Nothing was sent, so even a write can wait for another server.
			next, ok := s.back.BufferIfUnreachable(s.back.WaitContext(), &buffering, st.shard, ep, err)
			if !ok {
				return s.fail(buffering.ErrOr(s.back.ConnectError(ep, err)))
			}
			ep = next
			continue
		}
		st.shard = buffering.Shard(st.shard)
		// In MariaDB, KILL QUERY does not stop a write that waits for its semi-sync ACK.
		c.KillHard.Store(write && s.shared.MariaDB)
		if err = f(c); err == nil {
			return nil
		}
		ep, err = s.retryTarget(&buffering, st.shard, ep, c, write, attempt, err)
		if ep == nil { // the client has its response, or the session ends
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
		// A read on a replica does not wait for a reparent if another server can answer it.
		if next := s.back.Fallback(s.back.WaitContext(), h, sh, ep); next != nil {
			return next, nil
		}
		// The write was refused, so it is safe to repeat on the next primary.
		next, ok := s.back.Route.Buffer(s.back.WaitContext(), h, sh, ep)
		if !ok {
			return nil, s.fail(h.ErrOr(fenced.my))
		}
		return next, nil
	}
	lost, ok := errors.AsType[*backend.ConnLostError](err)
	if !ok {
		return nil, err // the client's connection failed, or it has a part of the response
	}
	c.Discard()
	mayBeApplied := write && lost.Sent
	// The client of a write must learn above all that its outcome is unknown.
	if refusal := s.back.Crashes.Check(); refusal != nil && !mayBeApplied {
		return nil, s.fail(refusal)
	}
	if next := s.back.Fallback(s.back.WaitContext(), h, sh, ep); next != nil {
		return next, nil
	}
	if !write {
		if next := s.back.SubstituteAfterLoss(s.back.WaitContext(), h, sh); next != nil {
			return next, nil
		}
	}
	if mayBeApplied && !lost.NoRetry {
		mayBeApplied = !s.back.WriteNotApplied(sh, c, lost.Err)
	}
	// The gateway itself closes the connection of a killed statement or to a stalled server.
	closedByGateway := s.back.Interrupted() != nil || pool.StallCause(lost) != nil
	if mayBeApplied || closedByGateway {
		return nil, s.reportConnLost(ep.Addr, lost, mayBeApplied)
	}
	// The server may just have closed one idle connection. A second loss suggests that it is down.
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
	// A killed write may have committed all the same, so only a read gets the reason for the kill.
	if reason := s.back.Interrupted(); reason != nil && !write {
		return s.fail(reason)
	}
	if !write {
		return s.fail(errcode.Wrap(errcode.ServerLost, lost.Err, addr))
	}
	// The session then ends, as a direct connection would. Its state may depend on the write.
	if err := s.fail(errcode.Wrap(errcode.OutcomeUnknownClose, pool.StallCause(lost))); err != nil {
		return err
	}
	return fmt.Errorf("outcome of a write is unknown: %w", lost)
}

// send writes a COM_QUERY to the server.
func (s *Session) send(c *pool.Conn, req request) error {
	const maxPayload = 0xffffff // longer commands take several packets
	w := c.Wire()
	if req.labeled != nil {
		req.sql = req.labeled
	}
	var err error
	switch n := len(req.sql) + 1; {
	case req.packet != nil:
		err = w.WriteRaw(req.packet)
	case n < maxPayload: // a separate header saves copying the text
		s.buf.head = [5]byte{byte(n), byte(n >> 8), byte(n >> 16), 0, wire.ComQuery}
		err = w.WriteRaw2(s.buf.head[:], req.sql)
	default:
		err = w.WriteCommand(wire.ComQuery, req.sql)
	}
	if err != nil {
		return &backend.ConnLostError{Err: err}
	}
	return nil
}

// forward copies one complete response from the server to the client without decoding it. If
// release is set, the connection returns to its pool as soon as the last byte is read, unless a
// transaction needs it. A *backend.ConnLostError means that the server connection broke before the
// client received anything. Any other error but a *withheldError ends the session.
func (s *Session) forward(c *pool.Conn, kind wire.ResponseKind, release bool) error {
	w := c.Wire()
	// From here on, KILL must reach this connection.
	s.back.Watch(c)
	s.buf.scan.Reset(kind, c.Caps())
	s.buf.header.reset(kind)
	// The source of an import can be MySQL or an old MariaDB, whatever the gateway has announced.
	s.buf.padder.Reset(kind, c.Caps(), s.resp.Caps)
	sent := false // the client has a part of the response, so no error can be reported or retried
	for {
		// Reading the responses to pipelined statements may have buffered part of this one.
		chunk := w.Buffered()
		var err error
		if len(chunk) == 0 {
			chunk, err = w.Fill()
		}
		if err != nil {
			s.back.Unwatch(c)
			// The server may have run the statement, but the client can still get an error or a
			// retry.
			if !sent {
				return &backend.ConnLostError{Sent: true, NoRetry: s.stmt.relayed, Err: err}
			}
			c.Discard()
			return fmt.Errorf("server connection broke in the middle of a result: %w", err)
		}
		// A server opens all tables of a statement before it responds.
		startsResponse := !sent && !s.stmt.relayed
		mayHaveSnapshot := !release && !s.stmt.detached
		if startsResponse && mayHaveSnapshot {
			if err := s.gate.RecheckSnapshots(); err != nil {
				s.back.Unwatch(c)
				return &withheldError{err}
			}
		}
		n, done, err := s.buf.scan.Feed(chunk)
		// Bytes after the end would be taken for the response to another session's statement.
		hasExtraBytes := done && n != len(chunk)
		if err != nil || hasExtraBytes {
			s.back.Unwatch(c)
			c.Discard()
			return fmt.Errorf("server %s sent an invalid MySQL response: %w",
				c.Pool().Addr(), cmp.Or(err, wire.ErrMalformed))
		}
		// The last chunk is sent only after the checks, so that a short response can still be
		// replaced.
		if done {
			if my := s.trailingError(chunk); sent && my != nil && route.IsDisconnect(my) {
				// The server is closing the connection.
				s.back.Unwatch(c)
				c.Discard()
				return errors.New("the server closed the connection in the middle of a response")
			}
			// The connection of a cursor outside a transaction has no statement to retry or roll
			// back.
			canRecover := release || s.back.Tx.Active()
			if !sent && s.buf.scan.IsErr && canRecover {
				if err := s.interceptReparentError(c, n, !release); err != nil {
					return err
				}
			}
			return s.finishResponse(c, n, release)
		}
		sent = true
		if err := s.resp.Conn.WriteRaw(s.buf.padder.Pad(s.buf.header.patch(chunk))); err != nil {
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
	// On a replica, a read-only error is the client's own mistake and does not end the transaction.
	primaryFenced := readOnly && inTxn && s.back.Route.Scope.Primary()
	if disconnected || primaryFenced {
		s.back.Unwatch(c)
		w.Discard(n)
		w.Release()
		// A read-only error proves that the statement had no effect. A disconnect does not.
		return &backend.ConnLostError{Sent: disconnected, NoRetry: s.stmt.relayed, Err: my}
	}
	// A file cannot be resent, and a procedure may have partly committed.
	repeatable := !s.stmt.relayed && !s.stmt.mayCommitPartly()
	if !readOnly || inTxn || !repeatable {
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
	at := len(end) - s.buf.scan.LastPacket
	if !s.buf.scan.IsErr || at < 0 {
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
	if s.buf.scan.IsErr {
		s.recordError(w.Buffered()[:n])
		s.noteError(s.buf.scan.Errno, nil)
	}
	if s.buf.scan.HadResultSet {
		s.resp.returned += s.buf.scan.Rows
	} else {
		s.resp.affected += s.buf.scan.Affected
	}
	// The status flags of a connection outside the transaction would tell the client that it has
	// none.
	if s.stmt.detached && s.buf.scan.LastPacket <= n {
		s.patchStatus(w.Buffered()[n-s.buf.scan.LastPacket : n])
	}
	// The lease keeps the bytes valid while c runs follow-up queries and returns to its pool. A
	// slow client then does not occupy a connection.
	lease := w.Lease(n)
	defer lease.Free()
	response := lease.Bytes()
	if s.buf.scan.IsErr && (killed || s.buf.scan.Errno == errno.CheckViolated) {
		response = s.patchError(response)
	}
	// The server asks for a file, so the statement has not ended yet.
	if s.buf.scan.LocalInfile {
		return s.relayInfile(c, lease.Bytes())
	}
	// Only these outcomes can need further queries, which the usual statement must not pay for.
	if s.buf.scan.IsErr || s.buf.scan.Warnings > 0 || s.buf.scan.InsertID > 0 {
		s.recordFullResult(c)
	} else {
		s.recordCounts()
	}
	if len(s.ticketWarnings()) > 0 && !s.buf.scan.IsErr {
		s.addTicketWarnings(response)
	}
	// The state must be read before the connection returns to its pool.
	if p := s.stmt.plan; p != nil && (p.Effects != nil || p.Offset != nil) {
		s.recordState(c, p)
	}
	w.Release()
	// An open cursor keeps its connection until the last row is fetched.
	if !s.registerCursor() && release {
		s.releaseConn(c)
	}
	// Once the client has the response, it may use the new schema through any gateway.
	s.ddl.Publish(!s.buf.scan.IsErr)
	s.auditForwarded()
	if s.stmt.defersEnd {
		start := max(n-s.buf.scan.LastPacket, 0)
		s.stmt.deferredEnd = slices.Clone(response[start:])
		s.stmt.isEndPartial = s.buf.scan.LastPacket > n
		if start == 0 {
			return nil
		}
		response = response[:start]
	}
	return s.resp.Conn.WriteRaw(s.buf.padder.Pad(s.buf.header.patch(response)))
}

// addTicketWarnings records the warnings of the statement's ticket, and counts them in the OK or
// EOF packet that ends response.
func (s *Session) addTicketWarnings(response []byte) {
	total := s.last.addWarnings(s.buf.scan.Warnings, s.ticketWarnings())
	start := len(response) - s.buf.scan.LastPacket
	if start < 0 { // the client already has the start of the packet
		return
	}
	// An EOF packet has only the count and the status after its header and type. In an OK packet,
	// the count follows the affected rows, the insert ID and the status. The scanner has checked
	// that they are all there.
	const eofBytes = 4
	count := response[start+4+1:]
	if len(count) > eofBytes {
		for range 2 {
			_, size := wire.LenencInt(count)
			count = count[size:]
		}
		count = count[2:]
	}
	if len(count) >= 2 {
		binary.LittleEndian.PutUint16(count, total)
	}
}

// patchError applies clientError to the error that ends response.
func (s *Session) patchError(response []byte) []byte {
	my := s.trailingError(response)
	if my == nil {
		return response
	}
	// The statement may have failed for a reason of its own before the KILL arrived.
	patched := s.clientError(my)
	if patched == my {
		return response
	}
	s.last.setWarnings(backend.Warning{
		Level: "Error", Code: patched.Errno, Text: patched.Message, State: patched.State,
	})
	s.noteError(patched.Errno, nil)
	packet := wire.AppendErr(nil, patched)
	n := len(packet)
	at := len(response) - s.buf.scan.LastPacket
	// The new packet takes the sequence number of the one that it replaces.
	return slices.Concat(response[:at], []byte{byte(n), byte(n >> 8), byte(n >> 16), response[at+3]}, packet)
}

// recordError stores a response's error for SHOW WARNINGS.
func (s *Session) recordError(end []byte) {
	w := backend.Warning{Level: "Error", Code: s.buf.scan.Errno}
	if my := s.trailingError(end); my != nil {
		w.Text, w.State = my.Message, my.State
	}
	s.last.setWarnings(w)
}

// recordCounts updates ROW_COUNT() and FOUND_ROWS(). That is sufficient for a result without an
// error, warnings or insert ID.
func (s *Session) recordCounts() {
	if s.stmt.detached {
		return // no statement was executed
	}
	// recordError has just stored the error of a failed statement.
	if !s.buf.scan.IsErr && !s.keepsWarnings(s.stmt.plan) {
		s.last.setWarnings()
	}
	if s.buf.scan.HadResultSet {
		s.last.setResultSet(s.buf.scan.Rows)
	} else {
		s.last.rowCount = int64(s.buf.scan.Affected)
	}
}

// recordState updates the connection state that the response does not show.
func (s *Session) recordState(c *pool.Conn, p *plan.Plan) {
	scan := &s.buf.scan
	codeCalcsRows := p.Effects != nil && p.Effects.CalcsFoundRows
	codeHasCounted := p.Class == plan.Other && (scan.HadResultSet || codeCalcsRows)
	// FOUND_ROWS() also counts the rows that OFFSET has skipped.
	switch offset := s.offset(&s.stmt.query); {
	case scan.IsErr:
	case offset > 0 && scan.Rows > 0: // all of them existed
		s.last.foundRows += offset
	case offset > 0, codeHasCounted: // only the server knows the number
		s.pullFoundRows(c)
	case p.Class == plan.Read && !scan.HadResultSet: // SELECT ... INTO
		s.last.foundRows = scan.Affected
	}
	if p.Class == plan.Other && scan.Results > 1 && !scan.IsErr { // CALL ends with an OK packet
		s.last.rowCount = int64(scan.Affected)
	}
	s.back.PullState(c, p)
}

// offset returns the value of a query's OFFSET, or 0.
func (s *Session) offset(q *query) uint64 {
	params := s.buf.execute.Params
	switch v := q.plan.Offset; {
	case v == nil || v.Const != nil:
		return 0
	case v.Param >= 0 && v.Param < len(params):
		if params[v.Param].IsBytes() { // some drivers send every parameter as a string
			return parseUint(params[v.Param].Raw)
		}
		n, _ := params[v.Param].Int()
		return n
	case v.Slot >= 0 && v.Slot < len(q.slots):
		return parseUint(q.sql[q.slots[v.Slot].Start:q.slots[v.Slot].End])
	}
	return 0
}

// recordFullResult handles a result with an error, warnings or an insert ID. It fetches the
// warnings while the session still holds the connection.
func (s *Session) recordFullResult(c *pool.Conn) {
	s.recordCounts()
	if s.buf.scan.IsErr {
		s.last.rowCount = -1
		s.recordConditions(c)
		return
	}
	if s.buf.scan.Warnings > 0 { // first, because any other query would clear them
		s.last.warnings = s.back.Warnings(c, s.last.warnings[:0])
	}
	if !s.buf.scan.HadResultSet && s.buf.scan.InsertID > 0 && s.isGeneratedID(c, s.buf.scan.InsertID) {
		s.last.insertID = s.buf.scan.InsertID
	}
}

// recordConditions adds the conditions that the statement raised besides the recorded error.
func (s *Session) recordConditions(c *pool.Conn) {
	failure := s.last.warnings[0]
	my := &wire.MySQLError{Errno: failure.Code, State: failure.State, Message: failure.Text}
	s.back.AddConditions(c, my)
	s.last.setFailure(my, my.Conditions, false)
}

// isGeneratedID reports whether the server generated the insert ID in its OK packet. The packet
// also reports an explicitly inserted value, which does not change LAST_INSERT_ID(). If the number
// appears in the statement, the server is therefore queried.
func (s *Session) isGeneratedID(c *pool.Conn, id uint64) bool {
	st := &s.stmt
	// A statement with too many literals for a fingerprint has no slots to search.
	knowsLiterals := st.fingerprinted || st.prepared != nil
	if knowsLiterals && !rewrite.ContainsNumber(st.sql, st.slots, s.buf.execute.Params, id) {
		return true
	}
	// The LIMIT overrides the session's sql_select_limit, which may be 0.
	_, rows, err := backend.QueryAll(s.ctx, c, "SELECT LAST_INSERT_ID() LIMIT 1", 1)
	return err == nil && len(rows) == 1 && parseUint(rows[0][0]) == id
}

// releaseConn releases a connection after an autocommit statement. If the server reports an open
// transaction, which a stored procedure may have begun, the session adopts the connection instead.
func (s *Session) releaseConn(c *pool.Conn) {
	switch {
	case s.buf.scan.IsErr:
		s.back.ReleaseFailed(s.stmt.shard, c, s.stmt.plan)
	case s.buf.scan.Status&wire.StatusInTrans != 0:
		s.back.Adopt(s.stmt.shard, c)
	default:
		c.Release()
	}
}

// parseUint parses a decimal number and returns 0 if b is not numeric.
func parseUint(b []byte) uint64 {
	n, _ := strconv.ParseUint(string(b), 10, 64)
	return n
}
