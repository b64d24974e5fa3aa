// Package effort limits the memory and the work that planning one statement may take.
//
// A short statement can expand enormously, through stars, views and WITH queries, and several rules
// of the planner are not linear. The code that expands or searches therefore reports what it does
// to a Meter. When a limit is reached, or the statement is killed, the Meter unwinds the planner's
// stack with a panic that Meter.Run turns into an error. Hundreds of small rules thus need no error
// results. See docs/design/planner.md.
package effort

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Account connects a Meter with the session for which it plans. An error from either method ends
// the planning with that error.
type Account interface {
	// Interrupted returns an error if the statement was killed or has exceeded its time limit.
	Interrupted() error
	// Charge is called only after the planning has exceeded its free allowance. It reserves more
	// memory, and may wait. bytes is 0 if only the work has exceeded the allowance.
	Charge(bytes int) error
}

// Usage is an amount of effort. A step is about the work of visiting one node of a syntax tree.
// Bytes estimates the memory that was allocated, including what has become garbage.
type Usage struct{ Steps, Bytes int }

// The allowance and the limit of a short statement. A longer one gets more; see New.
const (
	freeSteps = 2_000_000
	freeBytes = 2 << 20
	maxSteps  = 100_000_000
	maxBytes  = 64 << 20
)

const (
	// checkSteps is the work between two calls of Account.Interrupted.
	checkSteps = 20_000
	// chargeBytes is the least memory that one call of Account.Charge reserves.
	chargeBytes = 1 << 20
	// shortText is the length up to which a statement gets no more than the fixed amounts.
	shortText = 2 << 10
)

// Meter counts the effort for one statement. Its methods do nothing on a nil Meter and outside Run,
// so the results of planning can be used afterwards. It is not safe for concurrent use.
type Meter struct {
	account     Account // may be nil
	used        Usage
	free, limit Usage
	// checked is the usage at which the limits and the account are next consulted.
	checked  Usage
	reserved int // bytes that the account has granted beyond the free allowance
	isCostly bool
	running  bool
	err      error
}

// New returns a meter for planning the statement src. account may be nil.
func New(src []byte, mode parse.Mode, account Account) *Meter {
	// Effort in proportion to the text is ordinary, as for a long IN list. The session has already
	// reserved memory for a large text.
	size := 0
	if len(src) > shortText {
		size = len(src) + parse.EstimateMemory(src, mode)
	}
	return &Meter{
		account: account,
		free:    Usage{Steps: freeSteps + size/2, Bytes: freeBytes + size},
		limit:   Usage{Steps: maxSteps + 2*size, Bytes: maxBytes + 6*size},
		checked: Usage{Steps: checkSteps, Bytes: freeBytes},
	}
}

// stopped is the value of the panic with which a Meter ends the planning.
type stopped struct{ meter *Meter }

// Run calls plan and returns its error. If the meter stops plan, Run returns errcode.PlanningLimit
// or the account's error, and so does every later call. In nested calls, the outermost one returns
// that error, so that no rule can mistake it for a reason to try another plan.
func (m *Meter) Run(plan func() error) (err error) {
	switch {
	case m.err != nil:
		return m.err
	case m.running:
		return plan()
	}
	m.running = true
	defer func() {
		m.running = false
		// Any other panic is a bug, and must keep its stack trace.
		if m.err == nil {
			return
		}
		if cause := recover(); cause != (stopped{m}) {
			panic(cause)
		}
		err = m.err
	}()
	return plan()
}

// Work counts steps.
func (m *Meter) Work(steps int) {
	if m == nil || !m.running {
		return
	}
	m.used.Steps += steps
	if m.used.Steps >= m.checked.Steps {
		m.check()
	}
}

// Scan counts a search of a list with n elements, each of which takes only a comparison.
func (m *Meter) Scan(n int) {
	const comparisonsPerStep = 8
	m.Work(1 + n/comparisonsPerStep)
}

// Allocate counts memory. If the amount can be large, call it before the allocation.
func (m *Meter) Allocate(bytes int) {
	if m == nil || !m.running {
		return
	}
	const bytesPerStep = 64
	m.used.Bytes += bytes
	if m.used.Bytes >= m.checked.Bytes {
		m.check()
	}
	m.Work(1 + bytes/bytesPerStep)
}

// check panics if the planning must end, and otherwise schedules the next check.
func (m *Meter) check() {
	if m.err = m.admit(); m.err != nil {
		panic(stopped{m})
	}
	m.checked = Usage{Steps: m.used.Steps + checkSteps, Bytes: min(m.free.Bytes+m.reserved, m.limit.Bytes) + 1}
}

// admit returns an error unless the planning may continue with its current usage.
func (m *Meter) admit() error {
	switch {
	case m.used.Bytes > m.limit.Bytes:
		return errcode.New(errcode.PlanningLimit, m.limit.Bytes, "bytes")
	case m.used.Steps > m.limit.Steps:
		return errcode.New(errcode.PlanningLimit, m.limit.Steps, "steps")
	}
	more := 0
	if missing := m.used.Bytes - m.free.Bytes - m.reserved; missing > 0 {
		more = max(missing, chargeBytes)
	}
	m.reserved += more
	if m.account == nil {
		return nil
	}
	becomesCostly := !m.isCostly && m.used.Steps > m.free.Steps
	if more > 0 || becomesCostly {
		m.isCostly = true
		if err := m.account.Charge(more); err != nil {
			return err
		}
	}
	return m.account.Interrupted()
}
