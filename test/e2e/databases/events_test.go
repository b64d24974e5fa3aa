package databases

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestEventsAcrossSwitches alters events as soon as a move or a reshard has switched their
// database. The rest of the workflow must not undo that, and other events must keep their status.
// No switch may repeat an event's last execution.
func TestEventsAcrossSwitches(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o := operator{t: t, Cluster: cluster.Start(t, cluster.Options{
				Flavor: flavor, Args: []string{"--keyspace", "shop", "--shards", "-80,80-", "--replicas", "0"},
			})}
			const never = " ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' "
			db := o.tenant("timed", "INSERT INTO item (n) VALUES (0)",
				"CREATE EVENT ticking ON SCHEDULE EVERY 1 SECOND DO UPDATE item SET n = n + 1",
				"CREATE EVENT dormant"+never+"DISABLE DO DO 1", "CREATE EVENT started"+never+"DO DO 1",
				"CREATE EVENT stopped"+never+"DO DO 1")

			_, other := o.shards("timed")
			o.run("database move timed --no-switch --wait --to-shard=" + other)
			move := o.show("timed").GetMove()
			o.alterEventsDuring(db, "workflow switch-traffic --wait "+move)
			o.alterEventsDuring(db, "workflow reverse-traffic --wait "+move)
			o.run("workflow cancel --wait " + move)

			o.run("local add-shards --replicas 0 --dir " + o.Dir + " shop -- -")
			o.run("reshard create shop.merge --wait --source-shards=-80,80- --target-shards=-")
			o.alterEventsDuring(db, "reshard switch-traffic --wait shop.merge")
			o.alterEventsDuring(db, "reshard reverse-traffic --wait shop.merge")
			o.expireEventsDuring("reshard switch-traffic --wait shop.merge",
				"reshard reverse-traffic --wait shop.merge", "reshard switch-traffic --wait shop.merge")
		})
	}
}

// alterEventsDuring runs a command that takes the database timed to another server.
func (o operator) alterEventsDuring(db *sql.DB, command string) {
	o.exec(db, "ALTER EVENT started DISABLE", "ALTER EVENT stopped ENABLE")
	number := func(query string) (n int64, err error) {
		err = db.QueryRowContext(o.t.Context(), query).Scan(&n)
		return n, err
	}
	const serverOfRows = "SELECT @@port FROM item"
	before, err := number(serverOfRows)
	if err != nil {
		o.t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(o.t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := o.Try(strings.Fields(command)...)
		if err != nil {
			cancel()
		}
		ended <- err
	}()
	for retry.Sleep(ctx, 10*time.Millisecond) == nil {
		if now, err := number(serverOfRows); err == nil && now != before {
			o.exec(db, "ALTER EVENT started ENABLE", "ALTER EVENT stopped DISABLE")
			break
		}
	}
	if err := <-ended; err != nil {
		o.t.Fatalf("%s: %v", command, err)
	}

	o.want(db, "SELECT GROUP_CONCAT(event_name ORDER BY event_name) FROM information_schema.events "+
		"WHERE event_schema = 'timed' AND status = 'ENABLED'", "started,ticking")
	ticks, err := number("SELECT n FROM item")
	if err != nil {
		o.t.Fatal(err)
	}
	o.WaitFor("an execution after "+command, func() error {
		if now, err := number("SELECT n FROM item"); err != nil || now == ticks {
			return errors.Join(errors.New("the event has not run"), err)
		}
		return nil
	})
}

// expireEventsDuring schedules last executions for each second while commands switch the database.
// A server disables such an event without an entry in its binlog. Each kind of schedule has a
// database of its own, so that one does not make the switch read the other.
func (o operator) expireEventsDuring(commands ...string) {
	const seconds = 20
	schedules := map[string]string{
		"once":   "AT NOW() + INTERVAL ? SECOND",
		"ending": "EVERY 1 DAY STARTS NOW() + INTERVAL ? SECOND ENDS NOW() + INTERVAL 1 HOUR",
	}
	databases := map[string]*sql.DB{}
	for name := range schedules {
		databases[name] = o.tenant(name, "CREATE TABLE execution (id INT AUTO_INCREMENT PRIMARY KEY, event INT)")
	}
	for i := 1; i <= seconds; i++ {
		for name, schedule := range schedules {
			o.exec(databases[name], strings.ReplaceAll("CREATE EVENT last_? ON SCHEDULE "+schedule+
				" ON COMPLETION PRESERVE DO INSERT INTO execution (event) VALUES (?)", "?", strconv.Itoa(i)))
		}
	}
	end := time.Now().Add((seconds + 2) * time.Second)
	for _, command := range commands {
		o.run(command)
	}
	if err := retry.Sleep(o.t.Context(), time.Until(end)); err != nil {
		o.t.Fatal(err)
	}
	for name, db := range databases {
		o.want(db, "SELECT COUNT(*) > 0 FROM "+name+".execution", "1")
		o.want(db, "SELECT COUNT(*) - COUNT(DISTINCT event) FROM "+name+".execution", "0")
	}
}
