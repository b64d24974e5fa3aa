package bus

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// FenceIndexes passes the reply of each gateway that answers request to use. The others are no
// error: the caller finds their connections on the servers.
func FenceIndexes(
	ctx context.Context, t *topo.Topo, request *busv1.FenceIndexes, use func(gateway string, r *busv1.IndexFence),
) error {
	out, err := broadcast{request: request}.send(ctx, t)
	_ = gather(out, use) // see above
	return err
}
