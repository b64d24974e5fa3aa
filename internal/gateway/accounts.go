package gateway

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/split"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// accounts caches the gateway's user accounts from the topology.
type accounts struct {
	users  atomic.Pointer[map[string]*topov1.User]
	loaded chan struct{} // closed after the first load
}

// watch keeps the accounts up to date until ctx is done.
func (a *accounts) watch(ctx context.Context, t *topo.Topo) {
	for view := range t.WatchGlobal(ctx) {
		users := view.Users
		if a.users.Swap(&users) == nil {
			close(a.loaded)
		}
	}
}

// waitLoaded waits for the first load of the accounts. It returns false if ctx is done first.
func (a *accounts) waitLoaded(ctx context.Context) bool {
	select {
	case <-a.loaded:
		return true
	case <-ctx.Done():
		return false
	}
}

func (a *accounts) find(user string) *topov1.User {
	if m := a.users.Load(); m != nil {
		return (*m)[user]
	}
	return nil
}

// Account returns the credentials used to authenticate user.
func (a *accounts) Account(user string) (wire.Account, bool) {
	u := a.find(user)
	if u == nil {
		return wire.Account{}, false
	}
	return wire.Account{NativeHash: u.GetNativeHash(), SHA2Hash: u.GetSha2Hash(), Ed25519Key: u.GetEd25519Key()}, true
}

// splitting returns the read/write splitting policy of user.
func (a *accounts) splitting(user string) split.Policy {
	u := a.find(user)
	return split.UserPolicy(u.GetReadSplitting(), u.GetMaxReplicaLagSeconds())
}

// canAccess reports whether user may use keyspace. An empty keyspace list allows all keyspaces.
func (a *accounts) canAccess(user, keyspace string) bool {
	u := a.find(user)
	if u == nil {
		return false
	}
	list := u.GetKeyspaces()
	return len(list) == 0 || slices.Contains(list, keyspace)
}

// restrictions reports whether user is restricted to certain keyspaces and whether user is
// read-only.
func (a *accounts) restrictions(user string) (restricted, readOnly bool) {
	u := a.find(user)
	return len(u.GetKeyspaces()) > 0, u.GetReadOnly()
}
