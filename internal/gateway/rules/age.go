package rules

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// TxnAge has the limits on the age of one transaction. The zero value is for a transaction that has
// not begun.
type TxnAge struct {
	began time.Time
	// These are the strictest rules of each kind that its statements have matched, or nil.
	enforced, warning *rule
	hasWarned         bool
}

// Note adds the limits for a statement of the transaction. The first call starts the clock.
func (a *TxnAge) Note(t *Ticket) {
	if a.began.IsZero() {
		a.began = time.Now()
	}
	for _, r := range t.matched {
		if r.MaxTransactionAge == nil || insight.IsExpired(r.QueryRule, a.deadlineOf(r)) {
			continue
		}
		strictest := &a.enforced
		if r.GetWarnOnly() {
			strictest = &a.warning
		}
		if *strictest == nil || a.deadlineOf(r).Before(a.deadlineOf(*strictest)) {
			*strictest = r
		}
	}
}

// Restart sets the age to zero, and keeps the limits.
func (a *TxnAge) Restart() { a.began = time.Now() }

func (a *TxnAge) deadlineOf(r *rule) time.Time {
	return a.began.Add(r.GetMaxTransactionAge().AsDuration())
}

// Deadline returns when the transaction must be rolled back. ok is false if it has no limit.
func (a *TxnAge) Deadline() (_ time.Time, ok bool) {
	if a.enforced == nil {
		return time.Time{}, false
	}
	return a.deadlineOf(a.enforced), true
}

// Check counts and returns errcode.TxnTooOld if the deadline has passed. The caller must then end
// the session.
func (a *TxnAge) Check() error {
	r := a.enforced
	if r == nil || time.Now().Before(a.deadlineOf(r)) {
		return nil
	}
	r.rejected.Add(1)
	return errcode.New(errcode.TxnTooOld, r.GetName(), r.GetMaxTransactionAge().AsDuration())
}

// WarnIfOld gives t a warning if it is the first statement past the limit of a rule that only
// warns.
func (a *TxnAge) WarnIfOld(t *Ticket) {
	if a.warning != nil && !a.hasWarned && !time.Now().Before(a.deadlineOf(a.warning)) {
		a.hasWarned = true
		t.warnOf(a.warning, "have rolled back this transaction because of its age")
	}
}
