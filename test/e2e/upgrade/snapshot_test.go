package upgrade

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/release"
)

// TestSnapshotNeedsNewRoles checks that an older control node or agent causes an error, and not an
// empty snapshot or an empty schema.
func TestSnapshotNeedsNewRoles(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, r := range release.Supported(t) {
		if r.Version != "0.2.0" {
			continue
		}
		c := cluster.Start(t, cluster.Options{
			Bin: r.Binary(t), Args: []string{"--keyspace=shop", "--shards=-", "--replicas=0"},
		})
		c.Pelorus("schema", "apply", "shop", "--sql", "CREATE TABLE t (id INT PRIMARY KEY)")
		refused := func(role string, args ...string) {
			t.Helper()
			if out, err := c.Try(args...); err == nil || !strings.Contains(err.Error(), role) ||
				!strings.Contains(err.Error(), "upgrade it") || strings.Contains(out, `"done"`) {
				t.Errorf("%q with an older %s: %s, %v", args, role, out, err)
			}
		}
		refused("control node", "changes", "shop", "--snapshot")
		c.Pelorus("local", "restart", "control-1", "--bin", cluster.Binary(t), "--dir", c.Dir)
		refused("agent", "changes", "shop", "--snapshot")
		refused("agent", "schema", "diff", "shop")
	}
}
