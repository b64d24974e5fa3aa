package gateway

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// storedGeneration reads the generation of a database's vschema from etcd.
func (g *gateway) storedGeneration(ctx context.Context, database string) (uint64, error) {
	d, err := g.topo.Database(ctx, database)
	if err != nil {
		return 0, err
	}
	return d.Generation, nil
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
