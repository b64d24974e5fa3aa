package gateway

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// locationFixture adds a second gateway, whose writes teach the first one nothing.
type locationFixture struct {
	indexReadFixture
	peer  *fixture
	cache *locations.Cache
}

const locationTable = "CREATE TABLE parcel (id bigint PRIMARY KEY, owner bigint, " +
	"code varbinary(9) UNIQUE, v int NOT NULL)"

// TestRememberedLocations checks that a right guess saves the read of the index, and that a wrong
// one changes no answer.
func TestRememberedLocations(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		ks := keyspaceLayout{name: "post", vschema: indexReadVSchema, shards: []string{"-40", "40-80", "80-c0", "c0-"}}
		var b locationFixture
		// Under the race detector, clearing a cache of the default size takes many seconds.
		smallCache := func(c *Config) { c.KeyLocations = 1 << 16 }
		b.fixture = newFixtureOn(t, flavor, layout{servers: 4, keyspaces: []keyspaceLayout{ks}}, smallCache)
		b.meter = tally.New(t, tally.Of(b.servers...)...)
		b.peer = b.peerGateway(t)
		b.cache = b.gw.shared.Backend.Locations
		for _, scenario := range []struct {
			name string
			run  func(t *testing.T, c, other *client.Conn)
		}{
			{"costs", b.guessCosts}, {"wrong shard", b.wrongShard}, {"snapshots", b.guessedSnapshots},
			{"duplicate", b.knownDuplicate}, {"generated", b.generatedGuesses}, {"moves", b.guessesBesideMoves},
			{"foreign keys", b.wrongShardOfParent}, {"first gather", b.firstGather}, {"tiny cache", b.tinyCache},
			{"leases", b.readLeases}, {"waiters", b.moveBesideWaiters}, {"lost commits", b.lostCommits},
		} {
			t.Run(scenario.name, func(t *testing.T) {
				c, other := b.dial(t, "post"), b.peer.dial(t, "post")
				mustExec(t, c, "DROP TABLE IF EXISTS parcel")
				mustExec(t, c, locationTable)
				mustExec(t, other, "INSERT INTO parcel VALUES (10, 1, '10', 0), (30, 3, '30', 0)")
				scenario.run(t, c, other)
			})
		}
	})
}

// forEachEntry calls f for both indexes, with the value of a row whose id and code are n.
func (b locationFixture) forEachEntry(t *testing.T, n int, f func(table string, v globalindex.Value)) {
	snap := b.gw.targets.Current()
	env := plan.Env{VSchema: snap.VSchema, Catalog: snap.Catalog}
	text := []byte(strconv.Itoa(n))
	for _, x := range env.GlobalIndexes(env.VSchema.Database("post").Table("parcel")) {
		values, err := globalindex.Hasher{Cache: new(sync.Map)}.Rows(t.Context(), x, [][][]byte{{text, nil, text, nil}})
		if err != nil {
			t.Fatal(err)
		}
		f(x.Readable().Name, values[0])
	}
}

// plant makes the first gateway believe that the row n is on a server.
func (b locationFixture) plant(t *testing.T, n, server int) {
	b.forEachEntry(t, n, func(table string, v globalindex.Value) {
		key := b.cache.Key("post", table, v.Hash)
		b.cache.Learn(key, locations.Prefix{byte(server * 0x40)})
		b.cache.Trust(key)
	})
}

func (b locationFixture) guessCosts(t *testing.T, c, other *client.Conn) {
	expectStatements := func(n int, sql, want string) {
		t.Helper()
		if got := b.meter.Count(t, func() { expect(t, c, sql, want) }); got.Counts().Statements != n {
			t.Errorf("%s: want %d statements\n%v", sql, n, got)
		}
	}
	const read = "SELECT id FROM parcel WHERE code = '10' AND v = 0 FOR UPDATE"
	expectStatements(2, read, "10")
	expectStatements(1, read, "10")
	expectStatements(1, "UPDATE parcel SET v = 0 WHERE code = '10'", "") // it changes nothing

	// Without a row, a read checks the entries twice. Only the first such read adds a guess.
	mustExec(t, other, "UPDATE parcel SET v = 1 WHERE id = 10")
	expectStatements(4, read, "")
	expectStatements(3, read, "")
	expectStatements(3, read, "")
	mustExec(t, other, "UPDATE parcel SET v = 0 WHERE id = 10")
	expectStatements(2, read, "10")
	expectStatements(1, read, "10")

	// One read of the index on each shard finds a whole block of integers.
	for id := 300; id < 340; id++ {
		mustExec(t, other, fmt.Sprintf("INSERT INTO parcel VALUES (%d, %[1]d, NULL, 0)", id))
	}
	b.meter.Count(t, func() {
		for id := 300; id < 340; id++ {
			expect(t, c, fmt.Sprintf("SELECT owner FROM parcel WHERE id = %d FOR UPDATE", id), strconv.Itoa(id))
		}
	}).Expect(t, tally.Counts{Statements: 40 + 4, Servers: 4})
}

// wrongShard checks that a wrong guess leaves no lock, snapshot, participant or error behind.
func (b locationFixture) wrongShard(t *testing.T, c, other *client.Conn) {
	mustExec(t, other, "SET innodb_lock_wait_timeout = 1")
	mustExec(t, c, "SET transaction_mode = 'single', lock_wait_timeout = 1; BEGIN")
	for n, sql := range []string{
		"SELECT v FROM parcel WHERE id = 10", "SELECT v FROM parcel WHERE id = 10 FOR UPDATE",
		"UPDATE parcel SET v = v + 1 WHERE id = 10", "UPDATE parcel SET v = v + 1 WHERE id = 10",
	} {
		b.plant(t, 10, 2)
		mustExec(t, c, sql)
		mustExec(t, other, fmt.Sprintf("INSERT INTO parcel VALUES (%d, 11, NULL, 0)", n))
	}
	expect(t, c, "SELECT COUNT(*) FROM parcel WHERE owner = 11", "4")
	mustExec(t, c, "COMMIT")

	server := connect(t, b.servers[2].Addr, "post")
	mustExec(t, server, "LOCK TABLES parcel WRITE")
	b.plant(t, 10, 2)
	expect(t, c, "SELECT v FROM parcel WHERE id = 10", "2")
	mustExec(t, server, "UNLOCK TABLES")
	// An error on the right shard is final.
	b.expectAsked(t, c, 1, "UPDATE parcel SET v = NULL WHERE id = 10", "error 1048")
}

// wrongShardOfParent is wrongShard for the statements that take several steps. It also makes that
// shard fail. All rows are on the servers 0 and 1.
func (b locationFixture) wrongShardOfParent(t *testing.T, c, other *client.Conn) {
	expectAll(t, c, "CREATE TABLE depot (id bigint PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE label (id bigint PRIMARY KEY, depot bigint, FOREIGN KEY (depot) REFERENCES depot (id), "+
			"FOREIGN KEY (id) REFERENCES parcel (id) ON DELETE CASCADE) SHARD BY (id)",
		"INSERT INTO depot VALUES (1)", "INSERT INTO parcel VALUES (1, 3, NULL, 0)", "SET lock_wait_timeout = 1")
	defer mustExec(t, other, "DROP TABLE label, depot")
	db := b.gw.targets.Current().Databases["post"]
	var shards []vschema.ShardInfo
	for _, sh := range db.Shards {
		shards = append(shards, vschema.ShardInfo{Name: sh.Name, Range: sh.Range})
	}
	wrong := 2
	b.forEachEntry(t, 1, func(_ string, v globalindex.Value) {
		if isOfID := len(v.Hash) < 8; isOfID && globalindex.ShardOf(shards, v.Hash) == 2 {
			wrong = 3
		}
	})
	runAll := func(t *testing.T, check func()) {
		for _, sql := range []string{
			"INSERT INTO label VALUES (1, NULL)", "INSERT INTO label VALUES (1, 1)", "DELETE FROM parcel WHERE id = 1",
			"DELETE FROM parcel WHERE id = 1 AND v = 0", "UPDATE parcel SET v = 1 WHERE id = 1",
		} {
			for _, begin := range []string{"BEGIN", "BEGIN; INSERT INTO depot VALUES (2)"} {
				mustExec(t, c, begin)
				b.plant(t, 1, wrong)
				if ok, err := c.Exec(t.Context(), sql); ok.Affected != 1 {
					t.Errorf("%s; %s: %d rows, %v", begin, sql, ok.Affected, err)
				}
				check()
				mustExec(t, c, "ROLLBACK")
			}
		}
	}
	server := connect(t, b.servers[wrong].Addr, "post")
	mustExec(t, server, "SET lock_wait_timeout = 1")
	t.Run("no lock remains", func(t *testing.T) {
		runAll(t, func() { expectAll(t, server, "LOCK TABLES parcel WRITE", "UNLOCK TABLES") })
	})
	t.Run("error", func(t *testing.T) {
		mustExec(t, server, "LOCK TABLES parcel WRITE")
		defer mustExec(t, server, "UNLOCK TABLES")
		runAll(t, func() {})
	})
	t.Run("down", func(t *testing.T) {
		primary := db.Shards[wrong].Primary
		moveTo := func(port uint32) {
			if err := b.topo.UpdateTablet(t.Context(), primary.Alias, func(tablet *topov1.Tablet) error {
				tablet.MysqlPort = &port
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			b.awaitSnapshot(t, func() bool {
				_, current := splitAddr(t, b.gw.targets.Current().Databases["post"].Shards[wrong].Primary.Addr)
				return current == port
			})
		}
		_, port := splitAddr(t, primary.Addr)
		moveTo(uint32(servers.FreePort(t)))
		defer moveTo(port)
		runAll(t, func() {})
	})
}

// firstGather checks that a transaction which cannot begin again does not take an earlier commit
// for a concurrent one. Its gateway has never probed the servers.
func (b locationFixture) firstGather(t *testing.T, _, other *client.Conn) {
	mustExec(t, other, "UPDATE parcel SET v = 1")
	for _, read := range []string{
		"SELECT GROUP_CONCAT(id ORDER BY id) FROM parcel => 10,30",
		"SELECT p.v FROM (SELECT 1) d LEFT JOIN parcel p ON p.id = 10 => 1",
	} {
		expectAll(t, b.peerGateway(t).dial(t, "post"),
			"BEGIN", "UPDATE parcel SET owner = 3 WHERE id = 10", read, "ROLLBACK")
	}
}

// tinyCache compares a gateway that keeps replacing its locations with one server. The table is
// created again and again, with another placement, collation or kind of key.
func (b locationFixture) tinyCache(t *testing.T, _, other *client.Conn) {
	tiny := b.peerWith(t, func(c *Config) { c.KeyLocations = 1 })
	c, one := tiny.dial(t, "post"), connect(t, b.servers[0].Addr, "")
	mustExec(t, one, "CREATE DATABASE unsharded; USE unsharded")
	defer mustExec(t, one, "DROP DATABASE unsharded")
	rng := testenv.Rand(t)
	pick := func(list ...string) string { return list[rng.IntN(len(list))] }
	for i, key := range []string{
		"general_ci UNIQUE", "bin UNIQUE", "unicode_ci, UNIQUE (name(1))", "general_ci, GLOBAL INDEX (name)",
	} {
		create := "CREATE TABLE word (a int, b int, v int, name varchar(9) COLLATE utf8mb4_" + key + ")"
		expectAll(t, one, "DROP TABLE IF EXISTS word", strings.Replace(create, "GLOBAL", "", 1))
		expectAll(t, other, "DROP TABLE IF EXISTS word", create+" SHARD BY ("+[]string{"a", "b"}[i%2]+")")
		for range 250 {
			name := "'" + pick("a", "A", "ä", "b", "s", "ß") + pick("", "", " ", "x") + "'"
			via, sql := c, pick("SELECT a, b, v FROM word WHERE # ORDER BY 1, 2, 3"+pick("", " FOR UPDATE"),
				"UPDATE word SET v = v + 1 WHERE #")
			if rng.IntN(3) == 0 {
				insert := fmt.Sprintf("INSERT INTO word VALUES (%d, %d, 0, %s)", rng.IntN(12), rng.IntN(12), name)
				via, sql = other, pick(insert, insert, "DELETE FROM word WHERE #")
			}
			sql = strings.Replace(sql, "#", "name = "+name+pick("", "", "", " COLLATE utf8mb4_general_ci"), 1)
			if got, want := runLine(via, sql), runLine(one, sql); got != want {
				t.Fatalf("%s\n%s\ngot  %swant %s", create, sql, got, want)
			}
		}
	}
	if stats := tiny.gw.shared.Backend.Locations.Stats(); stats.Wrong == 0 || stats.Hits == stats.Wrong {
		t.Errorf("got %+v, want right and wrong guesses", stats)
	}
}

func (b locationFixture) guessedSnapshots(t *testing.T, c, other *client.Conn) {
	const read = "SELECT owner FROM parcel WHERE id = 10"
	b.plant(t, 10, 0)
	mustExec(t, c, "BEGIN")
	expect(t, c, read, "1")
	mustExec(t, other, "UPDATE parcel SET owner = 4 WHERE id = 10")
	b.plant(t, 10, 3)
	expect(t, c, read, "1")

	// The snapshot on the guessed shard must not hide the transaction's own row.
	mustExec(t, other, "DELETE FROM parcel WHERE id = 10")
	mustExec(t, c, "INSERT INTO parcel VALUES (11, 11, '10', 0)")
	b.plant(t, 10, 0)
	expect(t, c, "SELECT id FROM parcel WHERE code = '10' ORDER BY id DESC LIMIT 1", "11")
	mustExec(t, c, "ROLLBACK")
}

// knownDuplicate reads a value that two shards had when its index was built.
func (b locationFixture) knownDuplicate(t *testing.T, c, _ *client.Conn) {
	run(t, b.direct(t, 3, "post"), "INSERT INTO parcel VALUES (10, 4, '10', 0)")
	b.forEachEntry(t, 10, func(table string, v globalindex.Value) {
		batch := globalindex.Batch{Entries: []globalindex.Entry{{Value: v, KeyspaceID: []byte{0xc0}}}}
		for i := range b.servers { // only the hash's own shard is asked
			run(t, b.direct(t, i, "post"), globalindex.ClaimSQL(table, batch))
		}
	})
	const read = "SELECT owner FROM parcel WHERE id = 10 ORDER BY owner"
	// A half-committed move looks the same, so a plain read must not trust the guessed shard alone.
	b.plant(t, 10, 0)
	expect(t, c, read, "1 4")
	expect(t, c, read+" FOR UPDATE", "1 4")

	// A write does not read the index, so verify must say that it has found a duplicate.
	b.plant(t, 10, 0)
	change := bus.SchemaChange{Database: "post", Verb: bus.FoundDuplicates, Object: "TABLE", Names: []string{"parcel"}}
	if err := bus.Announce(t.Context(), b.topo, change); err != nil {
		t.Fatal(err)
	}
	expectAll(t, c, "UPDATE parcel SET v = 1 WHERE id = 10", "SELECT SUM(v) FROM parcel => 2")
}

// generatedGuesses compares statements with one server, while each guess is a random shard.
func (b locationFixture) generatedGuesses(t *testing.T, c, other *client.Conn) {
	one := connect(t, b.servers[0].Addr, "")
	mustExec(t, one, "CREATE DATABASE unsharded; USE unsharded; "+locationTable)
	defer mustExec(t, one, "ROLLBACK; DROP DATABASE unsharded")
	mustExec(t, other, "DELETE FROM parcel")
	rng := testenv.Rand(t)
	pick := func(list ...string) string { return list[rng.IntN(len(list))] }
	var history []string
	compare := func(via *client.Conn, template string) {
		n := rng.IntN(4)
		b.plant(t, n, rng.IntN(4))
		key := pick("p.id = #", "p.code = '#'") + pick("", "", "", " AND p.v % 2 = 0")
		sql := strings.ReplaceAll(template, "KEY", key)
		sql = strings.NewReplacer("#", strconv.Itoa(n), "OWNER", pick("1", "3", "11", "4")).Replace(sql)
		history = append(history, sql)
		if got, want := runLine(via, sql), runLine(one, sql); got != want {
			t.Fatalf("%s\ngot  %swant %s", strings.Join(history[max(0, len(history)-20):], "\n"), got, want)
		}
	}
	const insert = "INSERT INTO parcel VALUES (#, OWNER, '#', 0)"
	changes := []string{
		insert, insert, "UPDATE parcel p SET owner = OWNER WHERE KEY", "DELETE FROM parcel WHERE id = #",
	}
	statements := append([]string{
		"SELECT * FROM parcel p WHERE KEY", "SELECT v FROM parcel p WHERE KEY FOR UPDATE",
		"SELECT v / 0 FROM parcel p WHERE KEY", "SELECT v FROM parcel p WHERE KEY LIMIT 1 OFFSET 1",
		"SELECT COUNT(*) FROM parcel p WHERE KEY", "SELECT COUNT(*) FROM parcel p WHERE KEY GROUP BY v",
		"SELECT 1 FROM parcel p WHERE KEY HAVING COUNT(*) = 0", "SELECT COUNT(*) OVER () AS n FROM parcel p WHERE KEY",
		"SELECT n FROM (SELECT MAX(v) AS n FROM parcel p WHERE KEY) d",
		"SELECT (SELECT MAX(p.v)) AS n FROM parcel p WHERE KEY",
		"SELECT EXISTS (SELECT 1 FROM parcel p WHERE KEY) AS e",
		"SELECT p.v FROM (SELECT 1) d LEFT JOIN parcel p ON KEY",
		"SELECT v FROM parcel p WHERE KEY UNION ALL SELECT -1 ORDER BY 1",
		"SELECT q.id FROM parcel p JOIN parcel q ON q.owner = p.owner WHERE KEY ORDER BY q.id",
		"UPDATE parcel p SET v = v + 1 WHERE KEY", "UPDATE parcel p SET v = 1 WHERE KEY",
		"UPDATE parcel p SET v = NULL WHERE KEY", "DELETE p FROM parcel p WHERE KEY",
	}, changes...)

	before := b.cache.Stats()
	for range 150 {
		compare(other, pick(changes...))
		compare(c, "SET SESSION TRANSACTION ISOLATION LEVEL "+pick("REPEATABLE READ", "READ COMMITTED", "SERIALIZABLE"))
		begin := pick("DO 0", "BEGIN", "BEGIN; SAVEPOINT a", "SET autocommit = 0")
		compare(c, begin)
		for range 5 {
			compare(c, pick("", "@exec ")+pick(statements...))
		}
		if strings.Contains(begin, "SAVEPOINT") {
			compare(c, "ROLLBACK TO a")
		}
		compare(c, pick("COMMIT", "COMMIT", "ROLLBACK")+"; SET autocommit = 1")
		compare(other, "SELECT * FROM parcel ORDER BY id")
	}
	after := b.cache.Stats()
	if guesses, wrong := after.Hits-before.Hits, after.Wrong-before.Wrong; wrong < 50 || guesses == wrong {
		t.Errorf("%d of %d guesses were wrong, want many but not all", wrong, guesses)
	}
}

// guessesBesideMoves reads and increments a row that the other gateway keeps moving.
func (b locationFixture) guessesBesideMoves(t *testing.T, c, other *client.Conn) {
	moving, stop := context.WithCancel(t.Context())
	var mover sync.WaitGroup
	defer mover.Wait()
	defer stop()
	mover.Go(func() {
		for moving.Err() == nil {
			_, err := other.Exec(t.Context(), "UPDATE parcel SET owner = 4 - owner WHERE id = 10")
			if err != nil && !errno.Is(err, errno.Deadlock) {
				t.Errorf("move the row: %v", err)
				return
			}
		}
	})
	rng := testenv.Rand(t)
	for v := 0; v < 60 && !t.Failed(); {
		b.plant(t, 10, rng.IntN(3))
		expect(t, c, "SELECT v FROM parcel WHERE id = 10", strconv.Itoa(v))
		b.plant(t, 10, rng.IntN(3))
		ok, err := c.Exec(t.Context(), "UPDATE parcel SET v = v + 1 WHERE id = 10")
		if ok.Affected != 1 && !errno.Is(err, errno.Deadlock) {
			t.Errorf("the increment changed %d rows: %v", ok.Affected, err)
		}
		v += int(ok.Affected)
	}
}

// moveBesideWaiters moves a row into a gap that several statements have locked while they wait for
// that row. The move can continue only when all of them have given way at the same time.
func (b locationFixture) moveBesideWaiters(t *testing.T, c, other *client.Conn) {
	const waiters = 8
	// The rollback leaves an orphan that names server 0. The row is on server 1.
	expectAll(t, other, "BEGIN", "UPDATE parcel SET owner = 1 WHERE id = 30", "ROLLBACK",
		"BEGIN", "SELECT id FROM parcel WHERE id = 30 AND owner = 3 FOR UPDATE")
	var running sync.WaitGroup
	defer running.Wait()
	for i := range waiters {
		waiter := []*fixture{b.fixture, b.peer}[i%2].dial(t, "post")
		running.Go(func() {
			if ok, err := waiter.Exec(t.Context(), "UPDATE parcel SET v = v + 1 WHERE id = 30"); ok.Affected != 1 {
				t.Errorf("the increment changed %d rows: %v", ok.Affected, err)
			}
		})
	}
	server := connect(t, b.servers[1].Addr, "")
	b.await(t, "all increments wait for the row", func() bool {
		_, rows, err := server.QueryAll(t.Context(),
			"SELECT 1 FROM information_schema.processlist WHERE info LIKE '%UPDATE%parcel%' AND id <> CONNECTION_ID()")
		return err == nil && len(rows) == waiters
	})
	expectAll(t, other, "UPDATE parcel SET owner = 1 WHERE id = 30 AND owner = 3", "COMMIT")
	running.Wait()
	expect(t, c, "SELECT v FROM parcel WHERE id = 30 AND owner = 1", strconv.Itoa(waiters))
}

// lostCommits finds a row without entries, as a failover can leave one. No supervisor is running.
func (b locationFixture) lostCommits(t *testing.T, c, _ *client.Conn) {
	run(t, b.direct(t, 2, "post"), "INSERT INTO parcel VALUES (50, 11, '50', 0)")
	run(t, b.direct(t, 3, "post"), "INSERT INTO parcel VALUES (60, 4, '60', 0)")
	const read = "SELECT id FROM parcel WHERE id IN (10, 50, 60) ORDER BY id"
	expect(t, c, read, "10")
	err := b.topo.UpdateShard(t.Context(), "post", "-40", func(s *topov1.Shard) error {
		s.CommitsLost = new(true)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	b.await(t, "the gateway sees the loss", func() bool { return b.gw.targets.Current().Keyspaces["post"].CommitsLost })
	expect(t, c, read, "10 50 60")
	expect(t, c, "INSERT INTO parcel VALUES (51, 1, '50', 0)", "error 1062")
	mustExec(t, c, "DELETE FROM parcel WHERE id = 50; DELETE FROM parcel WHERE id = 60")
	expect(t, c, read, "10")
}
