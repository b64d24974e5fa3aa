package overload

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/flood"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	// floodClients exceeds the default size of a pool.
	floodClients = 320
	// floodTransactions are open before a flood begins. Their numbers follow those of the clients.
	floodTransactions = 4
	// floodRows is the number of rows that each table has on each shard.
	floodRows = floodClients + floodTransactions
	// floodWaiters is the number of clients whose statements wait without using the CPU.
	floodWaiters = 200
	// floodTimeout only guards against hangs.
	floodTimeout = time.Minute
)

// floodCase is one kind of flood.
type floodCase struct {
	name string
	// statement is expensive. See floodFixture.expand for its placeholders.
	statement string
	// plan is a part of the statement's plan, if that matters.
	plan string
	// answer is the result of a read.
	answer int
	// increments is the number of rows of counter to which a write adds one.
	increments int
	// begin has the statements that start a transaction around the statement.
	begin []string
}

// holdsConnection reports whether the transaction has reached a server before the expensive
// statement, which can then not be shed.
func (c floodCase) holdsConnection() bool { return len(c.begin) > 1 }

func floodCases() []floodCase {
	// The cases have different digests, so that each flood is new to the gateway.
	const scan = "SELECT COUNT(*) FROM item WHERE tenant = $left AND $slowRows"
	return []floodCase{
		{name: "one-shard", statement: scan, answer: floodRows},
		{
			name: "scatter", statement: "SELECT COUNT(*) FROM item WHERE $slowRows",
			plan: "all shards", answer: 2 * floodRows,
		},
		{
			// The inputs are cheap, and the finisher does the work.
			name: "finisher", plan: "Gather", answer: 4 * floodRows,
			statement: "SELECT COUNT(*) FROM item a JOIN item b ON a.id = b.id " +
				"WHERE LENGTH(SHA2(REPEAT(a.n + b.n, $width), 512)) > 0",
		},
		{name: "transactions", statement: scan + " AND id >= 0", answer: floodRows, begin: []string{"BEGIN"}},
		{
			name: "digests", answer: floodRows,
			statement: "SELECT COUNT(*) FROM item AS i$unique WHERE tenant = $left AND $slowRows",
		},
		{
			name: "writes", increments: 1,
			statement: "UPDATE counter SET n = n + 1 WHERE tenant = $left AND id = $client AND $slowRow",
		},
		{
			name: "cross-shard-writes", increments: 2,
			statement: "UPDATE counter SET n = n + 1 WHERE tenant IN ($left, $right) AND id = $client AND $slowRow",
		},
		{
			name: "late-in-transactions", statement: scan + " AND id <> -1", answer: floodRows,
			begin: []string{"BEGIN", "SELECT id FROM item WHERE tenant = $left AND id = $client"},
		},
		{
			name: "late-after-a-write", statement: scan + " AND id < 999999", answer: floodRows,
			begin: []string{"BEGIN", "INSERT INTO visit VALUES ($left, $unique + 1000, 0)"},
		},
		{
			name: "late-on-another-shard", statement: scan + " AND id > -1", answer: floodRows,
			begin: []string{"BEGIN", "SELECT id, n FROM item WHERE tenant = $right AND id = $client"},
		},
	}
}

// TestFlood overloads two shards through a gateway with default settings. One user sends the flood
// and all other statements.
func TestFlood(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := startFloodFixture(t, flavor)
			fx.run("sleepers", floodFixture.testSleepers)
			fx.run("idle-transactions", floodFixture.testIdleTransactions)
			for _, c := range floodCases() {
				fx.run(c.name, func(fx floodFixture) { fx.testFlood(c) })
			}
			// The floods have lowered the limits, which must rise again for these statements.
			fx.run("lock-waiters", floodFixture.testLockWaiters)
		})
	}
}

func (fx floodFixture) testFlood(c floodCase) {
	t := fx.t
	if c.plan != "" {
		if plan := fmt.Sprint(fx.rows("EXPLAIN FORMAT=PELORUS " + c.statement)); !strings.Contains(plan, c.plan) {
			t.Fatalf("the plan lacks %q: %s", c.plan, plan)
		}
	}
	var acknowledged [floodRows]atomic.Int64
	expensive := func(ctx context.Context, conn *client.Conn, n int) error {
		_, rows, err := conn.QueryAll(ctx, fx.expand(c.statement, n))
		if err != nil {
			return err
		}
		if c.increments == 0 && fmt.Sprint(rows) != fmt.Sprintf("[[%d]]", c.answer) {
			return fmt.Errorf("the answer is %s, want %d", rows, c.answer)
		}
		acknowledged[n].Add(int64(c.increments))
		return nil
	}
	load := fx.load(expensive)
	if c.begin != nil {
		load = fx.load(fx.inTransaction(c, expensive))
	}
	finishTransactions := fx.openTransactions(expensive)
	cheap := []string{
		"SELECT n FROM account WHERE tenant = $left AND id = $client",
		"SELECT n FROM account WHERE tenant = $right AND id = $client",
		"UPDATE account SET n = n + 1 WHERE tenant = $left AND id = $client",
	}
	// An application's cheap transactions begin just as its expensive ones do.
	if c.holdsConnection() {
		cheap = slices.Concat(c.begin, cheap, []string{"COMMIT"})
	}
	byKey := fx.load(fx.statements(cheap...)).Start(t.Context(), 4, 20*time.Millisecond)
	if c.holdsConnection() {
		fx.awaitAttempts(byKey, 40)
	}
	flooders := load.Start(t.Context(), floodClients, 0)

	// The flood must get some service too: refusing all of it would pass every other check.
	awaitProgress := func() {
		floodBefore, keysBefore := flooders.Counts(), byKey.Counts()
		fx.await(func() error {
			now, keys := flooders.Counts(), byKey.Counts()
			isShedding := now.Shed >= floodBefore.Shed+50
			isServing := now.Served >= floodBefore.Served+20 && keys.Served >= keysBefore.Served+12
			hasFailed := now.Failed+keys.Errors() > 0 // reported below
			if hasFailed || isShedding && isServing {
				return nil
			}
			return fmt.Errorf("the flood has %s, and the requests by key have %s", now, keys)
		})
	}
	awaitProgress()
	finishTransactions()
	awaitProgress()

	counts, keys := flooders.Stop(), byKey.Stop()
	t.Logf("flood: %s, slowest %s; by key: %s, slowest %s", counts, flooders.Slowest(), keys, byKey.Slowest())
	if counts.Errors() > counts.Shed {
		t.Errorf("the flood got errors other than shedding: %s", counts)
	}
	if keys.Errors() > 0 {
		t.Errorf("requests by key have failed: %s; first shed: %q", keys, keys.FirstShed)
	}
	// Without any command, a moderate load of the same statement is served in full again.
	fx.await(func() error {
		clients := load.Start(t.Context(), 3, 0)
		fx.awaitAttempts(clients, 20)
		if counts := clients.Stop(); counts.Shed > 0 {
			return fmt.Errorf("shedding goes on after the flood: %s", counts)
		} else if counts.Errors() > 0 {
			t.Errorf("after the flood: %s", counts)
		}
		return nil
	})
	// A write that was shed has changed neither shard.
	var want []string
	for n := range acknowledged {
		want = append(want, fmt.Sprint(acknowledged[n].Load()))
	}
	if got := fx.rows("SELECT SUM(n) FROM counter GROUP BY id ORDER BY id"); !slices.Equal(got, want) {
		t.Errorf("the counters are %v, but the clients were told of %v", got, want)
	}
	if got := fx.rows("SELECT SUM(n) FROM ledger"); got[0] != strconv.Itoa(2*floodTransactions) {
		t.Errorf("%d transactions have stored %s writes, want two each", floodTransactions, got)
	}
}

// inTransaction wraps a request in the case's transaction.
func (fx floodFixture) inTransaction(c floodCase, request floodRequest) floodRequest {
	return func(ctx context.Context, conn *client.Conn, n int) error {
		// An error that is formatted with %v counts as a failure even if it reports shedding.
		err := fx.statements(c.begin...)(ctx, conn, n)
		if err == nil {
			err = request(ctx, conn, n)
			if err != nil && c.holdsConnection() {
				err = fmt.Errorf("in an open transaction: %v", err)
			}
		}
		if failure := conn.ExecAll(ctx, "COMMIT"); failure != nil {
			return fmt.Errorf("COMMIT after error %v: %v", err, failure)
		}
		return err
	}
}

// openTransactions begins transactions that write to one shard, half of them to each. finish lets
// each run the expensive request, write to the other shard and commit. So some of them first reach
// a flooded shard with the very statement that is being shed there.
func (fx floodFixture) openTransactions(expensive floodRequest) (finish func()) {
	ctx := fx.t.Context()
	writes := []string{
		"UPDATE ledger SET n = n + 1 WHERE tenant = $left AND id = $client",
		"UPDATE ledger SET n = n + 1 WHERE tenant = $right AND id = $client",
	}
	conns := make([]*client.Conn, floodTransactions)
	for i := range conns {
		conns[i] = fx.dial()
		fx.must(fx.statements("BEGIN", writes[i%2])(ctx, conns[i], floodClients+i))
	}
	return func() {
		ctx, cancel := context.WithTimeout(ctx, floodTimeout)
		defer cancel()
		err := fanout.All(len(conns), conns, func(i int, conn *client.Conn) error {
			if err := expensive(ctx, conn, floodClients+i); err != nil {
				return err
			}
			return fx.statements(writes[1-i%2], "COMMIT")(ctx, conn, floodClients+i)
		})
		if err != nil {
			fx.t.Errorf("a transaction from before the flood has failed: %v", err)
		}
	}
}

// testSleepers sends statements that are slow but leave the server idle.
func (fx floodFixture) testSleepers() {
	sleep := fx.statements("SELECT SLEEP(1) FROM item WHERE tenant = $left AND id = $client")
	clients := fx.load(sleep).Start(fx.t.Context(), floodWaiters, 0)
	fx.awaitAttempts(clients, 2*floodWaiters)
	if counts := clients.Stop(); counts.Errors() > 0 {
		fx.t.Errorf("sleeping statements have failed: %s", counts)
	}
	fx.t.Logf("the slowest took %s", clients.Slowest())
}

// testIdleTransactions has clients that never commit, and begin to scan once all have a connection.
// None may be shed, and the server must get only a few scans at a time.
func (fx floodFixture) testIdleTransactions() {
	ctx := fx.t.Context()
	conns := make([]*client.Conn, 100)
	for i := range conns {
		conns[i] = fx.dial()
		fx.must(fx.statements("SET autocommit = 0", "SELECT 1 FROM item WHERE tenant = $left")(ctx, conns[i], i))
	}
	// Each scan reports when the server began and ended it.
	scan := fx.expand("SELECT NOW(6), MAX(SYSDATE(6)) FROM item WHERE tenant = $left AND $slowRows", 0)
	times := make([][]string, len(conns))
	fx.must(fanout.All(len(conns), conns, func(i int, conn *client.Conn) error {
		return conn.EachRow(ctx, scan, func(row []string) { times[i] = slices.Clone(row) })
	}))
	// Admission lets the last few dozen run together, so only the first scans to end are judged.
	slices.SortFunc(times, func(a, b []string) int { return strings.Compare(a[1], b[1]) })
	peak := 0
	for _, scan := range times[:len(times)/4] {
		running := 0
		for _, other := range times {
			if other[0] <= scan[1] && scan[1] <= other[1] {
				running++
			}
		}
		peak = max(peak, running)
	}
	fx.t.Logf("up to %d scans ran at once", peak)
	if allowed := max(48, 12*runtime.NumCPU()); peak > allowed {
		fx.t.Errorf("%d of %d scans ran at once, want at most %d", peak, len(conns), allowed)
	}
}

// testLockWaiters lets each client wait for a row of its own. All must reach the server.
func (fx floodFixture) testLockWaiters() {
	ctx := fx.t.Context()
	primaries := fx.PrimaryServers()
	server := primaries[slices.IndexFunc(primaries, func(p devcluster.Process) bool { return p.Shard == "-80" })]
	holder := fx.dial()
	fx.must(fx.statements("BEGIN", "SELECT n FROM counter WHERE tenant = $left FOR UPDATE")(ctx, holder, 0))
	update := fx.statements("UPDATE counter SET n = n + 1 WHERE tenant = $left AND id = $client")
	// The pause leaves each client with one statement.
	clients := fx.load(update).Start(ctx, floodWaiters, time.Hour)
	fx.await(func() error {
		waiting, err := fx.QueryServer(server,
			"SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'UPDATE counter %'")
		if waiting == strconv.Itoa(floodWaiters) || clients.Counts().Errors() > 0 {
			return nil
		}
		return fmt.Errorf("%s statements wait on the server (error %v)", waiting, err)
	})
	fx.must(holder.ExecAll(ctx, "COMMIT"))
	if counts := clients.Stop(); counts != (flood.Counts{Served: floodWaiters}) {
		fx.t.Errorf("of %d lock waiters, %s", floodWaiters, counts)
	}
}

type floodRequest = func(ctx context.Context, conn *client.Conn, n int) error

type floodFixture struct {
	*cluster.Cluster
	t     *testing.T
	login client.Config
	// constants replaces the placeholders that are the same in every statement.
	constants *strings.Replacer
	unique    *atomic.Int64
}

func startFloodFixture(t *testing.T, flavor string) floodFixture {
	// With the production lease and two replicas, nothing in the set-up prevents a failover.
	c := cluster.Start(t, cluster.Options{
		Flavor: flavor, Config: "keyspaces: [{name: shop, shards: 2, replicas: 2}]\n", ShortLease: true,
	})
	fx := floodFixture{
		Cluster: c, t: t, login: client.Config{Addr: c.Gateway, User: "root", Database: "shop"},
		unique: new(atomic.Int64),
	}
	conn := fx.dial()
	fx.must(conn.ExecAll(t.Context(), "CREATE TABLE tenants (tenant int PRIMARY KEY) SHARD BY (tenant)",
		"INSERT INTO tenants VALUES (1), (2), (3), (4), (5), (6), (7), (8)"))
	var left, right string
	fx.must(c.DB("shop:-80").QueryRow("SELECT MIN(tenant) FROM tenants").Scan(&left))
	fx.must(c.DB("shop:80-").QueryRow("SELECT MIN(tenant) FROM tenants").Scan(&right))
	// The work grows with the cores, so that the flood also overloads a large machine.
	hashes := 15_000 * runtime.NumCPU()
	slow := func(hashes int) string { return fmt.Sprintf("BENCHMARK(%d, SHA2(n, 512)) = 0", hashes) }
	fx.constants = strings.NewReplacer("$left", left, "$right", right,
		"$slowRows", slow(hashes/floodRows), "$slowRow", slow(hashes), "$width", strconv.Itoa(hashes/4))
	var rows []string
	for n := range floodRows {
		rows = append(rows, fx.expand("($left, $client, 0), ($right, $client, 0)", n))
	}
	for _, table := range []string{"item", "account", "counter", "ledger", "visit"} {
		fx.must(conn.ExecAll(t.Context(),
			"CREATE TABLE "+table+" (tenant int, id int, n int NOT NULL, PRIMARY KEY (tenant, id)) SHARD BY (tenant)",
			"INSERT INTO "+table+" VALUES "+strings.Join(rows, ", ")))
	}
	return fx
}

// run runs a subtest, which must leave the primaries in their terms.
func (fx floodFixture) run(name string, test func(floodFixture)) {
	fx.t.Run(name, func(t *testing.T) {
		fx.Cluster, fx.t = fx.For(t), t
		fx.must(fx.dial().ExecAll(t.Context(), "UPDATE counter SET n = 0", "UPDATE ledger SET n = 0"))
		before := fx.terms()
		test(fx)
		if after := fx.terms(); !slices.Equal(before, after) {
			t.Errorf("the primaries have changed from %q to %q", before, after)
		}
	})
}

func (fx floodFixture) terms() (terms []string) {
	var status controlv1.GetStatusResponse
	fx.must(protojson.Unmarshal([]byte(fx.Pelorus("status", "--json")), &status))
	for _, shard := range status.GetKeyspaces()[0].GetShards() {
		terms = append(terms, fmt.Sprint(shard.GetShard().GetPrimary(), " in term ", shard.GetShard().GetTerm()))
	}
	return terms
}

// expand replaces placeholders. $left and $right are tenants on the two shards, $client is n, and
// $unique is a new number. $slowRow and $slowRows are true conditions that take tens of
// milliseconds, for one row or for all rows of a shard. $width is a length that is slow to hash.
func (fx floodFixture) expand(statement string, n int) string {
	statement = strings.ReplaceAll(fx.constants.Replace(statement), "$client", strconv.Itoa(n))
	return strings.ReplaceAll(statement, "$unique", fmt.Sprint(fx.unique.Add(1)))
}

// statements returns a request that runs statements until one fails.
func (fx floodFixture) statements(list ...string) floodRequest {
	return func(ctx context.Context, conn *client.Conn, n int) error {
		for _, statement := range list {
			if _, err := conn.Exec(ctx, fx.expand(statement, n)); err != nil {
				return fmt.Errorf("%s: %w", statement, err)
			}
		}
		return nil
	}
}

func (fx floodFixture) load(request floodRequest) flood.Load {
	return flood.Load{Logins: []client.Config{fx.login}, Timeout: floodTimeout, Request: request}
}

func (fx floodFixture) dial() *client.Conn {
	fx.t.Helper()
	conn, err := client.Dial(fx.t.Context(), fx.login)
	fx.must(err)
	fx.t.Cleanup(func() { conn.Close() })
	return conn
}

// rows returns the first column of a query's rows.
func (fx floodFixture) rows(query string) (values []string) {
	fx.t.Helper()
	collect := func(row []string) { values = append(values, row[0]) }
	fx.must(fx.dial().EachRow(fx.t.Context(), fx.expand(query, 0), collect))
	return values
}

// await is like Cluster.WaitFor, but does not leave a flood running for as long.
func (fx floodFixture) await(condition func() error) {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), floodTimeout)
	defer cancel()
	for err := condition(); err != nil; err = condition() {
		if retry.Sleep(ctx, 100*time.Millisecond) != nil {
			fx.t.Fatalf("after %s: %v", floodTimeout, err)
		}
	}
}

func (fx floodFixture) awaitAttempts(clients *flood.Clients, want int) {
	fx.t.Helper()
	fx.await(func() error {
		if counts := clients.Counts(); counts.Served+counts.Errors() < want {
			return fmt.Errorf("fewer than %d attempts have ended: %s", want, counts)
		}
		return nil
	})
}

func (fx floodFixture) must(err error) {
	fx.t.Helper()
	if err != nil {
		fx.t.Fatal(err)
	}
}
