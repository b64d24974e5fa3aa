package txn

import (
	"fmt"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// TestTransfersDuringFailover runs transfers through two gateways while the primary of each shard
// in turn is killed permanently, together with a gateway. The promoted replicas must resolve the
// transactions in their redo tables.
func TestTransfersDuringFailover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		c := bank.StartCluster(t, bank.Options{Flavor: flavor, Gateways: 2, Replicas: 2})
		load := bank.StartLoad(t, bank.Gateways(t, c)...)
		for i, shard := range []string{"-80", "80-"} {
			load.WaitProgress(c)
			dead := primaryOf(t, c, shard)
			for _, name := range []string{fmt.Sprintf("gateway-%d", i+1), "tablet-" + dead, "mysqld-" + dead} {
				c.Kill(name)
			}
			began := time.Now()
			c.WaitFor("a new primary of "+shard, func() error {
				if primaryOf(t, c, shard) == dead {
					return fmt.Errorf("%s is still primary", dead)
				}
				return nil
			})
			t.Logf("%s: %s died with a gateway, %s became primary after %.1f s",
				shard, dead, primaryOf(t, c, shard), time.Since(began).Seconds())
			c.Pelorus("local", "restart", fmt.Sprintf("gateway-%d", i+1), "--dir", c.Dir)
		}
		load.WaitProgress(c)
		load.Stop()
		load.Audit(t, c)
	})
}

// primaryOf returns the alias of a shard's primary.
func primaryOf(t *testing.T, c *cluster.Cluster, shard string) string {
	t.Helper()
	for _, p := range c.Processes() {
		if p.Role == devcluster.RoleTablet && p.Shard == shard && p.TabletType == "primary" {
			return p.Tablet
		}
	}
	t.Fatalf("%s has no primary", shard)
	return ""
}
