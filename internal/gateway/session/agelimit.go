package session

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/rules"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// ageGrace is how long an interrupted statement has to send its error.
const ageGrace = 3 * time.Second

// ageLimit enforces the query rules' limits on the age of a transaction. It ends the whole session,
// whose end rolls the transaction back. If the session went on, a client that overlooks the error
// could commit the remaining statements without the earlier ones.
//
// The age is checked before each statement, by a timer during one, and by readInTransaction.
type ageLimit struct {
	s     *Session
	timer *time.Timer // nil unless the running statement can be interrupted
	fired chan error  // receives the timer's error

	// exceeded is set once the session must end. isReported is true if the client has had an error.
	exceeded   error
	isReported bool
}

// admit returns an error if the transaction is too old for st, whose rules have been applied.
func (l *ageLimit) admit(st *statement) error {
	tx := &l.s.back.Tx
	// With autocommit off, st may be the statement that begins the transaction.
	if l.exceeded == nil && !l.s.autocommits() {
		tx.Age.Note(&st.ticket)
		tx.Age.WarnIfOld(&st.ticket)
		l.exceeded = tx.Age.Check()
	}
	return l.exceeded
}

// watch interrupts st when the transaction reaches its limit, unless st might be committing then.
func (l *ageLimit) watch(st *statement) {
	deadline, isLimited := l.s.back.Tx.Age.Deadline()
	if !isLimited || l.timer != nil {
		return
	}
	// The gateway itself may commit after the last execution of a bulk command.
	if !neverCommits(st) || l.s.resp.bulk != nil {
		return
	}
	age := l.s.back.Tx.Age // the statement may roll back, which clears the original
	l.fired = make(chan error, 1)
	l.timer = time.AfterFunc(time.Until(deadline), func() {
		reason := age.Check()
		l.s.back.Kill(reason)
		// The kill does not end a wait for the client, which may have stopped reading its result or
		// sending its file. The session ends in any case, so this timer is never stopped.
		time.AfterFunc(ageGrace, func() { _ = l.s.conn.socket.Close() })
		l.fired <- reason
	})
}

// neverCommits reports whether st is known to leave an open transaction uncommitted.
func neverCommits(st *statement) bool {
	if !st.local {
		return st.plan.Class == plan.Read || st.plan.Class == plan.Write
	}
	switch st.tree.(type) {
	case *parse.DoStmt, *parse.LoadDataStmt:
		return true
	}
	return false
}

// end must follow each statement, before its ticket is released.
func (l *ageLimit) end(st *statement) {
	// An interrupted statement can succeed, as SLEEP() does on MySQL. The session still ends.
	if l.timer != nil && !l.timer.Stop() {
		l.exceeded = <-l.fired
	}
	l.timer = nil
	l.isReported = st.digest.Errno != 0
	if tx := &l.s.back.Tx; tx.MayBeOpen() {
		tx.Age.Note(&st.ticket) // st may have been BEGIN
	} else {
		tx.Age = rules.TxnAge{}
	}
}

// endCommand returns an error if the session must end.
func (l *ageLimit) endCommand() error {
	if l.exceeded != nil && !l.isReported && l.s.resp.Conn.Flush() == nil {
		// The response is complete, so the client reads this as the answer to its next command.
		l.s.resp.Conn.SetSeq(1)
		_ = l.s.flushErr(l.exceeded) // the client may have disconnected
	}
	return l.exceeded
}
