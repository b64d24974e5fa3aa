package failover

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestAgentRepairsServer covers faults that an agent repairs without the orchestrator.
func TestAgentRepairsServer(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{}, func(fx *fixture) {
		fx.startWorkload()
		fx.step("crash after the relay log was deleted", func(fx *fixture) { loseRelayLog(fx, func() {}) })
		fx.step("the same, followed by a reparent", func(fx *fixture) {
			next := fx.otherReplica(fx.replica())
			loseRelayLog(fx, func() { fx.Pelorus("reparent", "planned", shardPath, "--new-primary", next) })
		})
		fx.checkHistory()
		if fx.Flavor == servers.MariaDB {
			fx.step("former primary under a global read lock", replaceLockedPrimary)
		}
		fx.step("locked application account", func(fx *fixture) {
			fx.exec(fx.primary(), "SET sql_log_bin = 0", "ALTER USER "+fx.creds.App.User+" ACCOUNT LOCK")
			unlocked := "mysql.user WHERE account_locked = 'N'"
			if fx.Flavor == servers.MariaDB {
				unlocked = `mysql.global_priv WHERE priv LIKE '%"account_locked":false%'`
			}
			fx.waitRows(fx.primary(), unlocked+" AND user = '"+fx.creds.App.User+"'", 1)
		})
	})
}

func replaceLockedPrimary(fx *fixture) {
	old := fx.primary()
	err := fx.server(old).Session(fx.t.Context(), func(c *dba.Conn) error {
		if err := c.Exec(fx.t.Context(), "FLUSH TABLES WITH READ LOCK"); err != nil {
			return err
		}
		fx.Pelorus("reparent", "emergency", shardPath)
		fx.waitHealthy() // the agent must end this session to replicate
		return nil
	})
	if err != nil {
		fx.t.Fatal(err)
	}
}

// loseRelayLog leaves a replica as a crash in the middle of RESET REPLICA does, and restarts it.
func loseRelayLog(fx *fixture, whileDown func()) {
	alias := fx.replica()
	dir, err := fx.queryValue(alias, "SELECT @@datadir")
	if err != nil {
		fx.t.Fatal(err)
	}
	fx.Kill("tablet-" + alias)
	fx.Kill("mysqld-" + alias)
	files, err := filepath.Glob(filepath.Join(dir, "relay.*"))
	for _, file := range files {
		err = errors.Join(err, os.Remove(file))
	}
	if err != nil || len(files) == 0 {
		fx.t.Fatalf("removed %v: %v", files, err)
	}
	whileDown()
	fx.Pelorus("local", "restart", "tablet-"+alias, "--dir", fx.Dir)
	fx.waitHealthy()
	fx.waitWrites(20)
}
