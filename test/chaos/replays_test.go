package chaos

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/history"
	"github.com/pelorusdb/pelorus/test/harness/nemesis"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestKillsAndReparents replaces primaries under transactions of many forms. A planned reparent
// must need no replay, and no replay after a crash may be refused or leave an anomaly.
func TestKillsAndReparents(t *testing.T) {
	testenv.Require(t, testenv.Full)
	rounds := setting(t, "PELORUS_CHAOS_ROUNDS", 30)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := bank.StartCluster(t, bank.Options{Flavor: flavor, Gateways: 2, Replicas: 2, Tables: history.Tables()})
			recorder := history.Start(t, bank.Gateways(t, c)...)
			faults, rng, kills := nemesis.New(t, c, bank.Keyspace), testenv.Rand(t, "faults"), 0
			faults.WaitRecovered()
			for round := 1; round <= rounds; round++ {
				shard, isPlanned, before := rng.IntN(2), rng.IntN(2) == 0, recoveredCommits(t, c)
				if isPlanned {
					c.Pelorus("reparent", "planned", bank.Keyspace+"/"+bank.Shards()[shard])
				} else {
					kills++
					faults.Run([]nemesis.Fault{{
						Delay: time.Duration(100+rng.IntN(200)) * time.Millisecond,
						Roles: []string{devcluster.RoleMysqld}, Target: nemesis.Primary, Shard: shard,
					}})
				}
				faults.WaitRecovered()
				requireNone(t, anomalies(t, c, recorder))
				if n := recoveredCommits(t, c) - before; isPlanned && n > 0 {
					t.Errorf("the planned reparent of round %d has left %d commits to the agents", round, n)
				}
			}
			defer recorder.Pause()()
			bank.WaitResolved(c)
			t.Logf("%d kills and %d reparents left %d commits to the agents",
				kills, rounds-kills, recoveredCommits(t, c))
		})
	}
}

// recoveredCommits counts the transactions that agents have committed.
func recoveredCommits(t *testing.T, c *cluster.Cluster) (n int) {
	for _, p := range c.Processes() {
		if p.Role != devcluster.RoleTablet {
			continue
		}
		log, err := os.ReadFile(p.Log)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, "msg=txn_resolved") && strings.Contains(line, "decision=commit") {
				n++
			}
		}
	}
	return n
}
