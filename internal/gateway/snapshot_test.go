package gateway

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestStatementSnapshots tests statements that read a shard more than once, or for a long time.
func TestStatementSnapshots(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) {
			c.PoolSize = 2
			c.PoolWait = time.Minute
			c.WriteTimeout = time.Hour
		})
		// The keys 1, 2 and 3 are on the first server, and 4 is on the second.
		b.twin(t).exec("CREATE TABLE sbtest1 (id int PRIMARY KEY, ref int, v int NOT NULL)",
			"CREATE TABLE orders (customer_id int PRIMARY KEY, n int NOT NULL)",
			"CREATE TABLE item (k int PRIMARY KEY, account int, amount int)",
			"INSERT INTO sbtest1 VALUES (1, 2, 0), (3, 4, -1), (4, 2, -1)", "INSERT INTO orders VALUES (2, 0), (4, 0)")
		t.Run("distinct groups", b.snapshotDistinctGroups)
		t.Run("between inputs", b.snapshotBetweenInputs)
		t.Run("transaction", b.snapshotKeepsTransaction)
		t.Run("locks and writes", b.snapshotKeepsLocks)
		t.Run("lost connection", b.snapshotLostConn)
		t.Run("exhausted pool", b.snapshotExhaustedPool)
		t.Run("busy writer", b.snapshotBusyWriter)
		t.Run("small pools", b.snapshotSmallPools)
		t.Run("table wait", b.snapshotTableWait)
		t.Run("stopped reader", b.stoppedReader)
		t.Run("slow reader", b.slowReader)
	})
}

// snapshotSessions has the statements that prepare each kind of session.
func snapshotSessions() map[string][]string {
	const committed = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED"
	return map[string][]string{
		"autocommit":           nil,
		"read committed":       {committed},
		"next transaction":     {"SET TRANSACTION ISOLATION LEVEL READ COMMITTED"},
		"named lock":           {"DO GET_LOCK('snapshot', 60)"},
		"repeatable read":      {"BEGIN"},
		"new transaction":      {committed, "BEGIN"},
		"autocommit off":       {committed, "SET autocommit = 0"},
		"after a read":         {committed, "BEGIN", "SELECT v FROM sbtest1"},
		"after a locking read": {committed, "BEGIN", "SELECT v FROM sbtest1 WHERE id = 3 FOR UPDATE"},
		"after another write":  {committed, "BEGIN", "INSERT INTO item VALUES (3, 0, 0)"},
		"after a write":        {committed, "BEGIN", "UPDATE sbtest1 SET v = -2 WHERE id = 3"},
	}
}

func (b *fixture) dialWith(t *testing.T, statements []string) *client.Conn {
	t.Helper()
	c := b.dial(t, "shop")
	for _, sql := range statements {
		mustExec(t, c, sql)
	}
	return c
}

// snapshotJoin reads sbtest1 on both shards, and then orders on the first.
const snapshotJoin = " FROM sbtest1 a LEFT JOIN orders o ON o.customer_id = a.ref WHERE a.v >= 0"

// queryWhileOrdersLocked runs a query, and calls f while it waits for orders on the first server. f
// gets the connection that has the lock.
func (b *fixture) queryWhileOrdersLocked(
	t *testing.T, c *client.Conn, query string, f func(locker *client.Conn),
) [][]client.Value {
	t.Helper()
	locker := connect(t, b.servers[0].Addr, "shop")
	mustExec(t, locker, "LOCK TABLES orders WRITE")
	var rows [][]client.Value
	done := make(chan error, 1)
	go func() {
		var err error
		_, rows, err = c.QueryAll(t.Context(), query)
		done <- err
	}()
	b.awaitStatement(t, 0, "customer_id")
	f(locker)
	mustExec(t, locker, "UNLOCK TABLES")
	if err := <-done; err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	return rows
}

// snapshotBetweenInputs changes both tables of a join after the first has been read.
func (b *fixture) snapshotBetweenInputs(t *testing.T) {
	for name, setup := range snapshotSessions() {
		for plan, items := range map[string]string{"join": "a.v, o.n", "gather": "SUM(a.v), SUM(o.n)"} {
			t.Run(name+"/"+plan, func(t *testing.T) {
				c := b.dialWith(t, setup)
				rows := b.queryWhileOrdersLocked(t, c, "SELECT "+items+snapshotJoin, func(locker *client.Conn) {
					mustExec(t, connect(t, b.servers[0].Addr, "shop"), "UPDATE sbtest1 SET v = v + 1 WHERE id = 1")
					mustExec(t, locker, "UPDATE orders SET n = n + 1")
				})
				if len(rows) != 1 || rows[0][0].String() != rows[0][1].String() {
					t.Errorf("got %q, want one row with both values from before or after the updates", rows)
				}
				mustExec(t, c, "ROLLBACK")
			})
		}
	}
}

// snapshotKeepsTransaction checks that a join leaves a READ COMMITTED transaction as it was.
func (b *fixture) snapshotKeepsTransaction(t *testing.T) {
	const join = "SELECT o.n - a.v FROM sbtest1 a JOIN orders o ON o.customer_id = a.ref WHERE a.id = 4"
	for _, begin := range []string{"BEGIN", "SET autocommit = 0"} {
		t.Run(begin, func(t *testing.T) {
			other := b.dialWith(t, []string{"UPDATE orders SET n = 0"})
			c := b.dialWith(t, []string{"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", begin, "SAVEPOINT s"})
			expect(t, c, join, "1")
			expect(t, c, "SELECT n FROM orders WHERE customer_id = 2", "0")
			mustExec(t, other, "UPDATE orders SET n = 10")
			expect(t, c, "SELECT n FROM orders WHERE customer_id = 2", "10")
			expect(t, c, join, "11")
			mustExec(t, c, "UPDATE orders SET n = 20")
			expect(t, c, join, "21")
			expect(t, other, join, "11")
			mustExec(t, c, "ROLLBACK TO s")
			expect(t, c, join, "11")
			mustExec(t, c, "ROLLBACK")
		})
	}
}

// snapshotKeepsLocks checks that a join commits nothing on a shard where a READ COMMITTED
// transaction has locked or changed a row, in whichever way.
func (b *fixture) snapshotKeepsLocks(t *testing.T) {
	const value = "SELECT n FROM orders WHERE customer_id = 2"
	b.dialWith(t, []string{"UPDATE orders SET n = 0"})
	direct := connect(t, b.servers[0].Addr, "shop")
	for _, begin := range []string{"BEGIN", "SET autocommit = 0"} {
		for _, work := range []string{
			value + " FOR UPDATE", "@exec " + value + " FOR UPDATE", value + " LOCK IN SHARE MODE",
			"SELECT (" + value + " FOR UPDATE)",
			"SELECT o.n FROM sbtest1 a JOIN orders o ON o.customer_id = a.ref WHERE a.id = 4 FOR UPDATE",
			"UPDATE orders SET n = n WHERE customer_id = 2", "UPDATE orders SET n = 5",
			"@exec UPDATE orders SET n = 5 WHERE customer_id = 2",
			"INSERT INTO orders VALUES (2, 5)", // fails, and keeps a shared lock
		} {
			t.Run(begin+"/"+work, func(t *testing.T) {
				c := b.dialWith(t, []string{"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", begin})
				// The first join ends and begins the transaction on both shards.
				mustExec(t, c, "SELECT a.v, o.n"+snapshotJoin)
				result := runLine(c, work)
				mustExec(t, c, "SELECT a.v, o.n"+snapshotJoin)
				mustExec(t, c, "SELECT SUM(a.v), SUM(o.n)"+snapshotJoin)
				if _, err := direct.Exec(t.Context(), value+" FOR UPDATE NOWAIT"); err == nil {
					t.Errorf("the row is not locked after the result %s", result)
				}
				mustExec(t, c, "ROLLBACK")
				expect(t, direct, value, "0")
			})
		}
	}
}

// snapshotLostConn kills a join's connection after its first input. The second input must not
// continue in a newer snapshot.
func (b *fixture) snapshotLostConn(t *testing.T) {
	c := b.dialWith(t, []string{"UPDATE orders SET n = 0", "UPDATE sbtest1 SET v = 0 WHERE id = 1"})
	rows := b.queryWhileOrdersLocked(t, c, "SELECT a.v, o.n"+snapshotJoin, func(locker *client.Conn) {
		direct := connect(t, b.servers[0].Addr, "shop")
		mustExec(t, direct, "UPDATE sbtest1 SET v = 1 WHERE id = 1")
		mustExec(t, locker, "UPDATE orders SET n = 1")
		_, ids, err := direct.QueryAll(t.Context(),
			"SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'")
		if err != nil || len(ids) != 1 {
			t.Fatalf("the waiting connections are %q, %v", ids, err)
		}
		mustExec(t, direct, "KILL "+ids[0][0].String())
	})
	if got := fmt.Sprintf("%s", rows); got != "[[1 1]]" {
		t.Errorf("got %s, want both values from after the updates", got)
	}
}

// snapshotExhaustedPool runs a join while transactions have all connections to its second server.
func (b *fixture) snapshotExhaustedPool(t *testing.T) {
	var holders []*client.Conn
	for range 2 {
		holders = append(holders, b.dialWith(t, []string{"BEGIN", "SELECT n FROM orders WHERE customer_id = 4"}))
	}
	second := b.gw.targets.Current().Databases["shop"].Shards[1].Primary.Pool
	waits := second.Stats().Waits
	c := b.dial(t, "shop")
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		expect(t, c, "SELECT o.customer_id FROM sbtest1 a JOIN orders o ON o.customer_id = a.ref WHERE a.id = 3", "4")
	})
	// The first wait is the brief one, after which the statement starts again.
	for second.Stats().Waits < waits+2 && !t.Failed() {
		<-time.After(10 * time.Millisecond)
	}
	for _, holder := range holders {
		mustExec(t, holder, "COMMIT")
	}
}

// keepWriting raises the greatest v of sbtest1 that many times, or until stop is called.
func (b *fixture) keepWriting(t *testing.T, times int) (stop func()) {
	writer := connect(t, b.servers[0].Addr, "shop")
	stopped := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for range times {
			select {
			case <-stopped:
				return
			case <-time.After(time.Millisecond):
			}
			if _, err := writer.Exec(t.Context(), "UPDATE sbtest1 SET v = v + 1 WHERE id = 1"); err != nil {
				t.Error(err)
				return
			}
		}
	})
	return func() {
		close(stopped)
		wg.Wait()
	}
}

func (b *fixture) snapshotBusyWriter(t *testing.T) {
	for name, setup := range snapshotSessions() {
		t.Run(name, func(t *testing.T) {
			c := b.dialWith(t, setup)
			want := "1|-1"
			// Only this session has no snapshot of the table, and must make the writer wait.
			if name == "after a write" {
				want = "1|-2"
			}
			defer b.keepWriting(t, math.MaxInt)()
			for range 20 {
				expect(t, c, "SELECT id, (SELECT MIN(v) FROM sbtest1) FROM sbtest1 "+
					"WHERE v = (SELECT MAX(v) FROM sbtest1)", want)
			}
			// The writer commits many times during each query of this statement.
			const slow = "MD5(REPEAT('x', 4000000 + v - v)) <> ''"
			expect(t, c, "SELECT COUNT(*) FROM sbtest1 WHERE "+slow+
				" AND v = (SELECT MAX(v) FROM sbtest1 WHERE "+slow+")", "1")
			mustExec(t, c, "ROLLBACK")
		})
	}
}

// snapshotSmallPools runs joins that need the two shards in opposite orders.
func (b *fixture) snapshotSmallPools(t *testing.T) {
	var wg sync.WaitGroup
	for i := range 12 {
		c := b.dial(t, "shop")
		query := fmt.Sprint("SELECT o.customer_id FROM sbtest1 a JOIN orders o ON o.customer_id = a.ref WHERE a.id = ",
			3+i%2)
		wg.Go(func() {
			for range 10 {
				expect(t, c, query, []string{"4", "2"}[i%2])
			}
		})
	}
	wg.Wait()
}

// snapshotTableWait checks that a statement that waits for DDL on one shard does not block DDL on
// another.
func (b *fixture) snapshotTableWait(t *testing.T) {
	rows := b.queryWhileOrdersLocked(t, b.dial(t, "shop"), "SELECT a.v, o.n"+snapshotJoin, func(*client.Conn) {
		mustExec(t, connect(t, b.servers[1].Addr, "shop"),
			"SET lock_wait_timeout = 60; LOCK TABLES sbtest1 WRITE; UNLOCK TABLES")
	})
	if len(rows) != 1 {
		t.Errorf("got %q, want one row", rows)
	}
}

func (b *fixture) snapshotDistinctGroups(t *testing.T) {
	w := b.twin(t)
	w.exec("INSERT INTO item VALUES (101, 1, 1), (102, 2, 9), (103, 4, 9), (104, 4, 9), (105, 6, 1)")
	const groups = " FROM orders o, item i GROUP BY i.account HAVING "
	w.same("SELECT DISTINCT COUNT(*)"+groups+"MAX(i.amount) > 5 ORDER BY 1",
		"SELECT DISTINCT COUNT(i.amount)"+groups+"i.account IN (2, 4) ORDER BY 1",
		"SELECT DISTINCT AVG(i.amount)"+groups+"i.account > 2 ORDER BY 1",
		"SELECT DISTINCT MAX(i.amount)"+groups+"COUNT(*) > 2")
}

// wideRows is how many rows wideQuery returns. Each shard's part exceeds the buffers of its socket.
const (
	wideRows  = 80
	wideQuery = "SELECT k, REPEAT('x', 1000000) FROM raw"
)

func (b *fixture) dialWithWideRows(t *testing.T) *client.Conn {
	t.Helper()
	var values []string
	for i := range wideRows {
		values = append(values, fmt.Sprintf("(x'%02x')", i*256/wideRows))
	}
	return b.dialWith(t, []string{
		"CREATE TABLE IF NOT EXISTS raw (k varbinary(8) PRIMARY KEY)",
		"INSERT IGNORE INTO raw (k) VALUES " + strings.Join(values, ", "),
	})
}

func (b *fixture) stoppedReader(t *testing.T) {
	c := b.dialWithWideRows(t)
	expect(t, c, "SELECT @@net_write_timeout", "3600")
	mustExec(t, c, "SET net_write_timeout = 1")
	expect(t, c, "SHOW VARIABLES LIKE 'net_write_timeout'", "net_write_timeout|1")
	rows, err := c.Query(t.Context(), wideQuery)
	if err != nil {
		t.Fatal(err)
	}
	b.awaitStatements(t, 0, "REPEAT", func(n int) bool { return n == 0 })
	b.awaitStatements(t, 1, "REPEAT", func(n int) bool { return n == 0 })
	if rows.Close() == nil {
		t.Error("a client that had stopped reading got its whole result")
	}
}

// slowReader pauses for longer than the servers would wait by default.
func (b *fixture) slowReader(t *testing.T) {
	c := b.dialWithWideRows(t)
	for _, s := range b.servers {
		direct := connect(t, s.Addr, "")
		mustExec(t, direct, "SET GLOBAL net_write_timeout = 1, GLOBAL wait_timeout = 2")
		defer mustExec(t, direct, "SET GLOBAL net_write_timeout = DEFAULT, GLOBAL wait_timeout = DEFAULT")
	}
	for _, p := range b.gw.targets.Pools() {
		p.DropIdle()
	}
	// The transaction's connections are idle while a finisher sends the rows of the last query.
	for _, query := range []string{
		wideQuery, wideQuery + " ORDER BY k", "SELECT REPEAT('x', 1000000), ROW_NUMBER() OVER (ORDER BY k) FROM raw",
	} {
		mustExec(t, c, "BEGIN")
		rows, err := c.Query(t.Context(), query)
		if err != nil {
			t.Fatal(err)
		}
		<-time.After(4 * time.Second)
		count := 0
		for rows.Next() {
			count++
		}
		if err := rows.Close(); err != nil || count != wideRows {
			t.Fatalf("%s: got %d rows and the error %v, want %d rows", query, count, err, wideRows)
		}
		expect(t, c, "SELECT COUNT(*) FROM raw", fmt.Sprint(wideRows))
		mustExec(t, c, "COMMIT")
	}
}
