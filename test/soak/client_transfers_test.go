package soak

import (
	"time"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Transfers moves money between accounts on different shards.
func (clients) Transfers(s *soak) client {
	load := bank.StartPacedLoad(s.t, 400*time.Millisecond, s.gateways...)
	return client{
		progress: func(s *soak) { load.WaitProgress(s.Cluster) },
		pause:    load.Pause,
		check:    func(s *soak) { load.Audit(s.t, s.Cluster) },
		checkRestored: func(restored *soak, point, limit time.Time) {
			load.AuditRestored(restored.t, restored.Cluster, bank.Keyspace, point, limit)
		},
	}
}
