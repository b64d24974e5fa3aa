package site

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCluster checks that a multi-host cluster works and that its hosts can be queried, signaled
// and partitioned.
func TestCluster(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := Start(t, Options{Flavor: flavor, Replicas: 1})
			db := c.DB(0, Keyspace)
			for _, q := range []string{"CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)"} {
				if _, err := db.Exec(q); err != nil {
					t.Fatal(err)
				}
			}
			r, err := c.PrimaryTerm("-")
			if err != nil || r.Term != 1 || r.Primary != "zone1-101" {
				t.Fatalf("the primary term is %+v: %v", r, err)
			}
			replica := c.Server("zone1-102")
			rows := func() error {
				var n int
				err := replica.QueryRow("SELECT COUNT(*) FROM " + Keyspace + ".t").Scan(&n)
				if err == nil && n != 1 {
					err = fmt.Errorf("%d rows", n)
				}
				return err
			}
			c.WaitFor("the row on the replica", rows)

			old := c.Pid("zone1-102", Server)
			c.Signal("zone1-102", syscall.SIGKILL, Server)
			c.WaitFor("the replica's server to restart", func() error {
				if now := c.Pid("zone1-102", Server); now == 0 || now == old {
					return errors.New("its agent has not started it")
				}
				return rows()
			})

			control := c.Host("control-1")
			c.Lan.Between([]*lan.Host{control}, c.Lan.Others(control), lan.Link{Down: true})
			if _, err := c.Try("tablet", "status", "zone1-101", "--timeout", "1s"); err == nil {
				t.Error("control reached an agent across a partition")
			}
			c.Lan.ResetLinks()
			c.WaitFor("control to reach the agent", func() error {
				_, err := c.Try("tablet", "status", "zone1-101")
				return err
			})
		})
	}
}
