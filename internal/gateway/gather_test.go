package gateway

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/orders"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// twin sends statements to the sharded keyspace and to a single server.
type twin struct {
	t               *testing.T
	sharded, single *client.Conn
}

func (b *fixture) twin(t *testing.T) twin {
	return twin{t, b.dial(t, "shop"), connect(t, b.servers[1].Addr, "main")} // no keyspace uses this database
}

func (w twin) exec(statements ...string) {
	w.t.Helper()
	for _, sql := range statements {
		mustExec(w.t, w.single, sql)
		mustExec(w.t, w.sharded, sql)
	}
}

// same compares the responses to queries that must succeed. The prefix "@exec " prepares a query.
func (w twin) same(queries ...string) {
	w.t.Helper()
	for _, sql := range queries {
		want, err := w.response(w.single, sql)
		if err != nil {
			w.t.Fatalf("%s: %v", sql, err)
		}
		got, err := w.response(w.sharded, sql)
		if err != nil {
			w.t.Errorf("%s: %v", sql, err)
			continue
		}
		for i := range min(len(got), len(want)) {
			if got[i] != want[i] {
				w.t.Errorf("%s\n got %.400q\nwant %.400q", sql, got[i], want[i])
				break
			}
		}
	}
}

func (w twin) response(c *client.Conn, sql string) (lines []string, err error) {
	ctx := w.t.Context()
	var rows *client.Rows
	if text, prepared := strings.CutPrefix(sql, "@exec "); prepared {
		rows, err = c.QueryExactFloats(ctx, []byte(text))
	} else {
		rows, err = c.Query(ctx, sql)
	}
	if err != nil {
		return nil, err
	}
	for rows.Next() {
		lines = append(lines, string(rows.Raw()))
	}
	for _, c := range rows.Columns() {
		lines = append(lines, fmt.Sprint(c.Name, " type ", c.Type, c.Charset, c.Unsigned(),
			strings.Contains(c.Table+c.OrgTable, "_pelorus")))
	}
	return append(lines, fmt.Sprint("warnings ", rows.OK().Warnings)), rows.Close()
}

// TestGather tests queries that a server finishes from temporary tables.
func TestGather(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) {
			c.PoolSize, c.PoolWait, c.GatherConcurrency, c.GatherRows = 2, time.Minute, 3, 60_000
		})
		w := b.twin(t)
		w.exec("CREATE TABLE item (k int PRIMARY KEY, v int NOT NULL, s varchar(9) COLLATE "+
			"utf8mb4_unicode_ci, KEY (v))",
			`INSERT INTO item (k, v, s) VALUES (1,2,'a'), (2,3,'a\t'), (3,4,'a \n'), (4,5,'a b'), (5,6,'A '), (6,7,''), `+
				`(7,8,'\t'), (8,9,NULL), (9,20,'a  \t'), (10,2,'a\n')`)
		t.Run("values", b.gatherValues)
		t.Run("session", b.gatherSession)
		t.Run("servers", b.gatherServers)
		t.Run("kill", b.gatherKill)
		t.Run("orders", b.gatherOrders)
	})
}

const gatherJoin = "SELECT a.k, b.v, SUM(b.k) OVER () AS n FROM item a JOIN item b ON b.k = a.v ORDER BY a.k"

// addFoldingZone adds the time zone Fold, whose clocks go back at 01:00 UTC on 2020-10-25.
func (b *fixture) addFoldingZone(t *testing.T) {
	for i := range b.servers {
		mustExec(t, connect(t, b.servers[i].Addr, "mysql"), "REPLACE INTO time_zone VALUES (9000, 'N');"+
			"REPLACE INTO time_zone_name VALUES ('Fold', 9000);"+
			"REPLACE INTO time_zone_transition_type VALUES (9000, 0, 3600, 0, 'W'), (9000, 1, 7200, 1, 'S');"+
			"REPLACE INTO time_zone_transition VALUES (9000, 1585443600, 1), (9000, 1603587600, 0)")
	}
}

func (b *fixture) gatherValues(t *testing.T) {
	columns := [][]string{ // a type, then its values
		{"float", "1000001", "1000002", "3.40282346e38", "1e-45"}, {"float(7,3)", "1.234"},
		{"double", "1234567890123456.7e0", "-2.2250738585072014e-308", "1.7976931348623157e308", "0.1e0 + 0.2e0"},
		{"decimal(65,30)", "-" + strings.Repeat("9", 35) + "." + strings.Repeat("1", 30)},
		{"bigint unsigned", "18446744073709551615"}, {"int(5) zerofill", "8"}, {"year", "0", "2155"},
		{"bit(64)", "0", "18446744073709551615"}, {"enum('2','1','','a''\\\\')", "1", "2", "3", "4", "'bad'"},
		{"enum('😀','😁','?') COLLATE utf8mb4_bin", "2", "1", "3"}, {"set('b','é') CHARSET latin1", "0", "3", "2"},
		{"date", "0", "'2020-02-31'", "'2020-00-00'"}, {"datetime(6)", "0", "'9999-12-31 23:59:59.999999'"},
		{"time(2)", "'-838:59:59'", "'-00:00:00.01'"},
		{"timestamp(3) NULL", "0", "'2020-10-25 01:30:00.5'", "'2020-10-25 00:30:00.5'"},
		{"varchar(60) CHARSET utf8mb4", "''", "'😀 '", `REPEAT('\\''\0é', 12)`},
		{"varchar(60) CHARSET sjis", "REPEAT(x'955c', 30)"}, {"char(3) CHARSET utf16", "'😀a'"},
		{"text CHARSET latin1", "x'81e9'"}, {"binary(3)", "x'ff'"}, {"blob", "''", "REPEAT(x'e05cf027ff', 30)"},
		{"geometry", "POINT(1, 2)", "ST_GeomFromText('LINESTRING(1 2, 3 4)', 4326)"},
		{"json", "'null'", `'{"é😀": [1, "\\"\\u0000"]}'`, "JSON_ARRAY(1.50, 0.1e0 + 0.2e0, JSON_OBJECT('d', " +
			"DATE'2020-01-01', 'e', JSON_ARRAY(TIME'1:2:3', x'41', TRUE, NULL)), CAST(1 AS UNSIGNED), '2020-01-01')"},
	}
	json := fmt.Sprint("c", len(columns)-1)
	if b.flavor == servers.MariaDB {
		columns = append(columns, []string{"uuid", "'123e4567-e89b-12d3-a456-426655440000'"},
			[]string{"inet6", "'::1'"})
	} else if servers.HasVectors(b.servers[0].Version) {
		columns = append(columns, []string{"vector(2)", "STRING_TO_VECTOR('[1.5, 2]')"})
	}
	b.addFoldingZone(t)
	w, definition := b.twin(t), ""
	for i, c := range columns {
		definition += fmt.Sprintf(", c%d %s", i, c[0])
	}
	w.exec("SET sql_mode = 'ALLOW_INVALID_DATES', time_zone = '+00:00'",
		"CREATE TABLE sbtest1 (id int PRIMARY KEY, big longblob"+definition+")",
		"INSERT INTO sbtest1 (id) VALUES (2), (3), (4), (5), (6), (7)")
	for i, c := range columns {
		for j, v := range c[1:] {
			w.exec(fmt.Sprintf("UPDATE sbtest1 SET c%d = %s WHERE id = %d", i, v, j+2))
		}
	}
	for _, settings := range []string{
		"time_zone = 'Fold'", "NAMES latin1, sql_select_limit = 4", "NAMES koi8r", "character_set_results = NULL",
		"sql_mode = 'TRADITIONAL,ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH'",
	} {
		t.Run(settings, func(t *testing.T) {
			w := b.twin(t)
			w.exec("SET " + settings)
			const from = " FROM sbtest1 WHERE id >= (SELECT MIN(v) FROM item) ORDER BY id"
			for i := range columns {
				w.same(fmt.Sprintf("SELECT c%[1]d, HEX(c%[1]d)"+from, i))
			}
			w.same("@exec SELECT *"+from, "@exec SELECT c0 FROM sbtest1 ORDER BY id",
				"SELECT c0 + 0, c8 + 0, UNIX_TIMESTAMP(c14)"+from, "SELECT COUNT(DISTINCT c0) FROM sbtest1",
				fmt.Sprintf("SELECT JSON_ARRAY(%[1]s), JSON_TYPE(JSON_EXTRACT(%[1]s, '$[2].d')), "+
					"JSON_TYPE(JSON_EXTRACT(%[1]s, '$[3]')), JSON_TYPE(JSON_EXTRACT(%[1]s, '$[4]'))"+from, json))
		})
	}
	// Text that the gateway derives from a binary double must equal the server's text.
	const large = "SELECT c2 FROM sbtest1 WHERE id = 2"
	expect(t, w.single, large, "1234567890123456.8")
	expect(t, w.sharded, "@exec "+large, "1234567890123456.8")
	w.exec("UPDATE sbtest1 SET big = REPEAT(x'00275c', 3500000) WHERE id IN (3, 4)")
	w.same("SELECT CRC32(CONCAT(big, k)) FROM sbtest1 JOIN item ON v = id ORDER BY k")
}

func (b *fixture) gatherSession(t *testing.T) {
	w := b.twin(t)
	w.same("SELECT k FROM item ORDER BY s, k", "SELECT COUNT(DISTINCT s), MIN(s), MAX(s) FROM item",
		"SELECT SUM(k / 7) * 7 FROM item", "SELECT v, v FROM item UNION SELECT k, 0 FROM item ORDER BY 1, 2",
		"SELECT a.k, b.k FROM item a LEFT JOIN item b ON b.k = a.v ORDER BY a.k",
		"SELECT a.k, b.k FROM item a JOIN item b ON b.s = a.s WHERE a.k = 1 ORDER BY b.k",
		"SELECT a.k / (b.k - a.v) FROM item a JOIN item b ON b.k = a.v", "@exec "+gatherJoin)
	for sql, found := range map[string]string{
		gatherJoin + " LIMIT 2, 3": "5", "SELECT k FROM item ORDER BY k LIMIT 2, 2": "4",
		strings.Replace(gatherJoin, "SELECT", "SELECT SQL_CALC_FOUND_ROWS", 1) + " LIMIT 1": "9",
	} {
		w.same(sql)
		expect(t, w.sharded, "SELECT FOUND_ROWS()", found)
	}
	for _, step := range []string{
		"BEGIN", "UPDATE item SET v = v + 1", "ROLLBACK", "START TRANSACTION READ ONLY", "COMMIT",
		"SET SESSION TRANSACTION READ ONLY", "SET SESSION TRANSACTION READ WRITE", "SET autocommit = 0",
		"SET autocommit = 1", "LOCK TABLES item a WRITE, item b READ", "UNLOCK TABLES",
	} {
		w.exec(step)
		w.same(gatherJoin, gatherJoin, gatherJoin) // the third reuses a scratch connection
	}
	cols, _, err := w.sharded.QueryAll(t.Context(), "SELECT k AS x FROM item a WHERE v > (SELECT AVG(v) FROM item)")
	if err != nil ||
		fmt.Sprint([]string{cols[0].Schema, cols[0].Table, cols[0].OrgTable, cols[0].OrgName}) != "[shop a item k]" ||
		cols[0].Flags&wire.FlagPrimaryKey == 0 {
		t.Errorf("metadata: %+v, %v", cols, err)
	}
	if got := runLine(w.sharded, "EXPLAIN ANALYZE FORMAT=PELORUS "+gatherJoin); !strings.Contains(got,
		"(rows=9 time=") {
		t.Errorf("EXPLAIN ANALYZE returned %s", got)
	}
	st, err := w.sharded.Prepare(t.Context(), strings.Replace(gatherJoin, "ORDER", "WHERE a.k > ? ORDER", 1))
	if err != nil {
		t.Fatal(err)
	}
	rows, err := st.OpenCursor(t.Context(), wire.Param{Type: wire.TypeTiny, Raw: []byte{7}})
	if err != nil {
		t.Fatal(err)
	}
	cols = rows.Columns()
	if err = rows.Close(); err == nil {
		rows, err = st.Fetch(t.Context(), 10, cols)
	}
	if err != nil {
		t.Fatal(err)
	}
	if got := formatResults(rows); !strings.Contains(got, "ok rows 2 ") {
		t.Errorf("the cursor returned %s", got)
	}
	w.exec("SET @x = 3", "CREATE TEMPORARY TABLE main.picked (k int, f float)", "BEGIN",
		"INSERT INTO main.picked VALUES (1, 1000001), (4, 2)")
	const temporary = "SELECT i.v + p.f + @x FROM main.picked p JOIN item i ON i.k = p.k ORDER BY 1"
	w.same(temporary, "@exec "+temporary)
	w.exec("ROLLBACK", "START TRANSACTION READ ONLY")
	expect(t, w.sharded, temporary, "error 1792") // the session must survive
	w.exec("COMMIT")
	w.same(temporary)
}

// gatherServers checks that gathering writes no binary log, works on restricted servers and shares
// small pools.
func (b *fixture) gatherServers(t *testing.T) {
	position, restrict := "SELECT @@gtid_binlog_pos",
		"SET GLOBAL innodb_force_primary_key = %[1]d, GLOBAL read_only = %[1]d"
	if b.flavor == servers.MySQL {
		position = "SELECT @@GLOBAL.gtid_executed"
		restrict = "SET GLOBAL sql_require_primary_key = %[1]d, GLOBAL super_read_only = %[1]d, GLOBAL " +
			"read_only = %[1]d"
	}
	var wg sync.WaitGroup
	for range 12 {
		w := b.twin(t)
		wg.Go(func() { w.same(gatherJoin, gatherJoin, gatherJoin) })
	}
	wg.Wait()
	w := b.twin(t)
	w.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT") // the gateway opens no connections to a read-only primary
	for _, s := range b.servers {
		c := connect(t, s.Addr, "")
		before := runLine(c, position)
		w.same(gatherJoin, gatherJoin)
		if after := runLine(c, position); after != before {
			t.Errorf("the position changed from %s to %s", before, after)
		}
		mustExec(t, c, fmt.Sprintf(restrict, 1))
		defer mustExec(t, c, fmt.Sprintf(restrict, 0))
	}
	for _, p := range b.gw.targets.Pools() {
		p.DropIdle()
	}
	w.same(gatherJoin, "SELECT v, RANK() OVER (ORDER BY COUNT(*)) FROM item GROUP BY v ORDER BY 2, v")
}

func (b *fixture) gatherKill(t *testing.T) {
	const slow = "SELECT SLEEP(600 + a.k + b.k) FROM item a JOIN item b ON b.k = a.v"
	const running = "SELECT 1 FROM information_schema.processlist WHERE state = 'User sleep'"
	direct := []*client.Conn{connect(t, b.servers[0].Addr, ""), connect(t, b.servers[1].Addr, "")}
	await := func(query string, want bool) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; <-time.After(20 * time.Millisecond) {
			if (strings.Count(runLine(direct[0], query)+runLine(direct[1], query), "ok rows 0 ") < 2) == want {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s: want rows: %t", query, want)
			}
		}
	}
	for _, kill := range []string{"KILL QUERY ", "KILL "} {
		c, done := b.dial(t, "shop"), make(chan string)
		go func() { done <- runLine(c, slow) }()
		await(running, true)
		mustExec(t, b.dial(t, "shop"), fmt.Sprint(kill, c.ConnectionID()))
		if got := <-done; !strings.Contains(got, "error") {
			t.Errorf("%s: the query returned %s", kill, got)
		}
		await(running, false)
	}
	w := b.twin(t)
	if _, err := w.sharded.Exec(t.Context(), "SELECT ~a.k * b.k FROM item a JOIN item b ON b.k = a.v"); err == nil ||
		!strings.Contains(err.Error(), "out of range") || strings.Contains(err.Error(), "_pelorus") {
		t.Errorf("overflow: %v", err)
	}
	const overflow = "SELECT ~a.k * b.k FROM item a JOIN item c ON c.k = a.k JOIN item b ON b.k = c.v"
	if _, err := w.sharded.Exec(t.Context(), overflow); err == nil || !strings.Contains(err.Error(), "`a`.`k`") {
		t.Errorf("overflow in a join: %v", err)
	}
	if b.flavor == servers.MySQL {
		await("SELECT 1 FROM information_schema.innodb_temp_table_info", false)
	}
	w.same(gatherJoin, gatherJoin)
}

func (b *fixture) gatherOrders(t *testing.T) {
	w := b.twin(t)
	for sql := range orders.Load(12_000, testenv.Rand(t).Uint64()) {
		w.exec(sql)
	}
	for _, sql := range append(orders.Queries(), orders.SelectiveJoin(7),
		// Exceeds a Join.
		"SELECT l.*, p.name FROM line l JOIN product p ON p.id = l.product_id ORDER BY l.sale_id, l.pos",
		"SELECT COUNT(*), SUM(a.qty * b.qty) FROM line a JOIN line b ON a.product_id = b.sale_id") {
		w.same(sql, "@exec "+sql)
	}
	// More keys than one batch holds, and two lists of keys for one index.
	w.exec("CREATE TABLE word (k varchar(20) PRIMARY KEY, n int, m int, KEY (n, m))",
		"INSERT INTO word (k, n, m) SELECT CONCAT('é', sale_id * 4 + pos), sale_id * 4 + pos, sale_id FROM line")
	w.same("SELECT COUNT(*), SUM(a.m * b.n) FROM word a JOIN word b ON b.n = a.n AND b.m = a.m")
	// A selective join must not read whole tables.
	profile := runLine(w.sharded, "EXPLAIN ANALYZE FORMAT=PELORUS "+orders.SelectiveJoin(7))
	if !strings.Contains(profile, "keys=") || regexp.MustCompile(`rows=\d\d`).MatchString(profile) {
		t.Errorf("the selective join ran as %s", profile)
	}
	const tooLarge = "SELECT RANK() OVER (ORDER BY a.price + b.price + c.price) FROM line a " +
		"JOIN line b ON b.sale_id = a.sale_id JOIN line c ON c.sale_id = a.sale_id"
	for _, step := range []string{"BEGIN", "COMMIT"} {
		w.exec(step)
		if _, err := w.sharded.Exec(t.Context(), tooLarge); err == nil ||
			!strings.Contains(err.Error(), "--gather-rows") {
			t.Errorf("after %s: %v, want the row limit", step, err)
		}
		w.same(gatherJoin)
	}
}
