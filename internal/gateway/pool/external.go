package pool

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// External describes the source of an import. Its functions are safe for concurrent use.
type External struct {
	// Login returns the account and the TLS policy for a new connection of id, which may be nil.
	Login func(id *Identity) (client.Config, error)
	// CreateAccount creates the account of an identity that has SourceGrants.
	CreateAccount func(ctx context.Context, id *Identity) error
	// Mark returns an assignment that every session needs after its own settings.
	Mark func(mariaDB bool) string
}

// IsExternal reports whether the server is the source of an import.
func (p *Pool) IsExternal() bool { return p.cfg.External != nil }

// externalConfig is dialConfig for the source of an import.
func (p *Pool) externalConfig(id *Identity) (client.Config, error) {
	login, err := p.cfg.External.Login(id)
	cfg := p.cfg.Dial
	cfg.User = login.User
	cfg.Password = login.Password
	cfg.TLSPolicy = login.TLSPolicy
	return cfg, err
}

// hasForwardingAccount reports whether id, which may be nil, has an account of its own on a source.
func (id *Identity) hasForwardingAccount() bool { return id != nil && id.SourceGrants != nil }

// lacksAccount reports whether a login to a source has failed because the account is missing or
// incomplete, or has an earlier password.
func lacksAccount(err error) bool {
	return errno.IsAccountLocked(err) || errno.IsLoginDenied(err) && !errno.Is(err, errno.DatabaseAccessDenied)
}

// createAndLogin creates the forwarding account of id, and logs in to it with cfg. Creating it on
// demand also covers new users, changed grants, a new password and another server.
func (p *Pool) createAndLogin(ctx context.Context, id *Identity, cfg client.Config) (*client.Conn, error) {
	select {
	case p.accountTurn <- struct{}{}:
		defer func() { <-p.accountTurn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	// The holder of the previous turn may have created it.
	if c, err := p.login(ctx, cfg); !lacksAccount(err) {
		return c, err
	}
	limited, cancel := context.WithTimeout(ctx, createAccountTimeout)
	defer cancel()
	createErr := p.cfg.External.CreateAccount(limited, id)
	// Another gateway may have succeeded at the same time.
	c, err := p.login(ctx, cfg)
	if err != nil && createErr != nil {
		return nil, createErr
	}
	return c, err
}

// createAccountTimeout limits one call of External.CreateAccount.
const createAccountTimeout = 30 * time.Second

// sharesSourceAccount reports whether two identities log in to a source with the same account.
func (p *Pool) sharesSourceAccount(a, b *Identity) bool {
	first, firstErr := p.cfg.External.Login(a)
	second, secondErr := p.cfg.External.Login(b)
	return firstErr == nil && secondErr == nil && first.User == second.User
}

// ExecSettings runs the SET statement sql. If the source of an import is too old for that, it runs
// older instead. Clients choose their settings for the version that the gateway has announced.
func (c *Conn) ExecSettings(ctx context.Context, sql, older string) error {
	_, err := c.Exec(ctx, sql)
	isTooOld := c.pool.IsExternal() && errno.Is(err, errno.UnknownVariable, errno.UnknownCollation)
	if isTooOld && older != sql {
		_, err = c.Exec(ctx, older)
	}
	return err
}

// markSQL returns a statement of its own, because a SET statement evaluates all its values before
// it assigns any. The mark must see the session's settings.
func (c *Conn) markSQL() string { return "SET " + c.pool.cfg.External.Mark(c.IsMariaDB()) }

// RenewMark must follow a change of the settings on a connection that a session holds.
func (c *Conn) RenewMark(ctx context.Context) error {
	// MariaDB's mark is a variable that clients cannot assign.
	if !c.pool.IsExternal() || c.IsMariaDB() {
		return nil
	}
	if _, err := c.Exec(ctx, c.markSQL()); err != nil {
		return fmt.Errorf("mark the session on %s: %w", c.pool.Addr(), err)
	}
	return nil
}
