package chaos

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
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
			options := history.Options{Interval: 200 * time.Millisecond, Trigger: true}
			recorder := history.StartWith(t, options, bank.Gateways(t, c)...)
			faults, rng, kills := nemesis.New(t, c, bank.Keyspace), testenv.Rand(t, "faults"), 0
			faults.WaitRecovered()
			for round := 1; round <= rounds; round++ {
				shard, isPlanned, before := rng.IntN(2), rng.IntN(2) == 0, recoveredCommits(t, c)
				if isPlanned {
					c.Pelorus("reparent", "planned", bank.Keyspace+"/"+bank.Shards()[shard])
				} else {
					kills++
					killParticipant(t, c, shard)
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
			if kills > 3 && recoveredCommits(t, c) == 0 {
				t.Error("no kill has caused a replay")
			}
		})
	}
}

// killParticipant kills the server of a shard's primary while it has a redo record. A kill at a
// random moment rarely meets one, so the decisions of the other shard are blocked until then.
func killParticipant(t *testing.T, c *cluster.Cluster, shard int) {
	var participant, coordinator devcluster.Process
	for _, p := range c.PrimaryServers() {
		if p.Shard == bank.Shards()[shard] {
			participant = p
		} else {
			coordinator = p
		}
	}
	creds, err := credentials.Load(filepath.Join(c.Dir, "credentials.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	blocker, err := client.Dial(t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", coordinator.Port), User: creds.DBA.User,
		Password: creds.DBA.On(coordinator).Secret(),
		InitSQL:  []string{"BEGIN", "SELECT COUNT(*) INTO @n FROM _pelorus.decision LOCK IN SHARE MODE"},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer blocker.Close()
	// The first sight of a record may be that of a commit that was already decided.
	earlier := ""
	c.WaitFor("a prepared participant", func() error {
		record, err := c.QueryServer(participant, "SELECT txn_id FROM _pelorus.redo LIMIT 1")
		isWaiting := record != "" && record == earlier
		earlier = record
		if !isWaiting {
			return errors.Join(err, errors.New("no redo record is waiting"))
		}
		return nil
	})
	c.Kill(participant.Name)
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
