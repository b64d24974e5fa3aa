package txresolver

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/topo"
)

// Primaries finds the shards' primaries in the topology.
type Primaries struct{ Topo *topo.Topo }

// Primary implements Shards.
func (p Primaries) Primary(ctx context.Context, shard string) (string, error) {
	keyspace, name, ok := strings.Cut(shard, "/")
	if !ok {
		return "", fmt.Errorf("%q is not KEYSPACE/SHARD", shard)
	}
	rec, _, err := p.Topo.Shard(ctx, keyspace, name)
	if errors.Is(err, topo.ErrNotFound) {
		return "", fmt.Errorf("%w: %w", ErrNoShard, err)
	}
	if err != nil {
		return "", err
	}
	if rec.GetPrimary() == "" {
		return "", fmt.Errorf("shard %s has no primary", shard)
	}
	tablet, _, err := p.Topo.Tablet(ctx, keyspace, name, rec.GetPrimary())
	if err != nil {
		return "", err
	}
	return topo.ServerAddr(tablet), nil
}
