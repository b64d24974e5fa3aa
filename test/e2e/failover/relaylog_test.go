package failover

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestTwoOfThreeReturn kills the primary together with the only replica that acknowledged some
// rows, which it has not applied. The shard must recover with those rows once two tablets run.
func TestTwoOfThreeReturn(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Setenv("PELORUS_TABLET_MAX_APPLIER_WAIT", "0") // a table lock keeps rows in the relay log
	forEachFlavor(t, options{shortLease: true}, func(fx *fixture) {
		fx.step("the replica returns after a refused failover", func(fx *fixture) {
			_, holder, other := fx.killWithRowsInRelayLog("refused")
			fx.Pelorus("local", "restart", other, "--dir", fx.Dir)
			fx.WaitFor("a refused failover", func() error {
				_, err := fx.Try("reparent", "emergency", keyspace+"/"+shard)
				if err == nil {
					fx.t.Fatal("the failover succeeded without the acknowledged rows")
				}
				if strings.Contains(err.Error(), holder) {
					return nil
				}
				return err
			})
			fx.checkReturn("refused", holder)
		})
		fx.step("all die and both replicas return", func(fx *fixture) {
			_, holder, other := fx.killWithRowsInRelayLog("replicas")
			fx.Kill("mysqld-" + other)
			fx.checkReturn("replicas", holder, other)
		})
		fx.step("all die and the primary returns with the other replica", func(fx *fixture) {
			primary, _, other := fx.killWithRowsInRelayLog("former")
			fx.Kill("mysqld-" + other)
			fx.checkReturn("former", other, primary)
		})
	})
}

// killWithRowsInRelayLog creates a table with ten acknowledged rows that only the primary and the
// relay log of holder contain. It kills all agents and the servers of those two tablets.
func (fx *fixture) killWithRowsInRelayLog(table string) (primary, holder, other string) {
	fx.t.Helper()
	ctx := fx.t.Context()
	fx.Up()
	fx.waitHealthy()
	primary, holder = fx.primary(), fx.replica()
	for _, p := range fx.Processes() {
		if p.Tablet != "" && p.Tablet != primary && p.Tablet != holder {
			other = p.Tablet
		}
	}
	table = keyspace + "." + table
	fx.exec(primary, "CREATE TABLE "+table+" (id SERIAL)")
	fx.WaitFor("the table to replicate", func() error {
		_, err := fx.queryValue(holder, "SELECT COUNT(*) FROM "+table)
		return err
	})
	fx.Kill("tablet-" + other)
	fx.exec(other, "STOP REPLICA IO_THREAD")
	err := fx.server(holder).Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, "LOCK TABLES "+table+" READ"); err != nil {
			return err
		}
		for range 10 {
			fx.exec(primary, "INSERT INTO "+table+" VALUES ()")
		}
		for _, name := range []string{
			"tablet-" + holder, "mysqld-" + holder, "tablet-" + primary, "mysqld-" + primary,
		} {
			fx.Kill(name)
		}
		return nil
	})
	if err != nil {
		fx.t.Fatal(err)
	}
	return primary, holder, other
}

// checkReturn starts the agents, and verifies that the shard takes writes and has the ten rows.
func (fx *fixture) checkReturn(table string, aliases ...string) {
	fx.t.Helper()
	for _, alias := range aliases {
		fx.Pelorus("local", "restart", alias, "--dir", fx.Dir)
	}
	fx.WaitFor("a write", func() error {
		_, err := fx.db.ExecContext(fx.t.Context(), fmt.Sprintf("REPLACE INTO %s VALUES (1000)", table))
		return err
	})
	if n, err := fx.queryValue(fx.primary(), "SELECT COUNT(*) FROM "+keyspace+"."+table); err != nil || n != "11" {
		fx.t.Errorf("the primary has %s of 11 rows: %v", n, err)
	}
}
