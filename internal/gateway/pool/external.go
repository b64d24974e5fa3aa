package pool

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// External describes the source of an import, on which all identities share one account.
type External struct {
	// Login returns the account and the TLS policy for a new connection. It is safe for concurrent
	// use.
	Login func() (client.Config, error)
	// Mark returns an assignment that every session needs after its own settings.
	Mark func(mariaDB bool) string
}

// IsExternal reports whether the server is the source of an import.
func (p *Pool) IsExternal() bool { return p.cfg.External != nil }

// externalConfig is dialConfig for the source of an import.
func (p *Pool) externalConfig() (client.Config, error) {
	login, err := p.cfg.External.Login()
	cfg := p.cfg.Dial
	cfg.User = login.User
	cfg.Password = login.Password
	cfg.TLSPolicy = login.TLSPolicy
	return cfg, err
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
