package gateway

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestStatementsKeepTransactionsWhole checks statements after which a part of a transaction could
// be lost. The ID 1 belongs on the first server, and 4 on the second.
func TestStatementsKeepTransactionsWhole(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		t.Run("procedures", b.transactionFollowsProcedure)
		t.Run("handled deadlock", b.handledDeadlockEndsAllShards)
		t.Run("redefined procedure", b.shardsFollowRedefinedProcedure)
		t.Run("copy of a moving row", b.insertCopiesMovingRow)
		t.Run("copy by sharding keys", b.insertCopiesListedKeysOnce)
		t.Run("copy without locks", b.insertCopiesEachRowOnce)
	})
}

// transactionFollowsProcedure runs scripts, disconnects, and checks what they have committed. Apart
// from errors 1235 and 1213, the results are those of one server.
func (b *fixture) transactionFollowsProcedure(t *testing.T) {
	admin := b.dial(t, "app")
	expectAll(t, admin, "CREATE TABLE t (id INT PRIMARY KEY, v INT) SHARD BY (id)",
		"CREATE PROCEDURE begins() START TRANSACTION",
		"CREATE PROCEDURE adds(k INT) UPDATE t SET v = v + 1 WHERE id = k",
		"CREATE PROCEDURE commits(k INT) BEGIN UPDATE t SET v = v + 1 WHERE id = k; COMMIT; END",
		"CREATE PROCEDURE nests(k INT) CALL commits(k)",
		"CREATE PROCEDURE restarts(k INT) BEGIN START TRANSACTION; UPDATE t SET v = v + 1 WHERE id = k; END",
		"CREATE PROCEDURE rolls_back(k INT) BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION "+
			"BEGIN ROLLBACK; RESIGNAL; END; INSERT INTO t VALUES (k, 0); COMMIT; END",
		"CREATE PROCEDURE leaves_open(k INT) BEGIN START TRANSACTION; UPDATE t SET v = v + 1 WHERE id = k; "+
			"SIGNAL SQLSTATE '45000'; END",
		"CREATE PROCEDURE fails(k INT) BEGIN UPDATE t SET v = v + 1 WHERE id = k; SIGNAL SQLSTATE '45000'; END",
		"CREATE PROCEDURE undoes(k INT) BEGIN SAVEPOINT own; UPDATE t SET v = v + 1 WHERE id = k; "+
			"ROLLBACK TO own; END",
		"CREATE PROCEDURE skips(k INT) BEGIN IF k = 0 THEN SAVEPOINT own; END IF; "+
			"UPDATE t SET v = v + 1 WHERE id = k; ROLLBACK TO own; END",
		"CREATE PROCEDURE releases(k INT) BEGIN IF k = 0 THEN SAVEPOINT own; END IF; "+
			"UPDATE t SET v = v + 1 WHERE id = k; SELECT 1; RELEASE SAVEPOINT own; END",
		"CREATE PROCEDURE marks(k INT) BEGIN UPDATE t SET v = v + 1 WHERE id = k; SAVEPOINT own; END",
		"CREATE PROCEDURE noop(k INT) BEGIN IF k = 0 THEN UPDATE t SET v = 0 WHERE id = k; END IF; END")
	const (
		add1, add4 = "UPDATE t SET v = v + 10 WHERE id = 1", "UPDATE t SET v = v + 10 WHERE id = 4"
		lock4      = "SELECT v FROM t WHERE id = 4 FOR UPDATE"
		manual     = "SET autocommit = 0"
		// Another session runs these.
		isFree   = "other SELECT v FROM t WHERE id = 4 FOR UPDATE NOWAIT"
		isLocked = "other 0 SELECT v FROM t WHERE id = 4 FOR UPDATE NOWAIT"
	)
	for i, test := range []struct {
		script []string
		want   string
	}{
		{[]string{"CALL restarts(1)", "1062 CALL rolls_back(1)", add4}, "0,10"},
		{[]string{"CALL restarts(4)", "1062 CALL rolls_back(4)", add1, add4}, "10,10"},
		{[]string{"1644 CALL leaves_open(1)", "COMMIT"}, "1,0"},
		{[]string{"1644 CALL leaves_open(1)", add1, add4, "ROLLBACK"}, "0,0"},
		{[]string{"1644 CALL leaves_open(1)", add4, "COMMIT"}, "1,10"},
		{[]string{"DO GET_LOCK('reserved', 10)", "1644 CALL leaves_open(1)", add4, "COMMIT"}, "1,10"},
		{[]string{"1644 CALL fails(1)", add4}, "1,10"},
		{[]string{"BEGIN", add1, "1062 CALL rolls_back(1)", add4}, "0,10"},
		{[]string{"BEGIN", add1, "1062 CALL rolls_back(1)", add1, add4, "ROLLBACK"}, "10,10"},
		{[]string{manual, add1, "1062 CALL rolls_back(1)", add4, "COMMIT"}, "0,10"},
		{[]string{"BEGIN", lock4, "1062 CALL rolls_back(1)", isFree, add4}, "0,10"},
		{[]string{"BEGIN", lock4, "CALL commits(1)", isFree, add4}, "1,10"},
		{[]string{manual, lock4, "CALL commits(1)", isFree, add4}, "1,0"},
		{[]string{"BEGIN", lock4, "CALL restarts(1)", isFree, add4, "COMMIT"}, "1,10"},
		{[]string{"BEGIN", lock4, "CALL restarts(1)", add4, "ROLLBACK"}, "0,0"},
		{[]string{"BEGIN", add1, add4, "CALL commits(1)", "ROLLBACK"}, "11,10"},
		{[]string{manual, add4, "CALL nests(1)", "ROLLBACK"}, "1,10"},
		{[]string{"BEGIN", add4, "1062 CALL rolls_back(1)", "COMMIT"}, "0,0"},
		{[]string{"BEGIN", add4, "USE `app:-80`", "1235 CALL adds(1)", "COMMIT"}, "0,10"},
		{[]string{"BEGIN", add4, "CALL adds(1)", "CALL undoes(1)", isLocked, "COMMIT"}, "1,10"},
		{[]string{"CALL begins()", add4, "CALL adds(1)", "COMMIT"}, "1,10"},
		{[]string{"BEGIN", add4, "1644 CALL fails(1)", isLocked, "COMMIT"}, "1,10"},
		{[]string{manual, add4, "CALL noop(1)", isLocked, "CALL adds(1)", "COMMIT"}, "1,10"},
		{[]string{"BEGIN", add1, add4, "SAVEPOINT own", "CALL skips(1)", "COMMIT"}, "10,10"},
		{[]string{"BEGIN", add1, add4, "SAVEPOINT own", "CALL releases(1)", "COMMIT"}, "11,10"},
		{[]string{manual, "CALL marks(1)", add4, "1305 CALL skips(1)", "ROLLBACK"}, "0,0"},
		{[]string{"BEGIN", add1, lock4, "SAVEPOINT own", "1213 CALL releases(1)", "COMMIT"}, "0,0"},
		{[]string{"BEGIN", add4, "SAVEPOINT own", add4, "CALL undoes(1)", add1, "ROLLBACK TO own", "COMMIT"},
			"0,20"},
		{[]string{"BEGIN", lock4, "SAVEPOINT own", "CALL undoes(1)", add1, "1213 ROLLBACK TO own", "COMMIT"}, "0,0"},
		{[]string{"SET sql_select_limit = 1", "BEGIN", lock4, "CALL commits(1)", isFree, add4}, "1,10"},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			expectAll(t, admin, "DELETE FROM t", "INSERT INTO t VALUES (1, 0), (4, 0)")
			c := b.dial(t, "app")
			for _, sql := range test.script {
				if sql, isOther := strings.CutPrefix(sql, "other "); isOther {
					expectAll(t, admin, sql)
					continue
				}
				expectAll(t, c, sql)
			}
			_ = c.Close()
			expectAll(t, admin, "SELECT * FROM t FOR UPDATE", "SELECT GROUP_CONCAT(v ORDER BY id) FROM t => "+test.want)
		})
	}
	if b.flavor == servers.MariaDB {
		expectAll(t, admin, "1644 BEGIN NOT ATOMIC START TRANSACTION; SIGNAL SQLSTATE '45000'; END",
			"DELETE FROM t", "1235 BEGIN NOT ATOMIC COMMIT; END", "BEGIN NOT ATOMIC CALL adds(1); END", "ROLLBACK",
			"SELECT COUNT(*) FROM t => 2")
	}
}

// shardsFollowRedefinedProcedure replaces a procedure on its server while its caller waits for a
// row. The transaction has written to the other shard, so the server must not run the new COMMIT.
func (b *fixture) shardsFollowRedefinedProcedure(t *testing.T) {
	admin, blocker, first := b.dial(t, "app"), b.dial(t, "app"), b.direct(t, 0, "app")
	expectAll(t, admin, "CREATE TABLE r (id INT PRIMARY KEY, v INT) SHARD BY (id)")
	for i, isPrepared := range []bool{false, true} {
		fill := strings.NewReplacer("#", fmt.Sprint(i)).Replace
		expectAll(t, admin, "DELETE FROM r", "INSERT INTO r VALUES (1, 0), (4, 0)",
			fill("CREATE PROCEDURE callee#(k INT) UPDATE r SET v = v WHERE id = k"),
			fill("CREATE PROCEDURE caller#(k INT) BEGIN UPDATE r SET v = v + 1 WHERE id = k; CALL callee#(k); END"))
		expectAll(t, blocker, "BEGIN", "UPDATE r SET v = 7 WHERE id = 1")
		db := b.open(t, "app", "")
		db.SetMaxOpenConns(1)
		run(t, db, "BEGIN")
		run(t, db, "UPDATE r SET v = 10 WHERE id = 4")
		done := make(chan error, 1)
		go func() {
			var err error
			if isPrepared {
				_, err = db.Exec(fill("CALL caller#(?)"), 1)
			} else {
				_, err = db.Exec(fill("CALL caller#(1)"))
			}
			done <- err
		}()
		b.awaitRowLockWait(t, 0)
		run(t, first, fill("DROP PROCEDURE callee#"))
		run(t, first, fill("CREATE PROCEDURE callee#(k INT) SQL SECURITY INVOKER COMMIT"))
		expectAll(t, blocker, "ROLLBACK")
		// The gateway runs the definition that it has, unless it sees that the shards differ.
		if err := <-done; err != nil && !strings.Contains(err.Error(), errcode.SchemaDrift.String()) {
			t.Errorf("prepared %t: %v", isPrepared, err)
		}
		run(t, db, "ROLLBACK")
		_ = db.Close()
		expectAll(t, admin, "SELECT * FROM r FOR UPDATE", "SELECT GROUP_CONCAT(v ORDER BY id) FROM r => 0,0")
	}
}

// handledDeadlockEndsAllShards lets a procedure handle the deadlock that has rolled back its
// transaction.
func (b *fixture) handledDeadlockEndsAllShards(t *testing.T) {
	c, first := b.dial(t, "app"), b.direct(t, 0, "app")
	expectAll(t, c, "CREATE TABLE d (k INT, id INT, v INT, PRIMARY KEY (k, id)) SHARD BY (k)",
		"CREATE PROCEDURE handles(p INT) BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "+
			"UPDATE d SET v = 1 WHERE k = p AND id = 1; UPDATE d SET v = 1 WHERE k = p AND id = 2; "+
			"UPDATE d SET v = 1 WHERE k = p AND id = 3; END")
	// After a write on the other shard, the gateway runs the procedure.
	const lock, write = "SELECT v FROM d WHERE k = 4 FOR UPDATE", "UPDATE d SET v = 1 WHERE k = 4 AND id = 4"
	for _, begin := range [][]string{
		{"BEGIN", lock}, {"SET autocommit = 0", lock}, {"BEGIN", write}, {"SET autocommit = 0", write},
	} {
		expectAll(t, c, "DELETE FROM d", "INSERT INTO d VALUES (1, 1, 0), (1, 2, 0), (1, 3, 0), (4, 4, 0)")
		// InnoDB rolls back the transaction that has changed fewer rows.
		rival := b.dial(t, "app")
		expectAll(t, rival, "BEGIN", "UPDATE d SET v = 2 WHERE k = 1 AND id = 2")
		for id := 10; id < 30; id++ {
			expectAll(t, rival, fmt.Sprintf("INSERT INTO d VALUES (1, %d, 0)", id))
		}
		expectAll(t, c, begin...)
		done := make(chan error, 1)
		go func() { done <- requireRow(t.Context(), c, "CALL handles(1)") }()
		// InnoDB's status cannot show the wait, because it also describes the previous deadlock.
		awaitCatalog(t, "the second UPDATE", func() bool {
			return rows(t, first, "SELECT 1 FROM information_schema.processlist "+
				"WHERE info LIKE '%UPDATE % id = 2%' AND id <> CONNECTION_ID()") != ""
		})
		expectAll(t, rival, "UPDATE d SET v = 2 WHERE k = 1 AND id = 1", "ROLLBACK")
		if err := <-done; err != nil {
			t.Errorf("%s: %v", begin, err)
		}
		expectAll(t, c, "COMMIT", "SET autocommit = 1", "SELECT GROUP_CONCAT(v ORDER BY id) FROM d => 0,0,1,0")
	}
}

// insertCopiesMovingRow moves a row to the first shard while the query of a statement waits for
// another row on the second.
func (b *fixture) insertCopiesMovingRow(t *testing.T) {
	blocker, mover, c := b.dial(t, "app"), b.dial(t, "app"), b.dial(t, "app")
	for _, session := range []*client.Conn{blocker, mover, c} {
		expectAll(t, session, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	}
	expectAll(t, c, "CREATE TABLE m (id INT PRIMARY KEY, k INT NOT NULL, v INT) SHARD BY (k)",
		"CREATE TABLE home (id INT PRIMARY KEY)", "CREATE TABLE by_id (id INT PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE by_k (id INT, k INT NOT NULL, PRIMARY KEY (id, k)) SHARD BY (k)",
		"CREATE TABLE checked (id INT PRIMARY KEY, k INT) SHARD BY (k)")
	second := b.direct(t, 1, "app")
	// MySQL's InnoDB status omits a transaction that has only shared locks.
	const countWaits = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_waits'"
	// The conditions on v keep a shared lock from being taken in a secondary index alone.
	const count = "(SELECT COUNT(*) FROM m FOR UPDATE)"
	for _, test := range []struct{ sql, result string }{
		{"INSERT INTO home SELECT id FROM m FOR UPDATE", "COUNT(*) FROM home"},
		{"REPLACE INTO by_id SELECT id FROM m WHERE v IS NULL LOCK IN SHARE MODE", "COUNT(*) FROM by_id"},
		{"INSERT INTO by_k SELECT id, k FROM m FOR UPDATE", "COUNT(*) FROM by_k"},
		{"INSERT IGNORE INTO checked SELECT id, k FROM m FOR UPDATE", "COUNT(*) FROM checked"},
		{"INSERT INTO home VALUES (" + count + ")", "id FROM home"},
		{"INSERT INTO by_id VALUES ((SELECT COUNT(*) FROM m WHERE v IS NULL))", "id FROM by_id"},
		{"CREATE TABLE created SELECT id FROM m WHERE v IS NULL LOCK IN SHARE MODE", "COUNT(*) FROM created"},
		{"SET @n = " + count, "@n"},
		{"DO @n := " + count, "@n"},
	} {
		for _, begin := range []string{"DO 0", "BEGIN"} {
			expectAll(t, c, "DELETE FROM m", "DELETE FROM home", "DELETE FROM by_id", "DELETE FROM by_k",
				"DELETE FROM checked", "DROP TABLE IF EXISTS created",
				"INSERT INTO m (id, k) VALUES (1, 4), (2, 4), (3, 1)", begin)
			expectAll(t, blocker, "BEGIN", "SELECT * FROM m WHERE id = 1 AND k = 4 FOR UPDATE")
			earlierWaits := rows(t, second, countWaits)
			done := make(chan error, 1)
			go func() { done <- requireRow(t.Context(), c, test.sql) }()
			awaitCatalog(t, test.sql+" to wait", func() bool {
				return len(done) > 0 || rows(t, second, countWaits) != earlierWaits
			})
			if len(done) > 0 {
				t.Errorf("%s; %s has not waited", begin, test.sql)
			}
			expectAll(t, mover, "UPDATE m SET k = 1 WHERE id = 2 AND k = 4")
			expectAll(t, blocker, "COMMIT")
			err := <-done
			expectAll(t, c, "COMMIT")
			// A statement that assigns a variable cannot be repeated.
			if test.result == "@n" && errno.Is(err, errno.LockWaitTimeout) {
				continue
			}
			_, got, readErr := c.QueryAll(t.Context(), "SELECT "+test.result)
			if err != nil || readErr != nil || len(got) != 1 || got[0][0].String() != "3" {
				t.Errorf("%s; %s: got %q, %v, %v, want 3", begin, test.sql, got, err, readErr)
			}
		}
	}
}

// insertCopiesListedKeysOnce moves a row to the second shard while a query without locks waits for
// another table there.
func (b *fixture) insertCopiesListedKeysOnce(t *testing.T) {
	mover, c := b.dial(t, "app"), b.dial(t, "app")
	expectAll(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
		"CREATE TABLE gate (k INT PRIMARY KEY) SHARD BY (k)", "INSERT INTO gate VALUES (1), (4)",
		"CREATE TABLE listed (id INT, k INT, PRIMARY KEY (id, k)) SHARD BY (k)",
		"CREATE TABLE copied (id INT) SHARD BY (id)", "CREATE TABLE beside (id INT, k INT) SHARD BY (k)")
	second, locker := b.direct(t, 1, "app"), b.direct(t, 1, "app")
	locker.SetMaxOpenConns(1)
	const from = " FROM listed l JOIN gate g ON g.k = l.k WHERE l.k "
	for _, sql := range []string{
		"INSERT INTO copied SELECT id" + from + "IN (1, 4)",
		"INSERT INTO copied SELECT id" + from + "= 1 UNION ALL SELECT id" + from + "= 4",
		"INSERT INTO beside SELECT id, l.k" + from + "IN (1, 4)",
	} {
		expectAll(t, c, "DELETE FROM listed", "DELETE FROM copied", "INSERT INTO listed VALUES (1, 1), (2, 4)")
		run(t, locker, "LOCK TABLES gate WRITE")
		var ok wire.OK
		done := make(chan error, 1)
		go func() {
			var err error
			ok, err = c.Exec(t.Context(), sql)
			done <- err
		}()
		awaitCatalog(t, sql+" to wait", func() bool {
			return rows(t, second, "SELECT 1 FROM information_schema.processlist WHERE state LIKE '%metadata lock' "+
				"AND info LIKE '%gate%' AND info NOT LIKE '%information_schema%'") != ""
		})
		expectAll(t, mover, "UPDATE listed SET k = 4 WHERE id = 1 AND k = 1")
		run(t, locker, "UNLOCK TABLES")
		if err := <-done; err != nil || ok.Affected != 2 {
			t.Errorf("%s: copied %d rows, want 2: %v", sql, ok.Affected, err)
		}
	}
}

// insertCopiesEachRowOnce runs INSERT ... SELECT without locks while a row moves back and forth.
func (b *fixture) insertCopiesEachRowOnce(t *testing.T) {
	mover, c := b.dial(t, "app"), b.dial(t, "app")
	expectAll(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
		"CREATE TABLE roams (id INT, k INT, PRIMARY KEY (id, k)) SHARD BY (k)",
		"CREATE TABLE seen (id INT) SHARD BY (id)", "INSERT INTO roams VALUES (1, 1), (2, 1), (3, 4)")
	var finished atomic.Bool
	var moving sync.WaitGroup
	defer moving.Wait()
	defer finished.Store(true)
	moving.Go(func() {
		for k := 1; !finished.Load(); {
			_, err := mover.Exec(t.Context(), fmt.Sprintf("UPDATE roams SET k = %d WHERE id = 1 AND k = %d", 5-k, k))
			if err == nil {
				k = 5 - k
			}
		}
	})
	for range 20 {
		for _, from := range []string{"roams a", "roams a JOIN roams b USING (id)"} {
			ok, err := c.Exec(t.Context(), "INSERT INTO seen SELECT a.id FROM "+from)
			if err == nil && ok.Affected != 3 || err != nil && !errno.Is(err, errno.Deadlock) {
				t.Errorf("copied %d rows of %s: %v", ok.Affected, from, err)
			}
		}
	}
}
