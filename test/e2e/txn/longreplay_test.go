package txn

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// TestPromotionWaitsForLongReplay kills a participant's primary after the decision. The replay on
// the promoted replica is one statement that outlasts the timeouts of the resolver, the reparent
// and the agent's pass. A write to the row that it reaches last must not be lost.
func TestPromotionWaitsForLongReplay(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const rows = 90 // each takes half a second
	forEachFlavor(t, func(t *testing.T, flavor string) {
		c := bank.StartCluster(t, bank.Options{
			Flavor: flavor, Gateways: 2, Replicas: 2, Failpoints: true, Tables: map[string]string{
				"item": "id int PRIMARY KEY, n int, s varchar(40)",
				"slow": "id int, k int, n int, PRIMARY KEY (id, k)",
			},
		})
		gateways := bank.Gateways(t, c)
		a := open(t, gateways[0])
		values, keys := make([]string, rows), make([]string, rows)
		for i := range values {
			values[i] = fmt.Sprintf("(1, %d, 0)", i+1)
			keys[i] = fmt.Sprint(i + 1)
		}
		old := primaryOf(t, c, "-80")
		a.exec("INSERT INTO item VALUES (4, 0, '')", "INSERT INTO slow VALUES "+strings.Join(values, ", "),
			// Only the replay is slow, because its NOW() is that of the original statement. With
			// USER() in the condition, gateways would fire the trigger, and the replay would not.
			"CREATE TRIGGER pause BEFORE UPDATE ON slow FOR EACH ROW BEGIN DECLARE slept int; "+
				"SET slept = SLEEP(IF(SYSDATE() > NOW() + INTERVAL 1 SECOND, 0.5, 0)); END",
			"BEGIN", claim, "UPDATE slow SET n = 100 WHERE id = 1 AND k IN ("+strings.Join(keys, ", ")+")")
		stopped := c.Failpoint("stop-decided")
		commit := a.start("COMMIT")
		stopped()
		// The trigger needs the statement's time to be more than a second old.
		if err := retry.Sleep(t.Context(), 2*time.Second); err != nil {
			t.Fatal(err)
		}
		c.Kill("tablet-" + old)
		c.Kill("mysqld-" + old)
		signal(t, c.Running()["gateway-1"], syscall.SIGCONT)

		c.WaitFor("a status that names the replay", func() error {
			// The command fails while a shard is down.
			out, err := c.Try("status")
			if report := fmt.Sprint(out, err); !strings.Contains(report, "replay of redo records") {
				return errors.New(report)
			}
			return nil
		})
		last := fmt.Sprintf(" WHERE id = 1 AND k = %d", rows)
		c.WaitFor("the competing write", func() error {
			// The condition makes it safe to repeat the write after an error.
			_, err := gateways[1].ExecContext(t.Context(), "UPDATE slow SET n = n + 1"+last+" AND n IN (0, 100)")
			return err
		})
		t.Logf("COMMIT returned %v", <-commit) // the gateway may have stopped waiting for the replay
		b := open(t, gateways[1])
		c.WaitFor("the commit of the replay", func() error {
			if n := b.column("SELECT COUNT(*) FROM slow WHERE n < 100"); n != "0" {
				return fmt.Errorf("%s rows are missing", n)
			}
			return nil
		})
		if got := b.column("SELECT n FROM slow" + last); got != "101" {
			t.Errorf("the last row has %s, want 101", got)
		}
		promoted := primaryOf(t, c, "-80")
		terms, err := c.QueryServer(serverOf(t, c, promoted), "SELECT COUNT(*) FROM _pelorus.term_marker")
		if terms != "2" {
			t.Errorf("the shard has had %s terms, want 2 (%v)", terms, err)
		}
	})
}

// serverOf returns the server process of a tablet.
func serverOf(t *testing.T, c *cluster.Cluster, alias string) devcluster.Process {
	t.Helper()
	for _, p := range c.Processes() {
		if p.Name == "mysqld-"+alias {
			return p
		}
	}
	t.Fatalf("%s has no server", alias)
	return devcluster.Process{}
}
