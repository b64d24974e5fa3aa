package gateway

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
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
			conn := connect(t, p.gateways[w%len(p.gateways)], "shop")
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
		p.audit.check(t, c.sql)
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
	a, b := connect(t, p.addr, "shop"), connect(t, p.lastGateway(), "shop")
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

// fencedCheck makes a primary read-only without the gateway's knowledge. Its successor may have the
// value, so a write on another shard must not rely on it.
func (p *insertPair) fencedCheck(t *testing.T) {
	testenv.Require(t, testenv.Full)
	// A key with three collations has no global index, so each write searches all shards.
	p.createTable(t, "t", "(k INT PRIMARY KEY, u VARCHAR(4), a CHAR COLLATE latin1_bin DEFAULT 'a', "+
		"b CHAR COLLATE ascii_general_ci DEFAULT 'b', UNIQUE (u, a, b))")
	c, fenced := connect(t, p.addr, "shop"), connect(t, p.servers[1].Addr, "")
	mustExec(t, fenced, "SET GLOBAL read_only = 1")
	defer mustExec(t, fenced, "SET GLOBAL read_only = 0")
	mustExec(t, c, "BEGIN; INSERT INTO t (k, u) VALUES (2, NULL)")
	if _, err := c.Exec(t.Context(), "INSERT INTO t (k, u) VALUES (1, 'a')"); err == nil {
		t.Error("a read-only server has checked the value")
	}
	mustExec(t, fenced, "SET GLOBAL read_only = 0")
	mustExec(t, c, "ROLLBACK; INSERT INTO t (k, u) VALUES (1, 'a')")
}

func (p *insertPair) lastGateway() string { return p.gateways[len(p.gateways)-1] }

// awaitBlocked returns a statement that is running on the first shard and satisfies a condition on
// the process list. It fails if the client's outcome arrives first.
func (p *insertPair) awaitBlocked(t *testing.T, condition string, outcome chan string) (statement string) {
	t.Helper()
	server := connect(t, p.servers[0].Addr, "")
	err := retry.Poll(t.Context(), 20*time.Millisecond, func() (bool, error) {
		if len(outcome) > 0 {
			return false, fmt.Errorf("the statement did not wait: %s", <-outcome)
		}
		_, found, err := server.QueryAll(t.Context(),
			"SELECT INFO FROM information_schema.PROCESSLIST WHERE "+condition)
		if len(found) > 0 {
			statement = found[0][0].String()
		}
		return statement != "", err
	})
	if err != nil {
		t.Fatal(err)
	}
	return statement
}

// longWait checks that a transaction with locks can wait for a value, as long as there is no
// deadlock.
func (p *insertPair) longWait(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p.createTable(t, "t", "(k INT PRIMARY KEY, u VARCHAR(4) UNIQUE)")
	a, b := connect(t, p.addr, "shop"), connect(t, p.lastGateway(), "shop")
	outcome := make(chan string, 1)
	// The wait is one locking read on the holder's shard.
	insertAndWait := func(sql string, seconds int) {
		t.Helper()
		go func() { outcome <- runLine(b, sql) }()
		p.awaitBlocked(t, fmt.Sprint("INFO LIKE '%(SELECT 1 FROM `t`%' AND TIME >= ", seconds), outcome)
	}
	expectOutcome := func(want string) {
		t.Helper()
		if got := <-outcome; !strings.HasPrefix(got, want) {
			t.Errorf("the insert gave %s, want %s", got, want)
		}
	}
	mustExec(t, b, "BEGIN; INSERT INTO t VALUES (2, 'own'), (6, 'too')")

	mustExec(t, a, "BEGIN; INSERT INTO t VALUES (1, 'a')")
	insertAndWait("INSERT INTO t VALUES (4, 'a')", 5)
	mustExec(t, a, "ROLLBACK")
	expectOutcome("ok")

	mustExec(t, a, "BEGIN; INSERT INTO t VALUES (3, 'z')")
	insertAndWait("INSERT INTO t VALUES (7, 'z')", 1)
	mustExec(t, connect(t, p.lastGateway(), ""), fmt.Sprint("KILL QUERY ", b.ConnectionID()))
	expectOutcome("error 1317")
	insertAndWait("INSERT INTO t VALUES (7, 'z')", 1)
	mustExec(t, a, "COMMIT")
	expectOutcome("error 1062")

	mustExec(t, b, "COMMIT")
	expect(t, a, "SELECT k FROM t ORDER BY k", "2 3 4 6")
	p.audit.check(t, "the waits")
}

var lastValueRE = regexp.MustCompile(`VALUES \(1, 7, (\d+)\)`)

// takenGeneratedValue lets a client supply a value that another statement has generated, but has
// not stored yet.
func (p *insertPair) takenGeneratedValue(t *testing.T) {
	testenv.Require(t, testenv.Full)
	a, b, c := connect(t, p.addr, "shop"), connect(t, p.addr, "shop"), connect(t, p.lastGateway(), "shop")
	for _, insert := range []string{
		"INSERT INTO t (k, v) VALUES (1, 7)",
		"INSERT IGNORE INTO t (k, v) VALUES (1, 7)",
		"REPLACE INTO t (k, v) VALUES (1, 7)",
		"INSERT INTO t (k, v) VALUES (1, 7) ON DUPLICATE KEY UPDATE v = 0",
	} {
		p.createTable(t, "t", "(id BIGINT AUTO_INCREMENT PRIMARY KEY, k BIGINT, v INT)")
		mustExec(t, a, "BEGIN; SELECT id FROM t WHERE k = 1 AND id > 0 FOR UPDATE")
		outcome := make(chan string, 1)
		go func() { outcome <- runLine(b, insert) }()
		blocked := p.awaitBlocked(t, "INFO LIKE '%VALUES (1, 7, %' AND INFO NOT LIKE 'SELECT%'", outcome)
		id := lastValueRE.FindStringSubmatch(blocked)[1]
		mustExec(t, c, "INSERT INTO t VALUES ("+id+", 4, 8)")
		mustExec(t, a, "COMMIT")
		if got := <-outcome; !strings.HasPrefix(got, "ok rows 0 affected 1 ") {
			t.Errorf("%s gave %s", insert, got)
		}
		expect(t, b, "SELECT k, v, id = "+id+", id = LAST_INSERT_ID() FROM t ORDER BY k", "1|7|0|1 4|8|1|0")
		p.audit.check(t, insert)
	}

	// A sequence does not learn of supplied values. The third is on the new row's own shard.
	mustExec(t, b, "CREATE TABLE main.customer_seq (id BIGINT PRIMARY KEY, next_id BIGINT, cache BIGINT)")
	mustExec(t, b, "INSERT INTO main.customer_seq VALUES (0, 1, 100)")
	p.createTable(t, "numbered", "(id BIGINT PRIMARY KEY, k BIGINT)")
	mustExec(t, b, "INSERT INTO numbered VALUES (1, 4), (2, 6), (3, 2)")
	mustExec(t, b, "INSERT INTO numbered (k) VALUES (1)")
	expect(t, b, "SELECT id, k FROM numbered ORDER BY id", "1|4 2|6 3|2 4|1")
}

// missingLookupRows changes rows that a write_only lookup lacks. The writers must not block each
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
		p.topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("another")}),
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
