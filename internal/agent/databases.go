package agent

import (
	"context"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/agent/databases"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// manageDatabases keeps the server's accounts and, on a primary, its databases in line with the
// topology, until ctx is done. Both follow one watch, since a keyspace can have thousands of
// databases.
func (a *Agent) manageDatabases(ctx context.Context) {
	forAccounts := make(chan map[string]*topo.Database, 1)
	forOperations := make(chan map[string]*topo.Database, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { a.accountsLoop(ctx, forAccounts) })
	wg.Go(func() { databases.Run(ctx, a.databasesConfig(), forOperations) })
	for view := range a.topo.WatchDatabases(ctx, a.cfg.Keyspace) {
		a.events.NoteDatabases(view)
		for _, latest := range []chan map[string]*topo.Database{forAccounts, forOperations} {
			// A receiver that is busy needs only the newest view.
			select {
			case <-latest:
			default:
			}
			latest <- view
		}
	}
}

// newAdminPool is for long work. The agent's own pool is small, and a failover must not wait for
// it.
func (a *Agent) newAdminPool() *dba.DB {
	cfg := a.db.As(a.creds.DBA.User, "")
	cfg.Passwords = a.accounts.password.Candidates
	return dba.Open(cfg)
}

func (a *Agent) databasesConfig() databases.Config {
	return databases.Config{
		Topo: a.topo, Log: a.log, IsAdopted: a.srv == nil,
		Keep:   a.trash.KeepDatabase,
		Admin:  a.newAdminPool,
		Owner:  func() *dba.DB { return a.dbAs(a.creds.DBA.Derive(flavor.OwnerAccount, "")) },
		Stream: func() *dba.DB { return a.dbAs(a.creds.Stream) },
		Primary: func() (*topov1.Shard, *flavor.Flavor) {
			view, _ := a.shardView()
			rp, err := a.currentRepl()
			if err != nil || view == nil || !a.isWritablePrimary() {
				return nil, nil
			}
			return view.Shard, rp.Flavor()
		},
		IsGranted: func(operation uint64) bool {
			granted := a.accounts.granted.Load()
			return granted != nil && slices.Contains(*granted, operation)
		},
	}
}
