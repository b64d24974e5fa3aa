package accounts

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/retry"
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

// endRunningCode kills the sessions that may be running code which began before their account
// became exposed. It must precede the new grants of those accounts.
func (m *Manager) endRunningCode(ctx context.Context) error {
	current := make(map[string]string, len(m.exposed))
	isNew := map[string]bool{}
	for _, e := range m.exposed {
		current[e.User] = e.signature()
		// A restart of the agent must not end statements. examine covers the grants that have
		// changed while it was down.
		if m.signatures != nil && m.signatures[e.User] != current[e.User] {
			isNew[e.User] = true
		}
	}
	if len(isNew) > 0 {
		err := m.session(ctx, m.cfg.DB, func(c *dba.Conn) error { return m.killBusySessions(ctx, c, isNew) })
		if err != nil {
			return fmt.Errorf("end the running code of accounts with new grants: %w", err)
		}
	}
	m.signatures = current
	return nil
}

// killBusySessions kills each session of the given accounts that stays busy. A server does not show
// whether a session runs stored code, but one that has been idle has left any. The process list
// names the definer while its code runs, so this includes events and the calls of other users.
func (m *Manager) killBusySessions(ctx context.Context, c *dba.Conn, accounts map[string]bool) error {
	query := "SELECT ID, USER FROM information_schema.PROCESSLIST WHERE COMMAND <> 'Sleep' AND " +
		flavor.HasPrefixSQL("USER", flavor.UserAccountPrefix)
	var busy map[string]string // the accounts by session
	for range idleSamples {
		now := map[string]string{}
		if err := c.EachRow(ctx, query, func(f []string) { now[f[0]] = f[1] }); err != nil {
			return err
		}
		if busy == nil {
			busy = maps.Clone(now)
			maps.DeleteFunc(busy, func(_, account string) bool { return !accounts[account] })
		}
		// A session stays suspect if a nested call shows another definer meanwhile.
		maps.DeleteFunc(busy, func(id, _ string) bool { return now[id] == "" })
		if len(busy) == 0 {
			return nil
		}
		if err := retry.Sleep(ctx, idleInterval); err != nil {
			return err
		}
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
