package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestClients covers SHOW PROCESSLIST, KILL and client timeouts. The pool size is 1, so it is easy
// to make a statement wait for a connection.
func TestClients(t *testing.T) {
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) {
			c.PoolSize, c.PoolWait, c.WaitPrimary = 1, time.Hour, time.Hour
		})
		c := b.dial(t, "shop")
		mustExec(t, c, "CREATE TABLE sbtest1 (id bigint NOT NULL PRIMARY KEY, v int NOT NULL)")
		mustExec(t, c, "INSERT INTO sbtest1 VALUES (1,1),(4,4)")
		for _, s := range []struct {
			name string
			f    func(*testing.T)
		}{
			{"kill while waiting for a connection", b.killWaiting}, {"kill while waiting for a lock", b.killLocked},
			{"kill without a primary", b.killWithoutPrimary},
			{"kill while the primary is unreachable", b.killBuffered},
			{"processlist", b.processlist}, {"wait_timeout", b.waitTimeout},
		} {
			t.Run(s.name, s.f)
		}
	})
}

// killTimeout bounds the waits in these tests. A statement that is not interrupted would wait for
// an hour, or fail with a lock wait timeout.
const killTimeout = time.Minute

// waitForStatement waits until the client is running a statement that contains text, and returns
// the name of its command.
func (b *fixture) waitForStatement(t *testing.T, c *client.Conn, text string) string {
	t.Helper()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(killTimeout); ; <-tick.C {
		if info := b.clientInfo(c); strings.Contains(info.Text, text) {
			return info.Command
		}
		if time.Now().After(end) {
			t.Fatalf("client %d is not running %s", c.ConnectionID(), text)
		}
	}
}

// clientInfo returns what the process list shows for a client, or nothing if it has left.
func (b *fixture) clientInfo(c *client.Conn) clients.Info {
	known := b.gw.shared.Clients.Find(uint64(c.ConnectionID()))
	if known == nil {
		return clients.Info{}
	}
	return known.Info()
}

// runAndKill runs a blocking statement once for each form of KILL, kills it, and returns the
// responses that its client received.
func (b *fixture) runAndKill(t *testing.T, before []string, q string) (byQuery, byConnection string) {
	t.Helper()
	for _, verb := range []string{"KILL QUERY", "KILL"} {
		victim, killer := b.dial(t, "shop"), b.dial(t, "")
		for _, s := range before {
			mustExec(t, victim, s)
		}
		result := make(chan string, 1)
		go func() { result <- runLine(victim, q) }()
		killed := b.waitForStatement(t, victim, strings.TrimPrefix(q, "@exec "))
		kill := fmt.Sprintf("%s %d", verb, victim.ConnectionID())
		mustExec(t, killer, kill)
		var got string
		timeout := time.After(killTimeout)
		for waiting := true; waiting; {
			select {
			case got = <-result:
				waiting = false
			case <-timeout:
				t.Fatalf("%s did not interrupt %s", verb, q)
			case <-time.After(2 * time.Millisecond):
				// KILL QUERY ends one command. A prepare can finish before it arrives, because any
				// shard can answer it. The execution is then a new command, as on a server.
				missedPrepare := verb == "KILL QUERY" && killed == "Prepare"
				if missedPrepare && b.clientInfo(victim).Command == "Execute" {
					killed = "Execute"
					mustExec(t, killer, kill)
				}
			}
		}
		if verb == "KILL" {
			byConnection = got
			break
		}
		byQuery = got
		_ = victim.Close()
	}
	return byQuery, byConnection
}

// expectKilled kills a blocking statement. KILL QUERY must return an error, and KILL must close the
// connection.
func (b *fixture) expectKilled(t *testing.T, before []string, q string) {
	t.Helper()
	byQuery, byConnection := b.runAndKill(t, before, q)
	if !strings.HasPrefix(byQuery, "error 1317") {
		t.Errorf("%s, KILL QUERY: %s", q, byQuery)
	}
	if !strings.Contains(byConnection, "lost") && !strings.Contains(byConnection, "1317") {
		t.Errorf("%s, KILL: %s", q, byConnection)
	}
}

func (b *fixture) killWaiting(t *testing.T) {
	holder := b.dial(t, "shop")
	mustExec(t, holder, "BEGIN")
	expect(t, holder, allRows, "1|1 4|4") // SET can use either shard
	for _, q := range []string{
		"SELECT v FROM sbtest1 WHERE id = 1", "SELECT v FROM sbtest1 ORDER BY id",
		"UPDATE sbtest1 SET v = 5 WHERE id = 1",
		"@exec SELECT v FROM sbtest1 WHERE id = 1", "SELECT @x := v FROM sbtest1 WHERE id = 1", "SET @y = 1 + 1",
		"LOCK TABLES sbtest1 WRITE",
	} {
		b.expectKilled(t, nil, q)
	}
	b.expectKilled(t, []string{"BEGIN"}, "SELECT v FROM sbtest1 WHERE id = 1")
	victim := b.dial(t, "shop")
	mustExec(t, holder, "ROLLBACK")
	expect(t, victim, allRows, "1|1 4|4") // no killed statement ran and no connection leaked
}

func (b *fixture) killLocked(t *testing.T) {
	// The lock holder connects directly to the server, because the gateway has only one connection.
	tx, err := b.direct(t, 0, "shop").Begin()
	if err != nil {
		t.Fatal(err)
	}
	run(t, tx, "UPDATE sbtest1 SET v = 9 WHERE id = 1")
	b.expectKilled(t, []string{"BEGIN"}, "UPDATE sbtest1 SET v = 5 WHERE id = 1")
	b.expectKilled(t, nil, "SELECT v FROM sbtest1 WHERE id = 1 FOR UPDATE")
	b.expectKilled(t, nil, "LOCK TABLES sbtest1 WRITE")
	if err := tx.Rollback(); err != nil {
		t.Fatal(err)
	}
	expect(t, b.dial(t, "shop"), allRows, "1|1 4|4")
}

func (b *fixture) killWithoutPrimary(t *testing.T) {
	var alias string
	change := func(to func(*topov1.Shard)) {
		t.Helper()
		if err := b.gw.topo.UpdateShard(t.Context(), "shop", "-80", func(s *topov1.Shard) error {
			to(s)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	primary := func() bool { return b.gw.targets.Current().Databases["shop"].Shard("-80").Primary != nil }
	change(func(s *topov1.Shard) { alias = s.GetPrimary(); s.Primary = nil })
	b.awaitSnapshot(t, func() bool { return !primary() })
	b.expectKilled(t, nil, "SELECT v FROM sbtest1 WHERE id = 1")
	b.expectKilled(t, []string{"BEGIN"}, "UPDATE sbtest1 SET v = 5 WHERE id = 1")
	b.expectKilled(t, nil, "SELECT v FROM sbtest1 ORDER BY id")
	change(func(s *topov1.Shard) { s.Primary = &alias })
	b.awaitSnapshot(t, primary)
	expect(t, b.dial(t, "shop"), allRows, "1|1 4|4")
}

func (b *fixture) killBuffered(t *testing.T) {
	alias := b.gw.targets.Current().Databases["shop"].Shard("-80").Primary.Alias
	addr := func() string { return b.gw.targets.Current().Databases["shop"].Shard("-80").Primary.Addr }
	original := addr()
	move := func(port uint32) {
		t.Helper()
		if err := b.gw.topo.UpdateTablet(t.Context(), alias, func(x *topov1.Tablet) error {
			x.MysqlPort = &port
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	_, port := splitAddr(t, original)
	move(uint32(servers.FreePort(t)))
	b.awaitSnapshot(t, func() bool { return addr() != original })
	b.expectKilled(t, nil, "SELECT v FROM sbtest1 WHERE id = 1")
	b.expectKilled(t, nil, "@exec SELECT v FROM sbtest1 WHERE id = 1")
	b.expectKilled(t, nil, "SELECT v FROM sbtest1 ORDER BY id")
	move(port)
	b.awaitSnapshot(t, func() bool { return addr() == original })
	expect(t, b.dial(t, "shop"), allRows, "1|1 4|4")
}

func (b *fixture) processlist(t *testing.T) {
	idle, busy, c := b.dial(t, ""), b.dial(t, "shop"), b.dial(t, "main")
	done := make(chan string, 1)
	const blocked = "SELECT 'busy' FROM sbtest1 WHERE id = 1 FOR UPDATE"
	release := b.holdLock(t, "shop", "UPDATE sbtest1 SET v = 9 WHERE id = 1")
	go func() { done <- runLine(busy, blocked) }()
	b.waitForStatement(t, busy, "busy")
	got := runLine(c, "SHOW PROCESSLIST")
	for _, want := range []string{
		fmt.Sprintf(`"%d"|"root"|"127.0.0.1"|NULL|"Sleep"|`, idle.ConnectionID()),
		fmt.Sprintf(`"%d"|"root"|"127.0.0.1"|"shop"|"Query"|`, busy.ConnectionID()),
		`|"executing"|"` + blocked + `"`,
		fmt.Sprintf(`"%d"|"root"|"127.0.0.1"|"main"|"Query"|`, c.ConnectionID()),
		`|"executing"|"SHOW PROCESSLIST"`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%s is not in:\n%s", want, got)
		}
	}
	release()
	<-done
}

// namedLocks acquires the same named lock from sessions on different keyspaces and shards.
func (b *fixture) namedLocks(t *testing.T) {
	c, other, third := b.dial(t, "main"), b.dial(t, "shop:80-"), b.dial(t, "shop")
	expect(t, c, "SELECT GET_LOCK('l', 0)", "1")
	mustExec(t, c, "USE shop")
	expect(t, c, "SELECT IS_FREE_LOCK('l')", "0")
	expect(t, other, "SELECT IS_FREE_LOCK('l'), IS_FREE_LOCK('other')", "0|1")
	result := make(chan string, 1)
	go func() { result <- runLine(other, "SELECT GET_LOCK('l', 60)") }()
	b.waitForStatement(t, other, "GET_LOCK('l', 60)")
	expect(t, c, "SELECT RELEASE_LOCK('l')", "1")
	_ = c.Close()
	if got := <-result; !strings.Contains(got, `"1"`) {
		t.Errorf("the second session: %s", got)
	}
	_ = other.Close()
	expect(t, third, "SELECT GET_LOCK('l', 60)", "1")
	if got := runLine(third, "SELECT GET_LOCK('m', 0), v FROM sbtest1 WHERE id = 4"); !strings.HasPrefix(got,
		"error 1235") {
		t.Errorf("GET_LOCK in a query routed to another server: %s", got)
	}
	_ = third.Close()
}

func (b *fixture) waitTimeout(t *testing.T) {
	c := b.dial(t, "shop")
	expect(t, c, "SELECT @@wait_timeout", "28800")
	mustExec(t, c, "SET SESSION wait_timeout = 3600")
	expect(t, c, "SELECT @@wait_timeout", "3600")
	expect(t, c, "SHOW VARIABLES LIKE 'wait_timeout'", "wait_timeout|3600")
	mustExec(t, c, "SET SESSION wait_timeout = 1")
	closed := make(chan error, 1)
	go func() {
		_, err := c.Wire().ReadPacket()
		closed <- err
	}()
	select {
	case err := <-closed:
		if err == nil {
			t.Error("received an unexpected packet")
		}
	case <-time.After(killTimeout):
		t.Error("idle client was not disconnected")
	}
}

// TestQueryTimeout has its own gateway, so that the short timeout cannot affect other tests.
func TestQueryTimeout(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		newFixtureWith(t, flavor, func(c *Config) { c.PoolSize, c.QueryTimeout = 1, time.Second }).queryTimeout(t)
	})
}

// queryTimeout uses locking reads for its checks, because the timeout does not apply to them.
func (b *fixture) queryTimeout(t *testing.T) {
	c := b.dial(t, "main")
	mustExec(t, c, "CREATE TABLE many (n int)")
	mustExec(t, c, "INSERT INTO many VALUES (0)"+strings.Repeat(", (1)", 300))
	const long = "SELECT COUNT(*) FROM many a JOIN many b JOIN many c JOIN many d JOIN many e WHERE a.n + b.n + c.n " +
		"+ d.n + e.n < 5"
	for _, q := range []string{long, "@exec " + long, long + "; SELECT 1"} {
		if got := runLine(c, q); !strings.Contains(got, "error 3024") {
			t.Errorf("%s: %s", q, got)
		}
		expect(t, c, "SELECT COUNT(*) FROM many FOR UPDATE", "301")
	}
	mustExec(t, c, "BEGIN")
	mustExec(t, c, "INSERT INTO many VALUES (2)")
	if got := runLine(c, long); !strings.Contains(got, "error 3024") {
		t.Errorf("in a transaction: %s", got)
	}
	expect(t, c, "SELECT COUNT(*) FROM many WHERE n = 2 FOR UPDATE", "1") // the transaction is still open
	mustExec(t, c, "ROLLBACK")
	// The timeout does not apply to writes.
	mustExec(t, c, "DO SLEEP(0)")
	mustExec(t, c, "UPDATE many SET n = 3 + SLEEP(1.5) WHERE n = 0")
}
