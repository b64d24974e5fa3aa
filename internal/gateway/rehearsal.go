package gateway

import (
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/crashguard"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/mirror"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

func (g *gateway) mirrorConfig() mirror.Config {
	return mirror.Config{
		Clients: g.shared, NewWatcher: g.newRehearsalWatcher, NewShared: g.newRehearsalShared,
		Superuser: func() (grant.Name, error) {
			account, err := superuser(g.accounts.All())
			if err != nil {
				return grant.Name{}, err
			}
			return account.Name, nil
		},
	}
}

func (g *gateway) newRehearsalWatcher(cfg discovery.Config) *discovery.Watcher {
	cfg.NewPool = func(t *topov1.Tablet, socket, db string) *pool.Pool {
		small := g.tabletPoolConfig(t, socket, db)
		small.Max = mirror.Connections
		return pool.New(small)
	}
	cfg.NewSourcePool = g.newSourcePool
	cfg.Login = g.creds.App
	cfg.Log = slog.New(slog.DiscardHandler) // the gateway's own watcher logs the same problems
	return discovery.NewWatcher(g.topo, cfg)
}

// newRehearsalShared returns the state for the sessions of one side of a rehearsal. They have the
// clients' limits, so that the other side refuses what it would refuse a client. They do not share
// the clients' slots for gathers and buffering, and no statistics count them.
func (g *gateway) newRehearsalShared(targets *discovery.Watcher, shadow *rewrite.Shadow) *session.Shared {
	real, back := g.shared, g.shared.Backend
	shared := &session.Shared{
		Backend: &backend.Config{
			Targets: targets, Shadow: shadow, Committer: back.Committer, Merge: back.Merge, Replicas: back.Replicas,
			Gather: gather.NewManager(gather.Limits{
				Rows: g.cfg.GatherRows, Bytes: g.cfg.GatherBytes, Concurrency: 2, Wait: g.cfg.PoolWait,
			}, prometheus.NewRegistry()),
			Memory: back.Memory, Disk: back.Disk, MariaDB: back.MariaDB, Log: g.log, FindAccount: back.FindAccount,
			AccountWait: back.AccountWait, ReloadCatalog: back.ReloadCatalog, MarkerKey: back.MarkerKey,
			// A crash in a rehearsal must not block the clients' statement.
			Crashes: crashguard.New(crashguard.Config{Secret: g.creds.App.Secret, Log: g.log}),
		},
		Targets: targets, Plans: plancache.New(), Scopes: real.Scopes, Variables: real.Variables,
		Clients: clients.New(), Accounts: real.Accounts, Code: real.Code, Limits: real.Limits,
		MariaDB: real.MariaDB, Version: real.Version, ServerVersion: real.ServerVersion,
		FingerprintSeed: real.FingerprintSeed, Log: g.log,
	}
	// The other side borrows the catalog that the serving side loads.
	if targets == g.targets {
		shared.Schemas = g.schemas
	}
	return shared
}
