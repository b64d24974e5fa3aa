package gateway

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/admit"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// storedGeneration reads the generation of a database's vschema from etcd.
func (g *gateway) storedGeneration(ctx context.Context, database string) (uint64, error) {
	d, err := g.topo.Database(ctx, database)
	if err != nil {
		return 0, err
	}
	return d.Generation, nil
}

// isAbandoned implements planfence.Config.IsAbandoned.
func (g *gateway) isAbandoned(ctx context.Context, db *discovery.Database, r *topov1.Redefinition) bool {
	if gatewayfence.IsStop(r) {
		return g.closeIfOwnerIsGone(ctx, db, r)
	}
	// A control node takes over a journaled statement, or a cutover that has checked the rows, and
	// closes its redefinition. One is left open only if the topology has lost the workflow.
	if r.GetSchemaChange() == "" {
		w, _, err := g.topo.Workflow(ctx, r.GetWorkflow())
		return errors.Is(err, topo.ErrNotFound) || err == nil && workflow.Final(w.GetState())
	}
	// The agents end a cutover whose control node has died. Writes must not depend on etcd or on
	// another control node then, so the servers are asked.
	return onNoPrimary(ctx, db, func(c *client.Conn) (bool, error) {
		return shadow.IsCuttingOver(ctx, c, db.DBName, r.GetSchemaChange())
	})
}

// closeIfOwnerIsGone is isAbandoned for the redefinition of a gatewayfence.Stop.
func (g *gateway) closeIfOwnerIsGone(ctx context.Context, db *discovery.Database, r *topov1.Redefinition) bool {
	if !onNoPrimary(ctx, db, func(c *client.Conn) (bool, error) { return gatewayfence.HasOwner(ctx, c, db.Name, r) }) {
		return false
	}
	_ = g.topo.Redefine(ctx, db.Name, &topov1.Redefinition{Workflow: r.Workflow}) // the next check tries again
	// An owner that was only paused can store its vschema for as long as the record is open. Those
	// writes therefore wait until the watch delivers the closing.
	return !topo.StopsAllWrites(r)
}

// onNoPrimary reports whether all primaries of a database answer a question with false.
func onNoPrimary(ctx context.Context, db *discovery.Database, ask func(*client.Conn) (bool, error)) bool {
	for _, shard := range db.Shards {
		if shard.Primary == nil {
			return false
		}
		c, err := shard.Primary.Pool.DialUnpooled(ctx, capacity.Auxiliary, gatewayfence.SessionSQL)
		if err != nil {
			return false
		}
		isSo, err := ask(c)
		_ = c.Close() // it has no transaction
		if isSo || err != nil {
			return false
		}
	}
	return true
}

// dialPrimary implements gatewayfence.Fence.Dial with the gateway's account and TLS settings.
func (g *gateway) dialPrimary(ctx context.Context, t *topov1.Tablet) (*client.Conn, error) {
	if keyspace := g.targets.Current().Keyspaces[t.GetKeyspace()]; keyspace != nil {
		shard := keyspace.Shard(t.GetShard())
		if shard != nil && shard.Primary != nil && shard.Primary.Alias == t.GetAlias() {
			return shard.Primary.Pool.DialUnpooled(ctx, capacity.Auxiliary, gatewayfence.SessionSQL)
		}
	}
	// The tablet has only just become the primary.
	return nil, errcode.New(errcode.NoPrimary, t.GetKeyspace()+"/"+t.GetShard())
}

// handleChange applies an announced schema change or phase of a cutover.
func (g *gateway) handleChange(ctx context.Context, c bus.SchemaChange) {
	if c.Verb == bus.FoundDuplicates {
		g.shared.Backend.Locations.Clear()
		return
	}
	databases := append([]string{c.Database}, c.OtherDatabases...)
	switch c.Phase {
	case bus.PauseTxns:
		g.schemas.Cutovers.Pause(ctx, databases)
	case bus.ResumeTxns:
		// A transaction that began on the old side would be rolled back. That is all that an error
		// here can cause. The databases switch together, so one stands for all.
		_ = admit.AwaitRouting(ctx, g.topo, g.targets, c.Database)
		g.schemas.Cutovers.Resume(databases)
	default:
		g.schemas.Receive(ctx, c)
	}
}
