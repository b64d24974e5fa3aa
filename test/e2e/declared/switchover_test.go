package declared

import (
	"errors"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSwitchoverOnSignal stops tablets that are in service, as the shutdown of their host does.
func TestSwitchoverOnSignal(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := start(t, cluster.Options{Flavor: flavor, Config: file("shards: 1")})
			f.underLoad(func() {
				// The first is the primary, and one of the others is its successor.
				for _, alias := range []string{"zone1-101", "zone1-102", "zone1-103"} {
					agent, server := "tablet-"+alias, "mysqld-"+alias
					before := f.Running()
					if before[agent] == 0 || syscall.Kill(before[agent], syscall.SIGUSR1) != nil {
						t.Fatalf("%s is not running", agent)
					}
					f.WaitFor("the exit of "+agent, func() error {
						if now := f.Running(); now[agent] == before[agent] || now[server] == before[server] {
							return errors.New("it or its server still runs")
						}
						return nil
					})
					f.Up()
				}
			}, "shop@replica")
			f.wantNoRecovery()
		})
	}
}
