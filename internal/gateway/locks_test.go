package gateway

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const locksVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
 "job": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "done": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "task": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "ticket": {"column_vindexes": [{"column": "author_id", "name": "hash"}]},
 "trail": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "author": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "coupon": {"type": "reference"}}}`

// lockFixture has the jobs and authors 1 to 8. The ids 1, 2, 3 and 5 are on the first shard.
type lockFixture struct{ *fixture }

// TestRowLocks checks which rows a statement on several shards locks, and in which order.
func TestRowLocks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		ks := keyspaceLayout{name: "queue", vschema: locksVSchema, shards: []string{"-80", "80-"}}
		l := layout{servers: 2, keyspaces: []keyspaceLayout{ks}}
		b := lockFixture{newFixtureOn(t, flavor, l, func(c *Config) { c.PoolSize = lockPoolSize })}
		c := b.dial(t, "queue")
		expectAll(t, c, "CREATE TABLE job (id bigint PRIMARY KEY, author_id bigint, n int NOT NULL DEFAULT 0)",
			"CREATE TABLE task (id bigint PRIMARY KEY, job_id bigint NOT NULL, priority int NOT NULL, "+
				"queue varchar(20) NOT NULL, reserved_at int, available_at int, KEY (priority, job_id), KEY (queue))",
			"CREATE TABLE done (id bigint PRIMARY KEY, n int)",
			"CREATE TABLE author (id bigint PRIMARY KEY, email varchar(20) UNIQUE, active bool)",
			"CREATE TABLE coupon (id bigint PRIMARY KEY, uses int)", "INSERT INTO coupon VALUES (1, 1), (2, 1)")
		for _, scenario := range []struct {
			name string
			run  func(*testing.T)
		}{
			{"reference row", b.referenceRow}, {"key order", b.keyOrder}, {"back off", b.backOff},
			{"restart", b.restart}, {"table locks", b.tableLocks},
			{"skip locked", b.skipLocked}, {"latest rows", b.latestRows}, {"limit", b.waitingLimit},
			{"workers", b.workers}, {"shared locks", b.sharedLocks}, {"duplicate", b.duplicateIsLocked},
			{"same answers", b.sameAnswers},
			{"list costs", b.listCosts}, {"crowded keys", b.crowdedKeys}, {"many workers", b.manyWorkers},
			{"kept effects", b.keptEffects}, {"own rows", b.ownRows}, {"locked parent", b.lockedParent},
			{"copy down", b.copyDown}, // it must be the last
		} {
			expectAll(t, c, "DELETE FROM job", "DELETE FROM done", "DELETE FROM author")
			for id := 1; id <= 8; id++ {
				mustExec(t, c, fmt.Sprintf("INSERT INTO job VALUES (%d, %d, 0)", id, 9-id))
				mustExec(t, c, fmt.Sprintf("INSERT INTO author VALUES (%d, 'a%[1]d', 1)", id))
			}
			t.Run(scenario.name, scenario.run)
		}
	})
}

// session returns a connection whose mistaken lock waits do not take long.
func (b lockFixture) session(t *testing.T) *client.Conn {
	c := b.dial(t, "queue")
	mustExec(t, c, "SET innodb_lock_wait_timeout = 20")
	return c
}

// lockedError is the response to NOWAIT.
func (b lockFixture) lockedError() string {
	if b.flavor == servers.MariaDB {
		return "error 1205"
	}
	return "error 3572"
}

// shareClause returns the clause for shared locks that accepts NOWAIT.
func (b lockFixture) shareClause() string {
	if b.flavor == servers.MariaDB {
		return "LOCK IN SHARE MODE"
	}
	return "FOR SHARE"
}

// expectLocked checks which of the rows 1 to 8 of a table refuse a locking clause.
func (b lockFixture) expectLocked(t *testing.T, table, clause, want string) {
	t.Helper()
	probe := b.session(t)
	var locked []string
	for id := 1; id <= 8; id++ {
		got := runLine(probe, fmt.Sprintf("SELECT * FROM %s WHERE id = %d %s NOWAIT", table, id, clause))
		if strings.HasPrefix(got, b.lockedError()) {
			locked = append(locked, fmt.Sprint(id))
		}
	}
	if got := strings.Join(locked, " "); got != want {
		t.Errorf("the locked rows of %s are %q, want %q", table, got, want)
	}
}

// startWaiting runs a statement until it waits for a row lock. The returned function waits for its
// end, and checks its result as expect does.
func (b lockFixture) startWaiting(t *testing.T, c *client.Conn, sql, want string) (finish func()) {
	t.Helper()
	first, second := b.direct(t, 0, ""), b.direct(t, 1, "")
	waits := func() string {
		// Innodb_row_lock_waits could also count a failed NOWAIT.
		const query = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'"
		return rows(t, first, query) + rows(t, second, query)
	}
	before := waits()
	var running sync.WaitGroup
	running.Go(func() { expect(t, c, sql, want) })
	t.Cleanup(running.Wait)
	b.await(t, sql+" waits for a lock", func() bool { return waits() != before })
	return running.Wait
}

func (b lockFixture) referenceRow(t *testing.T) {
	x, y := b.session(t), b.session(t)
	const join = "SELECT k.uses FROM job j JOIN coupon k ON k.id = j.n + 1 WHERE j.id = "
	expectAll(t, x, "BEGIN", join+"4 FOR UPDATE => 1")
	for _, sql := range []string{
		join + "2 FOR UPDATE NOWAIT", join + "6 " + b.shareClause() + " NOWAIT",
		"SELECT uses FROM coupon WHERE id = 1 FOR UPDATE NOWAIT",
	} {
		expect(t, y, sql, b.lockedError())
	}
	finish := b.startWaiting(t, y, "UPDATE coupon SET uses = 1 WHERE id = 1", "")
	mustExec(t, x, "COMMIT")
	finish()

	// The second shard takes these locks by itself, on its own copy.
	const joinedWrite = "UPDATE job j JOIN coupon k ON k.id = 1 SET j.n = k.uses - 1 WHERE j.id = 6"
	for _, lock := range []string{join + "2 FOR UPDATE", "SELECT uses FROM coupon WHERE id = 1 FOR UPDATE"} {
		expectAll(t, x, "BEGIN", lock+" => 1")
		finish = b.startWaiting(t, y, joinedWrite, "")
		mustExec(t, x, "COMMIT")
		finish()

		expectAll(t, y, "BEGIN", joinedWrite)
		finish = b.startWaiting(t, x, lock, "1")
		mustExec(t, y, "COMMIT")
		finish()
	}
}

// copyDown locks a reference row before the gateway knows that the shard of another copy is down.
func (b lockFixture) copyDown(t *testing.T) {
	x, y := b.session(t), b.session(t)
	b.cutOffPrimary(t, "queue", "80-")
	const lock = "SELECT uses FROM coupon WHERE id = 1 FOR UPDATE"
	expectAll(t, x, "BEGIN", lock+" => 1")
	expect(t, y, lock+" NOWAIT", b.lockedError())
	expectAll(t, x, "COMMIT", lock+" => 1")
}

// keyOrder has one transaction lock two rows in key order, while another statement that wants both
// is waiting. That one follows a write, so a deadlock would reach one of the clients.
func (b lockFixture) keyOrder(t *testing.T) {
	x, y := b.session(t), b.session(t)
	for _, test := range []struct {
		first, second int
		sql, want     string
	}{
		{1, 4, "UPDATE job SET n = n + 1 WHERE id IN (1, 4)", ""},
		{4, 5, "UPDATE job SET n = n + 1 WHERE id IN (5, 4)", ""},
		{4, 5, "UPDATE job SET n = n + 1 WHERE id IN (1, 4, 5, 6)", ""},
		{4, 5, "SELECT COUNT(*) FROM job WHERE id IN (1, 4, 5) FOR UPDATE", "3"},
		{4, 5, "SELECT id FROM job WHERE id BETWEEN 3 AND 6 ORDER BY id FOR UPDATE", "3 4 5 6"},
		{6, 5, "SELECT id FROM job WHERE id IN (5, 6, 7) ORDER BY id DESC FOR UPDATE", "7 6 5"},
		{4, 5, "DELETE FROM job WHERE id > 3 ORDER BY id LIMIT 2", ""},
		{4, 5, "UPDATE job SET n = n + 1 WHERE id BETWEEN 4 AND 5", ""},
		{4, 5, "DELETE FROM job WHERE id = 1 OR id >= 4", ""},
		{4, 5, "SELECT COUNT(*) FROM job WHERE id > 2 AND id < 7 FOR UPDATE", "4"},
		{4, 5, "INSERT INTO job (id) VALUES (4), (5) ON DUPLICATE KEY UPDATE n = n + 1", ""},
		{4, 5, "REPLACE INTO job (id) VALUES (4), (5)", ""},
		{4, 5, "INSERT INTO job (id) VALUES (1), (4), (5), (6) ON DUPLICATE KEY UPDATE n = n + 1", ""},
		{6, 5, "INSERT IGNORE INTO job (id) VALUES (7), (6), (5), (3)", ""},
	} {
		expectAll(t, x, "BEGIN", fmt.Sprint("UPDATE job SET n = n + 1 WHERE id = ", test.first))
		expectAll(t, y, "BEGIN", "INSERT INTO done VALUES (1, 0)")
		finish := b.startWaiting(t, y, test.sql, test.want)
		expectAll(t, x, fmt.Sprint("UPDATE job SET n = n + 1 WHERE id = ", test.second), "COMMIT")
		finish()
		mustExec(t, y, "ROLLBACK")
	}
}

// backOff has a statement that is alone in its transaction find one row of its list locked. It must
// release the later rows before it waits, and still run once.
func (b lockFixture) backOff(t *testing.T) {
	x, y := b.session(t), b.session(t)
	for _, begin := range []string{"DO 0", "BEGIN"} {
		for _, test := range []struct{ sql, want, sum string }{
			{"UPDATE job SET n = n + 10 WHERE id IN (1, 4, 5, 6)", "", "41"},
			{"SELECT n FROM job WHERE id IN (1, 4, 5, 6) ORDER BY id FOR UPDATE", "0 1 0 0", "1"},
			{"SELECT n FROM job WHERE id IN (1, 4, 5, 6) ORDER BY id LIMIT 3 FOR UPDATE", "0 1 0", "1"},
		} {
			expectAll(t, x, "UPDATE job SET n = 0", "BEGIN", "UPDATE job SET n = 1 WHERE id = 4")
			mustExec(t, y, begin)
			finish := b.startWaiting(t, y, test.sql, test.want)
			b.expectLocked(t, "job", "FOR UPDATE", "1 4")
			mustExec(t, x, "COMMIT")
			finish()
			expectAll(t, y, "COMMIT", "SELECT SUM(n) FROM job => "+test.sum)
		}
	}
}

// tableLocks has LOCK TABLES hold the first shard while it waits for the second, whose transaction
// then wants the first.
func (b lockFixture) tableLocks(t *testing.T) {
	x, y, first := b.session(t), b.session(t), connect(t, b.servers[0].Addr, "queue")
	expectAll(t, x, "BEGIN", "UPDATE job SET n = 1 WHERE id = 4")
	expectAll(t, y, "SET lock_wait_timeout = 600")
	locked := make(chan error, 1)
	go func() {
		_, err := y.Exec(t.Context(), "LOCK TABLES job READ")
		locked <- err
	}()
	// Once the first shard is locked, a write there waits until LOCK TABLES gives way.
	expectAll(t, first, "DO SLEEP(0.3)")
	expectAll(t, x, "UPDATE job SET n = 1 WHERE id = 1", "COMMIT")
	if err := <-locked; err != nil {
		t.Fatal(err)
	}
	expectAll(t, y, "SELECT SUM(n) FROM job => 2", "SELECT @@lock_wait_timeout FROM job WHERE id = 1 => 600",
		"SELECT @@lock_wait_timeout FROM job WHERE id = 4 => 600", "UNLOCK TABLES")
}

// restart makes a statement hold row 5 while it waits for row 4, whose owner then wants row 5.
func (b lockFixture) restart(t *testing.T) {
	x, y := b.session(t), b.session(t)
	for _, begin := range []string{"DO 0", "BEGIN", "SET autocommit = 0"} {
		for sql, want := range map[string]string{
			"UPDATE job SET n = n + 10 WHERE id BETWEEN 4 AND 5":        "",
			"SELECT n FROM job WHERE id BETWEEN 4 AND 5 FOR UPDATE":     "1 1",
			"SELECT SUM(n) FROM job WHERE id > 3 AND id < 6 FOR UPDATE": "2",
		} {
			expectAll(t, x, "UPDATE job SET n = 0", "BEGIN", "UPDATE job SET n = n + 1 WHERE id = 4")
			mustExec(t, y, begin)
			finish := b.startWaiting(t, y, sql, want)
			expectAll(t, x, "UPDATE job SET n = n + 1 WHERE id = 5", "COMMIT")
			finish()
			if begin != "DO 0" { // the transaction has survived
				expect(t, x, "SELECT n FROM job WHERE id = 5 FOR UPDATE NOWAIT", b.lockedError())
			}
			mustExec(t, y, "COMMIT")
			if want == "" {
				expect(t, x, "SELECT n FROM job WHERE id IN (4, 5)", "11 11")
			}
		}
	}
}

func (b lockFixture) skipLocked(t *testing.T) {
	x, y := b.session(t), b.session(t)
	const join = "SELECT j.id FROM job j STRAIGHT_JOIN author a ON a.id = j.author_id WHERE a.active "
	for _, test := range []struct{ sql, first, second, jobs, authors string }{
		{"SELECT id FROM job ORDER BY id LIMIT 1", "1", "2", "1 2", ""},
		{"SELECT id FROM job ORDER BY id LIMIT 3", "1 2 3", "4 5 6", "1 2 3 4 5 6", ""},
		{"SELECT id FROM job WHERE n = 0 ORDER BY n, author_id LIMIT 2", "8 7", "6 5", "5 6 7 8", ""},
		{"SELECT id FROM job WHERE id > 5 ORDER BY id LIMIT 3", "6 7 8", "", "6 7 8", ""},
		{join + "ORDER BY j.id LIMIT 1", "1", "2", "1 2", "7 8"},
		{join + "ORDER BY a.id LIMIT 2", "8 7", "6 5", "5 6 7 8", "1 2 3 4"},
	} {
		mustExec(t, x, "BEGIN")
		mustExec(t, y, "BEGIN")
		expect(t, x, test.sql+" FOR UPDATE SKIP LOCKED", test.first)
		expect(t, y, test.sql+" FOR UPDATE SKIP LOCKED", test.second)
		b.expectLocked(t, "job", "FOR UPDATE", test.jobs)
		b.expectLocked(t, "author", "FOR UPDATE", test.authors)
		mustExec(t, x, "ROLLBACK")
		mustExec(t, y, "ROLLBACK")
	}

	const next = "n AS (SELECT id FROM job ORDER BY id LIMIT %d FOR UPDATE SKIP LOCKED) "
	for _, test := range []struct{ sql, second string }{
		{"WITH " + next + "SELECT * FROM n ORDER BY id", "2 3 4"},
		{"WITH " + next + ", m AS (SELECT id + 10 AS id FROM n) SELECT * FROM m ORDER BY id", "12 13 14"},
		{"WITH a AS (SELECT id FROM author), job AS (SELECT id FROM job WHERE author_id IN (SELECT id FROM a) " +
			"ORDER BY id LIMIT %d FOR UPDATE SKIP LOCKED) SELECT * FROM job ORDER BY id", "2 3 4"},
		{"WITH a AS (SELECT id FROM author) SELECT id FROM job WHERE author_id IN (SELECT id FROM a) " +
			"ORDER BY id LIMIT %d FOR UPDATE SKIP LOCKED", "2 3 4"},
	} {
		expectAll(t, x, "BEGIN", fmt.Sprintf(test.sql, 1))
		mustExec(t, y, "BEGIN")
		expect(t, y, fmt.Sprintf(test.sql, 3), test.second)
		b.expectLocked(t, "job", "FOR UPDATE", "1 2 3 4")
		mustExec(t, x, "ROLLBACK")
		mustExec(t, y, "ROLLBACK")
	}
}

// ownRows checks that a LIMIT which the transaction's own changes fill does not wait for the rows
// that are first without them.
func (b lockFixture) ownRows(t *testing.T) {
	x, y := b.session(t), b.session(t)
	var values []string
	for id := 1; id <= 300; id++ { // a server would scan a small table, and lock every row
		values = append(values, fmt.Sprintf("(%d, %[1]d, %d, 'default')", id, id%3))
	}
	expectAll(t, x, "DELETE FROM task",
		"INSERT INTO task (id, job_id, priority, queue) VALUES "+strings.Join(values, ", "))
	const first = " ORDER BY priority, job_id LIMIT 1"
	for _, level := range []string{"REPEATABLE READ", "READ COMMITTED"} {
		for change, want := range map[string]string{
			"INSERT INTO task (id, job_id, priority, queue) VALUES (1000, 1000, -1, 'default')": "1000",
			"UPDATE task SET priority = -1 WHERE id = 200":                                      "200",
		} {
			expectAll(t, x, "SET TRANSACTION ISOLATION LEVEL "+level, "BEGIN", change)
			// Each is the first row of its shard.
			expectAll(t, y, "BEGIN", "SELECT queue FROM task WHERE id = 3 FOR UPDATE",
				"SELECT queue FROM task WHERE id = 6 FOR UPDATE")
			expectAll(t, x, "SELECT id FROM task"+first+" FOR UPDATE => "+want, "UPDATE task SET reserved_at = 1"+first,
				"SELECT id FROM task WHERE reserved_at = 1 => "+want, "ROLLBACK")
			mustExec(t, y, "ROLLBACK")
		}
	}
}

// latestRows checks that the candidates come neither from the transaction's snapshot nor start it.
func (b lockFixture) latestRows(t *testing.T) {
	x, y := b.session(t), b.session(t)
	const last = "SELECT id FROM job ORDER BY id DESC LIMIT 1 FOR UPDATE"
	expectAll(t, x, "BEGIN", "SELECT COUNT(*) FROM job => 8")
	mustExec(t, y, "INSERT INTO job VALUES (9, 1, 0)")
	expectAll(t, x, last+" SKIP LOCKED => 9", last+" => 9", "INSERT INTO job VALUES (10, 1, 0)",
		last+" SKIP LOCKED => 10", last+" => 10", "ROLLBACK")

	expectAll(t, x, "BEGIN", "UPDATE job SET n = 7 WHERE id = 1")
	mustExec(t, y, "BEGIN")
	finish := b.startWaiting(t, y, "SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE", "1")
	mustExec(t, x, "COMMIT")
	finish()
	expectAll(t, y, "SELECT n FROM job WHERE id = 1 => 7", "ROLLBACK")
}

func (b lockFixture) waitingLimit(t *testing.T) {
	x, y := b.session(t), b.session(t)
	const readCommitted = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
	expectAll(t, x, readCommitted, "BEGIN", "UPDATE job SET n = 1 WHERE n = 0 ORDER BY id LIMIT 2")
	b.expectLocked(t, "job", "FOR UPDATE", "1 2")
	// The change may be rolled back, so the rows cannot be passed over.
	finish := b.startWaiting(t, y, "SELECT id FROM job WHERE n = 0 ORDER BY id LIMIT 2 FOR UPDATE", "3 4")
	mustExec(t, x, "COMMIT")
	finish()

	// The first row becomes the last while the statement is waiting for it.
	expectAll(t, x, "BEGIN", "UPDATE job SET author_id = 20 WHERE id = 8")
	finish = b.startWaiting(t, y, "SELECT id FROM job ORDER BY author_id LIMIT 1 FOR UPDATE", "7")
	mustExec(t, x, "COMMIT")
	finish()

	// An insert that is not committed is no candidate, but comes first.
	expectAll(t, x, "BEGIN", "INSERT INTO job VALUES (9, 1, 0)")
	finish = b.startWaiting(t, y, "SELECT id FROM job ORDER BY id DESC LIMIT 1 FOR UPDATE", "9")
	mustExec(t, x, "COMMIT")
	finish()
}

// workers checks that each job is done once. The primary key of done refuses a second time.
func (b lockFixture) workers(t *testing.T) {
	const jobs, workers = 120, 6
	c := b.session(t)
	for id := 9; id <= jobs; id++ {
		mustExec(t, c, fmt.Sprintf("INSERT INTO job VALUES (%d, 1, 0)", id))
	}
	var running sync.WaitGroup
	for range workers {
		w := b.session(t)
		running.Go(func() {
			for {
				expectAll(t, w, "BEGIN")
				_, next, err := w.QueryAll(t.Context(), "SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
				if err != nil {
					t.Error(err)
				}
				if len(next) == 0 || t.Failed() {
					expectAll(t, w, "ROLLBACK")
					return
				}
				id := next[0][0].String()
				expectAll(t, w, "INSERT INTO done VALUES ("+id+", 0)", "DELETE FROM job WHERE id = "+id, "COMMIT")
			}
		})
	}
	running.Wait()
	expect(t, c, "SELECT COUNT(*) FROM done", fmt.Sprint(jobs))
}

func (b lockFixture) sharedLocks(t *testing.T) {
	x := b.session(t)
	expectAll(t, x, "BEGIN", "UPDATE job j JOIN author a ON a.id = j.author_id SET j.n = a.active WHERE j.id = 1")
	b.expectLocked(t, "author", b.shareClause(), "")
	b.expectLocked(t, "author", "FOR UPDATE", "8")
	mustExec(t, x, "ROLLBACK")

	for level, want := range map[string]string{"READ COMMITTED": "", "REPEATABLE READ": "1 2 3 4 5 6 7 8"} {
		expectAll(t, x, "SET TRANSACTION ISOLATION LEVEL "+level, "BEGIN",
			"INSERT INTO done SELECT author_id, n FROM job")
		b.expectLocked(t, "job", "FOR UPDATE", want)
		mustExec(t, x, "ROLLBACK")
	}
}

// duplicateIsLocked checks the "get or create" of a value on another shard, and on the row's own.
func (b lockFixture) duplicateIsLocked(t *testing.T) {
	x, y := b.session(t), b.session(t)
	expectAll(t, x, "BEGIN", "1062 UPDATE author SET email = 'same' WHERE id IN (1, 4)", "ROLLBACK")
	mustExec(t, y, "DELETE FROM author WHERE id = 1")
	for _, id := range []string{"4", "2"} {
		expectAll(t, x, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN",
			"1062 INSERT INTO author VALUES (1, 'a"+id+"', 1)")
		finish := b.startWaiting(t, y, "DELETE FROM author WHERE id = "+id, "")
		expectAll(t, x, "SELECT id FROM author WHERE email = 'a"+id+"' => "+id, "COMMIT")
		finish()
	}
}

// sameAnswers checks that a locking clause does not change an answer, whatever the types of the
// keys and of the sort columns are.
func (b lockFixture) sameAnswers(t *testing.T) {
	c := b.session(t)
	expectAll(t, c, "CREATE TABLE ticket (author_id bigint NOT NULL, name varchar(20) NOT NULL, due datetime(6), "+
		"at timestamp NULL, price decimal(6,2), state enum('z','a'), PRIMARY KEY (name, author_id), KEY (due))")
	for i := range 48 {
		due := fmt.Sprintf("'2024-01-%02d 10:00:00.5'", i%7+1)
		if i%5 == 0 {
			due = "NULL"
		}
		name := []string{"é", "E''", "ß\\\\", "😀"}[i%4] + fmt.Sprint(i)
		mustExec(t, c, fmt.Sprintf("INSERT INTO ticket VALUES (%d, '%s', %s, %[3]s, %d.25, %d)",
			i%8+1, name, due, i%9-4, i%2+1))
	}
	const tickets = "SELECT * FROM ticket "
	const join = "SELECT t.name, a.email FROM ticket t JOIN author a ON a.id = t.price + 0.75 "
	queries := []string{
		tickets + "ORDER BY name LIMIT 3", tickets + "ORDER BY due, name LIMIT 12",
		tickets + "ORDER BY due DESC, name DESC LIMIT 5 OFFSET 36", tickets + "ORDER BY at DESC, name LIMIT 2",
		tickets + "ORDER BY price, name LIMIT 40, 20", tickets + "ORDER BY state, name LIMIT 2",
		tickets + "WHERE author_id IN (1, 4, 5, 6) ORDER BY author_id, name",
		tickets + "WHERE due < NOW() AND price > @low ORDER BY LENGTH(name), name LIMIT 4",
		"SELECT name AS due FROM ticket ORDER BY due LIMIT 2", "SELECT due, name FROM ticket ORDER BY 1, 2 LIMIT 2",
		join + "ORDER BY t.name LIMIT 3", join + "WHERE a.active ORDER BY a.email DESC, t.name LIMIT 2",
		"SELECT j.id, a.id FROM job j LEFT JOIN author a ON a.id = j.id + 6 ORDER BY j.id LIMIT 4",
		"SELECT a.id, t.name FROM author a LEFT JOIN ticket t ON t.author_id = a.id ORDER BY a.id LIMIT 0",
		"SELECT id FROM job j WHERE EXISTS (SELECT 1 FROM author WHERE id = j.id + 2) ORDER BY id DESC LIMIT 2",
		"SELECT j.id, k.id FROM job j, coupon k ORDER BY j.id, k.id LIMIT 3",
		"SELECT id FROM queue.job WHERE id IN ('5', '4', '1', '04', '99') ORDER BY id",
	}
	for _, settings := range []string{"NAMES utf8mb4", "NAMES latin1, time_zone = '+03:00', sql_select_limit = 7"} {
		expectAll(t, c, "SET "+settings, "SET @low = -2")
		for _, query := range queries {
			want := answerOf(t, c, query)
			for _, clause := range []string{" FOR UPDATE", " FOR UPDATE SKIP LOCKED", " LOCK IN SHARE MODE"} {
				for _, earlier := range []string{"DO 0", "DELETE FROM done"} {
					expectAll(t, c, "BEGIN", earlier)
					if got := answerOf(t, c, query+clause); got != want {
						t.Errorf("%s, after %s and %s:\n%s\nwant\n%s", query+clause, settings, earlier, got, want)
					}
					mustExec(t, c, "ROLLBACK")
				}
			}
		}
	}

	// The driver prepares a statement that has parameters.
	db := b.open(t, "queue", "interpolateParams=false")
	const prepared = "SELECT id FROM job WHERE id IN (?, ?, ?, ?) AND n < ? ORDER BY id LIMIT ? FOR UPDATE"
	for _, query := range []string{prepared, prepared + " SKIP LOCKED"} {
		if got := strings.Fields(rows(t, db, query, "6", 5, "4", 1, "1", 3)); !slices.Equal(got,
			[]string{"1", "4", "5"}) {
			t.Errorf("%s returns %v, want 1, 4 and 5", query, got)
		}
	}
}

// answerOf returns the rows of a query as text.
func answerOf(t *testing.T, c *client.Conn, query string) string {
	t.Helper()
	_, result, err := c.QueryAll(t.Context(), query)
	if err != nil {
		t.Errorf("%s: %v", query, err)
	}
	return fmt.Sprintf("%q", result)
}

// keptEffects checks that a statement does not start again if a rollback would not undo it. Row 5
// is changed before the wait for row 4, and its trigger writes to a MyISAM table.
func (b lockFixture) keptEffects(t *testing.T) {
	if b.flavor != servers.MariaDB {
		t.Skip("with GTIDs, MySQL refuses a statement that changes both kinds of tables")
	}
	x, y := b.session(t), b.session(t)
	expectAll(t, x, "CREATE TABLE trail (id bigint, n int) ENGINE = MyISAM",
		"CREATE TRIGGER note AFTER UPDATE ON job FOR EACH ROW INSERT INTO trail VALUES (NEW.id, NEW.n - OLD.n)")
	expectAll(t, x, "BEGIN", "SELECT n FROM job WHERE id = 4 FOR UPDATE", "SELECT n FROM job WHERE id = 1 FOR UPDATE")
	mustExec(t, y, "SET transaction_mode = 'multi'") // an atomic write would lock all its rows first
	finish := b.startWaiting(t, y, "UPDATE job SET n = n + 10 WHERE id BETWEEN 4 AND 5", "error 1213")
	expectAll(t, x, "SELECT n FROM job WHERE id = 5 FOR UPDATE", "COMMIT")
	finish()
	expectAll(t, x, "SELECT COUNT(*) FROM trail WHERE id = 5 => 1", "DROP TRIGGER note", "DROP TABLE trail")
}
