package gateway

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSharded tests sessions on a keyspace with two shards. Rows 1, 2 and 3 of sbtest1 are on the
// first shard, and rows 4, 6 and 7 on the second.
func TestSharded(t *testing.T) {
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.keepPlacements(t)
		c := b.dial(t, "shop")
		mustExec(t, c, "CREATE TABLE sbtest1 (id bigint NOT NULL PRIMARY KEY, v int NOT NULL)")
		for _, s := range []struct {
			name string
			f    func(*testing.T)
		}{
			{"savepoints", b.shardedSavepoints}, {"autocommit off", b.shardedAutocommit},
			{"deadlock", b.shardedDeadlock},
			{"lock wait", b.shardedLockWait}, {"modes", b.shardedModes}, {"implicit commit", b.shardedImplicit},
			{"read only", b.shardedReadOnly}, {"warnings", b.shardedWarnings},
			{"temporary tables", b.shardedTemporary},
			{"kill", b.shardedKill}, {"named locks", b.namedLocks}, {"targets", b.shardedTargets},
			{"users", b.shardedUsers}, {"set statement", b.setStatement}, {"bulk insert", b.shardedBulk},
			{"admin statements", b.adminStatementsRejected}, {"reference tables", b.referenceTableWrites},
			{"no connection leak", b.noConnectionLeak},
			{"procedures", b.procedures}, {"functions", b.functions}, {"lost locks", b.lostLocks},
			{"one shard lost", b.oneShardLost}, {"lost sessions", b.lostSession},
			{"insert with subquery", b.insertWithSubquery}, {"released locks", b.releasedLock},
			{"refused settings", b.unsafeSettings}, {"replan", b.replan},
		} {
			mustExec(t, c, "DELETE FROM sbtest1")
			mustExec(t, c, "INSERT INTO sbtest1 VALUES (1,1),(2,2),(3,3),(4,4),(6,6),(7,7)")
			t.Run(s.name, s.f)
		}
	})
}

func (b *fixture) dial(t *testing.T, db string) *client.Conn {
	t.Helper()
	c, err := b.dialAs(db, "root", "")
	if err != nil {
		t.Fatalf("connect to %s: %v", db, err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func (b *fixture) dialAs(db, user, password string) (*client.Conn, error) {
	return client.Dial(context.Background(), client.Config{
		Addr: b.addr, User: user, Password: password, Database: db, DeprecateEOF: true, MultiStatements: true,
	})
}

// expect runs q and compares its rows or error number with want.
func expect(t *testing.T, c *client.Conn, q, want string) {
	t.Helper()
	got := runLine(c, q)
	if !strings.HasPrefix(got, "error") {
		_, got, _ = strings.Cut(got, "\n") // drop the column names
		got, _, _ = strings.Cut(got, "ok ")
		got = strings.ReplaceAll(strings.ReplaceAll(got, "\n", " "), "\"", "")
	} else if f := strings.Fields(got); len(f) > 1 {
		got = f[0] + " " + f[1]
	}
	if strings.TrimSpace(got) != want {
		t.Errorf("%s: %q, want %q", q, got, want)
	}
}

const allRows = "SELECT id, v FROM sbtest1 ORDER BY id"

func (b *fixture) shardedSavepoints(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "BEGIN")
	mustExec(t, c, "UPDATE sbtest1 SET v = 10 WHERE id = 1")
	mustExec(t, c, "SAVEPOINT a")
	mustExec(t, c, "UPDATE sbtest1 SET v = 40 WHERE id = 4") // this shard joins after the savepoint
	mustExec(t, c, "UPDATE sbtest1 SET v = 20 WHERE id = 2")
	mustExec(t, c, "ROLLBACK TO a")
	mustExec(t, c, "UPDATE sbtest1 SET v = 60 WHERE id = 6")
	mustExec(t, c, "RELEASE SAVEPOINT a")
	expect(t, c, "ROLLBACK TO a", "error 1305")
	mustExec(t, c, "COMMIT")
	expect(t, c, allRows, "1|10 2|2 3|3 4|4 6|60 7|7")
	mustExec(t, c, "BEGIN")
	mustExec(t, c, "UPDATE sbtest1 SET v = v + 1")
	// Rolled back on both shards; the UPDATE is kept.
	expect(t, c, "INSERT INTO sbtest1 VALUES (8, 8), (4, 0), (1, 0)", "error 1062")
	mustExec(t, c, "COMMIT")
	expect(t, c, allRows, "1|11 2|3 3|4 4|5 6|61 7|8")
}

func (b *fixture) shardedAutocommit(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "SET autocommit = 0")
	for _, end := range []string{"ROLLBACK", "COMMIT"} {
		mustExec(t, c, "UPDATE sbtest1 SET v = 10 WHERE id = 1")
		mustExec(t, c, "UPDATE sbtest1 SET v = 40 WHERE id = 4")
		if c.Status()&wire.StatusInTrans == 0 || c.Status()&wire.StatusAutocommit != 0 {
			t.Errorf("status %x inside", c.Status())
		}
		mustExec(t, c, end)
		if c.Status()&wire.StatusInTrans != 0 {
			t.Errorf("status %x after %s", c.Status(), end)
		}
	}
	// A statement that fails still leaves a transaction open on its server.
	expect(t, c, "INSERT INTO sbtest1 VALUES (2, 0)", "error 1062")
	mustExec(t, c, "COMMIT")
	d := b.dial(t, "shop")
	mustExec(t, d, "SET innodb_lock_wait_timeout = 2")
	mustExec(t, d, "UPDATE sbtest1 SET v = 20 WHERE id = 2")
	mustExec(t, c, "UPDATE sbtest1 SET v = v + 1")
	mustExec(t, c, "SET autocommit = 1")
	expect(t, d, allRows, "1|11 2|21 3|4 4|41 6|7 7|8")
}

func (b *fixture) shardedDeadlock(t *testing.T) {
	x, y := b.dial(t, "shop"), b.dial(t, "shop")
	mustExec(t, x, "BEGIN")
	mustExec(t, y, "BEGIN")
	mustExec(t, x, "UPDATE sbtest1 SET v = 40 WHERE id = 4")
	mustExec(t, y, "UPDATE sbtest1 SET v = 60 WHERE id = 6")
	mustExec(t, x, "UPDATE sbtest1 SET v = 10 WHERE id = 1")
	mustExec(t, y, "UPDATE sbtest1 SET v = 20 WHERE id = 2")
	waits := make(chan string, 1)
	go func() { waits <- runLine(x, "UPDATE sbtest1 SET v = 21 WHERE id = 2") }()
	b.awaitStatement(t, 0, "v = 21")
	other := runLine(y, "UPDATE sbtest1 SET v = 11 WHERE id = 1")
	first := <-waits
	victim, winner, want := x, y, "1|11 2|20 3|3 4|4 6|60 7|7"
	if strings.HasPrefix(other, "error 1213") {
		victim, winner, want = y, x, "1|10 2|21 3|3 4|40 6|6 7|7"
	} else if !strings.HasPrefix(first, "error 1213") {
		t.Fatalf("no deadlock: %s and %s", first, other)
	}
	mustExec(t, victim, "DO 1")
	if victim.Status()&wire.StatusInTrans != 0 {
		t.Error("the victim is still in its transaction")
	}
	mustExec(t, victim, "COMMIT")
	mustExec(t, winner, "COMMIT")
	expect(t, victim, allRows, want)
}

// awaitStatement waits until the server is running a statement that contains text.
func (b *fixture) awaitStatement(t *testing.T, server int, text string) {
	t.Helper()
	b.awaitStatements(t, server, text, func(n int) bool { return n > 0 })
}

func (b *fixture) awaitStatements(t *testing.T, server int, text string, ok func(int) bool) {
	t.Helper()
	d := b.direct(t, server, "")
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(time.Minute); ; <-tick.C {
		var n int
		if err := d.QueryRow(
			"SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE ? AND id <> CONNECTION_ID()",
			"%"+text+"%").Scan(&n); err != nil {
			t.Fatal(err)
		}
		if ok(n) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%d statements %q on server %d", n, text, server)
		}
	}
}

func (b *fixture) shardedLockWait(t *testing.T) {
	x, y := b.dial(t, "shop"), b.dial(t, "shop")
	mustExec(t, x, "BEGIN")
	mustExec(t, x, "UPDATE sbtest1 SET v = 40 WHERE id = 4")
	mustExec(t, y, "SET innodb_lock_wait_timeout = 1")
	mustExec(t, y, "BEGIN")
	mustExec(t, y, "UPDATE sbtest1 SET v = 10 WHERE id = 1")
	expect(t, y, "UPDATE sbtest1 SET v = v + 1", "error 1205") // fails on one shard and is rolled back on both
	mustExec(t, y, "UPDATE sbtest1 SET v = 60 WHERE id = 6")
	mustExec(t, y, "COMMIT")
	mustExec(t, x, "COMMIT")
	expect(t, x, allRows, "1|10 2|2 3|3 4|40 6|60 7|7")
}

func (b *fixture) shardedModes(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "SET transaction_mode = 'single'")
	expect(t, c, "SELECT @@transaction_mode", "single")
	mustExec(t, c, "BEGIN")
	expect(t, c, "SET transaction_mode = 'multi'", "error 1568")
	mustExec(t, c, "UPDATE sbtest1 SET v = 10 WHERE id = 1")
	if got := runLine(c, "UPDATE sbtest1 SET v = 40 WHERE id = 4"); !strings.HasPrefix(got, "error") {
		t.Errorf("write to a second shard with transaction_mode=single: %s", got)
	}
	mustExec(t, c, "COMMIT")
	// The shards of one statement run concurrently, so neither is the second.
	if got := runLine(c, "UPDATE sbtest1 SET v = v + 1"); !strings.HasPrefix(got, "error") {
		t.Errorf("write to all shards with transaction_mode=single: %s", got)
	}
	expect(t, c, allRows, "1|10 2|2 3|3 4|4 6|6 7|7")
	mustExec(t, c, "SET transaction_mode = 'multi'")
	mustExec(t, c, "BEGIN")
	mustExec(t, c, "UPDATE sbtest1 SET v = 0")
	mustExec(t, c, "COMMIT")
	expect(t, c, "SELECT SUM(v) FROM sbtest1", "0")
}

func (b *fixture) shardedImplicit(t *testing.T) {
	c := b.dial(t, "shop")
	for i := range 2 { // the second run uses the cached plan, if any
		mustExec(t, c, "BEGIN")
		mustExec(t, c, fmt.Sprintf("UPDATE sbtest1 SET v = %d WHERE id IN (1, 4)", 100+i))
		mustExec(t, c, "CREATE TABLE IF NOT EXISTS orders (customer_id bigint PRIMARY KEY)")
		if c.Status()&wire.StatusInTrans != 0 {
			t.Error("in a transaction after DDL")
		}
		mustExec(t, c, "ROLLBACK")
		expect(t, c, allRows, fmt.Sprintf("1|%d 2|2 3|3 4|%d 6|6 7|7", 100+i, 100+i))
	}
}

func (b *fixture) shardedReadOnly(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "START TRANSACTION READ ONLY")
	expect(t, c, allRows, "1|1 2|2 3|3 4|4 6|6 7|7")
	expect(t, c, "UPDATE sbtest1 SET v = 0 WHERE id = 4", "error 1792")
	expect(t, c, "UPDATE sbtest1 SET v = 0", "error 1792")
	mustExec(t, c, "COMMIT")
	mustExec(t, c, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
	mustExec(t, b.dial(t, "shop"), "UPDATE sbtest1 SET v = 0")
	expect(t, c, allRows, "1|1 2|2 3|3 4|4 6|6 7|7")
	mustExec(t, c, "COMMIT")
	expect(t, c, "SELECT SUM(v) FROM sbtest1", "0")
}

func (b *fixture) shardedWarnings(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "INSERT IGNORE INTO sbtest1 VALUES (1, 0), (4, 0), (8, 8)")
	if got := runLine(c, "SHOW WARNINGS"); strings.Count(got, "\"1062\"") != 2 {
		t.Errorf("warnings of two shards: %s", got)
	}
	expect(t, c, "SHOW COUNT(*) WARNINGS", "2")
	mustExec(t, c, "SELECT COUNT(*) FROM sbtest1")
	expect(t, c, "SHOW COUNT(*) WARNINGS", "0")
}

func (b *fixture) shardedTemporary(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "CREATE TEMPORARY TABLE tmp (a int)")
	mustExec(t, c, "INSERT INTO tmp VALUES (7)")
	expect(t, c, "SELECT a FROM tmp", "7")
	mustExec(t, c, "USE main")
	mustExec(t, c, "CREATE TEMPORARY TABLE tmp (a int)")
	mustExec(t, c, "INSERT INTO tmp VALUES (1)")
	mustExec(t, c, "BEGIN")
	mustExec(t, c, "INSERT INTO tmp VALUES (2)")
	mustExec(t, c, "COMMIT")
	expect(t, c, "SELECT COUNT(*) FROM tmp", "2")
	if err := c.ResetConnection(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect(t, c, "SELECT COUNT(*) FROM main.tmp", "error 1146")
}

func (b *fixture) shardedKill(t *testing.T) {
	killer := b.dial(t, "shop")
	for _, q := range []string{
		"SELECT id, SLEEP(3600) AS kill_me FROM sbtest1 WHERE id = 4",
		"SELECT id, SLEEP(3600) AS kill_me FROM sbtest1 ORDER BY id",
	} {
		victim := b.dial(t, "shop")
		done := make(chan string, 1)
		go func() { done <- runLine(victim, q) }()
		b.awaitStatement(t, 1, "kill_me")
		mustExec(t, killer, fmt.Sprintf("KILL QUERY %d", victim.ConnectionID()))
		// An interrupted SLEEP can return 1, in which case the statement succeeds.
		if got := <-done; !strings.Contains(got, "error 1317") &&
			!strings.Contains(got, "\"4\"|\"1\"") {
			t.Errorf("%s: after KILL QUERY: %s", q, got)
		}
		expect(t, victim, "SELECT COUNT(*) FROM sbtest1", "6")

		go func() { done <- runLine(victim, q) }()
		b.awaitStatement(t, 1, "kill_me")
		mustExec(t, killer, fmt.Sprintf("KILL %d", victim.ConnectionID()))
		// The statement's result may reach the client just before the connection closes.
		if got := <-done; !strings.Contains(got, "lost") && !strings.Contains(got, "1317") &&
			!strings.Contains(got, "\"4\"|\"1\"") {
			t.Errorf("%s: client received %s", q, got)
		}
		if got := runLine(victim, "SELECT 1"); !strings.Contains(got, "lost") {
			t.Errorf("%s: connection is still open after KILL: %s", q, got)
		}
		for i := range b.servers {
			b.awaitStatements(t, i, "kill_me", func(n int) bool { return n == 0 })
		}
	}
	expect(t, killer, fmt.Sprintf("KILL QUERY %d", killer.ConnectionID()), "error 1317")
	if got := runLine(killer, "SELECT 1; KILL QUERY 4000000000"); !strings.Contains(got, "error 1094") {
		t.Errorf("among several statements: %s", got)
	}
	mustExec(t, killer, "DO 1")
}

func (b *fixture) shardedTargets(t *testing.T) {
	// An unrelated server is registered as a replica. Its rows differ, which shows where a query
	// ran.
	host, port := splitAddr(t, b.servers[1].Addr)
	alias := topo.Alias("zone1", 200)
	if err := b.gw.topo.CreateTablet(t.Context(), &topov1.Tablet{
		Alias: new(alias), Cell: new("zone1"), Uid: new(uint32(200)), Keyspace: new("shop"), Shard: new("-80"),
		Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum(), Host: new(host), MysqlPort: new(port),
		Flavor: new(b.flavor), ServerVersion: new(b.servers[1].Version),
	}); err != nil {
		t.Fatal(err)
	}
	b.awaitSnapshot(t, func() bool { return len(b.gw.targets.Current().Databases["shop"].Shard("-80").Replicas) == 1 })
	c := b.dial(t, "shop:-80")
	expect(t, c, allRows, "1|1 2|2 3|3")
	mustExec(t, c, "USE `shop:80-`")
	expect(t, c, allRows, "4|4 6|6 7|7")
	mustExec(t, c, "USE `shop:-80@replica`")
	expect(t, c, allRows, "4|4 6|6 7|7")
	expect(t, c, "SHOW TABLES LIKE 'sb%'", "sbtest1")
	expect(t, c, "SELECT 1", "1")
	expect(t, c, "BEGIN", "")
	expect(t, c, "SELECT v FROM sbtest1 WHERE id = 4", "4")
	mustExec(t, c, "COMMIT")
	if got := runLine(c, "UPDATE sbtest1 SET v = 0 WHERE id = 1"); !strings.HasPrefix(got, "error") {
		t.Errorf("a write on a replica: %s", got)
	}
	if got := runLine(c, "SELECT v FROM sbtest1 WHERE id = 1 FOR UPDATE"); strings.HasPrefix(got, "error: connection") {
		t.Errorf("a locking read on a replica: %s", got)
	}
	mustExec(t, c, "USE `shop@rdonly`")
	if got := runLine(c, allRows); !strings.HasPrefix(got, "error") {
		t.Errorf("there is no rdonly: %s", got)
	}
	for _, db := range []string{"shop:c0-", "shop@nonsense", "nosuch"} {
		if c, err := b.dialAs(db, "root", ""); err == nil {
			t.Errorf("a login to %s was accepted", db)
			_ = c.Close()
		}
		mustExec(t, c, "USE shop")
		if got := runLine(c, "USE `"+db+"`"); !strings.HasPrefix(got, "error") {
			t.Errorf("USE %s: %s", db, got)
		}
		expect(t, c, "SELECT DATABASE()", "shop")
	}
	if err := b.gw.topo.DeleteTablet(t.Context(), alias); err != nil {
		t.Fatal(err)
	}
}

func (b *fixture) awaitSnapshot(t *testing.T, ok func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	for {
		changed := b.gw.targets.Changed()
		if ok() {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			t.Fatal("gateway did not pick up the topology change")
		}
	}
}

func (b *fixture) shardedUsers(t *testing.T) {
	for _, u := range []*topov1.User{
		userstest.Record("bound", "secret", grant.ForDatabases([]string{"main"}, false)),
		userstest.Record("reader", "secret", grant.ForDatabases(nil, true)),
	} {
		if _, err := b.gw.topo.PutUser(t.Context(), u, 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.gw.accounts.Await(t.Context(), b.topo, "reader", "bound"); err != nil {
		t.Fatal(err)
	}
	for _, l := range [][3]string{
		{"main", "bound", "wrong"}, {"main", "bound", ""}, {"shop", "bound", "secret"}, {"", "missing", ""},
	} {
		if c, err := b.dialAs(l[0], l[1], l[2]); err == nil {
			t.Errorf("the login %q was accepted", l)
			_ = c.Close()
		}
	}
	c, err := b.dialAs("main", "bound", "secret")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	expect(t, c, "SELECT 1", "1")
	for _, q := range []string{
		"USE shop", "SELECT * FROM shop.sbtest1", "SELECT * FROM shop.sbtest1 WHERE id = 1",
		"UPDATE shop.sbtest1 SET v = 0 WHERE id = 1",
		"SELECT * FROM mysql.user", "SET @a = (SELECT MAX(v) FROM shop.sbtest1)",
		"PREPARE p FROM 'SELECT * FROM shop.sbtest1'; EXECUTE p",
		"@exec SELECT * FROM shop.sbtest1 WHERE id = 1", "DROP TABLE shop.sbtest1", "CREATE TABLE shop.x (id int)",
		"ALTER TABLE shop.sbtest1 ADD COLUMN n int",
		"SHOW TABLES FROM shop", "SHOW CREATE TABLE shop.sbtest1", "DESCRIBE shop.sbtest1",
	} {
		if got := runLine(c, q); !strings.Contains(got, "error") {
			t.Errorf("user restricted to main: %s: %s", q, got)
		}
	}
	expect(t, c, "SELECT table_name FROM information_schema.tables WHERE table_schema IN ('main', 'shop')", "")
	expect(t, c,
		"SELECT schema_name FROM information_schema.schemata WHERE schema_name NOT IN ('information_schema', "+
			"'mysql', 'performance_schema', 'sys')", "main")
	expect(t, c, "SHOW DATABASES LIKE '%o%'", "information_schema performance_schema")
	r, err := b.dialAs("shop", "reader", "secret")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	expect(t, r, "SELECT v FROM sbtest1 WHERE id = 1", "1")
	expect(t, r, "SHOW TABLES LIKE 'sb%'", "sbtest1")
	for _, q := range []string{
		"UPDATE sbtest1 SET v = 0", "UPDATE sbtest1 SET v = 0 WHERE id = 1", "DROP TABLE sbtest1",
		"@exec DELETE FROM sbtest1 WHERE id = 1",
		"TRUNCATE TABLE sbtest1", "LOAD DATA LOCAL INFILE 'x' INTO TABLE sbtest1", "SET @a = 1; DELETE FROM sbtest1",
		"LOCK TABLES sbtest1 WRITE",
	} {
		if got := runLine(r, q); !strings.Contains(got, "error") {
			t.Errorf("read only: %s: %s", q, got)
		}
	}
	expect(t, b.dial(t, "shop"), allRows, "1|1 2|2 3|3 4|4 6|6 7|7")
}

func (b *fixture) setStatement(t *testing.T) {
	c := b.dial(t, "main")
	for _, q := range []string{
		"SET STATEMENT max_statement_time = (SELECT 1) FOR SELECT 1",
		"SET STATEMENT sort_buffer_size = id FOR SELECT id FROM t",
		"@exec SET STATEMENT max_statement_time = id FOR SELECT 1 AS id",
		"@exec SET STATEMENT max_statement_time = 1 + 1 FOR SELECT 1",
	} {
		if got := runLine(c, q); !strings.HasPrefix(got, "error ") {
			t.Errorf("%s: %s", q, got)
		}
	}
	if b.flavor == servers.MariaDB {
		expect(t, c, "SET STATEMENT max_statement_time = 5 FOR SELECT 1", "1")
		mustExec(t, c, "USE shop")
		expect(t, c, "SET STATEMENT max_statement_time = 5 FOR SELECT v FROM sbtest1 WHERE id = 4", "4")
		expect(t, c, "SET STATEMENT max_statement_time = 5 FOR SELECT COUNT(*) FROM sbtest1", "6")
		expect(t, c, "SET STATEMENT max_statement_time = 5 FOR INSERT INTO sbtest1 (id, v) VALUES (8, 8)", "")
		expect(t, c, "DELETE FROM sbtest1 WHERE id = 8", "")
		// The gateway runs this block, so its dynamic SQL reaches both shards.
		expect(t, c, "BEGIN NOT ATOMIC EXECUTE IMMEDIATE 'SELECT COUNT(*) INTO @n FROM sbtest1'; END", "")
		expect(t, c, "SELECT @n", "6")
	}
	expect(t, c, "SELECT 1", "1")
}

// referenceTableWrites writes to a reference table through its source and through a copy. The
// source and every shard's copy must have all rows.
func (b *fixture) referenceTableWrites(t *testing.T) {
	c := b.dial(t, "shop")
	// The fixture's first server hosts shards of both keyspaces, which therefore share one redo
	// table.
	mustExec(t, c, "SET transaction_mode = 'multi'")
	mustExec(t, c, "CREATE TABLE currency (code char(3) PRIMARY KEY, title varchar(20))")
	mustExec(t, c, "CREATE TABLE main.currency (code char(3) PRIMARY KEY, title varchar(20))")
	mustExec(t, c, "INSERT INTO currency VALUES ('EUR', 'Euro'), ('USD', 'Dollar')")
	mustExec(t, c, "INSERT INTO main.currency VALUES ('JPY', 'Yen')")
	mustExec(t, c, "UPDATE main.currency SET title = 'E' WHERE code = 'EUR'")
	mustExec(t, c, "DELETE FROM currency WHERE code = 'USD'")
	expect(t, c, "INSERT INTO main.currency VALUES ('CHF', 'Franc'), ('JPY', 'again')", "error 1062")
	// A duplicate key on one shard prevents the write on all shards.
	mustExec(t, b.dial(t, "shop:80-"), "INSERT INTO currency VALUES ('GBP', 'odd')")
	expect(t, c, "INSERT INTO currency VALUES ('GBP', 'Pound')", "error 1062")
	mustExec(t, b.dial(t, "shop:80-"), "DELETE FROM currency WHERE code = 'GBP'")
	for _, db := range []string{"main", "shop:-80", "shop:80-"} {
		expect(t, b.dial(t, db), "SELECT code, title FROM currency ORDER BY code", "EUR|E JPY|Yen")
	}
	mustExec(t, c, "DROP TABLE currency")
	mustExec(t, c, "DROP TABLE main.currency")
}

// adminStatementsRejected checks that clients cannot manage roles with SQL, nor databases while
// they have selected a shard.
func (b *fixture) adminStatementsRejected(t *testing.T) {
	onShard := b.dial(t, "shop:-80")
	for _, q := range []string{
		"CREATE DATABASE fresh", "CREATE DATABASE IF NOT EXISTS fresh", "DROP DATABASE main",
		"DROP SCHEMA IF EXISTS shop",
	} {
		expectRejected(t, onShard, q, 1044, "PLR1019")
	}
	for _, ks := range []string{"main", "shop", "shop:-80"} {
		c := b.dial(t, ks)
		for _, q := range []string{
			"GRANT SUPER ON *.* TO root", "GRANT PROXY ON root TO root",
		} {
			expectRejected(t, c, q, 1235, "gateway accounts")
		}
	}
}

// expectRejected checks that q fails with errno and with a Pelorus error message that contains
// hint.
func expectRejected(t *testing.T, c *client.Conn, q string, errno uint16, hint string) {
	t.Helper()
	_, err := c.Exec(t.Context(), q)
	var my *wire.MySQLError
	if !errors.As(err, &my) || my.Errno != errno || !strings.Contains(my.Message, "PLR") ||
		!strings.Contains(my.Message, hint) {
		t.Errorf("%s: %v, want error %d with %q", q, err, errno, hint)
	}
}

func (b *fixture) noConnectionLeak(t *testing.T) {
	c := b.dial(t, "shop")
	for _, q := range []string{
		"SELECT nosuch FROM sbtest1", "SELECT nosuch FROM sbtest1 WHERE id = 1", "INSERT INTO sbtest1 VALUES (1, 1)",
		"INSERT INTO sbtest1 VALUES (1, 1), (4, 4)",
		"@exec SELECT nosuch FROM sbtest1 WHERE id = 1", "@exec INSERT INTO sbtest1 VALUES (1, 1)",
		"SET TRANSACTION READ ONLY", allRows,
		"SET TRANSACTION READ ONLY", "UPDATE sbtest1 SET v = 0 WHERE id = 1", "SELECT 1", "SET @a = nosuch()",
		"SELECT @x := v FROM sbtest1 WHERE id = 1",
		"SELECT nosuch, @x := 1 FROM sbtest1 WHERE id = 1", "BEGIN", "UPDATE sbtest1 SET v = 1 WHERE id = 1",
		"ROLLBACK", "@fields nosuch", "@fields sbtest1",
		"SELECT SQL_CALC_FOUND_ROWS v FROM sbtest1 WHERE id = 1", "SHOW WARNINGS", "SET NAMES nosuch",
		"SELECT 1; SELECT nosuch; SELECT 2",
		"SET autocommit = 0", "INSERT INTO sbtest1 VALUES (1, 1)", allRows, "COMMIT", "SELECT 1", "SET autocommit = 1",
		"SELECT v INTO @n FROM sbtest1", "SELECT id FROM sbtest1 WHERE id = 1 UNION SELECT nosuch",
	} {
		runLine(c, q)
	}
	for name, p := range b.gw.targets.Pools() {
		// The signal connection and the purge of decisions use overflow connections afterwards.
		if st := p.Stats(); st.Open != st.Idle+st.InUse[pool.Overflow] {
			t.Errorf("%s: %d open, %d idle, in use: %v", name, st.Open, st.Idle, st.InUse)
		}
	}
}

// replan checks that prepared statements pick up a new vschema and a new primary. It must run last,
// because it moves keyspace main to the other server.
func (b *fixture) replan(t *testing.T) {
	for i := range b.servers {
		d := b.direct(t, i, "main")
		run(t, d, "CREATE TABLE who (id bigint PRIMARY KEY, server int)")
		run(t, d, "INSERT INTO who VALUES (1, ?)", i)
	}
	c := b.dial(t, "shop")
	prepare := func(q string) *client.Stmt {
		t.Helper()
		st, err := c.Prepare(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		return st
	}
	one := func(st *client.Stmt, id int) string {
		t.Helper()
		rows, err := st.Execute(t.Context(), wire.Param{
			Type: wire.TypeLongLong, Raw: binary.LittleEndian.AppendUint64(nil, uint64(id)),
		})
		if err != nil {
			t.Fatal(err)
		}
		return formatResults(rows)
	}
	who, row := prepare("SELECT server FROM main.who WHERE id = ?"), prepare("SELECT v FROM sbtest1 WHERE id = ?")
	if got := one(who, 1); !strings.Contains(got, "\"0\"") {
		t.Errorf("before: %s", got)
	}
	if got := one(row, 4); !strings.Contains(got, "\"4\"") {
		t.Errorf("before: %s", got)
	}
	_, rev, err := b.gw.topo.VSchema(t.Context(), "shop")
	if err != nil {
		t.Fatal(err)
	}
	old := b.gw.targets.Current().Version
	changed := strings.Replace(shopVSchema, `"sbtest1": {"column_vindexes": [{"column": "id", "name": "hash"}]}`,
		`"sbtest1": {"type": "reference"}`, 1)
	if _, err := b.gw.topo.PutVSchema(t.Context(), "shop", &topov1.VSchema{Json: new(changed)}, rev); err != nil {
		t.Fatal(err)
	}
	b.awaitSnapshot(t, func() bool { return b.gw.targets.Current().Version > old })
	if got := one(row, 3) + one(row, 4); strings.Contains(got, `"3"`) == strings.Contains(got, `"4"`) {
		t.Errorf("reads of a reference table should go to one shard, which has row 3 or row 4: %s", got)
	}
	host, port := splitAddr(t, b.servers[1].Addr)
	alias := topo.Alias("zone1", 300)
	if err := b.gw.topo.CreateTablet(t.Context(), &topov1.Tablet{
		Alias: new(alias), Cell: new("zone1"), Uid: new(uint32(300)), Keyspace: new("main"), Shard: new("-"),
		Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), Host: new(host), MysqlPort: new(port),
		Flavor: new(b.flavor), ServerVersion: new(b.servers[1].Version),
	}); err != nil {
		t.Fatal(err)
	}
	if err := b.gw.topo.UpdateShard(t.Context(), "main", "-", func(s *topov1.Shard) error {
		s.Primary, s.Term = new(alias), new(uint64(2))
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	b.awaitSnapshot(t, func() bool {
		p := b.gw.targets.Current().Databases["main"].Shard("-").Primary
		return p != nil && p.Alias == alias
	})
	if got := one(who, 1); !strings.Contains(got, "\"1\"") {
		t.Errorf("after the primary moved: %s", got)
	}
	expect(t, c, "SELECT server FROM main.who WHERE id = 1", "1")
}

func splitAddr(t *testing.T, addr string) (string, uint32) {
	t.Helper()
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.Atoi(port)
	if err != nil {
		t.Fatal(err)
	}
	return host, uint32(n)
}
