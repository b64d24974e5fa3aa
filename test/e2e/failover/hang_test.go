package failover

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// TestHungServer pauses servers while their agents keep running.
func TestHungServer(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{shortLease: true}, func(fx *fixture) {
		fx.startWorkload()
		fx.step("a slow primary is kept", stutterPrimary)
		fx.step("a hung primary is replaced", hangPrimary)
		fx.step("a hung replica is restarted", func(fx *fixture) {
			alias := fx.replica()
			pid := fx.pauseServer(alias)
			fx.WaitFor("a new server process", func() error {
				if s := fx.status(alias).GetServer(); int(s.GetPid()) == pid || !s.GetResponding() {
					return fmt.Errorf("server status: %v", s)
				}
				return nil
			})
			fx.waitHealthy()
		})
		fx.checkHistory()
		fx.step("without semi-sync", func(fx *fixture) {
			fx.Pelorus("keyspace", "set", keyspace, "--durability", "none")
			old := fx.primary()
			fx.pauseServer(old)
			fx.WaitFor("a write", func() error {
				if fx.primary() == old {
					return fmt.Errorf("%s is still primary", old)
				}
				_, err := fx.db.Exec("CREATE TABLE IF NOT EXISTS after_hang (id INT PRIMARY KEY)")
				return err
			})
		})
	})
}

// pauseServer stops a server's process until the test ends, and returns its PID.
func (fx *fixture) pauseServer(alias string) int {
	fx.t.Helper()
	pid, running := fx.Running()["mysqld-"+alias]
	if !running || syscall.Kill(pid, syscall.SIGSTOP) != nil {
		fx.t.Fatalf("the server of %s is not running", alias)
	}
	fx.t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) }) // its agent may have killed it
	return pid
}

func hangPrimary(fx *fixture) {
	before, old := fx.recoveryIDs(), fx.primary()
	fx.pauseServer(old)
	fx.waitFailover(old, before, "primary_hung")
	fx.waitHealthy()
}

// stutterPrimary lets the primary run only briefly between pauses that add up to three hang
// timeouts.
func stutterPrimary(fx *fixture) {
	before := fx.recoveryIDs()
	for range 9 {
		pid := fx.pauseServer(fx.primary())
		pause := leadership.HangTimeout(leadership.LeaseTTL) / 3
		if err := errors.Join(retry.Sleep(fx.t.Context(), pause), syscall.Kill(pid, syscall.SIGCONT),
			retry.Sleep(fx.t.Context(), 100*time.Millisecond)); err != nil {
			fx.t.Fatal(err)
		}
		fx.waitWrites(1)
	}
	if now := fx.recoveryIDs(); !slices.Equal(now, before) {
		fx.t.Errorf("recoveries ran: %s", fx.Pelorus("orchestrator", "recovery", "list"))
	}
}
