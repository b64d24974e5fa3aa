package gateway

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	rpc "connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestCatalog(t *testing.T) {
	t.Parallel()
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.keepPlacements(t)
		t.Run("contents", b.catalogContents)
		t.Run("other gateway", b.catalogOfOtherGateway)
		t.Run("direct changes", b.catalogDirectChanges)
		t.Run("many parameters", b.manyParameters)
		t.Run("drift", b.catalogDrift)
		t.Run("keys", b.catalogKeys)
		t.Run("lookups", b.catalogLookups)
		t.Run("servers down", b.catalogServersDown)
		t.Run("many tables", b.catalogManyTables)
	})
}

// schemaOf returns the schema with which the gateway would plan a statement, or nil.
func (b *fixture) schemaOf(keyspace string) *catalog.Database {
	_ = b.gw.schemas.Load(context.Background(), keyspace, false) // the result is nil after an error
	return b.gw.targets.Current().Catalog.Database(keyspace)
}

func awaitCatalog(t *testing.T, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if err := retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) { return done(), nil }); err != nil {
		t.Fatalf("waiting for %s: %v", what, err)
	}
}

// peerGateway starts another gateway on the same topology.
func (b *fixture) peerGateway(t *testing.T) *fixture {
	t.Helper()
	return b.peerGatewayWith(t, b.gw.cfg)
}

// peerGatewayWith is like peerGateway with another configuration.
func (b *fixture) peerGatewayWith(t *testing.T, cfg Config) *fixture {
	t.Helper()
	return b.peerGatewayOn(t, cfg, b.gw.topo)
}

// peerGatewayOn is like peerGatewayWith for a gateway with its own connection to the topology.
func (b *fixture) peerGatewayOn(t *testing.T, cfg Config, top *topo.Topo) *fixture {
	t.Helper()
	cfg.Listen, cfg.HTTP = "127.0.0.1:"+strconv.Itoa(servers.FreePort(t)),
		"127.0.0.1:"+strconv.Itoa(servers.FreePort(t))
	peer := &fixture{gw: newGateway(cfg, b.gw.creds, top, b.gw.log), addr: cfg.Listen, done: make(chan error, 1)}
	go func() { peer.done <- peer.gw.run(t.Context()) }()
	t.Cleanup(func() { <-peer.done })
	peer.waitReady(t)
	return peer
}

func (b *fixture) catalogContents(t *testing.T) {
	c := b.dial(t, "main")
	const text = `'it''s \\ é€'`
	mustExec(t, c, "CREATE TABLE parent (a int, b int, PRIMARY KEY (b, a))")
	mustExec(t, c,
		"CREATE TABLE child (id int unsigned AUTO_INCREMENT PRIMARY KEY, a int DEFAULT -5, b int INVISIBLE, "+
			"s varchar(30) COLLATE utf8mb4_bin NOT NULL DEFAULT "+text+", x varchar(30) DEFAULT (CONCAT("+
			text+", 1)), "+
			"g varchar(60) AS (CONCAT(s, "+text+")) STORED, e enum('a', "+text+
			") DEFAULT 'a', bin varbinary(3) DEFAULT 'ab', "+
			"bits bit(3) DEFAULT 5, at datetime(3) DEFAULT NOW(3) ON UPDATE NOW(3), UNIQUE KEY u (s(3), a), "+
			"CONSTRAINT fk FOREIGN KEY (b, a) REFERENCES parent (b, a) ON DELETE CASCADE)")
	mustExec(t, c, "CREATE VIEW v (n, m) AS SELECT x, "+text+" FROM child")
	mustExec(t, c, "CREATE TRIGGER tr BEFORE UPDATE ON child FOR EACH ROW SET NEW.s = "+text)
	mustExec(t, c, "CREATE FUNCTION f(n int) RETURNS char(9) DETERMINISTIC RETURN "+text)
	mustExec(t, c, "INSERT INTO child () VALUES ()")
	same := func(got any, want string) {
		t.Helper()
		if fmt.Sprint(got) != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
	db := b.schemaOf("main")
	child, f := db.Table("child"), db.Function("F")
	for _, name := range []string{"a", "s", "x", "g", "e", "bin", "bits"} {
		col := child.Column(name)
		expect(t, c, "SELECT "+name+" = "+col.Default+col.Generated+" FROM child", "1")
		same(col.DefaultIsExpr, strconv.FormatBool(name == "x"))
	}
	same([]any{child.AutoIncrement().Unsigned, child.Column("b").Invisible, child.Column("g").Stored},
		"[true true true]")
	same(child.Column("at").OnUpdate, "CURRENT_TIMESTAMP(3)")
	same(child.Column("e").Values, `[a it's \ é€]`)
	same(child.Indexes[:2],
		"[{PRIMARY true BTREE [{id 0  false  }] false false} "+
			"{u true BTREE [{s 3  false  } {a 0  false  }] false false}]")
	same([]any{child.ForeignKeys[0].ParentColumns, child.ForeignKeys[0].OnDelete}, "[[b a] CASCADE]")
	same(child.Triggers[0].Body, "SET NEW.s = "+text)
	same([]any{f.Body, f.Returns.SQL, f.Params[0].Base}, "[RETURN "+text+" char(9) int]")
	expect(t, c, "SELECT COUNT(*) FROM (SELECT * FROM v UNION "+db.Table("v").View.Definition+") d", "1")

	// Each statement changes an object that it does not name.
	mustExec(t, c, "ALTER TABLE child MODIFY x varchar(40)")
	same(b.schemaOf("main").Table("v").Column("n").SQL, "varchar(40)")
	mustExec(t, c, "RENAME TABLE parent TO mother")
	same(b.schemaOf("main").Table("child").ForeignKeys[0].ParentTable, "mother")
	mustExec(t, c, "DROP TRIGGER tr")
	same(b.schemaOf("main").Table("child").Triggers, "[]")
	mustExec(t, c, "DROP TABLE child, mother")
	same(len(b.schemaOf("main").Tables()), "1")
}

func (b *fixture) catalogOfOtherGateway(t *testing.T) {
	peer, c := b.peerGateway(t), b.dial(t, "shop")
	mustExec(t, c, "CREATE TABLE raw (k varbinary(9))")
	// Only the catalog knows a view, and the peer has not used the keyspace yet.
	mustExec(t, c, "CREATE VIEW raw_keys AS SELECT k FROM raw")
	explained, err := insightService{peer.gw}.Explain(t.Context(), rpc.NewRequest(&gatewayv1.ExplainRequest{
		Query: &controlv1.ExplainQueryRequest{Keyspace: new("shop"), Sql: new("SELECT k FROM raw_keys")},
	}))
	if err != nil || explained.Msg.GetPlan() == nil {
		t.Errorf("an idle gateway cannot explain a query of a view: %v, %v", explained, err)
	}
	mustExec(t, c, "DROP VIEW raw_keys")
	for _, name := range []string{"a", "b", "c"} {
		mustExec(t, c, "ALTER TABLE raw ADD "+name+" int")
		if table := peer.schemaOf("shop").Table("raw"); table.Column(name) == nil || table.Drift != nil {
			t.Errorf("column %s was acknowledged before the other gateway knew it", name)
		}
	}
}

func (b *fixture) catalogDirectChanges(t *testing.T) {
	testenv.Require(t, testenv.Full)
	direct := b.direct(t, 0, "main")
	has := func(column string) func() bool {
		return func() bool { return b.schemaOf("main").Table("outside").Column(column) != nil }
	}
	run(t, direct, "CREATE TABLE outside (a int)")
	awaitCatalog(t, "CREATE", has("a"))
	run(t, direct, "DROP TABLE outside; CREATE TABLE outside (b int)")
	awaitCatalog(t, "a replaced table", has("b"))

	// The counters do not change when a blocked statement finally ends.
	release, done := b.holdLock(t, "main", "SELECT * FROM outside"), make(chan error)
	go func() {
		_, err := direct.Exec("ALTER TABLE outside ADD c int")
		done <- err
	}()
	awaitCatalog(t, "the lock wait", func() bool {
		return rows(t, direct, "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'ALTER%'") != ""
	})
	run(t, direct, "CREATE TABLE marker (a int)")
	awaitCatalog(t, "a poll during the ALTER", func() bool { return b.schemaOf("main").Table("marker") != nil })
	release()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	awaitCatalog(t, "the end of the ALTER", has("c"))
}

func (b *fixture) catalogDrift(t *testing.T) {
	c, second := b.dial(t, "shop"), b.dial(t, "shop:80-")
	mustExec(t, c, "CREATE TABLE sbtest1 (id bigint PRIMARY KEY, v int)")
	mustExec(t, c, "INSERT INTO sbtest1 (id, v) VALUES (1, 1), (4, 4)")
	expect(t, c, "SELECT * FROM sbtest1 ORDER BY id", "1|1 4|4")
	mustExec(t, second, "ALTER TABLE sbtest1 ADD extra int FIRST")
	for _, q := range []string{
		"SELECT * FROM sbtest1 ORDER BY id", "SELECT * FROM sbtest1 WHERE id IN (1, 4)", "UPDATE sbtest1 SET extra = 1",
		"INSERT INTO sbtest1 VALUES (1, 6, 6)",
	} {
		if _, err := c.Exec(t.Context(), q); err == nil ||
			!strings.Contains(err.Error(), "extra is missing on shard -80") {
			t.Errorf("%s: %v", q, err)
		}
	}
	expect(t, c, allRows, "1|1 4|4")
	expect(t, c, "SELECT * FROM sbtest1 WHERE id = 1", "1|1")
	expect(t, c, "SHOW PELORUS DRIFT",
		"shop|table|sbtest1|column extra is missing on shard -80, compared with shard 80-")
	mustExec(t, second, "ALTER TABLE sbtest1 DROP extra, MODIFY v bigint")
	mustExec(t, c, "INSERT INTO sbtest1 VALUES (2, 2), (6, 6)")
	mustExec(t, c, "DELETE FROM sbtest1 WHERE id IN (2, 6)")
	mustExec(t, second, "ALTER TABLE sbtest1 MODIFY v int")
	expect(t, c, "SHOW PELORUS DRIFT", "")
	expect(t, c, "SELECT * FROM sbtest1", "1|1 4|4")

	// The plan is cached, and the gateway has probably not noticed the change.
	run(t, b.direct(t, 1, "shop"), "ALTER TABLE sbtest1 MODIFY v int FIRST; UPDATE sbtest1 SET v = 5")
	if _, got, err := c.QueryAll(t.Context(), "SELECT * FROM sbtest1"); err == nil && string(got[1][0]) != "4" {
		t.Errorf("rows of different shapes were mixed: %q", got)
	}
}

// catalogKeys reuses the same statements with different column types, so stale plans would fail.
func (b *fixture) catalogKeys(t *testing.T) {
	c, db := b.dial(t, "shop"), b.open(t, "shop", "")
	mustExec(t, c, "CREATE TABLE item (k int)")
	prepared, err := db.Prepare("SELECT COUNT(*) FROM item WHERE k = ?")
	if err != nil {
		t.Fatal(err)
	}
	defer prepared.Close()
	for _, x := range [][]string{ // type, inserted value, equal values
		{"bigint", "'0#'", "' #'", "#", "#.0", "#e0", "0x0#", "'#x'"},
		{"decimal(5,2)", "#.004", "'#'", "#"},
		{"char(5) COLLATE utf8mb4_bin", "'0# '", "'0#'", "#"},
		{"varchar(5) COLLATE utf8mb4_general_ci", "'a#'", "'A#'"},
		{"binary(2)", "#", "x'3#00'"},
		{"date", "'24-1-#'", "'2024-01-0#'", "2024010#", "DATE '2024-01-0#'"},
	} {
		mustExec(t, c, "DROP TABLE IF EXISTS item")
		mustExec(t, c, "CREATE TABLE item (k "+x[0]+")")
		for n := 1; n <= 6; n++ {
			fill := strings.NewReplacer("#", strconv.Itoa(n)).Replace
			mustExec(t, c, fill("INSERT INTO item (k) VALUES ("+x[1]+")"))
			mustExec(t, c, fill("INSERT INTO item (k) VALUES ("+x[1]+"), ("+x[1]+")"))
			for _, v := range x[2:] {
				expect(t, c, fill("SELECT COUNT(*) FROM item WHERE k = "+v), "3")
				expect(t, c, fill("SELECT COUNT(*) FROM item WHERE k IN ("+v+", "+v+")"), "3")
				count := 0
				if v[0] == '\'' {
					if err := prepared.QueryRow(fill(strings.Trim(v, "'"))).Scan(&count); err != nil || count != 3 {
						t.Errorf("%s: parameter %s finds %d rows, %v", x[0], fill(v), count, err)
					}
				}
			}
		}
	}
	mustExec(t, c, "DROP TABLE IF EXISTS item")
	mustExec(t, c, "CREATE TABLE item (k varchar(5) COLLATE utf8mb4_bin)")
	latin1 := b.dial(t, "shop")
	mustExec(t, latin1, "SET NAMES latin1")
	for n := range 6 {
		mustExec(t, c, fmt.Sprintf("INSERT INTO item (k) VALUES ('é%d')", n))
		mustExec(t, latin1, fmt.Sprintf("INSERT INTO item (k) VALUES ('\xe9%d')", n))
		mustExec(t, latin1, fmt.Sprintf("INSERT INTO item (k) VALUES (_utf8mb4'é%d')", n))
		expect(t, c, fmt.Sprintf("SELECT COUNT(*) FROM item WHERE k = 'é%d'", n), "3")
		expect(t, latin1, fmt.Sprintf("SELECT COUNT(*) FROM item WHERE k = _utf8mb4'é%d'", n), "3")
	}
}

func (b *fixture) catalogLookups(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "ALTER VSCHEMA ON badge ADD VINDEX hash(id)")
	mustExec(t, c, "CREATE TABLE badge (id int PRIMARY KEY, code int, name varchar(9), day date)")
	for column, typ := range map[string]string{"code": "bigint", "name": "varchar(9)", "day": "varbinary(20)"} {
		fill := strings.NewReplacer("#", column).Replace
		mustExec(t, c, fill("ALTER VSCHEMA ON by_# ADD VINDEX xxhash(#)"))
		mustExec(t, c, fill("CREATE TABLE by_# (# "+typ+", ksid varbinary(16))"))
		mustExec(t, c, fill("ALTER VSCHEMA ON badge ADD VINDEX #_idx(#) USING lookup "+
			"WITH owner=badge, table=`shop.by_#`, from=#, to=ksid"))
	}
	for n := 1; n <= 8; n++ {
		fill := strings.NewReplacer("#", strconv.Itoa(n)).Replace
		mustExec(t, c, fill("INSERT INTO badge (id, code, name, day) VALUES (#, '0#', 'Ann#', '24-1-#')"))
		for _, where := range []string{
			"code = #", "code = #.0", "code = 0x0#", "code = '#x'", "name = 'ANN#'", "day = 2024010#",
		} {
			expect(t, c, fill("SELECT id FROM badge WHERE "+where), fill("#"))
		}
	}
	mustExec(t, c, "DELETE FROM badge")
	for _, table := range []string{"by_code", "by_name", "by_day"} {
		expect(t, c, "SELECT COUNT(*) FROM "+table, "0")
	}
}

// catalogServersDown adds a keyspace with another database name. One shard is down, and the other
// has only a replica until it is promoted.
func (b *fixture) catalogServersDown(t *testing.T) {
	ctx, top, dead := t.Context(), b.gw.topo, servers.FreePort(t)
	run(t, b.direct(t, 0, ""), "CREATE DATABASE real_name; CREATE TABLE real_name.t (a int)")
	errs := []error{top.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("frail"), DbName: new("real_name")})}
	for i, port := range []int{dead, dead, b.servers[0].Port} {
		shard, uid := []string{"-80", "80-", "-80"}[i], uint32(200+i)
		if port == dead {
			errs = append(errs, top.CreateShard(ctx, &topov1.Shard{
				Keyspace: new("frail"), Name: &shard, Term: new(uint64(1)), Primary: new(topo.Alias("zone1", uid)),
				Serving: new(true),
			}))
		}
		errs = append(errs, top.CreateTablet(ctx, &topov1.Tablet{
			Alias: new(topo.Alias("zone1", uid)), Cell: new("zone1"), Uid: &uid, Keyspace: new("frail"), Shard: &shard,
			Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum(), Host: new("127.0.0.1"), MysqlPort: new(uint32(port)),
		}))
	}
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	awaitCatalog(t, "the replica's schema", func() bool { return b.schemaOf("frail").Table("t") != nil })
	if err := top.UpdateShard(ctx, "frail", "-80", func(s *topov1.Shard) error {
		s.Term, s.Primary = new(uint64(2)), new(topo.Alias("zone1", 202))
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	mustExec(t, b.dial(t, "frail:-80"), "ALTER TABLE t ADD b int")
	if b.schemaOf("frail").Table("t").Column("b") == nil {
		t.Error("DDL on the new primary was not loaded")
	}
}

func (b *fixture) catalogManyTables(t *testing.T) {
	testenv.Require(t, testenv.Long)
	const tables = 2000
	direct := connect(t, b.servers[0].Addr, "main")
	for i := range tables {
		mustExec(t, direct, fmt.Sprintf("CREATE TABLE many%d (id int PRIMARY KEY, s text) ENGINE = MyISAM", i))
	}
	awaitCatalog(t, "all tables", func() bool { return len(b.schemaOf("main").Tables()) >= tables })
	for i, c := range []*client.Conn{b.dial(t, "main"), direct} {
		began := time.Now()
		for range 20 {
			mustExec(t, c, "CREATE TABLE churn (a int)")
			mustExec(t, c, "ALTER TABLE churn ADD b int")
			mustExec(t, c, "DROP TABLE churn")
		}
		t.Logf("%s: %v per statement", []string{"gateway", "direct"}[i], time.Since(began)/60)
	}
}
