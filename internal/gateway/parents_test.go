package gateway

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// severalParents checks inserts whose counter call, parents' locks, claim and proof overlap. A
// server locks the topic of a reply before its writer.
func (b *fixture) severalParents(t *testing.T) {
	pair := &keyPair{single: connect(t, borrowServer(t, b.flavor).Addr, ""), gateway: b.dial(t, "fk")}
	expectAll(t, pair.single, "CREATE DATABASE fk", "USE fk")
	for _, sql := range []string{
		"CREATE TABLE writer (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE topic (id int PRIMARY KEY, forum int) SHARD BY (forum)",
		"CREATE TABLE reply (id int AUTO_INCREMENT PRIMARY KEY, place int, topic int, writer int, " +
			"CONSTRAINT a FOREIGN KEY (topic) REFERENCES topic (id) ON DELETE CASCADE, " +
			"CONSTRAINT b FOREIGN KEY (writer) REFERENCES writer (id) ON DELETE CASCADE) SHARD BY (place)",
		"INSERT INTO writer VALUES (1), (2), (4), (6)", "INSERT INTO topic VALUES (1, 1), (2, 2), (4, 4), (6, 6)",
	} {
		unsharded, _, _ := strings.Cut(sql, " SHARD BY")
		mustExec(t, pair.single, unsharded)
		mustExec(t, pair.gateway, sql)
	}
	t.Run("random", func(t *testing.T) { b.randomReplies(t, pair) })
	expectAll(t, pair.gateway, "DELETE FROM topic", "INSERT INTO topic VALUES (11, 1), (14, 4)")
	t.Run("order of locks", b.parentsLockInOrder)
	t.Run("slow counter", b.slowCounterFreesParents)
	t.Run("early proof", b.earlyProof)
	t.Run("failover after the early proof", b.failoverAfterProof)
	t.Run("privilege on one parent", func(t *testing.T) {
		expectAll(t, pair.gateway, "CREATE USER replier", "GRANT INSERT ON fk.reply TO replier",
			"GRANT ALL ON fk.topic TO replier")
		c, err := b.dialAs("fk", "replier", "")
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		expectAll(t, c, "INSERT INTO reply VALUES (NULL, 4, 11, 1)", "1142 SELECT * FROM writer")
	})
}

// randomReplies compares errors and generated IDs with a single server. Another gateway moves and
// deletes the topics, so that this one remembers wrong shards.
func (b *fixture) randomReplies(t *testing.T, pair *keyPair) {
	random := testenv.Rand(t)
	pair.t = t
	peer := &keyPair{t: t, single: pair.single, gateway: b.peerGateway(t).dial(t, "fk")}
	key := func() string { return []string{"1", "2", "4", "6", "1", "4", "7", "NULL"}[random.IntN(8)] }
	changes := []string{
		"UPDATE topic SET forum = %[2]d WHERE id = %[1]d", "DELETE FROM topic WHERE id = %[1]d",
		"INSERT IGNORE INTO topic VALUES (%d, %d)", "REPLACE INTO topic VALUES (%d, %d)",
	}
	for range 80 {
		peer.both(fmt.Sprintf(changes[random.IntN(len(changes))], 1<<random.IntN(3), 1+random.IntN(8)))
		pair.both(fmt.Sprint("SET autocommit = ", random.IntN(2)))
		for range 1 + random.IntN(3) {
			pair.write(fmt.Sprintf("%s INTO reply VALUES (NULL, %d, %s, %s)",
				[]string{"INSERT", "INSERT", "INSERT IGNORE"}[random.IntN(3)], 1+random.IntN(8), key(), key()),
				random.IntN(2) == 0)
		}
		pair.both("COMMIT")
		pair.both("SET autocommit = 1")
		pair.runLine("SELECT * FROM reply ORDER BY id")
	}
}

// parentsLockInOrder checks that an insert has no lock on its second parent while it waits for the
// first, and does not wait for the second if the first is missing.
func (b *fixture) parentsLockInOrder(t *testing.T) {
	c := b.dial(t, "fk")
	expectAll(t, c, "BEGIN", "SELECT id FROM topic WHERE id = 11 AND forum = 1 FOR UPDATE")
	finish := b.startBlocked(t, "INSERT INTO reply VALUES (NULL, 1, 11, 4)", 0, "SHARE")
	server := connect(t, b.servers[0].Addr, "")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) {
		_, waiting, err := server.QueryAll(ctx,
			"SELECT 1 FROM information_schema.processlist WHERE info LIKE '%SHARE%' AND info NOT LIKE '%NOWAIT%'")
		return len(waiting) > 0, err
	}); err != nil {
		t.Fatalf("the insert does not wait: %v", err)
	}
	expectAll(t, c, "SELECT id FROM writer WHERE id = 4 FOR UPDATE NOWAIT")
	expectAll(t, b.dial(t, "fk"), "1452 INSERT INTO reply VALUES (NULL, 1, 99, 4)")
	mustExec(t, c, "COMMIT")
	finish("ok rows 0 affected 1 ")
}

// slowCounterFreesParents checks that an insert gives up its locks but not its ID.
func (b *fixture) slowCounterFreesParents(t *testing.T) {
	const insert = "INSERT INTO reply VALUES (NULL, 1, 11, 4)"
	c := b.dial(t, "fk")
	previous, err := c.Exec(t.Context(), insert)
	if err != nil {
		t.Fatal(err)
	}
	db := b.gw.targets.Current().Databases["fk"]
	server := int(autoinc.KeyspaceID(db.DBName, "reply")[0] >> 7)
	blocker := connect(t, b.servers[server].Addr, "_pelorus")
	mustExec(t, blocker, "LOCK TABLES "+autoinc.Cache+" WRITE")
	finish := b.startBlocked(t, insert, server, autoinc.Cache)
	expectAll(t, c, "SELECT id FROM writer WHERE id = 4 FOR UPDATE => 4")
	mustExec(t, blocker, "UNLOCK TABLES")
	finish("ok rows 0 affected 1 ")
	expectAll(t, c, fmt.Sprint("SELECT MAX(id) FROM reply => ", previous.InsertID+1))
}

// earlyProof checks when a commit may rely on the proof that has run with the claim.
func (b *fixture) earlyProof(t *testing.T) {
	const insert = "INSERT INTO reply VALUES (NULL, 4, 11, 1)" // its parents are on server 0
	c := b.dial(t, "fk")
	expectAll(t, c, "CREATE TABLE ballot (id int PRIMARY KEY, writer int, GLOBAL INDEX (writer), "+
		"FOREIGN KEY (writer) REFERENCES writer (id)) SHARD BY (id)")
	meter := tally.New(t, tally.Of(b.servers...)...)
	for name, test := range map[string]struct {
		statements  []string
		provesAgain bool
	}{
		"one insert":                  {[]string{insert}, false},
		"another parent":              {[]string{insert, "INSERT INTO restricting VALUES (4, 1)"}, true},
		"atomic commit":               {[]string{insert, "INSERT INTO p VALUES (3)"}, true},
		"an entry leads to the child": {[]string{"INSERT INTO ballot VALUES (4, 1)"}, true},
	} {
		// An insert whose counter is slow starts again, and then leaves the proof to the commit.
		provesAgain := true
		for attempt := 0; attempt == 0 || attempt < 5 && provesAgain && !test.provesAgain; attempt++ {
			mustExec(t, c, "BEGIN")
			expectAll(t, c, test.statements...)
			got := meter.Count(t, func() { mustExec(t, c, "COMMIT") })
			provesAgain = false
			for _, s := range got.Statements(tally.Foreground) {
				provesAgain = provesAgain || strings.Contains(s.SQL, "SELECT 'pause'")
			}
		}
		if provesAgain != test.provesAgain {
			t.Errorf("%s: the commit has run the proof: %t, want %t", name, provesAgain, test.provesAgain)
		}
	}

	// A deletion that has lost its locks makes the early proof fail.
	server := connect(t, b.servers[0].Addr, "")
	record := &redo.Record{TxnID: "0" + string(redo.RemovesParents)}
	mustExec(t, server, string(redo.InsertRecord(record)))
	defer mustExec(t, server, redo.DeleteRecord(record.TxnID))
	expectAll(t, c, "BEGIN", insert, "1213 COMMIT")
}

// failoverAfterProof fences the parent's server without the gateway's knowledge, and searches for
// children as a deletion on the new primary would. A child that commits must have been found.
func (b *fixture) failoverAfterProof(t *testing.T) {
	c, fenced, deleter := b.dial(t, "fk"), connect(t, b.servers[0].Addr, ""), connect(t, b.servers[1].Addr, "fk")
	watcher := connect(t, b.servers[1].Addr, "")
	mustExec(t, deleter, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	mustExec(t, c, "CREATE TABLE remark (place int, n int, code int UNIQUE, topic int, PRIMARY KEY (place, n), "+
		"KEY (topic), FOREIGN KEY (topic) REFERENCES topic (id)) SHARD BY (place)")
	defer mustExec(t, fenced, "SET GLOBAL read_only = 0")
	for _, next := range []string{
		"SELECT n FROM remark WHERE place = 4",
		// The row's new index record is behind the waiting search.
		"UPDATE remark SET n = 1 WHERE place = 4 AND n = 2",
	} {
		expectAll(t, c, "DELETE FROM remark", "BEGIN", "INSERT INTO remark VALUES (4, 2, 7, 11)")
		search := make(chan string, 1)
		go func() {
			search <- runLine(deleter, "SELECT n FROM remark FORCE INDEX (topic) WHERE topic = 11 FOR UPDATE")
		}()
		b.await(t, "the search waits", func() bool {
			return !strings.Contains(runLine(watcher, "SHOW STATUS LIKE 'Innodb_row_lock_current_waits'"), `"0"`)
		})
		mustExec(t, c, next)
		mustExec(t, fenced, "SET GLOBAL read_only = 1") // not earlier, because it may get a claim
		_, err := c.Exec(t.Context(), "COMMIT")
		if found := <-search; !errno.Is(err, errno.Deadlock) && !strings.Contains(found, "ok rows 1") {
			t.Errorf("after %s, COMMIT gave %v, and the search %s", next, err, found)
		}
		mustExec(t, fenced, "SET GLOBAL read_only = 0")
	}
}

// childBehindSearch moves a child's index record behind a search that waits for it without a gap
// lock. That update changes no foreign key, and so locks no parent.
func (b *fixture) childBehindSearch(t *testing.T) {
	c, watcher := b.dial(t, "fk"), connect(t, b.servers[1].Addr, "")
	const deletion, update = "DELETE FROM forum WHERE id = 1", "UPDATE forum SET id = 2 WHERE id = 1"
	const cycle = ", FOREIGN KEY (above) REFERENCES note (id) ON DELETE CASCADE"
	expectAll(t, c, "CREATE TABLE forum (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE USER moderator", "GRANT ALL ON fk.forum TO moderator")
	moderator, err := b.dialAs("fk", "moderator", "")
	if err != nil {
		t.Fatal(err)
	}
	defer moderator.Close()
	admin := b.dial(t, "fk")
	for _, tt := range []struct {
		via                               *client.Conn
		action, write, response, children string
	}{
		{moderator, "ON DELETE RESTRICT", deletion, "error 1451", "1"},
		{admin, "ON DELETE CASCADE", deletion, "affected 1 ", "0"},
		{admin, "ON DELETE CASCADE" + cycle, deletion, "affected 1 ", "0"},
		{admin, "ON DELETE SET NULL", deletion, "affected 1 ", "0"},
		{admin, "ON UPDATE CASCADE", update, "affected 1 ", "0"},
	} {
		expectAll(t, c, "CREATE TABLE note (id int PRIMARY KEY, forum int, score int, above int, KEY (forum, score), "+
			"FOREIGN KEY (forum) REFERENCES forum (id) "+tt.action+") SHARD BY (id)",
			"INSERT IGNORE INTO forum VALUES (1)", "INSERT INTO note VALUES (4, 1, 5, NULL)",
			"BEGIN", "UPDATE note SET score = 6 WHERE id = 4")
		mustExec(t, tt.via, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
		response := make(chan string, 1)
		go func() { response <- runLine(tt.via, tt.write) }()
		b.await(t, "the search waits", func() bool {
			return !strings.Contains(runLine(watcher, "SHOW STATUS LIKE 'Innodb_row_lock_current_waits'"), `"0"`)
		})
		expectAll(t, c, "UPDATE note SET score = 1 WHERE id = 4", "COMMIT")
		if got := <-response; !strings.Contains(got, tt.response) {
			t.Errorf("%s: got %s, want %s", tt.action, got, tt.response)
		}
		expect(t, c, "SELECT COUNT(*) FROM note WHERE forum = 1 /* "+tt.action+" */", tt.children)
		mustExec(t, c, "DROP TABLE note")
	}
}

// childBehindUniqueSearch is childBehindSearch for REPEATABLE READ, under which a search of a
// unique index can also wait without a gap lock. Either side may lose a deadlock.
func (b *fixture) childBehindUniqueSearch(t *testing.T) {
	c, deleter, watcher := b.dial(t, "fk"), b.dial(t, "fk"), connect(t, b.servers[1].Addr, "")
	mustExec(t, c, "CREATE TABLE profile (place int, n int, p int UNIQUE, PRIMARY KEY (place, n), "+
		"FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE) SHARD BY (place)")
	defer mustExec(t, c, "DROP TABLE profile")
	for _, write := range []string{
		"UPDATE profile SET n = 1 WHERE place = 4 AND n = 2",
		"INSERT INTO profile VALUES (4, 2, NULL) ON DUPLICATE KEY UPDATE n = 1",
	} {
		expectAll(t, c, "DELETE FROM profile", "INSERT IGNORE INTO p VALUES (1)",
			"INSERT INTO profile VALUES (4, 2, 1)", "BEGIN", "SELECT n FROM profile WHERE p = 1 FOR UPDATE")
		response := make(chan string, 1)
		go func() { response <- runLine(deleter, "DELETE FROM p WHERE id = 1") }()
		b.await(t, "the search waits", func() bool {
			return !strings.Contains(runLine(watcher, "SHOW STATUS LIKE 'Innodb_row_lock_current_waits'"), `"0"`)
		})
		if _, err := c.Exec(t.Context(), write); err != nil && !errno.Is(err, errno.Deadlock) {
			t.Errorf("%s: %v", write, err)
		}
		mustExec(t, c, "COMMIT")
		t.Logf("beside %s, the deletion gave %s", write, <-response)
		expect(t, c, "SELECT COUNT(*) FROM profile WHERE p NOT IN (SELECT id FROM p)", "0")
	}
}

// levelChanges is childBehindSearch for a session that changes its isolation level after it has
// used a shard. The child's shard must run at the level for which the gateway searches.
func (b *fixture) levelChanges(t *testing.T) {
	c, watcher := b.dial(t, "fk"), connect(t, b.servers[1].Addr, "")
	const next, session = "SET TRANSACTION ISOLATION LEVEL ", "SET SESSION TRANSACTION ISOLATION LEVEL "
	const read, failOnChildShard = "SELECT id FROM p WHERE id = 2", "1054 SELECT missing FROM p WHERE id = 4"
	expectAll(t, c, "CREATE TABLE mark (id int PRIMARY KEY, p int, score int, KEY (p, score), "+
		"FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE) SHARD BY (id)",
		"CREATE PROCEDURE lower_level() "+session+"READ COMMITTED",
		"CREATE PROCEDURE begin_lower() BEGIN "+next+"READ COMMITTED; START TRANSACTION; END",
		"CREATE PROCEDURE begin_again() BEGIN COMMIT; START TRANSACTION; END")
	defer mustExec(t, c, "DROP TABLE mark")
	for _, start := range [][]string{
		{"BEGIN", read, session + "READ COMMITTED"},
		{"SET autocommit = 0", read, session + "READ UNCOMMITTED"},
		{"SET autocommit = 0", failOnChildShard, session + "READ COMMITTED"},
		{"SET autocommit = 0", "SET @a = 1 + 1", session + "READ COMMITTED"},
		{"BEGIN", read, "CALL lower_level()"},
		{"SET autocommit = 0", "CALL lower_level()"},
	} {
		deleter := b.dial(t, "fk")
		expectAll(t, deleter, start...)
		expectAll(t, c, "DELETE FROM mark", "INSERT IGNORE INTO p VALUES (1)", "INSERT INTO mark VALUES (4, 1, 5)",
			"BEGIN", "UPDATE mark SET score = 6 WHERE id = 4")
		response := make(chan string, 1)
		go func() { response <- runLine(deleter, "DELETE FROM p WHERE id = 1") }()
		b.await(t, "the search waits", func() bool {
			return !strings.Contains(runLine(watcher, "SHOW STATUS LIKE 'Innodb_row_lock_current_waits'"), `"0"`)
		})
		// With gap locks, either side loses a deadlock.
		_, err := c.Exec(t.Context(), "UPDATE mark SET score = 1 WHERE id = 4")
		if err != nil && !errno.Is(err, errno.Deadlock) {
			t.Errorf("%q: %v", start, err)
		}
		mustExec(t, c, "COMMIT")
		t.Logf("after %q, the deletion gave %s", start, <-response)
		mustExec(t, deleter, "COMMIT")
		expect(t, c, "SELECT COUNT(*) FROM mark WHERE p NOT IN (SELECT id FROM p)", "0")
	}

	// The gateway cannot know the level of these transactions.
	const deletion = "DELETE FROM p WHERE id = 6"
	expectAll(t, b.dial(t, "fk"), "CALL begin_lower()", "1235 "+deletion, "COMMIT", session+"READ COMMITTED",
		next+"REPEATABLE READ", "BEGIN", "CALL begin_again()", "1235 "+deletion, "COMMIT", deletion)

	// A running transaction keeps its level on a shard that joins it later.
	expectAll(t, c, "INSERT INTO mark VALUES (6, 2, 0)", "BEGIN", "UPDATE mark SET score = 9 WHERE id = 6")
	defer mustExec(t, c, "ROLLBACK")
	const score = "SELECT score FROM mark WHERE id = 6 => "
	expectAll(t, b.dial(t, "fk"), "BEGIN", read, session+"READ UNCOMMITTED", score+"0", "COMMIT", score+"9",
		"BEGIN", session+"READ COMMITTED", score+"9", "COMMIT", score+"0")
}

// levelOfCode checks stored code that sets the isolation level where the gateway cannot see it.
// The database tenant is on server 1, which runs its dynamic SQL if the session selects that shard.
func (b *fixture) levelOfCode(t *testing.T) {
	c := b.dial(t, "fk")
	const next, session = "SET TRANSACTION ISOLATION LEVEL ", "SET SESSION TRANSACTION ISOLATION LEVEL "
	const run = "SET @q = q; PREPARE s FROM @q; EXECUTE s; "
	const setNext = "SET @next = '" + next + "READ UNCOMMITTED'"
	expectAll(t, b.dial(t, "tenant"), "CREATE PROCEDURE run_and_begin(q text) BEGIN "+run+"START TRANSACTION; END",
		"CREATE PROCEDURE restart_txn() BEGIN COMMIT; START TRANSACTION; END",
		"CREATE PROCEDURE run_text(q text) BEGIN "+run+"END", "CREATE PROCEDURE lower_next() "+next+"READ UNCOMMITTED")
	expectAll(t, c, setNext, "CALL tenant.run_and_begin(@next)", "1235 DELETE FROM p WHERE id = 6", "ROLLBACK")
	expectAll(t, b.dial(t, "fk"), session+"READ COMMITTED", next+"REPEATABLE READ", "CALL tenant.restart_txn()",
		"1235 DELETE FROM p WHERE id = 4", "ROLLBACK")

	expectAll(t, c, "BEGIN", "INSERT INTO p VALUES (7)")
	defer mustExec(t, c, "ROLLBACK")
	const count = "SELECT COUNT(*) FROM fk.p WHERE id = 7"
	for _, call := range []string{"CALL run_text(@session)", "CALL run_text(@next)", "CALL lower_next()"} {
		t.Run(call, func(t *testing.T) {
			// A temporary table keeps the connection in the session, so that no reset cleans it.
			expectAll(t, b.dialHome(t, "tenant"), setNext, "SET @session = '"+session+"READ UNCOMMITTED'",
				"CREATE TEMPORARY TABLE kept (id int)", call, "USE tenant", "BEGIN", count+" => 0", "COMMIT")
		})
	}

	// The gateway relies on the servers to allow no level for one statement.
	reader := b.dial(t, "fk")
	expectAll(t, reader, "0 SET STATEMENT tx_isolation = 'READ-UNCOMMITTED' FOR "+count,
		"SELECT /*+ SET_VAR(transaction_isolation = 'READ-UNCOMMITTED') */ COUNT(*) FROM p WHERE id = 7 => 0")
}

// accessModeChanges checks that a transaction keeps its access mode on a shard that joins it later.
func (b *fixture) accessModeChanges(t *testing.T) {
	const session, read, write = "SET SESSION TRANSACTION ", "SELECT id FROM p WHERE id = 2", "INSERT INTO p VALUES (7)"
	expectAll(t, b.dial(t, "fk"), session+"READ ONLY", "BEGIN", read, session+"READ WRITE", "1792 "+write, "ROLLBACK",
		"BEGIN", "INSERT INTO p VALUES (3)", session+"READ ONLY", write, "COMMIT", "1792 DELETE FROM p WHERE id = 7",
		"SELECT COUNT(*) FROM p WHERE id IN (3, 7) => 2")
}

// defaultLevelChanges changes the default isolation level of servers behind the gateway's back.
func (b *fixture) defaultLevelChanges(t *testing.T) {
	const global, session = "SET GLOBAL TRANSACTION ISOLATION LEVEL ", "SET SESSION TRANSACTION ISOLATION LEVEL "
	first, second := connect(t, b.servers[0].Addr, ""), connect(t, b.servers[1].Addr, "")
	defer mustExec(t, first, global+"REPEATABLE READ")
	defer mustExec(t, second, global+"REPEATABLE READ")
	variable := "transaction_isolation"
	if first.IsMariaDB() {
		variable = "tx_isolation"
	}
	c := b.dial(t, "fk")
	expectAll(t, c, "BEGIN", "INSERT INTO p VALUES (7)")
	mustExec(t, second, global+"READ UNCOMMITTED")
	const isHidden = "SELECT COUNT(*) FROM p WHERE id = 7 => 0"
	// New settings need a new or reset connection, which gets the server's default.
	expectAll(t, b.dial(t, "fk"), "SET div_precision_increment = 7", isHidden)
	// On a connection that the session holds, DEFAULT would also mean that.
	expectAll(t, b.dial(t, "fk"), session+"READ COMMITTED", "BEGIN", isHidden, "SET SESSION "+variable+" = DEFAULT",
		"SELECT @@"+variable+" FROM p WHERE id = 4 => REPEATABLE-READ", "COMMIT")
	mustExec(t, c, "ROLLBACK")

	// Under a default of SERIALIZABLE, a commit depends on the locks of plain reads.
	mustExec(t, first, global+"SERIALIZABLE")
	mustExec(t, second, global+"SERIALIZABLE")
	c = b.peerGateway(t).dial(t, "fk")
	expectAll(t, c, "BEGIN", "SELECT @@"+variable+" FROM p WHERE id = 2 => SERIALIZABLE", "INSERT INTO p VALUES (7)")
	b.await(t, "the reader is killed", func() bool {
		_, found, err := first.QueryAll(t.Context(),
			"SELECT trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_rows_locked > 0")
		if err != nil || len(found) != 1 {
			_ = retry.Sleep(t.Context(), 150*time.Millisecond) // only a pause refreshes that table
			return false
		}
		mustExec(t, first, "KILL "+found[0][0].String())
		return true
	})
	expectAll(t, c, "0 COMMIT", isHidden)
}
