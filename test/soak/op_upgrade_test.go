package soak

import (
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/release"
)

// upgrade rolls the first tablets' agents back to the previous release, upgrades all processes in
// the order of the guide, and finalizes. It runs once, beside the operations of the first round.
func (s *soak) upgrade() {
	previous := release.Previous(s.t).Binary(s.t)
	var agents []string
	for _, p := range s.list(devcluster.RoleTablet) {
		// A reshard may remove the upper shard's tablets meanwhile.
		if p.Shard == stableShard || p.Keyspace == sideKeyspace {
			agents = append(agents, p.Name)
		}
	}
	restart := func(bin string, names ...string) {
		for _, name := range names {
			s.disturb(func() {
				s.logf("restart %s", name)
				s.run(fmt.Sprintf("local restart --dir %s --bin %s %s", s.Dir, bin, name))
			})
			s.sleep(between(s.rng, 0, 3*time.Second))
		}
	}
	restart(previous, agents...)
	s.sleep(between(s.rng, 5*time.Second, 30*time.Second))
	restart(s.Bin, agents...)
	restart(s.Bin, "gateway-1", "gateway-2", "control-1", "control-2")
	s.run("cluster upgrade finalize")
}
