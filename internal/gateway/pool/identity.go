package pool

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	sqlgrant "github.com/pelorusdb/pelorus/internal/sql/grant"
)

// Identity is the user for whom a connection runs statements. It is immutable, and a connection is
// reused only for the same pointer. nil stands for the gateway itself.
type Identity struct {
	// User names the share of the pool that the connection counts against.
	User string
	// Account and Version select the server account; see privilege.Account. If Account is empty,
	// the gateway's own account is used.
	Account, Version string
	// NoDatabase is set if the account has no privileges in the keyspace's first database.
	NoDatabase bool
	// ReadOnly puts the connection into READ ONLY transaction mode.
	ReadOnly bool
	// Guarded is privilege.Account.Guarded.
	Guarded privilege.Tables
	// SourceGrants selects the account on the source of an import, in place of Account. If it is
	// nil, the import's own account is used.
	SourceGrants *sqlgrant.Set
}

// IsUser reports whether id, which may be nil, logs in with the account of a user.
func (id *Identity) IsUser() bool { return id != nil && id.User != "" }

// Identity returns the connection's identity, which may be nil.
func (c *Conn) Identity() *Identity { return c.identity }

// ReadOnly reports whether the connection must stay in READ ONLY transaction mode.
func (c *Conn) ReadOnly() bool { return c.identity != nil && c.identity.ReadOnly }

// dialConfig returns the configuration for a login as id, and all passwords that it may have.
func (p *Pool) dialConfig(id *Identity) (cfg client.Config, passwords []string, err error) {
	if p.IsExternal() {
		cfg, err = p.externalConfig(id)
		return cfg, []string{cfg.Password}, err
	}
	cfg, login := p.cfg.Dial, p.cfg.Login
	if id != nil && id.Account != "" {
		login = login.Derive(id.Account, id.Version)
	}
	passwords = login.Accepted()
	cfg.User, cfg.Password = login.User, passwords[0]
	return cfg, passwords, nil
}

// ownConfig returns the configuration for a login as the gateway.
func (p *Pool) ownConfig() (client.Config, error) {
	cfg, _, err := p.dialConfig(nil)
	return cfg, err
}

// loginAs opens a connection. During a rotation, a user's account has either of two passwords.
func (p *Pool) loginAs(ctx context.Context, id *Identity, class Class, db Database) (c *client.Conn, err error) {
	cfg, passwords, err := p.dialConfig(id)
	if err != nil {
		return nil, err
	}
	cfg.Database = db.Name
	cfg.DeprecateEOF = class&DeprecateEOF != 0
	cfg.SessionTrack = class&SessionTrack != 0
	cfg.FoundRows = class&FoundRows != 0
	cfg.ExtendedMetadata = class&ExtendedMetadata != 0
	for _, cfg.Password = range passwords {
		if c, err = p.login(ctx, cfg); !errno.IsLoginDenied(err) {
			break
		}
	}
	if p.IsExternal() && id.hasForwardingAccount() && lacksAccount(err) {
		c, err = p.createAndLogin(ctx, id, cfg)
	}
	if err != nil && !isRefusal(err) && ctx.Err() == nil {
		p.loginFailures.Add(1)
	}
	return c, err
}

// changeUser gives an idle connection to another user, which saves the TCP and TLS handshakes of a
// new one. If it returns false, the caller must close the connection.
func (c *Conn) changeUser(ctx context.Context, r *Request) bool {
	// If the account stays the same, the reset that follows is enough.
	if c.pool.IsExternal() && c.pool.sharesSourceAccount(c.identity, r.Identity) {
		c.identity = r.Identity
		c.Dirty = true
		return true
	}
	const timeout = 250 * time.Millisecond // MariaDB delays a refusal by a second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cfg, _, err := c.pool.dialConfig(r.Identity)
	if err != nil || c.ChangeUser(ctx, cfg.User, cfg.Password, r.Database.Name) != nil {
		return false
	}
	c.pool.userChanges.Add(1)
	// The server drops prepared statements when the user changes.
	c.handles.clear()
	// A fence of gateways ignores the idle connections of other accounts than those of users.
	c.HasReadFence = c.HasReadFence && c.identity.IsUser()
	c.identity = r.Identity
	c.loggedInAs.Store(r.Identity)
	c.database, c.mayHaveLeft = r.Database, false
	c.settings, c.Dirty = nil, false
	c.writable = false // a fence may have missed it
	return c.apply(ctx, r.Settings) == nil
}

// ErrNeedsLogin means that changed grants cannot be applied to an open connection.
var ErrNeedsLogin = errors.New("the connection cannot take on the new grants")

// Refresh applies a newer identity of the same user to a connection that has a transaction or other
// state. It fails with the server's login error until the server has the new grants.
func (c *Conn) Refresh(ctx context.Context, id *Identity) error {
	if id.ReadOnly != c.ReadOnly() || id.NoDatabase && !c.identity.NoDatabase {
		return ErrNeedsLogin
	}
	// With other roles, the user has another account.
	if id.Account != c.identity.Account {
		return ErrNeedsLogin
	}
	// On a source, other grants are those of another account.
	if c.pool.IsExternal() && !c.pool.sharesSourceAccount(c.identity, id) {
		return ErrNeedsLogin
	}
	if *id != *c.identity && !c.pool.IsExternal() {
		// The login succeeds only once the server has the account's new version.
		probe, err := c.pool.loginAs(ctx, id, 0, NoDatabase())
		if err != nil {
			return err
		}
		_ = probe.Close() // only the login matters
		// The server keeps the grants on the default database until another is selected. The user
		// may have lost this one, so it is left to the next statement to select its own.
		if err := c.Select(ctx, NoDatabase()); err != nil {
			return err
		}
		c.refreshed = true // it keeps its global privileges, so it must not return to the pool
	}
	c.identity = id
	return nil
}

// restrict adds the connection's access mode to a SET statement.
func (c *Conn) restrict(set string) string {
	if !c.ReadOnly() {
		return set
	}
	if c.IsMariaDB() {
		return set + ", SESSION tx_read_only = 1"
	}
	return set + ", SESSION transaction_read_only = 1"
}
