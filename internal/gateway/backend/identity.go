package backend

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// binding is a user's identity in a keyspace, with the inputs that determine it. Only acceptedBy
// changes.
type binding struct {
	account  *users.Account
	keyspace string
	links    *privilege.Links
	identity *pool.Identity
	server   privilege.Account
	// acceptedBy has the addresses of the servers on which awaitDefiner has logged in.
	acceptedBy sync.Map
}

// follows reports whether b, which may be nil, was derived from these inputs.
func (b *binding) follows(account *users.Account, links *privilege.Links) bool {
	return b != nil && b.account == account && b.links == links
}

// bindings lets the sessions of a user share an identity, and thus pooled connections.
type bindings struct {
	mu     sync.Mutex
	latest map[bindingKey]*binding
}

type bindingKey struct {
	user     grant.Name
	roles    users.RoleSet
	keyspace string
}

// maxBindings limits the entries that dropped users and keyspaces can leave behind.
const maxBindings = 100_000

func (t *bindings) get(account *users.Account, keyspace string, snap *discovery.Snapshot) *binding {
	links := snap.Links
	t.mu.Lock()
	defer t.mu.Unlock()
	key := bindingKey{account.Name, account.Active, keyspace}
	old := t.latest[key]
	if old.follows(account, links) {
		return old
	}
	server := privilege.ForUser(account.ServerName(), account.Grants, account.GrantsID, keyspace, *links)
	// Any name but a keyspace's can become a database here, which must not change the identity.
	isKeyspace := func(name string) bool { return snap.Keyspaces[name] != nil }
	hasNoDatabase := len(server.Grants) == 0 && !server.MayUseFurther(isKeyspace)
	id := &pool.Identity{
		User: account.Name.SQL(), NoDatabase: hasNoDatabase, ReadOnly: account.Grants.ReadOnly(),
		Account: server.Name, Version: server.Version(), Guarded: server.Guarded,
	}
	if topo.IsSourceKeyspace(keyspace) {
		id = &pool.Identity{User: id.User, ReadOnly: id.ReadOnly}
		// An administrator uses the import's account, which can remain the definer of new objects.
		if !account.Grants.Global().Has(grant.GlobalLevel) {
			id.SourceGrants = &account.Grants
		}
	}
	// Pools compare identities by pointer. New links that do not affect this user keep its
	// connections.
	if old != nil && old.account == account && *old.identity == *id {
		id = old.identity
	}
	if t.latest == nil || len(t.latest) >= maxBindings {
		t.latest = map[bindingKey]*binding{}
	}
	t.latest[key] = &binding{account: account, keyspace: keyspace, links: links, identity: id, server: server}
	return t.latest[key]
}

// SetAccount makes the following statements run with the grants of account. Until it is called,
// they run as the gateway.
func (b *Backend) SetAccount(account *users.Account) { b.account.Store(account) }

// identity returns the session's identity in a keyspace. It allocates only after a change.
func (b *Backend) identity(keyspace string) *pool.Identity {
	if bound := b.binding(keyspace); bound != nil {
		return bound.identity
	}
	return nil
}

// binding returns nil if the session has no account.
func (b *Backend) binding(keyspace string) *binding {
	account := b.account.Load()
	if account == nil {
		return nil
	}
	// The session's last result saves the lock of the shared table.
	last, snap := b.bound.Load(), b.cfg.Targets.Current()
	if !last.follows(account, snap.Links) || last.keyspace != keyspace {
		last = b.cfg.bindings.get(account, keyspace, snap)
		b.bound.Store(last)
	}
	return last
}

var sequenceIdentity = &pool.Identity{Account: flavor.SequenceAccount, SourceGrants: &grant.Set{{}: privilege.DML}}

// SharedIdentity returns the identity that uses application tables for all users. It can neither
// reach the sidecar database nor call routines, because a user may have replaced a table with a
// view.
func SharedIdentity(string) *pool.Identity { return sequenceIdentity }

// gatewayIdentity selects the gateway's own account, which must not open application tables.
func gatewayIdentity(string) *pool.Identity { return nil }

// sequenceSession runs autonomous statements as SharedIdentity.
type sequenceSession struct{ *Statement }

func (s sequenceSession) Autonomous(ctx context.Context, ref exec.ShardRef, q exec.Query) (exec.Rows, error) {
	return s.autonomous(ctx, ref, q, SharedIdentity)
}

// identify selects the identity for the servers of a keyspace.
type identify func(keyspace string) *pool.Identity

// connect returns a pooled connection to ep, a server of sh, whose default database is sh.Database.
// If ep is a primary, it checks that it is writable.
func (b *Backend) connect(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint,
	use pool.Use, as identify, settings *pool.Settings, write bool,
) (*pool.Conn, error) {
	return b.connectWithin(ctx, 0, sh, ep, use, as, settings, write)
}

// connectWithin is connect with pool.Request.BriefWait.
func (b *Backend) connectWithin(
	ctx context.Context, briefWait time.Duration, sh *discovery.Shard, ep *discovery.Endpoint,
	use pool.Use, as identify, settings *pool.Settings, write bool,
) (c *pool.Conn, err error) {
	if err := checkSettings(sh, settings); err != nil {
		return nil, err
	}
	if use == pool.Session {
		if err := b.CheckStateKept(); err != nil {
			return nil, err
		}
	}
	err = b.awaitAccount(ctx, ep, as, func(id *pool.Identity) (err error) {
		request := pool.Request{
			Use: use, Identity: id, Class: b.Class, Settings: settings, Holder: &b.holder, BriefWait: briefWait,
			Database: b.defaultDatabase(sh.Database, id),
		}
		if use == pool.Session || use == pool.Held {
			request.DefaultLevel = b.defaultLevel(sh.Keyspace.Name, sh.Database.Name)
		}
		c, err = ep.GetFor(ctx, request, write)
		return err
	})
	if err == nil {
		c, err = b.admit(ctx, ep, c)
	}
	// Every new attempt passes here. So does a statement that was blocked while it waited for the
	// next primary.
	if err == nil && use == pool.Session {
		if refusal := b.Crashes.Check(); refusal != nil {
			c.Release()
			return nil, refusal
		}
		if err := b.noteConnected(); err != nil {
			c.Release()
			return nil, err
		}
	}
	// Only a session's own connections write the rows of application tables.
	if err != nil || !write || use != pool.Session {
		return c, err
	}
	if err := b.Fence.AdmitWrite(ctx, ep.Keyspace, c, &b.holder); err != nil {
		c.Release()
		return nil, err
	}
	return c, nil
}

// admit passes a connection from a pool through the fence. It returns c, or gives it up.
func (b *Backend) admit(ctx context.Context, ep *discovery.Endpoint, c *pool.Conn) (*pool.Conn, error) {
	err := b.Fence.Admit(ctx, ep, c)
	switch {
	case err == nil:
		return c, nil
	case planfence.IsRefusal(err):
		c.Release()
	default:
		c.Discard()
	}
	return nil, err
}

// connectScratch returns a connection to ep for short statements outside the transaction. It costs
// no round trip if one with the same identity, class, settings and database is idle.
//
// Nearly every statement can need such a connection, and there are few. A caller that keeps one
// while it waits for a client's row lock or for another connection must use connectHeld instead.
func (b *Backend) connectScratch(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint,
	as identify, class pool.Class, settings *pool.Settings,
) (*pool.Conn, error) {
	return b.connectOutsideTxn(ctx, sh, ep, as, pool.Request{Use: pool.Scratch, Class: class, Settings: settings})
}

// connectHeld is like connectScratch for work that may wait for other sessions for a long time.
func (b *Backend) connectHeld(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint,
	as identify, class pool.Class, settings *pool.Settings,
) (*pool.Conn, error) {
	level := b.defaultLevel(sh.Keyspace.Name, sh.Database.Name)
	request := pool.Request{Use: pool.Held, Class: class, Settings: settings, DefaultLevel: level}
	return b.connectOutsideTxn(ctx, sh, ep, as, request)
}

// connectOutsideTxn completes and makes a request. Unlike connect, it accepts a read-only primary.
func (b *Backend) connectOutsideTxn(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint, as identify, request pool.Request,
) (c *pool.Conn, err error) {
	request.Holder = &b.holder
	err = b.awaitAccount(ctx, ep, as, func(id *pool.Identity) (err error) {
		request.Identity = id
		// Here the gateway's own account uses only the sidecar database, so its connections need
		// not change theirs.
		isGatewaysOwn := id == nil && b.account.Load() != nil
		if !isGatewaysOwn {
			request.Database = b.defaultDatabase(sh.Database, id)
		}
		c, err = ep.Pool.Acquire(ctx, request)
		return err
	})
	if err != nil {
		return nil, err
	}
	return b.admit(ctx, ep, c)
}

// ExplainDenial adds the reason to a server's refusal of a query that the gateway derived from the
// client's statement. It returns other errors unchanged.
func (b *Backend) ExplainDenial(err error) error {
	my, ok := errors.AsType[*wire.MySQLError](err)
	account := b.account.Load()
	if !ok || account == nil || !errno.Is(my, errno.TableAccessDenied, errno.ColumnAccessDenied) {
		return err
	}
	// Only the server's message says which account lacks the privilege. It selects the hint, and
	// nothing else.
	for keyspace := range b.cfg.Targets.Current().Keyspaces {
		for _, user := range []*users.Account{account, cmp.Or(b.definer, account)} {
			if strings.Contains(my.Message, privilege.AccountName(user.ServerName(), keyspace)) {
				my.Message += "; across shards, this statement needs that privilege: grant it to " + user.Name.SQL()
				return err
			}
		}
	}
	isForwarded := strings.Contains(my.Message, "'"+external.ForwardingPrefix)
	if !isForwarded && strings.Contains(my.Message, "'"+flavor.UserAccountPrefix) {
		my.Message += "; that account is the definer of a trigger, routine or view; see \"pelorus doctor\""
	}
	return err
}

// awaitAccount repeats login while the server refuses it, because its agent may be about to apply
// new grants or passwords. The agent may also be ahead of the running statement.
func (b *Backend) awaitAccount(
	ctx context.Context, ep *discovery.Endpoint, as identify, login func(*pool.Identity) error,
) error {
	var deadline time.Time
	for attempt := 1; ; attempt++ {
		id := as(ep.Keyspace)
		err := login(id)
		noteLogin(ctx, ep, err)
		if err != nil && topo.IsSourceKeyspace(ep.Keyspace) {
			return sourceLoginError(ep, err)
		}
		// The gateway's own account does not change with grants, so its refusal is final.
		if err == nil || id == nil || !errno.IsLoginDenied(err) {
			return err
		}
		if attempt == 1 {
			deadline = time.Now().Add(b.cfg.AccountWait)
		}
		delay := retry.Backoff{Min: 5 * time.Millisecond, Max: 250 * time.Millisecond}.Delay(attempt)
		if time.Now().After(deadline) || retry.Sleep(ctx, delay) != nil || !b.reloadAccount() {
			// The cause is kept as text, because it is not a response to the statement.
			return errcode.Wrap(errcode.AccountNotReady, errors.New(err.Error()), ep.Alias, id.Account)
		}
	}
}

// reloadAccount adopts the user's newest grants. It returns false if the user was dropped.
func (b *Backend) reloadAccount() bool {
	current := b.newest(b.account.Load())
	if current != nil {
		b.account.Store(current)
	}
	return current != nil
}

// newest returns the latest version of an account with the same roles active, or nil.
func (b *Backend) newest(old *users.Account) *users.Account {
	current := b.cfg.FindAccount(old.Name)
	// A user of the same name that was created since is another user.
	if current == nil || current.ID != old.ID {
		return nil
	}
	return current.WithRoles(old.Active)
}

// refreshGrants applies changed grants to a connection that the session holds. If that is
// impossible, the connection is closed and the transaction is aborted.
func (b *Backend) refreshGrants(ctx context.Context, p *ShardSession) error {
	ep := cmp.Or(p.endpoint, p.shard.Primary)
	// Identities are interned, so the same pointer means that the grants have not changed.
	if ep == nil || p.Conn.Identity() == nil || p.Conn.Identity() == b.identity(ep.Keyspace) {
		return nil
	}
	err := b.awaitAccount(ctx, ep, b.identity, func(id *pool.Identity) error { return p.Conn.Refresh(b.ctx, id) })
	if err == nil {
		return nil
	}
	b.txMu.Lock()
	defer b.txMu.Unlock()
	// Otherwise the transaction would go on with privileges that were revoked.
	b.Drop(p)
	b.abortErr = errcode.Wrap(errcode.TxnRolledBack, errors.New(err.Error()), "the user's grants have changed")
	return b.abortErr
}
