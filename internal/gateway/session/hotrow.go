package session

import (
	"cmp"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/hotrows"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const rowLockTimeout = "innodb_lock_wait_timeout"

// takeRowTurn gives st a turn for the row that it locks, which it keeps for all its attempts. After
// a wait it returns errRestart, because the plan may be outdated. Any other error is for the
// client. st must not have entered the fence.
func (st *statement) takeRowTurn(s *Session) error {
	row, queues := st.plan.LockedRow, s.shared.HotRows
	if row == nil || queues == nil || st.rowTurn.IsHeld() {
		return nil
	}
	if !s.back.Route.Scope.Primary() {
		return nil
	}
	var params []vindex.Value
	if st.prepared != nil {
		params, _ = st.prepared.Values(&s.buf.execute) // runForwarded reports the error
	}
	owner := hotrows.Owner{User: s.user.login.User, Batch: st.ticket.Batch}
	key, ok := queues.KeyOf(owner, row, st.sql, st.slots, params)
	if !ok {
		return nil
	}
	// The statements that have the turns may be waiting for this session. Even a transaction that
	// has only read has metadata locks, and it would keep its connection in the queue anyway.
	mayHaveLocks := s.back.HoldsConns() || s.readLock != nil
	// The queue can refuse a statement, which would leave its command partly applied.
	followsWrite := s.back.PartsWritten() > 0
	if mayHaveLocks || followsWrite {
		st.rowTurn = queues.Bypass(key, st.asRowWaiter(owner.User))
		return nil
	}
	st.rowTurn = queues.Try(key)
	if st.rowTurn.IsHeld() {
		return nil
	}
	return st.awaitRowTurn(s, key)
}

func (st *statement) asRowWaiter(user string) hotrows.Statement {
	row, shape := st.plan.LockedRow, st.digest.Shape
	return hotrows.Statement{Database: row.Database, Table: row.Table, User: user, Digest: shape.ID, Text: shape.Text}
}

// awaitRowTurn is the part of takeRowTurn for a row whose turns are all taken.
func (st *statement) awaitRowTurn(s *Session, key hotrows.Key) error {
	p := st.plan
	request := hotrows.Request{
		Statement: st.asRowWaiter(s.user.login.User),
		ServerTimeout: func() (time.Duration, error) {
			timeout, err := s.back.ReadTimeout(rowLockTimeout)
			// That query has had a connection, but the client's statement is still unsent.
			return timeout, cmp.Or(err, st.setHangUpPolicy(s))
		},
	}
	system := s.vars.System()
	if own := system.Value(rowLockTimeout); own != "" {
		seconds, err := strconv.ParseInt(own, 10, 32)
		// On MariaDB, 0 is like NOWAIT. Only a server can interpret a value that is no number.
		if err != nil || seconds <= 0 {
			return nil
		}
		request.Timeout = time.Duration(seconds) * time.Second
	}
	// The wait counts toward the time limits, as it would on a server.
	if p.Class == plan.Read || s.shared.MariaDB {
		s.startTimer(st)
	}
	if p.Class == plan.Read && st.ticket.Timeout > 0 {
		s.client.SetQueryTimeout(st.ticket.Timeout)
	}
	s.gate.EndTxn() // no cutover need wait for a transaction that has not reached a server

	turn, left, err := s.shared.HotRows.Wait(s.back.WaitContext(), key, request)
	st.rowTurn = turn
	if err = cmp.Or(s.back.Interrupted(), err); err != nil {
		return s.back.HandleError(err)
	}
	// The server would otherwise wait for the whole timeout again.
	if left > 0 {
		err = s.vars.OverrideTimeout(rowLockTimeout, left)
	}
	return cmp.Or(err, errRestart)
}
