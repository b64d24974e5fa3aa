package txresolver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/agent/accounts"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// The accounts for replays cover all tenants, so they may call no routine: one with SQL SECURITY
// INVOKER would get their privileges. If the server refuses a call, the replay starts again with a
// temporary account that stands in for the transaction's user. See docs/design/privileges.md.

// withProxyIfNeeded calls replay, and calls it again with j.proxy if it needs to call a routine.
// replay must have closed its connection when it returns.
func (j *job) withProxyIfNeeded(ctx context.Context, replay func() error) error {
	err := replay()
	if !needsProxy(err) {
		return err
	}
	proxy, err := j.describeProxy(ctx)
	if err != nil || proxy == nil {
		return err
	}
	defer func() {
		j.proxy = nil
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), localTimeout)
		defer cancel()
		// An account that stays behind is harmless, because its password is not stored.
		_ = j.asAdmin(ctx, func(c *dba.Conn, fl *flavor.Flavor) error {
			return accounts.DropProxy(ctx, c, fl, proxy.Name)
		})
	}()
	creating, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	if err := j.asAdmin(creating, func(c *dba.Conn, fl *flavor.Flavor) error {
		login, err := proxy.Create(creating, c, fl)
		j.proxy = &login
		return err
	}); err != nil {
		j.deferred = errno.Is(err, errno.OptionPrevents) // the server is still read-only
		return fmt.Errorf("create an account for the routines of transaction %s: %w", j.header.txnID, err)
	}
	return replay()
}

// needsProxy reports whether the server has refused to call a routine. A view with SQL SECURITY
// INVOKER hides that cause behind its own error, and needs a proxy itself.
func needsProxy(err error) bool {
	return errno.Is(err, errno.RoutineAccessDenied, errno.InvalidView) || errors.Is(err, errInvokerView)
}

// describeProxy returns the account for the job's record, or nil if the record is gone.
func (j *job) describeProxy(ctx context.Context) (*accounts.Proxy, error) {
	row, err := j.read(ctx)
	if err != nil || row == nil {
		return nil, err
	}
	rec, err := parseRecord(j.header.txnID, row)
	if err != nil {
		return nil, &replayError{err}
	}
	proxy := &accounts.Proxy{
		Name: fmt.Sprintf("%s%.10x", flavor.ProxyAccountPrefix, sha256.Sum256([]byte(j.header.txnID))),
		Of:   redo.Account(row[1]), HasProcedures: !j.inScratch,
	}
	for st, err := range j.r.statements(ctx, j.login, rec) {
		if err != nil {
			return nil, err
		}
		if database := cmp.Or(st.Database, rec.database); !slices.Contains(proxy.Databases, database) {
			proxy.Databases = append(proxy.Databases, database)
		}
	}
	return proxy, nil
}

func (j *job) asAdmin(ctx context.Context, f func(*dba.Conn, *flavor.Flavor) error) error {
	cfg := j.r.cfg
	db := dba.Open(dba.Config{
		Network: cfg.Network, Addr: cfg.Addr, User: cfg.Admin.User, Passwords: cfg.Admin.Accepted,
	})
	defer db.Close()
	return db.Session(ctx, func(c *dba.Conn) error {
		version, err := c.Query(ctx, "SELECT VERSION()", 1)
		if err != nil {
			return err
		}
		fl, _, err := flavor.Detect(version.Text(0, 0))
		if err != nil {
			return err
		}
		return f(c, fl)
	})
}
