package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// killAllSessions kills all sessions on a server, as happens when a primary is demoted.
func (b *fixture) killAllSessions(t *testing.T, server int) {
	t.Helper()
	d := b.direct(t, server, "")
	d.SetMaxOpenConns(1)
	for id := range strings.FieldsSeq(rows(t, d,
		"SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user NOT IN ('system user', "+
			"'event_scheduler') AND command IN ('Sleep', 'Query', 'Execute')")) {
		// A session may not be in Sleep yet after responding.
		_, _ = d.Exec("KILL " + id) // the session may already be gone
	}
	b.waitFor(t, "the end of the sessions", func() bool {
		return rows(t, d,
			"SELECT COUNT(*) FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND command = 'Killed'") ==
			"0\n"
	})
}

// procedures checks that a procedure that fails inside its own transaction does not leak that
// transaction to another client.
func (b *fixture) procedures(t *testing.T) {
	c := b.dial(t, "main")
	for _, q := range []string{
		"CREATE TABLE half (id INT PRIMARY KEY)",
		"CREATE PROCEDURE half() BEGIN START TRANSACTION; INSERT INTO half VALUES (1); INSERT INTO half VALUES (1); " +
			"COMMIT; END",
		"CREATE PROCEDURE off() BEGIN SET autocommit = 0; SIGNAL SQLSTATE '45000'; END",
	} {
		mustExec(t, c, q)
	}
	for i := range 5 {
		expect(t, c, "CALL half()", "error 1062")
		expect(t, c, "SELECT COUNT(*) FROM half WHERE id = 1", "1") // its transaction is still open
		mustExec(t, c, "ROLLBACK")
		expect(t, c, "CALL off()", "error 1644")
		mustExec(t, c, "BEGIN")
		expect(t, c, "CALL off()", "error 1644")
		mustExec(t, c, "ROLLBACK")
		expect(t, c, "SELECT @@autocommit", "0")
		mustExec(t, c, "SET autocommit = 1")
		other := b.dial(t, "main")
		mustExec(t, other, fmt.Sprintf("INSERT INTO half VALUES (%d)", 10+i))
		_ = other.Close()
	}
	if got := strings.Fields(rows(t, b.direct(t, b.mainServer(t), "main"),
		"SELECT id FROM half ORDER BY id")); strings.Join(got, " ") != "10 11 12 13 14" {
		t.Errorf("got rows %v", got)
	}
	expect(t, c, "SELECT GET_LOCK('half', 0)", "1") // reserves the connection
	expect(t, c, "CALL half()", "error 1062")
	mustExec(t, c, "ROLLBACK")
	mustExec(t, b.dial(t, "main"), "INSERT INTO half VALUES (1)")
}

// functions checks that variables set by a stored function do not leak to the next user of the
// connection.
func (b *fixture) functions(t *testing.T) {
	c := b.dial(t, "main")
	mustExec(t, c,
		"CREATE FUNCTION leaving(n INT) RETURNS INT DETERMINISTIC BEGIN SET @left = 7, SESSION sql_select_limit = 0; "+
			"RETURN n; END")
	for range 3 {
		expect(t, c, "SELECT leaving(1) LIMIT 1", "1")
		expect(t, b.dial(t, "main"), "SELECT @left := IFNULL(@left, 0) + 1", "1")
		expect(t, b.dial(t, "main"), "SELECT @@sql_select_limit > 0", "1")
	}
}

// mainServer returns the index of the server that hosts keyspace main.
func (b *fixture) mainServer(t *testing.T) int {
	t.Helper()
	for i := range b.servers {
		if rows(t, b.direct(t, i, ""),
			"SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'main' AND table_name = 'half'") ==
			"1\n" {
			return i
		}
	}
	t.Fatal("no server has the keyspace main")
	return 0
}

// lostLocks checks that a transaction cannot commit its writes after losing the row locks it took
// on another shard.
func (b *fixture) lostLocks(t *testing.T) {
	for _, prepared := range []bool{false, true} {
		d := b.open(t, "shop", map[bool]string{false: "interpolateParams=true", true: ""}[prepared])
		tx, err := d.Begin()
		if err != nil {
			t.Fatal(err)
		}
		rows(t, tx, "SELECT v FROM sbtest1 WHERE id = ? FOR UPDATE", 1)
		run(t, tx, "UPDATE sbtest1 SET v = 40 WHERE id = ?", 4)
		b.killAllSessions(t, 0)
		if err := tx.Commit(); err == nil || !strings.Contains(err.Error(), "PLR1204") {
			t.Errorf("COMMIT without the locks: %v", err)
		}
	}
	c := b.dial(t, "shop")
	expect(t, c, allRows, "1|1 2|2 3|3 4|4 6|6 7|7")
	mustExec(t, c, "BEGIN")
	expect(t, c, "SELECT v FROM sbtest1 WHERE id = 1", "1")
	mustExec(t, c, "UPDATE sbtest1 SET v = 40 WHERE id = 4")
	b.killAllSessions(t, 0)
	mustExec(t, c, "COMMIT") // the lost shard had only non-locking reads
	expect(t, c, allRows, "1|1 2|2 3|3 4|40 6|6 7|7")
}

// oneShardLost checks that a transaction that loses one server is rolled back on the others,
// whichever statement detects the loss.
func (b *fixture) oneShardLost(t *testing.T) {
	for _, q := range []string{
		"SET @n = (SELECT v FROM sbtest1 WHERE id = 4)", "SELECT v FROM sbtest1 WHERE id = 4",
		"SELECT SUM(v) FROM sbtest1", "SELECT @x := v FROM sbtest1 WHERE id = 4",
		"UPDATE sbtest1 SET v = 5 WHERE id IN (3, 4)", "SHOW VARIABLES",
	} {
		c := b.dial(t, "shop")
		mustExec(t, c, "BEGIN")
		expect(t, c, "SELECT v FROM sbtest1 WHERE id = 4", "4") // SHOW goes to the shard that joined first
		mustExec(t, c, "UPDATE sbtest1 SET v = 10 WHERE id = 1")
		b.killAllSessions(t, 1)
		expect(t, c, q, "error 1213")
		mustExec(t, c, "COMMIT")
		expect(t, c, allRows, "1|1 2|2 3|3 4|4 6|6 7|7")
	}
}

// lostSession checks that a client that loses a named lock or temporary table with its server gets
// an error and must reconnect.
func (b *fixture) lostSession(t *testing.T) {
	for _, q := range []string{
		"SELECT GET_LOCK('l', 0)", "CREATE TEMPORARY TABLE main.tmp (a INT)", "LOCK TABLES sbtest1 READ",
	} {
		c := b.dial(t, "shop")
		if got := runLine(c, q); strings.HasPrefix(got, "error") {
			t.Fatalf("%s: %s", q, got)
		}
		for i := range b.servers {
			b.killAllSessions(t, i)
		}
		expect(t, c, "SELECT 1", "error 1053")
		if _, err := c.Exec(t.Context(), "SELECT 1"); err == nil {
			t.Errorf("session continued after losing the state created by %s", q)
		}
	}
}

// insertWithSubquery checks that an INSERT can read rows of any shard, even if their key is
// known only at execution time.
func (b *fixture) insertWithSubquery(t *testing.T) {
	d := b.open(t, "shop", "")
	run(t, d, "DROP TABLE IF EXISTS orders")
	run(t, d, "CREATE TABLE orders (customer_id bigint NOT NULL PRIMARY KEY, a int)")
	for _, id := range []int{1, 4} {
		run(t, d, "INSERT INTO orders (customer_id, a) VALUES (?, (SELECT v FROM sbtest1 WHERE id = ?))", id, id)
	}
	if got := rows(t, d, "SELECT customer_id FROM orders WHERE a = customer_id ORDER BY customer_id"); got != "1\n4\n" {
		t.Errorf("the rows have %q", got)
	}
	run(t, d, "INSERT INTO orders (customer_id, a) VALUES (?, (SELECT v FROM sbtest1 WHERE id = ?))", 2, 6)
	if got := rows(t, d, "SELECT a FROM orders WHERE customer_id = 2"); got != "6\n" {
		t.Errorf("a subquery on another shard gave %q", got)
	}
	run(t, d, "DROP TABLE IF EXISTS orders")
}

// releasedLock checks that a session that has released its named lock survives the loss of that
// server.
func (b *fixture) releasedLock(t *testing.T) {
	c := b.dial(t, "shop")
	expect(t, c, "SELECT GET_LOCK('l', 0)", "1")
	expect(t, c, "SELECT RELEASE_LOCK('l')", "1")
	for i := range b.servers {
		b.killAllSessions(t, i)
	}
	runLine(c, allRows) // may fail: the server can close a killed session's socket late
	expect(t, c, allRows, "1|1 2|2 3|3 4|4 6|6 7|7")
}

// unsafeSettings checks that the gateway rejects settings that would let a client smuggle SQL past
// its parser.
func (b *fixture) unsafeSettings(t *testing.T) {
	c := b.dial(t, "shop")
	expect(t, c, "SET NAMES gbk", "error 1231")
	expect(t, c, "SET character_set_client = 'sjis'", "error 1231")
	expect(t, c, "SET character_set_client = 28", "error 1115")
	expect(t, c, "SET SESSION `sort_buffer_size = 262144, sql_log_bin` = 0", "error 1193")
	mustExec(t, c, "SET NAMES latin1")
}

// undoneStatements checks that statements which the gateway fails after they began leave no rows.
func (b *fixture) undoneStatements(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "DROP TABLE IF EXISTS sbtest1; CREATE TABLE sbtest1 (id BIGINT PRIMARY KEY)")
	mustExec(t, c, "CREATE TRIGGER total AFTER INSERT ON sbtest1 FOR EACH ROW SET @sum = @sum + NEW.id")
	const returning = "INSERT INTO sbtest1 (id) VALUES (1) RETURNING (SELECT 1 UNION SELECT 2)"
	failsInReturning := func(c *client.Conn, q string) {
		if b.flavor == "mariadb" && !strings.Contains(runLine(c, q), "error 1242 21000") {
			t.Errorf("%s did not fail", q)
		}
	}
	direct := connect(t, b.servers[0].Addr, "shop")
	mustExec(t, direct, "CREATE USER plain@'127.0.0.1'") // copying state must need no privileges
	if err := direct.ChangeUser(t.Context(), "plain", "", ""); err != nil {
		t.Fatal(err)
	}
	mustExec(t, direct, "SET last_insert_id = 1")
	for _, begin := range []string{"DO 0", "BEGIN"} {
		mustExec(t, c, begin)
		expect(t, c, "INSERT INTO sbtest1 (id) VALUES (1), (4), (1)", "error 1062")
		failsInReturning(c, returning)
		failsInReturning(c, "@exec "+returning)
		expect(t, c, "SELECT COUNT(*) FROM sbtest1", "0")
	}
	mustExec(t, c, "DROP TABLE IF EXISTS sbtest1")
}
