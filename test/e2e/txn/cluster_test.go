package txn

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestTransfersInFullCluster is like TestTransfersUnderRandomFaults but uses a complete cluster and
// a standard driver. It sends SIGKILL to gateway processes and, in the full tier, to servers.
func TestTransfersInFullCluster(t *testing.T) {
	forEachFlavor(t, func(t *testing.T, flavor string) {
		if flavor == servers.MySQL {
			testenv.Require(t, testenv.Full)
		}
		runClusterBank(t, flavor)
	})
}

func runClusterBank(t *testing.T, flavor string) {
	c := bank.StartCluster(t, bank.Options{Flavor: flavor, Gateways: 1, Replicas: 0})
	lock := func(id int) string { return fmt.Sprintf("SELECT * FROM account WHERE id = %d FOR UPDATE", id) }
	runDeadlock(t, bank.Gateways(t, c), contender{holds: []string{lock(1)}, waits: lock(4)},
		contender{holds: []string{lock(4)}, waits: lock(1)})
	load := bank.StartLoad(t, bank.Gateways(t, c)...)
	rng := testenv.Rand(t, "faults")
	roles := []string{devcluster.RoleGateway, devcluster.RoleGateway}
	if testenv.AtLeast(testenv.Full) {
		roles = slices.Repeat([]string{devcluster.RoleGateway, devcluster.RoleMysqld}, 4)
		rng.Shuffle(len(roles), func(i, j int) { roles[i], roles[j] = roles[j], roles[i] })
	}
	for _, role := range roles {
		load.WaitProgress(c)
		c.Kill(pickProcess(c, role, rng))
		if role == devcluster.RoleGateway { // a server is restarted by its agent
			c.Up()
		}
	}
	load.WaitProgress(c)
	load.Stop()
	c.Up()
	load.Audit(t, c)
	for _, verb := range []string{"show", "retry", "discard"} {
		if _, err := c.Try("queries", "transaction", verb, "bank/-80", "none"); err == nil ||
			!strings.Contains(err.Error(), "no redo record for this transaction") {
			t.Errorf("%s of a nonexistent transaction: %v", verb, err)
		}
	}
}

// pickProcess returns the name of a random running process with the given role. It waits for one,
// because servers may be restarting.
func pickProcess(c *cluster.Cluster, role string, rng *rand.Rand) string {
	var names []string
	c.WaitFor("a process of role "+role, func() error {
		running := c.Running()
		for _, p := range c.Processes() {
			if _, ok := running[p.Name]; ok && p.Role == role {
				names = append(names, p.Name)
			}
		}
		if len(names) == 0 {
			return errors.New("none is running")
		}
		return nil
	})
	return names[rng.IntN(len(names))]
}
