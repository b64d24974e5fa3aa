package accounts

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// writeTimeout bounds the time for which a repair keeps the server's role from changing.
const writeTimeout = 10 * time.Second

// authentication is a row of flavor.AuthenticationQuery. It is zero for a missing account.
type authentication struct {
	state, passwords string
	isGuarded        bool
}

// readAccounts reads the named accounts of a host, or all if there are no names.
func (m *Manager) readAccounts(ctx context.Context, host string, names ...string) (map[string]authentication, error) {
	out := map[string]authentication{}
	err := m.cfg.DB.EachRow(ctx, m.fl.AuthenticationQuery(host, names...), func(row []string) {
		out[row[0]] = authentication{row[1], row[2], row[3] == "1"}
	})
	if err != nil {
		return nil, fmt.Errorf("list accounts: %w", err)
	}
	return out, nil
}

// change is what one account needs.
type change struct {
	*account
	create, setPassword, disconnect, drop bool
	statements                            []string
	err                                   error
	// incomplete is set if statements has only the first of those that the account needs.
	incomplete bool
	// stopsCode is set if the account loses the right to run code that may be running.
	stopsCode bool
}

// repair examines accounts of one host, changes those that differ, and verifies their logins. more
// is true if some of them need another call.
func (m *Manager) repair(ctx context.Context, list []*account, found map[string]authentication) (more bool, err error) {
	var changes []*change
	err = m.session(ctx, m.cfg.DB, func(c *dba.Conn) error {
		for _, a := range list {
			switch ch, err := m.examine(ctx, c, a, found[a.User]); {
			case err != nil && errno.Of(err) == 0:
				return err // the connection has failed
			case err != nil:
				// The server has refused this account only, which must not delay the others.
				m.remember(a, found[a.User], err)
			case ch.setPassword || ch.drop || len(ch.statements) > 0:
				changes = append(changes, ch)
			default:
				m.remember(ch.account, found[a.User], nil)
			}
		}
		return nil
	})
	if err != nil || len(changes) == 0 {
		return false, err
	}
	more = limitStatements(changes)
	err = m.write(ctx, func(ctx context.Context, c *dba.Conn, locked bool) error {
		return m.applyAll(ctx, c, changes, locked)
	})
	if err != nil {
		return false, err
	}
	var names []string
	for _, ch := range changes {
		names = append(names, ch.User)
	}
	if found, err = m.readAccounts(ctx, list[0].Host, names...); err != nil {
		return false, err
	}
	for _, ch := range changes {
		if ch.incomplete && ch.err == nil {
			continue // without a new record, it stays due
		}
		if ch.err == nil && !ch.drop {
			m.cfg.Log.Info("account_updated", "account", ch.User, "created", ch.create, "disconnected", ch.disconnect)
			ch.err = m.checkLogin(ctx, ch.account, found[ch.User])
		}
		m.remember(ch.account, found[ch.User], ch.err)
	}
	return more, nil
}

// limitStatements cuts the changes down to maxStatements, and reports whether it had to. The short
// ones come first, so that a tenant's account does not wait for an administrator's.
func limitStatements(changes []*change) (isCut bool) {
	slices.SortStableFunc(changes, func(a, b *change) int { return len(a.statements) - len(b.statements) })
	left := maxStatements
	for _, ch := range changes {
		if len(ch.statements) > left {
			ch.statements = ch.statements[:left]
			ch.incomplete = true
			isCut = true
		}
		left -= len(ch.statements)
	}
	return isCut
}

func (m *Manager) examine(ctx context.Context, c *dba.Conn, a *account, found authentication) (*change, error) {
	// The grants in the other databases are not kept, because there can be one for each pair of a
	// user and a database.
	complete := *a
	complete.grants = a.grantsIn(m.desired.Others...)
	maps.Copy(complete.grants, a.grants)
	restricted := m.restricted[a.User]
	restricted.apply(complete.grants)
	a = &complete
	if found == (authentication{}) {
		if err := m.omitMissing(ctx, c, a, nil); err != nil {
			return nil, err
		}
		procedure, err := m.procedureChanges(ctx, c, a, nil)
		return &change{account: a, create: true, setPassword: true,
			statements: slices.Concat(a.initial, procedure, a.grantChanges(nil))}, err
	}
	res, err := c.Query(ctx, "SHOW GRANTS FOR "+a.sql(), dba.MaxTables)
	if err != nil {
		return nil, err
	}
	rows := make([]string, len(res.Rows))
	for i := range rows {
		rows[i] = res.Text(i, 0)
	}
	has := parseGrants(rows)
	if err := m.omitMissing(ctx, c, a, has); err != nil {
		return nil, err
	}
	procedure, err := m.procedureChanges(ctx, c, a, has)
	if err != nil {
		return nil, err
	}
	ch := &change{account: a, statements: append(procedure, a.grantChanges(has)...), stopsCode: restricted.areNew(has)}
	r := m.records[a.Account]
	verified := r != nil && r.err == nil
	// The login is tested again only if the stored or the desired password has changed.
	if verified && r.found == found && slices.Equal(r.passwords, a.passwords) {
		ch.drop = a.retired && time.Since(r.since) > keepRetired
		return ch, nil
	}
	if err = m.checkLogin(ctx, a, found); errno.IsLoginDenied(err) || errors.Is(err, errOtherPassword) {
		ch.setPassword, ch.disconnect, err = true, a.retired, nil
		// The grants have changed while the agent was down, so it cannot tell whether they expose
		// the account for the first time.
		isNewToAgent := r == nil && len(ch.statements) > 0
		ch.stopsCode = ch.stopsCode || isNewToAgent && m.signatures[a.User] != ""
	}
	return ch, err
}

var errOtherPassword = errors.New("the account has other passwords than it should")

// checkLogin verifies that the account has its passwords and no others. Servers check the password
// before an account lock or offline_mode.
func (m *Manager) checkLogin(ctx context.Context, a *account, found authentication) error {
	lacksGuard := m.fl.IsMariaDB() && !a.internal && !found.isGuarded
	if found.passwords != strconv.Itoa(len(a.passwords)) || lacksGuard {
		return errOtherPassword
	}
	for _, password := range a.passwords {
		err := dba.Open(m.cfg.DB.As(a.User, password)).Session(ctx, func(*dba.Conn) error { return nil })
		if err != nil && !errno.Is(err, errno.OfflineMode) && !errno.IsAccountLocked(err) {
			return err
		}
	}
	return nil
}

// discardedPassword returns a random password that validation plugins accept.
func discardedPassword() string { return rand.Text() + "-aA1" }

// createSQL returns the statement that creates an account with a discarded password.
func (m *Manager) createSQL(user string) string {
	return m.fl.CreateAccount(flavor.Account{User: user, Password: discardedPassword()})[0]
}

// applyAll takes all changes through each step before the next, because the time of a reload grows
// with the number of accounts on the server. It records the server's refusals in the changes.
func (m *Manager) applyAll(ctx context.Context, c *dba.Conn, changes []*change, locked bool) error {
	for _, step := range []func(*change) error{
		func(ch *change) error { return m.blockLogin(ctx, c, ch, locked) },
		func(ch *change) error { return m.apply(ctx, c, ch) },
		func(ch *change) error {
			// This includes an incomplete change, whose next pass may no longer see the reason.
			if !ch.disconnect {
				return nil
			}
			return m.disconnect(ctx, c, ch.User)
		},
	} {
		for _, ch := range changes {
			if ch.err != nil {
				continue
			}
			ch.err = step(ch)
			if n := errno.Of(ch.err); ch.err != nil && (n == 0 || n == errno.LockWaitTimeout) {
				// The others would fail too.
				return fmt.Errorf("update account %s: %w", ch.User, ch.err)
			}
		}
		if err := m.reload(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// needsReload reports whether the server may not have read the last passwords in its grant tables.
func (m *Manager) needsReload() bool { return m.fl.IsMariaDB() && !m.isReloaded }

func (m *Manager) reload(ctx context.Context, c *dba.Conn) error {
	if !m.needsReload() {
		return nil
	}
	if err := c.Exec(ctx, flavor.ReloadAccounts); err != nil {
		return fmt.Errorf("reload the accounts: %w", err)
	}
	m.isReloaded = true
	return nil
}

// blockLogin creates a missing account, and discards the password of one whose grants will change.
// A connection keeps the grants of its login, so logins must fail while they are incomplete.
func (m *Manager) blockLogin(ctx context.Context, c *dba.Conn, ch *change, locked bool) error {
	if ch.create {
		create := m.createSQL(ch.User)
		if locked && ch.gateway {
			create += " ACCOUNT LOCK"
		}
		if err := c.Exec(ctx, create); err != nil {
			return err
		}
	}
	changesGrants := len(ch.statements) > 0 || ch.incomplete
	if !ch.setPassword || !changesGrants || ch.internal {
		return nil
	}
	switch {
	case m.fl.IsMariaDB():
		// A new account needs its guard before a grant lets an event run under it.
		return m.setPasswords(ctx, c, ch.account, discardedPassword())
	case ch.create:
		return nil
	}
	return c.Exec(ctx, m.fl.CreateAccount(flavor.Account{User: ch.User, Password: discardedPassword()})[1])
}

// apply sets the password last, because it tells gateways that the grants are complete.
func (m *Manager) apply(ctx context.Context, c *dba.Conn, ch *change) error {
	if ch.drop {
		return c.Exec(ctx, ch.dropProcedure(), m.fl.DropAccount(ch.Account))
	}
	statements := ch.statements
	if ch.stopsCode {
		// The revocations come first. Running code must end before the account gets new grants.
		grantsAt := slices.IndexFunc(statements, func(s string) bool { return strings.HasPrefix(s, "GRANT ") })
		if grantsAt < 0 {
			grantsAt = len(statements)
		}
		if err := ch.run(ctx, c, statements[:grantsAt]); err != nil {
			return err
		}
		if err := m.disconnect(ctx, c, ch.User); err != nil {
			return err
		}
		statements = statements[grantsAt:]
	}
	if err := ch.run(ctx, c, statements); err != nil {
		return err
	}
	if ch.incomplete || !ch.setPassword {
		return nil
	}
	return m.setPasswords(ctx, c, ch.account, ch.passwords...)
}

// setPasswords must be followed by reload.
func (m *Manager) setPasswords(ctx context.Context, c *dba.Conn, a *account, passwords ...string) error {
	options := flavor.PasswordOptions{Protect: !a.internal}
	if options.Protect {
		m.isReloaded = false
	} else if m.fl.IsMariaDB() {
		r, err := c.Query(ctx, "SELECT COUNT(*) FROM information_schema.PLUGINS "+
			"WHERE PLUGIN_TYPE = 'PASSWORD VALIDATION' AND PLUGIN_STATUS = 'ACTIVE'", 1)
		if err != nil {
			return err
		}
		options.Plain = r.Text(0, 0) != "0"
	}
	return c.Exec(ctx, m.fl.SetPasswords(a.Account, passwords, options)...)
}

// run executes statements that grant or revoke the account's privileges.
func (a *account) run(ctx context.Context, c *dba.Conn, statements []string) error {
	for _, s := range statements {
		err := c.Exec(ctx, s)
		parts := grantPattern.FindStringSubmatch(s)
		if errno.Is(err, errno.NoSuchTable, errno.BadField, errno.NoSuchRoutine) && parts != nil {
			// The column or routine has just been dropped. An audit grants it if it returns.
			if _, isNarrow := narrowObject(parts[2], parts[1]); isNarrow {
				continue
			}
		}
		if errno.Is(err, errno.NoSuchTable) && parts != nil {
			// A grant on a table that does not exist yet must include CREATE.
			err = c.Exec(ctx, strings.Replace(s, "GRANT ", "GRANT CREATE, ", 1))
			if err == nil && !slices.Contains(a.grants[parts[2]], "CREATE") {
				err = c.Exec(ctx, "REVOKE CREATE ON "+parts[2]+" FROM "+a.sql())
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *Manager) disconnect(ctx context.Context, c *dba.Conn, user string) error {
	r, err := c.Query(ctx, m.fl.AccountSessionsQuery(user), dba.MaxRows)
	if err != nil {
		return err
	}
	for i := range r.Rows {
		id, err := strconv.ParseUint(r.Text(i, 0), 10, 64)
		if err == nil {
			err = c.Exec(ctx, m.fl.Kill(id))
		}
		if err != nil && !errno.Is(err, errno.NoSuchThread) {
			return err
		}
	}
	return nil
}

// session runs f with settings that do not depend on the server's defaults.
func (m *Manager) session(ctx context.Context, db *dba.DB, f func(*dba.Conn) error) error {
	mode := "STRICT_ALL_TABLES"
	if m.fl.IsMariaDB() {
		mode += ",NO_AUTO_CREATE_USER"
	}
	return db.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, "SET sql_mode = '"+mode+"', sql_quote_show_create = 1, autocommit = 1, "+
			"lock_wait_timeout = 1, innodb_lock_wait_timeout = 1"); err != nil {
			return err
		}
		return f(c)
	})
}

// write runs f on a session that bypasses the binlog and can write to a replica.
func (m *Manager) write(ctx context.Context, f func(ctx context.Context, c *dba.Conn, locked bool) error) error {
	return m.cfg.Exclusive(ctx, func(locked bool) error {
		ctx, cancel := context.WithTimeout(ctx, writeTimeout)
		defer cancel()
		run := func(c *dba.Conn) error {
			if err := c.Exec(ctx, m.fl.NoBinlog()); err != nil {
				return err
			}
			return dba.WithoutSuperReadOnly(ctx, c, m.fl, func() error { return f(ctx, c, locked) })
		}
		if m.cfg.Root != nil {
			if err := m.session(ctx, m.cfg.Root, run); !errno.IsLoginDenied(err) {
				return err
			}
		}
		return m.session(ctx, m.cfg.DB, run)
	})
}
