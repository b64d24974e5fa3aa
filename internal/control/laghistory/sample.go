package laghistory

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// Sample returns the known lags of the replicas in the fleet.
func Sample(fleet *discovery.Fleet) map[Replica]time.Duration {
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
	return lags
}
