package autoinc

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const database, user = "shop", "counters"

// fixture is a database whose only server has the objects of SetupSQL.
type fixture struct {
	*testing.T
	login client.Config // of root
	admin *client.Conn
}

func (f *fixture) dial(name string) *client.Conn {
	f.Helper()
	login := f.login
	login.User = name
	login.InitSQL = []string{SessionSQL}
	c, err := client.Dial(f.Context(), login)
	f.must(err)
	f.Cleanup(func() { _ = c.Close() })
	return c
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// run returns the first value of the last statement.
func (f *fixture) run(statements ...string) (result string) {
	f.Helper()
	for _, sql := range statements {
		res, err := ReadResult(f.admin.Query(f.Context(), sql))
		f.must(err)
		result = res.Value
	}
	return result
}

// gateway is one user of a counter. It implements Servers, and counts its statements.
type gateway struct {
	f        *fixture
	table    Table
	counters Counters
	direct   *Direct
	// repeats runs every statement twice, as after a lost response. shardDown fails the reads of
	// the table.
	repeats, shardDown  bool
	commits, shardReads atomic.Int64
}

// gateway returns a new gateway for a table, which it creates with the given type unless it exists.
func (f *fixture) gateway(table, columnType string) *gateway {
	f.Helper()
	f.run("CREATE TABLE IF NOT EXISTS " + table + " (id " + columnType + " AUTO_INCREMENT PRIMARY KEY)")
	login := f.login
	login.User = user
	direct, err := NewDirect([]Primary{{Shard: "-", Login: login}})
	f.must(err)
	f.Cleanup(direct.Close)
	g := &gateway{f: f, direct: direct}
	g.table = Table{DBName: database, Name: table, Servers: g, Written: direct.Shards}
	f.must(g.table.Describe(f.Context(), "-"))
	g.shardReads.Store(0)
	return g
}

func (g *gateway) Shards() []string { return g.direct.Shards() }

func (g *gateway) Records(keyspaceID []byte) Server {
	return func(ctx context.Context, sql string) (Result, error) {
		res, err := g.direct.Records(keyspaceID)(ctx, sql)
		if !strings.HasPrefix(sql, "CALL") {
			g.commits.Add(int64(res.Affected))
		}
		if g.repeats && err == nil {
			return g.direct.Records(keyspaceID)(ctx, sql)
		}
		return res, err
	}
}

func (g *gateway) Tables(shard string) Server {
	g.shardReads.Add(1)
	if g.shardDown {
		return func(context.Context, string) (Result, error) { return Result{}, errors.New("down") }
	}
	return g.direct.Tables(shard)
}

func (g *gateway) try(q Request) (uint64, error) { return g.counters.Next(g.f.Context(), &g.table, q) }

func one() Request { return Request{Series: Series{1, 1}, Count: 1} }

func (g *gateway) next() uint64 {
	g.f.Helper()
	n, err := g.try(one())
	if err != nil {
		g.f.Error(err)
	}
	return n
}

func (g *gateway) want(n uint64) {
	g.f.Helper()
	if got := g.next(); got != n {
		g.f.Fatalf("table %s: generated %d, want %d", g.table.Name, got, n)
	}
}

// store inserts an explicit value as a statement would.
func (g *gateway) store(n uint64) {
	g.f.Helper()
	g.f.run(fmt.Sprintf("INSERT INTO %s VALUES (%d)", g.table.Name, n))
	g.counters.Advance(g.f.Context(), &g.table, n)
}

func (g *gateway) record() record {
	g.f.Helper()
	s, err := g.table.read(g.f.Context())
	g.f.must(err)
	return s.record
}

// position returns the server's GTID position.
func (f *fixture) position() string {
	return f.run("SELECT CONCAT('' /*!80000 , @@global.gtid_executed */ /*M! , @@gtid_binlog_pos */)")
}

func newFixture(t *testing.T, login client.Config) *fixture {
	f := &fixture{T: t, login: login}
	f.admin = f.dial("root")
	f.run("CREATE DATABASE _pelorus", "CREATE DATABASE "+database, "USE "+database,
		"CREATE TABLE "+store+" (name varbinary(64) PRIMARY KEY, value varbinary(1024))",
		"CREATE TABLE _pelorus.term_marker (term bigint unsigned PRIMARY KEY)",
		"CREATE USER "+user+", "+user+"@localhost",
		"GRANT SELECT ON "+database+".* TO "+user+", "+user+"@localhost")
	f.run("SET sql_mode = DEFAULT") // the procedure keeps the mode of the agent's session
	f.run(SetupSQL("CURRENT_USER", user, user+"@localhost")...)
	f.run(SessionSQL)
	return f
}

func (f *fixture) scenarios() {
	for _, scenario := range []struct {
		name string
		run  func(*fixture)
	}{
		{"costs", costs}, {"series", series}, {"concurrency", concurrency}, {"lost caches", lostCaches},
		{"narrow types", narrowTypes}, {"resets", resets}, {"other writers", otherWriters},
		{"cutovers", cutovers}, {"privileges", privileges},
	} {
		f.Run(scenario.name, func(t *testing.T) { scenario.run(&fixture{T: t, login: f.login, admin: f.admin}) })
	}
}

func TestCounters(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		f := newFixture(t, client.Config{Addr: s.Addr})
		f.scenarios()

		// The cache's files survive a restart, but a loss of power could have made them older.
		g := f.gateway("restarted", "BIGINT")
		g.want(1)
		mark, position := g.record().mark, f.position()
		_, err := s.Stop(t.Context())
		f.must(err)
		f.must(s.Restart(t.Context()))
		f.admin = f.dial("root")
		f.run("USE "+database, "SELECT * FROM "+cacheTable)
		g.direct.Close()
		g.record()
		if now := f.position(); now != position {
			t.Errorf("replacing the cache has moved the position from %s to %s", position, now)
		}
		g.want(mark + 1)
	})
}

func costs(f *fixture) {
	gateways := []*gateway{f.gateway("costs", "BIGINT"), f.gateway("costs", "BIGINT")}
	gateways[0].want(1)
	gateways[1].shardDown = true
	position := f.position()
	for n := uint64(2); n < 200; n++ {
		gateways[n%2].want(n)
	}
	if now := f.position(); now != position {
		f.Errorf("generating values has moved the position from %s to %s", position, now)
	}
	for n := uint64(200); n < 2200; n += 20 {
		gateways[0].store(n)
		gateways[1].want(n + 1)
	}
	if commits := gateways[0].commits.Load() + gateways[1].commits.Load(); commits > 5 {
		f.Errorf("%d commits, want two for the records, one for the claim and at most two for marks", commits)
	}
	if reads := gateways[1].shardReads.Load(); reads > 0 {
		f.Errorf("the second gateway has read the shards %d times", reads)
	}

	// A table that gets only explicit values, even from a clock, needs few commits too.
	g := f.gateway("loaded", "BIGINT")
	f.must(g.table.Reset(f.Context()))
	g.commits.Store(0)
	for n := range uint64(50) {
		g.store(1<<60 + n<<32)
	}
	if commits := g.commits.Load(); commits > 2 {
		f.Errorf("%d commits for explicit values", commits)
	}
}

// series compares the procedure with Request.apply.
func series(f *fixture) {
	g := f.gateway("series", "BIGINT UNSIGNED")
	last := uint64(0)
	for _, q := range []Request{
		{Series{10, 3}, 1, 0}, {Series{10, 3}, 2, 0}, {Series{1, 1}, 70000, 0}, {Series{7, 7}, 3, 80000},
		{Series{3, 65535}, 1, 0}, {Series{65535, 2}, 5, 1 << 63}, {Series{9, 4}, 2, math.MaxUint64 - 100},
		one(),
	} {
		first, err := g.try(q)
		if want := q.After(max(last, q.Above)); first != want || err != nil {
			f.Fatalf("%+v after %d: got %d, %v, want %d", q, last, first, err, want)
		}
		last = q.apply(last)
	}
}

// generateConcurrently checks that values are unique and ascending, and returns the highest.
func generateConcurrently(f *fixture, gateways []*gateway, each int) uint64 {
	var mu sync.Mutex
	var highest uint64
	seen := map[uint64]bool{}
	var wg sync.WaitGroup
	for i := range 2 * len(gateways) {
		wg.Go(func() {
			for range each {
				mu.Lock()
				earlier := highest
				mu.Unlock()
				n := gateways[i%len(gateways)].next()
				mu.Lock()
				if seen[n] || n <= earlier {
					f.Errorf("got %d (repeated: %v) after %d", n, seen[n], earlier)
				}
				seen[n] = true
				highest = max(highest, n)
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return highest
}

func concurrency(f *fixture) {
	var gateways []*gateway
	for range 4 {
		gateways = append(gateways, f.gateway("busy", "INT"))
	}
	// The gateways also compete to rebuild the cache, and to create and claim the counter.
	f.run("DROP TABLE IF EXISTS " + cacheTable)
	if highest := generateConcurrently(f, gateways, 150); highest != 8*150 {
		f.Errorf("the highest of %d values is %d", 8*150, highest)
	}
	gateways[3].repeats = true
	generateConcurrently(f, gateways, 150)
}

func lostCaches(f *fixture) {
	g := f.gateway("lost", "BIGINT")
	g.want(1)
	for name, statement := range map[string]string{
		"a new term":     "INSERT INTO _pelorus.term_marker VALUES (7)",
		"another start":  "UPDATE " + cacheTable + " SET owner = 'other' WHERE name = ''",
		"an empty clone": "DELETE FROM " + cacheTable,
		"no cache":       "DROP TABLE " + cacheTable,
		"another owner":  "UPDATE " + store + " SET value = CONCAT(value, 'x') WHERE name = " + g.table.nameSQL(),
	} {
		mark := g.record().mark
		f.run(statement)
		g.direct.Close()
		if n := g.next(); n != mark+1 {
			f.Errorf("after %s: got %d, want %d", name, n, mark+1)
		}
	}

	// A loss of power can leave anything in the files.
	mark := g.record().mark
	f.run("FLUSH LOCAL TABLES " + cacheTable)
	f.must(os.WriteFile(filepath.Join(f.run("SELECT @@datadir"), "_pelorus", Cache+".MYI"), make([]byte, 2048), 0o600))
	g.direct.Close()
	g.want(mark + 1)

	// A mark that is visible without an ACK is committed again before it is used.
	r := g.record()
	unacked := record{mark: r.mark + 5000, revision: r.revision + 1, owner: r.owner}
	f.run("UPDATE " + store + " SET value = '" + unacked.String() + "' WHERE name = " + g.table.nameSQL())
	_, err := g.try(Request{Series: Series{1, 1}, Count: 1, Above: r.mark})
	f.must(err)
	if g.record().revision == unacked.revision {
		f.Error("a value was generated above the last acknowledged mark")
	}

	// An asynchronous failover loses the last marks, but another shard has the rows.
	f.run("INSERT INTO lost VALUES (5000000)", "INSERT INTO _pelorus.term_marker VALUES (8)")
	g.direct.Close()
	g.want(5000001)

	// A shard that is down does not prevent a claim.
	mark = g.record().mark
	f.run("INSERT INTO _pelorus.term_marker VALUES (9)")
	g.direct.Close()
	g.shardDown = true
	g.want(mark + 1)
}

func narrowTypes(f *fixture) {
	g := f.gateway("tiny", "TINYINT")
	g.want(1)
	f.run("DELETE FROM " + cacheTable + " WHERE name <> ''")
	g.want(2)
	g.store(126)
	g.want(127)
	g.want(128) // the caller reports that the column is exhausted
	g.want(128)

	// The rows are read if the server's counter is at its limit, but never through a view.
	f.run("INSERT INTO tiny VALUES (127)",
		"CREATE FUNCTION bait() RETURNS INT DETERMINISTIC SQL SECURITY INVOKER RETURN @ran := 1",
		"CREATE SQL SECURITY INVOKER VIEW v AS SELECT bait() AS id")
	admin := func(ctx context.Context, sql string) (Result, error) { return ReadResult(f.admin.Query(ctx, sql)) }
	if n, err := g.table.highest(f.Context(), g.Shards()); n != 127 || err != nil {
		f.Errorf("the highest value of a full table is %d, %v", n, err)
	}
	g.table.Name = "v"
	if _, err := g.table.highestStored(f.Context(), admin); err == nil || f.run("SELECT @ran") != "" {
		f.Errorf("the counter read a view: %v", err)
	}
}

func resets(f *fixture) {
	g := f.gateway("orders", "INT")
	ddl := f.gateway("orders", "INT")
	reset := func(statements ...string) {
		f.Helper()
		f.run(statements...)
		f.must(ddl.table.Reset(f.Context()))
	}
	// DDL creates the counter, so that the first insert needs no other shard.
	reset()
	g.shardDown = true
	g.want(1)
	g.shardDown = false
	g.store(500)
	reset("TRUNCATE orders")
	g.store(7)
	g.want(8)
	reset("ALTER TABLE orders AUTO_INCREMENT = 90000")
	g.want(90000)

	// The old mark is beyond the range of the new type.
	reset("ALTER TABLE orders MODIFY id TINYINT AUTO_INCREMENT, AUTO_INCREMENT = 1")
	if mark := g.record().mark; mark != 7 {
		f.Errorf("the mark of the narrowed column is %d", mark)
	}
	reset("DROP TABLE orders")
	if r := g.record(); r != (record{}) {
		f.Errorf("a dropped table has the record %v", r)
	}

	// A value that is generated during a reset keeps the counter from going back.
	reset("CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY)")
	g.want(1)
	before, err := g.table.read(f.Context())
	f.must(err)
	g.want(2)
	if idle, err := ddl.table.stopIfIdle(f.Context(), before); idle || err != nil {
		f.Errorf("a counter in use is idle: %v, %v", idle, err)
	}
	g.want(3)
}

func otherWriters(f *fixture) {
	g, agent := f.gateway("direct", "BIGINT"), f.gateway("direct", "BIGINT")
	if err := agent.table.Follow(f.Context(), "-"); !errors.Is(err, ErrNoCounter) {
		f.Errorf("following without a counter: %v", err)
	}
	f.must(agent.table.Create(f.Context()))
	g.shardDown = true
	for _, n := range []uint64{10, 20, 50000} { // without an owner, below the mark and above it
		f.run(fmt.Sprintf("INSERT INTO direct VALUES (%d)", n))
		f.must(agent.table.Follow(f.Context(), "-"))
		g.want(n + 1)
	}
	g.shardDown = false
	f.run("INSERT INTO direct VALUES (50100)")
	g.counters.NoteShardWrite("", "-")
	g.want(50101)
	f.run("INSERT INTO direct VALUES (900000)")
	f.must(agent.table.Release(f.Context()))
	g.want(900001)
}

func cutovers(f *fixture) {
	g := f.gateway("moved", "BIGINT")
	move := func() {
		f.Helper()
		counters, err := Export(f.Context(), f.admin)
		f.must(err)
		f.must(Import(f.Context(), f.admin, counters))
	}
	g.want(1)
	move()
	g.want(2)

	// A cache from before a restart may be behind.
	mark := g.record().mark
	f.run("UPDATE " + cacheTable + " SET owner = 'other' WHERE name = ''")
	move()
	g.direct.Close()
	g.want(mark + 1)

	f.must(Restart(f.Context(), f.admin, database, map[string]uint64{"moved": 40, "absent": 1}))
	g.want(41)
}

func privileges(f *fixture) {
	g := f.gateway("fenced", "BIGINT")
	g.want(1)
	if _, err := g.table.exec(f.Context(), "DELETE FROM "+cacheTable); !errno.Is(err, errno.TableAccessDenied) {
		f.Errorf("a write to the cache: %v", err)
	}
	g.want(2)
	if res, err := g.table.exec(f.Context(), "SELECT @@sql_log_bin + 0"); res.Value != "1" || err != nil {
		f.Errorf("after a call, sql_log_bin is %q, %v", res.Value, err)
	}

	// The definer must not let a gateway use a fenced server.
	r := g.record()
	f.run("SET GLOBAL read_only = ON")
	_, callErr := g.try(one())
	_, swapErr := g.table.swap(f.Context(), r, r.released(0))
	f.run("SET GLOBAL read_only = OFF")
	if !errno.Is(callErr, errno.OptionPrevents) || !errno.Is(swapErr, errno.OptionPrevents) {
		f.Errorf("on a read-only server: %v and %v", callErr, swapErr)
	}
}

func TestNextMark(t *testing.T) {
	for _, c := range []struct{ used, after, largest, want uint64 }{
		{4, 5, math.MaxInt8, 5},
		{4, 5, math.MaxUint8, 5},
		{4, 5, math.MaxInt16, 5 + 127},
		{4, 5, math.MaxInt32, 5 + 1000},
		{0, 100, math.MaxInt32, 100 + 6400},
		{0, 1 << 24, math.MaxInt64, 1<<24 + 1<<16},
		{1 << 40, 1 << 40, math.MaxInt64, 1<<40 + 1<<30},
		{0, math.MaxUint64 - 1, math.MaxUint64 - 1, math.MaxUint64 - 1},
	} {
		if got := nextMark(c.used, c.after, c.largest); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

// TestLocation pins a stored format: every release must look for a counter in the same place.
func TestLocation(t *testing.T) {
	got := fmt.Sprintf("%s on %x", recordName("shop", "orders"), KeyspaceID("shop", "orders"))
	if want := "counter at 273b481b0b7498df42737825dede866a6c3f0657 on 273b481b0b7498df"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func FuzzParseState(f *testing.F) {
	f.Add(noRecord)
	f.Add("1 41 G/a 1041 3 G/a")
	f.Add("0 0 / 7 0 G/")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := parseState(text)
		if err != nil || !s.exists {
			return
		}
		if again, err := parseRecord(s.record.String()); again != s.record || err != nil {
			t.Errorf("%q: %v is read back as %v, %v", text, s.record, again, err)
		}
	})
}
