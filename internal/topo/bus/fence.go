package bus

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Fence passes the reply of each gateway that answers request to use. It returns the names of those
// that have failed, or are still registered and have not answered.
func Fence(
	ctx context.Context, t *topo.Topo, request *busv1.Fence, use func(gateway string, r *busv1.FenceReply),
) (silent []string, _ error) {
	out, err := broadcast{request: request}.send(ctx, t)
	silent = out.silent
	for _, r := range out.replies {
		response := new(busv1.FenceReply)
		if decodeReply(r.value, response) != nil {
			silent = append(silent, r.gateway)
			continue
		}
		use(r.gateway, response)
	}
	return silent, err
}
