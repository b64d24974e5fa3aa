package soak

import (
	"github.com/pelorusdb/pelorus/internal/devcluster"
)

// The operations of this file use the lower shard, which no reshard removes.
const stableShard = "-80"

// PlannedReparent moves a primary.
func (operations) PlannedReparent() operation {
	return operation{lane: "tablets", run: func(s *soak) { s.run("reparent planned bank/" + stableShard) }}
}

// Clone replaces the data of a replica with a copy of another tablet.
func (operations) Clone() operation {
	return operation{lane: "tablets", run: func(s *soak) {
		s.insist(func() error {
			var replicas []string
			for _, p := range s.list(devcluster.RoleTablet) {
				if p.Shard == stableShard && p.TabletType != "primary" {
					replicas = append(replicas, p.Tablet)
				}
			}
			_, err := s.try("tablet clone --wait " + pick(s.rng, replicas...))
			return err
		})
	}}
}
