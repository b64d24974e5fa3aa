package replicas

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// awaitTxn begins transactions until q, which selects @@port, runs on a replica. That transaction
// stays open.
func (fx fixture) awaitTxn(c conn, begin, q string, args ...any) (s server) {
	fx.t.Helper()
	all := fx.servers()
	fx.WaitFor(begin+"; "+q+" on a replica", func() error {
		c.exec("ROLLBACK", begin)
		if s = all[c.value(q, args...)]; !s.replica {
			return fmt.Errorf("it ran on %q", s.Tablet)
		}
		return nil
	})
	for _, other := range all {
		if other.Port != s.Port {
			_ = other.Close()
		}
	}
	return s
}

const (
	startReadOnly = "START TRANSACTION READ ONLY"
	// jdbcReadOnly is what Connector/J sends for setReadOnly and setAutoCommit.
	jdbcReadOnly = "SET SESSION TRANSACTION READ ONLY; SET autocommit = 0"
	readOne      = "SELECT n FROM item WHERE id = 1"
)

func TestReadOnlyTransactions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, "-80,80-", 1)
			fx.step("routing", testTxnRouting)
			fx.step("snapshot and locks", testTxnSnapshot)
			fx.step("own writes", testTxnSeesWrites)
			fx.step("lost replica", testTxnLosesReplica)
			fx.step("migration", testTxnDuringMigration)
		})
	}
}

func testTxnRouting(fx fixture) {
	for _, begin := range []string{
		startReadOnly, "SET TRANSACTION READ ONLY; BEGIN", jdbcReadOnly,
		"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; " + startReadOnly,
	} {
		c := fx.connect("writer", "app")
		for _, q := range []string{point, scattered, gathered} {
			fx.awaitTxn(c, begin, q)
			fx.awaitTxn(c, begin, q+" LIMIT ?", 1)
		}
		_ = c.Close()
	}
	all := fx.servers()
	for _, before := range []string{
		"BEGIN", jdbcReadOnly + "; START TRANSACTION READ WRITE", startReadOnly + ", WITH CONSISTENT SNAPSHOT",
		"SET read_splitting = off; " + startReadOnly, "USE `app@primary`; " + startReadOnly,
		"SET read_atomicity = 'transaction'; " + startReadOnly, "DO GET_LOCK('a', 0); " + startReadOnly,
		"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; " + startReadOnly,
		startReadOnly + "; " + readOne + " LOCK IN SHARE MODE",
	} {
		c := fx.connect("reader", "app")
		if strings.Contains(before, "SHARE") { // a read-only user takes no row locks
			c = fx.connect("writer", "app")
		}
		c.exec("SET read_splitting = 'eventual'")
		fx.await(c, true, point)
		c.exec(before)
		if all[c.value(point)].replica {
			fx.t.Errorf("%s: a read ran on a replica", before)
		}
		_ = c.Close()
	}
}

func testTxnSnapshot(fx fixture) {
	root, c := fx.connect("root", "app"), fx.connect("writer", "app")
	root.exec("UPDATE item SET n = 1", "CREATE TABLE plain (n INT)", "INSERT INTO plain VALUES (1)",
		"CREATE PROCEDURE reads_plain() SELECT n FROM plain",
		"CREATE PROCEDURE locks_plain() SELECT n FROM plain LOCK IN SHARE MODE",
		"CREATE FUNCTION locking() RETURNS INT DETERMINISTIC RETURN GET_LOCK('f', 0)")
	fx.await(c, true, "SELECT @@port FROM plain")
	replica := fx.awaitTxn(c, startReadOnly, point+" AND n = 1")
	c.expect("1", "CALL reads_plain()")
	root.exec("UPDATE item SET n = 2", "UPDATE plain SET n = 2")
	fx.WaitFor("the replica to apply the update", func() error {
		if n := replica.value("SELECT n FROM app.item WHERE id = 1"); n != "2" {
			return fmt.Errorf("n is %s", n)
		}
		return nil
	})
	for _, q := range []string{
		"UPDATE item SET n = 3 WHERE id = 1", "DELETE FROM item", readOne + " FOR UPDATE",
		readOne + " LOCK IN SHARE MODE", "SELECT n FROM item LOCK IN SHARE MODE", "SELECT GET_LOCK('a', 0)",
		"DO GET_LOCK('a', 0)", "SELECT IS_FREE_LOCK('a')", "SELECT locking()", "CALL locks_plain()",
	} {
		c.expectError("Error 1792 (25006): PLR1219", q)
	}
	c.exec("SHOW TABLES", "SELECT COUNT(*) FROM information_schema.tables", "SAVEPOINT a",
		"SELECT n INTO @n FROM item WHERE id = 1", "ROLLBACK TO a", "SET read_splitting = off")
	c.expect("1", "SELECT @n")
	c.expect("1", readOne)
	c.expect("1", "CALL reads_plain()")
	c.exec("COMMIT", "UPDATE item SET n = 3")
	c.expect("1", "SELECT GET_LOCK('a', 0)")
	root.expect("0", "SELECT IS_FREE_LOCK('a')")
	_ = c.Close()
	root.exec("DROP PROCEDURE reads_plain", "DROP PROCEDURE locks_plain", "DROP FUNCTION locking", "DROP TABLE plain")
}

func testTxnSeesWrites(fx fixture) {
	c := fx.connect("writer", "app")
	fx.awaitTxn(c, jdbcReadOnly, point)
	c.exec("COMMIT")
	resume := fx.stall()
	defer resume()
	c.exec("SET SESSION TRANSACTION READ WRITE", "UPDATE item SET n = 4", "COMMIT", jdbcReadOnly)
	c.expect("4", readOne)
	c.exec("COMMIT")
	resume()
	fx.awaitTxn(c, jdbcReadOnly, point)
	c.exec("COMMIT")
	defer fx.stall()()
	// The write and the transaction are in one command.
	c.exec("SET SESSION TRANSACTION READ WRITE; UPDATE item SET n = 5; " + startReadOnly +
		"; SET @n = (" + readOne + ")")
	c.expect("5", "SELECT @n")
}

func testTxnLosesReplica(fx fixture) {
	c := fx.connect("writer", "app")
	replica := fx.awaitTxn(c, startReadOnly, point)
	fx.WaitFor("the transaction on the replica", func() error {
		const sql = "SELECT COALESCE(MAX(id), 0) FROM information_schema.innodb_trx JOIN " +
			"information_schema.processlist ON id = trx_mysql_thread_id WHERE user LIKE 'plr_u_writer%'"
		replica.exec("DO SLEEP(0.2)") // the table is refreshed only after a pause
		_, err := replica.ExecContext(fx.t.Context(), "KILL "+replica.value(sql))
		return err
	})
	c.expectError("PLR1204", readOne)
	c.exec("ROLLBACK", "UPDATE item SET n = 0")
}

// testTxnDuringMigration reads tables that were copied after a transaction's snapshot.
func testTxnDuringMigration(fx fixture) {
	root := fx.connect("root", "app")
	root.exec("CREATE TABLE copied (id BIGINT PRIMARY KEY, n INT) SHARD BY (id)", "INSERT INTO copied VALUES (1, 7)",
		"CREATE TABLE moved (id BIGINT PRIMARY KEY) SHARD BY NONE", "INSERT INTO moved VALUES (1), (4)")
	c := fx.connect("writer", "app")
	fx.awaitTxn(c, startReadOnly, point)
	fx.migrate("app", "ALTER TABLE copied MODIFY n BIGINT")
	fx.catchUp()
	c.expectError("PLR1204", "SELECT COUNT(*) FROM copied WHERE id = 1")

	fx.awaitTxn(c, startReadOnly, "SELECT @@port FROM item WHERE id = 4")
	c.exec("COMMIT")
	defer fx.stall()()
	fx.migrate("app", "ALTER TABLE moved SHARD BY (id)")
	c.exec("SET read_splitting = eventual", startReadOnly)
	c.expect("1", "SELECT COUNT(*) FROM moved WHERE id = 4")
}
