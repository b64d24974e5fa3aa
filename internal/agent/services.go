package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/archiver"
	"github.com/pelorusdb/pelorus/internal/agent/backups"
	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/cascades"
	"github.com/pelorusdb/pelorus/internal/agent/definitions"
	"github.com/pelorusdb/pelorus/internal/agent/engines"
	"github.com/pelorusdb/pelorus/internal/agent/events"
	"github.com/pelorusdb/pelorus/internal/agent/fitness"
	"github.com/pelorusdb/pelorus/internal/agent/health"
	"github.com/pelorusdb/pelorus/internal/agent/lease/keeper"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/peers"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/sizes"
	"github.com/pelorusdb/pelorus/internal/agent/sorter"
	"github.com/pelorusdb/pelorus/internal/agent/streamer"
	"github.com/pelorusdb/pelorus/internal/agent/trash"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/agent/unblock"
	"github.com/pelorusdb/pelorus/internal/agent/watchdog"
)

// services are the agent's components that run in the background. Each has its own state and locks.
type services struct {
	lease    *keeper.Keeper
	peers    *peers.Peers
	rejoin   *rejoin.Rejoin
	redo     *txresolver.Resolver
	streamer *streamer.Streamer
	// sources reads the external servers of imports.
	sources sourceStreamers
	// cascades records the rows that foreign keys change, for `pelorus undo`.
	cascades *cascades.Service
	// definitions serves `schema diff`.
	definitions *definitions.Service
	sizes       *sizes.Meter
	backups     *backups.Service
	// archiver is nil without backup storage.
	archiver    *archiver.Archiver
	reconnector *repl.Reconnector
	hostMonitor *health.HostMonitor
	fitness     *fitness.Monitor
	events      *events.Manager
	binlogs     *binlogs.Manager
	trash       *trash.Service
	watchdog    *watchdog.Watchdog
	sorter      *sorter.Sorter
	unblocker   *unblock.Unblocker
}

// backgroundTasks returns the loops that run for as long as the agent does. Each returns when its
// context is done, and none can end the agent.
func (a *Agent) backgroundTasks() []func(context.Context) {
	tasks := []func(context.Context){
		// These give the server its role, and keep it from acting in one that it has lost.
		a.watchTopology, a.reconcileLoop, a.lease.Run, a.peers.Run, a.heartbeatLoop, a.ackLoop,
		a.reconnector.Run, a.rejoin.Run, a.unblocker.Run,
		// These observe the server and the host.
		a.statusLoop, a.publishFitnessLoop, a.watchdog.Run, a.watchSchema,
		func(ctx context.Context) { a.hostMonitor.WatchClock(ctx, a.peers.Invalidate) },
		// These work on the server's data.
		a.manageDatabases, a.events.Run, a.redo.Run, a.streamer.Run, a.definitions.Run, a.backups.Run,
		a.binlogs.Run, a.userLocksLoop, a.countersLoop, a.sizes.Run, a.cascades.Run, a.trash.Run,
		a.followImports, a.sorter.Run,
	}
	if a.archiver != nil {
		tasks = append(tasks, a.archiver.Run)
	}
	// The agent controls neither the process nor the files of an adopted server.
	if a.srv != nil {
		tasks = append(tasks, a.restartHungServer, a.watchServer,
			func(ctx context.Context) { a.hostMonitor.WatchDisk(ctx, a.cfg.Dir, a.log) },
			func(ctx context.Context) { a.serverTLS.Run(ctx, a.db, a.srv.Binary().Flavor.IsMariaDB(), a.log) })
	}
	if a.srv != nil && !mysqld.AllowsOtherEngines(a.cfg.ServerOptions) {
		tasks = append(tasks, a.convertEngines)
	}
	if a.srv != nil && a.node.ListsPeers() {
		tasks = append(tasks, a.evictLoop)
	}
	return tasks
}

// convertEngines keeps the tables of a managed server in InnoDB.
func (a *Agent) convertEngines(ctx context.Context) {
	engines.Run(ctx, engines.Config{
		DB: a.db, Admin: a.newAdminPool, IsWritablePrimary: a.isWritablePrimary, Log: a.log,
	})
}
