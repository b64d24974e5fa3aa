package txn

import (
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

func errnoOf(err error) uint16 {
	if my, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return my.Number
	}
	return 0
}

// contender is a transaction that takes locks and then waits for others.
type contender struct {
	holds []string
	waits string
	args  []any
}

func increment(table, column string, ids ...any) string {
	list := fmt.Sprint(ids[0])
	for _, id := range ids[1:] {
		list += fmt.Sprint(", ", id)
	}
	return fmt.Sprintf("UPDATE %s SET %s = %[2]s + 1 WHERE id IN (%s)", table, column, list)
}

// runDeadlock spreads the contenders over the gateways. Exactly one must get error 1213, and the
// others must commit. It returns the victim's index.
func runDeadlock(t *testing.T, gateways []*sql.DB, contenders ...contender) (victim int) {
	t.Helper()
	sessions := make([]session, len(contenders))
	for i, c := range contenders {
		sessions[i] = open(t, gateways[i%len(gateways)])
		sessions[i].exec("SET autocommit = 0, innodb_lock_wait_timeout = 60")
		sessions[i].exec(c.holds...)
	}
	began, results := time.Now(), make([]chan error, len(contenders))
	for i, c := range contenders {
		results[i] = make(chan error, 1)
		go func() {
			err := <-sessions[i].start(c.waits, c.args...)
			if err == nil { // a victim must release its locks without a ROLLBACK
				err = <-sessions[i].start("COMMIT")
			}
			results[i] <- err
		}()
	}
	victim = -1
	for i := range results {
		if err := <-results[i]; errnoOf(err) == 1213 && victim < 0 {
			victim = i
		} else if err != nil {
			t.Fatalf("transaction %d: %v", i, err)
		}
	}
	if victim < 0 {
		t.Fatal("no transaction got error 1213")
	}
	t.Logf("transaction %d was the victim; all ended after %v", victim, time.Since(began).Round(time.Millisecond))
	sessions[victim].exec("COMMIT") // it must have nothing left to commit
	return victim
}

func testDeadlocks(t *testing.T, c *cluster.Cluster) {
	add := func(ids ...any) string { return increment("counter", "n", ids...) }
	cross := func(hold, wait int) contender { return contender{holds: []string{add(hold)}, waits: add(wait)} }
	reader := func(suffix string, hold, wait int) contender {
		return contender{
			holds: []string{fmt.Sprint("SELECT n FROM counter WHERE id = ", hold, suffix)},
			waits: add(wait, wait+2),
		}
	}
	const prepared = "UPDATE counter SET n = n + 1 WHERE id = ?"
	for name, contenders := range map[string][]contender{
		"two":   {cross(1, 4), cross(4, 1)},
		"four":  {cross(1, 4), cross(4, 2), cross(2, 6), cross(6, 1)},
		"local": {cross(1, 4), cross(4, 2), cross(2, 1)}, // the last uses one shard
		"prepared": {
			{holds: []string{add(1)}, waits: prepared, args: []any{4}},
			{holds: []string{add(4)}, waits: prepared, args: []any{1}},
		},
		"scatter":   {{holds: []string{add(1)}, waits: add(2, 4)}, {holds: []string{add(4)}, waits: add(1, 6)}},
		"exclusive": {reader(" FOR UPDATE", 1, 4), reader(" FOR UPDATE", 4, 1)},
		"shared":    {reader(" LOCK IN SHARE MODE", 1, 4), reader(" LOCK IN SHARE MODE", 4, 1)},
	} {
		for n := 1; n <= 2; n++ {
			t.Run(fmt.Sprintf("%s on %d gateways", name, n), func(t *testing.T) {
				gateways := bank.Gateways(t, c)[:n]
				s := open(t, gateways[0])
				s.exec("UPDATE counter SET n = 0")
				runDeadlock(t, gateways, contenders...)
				want := 2 * (len(contenders) - 1)
				if name == "scatter" {
					want = 3
				}
				if got := s.column("SELECT SUM(n) FROM counter"); got != fmt.Sprint(want) {
					t.Errorf("%s increments were committed, want %d", got, want)
				}
			})
		}
	}
}

// testLongWait checks that a chain of waits across shards and gateways is left alone.
func testLongWait(t *testing.T, c *cluster.Cluster) {
	gateways := bank.Gateways(t, c)
	add := func(ids ...any) string { return increment("counter", "n", ids...) }
	head, middle, tail := open(t, gateways[0]), open(t, gateways[1]), open(t, gateways[0])
	head.exec("BEGIN", add(3, 4))
	middle.exec("BEGIN", add(1))
	tail.exec("BEGIN", add(6))
	second, third := middle.start(add(4)), tail.start(add(1))
	head.exec("SELECT SLEEP(3) FROM counter WHERE id = 3", "COMMIT")
	if err := errors.Join(<-second, <-middle.start("COMMIT"), <-third, <-tail.start("COMMIT")); err != nil {
		t.Error(err)
	}
}
