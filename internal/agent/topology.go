package agent

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/mirror"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// guardTopology connects the agent and its lease keeper to the stores through guards that start
// from the tablet's saved copy of the topology. The returned function runs the guards and maintains
// the copy until ctx is done.
func (a *Agent) guardTopology(deps Deps, log *slog.Logger) func(context.Context, net.Listener) {
	last, err := mirror.Load(a.cfg.Dir)
	if err != nil {
		a.log.Warn("ignoring the tablet's copy of the topology; it will be written again", "error", err)
	}
	a.guard = lineage.NewGuard(deps.Store, lineage.Config{Seen: last.Seen, Log: a.log})
	leaseGuard := lineage.NewGuard(deps.LeaseStore, lineage.Config{Seen: last.Seen, Log: slog.New(slog.DiscardHandler)})
	a.topo = topo.New(a.guard).WithLogger(log)
	// The copy stops an old binary that is started while etcd is down.
	saved := last.Ranges[topo.ClusterVersionKey].Records[topo.ClusterVersionKey]
	a.clusterVersion = clusterversion.NewTracker(a.topo, upgrade.Own(), saved, a.log)
	a.lease = a.newKeeper(topo.New(leaseGuard).WithLogger(log))
	return func(ctx context.Context, l net.Listener) {
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { a.guard.Run(ctx) })
		wg.Go(func() { leaseGuard.Run(ctx) })
		mirror.New(mirror.Config{
			Dir: a.cfg.Dir, Alias: a.cfg.Alias, Keyspace: a.cfg.Keyspace, Shard: a.cfg.Shard,
			Guard: a.guard, Log: a.log,
			Register: func(ctx context.Context, t *topo.Topo, c mirror.Copy) error {
				return a.reregister(ctx, l, t, c)
			},
		}, last).Run(ctx)
	}
}

// reregister writes the tablet record to a store that was replaced, unless the copy shows that the
// tablet had been deleted.
func (a *Agent) reregister(ctx context.Context, l net.Listener, t *topo.Topo, last mirror.Copy) error {
	r, copied := last.Ranges[topo.KeyspaceRange(a.cfg.Keyspace)]
	if !copied {
		r, copied = last.Ranges[topo.ShardRange(a.cfg.Keyspace, a.cfg.Shard)]
	}
	if copied && r.Records[topo.TabletKey(a.cfg.Keyspace, a.cfg.Shard, a.cfg.Alias)] == nil {
		return nil
	}
	rec, err := a.tabletRecord(l)
	if err == nil {
		_, err = t.RegisterTablet(ctx, rec, a.stateFile.State().Stopped)
	}
	if errors.Is(err, topo.ErrNotFound) {
		return nil // a stopped tablet is restored from the copies
	}
	return err
}

// awaitsRebuild reports whether the agent has no role because it started during a suspension of the
// topology.
func (a *Agent) awaitsRebuild() bool {
	view, _ := a.shardView()
	return view == nil && a.guard != nil && a.guard.Header().Suspended()
}
