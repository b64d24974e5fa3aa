package deploy

import (
	"encoding/json"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestNewHost adds a third host to two shards, each of which has a single source of ACKs.
func TestNewHost(t *testing.T) {
	testenv.Require(t, testenv.Full)
	lan.SkipIfUnsupported(t)
	bin := cluster.Binary(t)
	dist := buildPackages(t, bin)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			j := newJoined(t, flavor, bin, dist)
			for _, h := range j.hosts[:3] {
				j.run(h, "dpkg -i pelorus_*.deb")
			}
			j.run(j.db2, "pelorus host init")
			j.join(j.db1, "--roles tablet")
			j.run(j.db2, `echo 'keyspaces: [{name: commerce, shards: 2, replicas: 1, durability: semi_sync}]' >spec
				pelorus apply --file spec --wait
				echo secret >password
				pelorus user set admin --admin --password-file password
				until pelorus sql --gateway 10.0.0.2:15306 --user admin --password-file password --database commerce \
					-e "CREATE TABLE note (id INT PRIMARY KEY, body TEXT) SHARD BY (id)"; do sleep 1; done
				pelorus host drain db1
				pelorus host undrain db1`)
			t.Log(j.run(j.db2, "pelorus host list"))
			j.underLoad("a new host", func() {
				j.join(j.db3, "--roles tablet")
				j.await("a tablet and a primary on db3", "pelorus host list --json", func(out []byte) bool {
					var hosts []struct {
						Name      string
						Tablets   int
						Primaries []string
					}
					hasShare, total := false, 0
					err := json.Unmarshal(out, &hosts)
					for _, h := range hosts {
						total += h.Tablets
						if h.Name == "db3" {
							hasShare = h.Tablets == 1 && len(h.Primaries) == 1
						}
					}
					return err == nil && hasShare && total == 4
				})
				t.Log(j.run(j.db2, "pelorus cluster spec show --wait; pelorus cluster spec show; pelorus host list"))
			})
		})
	}
}
