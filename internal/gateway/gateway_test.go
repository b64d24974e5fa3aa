package gateway

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/test/harness/orders"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// fixture is a gateway in front of two real servers, with an unsharded keyspace "main" and a
// sharded keyspace "shop".
type fixture struct {
	flavor  string
	servers []*servers.Server
	network *tally.Network // nil without layout.hasProxies
	gw      *gateway
	topo    *topo.Topo
	addr    string
	stop    context.CancelFunc
	done    chan error
	file    string // file content for LOAD DATA LOCAL
}

const shopVSchema = `{"sharded": true,
 "vindexes": {"hash": {"type": "hash"}, "xxhash": {"type": "xxhash"}, "binary": {"type": "binary"}, "loose": {"type": "unicode_loose_md5"}},
 "tables": {` + orders.Tables + `,
  "sbtest1": {"column_vindexes": [{"column": "id", "name": "hash"}]},
  "customer": {"column_vindexes": [{"column": "id", "name": "hash"}], "auto_increment": {"column": "id", "sequence": "main.customer_seq"}},
  "orders": {"column_vindexes": [{"column": "customer_id", "name": "hash"}]},
  "item": {"column_vindexes": [{"column": "k", "name": "xxhash"}]},
  "raw": {"column_vindexes": [{"column": "k", "name": "binary"}]},
  "word": {"column_vindexes": [{"column": "k", "name": "loose"}]},
  "currency": {"type": "reference", "source": "main.currency"},
  "country": {"type": "reference"}}}`

const mainVSchema = `{"sharded": false,
 "tables": {"customer_seq": {"type": "sequence"}, "currency": {}}}`

// forFlavorsOfTier is forEachFlavor, but leaves MariaDB to the full tier.
func forFlavorsOfTier(t *testing.T, f func(t *testing.T, flavor string)) {
	t.Helper()
	forEachFlavor(t, func(t *testing.T, flavor string) {
		if flavor == servers.MariaDB {
			testenv.Require(t, testenv.Full)
		}
		f(t, flavor)
	})
}

// forEachFlavor runs f as a parallel subtest for each flavor.
func forEachFlavor(t *testing.T, f func(t *testing.T, flavor string)) {
	t.Helper()
	testenv.Require(t, testenv.Gate)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			f(t, flavor)
		})
	}
}

func newFixture(t *testing.T, flavor string) *fixture {
	t.Helper()
	return newFixtureWith(t, flavor, func(*Config) {})
}

// newFixtureWith is like newFixture but lets the caller change the configuration.
func newFixtureWith(t *testing.T, flavor string, change func(*Config)) *fixture {
	t.Helper()
	return newFixtureOn(t, flavor, layout{servers: 2}, change)
}

// layout describes the cluster of a fixture.
type layout struct {
	servers int // at least 2
	// keyspaces are created in addition to "main" and "shop".
	keyspaces []keyspaceLayout
	// hasProxies makes gateways reach the servers through a tally.Network.
	hasProxies bool
	// front, if set, returns the address at which gateways reach server i.
	front func(i int, addr string) string
}

// keyspaceLayout describes a keyspace whose shard i is on server i.
type keyspaceLayout struct {
	name, vschema string
	shards        []string
}

// newFixtureOn is like newFixtureWith for another layout.
func newFixtureOn(t *testing.T, flavor string, l layout, change func(*Config)) *fixture {
	t.Helper()
	b := &fixture{flavor: flavor}
	for range l.servers {
		b.servers = append(b.servers, borrowServer(t, flavor))
	}
	if l.hasProxies {
		b.network = tally.NewNetwork(t, b.servers...)
	}
	for i, s := range b.servers {
		db := b.direct(t, i, "")
		for _, ks := range l.keyspaces {
			run(t, db, "CREATE DATABASE "+ks.name)
		}
		for _, q := range []string{
			"CREATE DATABASE main", "CREATE DATABASE shop", "CREATE DATABASE _pelorus",
			"CREATE TABLE _pelorus.meta (name varbinary(64) PRIMARY KEY, value varbinary(1024) NOT NULL)",
			provision.SidecarTable(eventqueue.Table), provision.SidecarTable(eventqueue.OrphanTable),
			"CREATE TABLE _pelorus.batch (job varbinary(32) PRIMARY KEY)",
			"CREATE TABLE _pelorus.arrival (slot int unsigned PRIMARY KEY, n bigint unsigned NOT NULL)",
			"CREATE TABLE _pelorus.term_marker (term bigint unsigned PRIMARY KEY)",
			"CREATE TABLE _pelorus.redo (txn_id varbinary(64) NOT NULL, seq int unsigned NOT NULL, term bigint " +
				"unsigned NOT NULL, participant varbinary(160) NOT NULL, statement longblob NOT NULL, settings blob, " +
				"conn_id bigint unsigned NOT NULL DEFAULT 0, created_at timestamp(6) NOT NULL DEFAULT " +
				"CURRENT_TIMESTAMP(6), coordinator varbinary(160) NOT NULL DEFAULT '', coord_conn_id bigint unsigned " +
				"NOT NULL DEFAULT 0, db varbinary(256) NOT NULL DEFAULT '', insert_id bigint unsigned NOT NULL " +
				"DEFAULT 0, ts_micro bigint NOT NULL DEFAULT 0, footprint mediumblob, PRIMARY KEY (txn_id, seq))",
			"CREATE TABLE _pelorus.receipt (server_id int unsigned, number bigint unsigned, footprint mediumblob, " +
				"PRIMARY KEY (server_id, number))",
			"CREATE TABLE _pelorus.decision (txn_id varbinary(64) NOT NULL PRIMARY KEY, state enum('commit','abort') " +
				"NOT NULL, participants longblob NOT NULL, created_at timestamp(6) NOT NULL DEFAULT " +
				"CURRENT_TIMESTAMP(6))",
		} {
			if _, err := db.Exec(q); err != nil {
				t.Fatalf("%s on %s: %v", q, s.Addr, err)
			}
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	top := topo.New(mem.New())
	b.topo = top
	b.populateTopo(t, ctx, top, l)
	creds := provision.SharedCredentials()
	for i, s := range b.servers {
		provision.New(t, s, creds, map[string]string{"main": "main", "shop": "shop"}).Follow(t, top)
		for _, statement := range autoinc.SetupSQL("CURRENT_USER", creds.App.User) {
			run(t, b.direct(t, i, ""), statement)
		}
	}
	cfg := DefaultConfig()
	cfg.TCPOnly = true // tests redirect a tablet by changing its port
	cfg.KeepEngines = true
	change(&cfg)
	cfg.Listen, cfg.HTTP = "127.0.0.1:"+strconv.Itoa(servers.FreePort(t)),
		"127.0.0.1:"+strconv.Itoa(servers.FreePort(t))
	level := slog.LevelWarn
	if os.Getenv("PELORUS_TEST_LOG") != "" {
		level = slog.LevelDebug
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
	b.gw = newGateway(cfg, creds, top, log)
	b.addr, b.stop, b.done = cfg.Listen, cancel, make(chan error, 1)
	go func() { b.done <- b.gw.run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-b.done; err != nil {
			t.Errorf("gateway: %v", err)
		}
	})
	b.waitReady(t)
	return b
}

func (b *fixture) populateTopo(t *testing.T, ctx context.Context, top *topo.Topo, l layout) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(clusterversion.Create(ctx, top, upgrade.Own()))
	uid := uint32(100)
	// main/- and shop/-80 share a server, and so its table of redo records. A transaction that
	// writes to both and to shop/80- fails if the last becomes its coordinator.
	usual := []keyspaceLayout{{"main", mainVSchema, []string{"-"}}, {"shop", shopVSchema, []string{"-80", "80-"}}}
	for _, ks := range append(usual, l.keyspaces...) {
		must(top.CreateKeyspace(ctx, &topov1.Keyspace{Name: new(ks.name)}))
		_, err := top.PutVSchema(ctx, ks.name, &topov1.VSchema{Json: new(ks.vschema)}, 0)
		must(err)
		for i, sh := range ks.shards {
			uid++
			alias := topo.Alias("zone1", uid)
			addr := b.servers[i].Addr
			if l.hasProxies {
				addr = b.network.Addrs[i]
			}
			if l.front != nil {
				addr = l.front(i, addr)
			}
			host, port, _ := net.SplitHostPort(addr)
			n, _ := strconv.Atoi(port)
			must(top.CreateShard(ctx, &topov1.Shard{
				Keyspace: new(ks.name), Name: new(sh), Term: new(uint64(1)), Primary: new(alias), Serving: new(true),
			}))
			must(top.CreateTablet(ctx, &topov1.Tablet{
				Alias: new(alias), Cell: new("zone1"), Uid: new(uid), Keyspace: new(ks.name), Shard: new(sh),
				Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), Host: new(host), MysqlPort: new(uint32(n)),
				Flavor: new(b.flavor), ServerVersion: new(b.servers[i].Version),
				// Without a managed server, every gateway would wait for one before it serves.
				MysqlSocket: new(b.servers[i].Socket),
			}))
		}
	}
	_, err := top.PutUser(ctx, userstest.Root(), 0)
	must(err)
}

// keepPlacements fails the test if it ends without one of the entries that shop's vschema has now.
// DROP TABLE without IF EXISTS removes a table's entry. A later table of that name would then be
// unsharded, and its checks would pass without reaching the code for sharded tables.
func (b *fixture) keepPlacements(t *testing.T) {
	t.Helper()
	entries := func() map[string]json.RawMessage {
		var doc struct{ Tables map[string]json.RawMessage }
		record, _, err := b.topo.VSchema(context.Background(), "shop") // t's context ends before a cleanup
		if err == nil {
			err = json.Unmarshal([]byte(record.GetJson()), &doc)
		}
		if err != nil {
			t.Fatal(err)
		}
		return doc.Tables
	}
	before := entries()
	t.Cleanup(func() {
		after := entries()
		for table := range before {
			if after[table] == nil {
				t.Errorf("table %s has lost its placement; drop it with IF EXISTS", table)
			}
		}
	})
}

// direct connects directly to server i.
func (b *fixture) direct(t *testing.T, i int, db string) *sql.DB {
	t.Helper()
	d, err := sql.Open("mysql", fmt.Sprintf("root@tcp(%s)/%s?multiStatements=true", b.servers[i].Addr, db))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() })
	return d
}

// holdLock runs a locking statement in a transaction directly on the first server. The returned
// function rolls the transaction back.
func (b *fixture) holdLock(t *testing.T, db, statement string) (release func()) {
	t.Helper()
	c := connect(t, b.servers[0].Addr, db)
	mustExec(t, c, "BEGIN")
	mustExec(t, c, statement)
	return func() { mustExec(t, c, "ROLLBACK") }
}

// open connects through the gateway.
func (b *fixture) open(t *testing.T, keyspace, params string) *sql.DB {
	t.Helper()
	d, err := sql.Open("mysql", fmt.Sprintf("root@tcp(%s)/%s?%s", b.addr, keyspace, params))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() })
	return d
}

func (b *fixture) waitReady(t *testing.T) {
	t.Helper()
	d := b.open(t, "shop", "tls=preferred")
	defer d.Close() // a shutdown would wait for its idle connection
	deadline := time.Now().Add(time.Minute)
	for {
		err := d.Ping()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("gateway is not responding: %v", err)
		}
		select {
		case err := <-b.done:
			b.done <- err
			t.Fatalf("gateway exited: %v", err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// rows returns a query's result as text, one line per row.
func rows(t *testing.T, d interface {
	Query(string, ...any) (*sql.Rows, error)
}, q string, args ...any) string {
	t.Helper()
	r, err := d.Query(q, args...)
	if err != nil {
		t.Fatalf("%s: %v", q, err)
	}
	defer r.Close()
	cols, err := r.Columns()
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	for r.Next() {
		vals := make([]sql.NullString, len(cols))
		ptrs := make([]any, len(cols))
		for i := range vals {
			ptrs[i] = &vals[i]
		}
		if err := r.Scan(ptrs...); err != nil {
			t.Fatal(err)
		}
		for i, v := range vals {
			if i > 0 {
				b.WriteByte('\t')
			}
			if v.Valid {
				b.WriteString(v.String)
			} else {
				b.WriteString("NULL")
			}
		}
		b.WriteByte('\n')
	}
	if err := r.Err(); err != nil {
		t.Fatalf("%s: %v", q, err)
	}
	return b.String()
}

func run(t *testing.T, d interface {
	Exec(string, ...any) (sql.Result, error)
}, q string, args ...any) sql.Result {
	t.Helper()
	r, err := d.Exec(q, args...)
	if err != nil {
		t.Fatalf("%s: %v", q, err)
	}
	return r
}

func TestGateway(t *testing.T) {
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.keepPlacements(t)
		t.Run("unsharded", b.testUnsharded)
		t.Run("sharded", b.testSharded)
		t.Run("atomic", b.testAtomic)
		t.Run("session", b.testSession)
		t.Run("hot row", b.testHotRow)
		t.Run("replay safety", b.testReplaySafety)
		t.Run("server privileges", b.testServerPrivileges)
	})
}

func (b *fixture) testUnsharded(t *testing.T) {
	d := b.open(t, "main", "")
	d.SetMaxOpenConns(1)
	run(t, d, "CREATE TABLE t (id int primary key auto_increment, v varchar(40))")
	res := run(t, d, "INSERT INTO t (v) VALUES ('a'), ('b')")
	if id, _ := res.LastInsertId(); id != 1 {
		t.Errorf("last insert id %d", id)
	}
	if got := rows(t, d, "SELECT LAST_INSERT_ID(), DATABASE(), @@version_comment"); got != "1\tmain\tPelorus\n" {
		t.Errorf("session functions: %q", got)
	}
	if got := rows(t, d, "SELECT v FROM t WHERE id = ?", 2); got != "b\n" {
		t.Errorf("prepared: %q", got)
	}
	tx, err := d.Begin()
	if err != nil {
		t.Fatal(err)
	}
	run(t, tx, "UPDATE t SET v = 'x' WHERE id = 1")
	if got := rows(t, tx, "SELECT v FROM t ORDER BY id"); got != "x\nb\n" {
		t.Errorf("in transaction: %q", got)
	}
	if err := tx.Rollback(); err != nil {
		t.Fatal(err)
	}
	if got := rows(t, d, "SELECT v FROM t ORDER BY id"); got != "a\nb\n" {
		t.Errorf("after rollback: %q", got)
	}
}

func (b *fixture) testSharded(t *testing.T) {
	d := b.open(t, "shop", "interpolateParams=true")
	d.SetMaxOpenConns(1)
	run(t, d, "CREATE TABLE main.customer_seq (id bigint primary key, next_id bigint, cache bigint)")
	run(t, d, "INSERT INTO main.customer_seq VALUES (0, 1, 100)")
	run(t, d, "CREATE TABLE customer (id bigint primary key, name varchar(40), country char(2))")
	run(t, d, "CREATE TABLE orders (customer_id bigint, no int, amount decimal(10,2), primary key (customer_id, no))")
	run(t, d, "CREATE TABLE country (code char(2) primary key, name varchar(40))")
	run(t, d, "INSERT INTO country VALUES ('de', 'Germany'), ('fr', 'France')")
	res := run(t, d,
		"INSERT INTO customer (name, country) VALUES ('ann', 'de'), ('bob', 'fr'), ('cid', 'de'), ('dan', 'fr'), "+
			"('eve', 'de')")
	if id, _ := res.LastInsertId(); id != 1 {
		t.Errorf("last insert id %d, want 1", id)
	}
	if n, _ := res.RowsAffected(); n != 5 {
		t.Errorf("%d rows, want 5", n)
	}
	for i := 1; i <= 5; i++ {
		run(t, d, "INSERT INTO orders VALUES (?, 1, ?), (?, 2, ?)", i, float64(i)*1.5, i, float64(i)*2)
	}
	for i := range b.servers {
		var n int
		if err := b.direct(t, i, "shop").QueryRow("SELECT COUNT(*) FROM customer").Scan(&n); err != nil ||
			n == 0 || n == 5 {
			t.Errorf("server %d has %d of 5 customers: %v", i, n, err)
		}
	}
	for _, c := range []struct{ q, want string }{
		{"SELECT name FROM customer WHERE id = 3", "cid\n"},
		{"SELECT id, name FROM customer ORDER BY name DESC LIMIT 2", "5\teve\n4\tdan\n"},
		{"SELECT COUNT(*), SUM(amount), MIN(amount), MAX(amount), AVG(amount) FROM orders",
			"10\t52.50\t1.50\t10.00\t5.250000\n"},
		{"SELECT country, COUNT(*) FROM customer GROUP BY country ORDER BY country", "de\t3\nfr\t2\n"},
		{"SELECT c.name, SUM(o.amount) FROM customer c JOIN orders o ON o.customer_id = c.id GROUP BY c.name ORDER " +
			"BY 2 DESC LIMIT 1", "eve\t17.50\n"},
		{"SELECT c.name, n.name FROM customer c JOIN country n ON n.code = c.country WHERE c.id IN (1, 2) " +
			"ORDER BY c.id", "ann\tGermany\nbob\tFrance\n"},
		{"SELECT DISTINCT country FROM customer ORDER BY country", "de\nfr\n"},
	} {
		if got := rows(t, d, c.q); got != c.want {
			t.Errorf("%s: got %q, want %q", c.q, got, c.want)
		}
	}
	res = run(t, d, "UPDATE customer SET name = UPPER(name) WHERE country = 'de'")
	if n, _ := res.RowsAffected(); n != 3 {
		t.Errorf("updated %d rows, want 3", n)
	}
	res = run(t, d, "DELETE FROM orders WHERE no = 2")
	if n, _ := res.RowsAffected(); n != 5 {
		t.Errorf("deleted %d rows, want 5", n)
	}
	p := b.open(t, "shop", "")
	if got := rows(t, p, "SELECT id, name FROM customer WHERE id IN (?, ?) ORDER BY id", 1,
		2); got != "1\tANN\n2\tbob\n" {
		t.Errorf("prepared over shards: %q", got)
	}
	for _, n := range []int{1, 3} {
		if got := rows(t, p, "SELECT id FROM customer ORDER BY id LIMIT ?, ?", n, 2); got != fmt.Sprintf("%d\n%d\n",
			n+1, n+2) {
			t.Errorf("prepared with LIMIT %d, 2: %q", n, got)
		}
		if got := rows(t, p, "SELECT country FROM customer UNION SELECT name FROM customer ORDER BY 1 LIMIT ?",
			n); strings.Count(got, "\n") != n {
			t.Errorf("prepared UNION with LIMIT %d: %q", n, got)
		}
	}
	run(t, p, "INSERT INTO orders VALUES (?, 9, 1)", 2.5) // a double: stored as 2
	if got := rows(t, p, "SELECT customer_id FROM orders WHERE no = 9") + rows(t, p,
		"SELECT no FROM orders WHERE customer_id = 2 AND no = 9"); got != "2\n9\n" {
		t.Errorf("a row inserted with 2.5: %q", got)
	}
	run(t, p, "DELETE FROM orders WHERE no = 9")
	if got := rows(t, p, "SELECT name FROM customer WHERE id = ?", 5); got != "EVE\n" {
		t.Errorf("prepared on one shard: %q", got)
	}
}

func (b *fixture) testAtomic(t *testing.T) {
	d := b.open(t, "shop", "interpolateParams=true")
	d.SetMaxOpenConns(1)
	total := func() string { return rows(t, d, "SELECT SUM(amount) FROM orders") }
	before := total()
	tx, err := d.Begin()
	if err != nil {
		t.Fatal(err)
	}
	for i := 1; i <= 5; i++ {
		run(t, tx, "UPDATE orders SET amount = amount + 10 WHERE customer_id = ? AND no = 1", i)
	}
	if err := tx.Rollback(); err != nil {
		t.Fatal(err)
	}
	if got := total(); got != before {
		t.Errorf("after rollback %q, want %q", got, before)
	}
	tx, err = d.Begin()
	if err != nil {
		t.Fatal(err)
	}
	for i := 1; i <= 5; i++ {
		run(t, tx, "UPDATE orders SET amount = amount + 10 WHERE customer_id = ? AND no = 1", i)
	}
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	if got := total(); got != "72.50\n" {
		t.Errorf("after commit %q", got)
	}
	b.waitRedoPurged(t)
}

func (b *fixture) testSession(t *testing.T) {
	d := b.open(t, "shop", "multiStatements=true")
	d.SetMaxOpenConns(1)
	run(t, d, "SET @a = 5, @b = CONCAT('x', 'y')")
	if got := rows(t, d, "SELECT @a + 1, @b, @c"); got != "6\txy\tNULL\n" {
		t.Errorf("user variables: %q", got)
	}
	run(t, d, "SET SESSION sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES')")
	if got := rows(t, d, `SELECT "name" FROM customer WHERE "id" = 2`); got != "bob\n" {
		t.Errorf("ansi quotes: %q", got)
	}
	if _, err := d.Exec("SET SESSION sql_mode = 'NONSENSE'"); err == nil || !strings.Contains(err.Error(), "1231") {
		t.Errorf("bad sql_mode: %v", err)
	}
	if _, err := d.Exec("SELECT * FROM _pelorus.redo"); err == nil || !strings.Contains(err.Error(), "PLR1407") {
		t.Errorf("sidecar: %v", err)
	}
	if _, err := d.Exec("INSERT INTO _pelorus.redo (txn_id) VALUES ('x')"); err == nil ||
		!strings.Contains(err.Error(), "PLR") {
		t.Errorf("sidecar write: %v", err)
	}
	if got := rows(t, d, "SHOW DATABASES LIKE 'sh%'"); got != "shop\n" {
		t.Errorf("databases: %q", got)
	}
	if got := rows(t, d, "SELECT CAST('7x' AS SIGNED)"); got != "7\n" {
		t.Errorf("cast: %q", got)
	}
	if got := rows(t, d, "SHOW WARNINGS"); !strings.Contains(got, "1292") {
		t.Errorf("warnings: %q", got)
	}
	run(t, d, "SET autocommit = 0")
	run(t, d, "UPDATE customer SET name = 'zzz' WHERE id = 2")
	run(t, d, "ROLLBACK")
	if got := rows(t, d, "SELECT name FROM customer WHERE id = 2"); got != "bob\n" {
		t.Errorf("after rollback: %q", got)
	}
	run(t, d, "SET autocommit = 1")
	r, err := d.Query("SELECT 1; SELECT 2; SELECT name FROM customer WHERE id = 2")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	n := 1
	for r.NextResultSet() {
		n++
	}
	if n != 3 || r.Err() != nil {
		t.Errorf("%d results: %v", n, r.Err())
	}
}
