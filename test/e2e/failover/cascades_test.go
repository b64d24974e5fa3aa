package failover

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// TestCascadeRecordsFollowThePrimary checks that each primary records the cascades of foreign keys,
// and that its records reach the next one. Package cascades tests their contents.
func TestCascadeRecordsFollowThePrimary(t *testing.T) {
	testenv.Require(t, testenv.Full)
	// Later versions of MySQL log cascades themselves.
	forEachFlavor(t, options{mysql: "mysql-8.4"}, func(fx *fixture) {
		exec := func(sql string) {
			fx.WaitFor(sql, func() error {
				_, err := fx.db.Exec(sql)
				return err
			})
		}
		records := func(alias string) (int, error) {
			text, err := fx.queryValue(alias, "SELECT COUNT(*) FROM _pelorus.cascaded")
			n, parseErr := strconv.Atoi(text)
			return n, errors.Join(err, parseErr)
		}
		awaitNewRecord := func() {
			replica := fx.replica()
			before, err := records(fx.primary())
			if err != nil {
				fx.t.Fatal(err)
			}
			fx.WaitFor("a new record on "+replica, func() error {
				exec("REPLACE INTO parent VALUES (1)")
				exec("REPLACE INTO child VALUES (1, 1)")
				if n, err := records(replica); err != nil || n <= before {
					return errors.Join(err, fmt.Errorf("it has %d", n))
				}
				return nil
			})
		}
		fx.waitHealthy()
		exec("CREATE TABLE parent (id int PRIMARY KEY)")
		exec("CREATE TABLE child (id int PRIMARY KEY, parent int, " +
			"FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE)")
		awaitNewRecord()

		before, _ := records(fx.primary())
		meter := fx.Tally()
		cost := meter.Count(fx.t, func() {
			exec("DELETE FROM parent WHERE id = 1")
			fx.WaitFor("the record", func() error {
				if n, err := records(fx.primary()); err != nil || n <= before {
					return errors.Join(err, fmt.Errorf("there are %d", n))
				}
				return nil
			})
		})
		cost.Expect(fx.t, tally.Counts{Statements: 1, Commits: 1, Servers: 1})
		if err := meter.Close(); err != nil { // before a server dies
			fx.t.Fatal(err)
		}
		// The recorder's sessions are listed only at the moments when they run a statement.
		fx.WaitFor("a list of activity without the snapshot", func() error {
			if out := fx.Pelorus("queries", "activity", "list", "--json"); strings.Contains(out, `"_pelorus"`) {
				return fmt.Errorf("it is %s", out)
			}
			return nil
		})

		fx.Pelorus("reparent", "planned", keyspace+"/"+shard, "--new-primary", fx.replica())
		fx.waitHealthy()
		awaitNewRecord()

		old := fx.primary()
		recoveries := fx.recoveryIDs()
		fx.startWorkload()
		fx.Kill("mysqld-" + old)
		fx.waitFailover(old, recoveries, "primary_server_dead")
		fx.waitHealthy()
		awaitNewRecord()
	})
}
