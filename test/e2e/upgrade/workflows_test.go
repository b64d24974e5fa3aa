package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

const shardedVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
 "tables": {"workload": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`

// TestWorkflowsInMixedCluster runs an online schema change and a reshard under load. Each is
// started by control nodes of one release and finished by those of the other, next to old and new
// agents and gateways. Package txn covers cross-shard transactions in TestMixedReleases.
func TestWorkflowsInMixedCluster(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Setenv("PELORUS_GATEWAY_BUFFER_TIMEOUT", "1m")
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const o, n = older, newer
			fx := newFixture(t, flavor, 1)
			restartControls := func(to binaryVersion) {
				for _, name := range fx.controls {
					fx.restartWith(fx.process(name), to)
				}
			}
			fx.roll(versionMix{[2]binaryVersion{n, n}, o, [3]binaryVersion{o, n}})
			fx.restartWith(fx.process(fx.gateways[1].name), n)
			fx.waitHealthy()

			fx.Pelorus("schema", "apply", keyspace, "--strategy=online", "--postpone", "--wait", "--sql",
				"ALTER TABLE "+workload.Table+" MODIFY written_at DECIMAL(20) NOT NULL")
			id := strings.Fields(strings.Split(fx.Pelorus("workflow", "list", "--kind", "migration", "--all"),
				"\n")[1])[0]
			restartControls(o)
			fx.waitHealthy()
			fx.Pelorus("workflow", "switch-traffic", id, "--wait")
			fx.Pelorus("workflow", "complete", id, "--wait")
			fx.wantColumnType("decimal")
			fx.checkClients("during the schema change")

			// The source primary is old, and the agents of the new shards are new.
			vschema := filepath.Join(t.TempDir(), "vschema.json")
			if err := os.WriteFile(vschema, []byte(shardedVSchema), 0o600); err != nil {
				t.Fatal(err)
			}
			fx.Pelorus("vschema", "apply", keyspace, "--file", vschema)
			fx.Pelorus("local", "add-shards", keyspace, "-80,80-", "--replicas=0", "--dir", fx.Dir)
			create := func(id string) {
				fx.Pelorus("reshard", "create", id, "--source-shards=-", "--target-shards=-80,80-",
					"--copy-from=replica", "--wait")
			}
			restartControls(n)
			create("shop.trial")
			restartControls(o)
			fx.Pelorus("reshard", "cancel", "shop.trial", "--wait")
			create("shop.split")
			fx.load.SwitchDB(fx.gateways[0].db)
			restartControls(n)
			fx.Pelorus("reshard", "switch-traffic", "shop.split", "--wait")
			fx.checkClients("during the reshard")
			fx.checkHistory()
		})
	}
}

// wantColumnType waits until each gateway sees the type of the workload's time column, and no
// helper table has a copy of it.
func (fx *fixture) wantColumnType(want string) {
	fx.t.Helper()
	for _, g := range fx.gateways {
		fx.WaitFor("a column of type "+want, func() error {
			var got string
			err := g.db.QueryRowContext(fx.t.Context(), "SELECT GROUP_CONCAT(data_type) FROM "+
				"information_schema.columns WHERE table_schema = DATABASE() AND column_name = 'written_at'").Scan(&got)
			if err == nil && got != want {
				err = fmt.Errorf("%s has %s", g.name, got)
			}
			return err
		})
	}
}
