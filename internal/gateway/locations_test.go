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
		b.fixture = newFixtureOn(t, flavor, layout{servers: 4, keyspaces: []keyspaceLayout{ks}}, func(*Config) {})
		b.meter = tally.New(t, tally.Of(b.servers...)...)
		b.peer = b.peerGateway(t)
		b.cache = b.gw.shared.Backend.Locations
		for _, scenario := range []struct {
			name string
			run  func(t *testing.T, c, other *client.Conn)
		}{
			{"costs", b.guessCosts}, {"wrong shard", b.wrongShard}, {"snapshots", b.guessedSnapshots},
			{"duplicate", b.knownDuplicate}, {"generated", b.generatedGuesses}, {"moves", b.guessesBesideMoves},
			{"leases", b.readLeases}, {"lost commits", b.lostCommits},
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
}

// generatedGuesses compares statements with one server, while each guess is a random shard.
func (b locationFixture) generatedGuesses(t *testing.T, c, other *client.Conn) {
	one := connect(t, b.servers[0].Addr, "")
	mustExec(t, one, "CREATE DATABASE unsharded; USE unsharded; "+locationTable)
	defer mustExec(t, one, "ROLLBACK; DROP DATABASE unsharded")
	mustExec(t, other, "DELETE FROM parcel")
	// Nothing runs concurrently here. An atomic read can take the other gateway's last move for a
	// suspect all the same, and then rolls back a transaction that has written.
	mustExec(t, c, "SET read_atomicity = 'off'")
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
