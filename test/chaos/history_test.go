package chaos

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/history"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestEachMechanismIsNeeded aims a fault at each isolation mechanism. The history must be clean
// with the mechanism, and must show its anomaly without it.
func TestEachMechanismIsNeeded(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const cleanRounds, maxRounds = 3, 50
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := bank.StartCluster(t,
				bank.Options{Flavor: flavor, Gateways: 2, Failpoints: true, Tables: history.Tables()})
			for _, m := range []struct {
				off     txn.Fault
				anomaly history.Anomaly
				fault   func(*cluster.Cluster, *history.Recorder)
			}{
				{txn.NoHold, history.LostUpdate, killGatewayAfterDecision},
				{txn.NoWait, history.StaleRead, loseParticipants},
				{txn.NoGate, history.FracturedRead, func(*cluster.Cluster, *history.Recorder) {}},
			} {
				t.Run(string(m.off), func(t *testing.T) {
					c := c.For(t)
					recorder := history.Start(t, bank.Gateways(t, c)...)
					for range cleanRounds {
						m.fault(c, recorder)
						requireNone(t, anomalies(t, c, recorder))
					}
					c.Failpoint(string(m.off))
					// A replay refuses to overwrite a change, unless an operator accepts that.
					if m.off == txn.NoHold {
						var operator sync.WaitGroup
						t.Cleanup(operator.Wait)
						operator.Go(func() {
							for retry.Sleep(t.Context(), time.Second) == nil {
								_ = bank.AcceptDifferences(c) // usually there is none
							}
						})
					}
					for round := 1; round <= maxRounds; round++ {
						m.fault(c, recorder)
						if found := anomalies(t, c, recorder)[m.anomaly]; len(found) > 0 {
							t.Logf("round %d without the mechanism: %s: %s", round, m.anomaly, found[0])
							return
						}
					}
					t.Errorf("no %s in %d rounds without the mechanism", m.anomaly, maxRounds)
				})
				bank.WaitResolved(c)
			}
		})
	}
}

// loseParticipants leaves the next commits to recovery. The fault must end, because a gateway
// refuses a consistent snapshot of the rows of a commit that still awaits its replay.
func loseParticipants(c *cluster.Cluster, r *history.Recorder) {
	const affectedWrites = 20
	c.Failpoint(string(txn.LoseParticipants))
	defer c.ClearFailpoint(string(txn.LoseParticipants))
	before, _ := r.Counts()
	c.WaitFor("writes that lose their participants", func() error {
		if writes, _ := r.Counts(); writes < before+affectedWrites {
			return fmt.Errorf("%d new writes", writes-before)
		}
		return nil
	})
}

func killGatewayAfterDecision(c *cluster.Cluster, _ *history.Recorder) {
	before := len(c.Running())
	c.Failpoint("kill-decided")()
	c.WaitFor("the gateway to exit", func() error {
		if n := len(c.Running()); n >= before {
			return fmt.Errorf("%d processes are running", n)
		}
		return nil
	})
	c.Up()
}

// anomalies waits for more writes and snapshots, and then checks the history.
func anomalies(t *testing.T, c *cluster.Cluster, r *history.Recorder) (found map[history.Anomaly][]string) {
	t.Helper()
	const progress = 20
	oldWrites, oldSnapshots := r.Counts()
	c.WaitFor("the history to grow", func() (err error) {
		writes, snapshots := r.Counts()
		if writes < oldWrites+progress || snapshots < oldSnapshots+progress/4 {
			return fmt.Errorf("%d new writes and %d new snapshots", writes-oldWrites, snapshots-oldSnapshots)
		}
		if found, err = r.Check(t.Context()); err == nil {
			t.Logf("checked %d writes and %d snapshots", writes, snapshots)
		}
		return err
	})
	return found
}

func requireNone(t *testing.T, found map[history.Anomaly][]string) {
	t.Helper()
	for anomaly, list := range found {
		t.Errorf("%s, %d times:\n%s", anomaly, len(list), strings.Join(list[:min(len(list), 10)], "\n"))
	}
	if len(found) > 0 {
		t.FailNow()
	}
}
