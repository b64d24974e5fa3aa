package logins

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Login ties one connection to its account, from the handshake until Close. It is not safe for
// concurrent use.
type Login struct {
	dir     *Directory
	addr    netip.Addr
	claimed *string // the user name that the client sent
	table   *table  // the version in which entry was last valid
	entry   *entry
	wire    *wire.Login   // set once the connection counts against the limit
	roles   users.RoleSet // the active ones
	// internal is set if the gateway itself has opened the connection.
	internal *InternalAddr

	// The results of the latest Check.
	proved      *password
	denialDelay time.Duration
}

// InternalAddr is the remote address of a session that a gateway opens within its own process. It
// logs in as Account without a password. No socket has an address of this type.
type InternalAddr struct {
	Account grant.Name
	// ID, unless it is 0, is the users.Account.ID that the account must have.
	ID uint64
	// IsDefiner admits a locked account, whose events a server runs too.
	IsDefiner bool
}

// Network implements net.Addr.
func (*InternalAddr) Network() string { return "internal" }

// String implements net.Addr.
func (*InternalAddr) String() string { return "internal" }

// IsInternal reports whether the connection has an InternalAddr.
func (l *Login) IsInternal() bool { return l.internal != nil }

func (l *Login) match(user string) *entry {
	if l.IsInternal() {
		e := l.table.find(l.internal.Account)
		if e != nil && l.internal.ID != 0 && e.ID != l.internal.ID {
			return nil
		}
		return e
	}
	return l.table.match(user, l.addr, l.dir.names.of)
}

// Begin starts a login from a client address. The caller must call Close.
func (d *Directory) Begin(remote net.Addr) *Login {
	l := &Login{dir: d}
	l.internal, _ = remote.(*InternalAddr)
	l.SetAddress(remote)
	return l
}

// SetAddress replaces the client's address. It must precede Account.
func (l *Login) SetAddress(remote net.Addr) {
	if tcp, ok := remote.(*net.TCPAddr); ok {
		l.addr = tcp.AddrPort().Addr().Unmap()
	}
}

// Account implements wire.Accounts.
func (l *Login) Account(user string) (wire.Account, bool) {
	l.claimed, l.table = &user, l.dir.current.Load()
	l.entry = l.match(user)
	if l.IsInternal() {
		return wire.Account{}, true
	}
	return cmp.Or(l.entry, l.dir.decoy).passwords.offer(), true
}

// Claimed returns the user name that the client sent. ok is false if it sent none.
func (l *Login) Claimed() (user string, ok bool) {
	if l.claimed == nil {
		return "", false
	}
	return *l.claimed, true
}

// Check implements wire.ServerConfig.Check. It compares the password as soon as earlier failures
// allow it, and returns errcode.LoginThrottled if that takes too long.
func (l *Login) Check(ctx context.Context, proof wire.Proof) (bool, error) {
	passwords := cmp.Or(l.entry, l.dir.decoy).passwords
	if l.IsInternal() {
		l.proved = passwords.valid[0]
		return l.entry != nil, nil
	}
	user, _ := l.Claimed()
	v, err := l.dir.throttle.check(ctx, l.addr, user, passwords, proof)
	l.proved, l.denialDelay = v.proved, v.denialDelay
	return v.proved != nil && l.entry != nil, err
}

// DelayDenial implements wire.ServerConfig.BeforeDenial.
func (l *Login) DelayDenial(ctx context.Context) {
	_ = retry.Sleep(ctx, l.denialDelay) // a shutdown ends the login anyway
}

// OldPassword returns the flag that is set while the password of an admitted client is not its
// account's current one. Any goroutine may read it.
func (l *Login) OldPassword() *atomic.Bool { return &l.proved.replaced }

// Admit completes a login whose password was correct.
func (l *Login) Admit(w *wire.Login) error {
	// The client can delay its response, so the password that it proved may be outdated.
	l.table = l.dir.current.Load()
	e := l.match(w.User)
	if e == nil || !slices.Contains(e.passwords.valid, l.proved) {
		return errcode.New(errcode.AccountDenied, "'"+w.User+"'", "the account changed during the login")
	}
	if err := l.admits(e, w); err != nil {
		return err
	}
	limit := cmp.Or(int(e.MaxConnections), l.dir.maxConnections)
	// The client that waits for a batched statement may have its account's last connection.
	isLimited := limit > 0 && !l.IsInternal()
	if n := e.connections.Add(1); isLimited && n > int64(limit) {
		e.connections.Add(-1)
		return errcode.New(errcode.UserLimit, w.User, "max_user_connections", limit)
	}
	l.entry, l.wire = e, w
	if l.OldPassword().Load() {
		l.dir.OldPasswordLogins.WithLabelValues(e.Name.User).Inc()
	}
	return nil
}

func (l *Login) admits(e *entry, w *wire.Login) error {
	switch {
	case l.IsInternal() && l.internal.IsDefiner:
		return nil
	case e.Locked:
		return errcode.New(errcode.AccountLocked, e.Name)
	case l.IsInternal(): // it crosses no network
		return nil
	case e.Require == "", e.Require == "SSL" && w.TLS, e.Require == "X509" && w.ClientCert:
		return nil
	}
	return errcode.New(errcode.AccountDenied, e.Name, "the account requires "+e.Require)
}

// Admitted returns the account as of the last successful call of Admit or Current, with its
// default roles.
func (l *Login) Admitted() *users.Account { return &l.entry.Account }

// Current returns the latest version of an admitted account. The pointer changes only if the user's
// record or the active roles have changed. An error means that the connection must end. Current
// does not allocate.
func (l *Login) Current() (*users.Account, error) {
	if t := l.dir.current.Load(); t != l.table {
		e := t.find(l.entry.Name)
		if e == nil || e.connections != l.entry.connections {
			return nil, errcode.New(errcode.AccountDenied, l.entry.Name, "the account was dropped or renamed")
		}
		if err := l.admits(e, l.wire); err != nil {
			return nil, err
		}
		l.table, l.entry = t, e
	}
	account := l.entry.WithRoles(l.roles)
	if account == nil {
		return nil, errcode.New(errcode.AccountDenied, l.entry.Name, "a role that the session has chosen was revoked")
	}
	return account, nil
}

// WithRoles returns the latest version of an admitted account with a set of roles active, or nil if
// the account lacks that set.
func (l *Login) WithRoles(set users.RoleSet) *users.Account {
	if _, err := l.Current(); err != nil {
		return nil
	}
	return l.entry.WithRoles(set)
}

// SetRoles makes Current return the account with a set of roles active.
func (l *Login) SetRoles(set users.RoleSet) { l.roles = set }

// Close releases the connection's share of the account's limit. Further calls do nothing.
func (l *Login) Close() {
	if l.wire != nil {
		l.entry.connections.Add(-1)
		l.wire = nil
	}
}
