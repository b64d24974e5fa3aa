package bootstrap

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// AccountLock locks and unlocks the gateways' accounts on a server. The primary of a non-serving
// shard accepts only Pelorus streams, so that a gateway with stale routing cannot write to it. The
// lock is not written to the binlog, because a promoted replica manages its own.
type AccountLock struct {
	db   *dba.DB
	user string

	mu     sync.Mutex
	known  bool
	locked bool
	// checkedAt is when the server last confirmed locked.
	checkedAt time.Time
}

// recheckInterval is how long an account that was locked outside Pelorus can go unnoticed.
const recheckInterval = 3 * time.Second

// NewAccountLock returns an AccountLock for the given application user.
func NewAccountLock(db *dba.DB, user string) *AccountLock { return &AccountLock{db: db, user: user} }

// Invalidate discards the cached lock state. Call it when the server or its data may have been
// replaced.
func (l *AccountLock) Invalidate() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.known = false
}

// Locked reports whether the account is locked and whether that state is known.
func (l *AccountLock) Locked() (locked, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.locked, l.known
}

// Set locks or unlocks the account and reports whether its state changed. Locking also kills the
// account's sessions.
func (l *AccountLock) Set(ctx context.Context, fl *flavor.Flavor, locked bool) (changed bool, err error) {
	l.mu.Lock()
	fresh := locked || time.Since(l.checkedAt) < recheckInterval
	current := l.known && l.locked == locked && fresh
	l.mu.Unlock()
	if current {
		return false, nil
	}
	if changed, err = l.converge(ctx, fl, locked); err != nil {
		return false, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.known, l.locked, l.checkedAt = true, locked, time.Now()
	return changed, nil
}

// LockBriefly locks the accounts until the next Set. The state stays unknown meanwhile, so that a
// cutover does not take this lock for its own.
func (l *AccountLock) LockBriefly(ctx context.Context, fl *flavor.Flavor) error {
	l.Invalidate()
	_, err := l.converge(ctx, fl, true)
	return err
}

// LockedOnServer reports whether the server has any of the accounts locked.
func (l *AccountLock) LockedOnServer(ctx context.Context, fl *flavor.Flavor) (bool, error) {
	lockedAccounts, err := l.accountsInState(ctx, fl, true)
	return len(lockedAccounts) > 0, err
}

// accountsInState returns the gateways' accounts that are locked, or those that are not.
func (l *AccountLock) accountsInState(ctx context.Context, fl *flavor.Flavor, locked bool) ([]string, error) {
	var users []string
	err := l.db.EachRow(ctx, fl.GatewayAccounts(l.user), func(row []string) {
		if (row[1] == "1") == locked {
			users = append(users, row[0])
		}
	})
	if err != nil {
		return nil, fmt.Errorf("check whether the gateways' accounts are locked: %w", err)
	}
	return users, nil
}

func (l *AccountLock) converge(ctx context.Context, fl *flavor.Flavor, locked bool) (changed bool, err error) {
	differing, err := l.accountsInState(ctx, fl, !locked)
	if err != nil {
		return false, err
	}
	// An earlier attempt may have locked the accounts without killing their sessions.
	if changed = len(differing) > 0; changed || locked {
		if err := l.apply(ctx, fl, differing, locked); err != nil {
			return false, err
		}
	}
	return changed, nil
}

func (l *AccountLock) apply(ctx context.Context, fl *flavor.Flavor, users []string, locked bool) error {
	return l.db.Session(ctx, func(c *dba.Conn) error {
		err := dba.WithoutSuperReadOnly(ctx, c, fl, func() error {
			if len(users) == 0 {
				return nil
			}
			return c.Exec(ctx, fl.NoBinlog(), fl.LockAccounts(locked, users...))
		})
		if err != nil {
			return fmt.Errorf("update account %s (locked=%v): %w", l.user, locked, err)
		}
		if !locked {
			return nil
		}
		sessions, err := c.Query(ctx, fl.SessionsQuery([]string{l.user}), maxSessions)
		if err != nil {
			return fmt.Errorf("list sessions of %s: %w", l.user, err)
		}
		for i := range sessions.Rows {
			id, err := strconv.ParseUint(sessions.Text(i, 0), 10, 64)
			if err != nil {
				return fmt.Errorf("parse session ID: %w", err)
			}
			if err := c.Exec(ctx, fl.Kill(id)); err != nil && !errno.Is(err, errno.NoSuchThread) {
				return fmt.Errorf("kill a session of %s: %w", l.user, err)
			}
		}
		return nil
	})
}

const (
	// maxSessions bounds a list of sessions.
	maxSessions = 100_000
)
