package session

import (
	"context"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file charges a session's use of etcd to its user. See docs/design/topology-space.md.

// chargeWrites returns a context whose writes to etcd are charged to the user that payer names at
// that time. COM_CHANGE_USER changes it while the session's other goroutines may be writing.
func (sh *Shared) chargeWrites(ctx context.Context) (_ context.Context, payer *atomic.Pointer[string]) {
	payer = new(atomic.Pointer[string])
	return topo.CountWrites(ctx, func(bytes int) {
		if user := payer.Load(); user != nil {
			sh.TopoShares.Charge(*user, bytes)
		}
	}), payer
}
