package gateway

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/hotrows"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// hotFixture has a table whose row 1 is on the first server.
type hotFixture struct {
	*fixture
	database, table string
	server          *sql.DB
	update          string // of row 1
}

func (b *fixture) withHotTable(t *testing.T, database, table string) hotFixture {
	expectAll(t, b.dial(t, database),
		"CREATE TABLE "+table+" (id bigint PRIMARY KEY, u int NOT NULL UNIQUE, n int NOT NULL)",
		"INSERT INTO "+table+" VALUES (1, 11, 0), (2, 12, 0)")
	return hotFixture{b, database, table, b.direct(t, 0, database), "UPDATE " + table + " SET n = n + 1 WHERE id = 1"}
}

func (b *fixture) testHotRow(t *testing.T) { b.withHotTable(t, "main", "hot").clientsLeave(t) }

func TestHotRows(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		ca, dir := certs.Authority(t.TempDir()), certs.Dir(t.TempDir())
		request := certs.Request{
			Identity: certs.Identity{Role: certs.Gateway, Name: "test"}, Hosts: []string{"127.0.0.1"},
		}
		if err := errors.Join(ca.Init(), ca.Issue(dir, request)); err != nil {
			t.Fatal(err)
		}
		cluster := newFixtureWith(t, flavor, func(c *Config) {
			c.TLSCert, c.TLSKey = dir.Cert(certs.Gateway), dir.Key(certs.Gateway)
		})
		for database, table := range map[string]string{"main": "hot", "shop": "sbtest1"} {
			b := cluster.withHotTable(t, database, table)
			t.Run(database+" crowd", b.crowd)
			t.Run(database+" crowd that has read", b.crowdThatHasRead)
			t.Run(database+" forms", b.forms)
			t.Run(database+" ends of waits", b.endsOfWaits)
			t.Run(database+" remainder", b.remainder)
			t.Run(database+" clients leave", b.clientsLeave)
			t.Run(database+" readers leave", b.readersLeave)
			t.Run(database+" lockers leave", func(t *testing.T) { b.crowdLeaves(t, "FOR UPDATE") })
			t.Run(database+" sleepers leave", func(t *testing.T) { b.crowdLeaves(t, "AND SLEEP(600)") })
		}
	})
}

// hold returns a session whose transaction has locked row 1, in which n is 0.
func (b hotFixture) hold(t *testing.T) *client.Conn {
	c := b.dial(t, b.database)
	expectAll(t, c, "REPLACE INTO "+b.table+" VALUES (1, 11, 0)", "BEGIN",
		"SELECT n FROM "+b.table+" WHERE id = 1 FOR UPDATE => 0")
	return c
}

func (b hotFixture) awaitQueued(t *testing.T, n int) {
	t.Helper()
	b.await(t, fmt.Sprint(n, " statements are queued"), func() bool { return b.gw.hotRows.Report().Waiting == n })
}

// running counts the statements on the first server that match a LIKE pattern.
func (b hotFixture) running(t *testing.T, pattern string) (n int) {
	const query = "SELECT COUNT(*) FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND info LIKE ?"
	if err := b.server.QueryRow(query, pattern).Scan(&n); err != nil {
		t.Fatal(err)
	}
	return n
}

// start runs statements as expectAll does, in each of n sessions.
func (b hotFixture) start(t *testing.T, n int, statements ...string) (wait func()) {
	var wg sync.WaitGroup
	for range n {
		c := b.dial(t, b.database)
		wg.Go(func() { expectAll(t, c, statements...) })
	}
	t.Cleanup(wg.Wait)
	return wg.Wait
}

func (b hotFixture) awaitTurnsTaken(t *testing.T) {
	b.await(t, "updates wait on the server", func() bool { return b.running(t, "UPDATE%") == hotrows.Turns })
}

func (b hotFixture) crowd(t *testing.T) {
	holder := b.hold(t)
	alone, inTxn := b.start(t, 160, b.update), b.start(t, 160, "BEGIN", b.update, b.update, "COMMIT")
	b.awaitQueued(t, 320-hotrows.Turns)
	if row := b.gw.hotRows.Report().Rows[0]; row.Database != b.database || row.Table != b.table {
		t.Errorf("report: %+v", row)
	}
	read := "SELECT n FROM " + b.table + " WHERE id = "
	expectAll(t, b.dial(t, b.database), read+"1 => 0", "UPDATE "+b.table+" SET n = 5 WHERE id = 2", read+"2 => 5",
		read+"1 FOR UPDATE SKIP LOCKED")
	expect(t, b.dial(t, b.database), read+"1 FOR UPDATE NOWAIT", lockFixture{b.fixture}.lockedError())
	expectAll(t, holder, b.update, "COMMIT") // it must not queue behind those who wait for it
	alone()
	inTxn()
	expect(t, holder, read+"1", "481")
}

// crowdThatHasRead has transactions that cannot queue for the row, because they have connections.
// Others must still be served, even if they begin with the same statement.
func (b hotFixture) crowdThatHasRead(t *testing.T) {
	const clients = 320
	holder := b.hold(t)
	read := "SELECT u FROM " + b.table + " WHERE id = "
	// All clients at once would be a real overload of a slow machine, and some would be shed.
	const group = 20
	var waits []func()
	for started := group; started <= clients; started += group {
		waits = append(waits, b.start(t, group, "BEGIN", read+"1", b.update, "COMMIT"))
		b.await(t, "all wait for the row", func() bool { return b.running(t, "UPDATE%") == started })
	}
	if hot := b.gw.hotRows.Report().Rows; len(hot) != 1 || hot[0].Waiting != clients || hot[0].Table != b.table {
		t.Errorf("hot rows: %+v", hot)
	}
	other := "UPDATE " + b.table + " SET n = n + 1 WHERE id = 2"
	expectAll(t, b.dial(t, b.database), read+"2 => 12", other, "BEGIN", read+"2 => 12", other, "COMMIT")
	mustExec(t, holder, "COMMIT")
	for _, wait := range waits {
		wait()
	}
	expect(t, holder, "SELECT n FROM "+b.table+" WHERE id = 1", fmt.Sprint(clients))
	b.await(t, "no row is hot", func() bool { return len(b.gw.hotRows.Report().Rows) == 0 })
}

func (b hotFixture) forms(t *testing.T) {
	const clients = 8
	for _, options := range []string{"", "interpolateParams=true"} {
		db := b.open(t, b.database, options)
		for form, value := range map[string]int{
			"UPDATE %s SET n = LAST_INSERT_ID(n + 1) WHERE id = ?":              1,
			"UPDATE %s SET n = n + 1 WHERE u = ?":                               11,
			"DELETE FROM %s WHERE id = ? AND n < 0":                             1,
			"SELECT n FROM %s WHERE id = ? FOR UPDATE":                          1,
			"REPLACE INTO %s VALUES (1, ?, 0)":                                  11,
			"INSERT INTO %s VALUES (1, ?, 0) ON DUPLICATE KEY UPDATE n = n + 1": 11,
		} {
			t.Log(form, options)
			holder := b.hold(t)
			var wg sync.WaitGroup
			t.Cleanup(wg.Wait)
			for range clients {
				wg.Go(func() {
					if _, err := db.Exec(fmt.Sprintf(form, b.table), value); err != nil {
						t.Errorf("%s: %v", form, err)
					}
				})
			}
			b.awaitQueued(t, clients-hotrows.Turns)
			mustExec(t, holder, "COMMIT")
			wg.Wait()
		}
	}
}

func (b hotFixture) endsOfWaits(t *testing.T) {
	holder := b.hold(t)
	wait := b.start(t, hotrows.Turns, b.update)
	b.awaitTurnsTaken(t)
	before := b.gw.hotRows.Report().TimedOut
	c := b.dial(t, b.database)
	var killed sync.WaitGroup
	killed.Go(func() { expect(t, c, b.update, "error 1317") })
	b.awaitQueued(t, 1)
	mustExec(t, holder, fmt.Sprint("KILL QUERY ", c.ConnectionID()))
	killed.Wait()
	expectAll(t, c, "SET innodb_lock_wait_timeout = 1", "1205 "+b.update, "BEGIN", "1205 "+b.update,
		"DELETE FROM "+b.table+" WHERE id = 2", "ROLLBACK", "SELECT u FROM "+b.table+" WHERE id = 2 => 12")
	if got := b.gw.hotRows.Report().TimedOut - before; got != 2 {
		t.Errorf("%d statements timed out in the queue, want 2", got)
	}
	mustExec(t, holder, "COMMIT")
	wait()
	expect(t, c, "SELECT n FROM "+b.table+" WHERE id = 1", "4")
}

// remainder gives a statement its turn after a part of its timeout.
func (b hotFixture) remainder(t *testing.T) {
	holder := b.hold(t)
	first := b.start(t, hotrows.Turns, b.update)
	b.awaitTurnsTaken(t)
	read := "SELECT @@innodb_lock_wait_timeout < 10 FROM " + b.table + " WHERE id = 1 FOR UPDATE"
	late := b.start(t, 1, "SET innodb_lock_wait_timeout = 10", "BEGIN", read+" => 1", read+" => 0", "COMMIT")
	b.await(t, "a fifth of the timeout has passed", func() bool {
		queues := b.gw.hotRows.Report().Rows
		return len(queues) > 0 && queues[0].LongestWait.Seconds() > 2
	})
	mustExec(t, holder, "COMMIT")
	first()
	late()
}

// startLeaving runs a statement in n sessions, which disconnect when leave is called.
func (b hotFixture) startLeaving(t *testing.T, n int, options, statement string, args ...any) (leave func()) {
	db := b.open(t, b.database, options)
	db.SetMaxIdleConns(0) // a client that has logged in but sent nothing must leave too
	ctx, cancel := context.WithCancel(t.Context())
	for range n {
		go func() { _, _ = db.ExecContext(ctx, statement, args...) }()
	}
	return cancel
}

// clientsLeave checks that running writes finish, while queued writes and running reads do not.
func (b hotFixture) clientsLeave(t *testing.T) {
	holder := b.hold(t)
	leaveWrites := b.startLeaving(t, hotrows.Turns+6, "", b.update)
	b.awaitQueued(t, 6)
	b.awaitTurnsTaken(t)
	// These commands have had an effect, so the rest of them bypasses the queue and stays.
	for i, rest := range []string{b.update, "SELECT n FROM " + b.table + " WHERE id = 1 FOR UPDATE"} {
		leave := b.startLeaving(t, 1, "multiStatements=true", "UPDATE "+b.table+" SET n = 1 WHERE id = 2; "+rest)
		b.await(t, rest+" runs", func() bool { return b.running(t, "%WHERE id = 1%") == hotrows.Turns+i+1 })
		leave()
	}
	leaveRead := b.startLeaving(t, 1, "", "SELECT SLEEP(600) FROM "+b.table+" WHERE id = 1")
	b.await(t, "the read runs", func() bool { return b.running(t, "%SLEEP(%") == 1 })
	leaveWrites()
	b.awaitQueued(t, 0)
	leaveRead()
	b.await(t, "the read is killed", func() bool { return b.running(t, "%SLEEP(%") == 0 })
	if b.running(t, "%FOR UPDATE%") != 1 {
		t.Error("the read that follows a write in its command was killed")
	}
	mustExec(t, holder, "COMMIT")
	b.await(t, "the remaining writes have committed", func() bool {
		return rows(t, b.server, "SELECT n FROM "+b.table+" WHERE id = 1") == fmt.Sprintln(hotrows.Turns+1)
	})
}

// crowdLeaves disconnects 200 clients at once, whose reads wait because of a clause.
func (b hotFixture) crowdLeaves(t *testing.T, clause string) {
	// Admission does not shed open transactions, so all of these reach the server.
	holder := b.hold(t)
	crowd := make([]*client.Conn, 200)
	for i := range crowd {
		crowd[i] = b.dial(t, b.database)
		expectAll(t, crowd[i], "SET innodb_lock_wait_timeout = 600", "BEGIN", "SELECT n FROM "+b.table+" WHERE id = 1")
	}
	var wg sync.WaitGroup
	for _, c := range crowd {
		wg.Go(func() { runLine(c, "SELECT n FROM "+b.table+" WHERE id = 1 "+clause) })
	}
	b.await(t, "all reads run", func() bool { return b.running(t, "%"+clause) == len(crowd) })
	for _, c := range crowd {
		_ = c.Kill()
	}
	wg.Wait()
	left := time.Now()
	b.await(t, "all reads are killed", func() bool { return b.running(t, "%"+clause) == 0 })
	t.Log("the kills took", time.Since(left))
	mustExec(t, holder, "COMMIT")
}

func (b hotFixture) readersLeave(t *testing.T) {
	read := "SELECT SLEEP(600) FROM " + b.table
	for _, start := range []func() func(){
		func() func() { return b.startLeaving(t, 300, "", read+" WHERE id = 1") },
		func() func() { return b.startLeaving(t, 5, "tls=skip-verify", read+" WHERE id = ?", 1) },
		func() func() { return b.startLeaving(t, 5, "autocommit=0", read+" ORDER BY n FOR UPDATE") },
	} {
		before := b.gw.shared.Clients.Count()
		leave := start()
		b.await(t, "the reads run", func() bool { return b.running(t, "%SLEEP(%") > 0 })
		leave()
		b.await(t, "the reads and their sessions have ended", func() bool {
			return b.gw.shared.Clients.Count() <= before && b.running(t, "%SLEEP(%") == 0
		})
	}
}
