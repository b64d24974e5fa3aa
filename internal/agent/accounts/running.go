package accounts

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// This file ends the stored code that is running when an account becomes exposed. A procedure or an
// event goes on after it has been dropped or replaced, so no search of the definitions finds it.

const eventCodeEnded obs.EventName = "running_code_ended"

// idleSamples and idleInterval give the statements of a newly exposed account about two seconds to
// end.
const idleSamples, idleInterval = 100, 20 * time.Millisecond

// signature changes when dynamic SQL could damage something else under the account.
func (e exposure) signature() string {
	text := fmt.Sprintf("%t;", e.sharesBinlog)
	for _, target := range e.targets {
		text += fmt.Sprintf("%q %t %t;", target.Name, target.AllAtHome(), target.HasCopies)
	}
	return text
}

// activeSession is a row of the process list.
type activeSession struct {
	// account is the definer while the session runs a definer's code, and dbName is then the
	// database of that code.
	account, dbName        string
	isInDefiner, isAnEvent bool
}

// readActiveSessions returns the sessions that run a statement for a user, by ID.
func readActiveSessions(ctx context.Context, c *dba.Conn) (map[string]activeSession, error) {
	const query = "SELECT ID, USER, IFNULL(DB, ''), HOST, COMMAND FROM information_schema.PROCESSLIST " +
		"WHERE COMMAND <> 'Sleep'"
	sessions := map[string]activeSession{}
	err := c.EachRow(ctx, query, func(f []string) {
		// The host of a definer is that of the account, which no client's address can equal.
		s := activeSession{
			account: f[1], dbName: f[2], isInDefiner: strings.HasPrefix(f[3], "%"), isAnEvent: f[4] == "Connect",
		}
		// The procedures in the sidecar database have definers that belong to no user.
		if strings.HasPrefix(s.account, flavor.AccountPrefix) {
			sessions[f[0]] = s
		}
	})
	return sessions, err
}

// codeCountersSQL reads the counters of the statements after which a session can be running code
// that has no definition on the server. A compound statement of MariaDB never has one.
const codeCountersSQL = "SHOW GLOBAL STATUS WHERE Variable_name REGEXP " +
	"'^Com_((create|alter|drop)_(procedure|event|package|db)|compound_sql)'"

// trackLingering updates m.lingering, and returns the active sessions if that is not empty or if
// isNeeded is true.
func (m *Manager) trackLingering(ctx context.Context, c *dba.Conn, isNeeded bool) (map[string]activeSession, error) {
	// The counters come first, so that a later change is left for the next call.
	counters := ""
	if err := c.EachRow(ctx, codeCountersSQL, func(f []string) { counters += f[1] + "," }); err != nil {
		return nil, err
	}
	hasChanged := counters != m.codeCounters
	if !hasChanged && len(m.lingering) == 0 && !isNeeded {
		return nil, nil
	}
	active, err := readActiveSessions(ctx, c)
	if err != nil {
		return nil, err
	}
	lingering := map[string]bool{}
	for id := range active {
		if hasChanged || m.lingering[id] {
			lingering[id] = true
		}
	}
	m.codeCounters = counters
	m.lingering = lingering
	return active, nil
}

// endRunningCode kills the sessions that may be running dynamic SQL which began before their
// account became exposed. It must precede the new grants of those accounts. found has the
// restrictions that follow from the current definitions.
func (m *Manager) endRunningCode(ctx context.Context, found map[string]restrictions) error {
	current := make(map[string]string, len(m.exposed))
	var newlyExposed []exposure
	for _, e := range m.exposed {
		current[e.User] = e.signature()
		// A restart of the agent must not end statements. examine covers the grants that have
		// changed while it was down.
		if m.signatures != nil && m.signatures[e.User] != current[e.User] {
			newlyExposed = append(newlyExposed, e)
		}
	}
	err := m.session(ctx, m.cfg.DB, func(c *dba.Conn) error {
		active, err := m.trackLingering(ctx, c, len(newlyExposed) > 0)
		if err != nil {
			return err
		}
		suspects := map[string]string{}
		for id, s := range active {
			for _, e := range newlyExposed {
				// A server drops an expired event without a statement, even while it is running.
				mayHaveDynamicSQL := m.lingering[id] || s.isAnEvent || len(found[e.User]) > 0
				if mayHaveDynamicSQL && m.mayReturnTo(s, e.account) {
					suspects[id] = e.User
				}
			}
		}
		return m.killBusySessions(ctx, c, suspects)
	})
	if err != nil {
		return fmt.Errorf("end the running code of accounts with new grants: %w", err)
	}
	m.signatures = current
	return nil
}

// mayReturnTo reports whether a session runs as an account, or may be in code of another definer
// that the account has called. The process list shows only the innermost definer.
func (m *Manager) mayReturnTo(s activeSession, a *account) bool {
	if s.account == a.User {
		return true
	}
	if !s.isInDefiner {
		return false
	}
	target := m.desired.DatabaseNamed(s.dbName)
	// Code that the account can call may in turn call into any database that its definer can use.
	// Following administrators would let a tenant end the procedures of all other tenants.
	callers := []*account{a}
	isReached := map[string]bool{}
	for i := 0; i < len(callers); i++ {
		for _, db := range m.desired.VSchemas.Databases() {
			if isReached[db.Name] || !callers[i].userGrants.Sees(db.Name) {
				continue
			}
			if db.Name == target {
				return true
			}
			isReached[db.Name] = true
			for _, other := range m.users {
				if isTenantAuthor(other.userGrants, db.Name) && !slices.Contains(callers, other) {
					callers = append(callers, other)
				}
			}
		}
	}
	return false
}

// isTenantAuthor reports whether a user without privileges on all databases may define code that
// runs when others use the database.
func isTenantAuthor(grants grant.Set, database string) bool {
	const definesCode = grant.CreateRoutine | grant.CreateView | grant.Trigger
	return grants.Global()&definesCode == 0 && grants.On(database, "")&definesCode != 0
}

// killBusySessions kills each of the given sessions that stays busy, because one that has been idle
// has left any stored code. busy has an account for the log by session ID, and is modified.
func (m *Manager) killBusySessions(ctx context.Context, c *dba.Conn, busy map[string]string) error {
	for range idleSamples {
		if len(busy) == 0 {
			return nil
		}
		if err := retry.Sleep(ctx, idleInterval); err != nil {
			return err
		}
		active, err := readActiveSessions(ctx, c)
		if err != nil {
			return err
		}
		maps.DeleteFunc(busy, func(id, _ string) bool { return active[id].account == "" })
	}
	for text, account := range busy {
		id, err := strconv.ParseUint(text, 10, 64)
		if err == nil {
			err = c.Exec(ctx, m.fl.Kill(id))
		}
		if err != nil && !errno.Is(err, errno.NoSuchThread) {
			return err
		}
		obs.Warn(ctx, m.cfg.Log, eventCodeEnded, slog.String("account", account), slog.Uint64("session", id))
	}
	return nil
}
