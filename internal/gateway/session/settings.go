package session

import (
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// ownSettings is the state of a statement's own settings and of its time limit. The gateway makes
// the settings the session's until the statement ends, so that they reach the planner, every query
// and the redo record. See docs/design/connection-state.md.
type ownSettings struct {
	hintsApplied bool
	// timeLimit replaces the session's if hasTimeLimit is set.
	timeLimit    time.Duration
	hasTimeLimit bool
	// stopTimer is set while the gateway enforces a time limit.
	stopTimer func()
}

// lacksSettings reports whether st must not run with its plan, because that was made without the
// statement's own settings.
func (st *statement) lacksSettings() bool { return st.plan.NeedsSettings && !st.settings.hintsApplied }

// restartWithSettings applies the statement's own settings. It returns errRestart or the error for
// the client. A prepared statement must have been converted to text.
func (s *Session) restartWithSettings(st *statement) error {
	t := &st.source
	if err := s.parse(t); err != nil {
		return err
	}
	if err := variables.CheckStatementSet(t.tree); err != nil {
		return err
	}
	settings := props.SettingsOf(t.tree, t.sql, s.back.Mode)
	if err := s.vars.Override(settings); err != nil {
		return err
	}
	if settings.HasTimeLimit {
		st.settings.timeLimit, st.settings.hasTimeLimit = settings.TimeLimit, true
	}
	body := props.Body(t.tree)
	// Hints stay in the text, so that the client gets a server's warnings about them.
	if body == t.tree {
		st.settings.hintsApplied = true
		return errRestart
	}
	// What precedes the prefix is kept, unless it opens a versioned comment that ends before the
	// body.
	rest := t.sql[body.Range().Start:]
	sql := slices.Concat(t.sql[:t.tree.Range().Start], rest)
	if !parse.Tokenizes(sql, s.back.Mode) {
		sql = rest
	}
	st.replaceSource(sql)
	return errRestart
}

// hasUnappliedSettings reports whether st, which is parsed, has settings that are not in effect.
func (s *Session) hasUnappliedSettings(st *statement) bool {
	return !st.settings.hintsApplied && !props.SettingsOf(st.tree, st.sql, s.back.Mode).Empty()
}

// limitPlan starts the time limit of a plan, unless a single server enforces it.
func (s *Session) limitPlan(st *statement) {
	p := st.plan
	// MySQL limits only queries.
	isLimited := p.Class == plan.Read || s.shared.MariaDB && p.Class != plan.DDL
	if isLimited && (p.Fast == nil || st.settings.hasTimeLimit) {
		s.startTimer(st)
	}
}

// startTimer kills st when its time limit or the session's has passed. The servers cannot do that,
// because each counts the time of one query. Later attempts keep the deadline of the first.
func (s *Session) startTimer(st *statement) {
	limit := s.vars.TimeLimit()
	if st.settings.hasTimeLimit {
		limit = st.settings.timeLimit
	}
	if limit == 0 || st.settings.stopTimer != nil {
		return
	}
	var reason error
	var fired sync.WaitGroup
	fired.Add(1)
	timer := time.AfterFunc(limit, func() {
		defer fired.Done()
		reason = errcode.New(errcode.TimeLimit, limit)
		s.back.Kill(reason)
	})
	st.settings.stopTimer = func() {
		// The limit may have passed just as the statement succeeded. The kill must not reach the
		// next statement.
		if !timer.Stop() {
			fired.Wait()
			s.back.ClearKill(reason)
		}
	}
}

// endSettings stops the timer of st and restores the session's settings.
func (s *Session) endSettings(st *statement) error {
	if stop := st.settings.stopTimer; stop != nil {
		stop()
	}
	return s.vars.EndOverride()
}
