package fault

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"

	"golang.org/x/sync/errgroup"
)

// TestShards runs the part of the fault table that needs several shards. It reparents all of them
// at once.
func TestShards(t *testing.T) {
	testenv.Require(t, testenv.Long)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			runFaults(t, site.Options{
				Flavor: flavor, Shards: []string{"-40", "40-80", "80-c0", "c0-"}, Controls: controls, Gateways: 2,
				SharedNetwork: true,
			},
				[]fault{{name: "all_planned", inject: reparentAllShards, wantNewPrimary: true, target: "0.2 s, 0.8 s"}})
		})
	}
}

// reparentAllShards runs a planned reparent on all shards concurrently.
func reparentAllShards(s *siteFixture) (restore func()) {
	s.t.Helper()
	primaries := func() (out []string) {
		for _, shard := range s.Shards() {
			out = append(out, s.Primary(shard))
		}
		return out
	}
	before := primaries()
	var g errgroup.Group
	for _, shard := range s.Shards() {
		g.Go(func() error {
			out, err := s.Try("reparent", "planned", site.Keyspace+"/"+shard)
			if err != nil {
				return fmt.Errorf("shard %s: %w\n%s", shard, err, out)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		s.t.Error(err)
	}
	for i, alias := range primaries() {
		if alias == before[i] {
			s.t.Errorf("%s is still the primary of %s", alias, s.Shards()[i])
		}
	}
	return func() {}
}
