package reshard

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// TestUnalignedKeyRanges reshards three shards into five with no common boundary, reverses traffic
// and switches again. It then moves the tables to a keyspace that is sharded by a different vindex.
// Clients must see no errors.
func TestUnalignedKeyRanges(t *testing.T) {
	testenv.Require(t, testenv.Full)
	three, five := []string{"-55", "55-aa", "aa-"}, []string{"-33", "33-66", "66-99", "99-cc", "cc-"}
	const config = `
keyspaces:
  - {name: shop, shards: ["-55", "55-aa", "aa-"], replicas: 0}
  - {name: depot, shards: ["-80", "80-"], replicas: 0}
`
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := startWith(t, seedRows, cluster.Options{Flavor: flavor, Config: config})
			fx.Pelorus("local", "add-shards", "shop", strings.Join(five, ","), "--replicas=0", "--dir", fx.Dir)
			fx.load = workload.Start(t, fx.db, 1)
			fx.model = startModel(t, fx.db, seedRows)
			fx.reshard("shop.five", three, five, "switch-traffic", "reverse-traffic", "switch-traffic")

			depot := fx.DB("depot")
			execOn(t, depot, "ALTER VSCHEMA CREATE VINDEX other USING hash")
			for _, table := range []string{"item", workload.Table} {
				execOn(t, depot, "ALTER VSCHEMA ON "+table+" ADD VINDEX other(id)")
			}
			fx.Pelorus("database", "move-tables", "depot.in", "--source=shop", "--all-tables", "--wait")
			for _, verb := range []string{"switch-traffic", "reverse-traffic", "switch-traffic"} {
				fx.switchTraffic(verb, "depot.in")
			}
			fx.Pelorus("workflow", "complete", "depot.in", "--keep-routing-rules", "--wait")
			if left := fx.tables("shop"); len(left) > 0 {
				t.Errorf("shop has %q left", left)
			}
			fx.checkHistory()
			fx.model.stopAndCheck()
			fx.WaitFor("no orphans", fx.noOrphans)
		})
	}
}
