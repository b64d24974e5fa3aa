package session

import (
	"cmp"
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// planningWait is how long a costly statement waits for its user's turn.
const planningWait = 10 * time.Second

// planningAccount is the session's effort.Account. An ordinary statement only asks it about KILL. A
// costly one must also get its user's turn, so that each user occupies at most one processor and
// one statement's memory with such planning, however many sessions the user has.
type planningAccount struct {
	s        *Session
	endTurn  func() // nil unless the session has the turn
	reserved int    // bytes of the gateway's memory budget

	// timeLimit is 0 until the planning becomes costly, and if the statement has none.
	timeLimit time.Duration
	deadline  time.Time
}

// Interrupted implements effort.Account.
func (a *planningAccount) Interrupted() error {
	if a.timeLimit > 0 && time.Now().After(a.deadline) {
		return errcode.New(errcode.TimeLimit, a.timeLimit)
	}
	return a.s.back.Interrupted()
}

// Charge implements effort.Account.
func (a *planningAccount) Charge(bytes int) error {
	if a.endTurn == nil {
		if err := a.takeTurn(); err != nil {
			return err
		}
	}
	// Waiting with a part of the memory could deadlock with other statements.
	if err := a.s.back.Memory.TryReserve(bytes); err != nil {
		return err
	}
	a.reserved += bytes
	return nil
}

func (a *planningAccount) takeTurn() (err error) {
	s := a.s
	// The usual timers start with the execution, because only the plan shows which of them apply.
	a.timeLimit = s.planningTimeLimit()
	a.deadline = time.Now().Add(a.timeLimit)
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), shorterLimit(a.timeLimit, planningWait))
	defer cancel()
	a.endTurn, err = s.shared.planningTurns.Take(ctx, s.user.login.User)
	if err != nil {
		return cmp.Or(a.Interrupted(), error(errcode.New(errcode.PlanningBusy, s.user.login.User, planningWait)))
	}
	return nil
}

// finish ends the planning of sql. p is its plan, or nil. If p is far larger than sql, the session
// keeps the turn and the memory until the statement ends, because the execution may take long.
func (a *planningAccount) finish(sql []byte, p *plan.Plan) {
	const ordinaryBytes, ordinaryFactor = 2 << 20, 32
	if p == nil || p.TextBytes <= ordinaryBytes+ordinaryFactor*len(sql) {
		a.release()
	}
}

// release gives up the turn and the memory, if the session has them.
func (a *planningAccount) release() {
	a.timeLimit = 0
	if a.endTurn == nil {
		return
	}
	a.s.back.Memory.Release(a.reserved)
	a.reserved = 0
	a.endTurn()
	a.endTurn = nil
}

// planningTimeLimit returns the strictest time limit of the running statement, or 0. The gateway's
// limits apply to the planning of a write too, which can end without leaving its outcome unknown.
func (s *Session) planningTimeLimit() time.Duration {
	st := &s.stmt
	limit := shorterLimit(s.shared.Limits.QueryTimeout, st.ticket.Timeout)
	// MySQL limits only queries.
	if _, isQuery := st.tree.(parse.Query); !isQuery && !s.shared.MariaDB {
		return limit
	}
	own := s.vars.TimeLimit()
	if st.settings.hasTimeLimit {
		own = st.settings.timeLimit
	} else if st.tree != nil { // the first attempt has not applied the statement's own settings yet
		if settings := props.SettingsOf(st.tree, st.sql, s.back.Mode); settings.HasTimeLimit {
			own = settings.TimeLimit
		}
	}
	return shorterLimit(limit, own)
}

// shorterLimit returns the stricter of two time limits, where 0 means none.
func shorterLimit(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// amplifies reports whether a cached plan would copy the literals of sql so often that the memory
// must be charged. The statement that it was made for may have had much shorter ones.
func amplifies(p *plan.Plan, sql []byte) bool {
	const maxUncharged = 4 << 20
	return p.LiteralCopies > textCopies && p.LiteralCopies*len(sql) > maxUncharged
}
