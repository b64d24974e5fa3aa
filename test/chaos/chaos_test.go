package chaos

import (
	"os"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/history"
	"github.com/pelorusdb/pelorus/test/harness/nemesis"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// roundsPerCheck is the number of rounds that run without waiting for the cluster to recover.
const roundsPerCheck = 5

// TestOverlappingFaults kills and pauses processes under cross-shard transfers and CPU pressure.
// The cluster has the production lease and orchestrator settings, and gets no operator commands.
// A second workload records a history, which must have no isolation anomalies.
func TestOverlappingFaults(t *testing.T) {
	testenv.Require(t, testenv.Full)
	rounds, threads := setting(t, "PELORUS_CHAOS_ROUNDS", 30), setting(t, "PELORUS_CHAOS_CPU", runtime.GOMAXPROCS(0))
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := bank.StartCluster(t, bank.Options{
				Flavor: flavor, Gateways: 2, Controls: 2, Replicas: 2, ShortLease: true, Tables: history.Tables(),
			})
			load := bank.StartLoad(t, bank.Gateways(t, c)...)
			recorder := history.Start(t, bank.Gateways(t, c)...)
			faults := nemesis.New(t, c, bank.Keyspace)
			faults.WaitRecovered()
			load.WaitProgress(c)
			rng, duringFaults := testenv.Rand(t, "faults"), int64(0)
			for round := 1; round <= rounds; round++ {
				before := load.Commits()
				func() {
					defer nemesis.LoadCPU(threads)()
					faults.Run(nemesis.PlanRound(rng))
				}()
				duringFaults += load.Commits() - before
				if round%roundsPerCheck == 0 || round == rounds {
					t.Logf("round %d: %d failovers, %d transfers during rounds",
						round, faults.Reparents(), duringFaults)
					check(t, c, faults, load)
					requireNone(t, anomalies(t, c, recorder))
				}
			}
			if n := faults.Reparents(); n < max(1, rounds/roundsPerCheck) || duringFaults < int64(rounds) {
				t.Errorf("the test is inconclusive: %d rounds had %d failovers and %d transfers",
					rounds, n, duringFaults)
			}
		})
	}
}

// check waits for the cluster to recover under load, and then verifies its data.
func check(t *testing.T, c *cluster.Cluster, faults *nemesis.Nemesis, load *bank.Load) {
	t.Helper()
	began := time.Now()
	faults.WaitRecovered()
	load.WaitProgress(c)
	t.Logf("recovered %.1f s after the last fault ended", time.Since(began).Seconds())
	defer load.Pause()()
	load.Audit(t, c)
	if t.Failed() {
		t.FailNow()
	}
	faults.WaitReplicasEqual("account", "log")
}

// setting returns the value of a numeric environment variable, or fallback if it is not set.
func setting(t *testing.T, name string, fallback int) int {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 {
		t.Fatalf("%s must be a number that is not negative, but is %q", name, text)
	}
	return n
}
