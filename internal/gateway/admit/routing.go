package admit

import (
	"cmp"
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// watchTimeout limits the wait for a change that etcd already has.
	watchTimeout = 3 * time.Second
	// routingRequests is the number of consecutive etcd requests of storedRouting.
	routingRequests = 6
	// rereadInterval is how often AwaitRouting looks whether etcd has moved on in the meantime.
	rereadInterval = 200 * time.Millisecond
)

// routing is what the cutover of a movement changes about one database.
type routing struct {
	rules, home          string
	isOnSource, holdsDDL bool
}

func routingIn(snap *discovery.Snapshot, database string) routing {
	r := routing{rules: snap.VSchema.RulesText(), isOnSource: snap.SourceDatabase(database) != nil}
	if db := snap.VSchema.Database(database); db != nil {
		r.home = string(db.Home)
		r.holdsDDL = db.Barriers().Has(vschema.DDLBarrier, "")
	}
	return r
}

func storedRouting(ctx context.Context, t *topo.Topo, database string) (routing, error) {
	// The barrier is read first, because a cutover lowers it last.
	d, err := t.Database(ctx, database)
	if err != nil {
		return routing{}, err
	}
	keyspace, _, err := t.Keyspace(ctx, d.Keyspace)
	if err != nil {
		return routing{}, err
	}
	rules, _, err := t.RoutingRules(ctx)
	return routing{
		rules: rules.GetJson(), home: string(d.Home()), holdsDDL: d.Barriers.Has(vschema.DDLBarrier, ""),
		isOnSource: topo.ImportOf(keyspace, database).GetSourceServes(),
	}, err
}

// AwaitRouting returns when the gateway routes a database as etcd does now. It fails after a few
// seconds, or if etcd cannot be read.
func AwaitRouting(ctx context.Context, t *topo.Topo, targets *discovery.Watcher, database string) error {
	ctx, cancel := t.WithTimeout(ctx, watchTimeout, routingRequests)
	defer cancel()
	for ctx.Err() == nil {
		stored, err := storedRouting(ctx, t, database)
		if err != nil {
			return err
		}
		round, endRound := context.WithTimeout(ctx, rereadInterval)
		matches := func(snap *discovery.Snapshot) bool { return routingIn(snap, database) == stored }
		isCurrent := targets.Await(round, matches)
		endRound()
		if isCurrent {
			return nil
		}
	}
	return context.Cause(ctx)
}

// confirmRouting keeps DDL away from tables that no longer serve, whose write blocks stop only row
// changes. It asks etcd in the two cases that the fence does not cover. The source of an import has
// no fence records. Routing rules have a watch of their own, so a gateway can see that a barrier
// was lowered before it sees the rules that were written earlier.
func (g *Gate) confirmRouting(snap *discovery.Snapshot, database string) error {
	planned := routingIn(snap, database)
	if !planned.isOnSource && !snap.VSchema.HasTableRules() {
		return nil
	}
	err := AwaitRouting(g.back.WaitContext(), g.cfg.Topo, g.cfg.Targets, database)
	switch {
	case routingIn(g.cfg.Targets.Current(), database) != planned:
		return ErrRestart
	// On shards, the fence stops a gateway that has missed the barrier, and direct DDL must work
	// without etcd.
	case err != nil && planned.isOnSource:
		return cmp.Or(g.back.Interrupted(), error(errcode.New(errcode.DDLNeedsEtcd, database)))
	}
	return g.back.Interrupted()
}
