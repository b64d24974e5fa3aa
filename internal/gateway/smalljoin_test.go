package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// TestSmallJoins compares joins without temporary tables with one server.
func TestSmallJoins(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.PoolSize = 2 })
		// The keys 1, 2 and 3 are on the first server, and 4 is on the second.
		b.twin(t).exec("CREATE TABLE item (k int PRIMARY KEY, v int NOT NULL, s varchar(9))",
			"CREATE TABLE orders (customer_id int, n int, ref int, s varchar(9), PRIMARY KEY (customer_id, n))",
			"INSERT INTO item VALUES (1,2,'a'), (2,3,'B'), (3,4,'c'), (4,5,'d'), (5,1,NULL)",
			"INSERT INTO orders VALUES (1,-10,4,'A'), (1,2,2,'b'), (1,-9,4,'a'), (1,10,NULL,NULL), (1,5,9,'z'), "+
				"(2,1,4,'d')")
		j := smallJoins{b, tally.New(t, tally.Of(b.servers[:]...)...)}
		t.Run("shapes", j.shapes)
		t.Run("offsets", j.offsets)
		t.Run("views", j.views)
		t.Run("limited groups", j.limitedGroups)
		t.Run("charsets", j.charsets)
		t.Run("statements", j.statements)
		t.Run("values", j.values)
		t.Run("multibyte groups", j.multibyteGroups)
		t.Run("multibyte keys", j.multibyteKeys)
		t.Run("repeated joins", j.repeatedJoins)
		t.Run("signs", j.signs)
		t.Run("expressions", func(t *testing.T) { j.expressions(t, flavor) })
		t.Run("nested limits", j.nestedLimits)
		t.Run("row versions", j.rowVersions)
		t.Run("growth", j.growth)
	})
}

type smallJoins struct {
	*fixture
	meter *tally.Meter
}

// same is twin.same, and also checks whether the queries have loaded temporary tables.
func (j smallJoins) same(w twin, wantsTables bool, queries ...string) {
	w.t.Helper()
	sent := j.meter.Count(w.t, func() { w.same(queries...) }).Statements(tally.Foreground, tally.Setup)
	at := slices.IndexFunc(sent, func(s tally.Statement) bool { return strings.Contains(s.SQL, " `_pelorus_g1_` AS ") })
	if at >= 0 && !wantsTables {
		w.t.Errorf("a temporary table was used for %s", sent[at].SQL)
	}
	if at < 0 && wantsTables {
		w.t.Errorf("no temporary table was used for %q", queries)
	}
}

const (
	smallJoin   = " FROM orders o JOIN item i ON i.k = o.ref WHERE o.customer_id = 1 "
	smallByText = " FROM orders o JOIN item i ON i.s = o.s WHERE o.customer_id = 1 "
)

func (j smallJoins) shapes(t *testing.T) {
	var queries []string
	for _, from := range []string{
		smallJoin, smallByText, strings.Replace(smallJoin, "JOIN", "LEFT JOIN", 1), smallJoin + "AND o.n > 99 ",
		strings.Replace(smallJoin, "WHERE", "LEFT JOIN item p ON p.k = i.v WHERE", 1),
	} {
		queries = append(queries, "SELECT *"+from+"ORDER BY o.n", "@exec SELECT i.s"+from+"ORDER BY i.v DESC, o.n",
			"SELECT i.k, i.s, COUNT(*) AS c"+from+"GROUP BY i.k ORDER BY c DESC, i.k",
			"SELECT i.s, SUM(o.n), MAX(o.n)"+from+"GROUP BY i.k HAVING COUNT(*) > 0 ORDER BY i.k",
			"SELECT i.s, COUNT(o.s)"+from+"GROUP BY i.s ORDER BY 1", "SELECT COUNT(*), AVG(i.v)"+from,
			"SELECT DISTINCT i.s"+from+"ORDER BY 1", "SELECT o.n, CONCAT(i.s, o.s)"+from+"ORDER BY o.n LIMIT 2")
	}
	queries = append(queries, "SELECT k FROM item WHERE NOT EXISTS (SELECT 1 FROM orders WHERE ref = k) ORDER BY k",
		"SELECT o.n / (i.k - o.ref)"+smallJoin)
	w := j.twin(t)
	const write = "COMMIT; BEGIN; UPDATE item SET v = v + 1"
	for _, step := range []string{"START TRANSACTION READ ONLY", write, "ROLLBACK"} {
		w.exec(step)
		j.same(w, false, queries...)
		// MySQL can lose conditions of such a subquery if it reads a derived table.
		j.same(w, j.flavor == servers.MySQL,
			"SELECT k FROM item WHERE k IN (SELECT ref FROM orders WHERE customer_id = 1) ORDER BY k",
			"SELECT k FROM item WHERE k NOT IN (SELECT ref FROM orders WHERE customer_id = 1)")
	}
	w.same("SELECT i.k, SUM(o.n) - i.v AS v"+smallJoin+"GROUP BY i.k HAVING v < -5",
		"SELECT i.k, i.v AS w, COUNT(*) AS v"+smallJoin+"GROUP BY i.k HAVING (SELECT v) = 2")
	// Only MySQL derives that the key determines the other column.
	w.exec("SET sql_mode = 'ONLY_FULL_GROUP_BY'")
	for _, from := range []string{smallJoin, smallByText} {
		expect(t, w.sharded, "SELECT o.n, COUNT(*)"+from+"GROUP BY i.k", "error 1055")
		if j.flavor == servers.MariaDB {
			expect(t, w.sharded, "SELECT i.v, COUNT(*)"+from+"GROUP BY i.k", "error 1055")
		}
	}
}

func (j smallJoins) offsets(t *testing.T) {
	w := j.twin(t)
	var queries []string
	for _, query := range []string{
		"SELECT o.n, i.s" + smallJoin + "ORDER BY i.s, o.n", "SELECT o.n + i.v" + smallByText + "ORDER BY o.n",
		"@exec SELECT i.s, SUM(o.n)" + smallJoin + "GROUP BY i.k ORDER BY 2",
		"SELECT a.k + b.k FROM item a LEFT JOIN item b ON b.k = a.v ORDER BY a.k",
	} {
		for _, limit := range []string{"2 OFFSET 0", "1 OFFSET 1", "9 OFFSET 1", "2, 2", "3, 2", "9, 2"} {
			queries = append(queries, query+" LIMIT "+limit, "SELECT CAST(FOUND_ROWS() AS SIGNED) + 0e0 AS n")
		}
	}
	for _, step := range []string{"BEGIN", "ROLLBACK"} {
		w.exec(step)
		j.same(w, false, queries...)
	}
}

func (j smallJoins) views(t *testing.T) {
	w := j.twin(t)
	w.exec("CREATE VIEW sold AS SELECT o.customer_id, o.n, i.v, i.s FROM orders o LEFT JOIN item i ON i.k = o.ref",
		"CREATE VIEW totals (k, total) AS SELECT ref, SUM(n) FROM orders GROUP BY ref")
	const unsorted = "SELECT n, v, s FROM sold WHERE customer_id = 2"
	j.same(w, false, unsorted, "SELECT * FROM sold WHERE customer_id = 1 ORDER BY s, n LIMIT 3 OFFSET 1",
		"SELECT i.s, t.total FROM item i LEFT JOIN totals t USING (k) ORDER BY i.k")
	for _, query := range []string{unsorted, "SELECT i.k, x.n FROM item i LEFT JOIN sold x ON x.n = i.v"} {
		if got, want := columnTypes(t, w.sharded, query), columnTypes(t, w.single, query); !slices.Equal(got, want) {
			t.Errorf("%s: got columns %s, want %s", query, got, want)
		}
	}
}

// limitedGroups states its answers, because one MariaDB server can apply the LIMIT to each group.
func (j smallJoins) limitedGroups(t *testing.T) {
	c := j.dial(t, "shop")
	const groups = " FROM item b LEFT JOIN (SELECT 0 AS z FROM orders LIMIT 9) o ON o.z = b.v " +
		"GROUP BY b.k, o.z ORDER BY b.k LIMIT 1"
	const join = " WHERE a.k = d.k AND a.v < 4"
	mustExec(t, c, "CREATE VIEW first_item AS SELECT b.k"+groups)
	for _, query := range []string{
		"SELECT a.v FROM item a, (SELECT b.k" + groups + ") d",
		"SELECT a.v FROM item a, ((SELECT b.k" + groups + ")) d",
		"SELECT a.v FROM item a, first_item d",
		"WITH d (k, again) AS (SELECT b.k, b.k" + groups + ") SELECT a.v FROM item a, d",
		"WITH e AS (SELECT b.k" + groups + "), d AS (SELECT k FROM e GROUP BY k LIMIT 5) SELECT a.v FROM item a, d",
	} {
		expect(t, c, query+join, "2")
	}
}

// charsets checks that the gateway never has to sort or add numbers that are not in ASCII.
func (j smallJoins) charsets(t *testing.T) {
	w := j.twin(t)
	for _, charset := range []string{"NULL", "binary", "DEFAULT", "sjis"} {
		w.exec("SET character_set_results = "+charset, "SET @saved = @@character_set_results",
			"SET character_set_results = @saved")
	}
	expect(t, w.sharded, "SET character_set_results = 54", "error 1115") // a collation of utf16
	for _, wide := range []string{"utf16", "'UCS2'", "utf16le", "CONCAT('utf', 32)"} {
		expect(t, w.sharded, "SET character_set_results = "+wide, "error 1231")
	}
	w.same("SELECT o.n, i.s"+smallJoin+"ORDER BY o.n", "SELECT SUM(v), COUNT(*) FROM item")
}

// statements checks that only the first of two shards gets a transaction.
func (j smallJoins) statements(t *testing.T) {
	c := j.dial(t, "shop")
	const from = " FROM orders o JOIN item i ON i.k = o.ref WHERE o.customer_id = 2 "
	const inputs = 4 // with START TRANSACTION and COMMIT
	for sql, want := range map[string]int{
		"SELECT o.n, i.s" + from + "ORDER BY o.n":      inputs,
		"SELECT i.s, COUNT(*)" + from + "GROUP BY i.k": inputs,
		"SELECT o.n, i.s" + from + "ORDER BY i.s":      inputs + 1,
	} {
		// The test's inserts have spanned both shards, and cause additional probes for a while.
		var got tally.Result
		j.await(t, sql+" probes each shard once", func() bool {
			got = j.meter.Count(t, func() { mustExec(t, c, sql) })
			return len(got.Statements(tally.Probe)) == 2
		})
		got.Expect(t, tally.Counts{Statements: want, Servers: 2})
	}
}

func (j smallJoins) values(t *testing.T) {
	columns := [][]string{ // a type, then its values
		{"timestamp(3) NULL", "'2020-10-25 01:30:00.5'", "'2020-10-25 00:30:00.5'", "'2020-10-25 01:10:00'"},
		{"date", "'2020-02-29'", "'0001-01-01'"}, {"text CHARSET latin1", "'a'", "'A '"},
		{"enum('2','1','','é''\\\\') CHARSET utf8mb4", "1", "2", "3", "4"},
		{"json", "'null'", `'{"é😀": [1, "\\"\\u0000"]}'`},
		{"float", "1000001", "1000002", "3.40282346e38", "1e-45"},
		{"double", "1234567890123456.7e0", "-2.2250738585072014e-308", "1.7976931348623157e308", "0.1e0 + 0.2e0"},
		{"decimal(65,30)", "-" + strings.Repeat("9", 35) + "." + strings.Repeat("1", 30), "0"},
		{"bigint unsigned", "18446744073709551615"}, {"bigint NOT NULL DEFAULT 0", "-9223372036854775808"},
		{"bool", "1", "-128"}, {"datetime(6)", "'9999-12-31 23:59:59.999999'"},
		{"time(2)", "'-838:59:59'", "'-00:00:00.01'"}, {"char(3) COLLATE utf8mb4_bin", "'a'", "'A'", "''"},
		{"varchar(900) COLLATE utf8mb4_unicode_ci", "''", "'😀 '", `REPEAT('\\''\0é', 12)`, "'null'"},
		{"longtext CHARSET utf8mb4", "'true'", "REPEAT('é', 9000)"},
		{"binary(3)", "x'ff'"}, {"varbinary(9)", "''", "x'e05c0027'", "'b'"},
	}
	j.addFoldingZone(t)
	w, definition := j.twin(t), ""
	for i, c := range columns {
		definition += fmt.Sprintf(", c%d %s", i, c[0])
	}
	w.exec("SET sql_mode = '', time_zone = '+00:00'", "CREATE TABLE sbtest1 (id int PRIMARY KEY"+definition+")",
		"INSERT INTO sbtest1 (id) VALUES (1), (2), (3), (4), (5)")
	const from = " FROM item i JOIN sbtest1 t ON t.id = i.v "
	const everything = "SELECT t.*" + from + "ORDER BY i.s"
	var computed []string
	for i, c := range columns {
		for row, v := range c[1:] {
			w.exec(fmt.Sprintf("UPDATE sbtest1 SET c%d = %s WHERE id = %d", i, v, row+1))
		}
		computed = append(computed, fmt.Sprintf("SELECT id"+from+"ORDER BY c%d, id", i),
			fmt.Sprintf("SELECT c%[1]d, LEFT(c%[1]d, 80), COLLATION(c%[1]d), JSON_ARRAY(c%[1]d) IS NULL"+
				from+"ORDER BY 1, id", i))
	}
	for _, settings := range []string{
		"time_zone = 'Fold'", "NAMES latin1", "character_set_results = NULL",
		"sql_mode = 'TRADITIONAL,ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH'",
	} {
		t.Run(settings, func(t *testing.T) {
			w := j.twin(t)
			w.exec("SET " + settings)
			j.same(w, false, everything, "@exec "+everything)
			w.same(computed...)
			w.same("SELECT UNIX_TIMESTAMP(c0)" + from + "ORDER BY id")
			w.same("SELECT UNIX_TIMESTAMP(c0), c3 + 0, JSON_ARRAY(c4), c5 + 0" + from + "ORDER BY id")
		})
	}
	for i := range columns {
		w.same(fmt.Sprintf("SELECT id, COERCIBILITY(c%d) + 0e0"+from+"ORDER BY id", i))
	}
	w.same("SELECT id"+from+"WHERE c17 = i.s", "SELECT k FROM item WHERE s IN (SELECT c17 FROM sbtest1)")
	j.same(w, false, "SELECT a.id, b.c16 FROM sbtest1 a JOIN sbtest1 b ON b.c17 = a.c17 ORDER BY a.c17")
	// An alias, a view or a subquery must not hide that a column is used in a computation.
	w.exec("CREATE VIEW samples AS SELECT id, c3, c17, i.s"+from,
		"CREATE VIEW greatest_bytes AS SELECT id, MAX(c17) AS m FROM sbtest1 GROUP BY id")
	w.same("SELECT id, c17 AS x, i.s"+from+"HAVING x = i.s", "SELECT id, c17 AS x"+from+"ORDER BY x = i.s, id",
		"SELECT id, (c17) AS x, (SELECT x = i.s) AS e"+from+"ORDER BY id",
		"SELECT id, c3 AS x"+from+"HAVING x = 1", "SELECT id, c3 AS x"+from+"ORDER BY x + 0, id",
		"SELECT id, c3 AS x, (SELECT x + 0) AS e"+from+"ORDER BY id",
		"SELECT id, c3"+from+"GROUP BY id HAVING c3 = 1", "SELECT id, DEFAULT(c9)"+from+"ORDER BY id",
		"SELECT id FROM samples WHERE c17 = s", "SELECT id, c3 FROM samples ORDER BY c3, id",
		"SELECT id FROM item JOIN greatest_bytes ON id = v WHERE m = s",
		"SELECT id"+from+"WHERE (c17, 1) = (i.s, 1)", "SELECT id"+from+"WHERE c17 <=> i.s",
		"SELECT k FROM item WHERE EXISTS (SELECT 1 FROM sbtest1 WHERE c17 = s)",
		"SELECT id FROM sbtest1 WHERE c17 IN (SELECT s FROM item)",
		"SELECT id FROM sbtest1 WHERE c17 NOT IN (SELECT s FROM item WHERE s > '') ORDER BY id",
		"SELECT id, c3 FROM sbtest1 WHERE c3 IN (SELECT k FROM item WHERE v = 2)",
		"SELECT i.k"+from+"GROUP BY i.k HAVING MAX(c17) = MAX(i.s)")
	// A server describes some columns differently once it has sorted them.
	const unsorted = "SELECT t.*, i.v + 1 IS NULL" + from
	want := columnTypes(t, w.single, unsorted)
	for i, got := range columnTypes(t, w.sharded, unsorted) {
		if got != want[i] {
			t.Errorf("got column %s, want %s", got, want[i])
		}
	}
	for _, unusual := range []string{"c0 = 0", "c1 = '2020-00-00'", "c2 = x'e9'", "c3 = 'other'"} {
		w.exec("BEGIN", "UPDATE sbtest1 SET "+unusual+" WHERE id = 4")
		j.same(w, true, everything)
		w.exec("ROLLBACK")
	}
}

// createSharded creates a table that is sharded by its column id.
func (w twin) createSharded(definition string) {
	mustExec(w.t, w.single, "CREATE TABLE "+definition)
	mustExec(w.t, w.sharded, "CREATE TABLE "+definition+" SHARD BY (id)")
}

// createOperands creates the tables of the test expressions. Only a few rows of wanted match one of
// given, and all of them together exceed maxTicketBytes.
func (w twin) createOperands() {
	const columns = " (id int PRIMARY KEY, n bigint, u bigint unsigned, s varchar(9), c char(3), " +
		"exact varchar(9) COLLATE utf8mb4_bin, old varchar(9) CHARSET latin1, filler char(60), " +
		"KEY (n), KEY (u), KEY (s)) COLLATE utf8mb4_general_ci"
	w.createSharded("given" + columns)
	w.createSharded("wanted" + columns)
	const minInt, maxInt, maxUint = "-9223372036854775808", "9223372036854775807", "18446744073709551615"
	var others []string
	for id := 100; id < 1000; id++ {
		others = append(others, fmt.Sprintf("(%d, %[1]d, %[1]d, %[1]d, %[1]d, %[1]d, %[1]d, REPEAT('f', 60))", id))
	}
	w.exec("SET NAMES utf8mb4", "INSERT INTO given VALUES "+
		"(1, 0, 1, 'a', 'b', 'Ab', 'É', ''), (2, -2, 2, 'A ', 'B', 'AB ', 'é ', ''), "+
		"(3, NULL, NULL, NULL, NULL, NULL, NULL, ''), (4, 2, 3, '', '', '', '', ''), "+
		"(5, "+maxInt+" - 1, "+maxUint+" - 1, '日本語日本語日本語', 'ßé😀', 'ȺİẞΣ', 'ÿ', ''), "+
		"(6, "+minInt+" + 1, "+maxInt+", ' a', NULL, ' ab', 'x', ''), (7, 0, 1, 'A', 'B', 'ab', 'É', ''), "+
		"(8, "+maxInt+", "+maxUint+", 'x', 'x', 'x', 'x', ''), (9, "+minInt+", 0, 'x', 'x', 'x', 'x', '')",
		"INSERT INTO wanted VALUES "+
			"(1, 1, 0, 'ab', 'a', 'ab', 'é', ''), (2, -1, 1, 'A b', 'AB', 'ab ', 'É', ''), "+
			"(3, NULL, NULL, NULL, NULL, NULL, NULL, ''), (4, 0, 2, '', '', '', '', ''), "+
			"(5, "+maxInt+", "+maxUint+", '日本語日本語日本語', 'ßé😀', LOWER('ȺİẞΣ'), 'ÿ', ''), "+
			"(6, "+minInt+", "+maxInt+" + 1.0, 'A  ', '-', 'AB', 'X', ''), "+
			"(7, -3, 3, 'a-1', 'a b', 'Ab', 'éÉ', ''), "+strings.Join(others, ", "))
}

// expressions tests the key filters whose values the shards compute.
func (j smallJoins) expressions(t *testing.T, flavor string) {
	w := j.twin(t)
	w.createOperands()
	same := func(sql string) {
		t.Helper()
		w.sameRows(sql)
		w.sameRows("SHOW WARNINGS")
	}
	filtered := func(sql string) {
		t.Helper()
		same(sql)
		if sent := j.statusCost(t, w.sharded, "Bytes_sent", sql); sent > maxTicketBytes {
			t.Errorf("the servers sent %d bytes for %s", sent, sql)
		}
	}
	const join = "SELECT d.id, e.id, e.filler FROM given d JOIN wanted e ON "
	onStrings := []string{
		"e.s = CONCAT(d.s, d.c)", "e.s = LOWER(d.s)", "e.c = UPPER(d.c)", "e.s = CONCAT(TRIM(d.s), '-', d.id)",
		"e.exact = LOWER(d.exact)", "e.exact = UCASE(LTRIM(d.exact))", "e.old = CONCAT(LOWER(d.old), d.old)",
		"e.c = CONCAT(RTRIM(d.s), ' ', d.c)", "e.s = CONCAT(d.s, '')", "e.s = CONCAT(d.s, '                 ')",
	}
	for _, condition := range append([]string{
		"e.id = d.id + 1", "e.id = d.id + 200", "d.n + 1 = e.n", "e.n = d.n - 1", "e.n = -d.n", "e.u = -d.n",
		"e.u = d.u + 1", "e.u = d.u - 1", "e.n = d.u + 1", "e.u = d.n + 1", "e.id = d.n * -1 + 0",
		"e.n = (d.id - 4) * d.id", "e.u = d.id + 18446744073709551608", "e.id = d.id + 1 AND e.s = LOWER(d.s)",
	}, onStrings...) {
		filtered(join + condition + " WHERE d.id < 8")
		filtered(join + condition + " WHERE d.id < 8 FOR UPDATE") // needs temporary tables
	}
	for _, sql := range []string{
		"SELECT * FROM given d LEFT JOIN wanted e ON e.n = d.n + 1 WHERE d.id < 8",
		"SELECT * FROM given d LEFT JOIN wanted e ON e.n = d.n + 1 WHERE d.id < 8 FOR UPDATE",
		"SELECT d.id, e.filler FROM given d LEFT JOIN wanted e ON e.id = d.id * 2 ORDER BY d.id LIMIT 3",
		"SELECT d.id, (SELECT MAX(e.filler) FROM wanted e WHERE e.id = d.id + 1) FROM given d WHERE d.id < 8",
		"SELECT e.* FROM wanted e WHERE EXISTS (SELECT 1 FROM given d WHERE e.s = UPPER(d.s) AND d.id < 8)",
		"SELECT e.id, e.filler, COUNT(d.id) FROM given d JOIN wanted e ON e.u = d.u + 1 WHERE d.id < 8 GROUP BY 1, 2",
		"SELECT DISTINCT e.id, e.filler FROM given d JOIN wanted e ON e.c = LOWER(d.c) WHERE d.id < 8",
		"SELECT a.id, e.* FROM given a LEFT JOIN given d ON d.id = a.n AND d.id < 8 " +
			"LEFT JOIN wanted e ON e.n = d.n + 1 WHERE a.id < 8",
		"SELECT a.id, e.* FROM given a LEFT JOIN given d ON d.id = a.id AND d.n = 0 " +
			"LEFT JOIN wanted e ON e.s = CONCAT(a.s, d.c) WHERE a.id < 8",
	} {
		filtered(sql)
	}
	// The rows 8 and 9 would overflow, but the join rejects them before it computes their keys.
	for _, condition := range []string{"e.n = d.n + 1", "e.n = d.n - 1", "e.u = d.u + 1", "e.u = d.u - 1"} {
		filtered("SELECT d.id, e.id, e.filler FROM given d STRAIGHT_JOIN given a ON a.id = d.n " +
			"LEFT JOIN wanted e ON " + condition + " AND a.id > 0 WHERE d.id > 1")
	}
	j.same(w, false, join+"e.n = d.n + 1 WHERE d.id < 8 ORDER BY 1, 2")

	// A filter could lose rows of these.
	const afterOuterJoin = "SELECT a.id, e.id FROM given a LEFT JOIN given d ON d.id = a.n JOIN wanted e ON "
	for _, sql := range []string{
		join + "e.s = LOWER(d.exact)", join + "e.exact = LOWER(d.s)", join + "e.n <=> d.id + d.n WHERE d.id < 5",
		afterOuterJoin + "e.id = COALESCE(d.id, 1)",
		"SELECT e.id, d.id FROM wanted e LEFT JOIN given d ON e.id = d.id + 1 AND d.id < 8",
	} {
		same(sql)
	}
	modes := []string{"PAD_CHAR_TO_FULL_LENGTH"}
	if flavor != "mysql" {
		modes = append(modes, "ORACLE")
		same(join + "e.n = 0 - d.n WHERE d.id > 8") // MySQL reports this overflow
	}
	for _, mode := range modes {
		w.exec("SET sql_mode = '" + mode + "'")
		for _, condition := range onStrings {
			w.sameRows(join + condition + " WHERE d.id < 8")
		}
		w.sameRows(afterOuterJoin + "e.c = CONCAT(d.s, '-') WHERE a.id < 3")
	}
}

// multibyteGroups has the shards put strings with more bytes than declared characters into their
// internal temporary tables.
func (j smallJoins) multibyteGroups(t *testing.T) {
	w := j.twin(t)
	w.createSharded("word (id int PRIMARY KEY, n int, s varchar(2), c char(2), body tinytext) CHARSET utf8mb4")
	w.exec("SET NAMES utf8mb4", "INSERT INTO word VALUES (1, 1, 'éé', 'é', REPEAT('é', 127)), "+
		"(2, 1, 'é', '日本', ''), (3, 2, 'ßé', 'éé', REPEAT('😀', 63)), (4, 2, '日本', 'ßß', 'a')")
	const from = " FROM word a JOIN word b ON b.n = a.n "
	for _, setting := range []string{"OFF", "ON"} {
		w.exec("SET sql_buffer_result = " + setting)
		w.sameRows("SELECT id FROM word WHERE c IN (SELECT s FROM word WHERE id <> 2)")
		w.sameRows("SELECT id FROM word WHERE s NOT IN (SELECT c FROM word WHERE id > 1)")
		w.sameRows("SELECT DISTINCT a.s, b.c" + from)
		w.sameRows("SELECT a.id, b.s, COUNT(*)" + from + "GROUP BY a.id, b.s")
		w.sameRows("SELECT a.id, MAX(b.body)" + from + "GROUP BY a.id")
		w.sameRows("SELECT a.s, b.body" + from + "ORDER BY a.s")
	}
}

// multibyteKeys changes rows whose sharding keys pass through an internal temporary table, and have
// more bytes in UTF-8 than their type has characters. A shortened key would lead to another shard.
func (j smallJoins) multibyteKeys(t *testing.T) {
	w := j.twin(t)
	w.exec("SET NAMES utf8mb4")
	const members = "('éa', 'éb', 'éc', 'éd', 'ée', 'éf', 'ég', 'éh')"
	for i, key := range []struct{ typ, value string }{
		{"enum" + members, "%d"},
		{"set" + members, "255 - %d"},
	} {
		table := fmt.Sprint("label", i)
		w.createSharded(table + " (id " + key.typ + " NOT NULL, n int, v int) CHARSET utf8mb4")
		for n := 1; n <= 8; n++ {
			w.exec(fmt.Sprintf("INSERT INTO %s VALUES (%s, %d, 0)", table, fmt.Sprintf(key.value, n), n))
		}
		for _, setting := range []string{"OFF", "ON"} {
			w.exec("SET sql_buffer_result = " + setting)
			for _, change := range []string{
				"UPDATE %s SET v = v + 1 ORDER BY n LIMIT 7",
				"UPDATE %s SET v = v + 1 ORDER BY n + RAND() / 2 LIMIT 7",
				"UPDATE %s SET v = IF(n > 0, CONCAT(n, ''), CONCAT(UUID())) ORDER BY n LIMIT 7",
				"DELETE FROM %s ORDER BY n LIMIT 2",
			} {
				w.exec(fmt.Sprintf(change, table))
				w.sameRows("SELECT n, v FROM " + table)
			}
		}
	}
}

// signs joins numbers that are equal but have different bits, and the reverse.
func (j smallJoins) signs(t *testing.T) {
	w := j.twin(t)
	w.createSharded("amount (id int PRIMARY KEY, i int, u bigint unsigned, d double)")
	w.exec("INSERT INTO amount VALUES (1, -1, 1, 0), (2, 7, 18446744073709551615, -0e0), (3, 1, 7, 1), (4, 0, 0, 2)")
	var others []string // enough for MariaDB to index a derived table
	for id := 5; id < 70; id++ {
		others = append(others, fmt.Sprintf("(%d, %s)", id, []string{"0", "-0e0", "3"}[id%3]))
	}
	w.exec("INSERT INTO amount (id, d) VALUES " + strings.Join(others, ", "))
	const pairs = "SELECT a.id, b.id FROM amount a JOIN amount b ON "
	w.sameRows(pairs + "a.i IN (b.u, b.i) WHERE a.id = 1")
	w.sameRows(pairs + "b.i IN (a.u, a.i) WHERE a.id = 2")
	w.sameRows(pairs + "b.d = a.d WHERE a.id < 9")
}

// nestedLimits has an OFFSET that makes MySQL ignore the LIMIT inside the parentheses.
func (j smallJoins) nestedLimits(t *testing.T) {
	w := j.twin(t)
	const second = " ORDER BY n LIMIT 1) LIMIT 1 OFFSET 1"
	w.sameRows("(SELECT n FROM orders" + second)
	w.sameRows("SELECT i.k, d.n FROM item i, ((SELECT n FROM orders" + second + ") d")
	if j.flavor != servers.MariaDB {
		w.sameRows("SELECT i.k, ((SELECT n FROM orders WHERE ref = i.k" + second + ") FROM item i")
	}
}

// rowVersions joins the history of a table, in which a primary key repeats.
func (j smallJoins) rowVersions(t *testing.T) {
	if j.flavor != servers.MariaDB {
		t.Skip("only MariaDB has system-versioned tables")
	}
	w := j.twin(t)
	w.createSharded("price (id int PRIMARY KEY, kind int, cents int) WITH SYSTEM VERSIONING")
	w.exec("INSERT INTO price VALUES (2, 7, 100), (4, 8, 100)", "UPDATE price SET cents = 200")
	w.sameRows("SELECT p.id, p.kind, COUNT(*) FROM orders o JOIN price FOR SYSTEM_TIME ALL p ON p.id = o.ref " +
		"WHERE o.customer_id = 1 GROUP BY p.id")
	expect(t, w.sharded, "SELECT k FROM item WHERE v = (SELECT cents FROM price FOR SYSTEM_TIME ALL WHERE id = 4)",
		"error 1242 21000")
}

// repeatedJoins has MySQL repeat an outer join of tables that it merges from other blocks. It
// states its answers, because one server can lose the same rows.
func (j smallJoins) repeatedJoins(t *testing.T) {
	w := j.twin(t)
	for _, table := range []string{"probe", "head", "absent", "tail"} {
		w.createSharded(table + " (id int PRIMARY KEY, a int, b int)")
		w.exec("CREATE VIEW " + table + "_view AS SELECT * FROM " + table)
	}
	w.exec("INSERT INTO probe VALUES (11, 5, 0), (8, 8, 0), (6, 4, 0)",
		"INSERT INTO head VALUES (4, 20, 10), (8, 21, 1)", "INSERT INTO tail VALUES (5, 1, 7)")
	forms := []string{"%s", "%s_view", "(SELECT * FROM %s)"}
	if j.flavor != servers.MariaDB {
		forms = append(forms, "(TABLE %s)")
	}
	for _, form := range forms {
		join := fmt.Sprintf(form+" h LEFT JOIN "+form+" x USING (a) JOIN "+form+" t", "head", "absent", "tail")
		// The window makes the statement use temporary tables.
		expect(t, w.sharded, "SELECT SUM(SUM((SELECT COUNT(*) FROM "+join+" ON h.b = t.a WHERE h.id = p.a))) OVER () "+
			"FROM probe p", "1")
	}
	w.exec("INSERT INTO probe VALUES (1, 8, 0), (2, 77, 0), (3, 4, 0), (4, 8, 0)")
	expect(t, w.sharded, "WITH RECURSIVE r (depth, a) AS (SELECT 1, a FROM probe UNION ALL SELECT depth + 1, h.id "+
		"FROM r JOIN (head_view h LEFT JOIN absent x ON x.a = h.a JOIN tail t ON h.b = t.a) ON h.id >= r.a "+
		"WHERE depth < 3) SELECT COUNT(*) FROM r", "19")
}

func columnTypes(t *testing.T, c *client.Conn, query string) (out []string) {
	t.Helper()
	cols, _, err := c.QueryAll(t.Context(), query)
	if err != nil {
		t.Fatal(err)
	}
	const compared = wire.FlagNotNull | wire.FlagUnsigned | wire.FlagEnum | wire.FlagBinary
	for _, c := range cols {
		out = append(out, fmt.Sprintln(c.Table, c.Name, c.Type, c.Charset, c.Length, c.Decimals, c.Flags&compared))
	}
	return out
}

// growth takes an input across the limit of a derived table.
func (j smallJoins) growth(t *testing.T) {
	w, random := j.twin(t), testenv.Rand(t)
	const limit = 200
	rows := 5
	for _, size := range []int{limit, limit + 1, 2 * limit} {
		var tuples []string
		for ; rows < size; rows++ {
			tuples = append(tuples, fmt.Sprintf("(1, %d, %d, '%c')", 100+rows, random.IntN(7), 'a'+random.IntN(6)))
		}
		w.exec("INSERT INTO orders VALUES " + strings.Join(tuples, ", "))
		j.same(w, size > limit, "SELECT o.n, i.k"+smallByText+"ORDER BY o.n",
			"SELECT i.s, SUM(o.n * i.v)"+smallJoin+"GROUP BY i.k ORDER BY i.k")
		j.same(w, false, "SELECT i.s, COUNT(*)"+smallJoin+"GROUP BY i.k ORDER BY i.k",
			"SELECT o.n + i.v"+smallJoin+"AND o.ref > 0 AND o.ref < 6 ORDER BY o.n DESC LIMIT 9")
		w.same("SELECT o.n + i.v"+smallJoin+"ORDER BY o.n LIMIT 20",
			"SELECT o.n, i.k"+smallByText+"ORDER BY o.n LIMIT 9")
	}
}
