package bus

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// LocalGateway is the gateway that sends a fence. It answers its own request without etcd.
type LocalGateway struct {
	// ID is its Gateway.ID.
	ID string
	// Confirm is its handler, which must be safe for concurrent use.
	Confirm func(context.Context, *busv1.Fence) (*busv1.FenceReply, error)
}

// Fence passes the reply of each gateway that answers request to use. It returns the names of those
// that have failed, or are still registered and have not answered. local may be nil.
func Fence(
	ctx context.Context, t *topo.Topo, local *LocalGateway, request *busv1.Fence,
	use func(gateway string, r *busv1.FenceReply),
) (silent []string, _ error) {
	var own *Gateway
	isRemote := func(g Gateway) bool {
		if local != nil && g.ID == local.ID {
			own = &g
			return false
		}
		return true
	}
	out, err := broadcast{request: request, to: isRemote}.send(ctx, t)
	silent = out.silent
	if own != nil && err == nil {
		limited, cancel := t.WithTimeout(ctx, replyTimeout, 2)
		defer cancel()
		if response, err := local.Confirm(limited, request); err == nil {
			use(own.Name, response)
		} else {
			silent = append(silent, own.Name)
		}
	}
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
