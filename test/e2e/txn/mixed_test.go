package txn

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/release"
)

// TestMixedReleases runs transfers through a gateway of the previous release and a new one, while
// the agents are upgraded one by one. At each stage it kills both gateways, and takes snapshots
// through the new one.
func TestMixedReleases(t *testing.T) {
	testenv.Require(t, testenv.Full)
	old := release.Previous(t).Binary(t)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		c := bank.StartCluster(t, bank.Options{Flavor: flavor, Gateways: 2, Bin: old})
		restart := func(name, bin string) { c.Pelorus("local", "restart", name, "--bin", bin, "--dir", c.Dir) }
		load := bank.StartLoad(t, bank.Gateways(t, c)...)
		for _, upgraded := range []string{"control-1", "tablet-zone1-101", "tablet-zone1-201"} {
			restart(upgraded, c.Bin)
			for name, bin := range map[string]string{"gateway-1": c.Bin, "gateway-2": old} {
				load.WaitProgress(c)
				c.Kill(name)
				restart(name, bin)
			}
			s := open(t, c.DB(bank.Keyspace))
			for range 30 {
				s.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT")
				if got := s.column("SELECT SUM(balance) FROM account"); got != "40000" {
					t.Fatalf("after the upgrade of %s, a snapshot has a total balance of %s", upgraded, got)
				}
			}
			s.exec("COMMIT")
		}
		load.Stop()
		load.Audit(t, c)
	})
}
