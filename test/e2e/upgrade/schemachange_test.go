package upgrade

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/release"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// TestSchemaChangeInMixedCluster checks that an online schema change is refused while an agent of
// release 0.2.0 could become primary. With new agents it must work next to an old control node and
// old gateways, even if its own control node restarts.
func TestSchemaChangeInMixedCluster(t *testing.T) {
	testenv.Require(t, testenv.Full)
	var old release.Release
	for _, r := range release.Supported(t) {
		if r.Version == "0.2.0" {
			old = r
		}
	}
	if old.Version == "" {
		t.Skip("release 0.2.0 is no longer supported")
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const o, n = older, newer
			fx := newFixture(t, old, flavor, 1)
			fx.applyMix(versionMix{[2]binaryVersion{n, o}, o, [3]binaryVersion{n, o}})
			fx.Bin = fx.binaries[newer]
			alter := []string{
				"schema", "apply", keyspace, "--strategy=online", "--postpone", "--wait", "--sql",
				"ALTER TABLE " + workload.Table + " MODIFY written_at DECIMAL(20) NOT NULL",
			}
			if out, err := fx.Try(alter...); !strings.Contains(fmt.Sprint(out, err), "upgrade it first") {
				t.Fatalf("with an old replica: %s (%v)", out, err)
			}
			fx.wantColumnTypes("bigint")
			fx.newWorkflows()

			fx.applyMix(versionMix{[2]binaryVersion{n, o}, o, [3]binaryVersion{n, n}})
			fx.Pelorus(alter...)
			id := strings.Fields(strings.Split(fx.Pelorus("migration", "list"), "\n")[1])[0]
			fx.Pelorus("local", "restart", fx.controls[0], "--bin", fx.binaries[newer], "--dir", fx.Dir)
			fx.waitHealthy()
			fx.Pelorus("migration", "cutover", id, "--wait")
			fx.Pelorus("migration", "complete", id, "--wait")
			fx.wantColumnTypes("decimal")
			fx.checkClients(0, "during the schema change")
			fx.checkHistory()
		})
	}
}

// wantColumnTypes waits until the workload's time column has the given type and no helper table has
// a copy of it.
func (fx *fixture) wantColumnTypes(want string) {
	fx.t.Helper()
	fx.WaitFor("a column of type "+want, func() error {
		var got string
		err := fx.gateways[0].db.QueryRowContext(fx.t.Context(), "SELECT GROUP_CONCAT(data_type) FROM "+
			"information_schema.columns WHERE table_schema = DATABASE() AND column_name = 'written_at'").Scan(&got)
		if err == nil && got != want {
			err = fmt.Errorf("got %s", got)
		}
		return err
	})
}
