package laghistory

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// Sample adds the lag of all replicas in the fleet at every Interval, until ctx is done.
func (h *History) Sample(ctx context.Context, fleet *discovery.Fleet) {
	for retry.Sleep(ctx, Interval) == nil {
		now := time.Now()
		lags := map[Replica]time.Duration{}
		for _, view := range fleet.Keyspaces() {
			for alias, t := range view.Tablets {
				o := fleet.Observe(t)
				lag, known := evidence.Lag(o.Status)
				isPrimary := view.Shards[t.GetShard()].GetPrimary() == alias
				if known && !o.Stale(now) && !isPrimary {
					lags[Replica{Keyspace: view.Name, Shard: t.GetShard(), Alias: alias}] = lag
				}
			}
		}
		h.Add(now, lags)
	}
}
