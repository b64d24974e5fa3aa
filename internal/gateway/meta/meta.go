// Package meta gives one client session access to the cluster's metadata: the schema catalog, etcd
// and the control nodes. Its waits end when the session's statement is killed, and its requests
// count toward the user's share of etcd.
package meta

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/gateway/toposhare"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

const (
	// CatalogRetry is the pause between attempts to read a schema from servers that are down.
	CatalogRetry = 250 * time.Millisecond
	topoTimeout  = 15 * time.Second
)

// Config is what the clients of all sessions share.
type Config struct {
	Targets    *discovery.Watcher
	Schemas    *schematrack.Tracker // if nil, statements are planned without a catalog
	Topo       *topo.Topo
	TopoShares *toposhare.Ledger
	// WaitPrimary is how long a statement waits for a shard without a primary.
	WaitPrimary time.Duration
}

// User is who a session's client has logged in as. Both results can change between statements.
type User interface {
	Login() *wire.Login
	Account() *users.Account
}

// Client belongs to one session, and is not safe for concurrent use.
type Client struct {
	Config
	User User
	back *backend.Backend
}

// New returns the client of the session that owns back.
func New(cfg Config, user User, back *backend.Backend) *Client {
	return &Client{Config: cfg, User: user, back: back}
}

// Grants returns the user's current privileges.
func (c *Client) Grants() grant.Set { return c.User.Account().Grants }

// LoadDatabase waits until the catalog has a database and is up to date. If its servers are down
// and the schema is required, it retries for as long as a statement would wait for a primary.
func (c *Client) LoadDatabase(name string, required bool) error {
	if c.Schemas.Use([]string{name}, false) && c.Targets.Current().Catalog.Database(name) != nil {
		return nil
	}
	ctx := c.back.WaitContext()
	// The limit applies between attempts, so that it does not cut off a slow first load.
	retries, cancel := context.WithTimeout(ctx, c.WaitPrimary)
	defer cancel()
	for {
		err := c.Schemas.Load(ctx, name, required)
		// Unless the statement was killed, reason is nil and it goes on.
		if reason := c.back.Interrupted(); reason != nil || err == nil || !required {
			return reason
		}
		if retry.Sleep(retries, CatalogRetry) != nil {
			// The cause is kept as text, because a server's error is not a response to the
			// statement.
			return errcode.Wrap(errcode.SchemaUnavailable, errors.New(err.Error()), name)
		}
	}
}

// LoadDatabases calls LoadDatabase for each of the databases.
func (c *Client) LoadDatabases(databases, required []string) error {
	for _, name := range databases {
		if err := c.LoadDatabase(name, slices.Contains(required, name)); err != nil {
			return err
		}
	}
	return nil
}

// WithLoadedCatalog returns snap with the databases that planning has loaded since it was taken.
func (c *Client) WithLoadedCatalog(snap *discovery.Snapshot) *discovery.Snapshot {
	return snap.WithCatalog(c.Targets.Current().Catalog)
}

// WithTopo runs f, which uses etcd. Each user who lacks the given privilege has a rate limit, so
// that no such user can overload etcd.
func (c *Client) WithTopo(exempt grant.Privilege, f func(context.Context) error) error {
	ctx, cancel := c.Topo.WithTimeout(c.back.WaitContext(), topoTimeout, 16)
	defer cancel()
	if !c.Grants().Global().Has(exempt) {
		if err := c.TopoShares.AdmitRequest(ctx, c.User.Login().User); err != nil {
			return err
		}
	}
	err := f(ctx)
	// An error without a code comes from etcd, not from the statement.
	if _, coded := errcode.Of(err); err != nil && !coded {
		return errcode.Wrap(errcode.AccountStoreFailed, err)
	}
	return err
}

// HasControlNode reports whether a control node is registered. A call would need seconds to find
// that there is none.
func (c *Client) HasControlNode() bool {
	ctx, cancel := c.Topo.WithTimeout(c.back.WaitContext(), topoTimeout, 1)
	defer cancel()
	nodes, _ := c.Topo.Nodes(ctx) // without etcd, none is reachable
	return len(nodes) > 0
}

// AskControl is CallControl with RemoteError.
func (c *Client) AskControl(request, response proto.Message) error {
	return c.CallControl(request, response, RemoteError)
}

// CallControl sends a request to a control node. forClient converts an error of that node.
func (c *Client) CallControl(request, response proto.Message, forClient func(error) error) error {
	var failure error
	err := c.WithTopo(grant.Process, func(ctx context.Context) error {
		// WithTopo would report the control node's error as a failure of etcd.
		failure = bus.Call(ctx, c.Topo, request, response)
		return nil
	})
	if errors.Is(failure, bus.ErrNoReply) {
		failure = fmt.Errorf("%w; check `pelorus workflow list --all`", failure)
	}
	if failure != nil && !errcode.Has(failure, errcode.NoControlNode) {
		failure = forClient(failure)
	}
	return cmp.Or(err, failure)
}

// RemoteError returns a control node's error for the client, with its whole text.
func RemoteError(err error) error {
	out := wire.Errorf(errno.Unknown, "%s", err)
	if e, ok := errcode.Of(err); ok {
		out.Errno, out.State = e.Errno(), e.State()
	}
	// If a server has rejected the statement or a row, the client gets the number that a direct
	// ALTER TABLE gives. A problem of the control node's own connection says nothing about the
	// client's.
	ownConnection := errno.IsTransient(err) || errno.IsLoginDenied(err)
	if number := errno.Of(err); number != 0 && !ownConnection {
		out.Errno, out.State = number, cmp.Or(errno.StateOf(err), out.State)
	}
	return out
}

// LiveDatabase returns the database that clients know by a name, or nil.
func LiveDatabase(snap *discovery.Snapshot, name string) *discovery.Database {
	if db := snap.Databases[name]; db != nil && !db.IsDropped() {
		return db
	}
	return nil
}

// IsOnSource reports whether the source of an import serves the session's database.
func (c *Client) IsOnSource() bool {
	return c.Targets.Current().SourceDatabase(c.back.Route.Scope.Database) != nil
}

// FindDefiner returns the one of the accounts that a DEFINER clause means, or nil.
func FindDefiner(accounts []*users.Account, named grant.Name, snap *discovery.Snapshot) *users.Account {
	// A dump can be of a database in another keyspace.
	return users.FindDefiner(accounts, named, slices.Collect(maps.Keys(snap.Keyspaces)))
}
