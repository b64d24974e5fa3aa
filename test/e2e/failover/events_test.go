package failover

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const ticksTable = "CREATE TABLE ticks (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(20), server BIGINT)"

const disabledEvents = "information_schema.EVENTS WHERE STATUS = 'DISABLED'"

// tickEvent returns the statement that creates an event that inserts its name into ticks.
func tickEvent(definer, name, status string) string {
	return fmt.Sprintf("CREATE %s EVENT %s ON SCHEDULE EVERY 1 SECOND %s DO "+
		"INSERT INTO ticks (name, server) VALUES ('%[2]s', @@server_id)", definer, name, status)
}

// waitRows waits until a FROM clause yields at least n rows, and returns their number.
func (fx *fixture) waitRows(alias, from string, n int) (got int) {
	fx.t.Helper()
	fx.WaitFor(fmt.Sprintf("%d rows of %s on %s", n, from, alias), func() error {
		text, err := fx.queryValue(alias, "SELECT COUNT(*) FROM "+from)
		if got, _ = strconv.Atoi(text); err != nil || got < n {
			return errors.Join(err, fmt.Errorf("got %d; %s", got, fx.status(alias).GetEventsError()))
		}
		return nil
	})
	return got
}

// waitTicks waits until each event runs once more on the given server.
func (fx *fixture) waitTicks(alias string, events ...string) {
	fx.t.Helper()
	for _, name := range events {
		from := keyspace + ".ticks WHERE server = @@server_id AND name = '" + name + "'"
		fx.waitRows(alias, from, fx.waitRows(alias, from, 0)+1)
	}
}

// execAsRoot runs statements with an account that may name root as a definer.
func (fx *fixture) execAsRoot(alias string, statements ...string) {
	fx.t.Helper()
	if fx.Flavor == servers.MariaDB {
		fx.exec(alias, statements...)
		return
	}
	socket, err := fx.queryValue(alias, "SELECT @@socket")
	password := fx.creds.DBA.On(fx.ServerOf(alias)).Secret()
	db := dba.Open(dba.Config{Network: "unix", Addr: socket, User: "root", Password: password})
	defer db.Close()
	if err := errors.Join(err, db.Exec(fx.t.Context(), statements...)); err != nil {
		fx.t.Fatal(err)
	}
}

func TestScheduledEvents(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const root = "DEFINER = root@localhost"
	const definitions = "SELECT GROUP_CONCAT(CONCAT_WS(' ', EVENT_NAME, STATUS, DEFINER, TIME_ZONE, SQL_MODE, STARTS," +
		" CHARACTER_SET_CLIENT, COLLATION_CONNECTION) ORDER BY EVENT_NAME) FROM information_schema.EVENTS"
	const schedulerOff = "DUAL WHERE @@event_scheduler = 'OFF'"
	forEachFlavor(t, options{}, func(fx *fixture) {
		first, second := fx.primary(), fx.replica()
		fx.execAsRoot(first, "USE "+keyspace, ticksTable,
			"SET NAMES latin1, time_zone = '+03:00', sql_mode = 'ANSI_QUOTES'",
			tickEvent("DEFINER = "+fx.creds.App.User, "app", ""), tickEvent(root, "caf\xe9", ""),
			tickEvent(root, "off", "DISABLE"),
			// This event is always running, and would write after a demotion.
			"CREATE "+root+" EVENT slow ON SCHEDULE EVERY 1 SECOND DO BEGIN DO SLEEP(1.5); "+
				"INSERT INTO ticks (name, server) VALUES ('slow', @@server_id); END")
		var want string
		capture := func(fx *fixture) {
			var err error
			if want, err = fx.queryValue(fx.primary(), definitions); err != nil {
				fx.t.Fatal(err)
			}
		}
		check := func(fx *fixture, primary string, running ...string) {
			fx.waitTicks(primary, running...)
			fx.waitHealthy()
			if got, err := fx.queryValue(primary, definitions); err != nil || got != want {
				fx.t.Errorf("definitions: %v\n got %s\nwant %s", err, got, want)
			}
			fx.waitRows(fx.replica(), schedulerOff, 1)
			fx.waitRows(fx.otherReplica(fx.replica()), schedulerOff, 1)
		}
		capture(fx)
		fx.step("switchover and back", func(fx *fixture) {
			for _, next := range []string{second, first} {
				old := fx.primary()
				// With current records, the binlog is not needed. Move the statements out of reach.
				fx.waitRows(next, "_pelorus.meta WHERE SUBSTRING_INDEX(value, ' ', -1) IN "+
					"(SELECT UNIX_TIMESTAMP(LAST_ALTERED) FROM information_schema.EVENTS)", 4)
				for range 5 {
					fx.exec(next, "FLUSH LOCAL BINARY LOGS")
				}
				fx.Pelorus("reparent", "planned", shardPath, "--new-primary", next)
				check(fx, next, "app", "café", "slow")
				if s := fx.status(old); s.GetErrant().GetFiles() > 0 {
					fx.t.Errorf("%s had errant transactions", old)
				}
			}
		})
		fx.step("one-time event just before a switchover", func(fx *fixture) {
			const runs = keyspace + ".ticks WHERE name = 'once'"
			fx.execAsRoot(first, "USE "+keyspace,
				"CREATE "+root+" EVENT once ON SCHEDULE AT NOW() + INTERVAL 1 SECOND "+
					"ON COMPLETION PRESERVE DO INSERT INTO ticks (name) VALUES ('once')")
			fx.waitRows(first, runs, 1)
			for _, next := range []string{second, first} {
				fx.Pelorus("reparent", "planned", shardPath, "--new-primary", next)
				fx.waitTicks(next, "app", "slow")
				fx.waitHealthy()
			}
			if n := fx.waitRows(first, runs, 1); n != 1 {
				fx.t.Errorf("the event has run %d times", n)
			}
			fx.execAsRoot(first, "DROP EVENT "+keyspace+".once")
		})
		fx.step("non-serving shard", func(fx *fixture) {
			fx.Pelorus("shard", "set", shardPath, "--serving=false", "--force")
			fx.waitRows(first, schedulerOff, 1)
			fx.Pelorus("shard", "set", shardPath, "--serving=true")
			fx.waitTicks(first, "app")
		})
		fx.step("crash after changes, with a clone as the successor", func(fx *fixture) {
			fx.Pelorus("tablet", "clone", second, "--from", first, "--wait")
			fx.Pelorus("tablet", "set", fx.otherReplica(second), "--promotion-rule", "must_not")
			fx.waitHealthy()
			fx.execAsRoot(first, "USE "+keyspace, "SET sql_mode = ''", "ALTER EVENT off ENABLE",
				"ALTER EVENT app DISABLE",
				"ALTER EVENT slow RENAME TO renamed", tickEvent(root, "fresh", ""), tickEvent(root, "never", "DISABLE"))
			fx.waitRows(first, disabledEvents+" AND EVENT_NAME = 'app'", 1)
			capture(fx)
			fx.Kill("mysqld-" + first)
			check(fx, second, "off", "fresh", "slow", "café")
		})
		fx.step("restart", func(fx *fixture) {
			fx.Down()
			fx.Up()
			check(fx, fx.primary(), "off")
			fx.Pelorus("verify", keyspace, "--wait")
		})
	})
}

// TestDisableWhileEventIsDue disables an event with a slow commit, during which the scheduler
// chooses it. MySQL then writes the old status back, which must not reach the next primary.
func TestDisableWhileEventIsDue(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const root = "DEFINER = root@localhost"
	forEachFlavor(t, options{}, func(fx *fixture) {
		first, second := fx.primary(), fx.replica()
		// The server reports the last execution in the event's time zone.
		fx.execAsRoot(first, "USE "+keyspace, ticksTable, "SET time_zone = '-08:00'",
			tickEvent(root, "stopped", ""), tickEvent(root, "changed", ""))
		fx.waitTicks(first, "stopped", "changed")
		statements := []string{
			"ALTER EVENT " + keyspace + ".stopped DISABLE", "ALTER EVENT " + keyspace + ".changed COMMENT 'new'",
		}
		if fx.Flavor != servers.MariaDB {
			const delay = "SET GLOBAL binlog_group_commit_sync_delay = "
			statements = slices.Concat([]string{delay + "1000000"}, statements, []string{delay + "0"})
		}
		fx.execAsRoot(first, statements...)
		fx.waitRows(second, "_pelorus.meta WHERE name LIKE 'event:%' AND value LIKE 'DISABLE %'", 1)
		fx.waitRows(first, disabledEvents, 1)

		fx.Pelorus("reparent", "planned", shardPath, "--new-primary", second)
		fx.waitTicks(second, "changed")
		fx.waitRows(second, disabledEvents+" AND EVENT_NAME = 'stopped'", 1)
		if n := fx.waitRows(second, keyspace+".ticks WHERE server = @@server_id AND name = 'stopped'", 0); n > 0 {
			fx.t.Errorf("the disabled event has run %d times on the new primary", n)
		}
	})
}
