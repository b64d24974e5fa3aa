package soak

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// The operations of this file use the lower shard, which no reshard removes.
const stableShard = "-80"

// PlannedReparent moves a primary.
func (operations) PlannedReparent() operation {
	return operation{lane: "tablets", restartsTablets: true,
		run: func(s *soak) { s.run("reparent planned bank/" + stableShard) }}
}

// Clone replaces the data of a replica with a copy of another tablet.
func (operations) Clone() operation {
	return operation{lane: "tablets", restartsTablets: true, run: func(s *soak) {
		s.insist(func() error {
			_, err := s.try("tablet clone --wait " + pick(s.rng, s.stableReplicas()...))
			return err
		})
	}}
}

// LoseSetting turns off the setting of a replica that keeps the labels of writes in its binlog. The
// agent must restore it, because the merged binlog depends on it once that replica is promoted.
func (operations) LoseSetting() operation {
	return operation{lane: "tablets", restartsTablets: true, run: func(s *soak) {
		setting := "binlog_rows_query_log_events"
		if s.Flavor == servers.MariaDB {
			setting = "binlog_annotate_row_events"
		}
		replica := pick(s.rng, s.stableReplicas()...)
		// The agent also ends the sessions that have begun meanwhile, which is a fault to clients.
		s.disturb(func() {
			// The tablet may have become the primary since it was listed, and then keeps the value.
			if _, err := s.queryTablet(replica, "SET GLOBAL "+setting+" = NOT @@read_only"); err != nil {
				s.logf("%s keeps its %s: %v", replica, setting, err)
				return
			}
			s.WaitFor(replica+" to restore "+setting, func() error {
				value, err := s.queryTablet(replica, "SELECT @@global."+setting)
				if err == nil && value != "1" {
					return fmt.Errorf("it is %s", value)
				}
				return err
			})
		})
	}}
}

// stableReplicas returns the aliases of the replicas of stableShard.
func (s *soak) stableReplicas() (aliases []string) {
	for _, p := range s.list(devcluster.RoleTablet) {
		if p.Shard == stableShard && p.TabletType != "primary" {
			aliases = append(aliases, p.Tablet)
		}
	}
	return aliases
}
