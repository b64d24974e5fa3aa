// Package logins authenticates the clients of a gateway. It selects the account for a user and an
// address, throttles failed logins, enforces connection limits, and tells sessions when their
// account has changed.
package logins

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Directory is a gateway's copy of the accounts. It is safe for concurrent use. The accounts that
// it returns are immutable.
type Directory struct {
	// OldPasswordLogins is a metric for the caller to register.
	OldPasswordLogins *prometheus.CounterVec

	maxConnections int
	decoy          *entry // stands in for unknown users, so that they look like known ones
	throttle       throttle
	names          hostNames
	current        atomic.Pointer[table]
}

// table is an immutable version of the directory.
type table struct {
	records  map[string]*topov1.User // nil before the first load
	entries  map[string][]*entry
	replaced chan struct{}
}

type entry struct {
	users.Account
	connections *atomic.Int64 // shared by all versions of the account
	passwords   *passwords
}

// NewDirectory returns an empty directory. maxConnections limits the connections of each account
// that has no limit of its own; 0 means no limit.
func NewDirectory(maxConnections int) *Directory {
	d := &Directory{maxConnections: maxConnections, names: hostNames{resolver: net.DefaultResolver}}
	d.OldPasswordLogins = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pelorus_gateway_old_password_logins_total", Help: "Logins with a retained password.",
	}, []string{"user"})
	d.decoy = newEntry(users.Account{Password: &topov1.Password{SaltedHash: wire.HashSalted(rand.Text())}}, nil)
	d.current.Store(&table{replaced: make(chan struct{})})
	return d
}

func newEntry(a users.Account, old *entry) *entry {
	e := &entry{Account: a, connections: new(atomic.Int64), passwords: new(passwords)}
	if old != nil && old.ID == a.ID {
		e.connections, e.passwords = old.connections, old.passwords
	}
	e.passwords = e.passwords.update(a.Passwords())
	return e
}

// Load replaces the user records, which must not be nil or modified later. Calls must not overlap.
func (d *Directory) Load(records map[string]*topov1.User) {
	old := d.current.Load()
	next := &table{records: records, entries: make(map[string][]*entry, len(records)), replaced: make(chan struct{})}
	for name, rec := range records {
		// Sessions detect a changed account by its pointer, so an unchanged user keeps its entries.
		if proto.Equal(rec, old.records[name]) {
			next.entries[name] = old.entries[name]
		} else if rec.GetName() == name {
			for _, a := range users.Accounts(rec) {
				next.entries[name] = append(next.entries[name], newEntry(a, old.find(a.Name)))
				if a.Password.GetOld() != nil {
					d.OldPasswordLogins.WithLabelValues(name) // a rate needs the zero before the first login
				}
			}
		}
	}
	d.current.Store(next)
	close(old.replaced)
}

// Await waits until the directory is loaded and has the current records of the named users.
func (d *Directory) Await(ctx context.Context, t *topo.Topo, names ...string) error {
	for {
		// The table is read before etcd, so that a later Load closes the channel that this waits
		// on.
		current := d.current.Load()
		for len(names) > 0 {
			rec, _, err := t.User(ctx, names[0])
			if err != nil && !errors.Is(err, topo.ErrNotFound) {
				return err
			}
			if !proto.Equal(rec, current.records[names[0]]) {
				break
			}
			names = names[1:]
		}
		if len(names) == 0 && current.records != nil {
			return nil
		}
		select {
		case <-current.replaced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Find returns the account with exactly this name, or nil.
func (d *Directory) Find(name grant.Name) *users.Account {
	if e := d.current.Load().find(name); e != nil {
		return &e.Account
	}
	return nil
}

// All returns the accounts, sorted by name.
func (d *Directory) All() []*users.Account {
	var all []*users.Account
	for _, entries := range d.current.Load().entries {
		for _, e := range entries {
			all = append(all, &e.Account)
		}
	}
	slices.SortFunc(all, func(a, b *users.Account) int {
		return cmp.Or(cmp.Compare(a.Name.User, b.Name.User), cmp.Compare(a.Name.Host, b.Name.Host))
	})
	return all
}

func (t *table) find(name grant.Name) *entry {
	for _, e := range t.entries[name.User] {
		if e.Name == name {
			return e
		}
	}
	return nil
}

// match returns the user's account with the most specific host that matches addr, or nil. It calls
// namesOf only for a user with a host name, so that no other login depends on DNS.
func (t *table) match(user string, addr netip.Addr, namesOf func(netip.Addr) []string) (best *entry) {
	var names []string
	needsName := func(e *entry) bool { return grant.NeedsName(e.Name.Host) }
	if addr.IsValid() && slices.ContainsFunc(t.entries[user], needsName) {
		names = namesOf(addr)
	}
	bestRank := 0
	for _, e := range t.entries[user] {
		if rank := grant.MatchHost(e.Name.Host, addr, names...); rank > bestRank {
			best, bestRank = e, rank
		}
	}
	return best
}
