package imports

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/storefront"
)

const storefrontVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
 "buyer": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "purchase": {"column_vindexes": [{"column": "buyer_id", "name": "hash"}]}}}`

// TestRehearsal finds planted faults in the copy, and none once they are repaired. The long tier
// mirrors 100,000 reads.
func TestRehearsal(t *testing.T) {
	testenv.Require(t, testenv.Full)
	reads := uint64(5000)
	if testenv.AtLeast(testenv.Long) {
		reads = 100_000
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			binary := servers.Binary(t, flavor)
			s := startEmptySource(t, binary)
			exec(t, s.root, "CREATE DATABASE shop CHARACTER SET utf8mb4", "USE shop")
			exec(t, s.root, storefront.Schema("", "")...)
			hosted.CreateAccount(t, s.root, hosted.RDS, adminUser, adminPassword)
			fx := startCluster(t, binary, withoutReplicas)
			fx.Pelorus(append([]string{
				"import", "create", "legacy", "--keyspace", keyspace, "--wait",
				"--vschema", "shop=" + writeFile(t, "vschema.json", storefrontVSchema),
			}, s.loginFlags("shop")...)...)
			onShards := func(statement string) {
				for _, p := range fx.Processes() {
					if p.Role == "mysqld" {
						_, err := fx.QueryServer(p, statement)
						must(t, err)
					}
				}
			}
			db := fx.DB("shop")
			r := storefront.Rehearsal{T: t, Cluster: fx.Cluster, Command: []string{"workflow", "rehearse", "legacy"}}
			switchTraffic := []string{"workflow", "switch-traffic", "legacy", "--require-rehearsal", "--wait"}
			fx.wantRefused(switchTraffic, "has not been rehearsed")

			onShards(fmt.Sprintf(storefront.PlantRow, "shop"))
			onShards(fmt.Sprintf(storefront.PlantSlowness, "shop"))
			r.WantFindings(db, storefront.RefusedWrite)
			fx.wantRefused(switchTraffic, "is not clean")

			onShards("UPDATE shop.buyer SET name = 'buyer 7' WHERE id = 7")
			onShards("ALTER TABLE shop.visit ADD KEY token (token)")
			r.WantClean(db, reads)
			fx.Pelorus(switchTraffic...)
		})
	}
}
