package gateway

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/testenv"
)

// races lets several sessions write the same values of a unique key at once, each to its own shard.
func (p *insertPair) races(t *testing.T) {
	const workers, values = 6, 20
	for _, c := range []struct {
		table, sql     string
		successes, sum int // per value
	}{
		{"t", "INSERT INTO t VALUES (%d, %d, 1)", 1, 1},
		{"t", "BEGIN; INSERT INTO t VALUES (%d, %d, 1); COMMIT", 1, 1},
		{"t", "INSERT IGNORE INTO t VALUES (%d, %d, 1)", workers, 1},
		{"t", "INSERT INTO t VALUES (%d, %d, 1) ON DUPLICATE KEY UPDATE u = VALUES(u), v = v + 1", workers, workers},
		{"t", "REPLACE INTO t VALUES (%d, %d, 1)", workers, 1},
		{"owner", "INSERT INTO owner VALUES (%d, %d, 1) ON DUPLICATE KEY UPDATE v = v + 1", workers, workers},
	} {
		p.createTable(t, c.table, "(k INT PRIMARY KEY, u VARCHAR(4) UNIQUE, v INT)")
		var successes atomic.Int64
		var wg sync.WaitGroup
		for w := range workers {
			conn := connect(t, p.addr, "shop")
			wg.Go(func() {
				for v := 0; v < values; v++ {
					switch _, err := conn.Exec(t.Context(), fmt.Sprintf(c.sql, v*workers+w, v)); insertErrno(err) {
					case 0:
						successes.Add(1)
					case 1062:
						runLine(conn, "ROLLBACK")
					case 1213: // detected, as among the writers of one value on a single server
						v--
						if !strings.HasPrefix(c.sql, "BEGIN") {
							t.Errorf("%s was not retried: %v", c.sql, err)
						}
					default:
						t.Errorf("%s: %v", c.sql, err)
						return
					}
				}
			})
		}
		wg.Wait()
		got := rows(t, p.open(t, "shop", ""), fmt.Sprintf("SELECT COUNT(*), SUM(v), %d FROM %s",
			successes.Load(), c.table))
		if want := fmt.Sprintf("%d\t%d\t%d\n", values, values*c.sum, values*c.successes); got != want {
			t.Errorf("%s: rows, sum and successes are %q, want %q", c.sql, got, want)
		}
	}
}

// waits checks which writers wait for an open transaction.
func (p *insertPair) waits(t *testing.T) {
	testenv.Require(t, testenv.Full)
	a, b := connect(t, p.addr, "shop"), connect(t, p.addr, "shop")
	for _, key := range []string{"u", "u(2)"} {
		p.createTable(t, "t", "(k INT PRIMARY KEY, u VARCHAR(4), UNIQUE ("+key+"))")
		mustExec(t, b, "INSERT INTO t VALUES (5, 'z'); SET innodb_lock_wait_timeout = 1")
		mustExec(t, a, "BEGIN; INSERT INTO t VALUES (1, 'b'); DELETE FROM t WHERE k = 5")
		for _, u := range []string{"b", "z"} {
			if _, err := b.Exec(t.Context(), "INSERT INTO t VALUES (4, '"+u+"')"); insertErrno(err) != 1205 {
				t.Errorf("key %s: the undecided value %s gave %v, want a timeout", key, u, err)
			}
		}
		// Neighboring values on either shard do not wait.
		mustExec(t, b, "SET innodb_lock_wait_timeout = DEFAULT; BEGIN; INSERT IGNORE INTO t VALUES (4, 'a'), (2, 'c')")
		mustExec(t, a, "INSERT INTO t VALUES (6, 'aa'), (3, 'ab')")
		outcome := make(chan string, 1)
		go func() { outcome <- runLine(a, "INSERT INTO t VALUES (9, 'a')") }()
		if got := []string{runLine(b, "INSERT INTO t VALUES (7, 'b')"), <-outcome}; !slices.Contains(got,
			"error 1213 40001\n") {
			t.Errorf("key %s: a deadlock gave %q", key, got)
		}
		mustExec(t, a, "ROLLBACK")
		mustExec(t, b, "ROLLBACK")
	}
}

// missingLookupRows changes rows that a backfill has not reached. The writers must not block each
// other.
func (p *insertPair) missingLookupRows(t *testing.T) {
	p.createTable(t, "by_u", "(u VARCHAR(4) PRIMARY KEY, id VARBINARY(8))")
	p.createTable(t, "filling", "(k INT PRIMARY KEY, u VARCHAR(4))")
	a, b := connect(t, p.addr, "shop"), connect(t, p.addr, "shop")
	mustExec(t, a, "INSERT INTO filling VALUES (1, 'a'), (4, 'b'); TRUNCATE by_u")
	mustExec(t, a, "BEGIN; UPDATE filling SET u = 'c' WHERE k = 1")
	mustExec(t, b, "UPDATE filling SET u = 'd' WHERE k = 4")
	mustExec(t, a, "COMMIT")
	if got := rows(t, p.open(t, "shop", ""), "SELECT u FROM by_u ORDER BY u"); got != "c\nd\n" {
		t.Errorf("the lookup table has %q", got)
	}
}

// retryWithAutocommitLookup checks that a retried INSERT does not conflict with its own lookup row,
// even if a server generates its key and a layout change forces a new plan.
func (p *insertPair) retryWithAutocommitLookup(t *testing.T) {
	p.createTable(t, "retried", "(k BIGINT UNSIGNED PRIMARY KEY, u VARCHAR(4), v INT)")
	mustExec(t, p.sharded,
		"CREATE TRIGGER fence BEFORE INSERT ON by_v FOR EACH ROW SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1836")
	const insert, signals = "INSERT INTO retried VALUES (UUID_SHORT(), 'a', 1)", "SHOW GLOBAL STATUS LIKE 'Com_signal'"
	c, server, outcome := connect(t, p.addr, "shop"), connect(t, p.servers[0].Addr, ""), make(chan string, 1)
	before := runLine(server, signals)
	go func() { outcome <- runLine(c, insert) }()
	if err := cmp.Or(
		retry.Poll(t.Context(), 10*time.Millisecond, func() (bool, error) {
			return runLine(server, signals) != before || len(outcome) > 0, nil
		}),
		p.topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: ptr("another")}),
	); err != nil {
		t.Fatal(err)
	}
	mustExec(t, p.sharded, "DROP TRIGGER fence")
	if got := <-outcome; !strings.HasPrefix(got, "ok") {
		t.Errorf("the retried INSERT gave %s", got)
	}
	expect(t, c, "SELECT v FROM retried WHERE u = 'a'", "1")
	expect(t, c, insert, "error 1062")
}
