package gateway

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// TestConcurrentStoredCode checks code that gateways run while other sessions interfere with it.
func TestConcurrentStoredCode(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "code", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		t.Run("every change is logged once", b.everyChangeIsLogged)
		t.Run("a trigger enforces a limit", b.triggerEnforcesLimit)
		t.Run("consecutive IDs", b.rowsGetConsecutiveIDs)
		t.Run("kill", b.killsStoredCode)
	})
}

// writeConcurrently runs generated statements in several sessions, at the given isolation levels in
// turn. It returns how many succeeded. A statement may lose a conflict, or fail in a trigger.
func (b *fixture) writeConcurrently(t *testing.T, levels []string, generate func(*rand.Rand) string) int64 {
	const sessions, statements = 4, 40
	var succeeded atomic.Int64
	var wg sync.WaitGroup
	for session := range sessions {
		c := b.dial(t, "code")
		expectAll(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL "+levels[session%len(levels)],
			"SET innodb_lock_wait_timeout = 2")
		rng := testenv.Rand(t, session)
		wg.Go(func() {
			for range statements {
				sql := generate(rng)
				_, err := c.Exec(t.Context(), sql)
				if err == nil {
					succeeded.Add(1)
				} else if !errno.IsLockConflict(err) && !errno.Is(err, errno.DuplicateEntry, errno.Signaled) {
					t.Errorf("%s: %v", sql, err)
				}
			}
		})
	}
	wg.Wait()
	return succeeded.Load()
}

// everyChangeIsLogged has triggers write the difference that each row change makes to a table with
// another sharding key. A missed or repeated firing, or a stale OLD row, leaves the sums apart.
func (b *fixture) everyChangeIsLogged(t *testing.T) {
	c := b.dial(t, "code")
	const log = " ON stock FOR EACH ROW INSERT INTO trail (stock, delta) VALUES "
	expectAll(t, c, "CREATE TABLE stock (id int PRIMARY KEY, amount int NOT NULL) SHARD BY (id)",
		"CREATE TABLE trail (n bigint AUTO_INCREMENT PRIMARY KEY, stock int, delta int) SHARD BY (n)",
		"CREATE TRIGGER added AFTER INSERT"+log+"(NEW.id, NEW.amount)",
		"CREATE TRIGGER changed AFTER UPDATE"+log+"(OLD.id, -OLD.amount), (NEW.id, NEW.amount)",
		"CREATE TRIGGER removed BEFORE DELETE"+log+"(OLD.id, -OLD.amount)",
		"CREATE TRIGGER checked BEFORE UPDATE ON stock FOR EACH ROW "+
			"IF NEW.amount % 11 = 0 THEN SIGNAL SQLSTATE '45000'; END IF")
	forms := []string{
		"INSERT INTO stock VALUES (%[1]d, %[3]d), (%[2]d, %[3]d)",
		"INSERT IGNORE INTO stock VALUES (%[1]d, %[3]d), (%[2]d, %[3]d)",
		"INSERT INTO stock VALUES (%[1]d, %[3]d), (%[2]d, 1) ON DUPLICATE KEY UPDATE amount = amount + VALUES(amount)",
		"REPLACE INTO stock VALUES (%[1]d, %[3]d), (%[2]d, 1)",
		"UPDATE stock SET amount = amount + %[3]d WHERE id IN (%[1]d, %[2]d)",
		"UPDATE stock SET amount = amount + %[3]d WHERE amount %% 3 = %[1]d %% 3 OR id = %[2]d",
		"UPDATE stock SET id = %[1]d, amount = amount + %[3]d WHERE id = %[2]d",
		"DELETE FROM stock WHERE id IN (%[1]d, %[2]d) AND amount > %[3]d",
	}
	succeeded := b.writeConcurrently(t, []string{"REPEATABLE READ", "READ COMMITTED"}, func(rng *rand.Rand) string {
		return fmt.Sprintf(forms[rng.IntN(len(forms))], 1+rng.IntN(8), 1+rng.IntN(8), 1+rng.IntN(50))
	})
	if succeeded == 0 {
		t.Fatal("no statement succeeded")
	}
	t.Logf("%d statements succeeded", succeeded)
	for id := 1; id <= 8; id++ {
		expectAll(t, c, fmt.Sprintf("SELECT (SELECT IFNULL(SUM(amount), 0) FROM stock WHERE id = %[1]d) - "+
			"(SELECT IFNULL(SUM(delta), 0) FROM trail WHERE stock = %[1]d) => 0", id))
	}
}

// triggerEnforcesLimit relies on the shared locks that a subquery in a trigger takes on a server.
func (b *fixture) triggerEnforcesLimit(t *testing.T) {
	c := b.dial(t, "code")
	expectAll(t, c, "CREATE TABLE seat (id int AUTO_INCREMENT PRIMARY KEY, car int, KEY (car)) SHARD BY (id)",
		"CREATE TRIGGER car_is_full BEFORE INSERT ON seat FOR EACH ROW "+
			"IF (SELECT COUNT(*) FROM seat WHERE car = NEW.car) >= 2 THEN SIGNAL SQLSTATE '45000'; END IF")
	var sent atomic.Int64
	b.writeConcurrently(t, []string{"REPEATABLE READ"}, func(*rand.Rand) string {
		const attemptsPerCar = 16
		return fmt.Sprintf("INSERT INTO seat (car) VALUES (%d)", sent.Add(1)/attemptsPerCar)
	})
	expectAll(t, c, "SELECT MAX(n) FROM (SELECT COUNT(*) AS n FROM seat GROUP BY car) AS cars => 2")
}

// rowsGetConsecutiveIDs has a trigger that reads its own table, so that rows are stored one at a
// time.
func (b *fixture) rowsGetConsecutiveIDs(t *testing.T) {
	c := b.dial(t, "code")
	mustExec(t, c, "CREATE TABLE seen (id int) SHARD BY (id)")
	for table, placement := range map[string]string{"spread": "(id)", "whole": "NONE"} {
		expectAll(t, c,
			"CREATE TABLE "+table+" (id int AUTO_INCREMENT PRIMARY KEY, batch int, n int) SHARD BY "+placement,
			"CREATE TRIGGER "+table+" AFTER INSERT ON "+table+" FOR EACH ROW "+
				"INSERT INTO seen SELECT n FROM "+table+" WHERE id = NEW.id")
		var sent atomic.Int64
		b.writeConcurrently(t, []string{"REPEATABLE READ"}, func(*rand.Rand) string {
			return fmt.Sprintf("INSERT INTO %s (batch, n) VALUES (%d, 1), (%[2]d, 2), (%[2]d, 3)", table, sent.Add(1))
		})
		expectAll(t, c, fmt.Sprint("SELECT COUNT(DISTINCT batch, id - n) FROM ", table, " => ", sent.Load()),
			fmt.Sprint("SELECT COUNT(*) FROM ", table, " => ", 3*sent.Load()),
			fmt.Sprint("SELECT COUNT(*) FROM seen => ", 3*sent.Load()), "DELETE FROM seen")
	}
}

// killsStoredCode ends endless loops, whose handlers must not catch the interruption.
func (b *fixture) killsStoredCode(t *testing.T) {
	const spin = "BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; " +
		"INSERT INTO started VALUES (1), (4); DO SLEEP(0.7); LOOP %s; END LOOP; END"
	killer := b.dial(t, "code")
	expectAll(t, killer, "CREATE TABLE started (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE spun (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE PROCEDURE spin() "+fmt.Sprintf(spin, "SELECT COUNT(*) INTO @n FROM started; DO SLEEP(0.7)"),
		"CREATE TRIGGER spins AFTER INSERT ON spun FOR EACH ROW "+fmt.Sprintf(spin, "BEGIN END"))
	for _, sql := range []string{"INSERT INTO spun VALUES (4)", "CALL spin()"} {
		victim := b.dial(t, "code")
		_, id, err := victim.QueryAll(t.Context(), "SELECT CONNECTION_ID()")
		if err != nil {
			t.Fatal(err)
		}
		ended := b.startAndAwait(t, victim, sql, "0.7")
		mustExec(t, killer, "KILL QUERY "+id[0][0].String())
		if err := <-ended; !errno.Is(err, errno.Interrupted) {
			t.Errorf("%s: got %v, want an interruption", sql, err)
		}
		// A trigger is part of its statement, but each statement of a procedure commits.
		kept := 0
		if strings.HasPrefix(sql, "CALL") {
			kept = 2
		}
		expectAll(t, victim, "SELECT COUNT(*) FROM spun => 0", fmt.Sprint("SELECT COUNT(*) FROM started => ", kept))
	}
}
