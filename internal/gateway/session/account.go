package session

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/proxied"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// loginConfig returns the handshake configuration for one login.
func (sh *Shared) loginConfig(ctx context.Context, auth *logins.Login) *wire.ServerConfig {
	// The callbacks belong to this login, so it gets a copy.
	cfg := *sh.Server
	cfg.Auth = auth
	cfg.RequireTLS = cfg.RequireTLS && !auth.IsInternal()
	cfg.Check = func(proof wire.Proof) (bool, error) {
		ok, err := auth.Check(ctx, proof)
		return ok, sh.accountError(err)
	}
	cfg.BeforeDenial = func() { auth.DelayDenial(ctx) }
	cfg.Admit = func(l *wire.Login) error { return sh.accountError(sh.admit(auth, l)) }
	return &cfg
}

// handshakeConfig is loginConfig for the first login on nc.
func (sh *Shared) handshakeConfig(ctx context.Context, auth *logins.Login, nc net.Conn) *wire.ServerConfig {
	cfg := sh.loginConfig(ctx, auth)
	balanced, ok := nc.(*proxied.Conn)
	if !ok {
		return cfg
	}
	// The greeting comes first, because some balancers send the header only with the client's first
	// bytes. A client without a header then also gets an error at once, instead of waiting.
	cfg.AfterGreeting = func() error {
		err := balanced.ReadHeader()
		if err != nil && !isHangUp(err) {
			return sh.accountError(errcode.New(errcode.BadProxyHeader, nc.RemoteAddr().String(), err.Error()))
		}
		auth.SetAddress(nc.RemoteAddr())
		return err
	}
	return cfg
}

// isHangUp reports whether err means that the peer has closed or reset the connection.
func isHangUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// admit checks everything about a login but the password.
func (sh *Shared) admit(auth *logins.Login, l *wire.Login) error {
	// In some character sets, the gateway and a server would disagree on where a string ends.
	if err := variables.CheckHandshakeCharset(l.Charset, sh.MariaDB); err != nil {
		return err
	}
	if err := auth.Admit(l); err != nil {
		return err
	}
	if l.Database == "" {
		return nil
	}
	_, err := sh.resolve(auth.Admitted(), "", l.Database)
	if err != nil {
		auth.Close() // before the client can try again
	}
	return err
}

// accountError converts an error, which may be nil, to the error number of the announced flavor.
func (sh *Shared) accountError(err error) error {
	if err == nil {
		return nil
	}
	my := backend.ToMySQLError(err)
	switch {
	case !sh.MariaDB: // the registry has MySQL's numbers
	case errcode.Has(err, errcode.AccountLocked):
		my.Errno = errno.MariaDBAccountLocked
	case errcode.Has(err, errcode.GrantToUnknown), errcode.Has(err, errcode.NoSuchAccount):
		my.Errno, my.State = errno.NoSuchAccount, "28000"
	case errcode.Has(err, errcode.UnknownRole), errcode.Has(err, errcode.RoleNotGranted):
		my.Errno, my.State = errno.MariaDBInvalidRole, "OP000"
	case errcode.Has(err, errcode.BadPasswordHash):
		my.Errno = errno.PasswordHashLength
	}
	return my
}

// auditLogin records a login unless the client left before it named a user.
func (sh *Shared) auditLogin(auth *logins.Login, remote net.Addr, login *wire.Login, err error) {
	user, ok := auth.Claimed()
	if !ok {
		return
	}
	// A refused login has only the name that the client claimed. An accepted one has an account.
	e := audit.Entry{Actor: user, Peer: remote.String(), Action: "LOGIN", Result: audit.OK}
	if err != nil {
		e.Result, e.Detail = audit.Denied, err.Error()
	} else {
		e.Actor, e.Object = actorName(auth.Admitted().Name), login.Database
		if auth.OldPassword().Load() {
			e.Detail = "old password"
		}
	}
	sh.Audit.Record(e)
}

func actorName(n grant.Name) string { return n.User + "@" + n.Host }

// changeUser authenticates COM_CHANGE_USER. The session must end after an error.
func (s *Session) changeUser(payload []byte) (*wire.Login, error) {
	const timeout = 10 * time.Second
	nc := s.resp.Conn.NetConn()
	// The old login gives up its share of the connection limit, even if the new one fails.
	s.user.auth.Close()
	s.user.auth = s.shared.Accounts.Begin(nc.RemoteAddr())
	if err := nc.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	// A client that is not logged in must not make the gateway buffer large packets.
	s.resp.Conn.SetMaxPacket(min(s.shared.Limits.MaxPacket, 64<<10))
	defer s.resp.Conn.SetMaxPacket(s.shared.Limits.MaxPacket)
	login, err := wire.ServerChangeUser(s.resp.Conn, payload, s.user.login, s.shared.loginConfig(s.ctx, s.user.auth))
	s.shared.auditLogin(s.user.auth, nc.RemoteAddr(), login, err)
	return login, errors.Join(err, nc.SetReadDeadline(time.Time{}))
}

// refreshAccount applies changes to the session's account. It runs before every statement. If the
// account no longer admits the connection, it tells the client and returns errQuit.
func (s *Session) refreshAccount() error {
	account, err := s.user.auth.Current()
	if err != nil {
		return errors.Join(s.flushErr(s.shared.accountError(err)), errQuit)
	}
	// Accounts are immutable, so any change is a new pointer.
	if account != s.user.account {
		// An open cursor would go on returning rows after a REVOKE.
		if !account.Grants.Covers(s.user.account.Grants) {
			s.cursors.CloseAll()
		}
		s.user.account = account
		s.applyAccount()
	}
	return nil
}

// applyAccount derives the session's permissions from s.user.account.
func (s *Session) applyAccount() {
	s.back.SetAccount(s.user.account)
	s.user.setAccount(s.user.account, s.back)
}

// setAccount makes the gateway check the following statements against the grants of an account.
func (u *user) setAccount(account *users.Account, back *backend.Backend) {
	grants := account.Grants
	u.account, u.global, u.readOnly = account, grants.Global(), grants.ReadOnly()
	// Nil stands for all databases, which spares most users the check.
	back.Route.Visible = nil
	if grants.Global()&grant.DatabaseLevel == 0 {
		back.Route.Visible = grants.Sees
	}
}

// readInTransaction reads a command while the session may hold locks. It ends the session if none
// arrives within the idle-transaction timeout, or before the transaction reaches its maximum age. A
// ping does not restart the timeout.
func (s *Session) readInTransaction() (payload, raw []byte, err error) {
	limit, nc := s.shared.Limits.IdleTransaction, s.resp.Conn.NetConn()
	deadline, hasAgeLimit := s.back.Tx.Age.Deadline()
	if limit == 0 && !hasAgeLimit {
		return s.resp.Conn.ReadCommand()
	}
	// The deadline is kept from before a ping.
	if s.conn.idleDeadline.IsZero() {
		s.conn.idleDeadline = time.Now().Add(limit)
	}
	if !hasAgeLimit || limit > 0 && s.conn.idleDeadline.Before(deadline) {
		deadline = s.conn.idleDeadline
	}
	_ = nc.SetReadDeadline(deadline) // if this fails, the read fails too
	payload, raw, err = s.resp.Conn.ReadCommand()
	_ = nc.SetReadDeadline(time.Time{})
	// Otherwise a connection pool's pings would keep an abandoned transaction's locks forever.
	if len(payload) == 0 || payload[0] != wire.ComPing {
		s.conn.idleDeadline = time.Time{}
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		if err = s.back.Tx.Age.Check(); err == nil {
			err = errcode.New(errcode.IdleTransaction, limit)
		}
		_ = s.flushErr(err) // the client may have disconnected
	}
	return payload, raw, err
}
