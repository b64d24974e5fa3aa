package soak

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/nemesis"
)

// ProcessFaults kills and pauses several agents, servers, gateways and control nodes.
func (operations) ProcessFaults() operation {
	return operation{lane: "faults", run: func(s *soak) {
		s.disturb(func() { s.faults.Run(nemesis.PlanRound(s.rng)) })
	}}
}

// PrimaryCrash kills one primary's server.
func (operations) PrimaryCrash() operation {
	return operation{lane: "faults", run: func(s *soak) {
		crash := nemesis.Fault{Roles: []string{devcluster.RoleMysqld}, Target: nemesis.Primary, Shard: s.rng.IntN(60)}
		s.disturb(func() { s.faults.Run([]nemesis.Fault{crash}) })
	}}
}

// EtcdPause stops etcd for longer or shorter than the leases last.
func (operations) EtcdPause() operation {
	return operation{lane: "faults", run: func(s *soak) {
		pause := nemesis.Fault{
			Roles: []string{devcluster.RoleTopo}, Pause: true, Duration: between(s.rng, time.Second, 10*time.Second),
		}
		s.disturb(func() { s.faults.Run([]nemesis.Fault{pause}) })
	}}
}
