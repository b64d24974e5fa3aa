package pool

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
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

// ErrSourceMode means that the source's default sql_mode changes how it divides text into tokens.
// The gateway, whose checks are the only ones there, would see other names in a statement.
var ErrSourceMode = errors.New("its default sql_mode has ANSI_QUOTES or NO_BACKSLASH_ESCAPES; remove that, " +
	"and have the applications set it for their sessions")

// checkMode fails with ErrSourceMode. It must precede the settings of a new connection.
func (c *Conn) checkMode(ctx context.Context) error {
	var modes []string
	const query = "SELECT CAST(@@SESSION.sql_mode AS BINARY) LIMIT 1"
	if err := c.EachRow(ctx, query, func(row []string) { modes = strings.Split(row[0], ",") }); err != nil {
		return fmt.Errorf("read sql_mode on %s: %w", c.pool.Addr(), err)
	}
	if slices.Contains(modes, "ANSI_QUOTES") || slices.Contains(modes, "NO_BACKSLASH_ESCAPES") {
		return ErrSourceMode
	}
	return nil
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
