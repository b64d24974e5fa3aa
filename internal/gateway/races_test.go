package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestKeysHold checks keys whose rows are on different shards. The ID 1 belongs on the first
// server, and 4 on the second. Package sqlfuzz overlaps DDL with writes.
func TestKeysHold(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		t.Run("equal strings", b.equalStringsAreOneKey)
		t.Run("generated values", b.restartGeneratesNewValues)
		t.Run("moving row", b.findsMovingRow)
		t.Run("moving row without a unique index", b.scatterFindsMovingRow)
		t.Run("moving row behind a lookup vindex", b.lookupFindsMovingRow)
		t.Run("moving row needs an atomic commit", b.moveNeedsAtomicCommit)
		t.Run("commit under table locks", b.lockedCommitIsRefused)
		t.Run("rows that keep moving", b.writesCountEachRowOnce)
		t.Run("procedures end transactions", b.procedureCannotEndOtherShards)
		t.Run("unannounced column", b.moveKeepsUnannouncedColumn)
		t.Run("direct DDL", b.directDDLStopsWrites)
		t.Run("ALTER VSCHEMA", b.vschemaChangeWaitsForWriter)
		t.Run("owner of a stop is gone", b.stopEndsWithItsOwner)
		t.Run("transaction gives way", b.transactionGivesWayToDDL)
	})
}

// moveKeepsUnannouncedColumn changes a table on the servers while a write that moves its row waits
// for a lock in another table.
func (b *fixture) moveKeepsUnannouncedColumn(t *testing.T) {
	locker, mover := b.dial(t, "app"), b.dial(t, "app")
	expectAll(t, locker, "CREATE TABLE team (id INT PRIMARY KEY)")
	for _, test := range []struct{ clause, column, value string }{
		{"ADD v INT DEFAULT 0", "v", "42"},
		{"ADD v INT DEFAULT 0 INVISIBLE", "v", "42"},
		{"MODIFY n VARCHAR(9)", "n", "007"},
	} {
		for _, inTransaction := range []bool{false, true} {
			expectAll(t, locker, "DROP TABLE IF EXISTS member", "DELETE FROM team", "INSERT INTO team VALUES (1)",
				"CREATE TABLE member (id INT PRIMARY KEY, team INT, n INT, `größe` ENUM('ä', '😀'), j JSON, "+
					"g INT AS (id + 1), FOREIGN KEY (team) REFERENCES team (id) ON UPDATE CASCADE) SHARD BY (team)",
				"INSERT INTO member (id, team) VALUES (1, 1)", "BEGIN", "SELECT * FROM team FOR UPDATE")
			if inTransaction {
				expectAll(t, mover, "BEGIN")
			}
			done := make(chan error, 1)
			go func() { done <- requireRow(t.Context(), mover, "UPDATE team SET id = id + 3 WHERE id = 1") }()
			b.awaitRowLockWait(t, 0)
			for i := range b.servers {
				run(t, b.direct(t, i, "app"), "ALTER TABLE member "+test.clause)
			}
			run(t, b.direct(t, 0, "app"), fmt.Sprintf("UPDATE member SET %s = '%s'", test.column, test.value))
			expectAll(t, locker, "COMMIT")
			if err := <-done; err != nil {
				t.Errorf("%s: %v", test.clause, err)
			}
			expectAll(t, mover, "COMMIT", "SELECT "+test.column+" FROM member WHERE team = 4 => "+test.value,
				"SELECT GROUP_CONCAT(id) FROM team => 4")
		}
	}
}

// directDDLStopsWrites sends an INSERT without a column list while only one shard has moved the
// sharding key to another position.
func (b *fixture) directDDLStopsWrites(t *testing.T) {
	admin, writer := b.dial(t, "app"), b.dial(t, "app")
	expectAll(t, admin, "CREATE TABLE pair (k INT, v INT) SHARD BY (k)", "SET ddl_strategy = 'direct'")
	blocker, err := b.direct(t, 1, "app").BeginTx(t.Context(), nil)
	if err == nil {
		_, err = blocker.Exec("SELECT * FROM pair")
	}
	if err != nil {
		t.Fatal(err)
	}
	altered := make(chan string)
	go func() { altered <- runLine(admin, "ALTER TABLE pair MODIFY v INT FIRST") }()
	first := b.direct(t, 0, "app")
	awaitCatalog(t, "the new order on the first shard", func() bool {
		return strings.HasPrefix(rows(t, first, "SHOW COLUMNS FROM pair"), "v")
	})
	expectAll(t, writer, "SET lock_wait_timeout = 2", "1205 INSERT INTO pair VALUES (1, 4)")
	if err := blocker.Rollback(); err != nil {
		t.Error(err)
	}
	if got := <-altered; !strings.HasPrefix(got, "ok") {
		t.Errorf("ALTER TABLE: %s", got)
	}
	expectAll(t, writer, "INSERT INTO pair VALUES (1, 4)", "SELECT COUNT(*) FROM pair WHERE k = 4 => 1")
}

// vschemaChangeWaitsForWriter gives a table a lookup vindex while its first row is uncommitted.
func (b *fixture) vschemaChangeWaitsForWriter(t *testing.T) {
	admin, writer, other := b.dial(t, "app"), b.dial(t, "app"), b.dial(t, "app")
	expectAll(t, admin, "CREATE TABLE person (id INT PRIMARY KEY, mail INT) SHARD BY (id)",
		"CREATE TABLE by_mail (mail INT PRIMARY KEY, keyspace_id VARBINARY(16)) SHARD BY (mail)")
	expectAll(t, writer, "BEGIN", "INSERT INTO person VALUES (1, 7)")
	const addVindex = "ALTER VSCHEMA ON person ADD VINDEX by_mail (mail) USING consistent_lookup_unique " +
		"WITH owner = person, table = `app.by_mail`, from = mail, to = keyspace_id"
	altered := make(chan error)
	go func() { altered <- requireRow(t.Context(), admin, addVindex) }()
	expectAll(t, other, "SET lock_wait_timeout = 1")
	awaitCatalog(t, "the writes to stop", func() bool {
		return strings.Contains(runLine(other, "DELETE FROM person WHERE id = 4"), "1205")
	})
	expectAll(t, writer, "COMMIT")
	if err := <-altered; !strings.Contains(fmt.Sprint(err), "may have no entries") {
		t.Errorf("ALTER VSCHEMA: %v", err)
	}
	expectAll(t, admin, "DELETE FROM person", addVindex, "INSERT INTO person VALUES (1, 7)",
		"SELECT id FROM person WHERE mail = 7 => 1")
	expectAll(t, admin, "ALTER TABLE by_mail ENGINE = MyISAM", "0 INSERT INTO person VALUES (2, 8)",
		"SELECT COUNT(*) FROM by_mail => 1")
}

// stopEndsWithItsOwner opens redefinitions whose owners have no lock on any server.
func (b *fixture) stopEndsWithItsOwner(t *testing.T) {
	c := b.dial(t, "app")
	expectAll(t, c, "CREATE TABLE stopped (id INT) SHARD BY (id)")
	for _, owner := range []string{topo.DirectDDLOwner + "gone", topo.VSchemaOwner + "gone"} {
		r := &topov1.Redefinition{Workflow: &owner, Tables: []string{"stopped"}, Open: new(true)}
		if err := b.topo.Redefine(t.Context(), "app", r); err != nil {
			t.Fatal(err)
		}
		var d *topo.Database
		isOpen := func(r *topov1.Redefinition) bool { return r.GetOpen() && r.GetWorkflow() == owner }
		awaitCatalog(t, "the gateway to close the redefinition", func() bool {
			expectAll(t, c, "INSERT INTO stopped VALUES (1)")
			d, _ = b.topo.Database(t.Context(), "app")
			return d != nil && !slices.ContainsFunc(d.Redefinitions.GetList(), isOpen)
		})
		_, err := b.topo.ReplaceVSchema(t.Context(), "app", owner, d.VSchema, d.VSchema)
		if !errors.Is(err, topo.ErrConflict) {
			t.Errorf("a late owner has stored its vschema: %v", err)
		}
	}
}

func (b *fixture) procedureCannotEndOtherShards(t *testing.T) {
	expectAll(t, b.dial(t, "app"), "CREATE TABLE entry (id INT PRIMARY KEY) SHARD BY (id)",
		"CREATE PROCEDURE begins() START TRANSACTION", "CREATE PROCEDURE commits() COMMIT",
		"CALL begins()", "INSERT INTO entry VALUES (1), (4)", "CALL commits()", "ROLLBACK")
	expectAll(t, b.dial(t, "app"), "SELECT COUNT(*) FROM entry => 2")
}

// transactionGivesWayToDDL lets a transaction write to a table whose ALTER TABLE, half done, waits
// for a metadata lock of that transaction.
func (b *fixture) transactionGivesWayToDDL(t *testing.T) {
	if b.flavor != servers.MySQL {
		t.Skip("only MySQL locks the children of a table that it alters")
	}
	writer, admin := b.dial(t, "app"), b.dial(t, "app")
	expectAll(t, admin, "CREATE TABLE owner (id INT PRIMARY KEY, x INT) SHARD BY (id)",
		"CREATE TABLE pet (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES owner (id)) SHARD BY (id)",
		"INSERT INTO owner VALUES (1, 1), (4, 4), (6, 6)", "INSERT INTO pet VALUES (1), (4)")
	expectAll(t, writer, "BEGIN", "SELECT id FROM pet WHERE id = 4")
	altered := make(chan string)
	go func() { altered <- runLine(admin, "ALTER TABLE owner ADD UNIQUE (x)") }()
	first := b.direct(t, 0, "app")
	awaitCatalog(t, "the key on the first shard", func() bool {
		return rows(t, first, "SHOW INDEX FROM owner WHERE Key_name = 'x'") != ""
	})
	expectAll(t, writer, "1213 INSERT INTO pet SELECT id FROM owner WHERE id = 6")
	if got := <-altered; !strings.HasPrefix(got, "ok") {
		t.Errorf("ALTER TABLE: %s", got)
	}
	expectAll(t, writer, "1062 INSERT INTO owner VALUES (2, 4)", "INSERT INTO pet SELECT id FROM owner WHERE id = 6")
}

func (b *fixture) equalStringsAreOneKey(t *testing.T) {
	c := b.dial(t, "app")
	collation := map[string]string{servers.MySQL: "utf8mb4_0900_ai_ci", servers.MariaDB: "utf8mb4_uca1400_ai_ci"}
	name := "name VARCHAR(20) COLLATE " + collation[b.flavor]
	// The second vindex separates the spellings, so the gateway must enforce the keys.
	for _, by := range []string{" SHARD BY (name)", " SHARD BY (name) USING unicode_loose_xxhash"} {
		mustExec(t, c, "DROP TABLE IF EXISTS visit, login")
		mustExec(t, c, "CREATE TABLE login ("+name+" PRIMARY KEY)"+by)
		mustExec(t, c, "CREATE TABLE visit ("+name+", FOREIGN KEY (name) REFERENCES login (name))"+by)
		for i := range 8 {
			plain, hidden := fmt.Sprintf("'admin%d'", i), fmt.Sprintf("'admin\u2066%d'", i)
			mustExec(t, c, "INSERT INTO login VALUES ("+hidden+")")
			expect(t, c, "INSERT INTO login VALUES ("+plain+")", "error 1062")
			expect(t, c, "SELECT COUNT(*) FROM login WHERE name = "+plain, "1")
			mustExec(t, c, "INSERT INTO visit VALUES ("+plain+"), ("+hidden+")")
			expect(t, c, "SELECT COUNT(*) FROM visit WHERE name = "+plain, "2")
		}
		expect(t, c, "SELECT COUNT(*) FROM login JOIN visit USING (name)", "16")
		expect(t, c, "SELECT COUNT(DISTINCT name) FROM visit", "8")
		expect(t, c, "SELECT COUNT(*) FROM (SELECT name FROM visit GROUP BY name) g", "8")
	}
}

// restartGeneratesNewValues has an INSERT start again for a redefinition, after another in the same
// command has generated a value.
func (b *fixture) restartGeneratesNewValues(t *testing.T) {
	c := b.dial(t, "app")
	mustExec(t, c, "CREATE TABLE ticket (id INT AUTO_INCREMENT PRIMARY KEY) SHARD BY (id)")
	mustExec(t, c, "INSERT INTO ticket VALUES ()")
	script := "INSERT INTO ticket VALUES (); DO SLEEP(1); INSERT INTO ticket VALUES ()"
	db := b.open(t, "app", "multiStatements=true")
	done := make(chan error, 1)
	go func() {
		_, err := db.ExecContext(t.Context(), script)
		done <- err
	}()
	_ = retry.Sleep(t.Context(), 300*time.Millisecond) // any other order must succeed too
	r := &topov1.Redefinition{Workflow: new("lost"), Tables: []string{"ticket"}, Open: new(true)}
	if err := b.topo.Redefine(t.Context(), "app", r); err != nil {
		t.Fatal(err)
	}
	// No workflow has that ID, so the gateway ends the wait by itself.
	if err := <-done; err != nil {
		t.Error(err)
	}
	expect(t, c, "SELECT COUNT(*) FROM ticket", "3")
}

func (b *fixture) findsMovingRow(t *testing.T) {
	mover, c := b.dial(t, "app"), b.dial(t, "app")
	mustExec(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	mustExec(t, c, "CREATE TABLE task (id INT PRIMARY KEY, owner INT, n INT) SHARD BY (owner)")
	for _, test := range []struct{ sql, rows string }{
		{"UPDATE task SET n = n + 1 WHERE id = 1", "1 1 2 0"},
		{"UPDATE task SET n = n + 1 WHERE id IN (1, 2)", "1 1 2 1"},
		{"UPDATE task SET n = n + 1 WHERE id IN (1, 2, 11, 12, 13, 14, 15, 16, 17, 18)", "1 1 2 1"},
		{"UPDATE task SET owner = 6, n = n + 1 WHERE id = 1", "1 1 2 0"},
		{"DELETE FROM task WHERE id = 1", "2 0"},
		{"SELECT n FROM task WHERE id = 1 FOR UPDATE", "1 0 2 0"},
	} {
		for _, inTransaction := range []bool{false, true} {
			mustExec(t, mover, "DELETE FROM task")
			mustExec(t, mover, "INSERT INTO task VALUES (1, 1, 0), (2, 1, 0)")
			mustExec(t, mover, "UPDATE task SET owner = 4 WHERE id = 1") // it leaves an entry for the first shard
			mustExec(t, mover, "BEGIN")
			mustExec(t, mover, "SELECT * FROM task WHERE owner = 4 AND id = 1 FOR UPDATE")
			if inTransaction {
				mustExec(t, c, "BEGIN")
			}
			done := make(chan error, 1)
			go func() { done <- requireRow(t.Context(), c, test.sql) }()
			b.awaitRowLockWait(t, 1)
			mustExec(t, mover, "UPDATE task SET owner = 1 WHERE owner = 4 AND id = 1")
			mustExec(t, mover, "COMMIT")
			if err := <-done; err != nil {
				t.Errorf("%s (in a transaction: %t): %v", test.sql, inTransaction, err)
			}
			mustExec(t, c, "COMMIT")
			expect(t, mover, "SELECT GROUP_CONCAT(id, ' ', n ORDER BY id SEPARATOR ' ') FROM task", test.rows)
		}
	}
}

// scatterFindsMovingRow moves a row to the first shard while a statement waits for it on the
// second.
func (b *fixture) scatterFindsMovingRow(t *testing.T) {
	mover, c := b.dial(t, "app"), b.dial(t, "app")
	mustExec(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	mustExec(t, c, "CREATE TABLE chore (id INT, owner INT, tag INT, label INT, n INT, PRIMARY KEY (id, owner), "+
		"GLOBAL INDEX by_label (label)) SHARD BY (owner)")
	mustExec(t, c, "CREATE TABLE errand (id INT PRIMARY KEY, owner INT, tag INT, label INT, n INT) SHARD BY (owner)")
	const move = "UPDATE %s SET owner = 1 WHERE owner = 4 AND id = 1"
	for _, test := range []struct{ table, sql, move, rows string }{
		{"chore", "UPDATE chore SET n = n + 1 WHERE id = 1", move, "1 0"},
		{"chore", "UPDATE chore SET n = n + 1 WHERE label = 7", move, "1 0"},
		{"chore", "UPDATE chore SET n = n + 1", move, "1 1"},
		{"chore", "UPDATE chore SET n = n + 1 WHERE tag = 7 ORDER BY id LIMIT 5", move, "1 0"},
		{"chore", "UPDATE chore SET owner = 6, n = n + 1 WHERE tag = 7", move, "1 0"},
		{"chore", "DELETE FROM chore WHERE tag = 7", move, "0"},
		{"chore", "SELECT n FROM chore WHERE tag = 7 FOR UPDATE", move, "0 0"},
		{"errand", "UPDATE errand SET n = n + 1 WHERE tag = 7 AND owner IN (1, 4)", move, "1 0"},
		{"errand", "UPDATE errand SET n = n + 1 WHERE tag = 7", "REPLACE INTO %s VALUES (1, 1, 7, 7, 0)", "1 0"},
	} {
		for _, variant := range []string{"autocommit", "transaction", "moved before"} {
			mustExec(t, mover, "DELETE FROM "+test.table)
			mustExec(t, mover, "INSERT INTO "+test.table+" VALUES (1, 1, 7, 7, 0), (2, 1, 8, 8, 0)")
			mustExec(t, mover, "UPDATE "+test.table+" SET owner = 4 WHERE id = 1")
			mustExec(t, mover, "BEGIN")
			mustExec(t, mover, "SELECT * FROM "+test.table+" WHERE owner = 4 AND id = 1 FOR UPDATE")
			// An UPDATE that scans its table would pass a row whose insert is not committed. The
			// query that selects its rows for the redo record must wait for that row.
			movesFirst := variant == "moved before" && test.sql == "UPDATE chore SET n = n + 1"
			if movesFirst {
				mustExec(t, mover, fmt.Sprintf(test.move, test.table))
			} else if variant == "moved before" {
				mustExec(t, mover, "ROLLBACK")
				continue
			}
			if variant == "transaction" {
				mustExec(t, c, "BEGIN")
			}
			done := make(chan error, 1)
			go func() { done <- requireRow(t.Context(), c, test.sql) }()
			if movesFirst {
				b.awaitRowLockWait(t, 0)
			} else {
				b.awaitRowLockWait(t, 1)
				mustExec(t, mover, fmt.Sprintf(test.move, test.table))
			}
			mustExec(t, mover, "COMMIT")
			if err := <-done; err != nil {
				t.Errorf("%s (%s): %v", test.sql, variant, err)
			}
			mustExec(t, c, "COMMIT")
			_, got, err := mover.QueryAll(t.Context(),
				"SELECT GROUP_CONCAT(n ORDER BY id SEPARATOR ' ') FROM "+test.table)
			if err != nil || got[0][0].String() != test.rows {
				t.Errorf("%s (%s): got %q, %v, want %q", test.sql, variant, got, err, test.rows)
			}
		}
	}
}

// lookupFindsMovingRow moves a row while a statement that has chosen its shard by a non-unique
// lookup table waits. The new lookup row sorts before the old one, so a waiting scan misses it.
func (b *fixture) lookupFindsMovingRow(t *testing.T) {
	mover, c := b.dial(t, "app"), b.dial(t, "app")
	mustExec(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	mustExec(t, mover, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	for _, vindex := range []string{"lookup", "consistent_lookup"} {
		fill := strings.NewReplacer("#", "task_"+vindex, "$", vindex).Replace
		for _, sql := range []string{
			"CREATE TABLE # (id INT, owner INT, label INT, n INT, PRIMARY KEY (id, owner)) SHARD BY (owner)",
			"CREATE TABLE #_label (label INT, ksid VARBINARY(16), PRIMARY KEY (label, ksid)) SHARD BY (label)",
			"ALTER VSCHEMA ON # ADD VINDEX #_idx (label) USING $ " +
				"WITH owner=#, table=`app.#_label`, from=label, to=ksid",
		} {
			mustExec(t, c, fill(sql))
		}
		for sql, check := range map[string]string{
			"UPDATE # SET n = 1 WHERE label = 4":         "SELECT COUNT(*) FROM # WHERE n = 1 => 1",
			"DELETE FROM # WHERE label = 4":              "SELECT COUNT(*) FROM # => 0",
			"SELECT n FROM # WHERE label = 4 FOR UPDATE": "SELECT owner FROM # => 1",
		} {
			// The mover must hold the first lock that the statement needs, or they could deadlock.
			// Only a statement in a transaction locks the lookup row before the row itself.
			for begin, firstLock := range map[string]string{
				"DO 0":  "SELECT * FROM # WHERE owner = 4 AND id = 1 FOR UPDATE",
				"BEGIN": "SELECT * FROM #_label WHERE label = 4 FOR UPDATE",
			} {
				expectAll(t, mover, fill("DELETE FROM #"), fill("INSERT INTO # VALUES (1, 4, 4, 0)"), "BEGIN",
					fill(firstLock))
				mustExec(t, c, begin)
				done := make(chan error, 1)
				go func() { done <- requireRow(t.Context(), c, fill(sql)) }()
				b.awaitRowLockWait(t, 1)
				expectAll(t, mover, fill("UPDATE # SET owner = 1 WHERE owner = 4 AND id = 1"), "COMMIT")
				if err := <-done; err != nil {
					t.Errorf("%s; %s: %v", begin, fill(sql), err)
				}
				expectAll(t, c, "COMMIT", fill(check))
			}
		}
	}
}

// moveNeedsAtomicCommit tries each kind of move in the sessions whose shards commit in turn.
func (b *fixture) moveNeedsAtomicCommit(t *testing.T) {
	expectAll(t, b.dial(t, "app"), "CREATE TABLE guest (id INT PRIMARY KEY, owner INT, n INT) SHARD BY (owner)",
		"INSERT INTO guest VALUES (1, 1, 0), (2, 4, 0)")
	for _, setup := range [][]string{
		{"SET transaction_mode = 'multi'"}, {"SET transaction_mode = 'multi'", "BEGIN"},
		{"LOCK TABLES guest WRITE", "ALTER TABLE guest DISABLE KEYS"},
		{"SET autocommit = 0, foreign_key_checks = 0", "LOCK TABLES guest WRITE"},
	} {
		c := b.dial(t, "app")
		expectAll(t, c, setup...)
		// Neither a write to both shards nor a new sharding key on the same shard is a move.
		expectAll(t, c, "UPDATE guest SET n = 1", "UPDATE guest SET owner = 2 WHERE id = 1")
		for _, sql := range []string{
			"UPDATE guest SET owner = 4, n = 9 WHERE id = 1", "UPDATE IGNORE guest SET owner = 6, n = 9",
			"REPLACE INTO guest VALUES (1, 4, 9)",
			"INSERT INTO guest VALUES (1, 2, 0) ON DUPLICATE KEY UPDATE owner = 4, n = 9",
		} {
			if _, err := c.Exec(t.Context(), sql); err == nil || !strings.Contains(err.Error(), "commit atomically") {
				t.Errorf("%s: %s: got %v, want a refusal", setup, sql, err)
			}
		}
		expectAll(t, c, "COMMIT", "UNLOCK TABLES", "SET autocommit = 1",
			"SELECT GROUP_CONCAT(id, owner, n ORDER BY id) FROM guest => 121,241",
			"UPDATE guest SET n = 0", "UPDATE guest SET owner = 1 WHERE id = 1")
	}
}

// lockedCommitIsRefused requires that a session which has not given up atomicity never commits its
// shards in turn.
func (b *fixture) lockedCommitIsRefused(t *testing.T) {
	const lock, changeBoth = "LOCK TABLES seat WRITE", "UPDATE seat SET n = n + 1"
	const sum = "SELECT SUM(n) FROM seat => "
	c := b.dial(t, "app")
	expectAll(t, c, "CREATE TABLE seat (id INT PRIMARY KEY, n INT) SHARD BY (id)",
		"INSERT INTO seat VALUES (1, 0), (4, 0)",
		lock, "ALTER TABLE seat DISABLE KEYS", changeBoth, sum+"2",
		lock, "1235 "+changeBoth, "1235 INSERT INTO seat VALUES (2, 1), (6, 1)", sum+"2",
		changeBoth+" WHERE id + 0 = 4", sum+"3",
		"ALTER TABLE seat DISABLE KEYS", "ALTER TABLE seat ENABLE KEYS", "1235 "+changeBoth,
		"1100 ALTER TABLE absent DISABLE KEYS", "1235 "+changeBoth,
		"SET foreign_key_checks = true", "1235 "+changeBoth,
		"SET foreign_key_checks = DEFAULT", "SELECT @@foreign_key_checks FROM seat WHERE id = 1 => 1",
		"SET autocommit = 0", changeBoth, "1235 UNLOCK TABLES", "1064 SET @a = 1, NAMES latin1")
	expectAll(t, b.dial(t, "app"), "SET lock_wait_timeout = 30", sum+"3")
	for _, commit := range []string{
		"COMMIT", "COMMIT AND CHAIN", "UNLOCK TABLES", "BEGIN", lock, "SET autocommit = 1", "ALTER TABLE seat FORCE",
	} {
		expectAll(t, c, "SET autocommit = 0", lock, changeBoth, "1235 "+commit, "UNLOCK TABLES", sum+"3")
	}
	expectAll(t, c, "SET autocommit = 1", "SET transaction_mode = 'multi'", lock, changeBoth, "UNLOCK TABLES", sum+"5")
}

// writesCountEachRowOnce requires each successful UPDATE to change every row exactly once, while
// other sessions move the rows back and forth.
func (b *fixture) writesCountEachRowOnce(t *testing.T) {
	const rowCount = 3
	// Many updates deadlock with a move, which takes time to detect.
	for level, updates := range map[string]int{"READ COMMITTED": 10, "REPEATABLE READ": 3} {
		began := time.Now()
		c := b.dial(t, "app")
		expectAll(t, c, "DROP TABLE IF EXISTS nomad", "SET SESSION TRANSACTION ISOLATION LEVEL "+level,
			"CREATE TABLE nomad (id INT, owner INT, n INT, PRIMARY KEY (id, owner)) SHARD BY (owner)",
			"INSERT INTO nomad VALUES (0, 1, 0), (1, 1, 0), (2, 1, 0)")
		var finished atomic.Bool
		var movers sync.WaitGroup
		for id := range rowCount {
			mover := b.dial(t, "app")
			mustExec(t, mover, "SET SESSION TRANSACTION ISOLATION LEVEL "+level)
			movers.Go(func() {
				for owner := 1; !finished.Load(); {
					sql := fmt.Sprintf("UPDATE nomad SET owner = %d WHERE owner = %d AND id = %d", 5-owner, owner, id)
					if _, err := mover.Exec(t.Context(), sql); err == nil {
						owner = 5 - owner
					} else if !errno.Is(err, errno.Deadlock) {
						t.Errorf("%s: %v", sql, err)
						return
					}
				}
			})
		}
		succeeded := 0
		for range updates {
			ok, err := c.Exec(t.Context(), "UPDATE nomad SET n = n + 1")
			if err == nil {
				succeeded++
			}
			if err == nil && ok.Affected != rowCount || err != nil && !errno.Is(err, errno.Deadlock) {
				t.Errorf("%s: changed %d rows: %v", level, ok.Affected, err)
			}
		}
		t.Logf("%s: %d of %d updates have succeeded in %v", level, succeeded, updates, time.Since(began))
		finished.Store(true)
		movers.Wait()
		expectAll(t, c, fmt.Sprintf("SELECT COUNT(*) FROM nomad WHERE n = %d AND n > 0 => %d", succeeded, rowCount))
	}
}

// requireRow runs a statement, which must return a row if it is a query.
func requireRow(ctx context.Context, c *client.Conn, sql string) error {
	_, rows, err := c.QueryAll(ctx, sql)
	if err == nil && strings.HasPrefix(sql, "SELECT") && len(rows) != 1 {
		return fmt.Errorf("got %d rows, want one", len(rows))
	}
	return err
}

// awaitRowLockWait returns when a statement waits for a row lock on a server.
func (b *fixture) awaitRowLockWait(t *testing.T, server int) {
	t.Helper()
	db := b.direct(t, server, "")
	defer db.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) {
		// An earlier section describes the waits of the latest deadlock, which are over.
		_, current, _ := strings.Cut(rows(t, db, "SHOW ENGINE INNODB STATUS"), "LIST OF TRANSACTIONS")
		return strings.Contains(current, "LOCK WAIT"), nil
	}); err != nil {
		t.Fatalf("no statement waits: %v", err)
	}
}
