package exec_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// schema is created in every shard database and in the oracle.
var schema = []string{
	`CREATE TABLE orders (customer_id BIGINT NOT NULL, id BIGINT NOT NULL, a VARCHAR(20), b INT, c DECIMAL(10,2), d DOUBLE, e ENUM('z','m','a'),
		dt DATETIME, tm TIME, bn VARBINARY(8), country INT, PRIMARY KEY (customer_id, id))`,
	`CREATE TABLE item (customer_id BIGINT NOT NULL, id BIGINT NOT NULL, order_id BIGINT, qty INT, label VARCHAR(10), PRIMARY KEY (customer_id, id))`,
	`CREATE TABLE country (id INT PRIMARY KEY, name VARCHAR(20))`,
	`CREATE TABLE customer (id BIGINT PRIMARY KEY, email VARCHAR(40), name VARCHAR(40), phone VARCHAR(20))`,
	`CREATE TABLE page (path VARCHAR(60) PRIMARY KEY, hits INT)`,
}

// load populates the tables by running the same statements through the executor and on the oracle.
func load(t *testing.T, f *serverSession, oracleConn *client.Conn) {
	t.Helper()
	for _, sql := range schema {
		mustExec(t, oracleConn, sql)
		if _, _, err := f.run(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	for _, sql := range []string{
		"CREATE TABLE customer_seq (id BIGINT PRIMARY KEY, next_id BIGINT, cache BIGINT) COMMENT 'vitess_sequence'",
		"INSERT INTO customer_seq VALUES (0, 1, 10)",
		"CREATE TABLE email_idx (email VARCHAR(40) PRIMARY KEY, keyspace_id VARBINARY(16))",
		"CREATE TABLE name_idx (name VARCHAR(40), id BIGINT, keyspace_id VARBINARY(16), PRIMARY KEY (name, id))",
		"CREATE TABLE log (id BIGINT AUTO_INCREMENT PRIMARY KEY, a VARCHAR(20), n DECIMAL(12,2))",
	} {
		for ref, c := range f.conns {
			if ref.Database == "main" {
				mustExec(t, c, sql)
			}
		}
	}
	f.readCatalog(t)
	rng := testenv.Rand(t)
	texts := []string{"'apple'", "'Apple'", "'banana'", "'cherry '", "'cherry'", "NULL", "'zebra'", "'a'", "'B'", "''"}
	var orders, items []string
	for i := range 300 {
		cust := rng.IntN(40) + 1
		pick := func(list ...string) string { return list[rng.IntN(len(list))] }
		orders = append(orders, fmt.Sprintf("(%d, %d, %s, %s, %s, %s, %s, %s, %s, %s, %d)", cust, i+1, pick(texts...),
			pick("NULL", "-5", "0", "7", "12", "100"), pick("NULL", "1.50", "-2.25", "10.00", "3.33"),
			pick("NULL", "0.5", "1.25", "-8", "1000"),
			pick("NULL", "'z'", "'m'", "'a'"),
			pick("NULL", "'2024-01-02 03:04:05'", "'2023-11-30 10:00:00'", "'2025-06-01 00:00:00'"),
			pick("NULL", "'-10:00:00'", "'09:30:00'", "'100:00:00'"), pick("NULL", "x'00ff'", "x'61'", "'zz'"),
			rng.IntN(4)+1))
		items = append(items, fmt.Sprintf("(%d, %d, %d, %d, '%c')", cust, i+1, i+1, rng.IntN(9), 'a'+rng.IntN(3)))
	}
	for _, sql := range []string{
		"INSERT INTO orders (customer_id, id, a, b, c, d, e, dt, tm, bn, country) VALUES " + strings.Join(orders, ", "),
		"INSERT INTO item VALUES " + strings.Join(items, ", "),
		"INSERT INTO country (id, name) VALUES (1, 'one'), (2, 'two'), (3, 'three')",
	} {
		mustExec(t, oracleConn, sql)
		if a, _, err := f.run(t.Context(), sql); err != nil {
			t.Fatalf("%.60s: %v", sql, err)
		} else if !strings.Contains(sql, "country (") && a.ok.Affected != 300 {
			t.Fatalf("%.60s: %d rows were inserted, want 300", sql, a.ok.Affected)
		}
	}
}

// expectSame runs a statement through the executor and on the oracle, and compares columns and
// rows. Row order matters only with ORDER BY.
func expectSame(t *testing.T, f *serverSession, oracleConn *client.Conn, sql string) {
	t.Helper()
	want, err := oracle(t.Context(), oracleConn, sql)
	if err != nil {
		t.Errorf("oracle refuses %s: %v", sql, err)
		return
	}
	got, p, err := f.run(t.Context(), sql)
	if err != nil {
		t.Errorf("%s: %v", sql, err)
		return
	}
	if !strings.Contains(strings.ToLower(sql), "order by") {
		slices.Sort(want.rows)
		slices.Sort(got.rows)
	}
	if d := cmp.Diff(want.rows, got.rows); d != "" {
		t.Errorf("%s: rows differ (-one server +shards)\n%s\n%s", sql, d, p.Explain())
	}
	var wantCols, gotCols []string
	for _, c := range want.cols {
		wantCols = append(wantCols, describeColumn(c))
	}
	for _, c := range got.cols {
		gotCols = append(gotCols, describeColumn(c))
	}
	if d := cmp.Diff(wantCols, gotCols); d != "" {
		t.Errorf("%s: columns differ (-one server +shards)\n%s", sql, d)
	}
}

func describeColumn(c wire.Column) string {
	if c.Type == wire.TypeVarString {
		c.Decimals = 0 // depends on the server's execution plan
	}
	return fmt.Sprintf("%s %d .%d", c.Name, c.Type, c.Decimals)
}

var queries = []string{
	"SELECT * FROM orders WHERE customer_id = 5",
	"SELECT * FROM orders WHERE customer_id IN (1, 2, 3, 4, 5, 6)",
	"SELECT * FROM orders",
	"SELECT id FROM orders WHERE b > 5 ORDER BY id",
	"SELECT id, a FROM orders ORDER BY a, id",
	"SELECT id, a FROM orders ORDER BY a DESC, id DESC LIMIT 7",
	"SELECT id, b FROM orders ORDER BY b, id LIMIT 10, 15",
	"SELECT id, c FROM orders ORDER BY c DESC, id LIMIT 20 OFFSET 3",
	"SELECT id, d FROM orders ORDER BY d, id",
	"SELECT id, e FROM orders ORDER BY e, id",
	"SELECT id, e FROM orders ORDER BY e DESC, id LIMIT 11",
	"SELECT id, dt FROM orders ORDER BY dt, id",
	"SELECT id, tm FROM orders ORDER BY tm, id",
	"SELECT id FROM orders ORDER BY bn, id",
	"SELECT id FROM orders ORDER BY lower(a), 1",
	"SELECT * FROM orders ORDER BY country, id LIMIT 5",
	"SELECT id x FROM orders ORDER BY x LIMIT 3",
	"SELECT DISTINCT a FROM orders",
	"SELECT DISTINCT b, e FROM orders",
	"SELECT DISTINCT b FROM orders ORDER BY b LIMIT 3",
	"SELECT DISTINCT customer_id FROM orders ORDER BY customer_id",
	"SELECT COUNT(*) FROM orders",
	"SELECT COUNT(*), COUNT(a), SUM(b), SUM(c), SUM(d), MIN(a), MAX(b), AVG(b), AVG(c), AVG(d) FROM orders",
	"SELECT COUNT(*), SUM(b), MIN(a), MAX(c), AVG(b) FROM orders WHERE id < 0",
	"SELECT MIN(dt), MAX(dt), MIN(tm), MAX(tm), MIN(e), MAX(e), MIN(d) FROM orders",
	"SELECT BIT_AND(b), BIT_OR(b), BIT_XOR(id) FROM orders WHERE b > 0",
	"SELECT a, COUNT(*) FROM orders GROUP BY a",
	"SELECT a, b, SUM(c) FROM orders GROUP BY a, b",
	"SELECT e, COUNT(*) FROM orders GROUP BY e ORDER BY e",
	"SELECT a, COUNT(*) AS n FROM orders GROUP BY a ORDER BY n DESC, a LIMIT 4",
	"SELECT COUNT(*) FROM orders GROUP BY a ORDER BY a",
	"SELECT YEAR(dt), COUNT(*) FROM orders GROUP BY YEAR(dt)",
	"SELECT YEAR(dt) AS y, SUM(b) FROM orders GROUP BY y ORDER BY y",
	"SELECT b + 1, AVG(c) FROM orders GROUP BY b + 1 ORDER BY 1",
	"SELECT customer_id, COUNT(*) FROM orders GROUP BY customer_id HAVING COUNT(*) > 8 ORDER BY customer_id",
	"SELECT COUNT(DISTINCT a) FROM orders",
	"SELECT COUNT(DISTINCT a, b) FROM orders",
	"SELECT COUNT(DISTINCT b), SUM(DISTINCT b), AVG(DISTINCT b), COUNT(*) FROM orders",
	"SELECT e, COUNT(DISTINCT a), SUM(c) FROM orders GROUP BY e",
	"SELECT COUNT(DISTINCT a) FROM orders WHERE id < 0",
	"SELECT a, COUNT(*) FROM orders GROUP BY a HAVING COUNT(*) > 30",
	"SELECT b FROM orders GROUP BY b HAVING COUNT(*) > 5",
	"SELECT b FROM orders GROUP BY 1 HAVING COUNT(*) > 30",
	"SELECT b + 1 FROM orders GROUP BY b + 1 HAVING COUNT(*) > 30 ORDER BY 1 LIMIT 5",
	"SELECT b AS k FROM orders GROUP BY k HAVING COUNT(*) > 30",
	"SELECT COUNT(DISTINCT 1), COUNT(DISTINCT NULL), COUNT(DISTINCT a, 2), SUM(DISTINCT 3) FROM orders",
	"SELECT e, COUNT(DISTINCT 1) FROM orders GROUP BY e",
	"SELECT COUNT(DISTINCT 1), COUNT(DISTINCT 'a', 2), SUM(DISTINCT 3) FROM orders WHERE id < 0",
	"SELECT 1, SUM(b) + 1 FROM orders GROUP BY 1",
	"SELECT 2 AS k, 3, COUNT(*) FROM orders GROUP BY k HAVING COUNT(*) > 5",
	"SELECT SUM(b / 3), AVG(c / 7), SUM((b + 1) / 9 * 2), SUM(d / 3) > 0 FROM orders",
	"SELECT a, SUM(b / 7), AVG(b / 7) FROM orders GROUP BY a",
	"SELECT customer_id, DATE(dt) AS day, SUM(b) FROM orders GROUP BY customer_id, DATE(dt) ORDER BY day, customer_id",
	"SELECT customer_id, CONCAT(a, e), SUM(b) FROM orders GROUP BY customer_id, CONCAT(a, e) ORDER BY 1, 2, SUM(b)",
	"SELECT bn, COUNT(*) + 1 FROM orders GROUP BY bn HAVING MIN(bn) < 5", "SELECT MAX(bn) + 1 FROM orders",
	"SELECT SUM(DISTINCT dt), AVG(DISTINCT tm), SUM(DISTINCT e), SUM(DISTINCT c), AVG(DISTINCT c), SUM(DISTINCT d), " +
		"SUM(DISTINCT b + 1) FROM orders",
	"SELECT SUM(DISTINCT CONCAT(b, '.0')), AVG(DISTINCT bn IS NULL) FROM orders",
	"SELECT e, SUM(DISTINCT dt) FROM orders GROUP BY e",
	"SELECT a, COUNT(*) AS n FROM orders GROUP BY a HAVING n > 30 AND a <> 'zebra' ORDER BY n, a",
	"SELECT COALESCE(SUM(b), 0) FROM orders WHERE id < 0",
	"SELECT SUM(b) / COUNT(*) AS ratio, MAX(a), ROUND(AVG(c), 1) FROM orders",
	"SELECT COUNT(*) + 1, CONCAT('n=', COUNT(*)) FROM orders",
	"SELECT YEAR(dt) AS y, ROUND(AVG(b), 1) AS r FROM orders GROUP BY y HAVING AVG(b) > 1 ORDER BY y LIMIT 2",
	"SELECT DISTINCT COUNT(*) FROM orders GROUP BY a ORDER BY 1",
	"SELECT MAX(dt), IFNULL(MAX(tm), 'none'), MIN(bn) IS NULL FROM orders",
	"SELECT UPPER(a), COUNT(*) FROM orders GROUP BY a ORDER BY UPPER(a) LIMIT 3",
	"SELECT o.id, i.qty FROM orders o JOIN item i ON o.customer_id = i.customer_id AND o.id = i.order_id",
	"SELECT o.id, i.qty FROM orders o LEFT JOIN item i ON o.customer_id = i.customer_id AND o.id = i.order_id AND " +
		"i.qty > 6 ORDER BY o.id",
	"SELECT o.id, i.id FROM orders o JOIN item i USING (customer_id) WHERE o.customer_id < 5 ORDER BY 1, 2",
	"SELECT o.id, c.name FROM orders o JOIN country c ON c.id = o.country ORDER BY o.id LIMIT 9",
	"SELECT c.name, COUNT(*) FROM orders o JOIN country c ON c.id = o.country GROUP BY c.name",
	"SELECT i.label, SUM(o.c), AVG(i.qty) FROM orders o JOIN item i ON i.customer_id = o.customer_id AND i.order_id " +
		"= o.id GROUP BY i.label ORDER BY i.label",
	"SELECT id FROM orders o WHERE EXISTS (SELECT 1 FROM item i WHERE i.customer_id = o.customer_id AND i.qty = 8) " +
		"ORDER BY id",
	"SELECT id FROM orders o WHERE NOT EXISTS (SELECT 1 FROM item i WHERE i.customer_id = o.customer_id AND i.qty = " +
		"8) ORDER BY id",
	"SELECT id FROM orders WHERE customer_id IN (SELECT customer_id FROM item WHERE qty = 8)",
	"SELECT id, (SELECT COUNT(*) FROM item i WHERE i.customer_id = o.customer_id) FROM orders o ORDER BY id",
	"SELECT x.id FROM (SELECT id, customer_id FROM orders WHERE b > 5) x JOIN item i ON i.customer_id = " +
		"x.customer_id AND i.order_id = x.id",
	"SELECT t.n, COUNT(*) FROM (SELECT customer_id, COUNT(*) AS n FROM orders GROUP BY customer_id) t GROUP BY t.n",
	"WITH x AS (SELECT customer_id, id, b FROM orders WHERE b > 0) SELECT COUNT(*) FROM x",
	"SELECT a FROM orders UNION ALL SELECT label FROM item",
	"SELECT b FROM orders UNION SELECT qty FROM item ORDER BY b LIMIT 8",
	"SELECT a FROM orders UNION SELECT label FROM item",
	"SELECT GROUP_CONCAT(qty) FROM item WHERE customer_id = 3", "SELECT LENGTH(GROUP_CONCAT(label)) FROM item",
	"SELECT label, GROUP_CONCAT(label) FROM item GROUP BY label",
	"SELECT 1, 'x'", "SELECT * FROM country ORDER BY id",
	"SELECT id FROM orders WHERE customer_id = NULL", "SELECT COUNT(*) FROM orders WHERE customer_id = NULL",
	"SELECT * FROM orders ORDER BY id LIMIT 0",
	"SELECT e, COUNT(*) FROM orders GROUP BY e HAVING COUNT(*) > 3 ORDER BY e",
	"SELECT MIN(JSON_ARRAY(id, b)) FROM orders",
}

func TestResultsMatchSingleServer(t *testing.T) {
	servers.ForEachOr(t, servers.MySQL, func(t *testing.T, srv *servers.Server) {
		f := newServerSession(t, srv)
		oracleConn := f.open(t, "shop")
		load(t, f, oracleConn)
		for _, sql := range queries {
			expectSame(t, f, oracleConn, sql)
			expectSame(t, f, oracleConn, strings.NewReplacer("= 5", "= 6", "> 5", "> 6", "(1, 2", "(8, 2").Replace(sql))
		}
		t.Run("spill", func(t *testing.T) {
			defer func(l exec.Limits) { f.limits = l }(f.limits)
			f.limits.MaxRows = 3
			expectSame(t, f, oracleConn, "SELECT a, COUNT(*), AVG(c) FROM orders GROUP BY a ORDER BY a")
			expectSame(t, f, oracleConn, "SELECT DISTINCT b FROM orders")
			expectSame(t, f, oracleConn, "SELECT o.id, i.id FROM orders o LEFT JOIN item i ON i.id = o.b")
		})
		t.Run("join", func(t *testing.T) {
			expectSame(t, f, oracleConn, "SELECT o.id, i.id FROM orders o LEFT JOIN item i ON i.customer_id = o.b")
			expectSame(t, f, oracleConn, "SELECT o.id, i.id FROM orders o JOIN item i ON i.id = o.id AND i.qty = o.b")
		})
		t.Run("tricky", func(t *testing.T) { tricky(t, f, oracleConn) })
		t.Run("writes", func(t *testing.T) { writes(t, f, oracleConn) })
		t.Run("lookup", func(t *testing.T) { lookups(t, f) })
	})
}

// writes runs DML through the executor and on the oracle, and compares the resulting tables.
func writes(t *testing.T, f *serverSession, oracleConn *client.Conn) {
	for _, sql := range []string{
		"UPDATE orders SET b = b + 1 WHERE customer_id = 5",
		"UPDATE orders SET b = 3 WHERE customer_id IN (1, 2, 3)",
		"UPDATE orders SET c = c * 2 WHERE b > 5",
		"UPDATE orders o JOIN item i ON o.customer_id = i.customer_id AND o.id = i.order_id SET o.a = i.label " +
			"WHERE i.qty = 4",
		"UPDATE country SET name = 'uno' WHERE id = 1",
		"DELETE FROM orders WHERE id % 7 = 0",
		"DELETE FROM orders WHERE customer_id IN (9, 10)",
		"DELETE o FROM orders o JOIN item i ON o.customer_id = i.customer_id AND o.id = i.order_id WHERE i.qty = 1",
		"INSERT INTO orders (customer_id, id, a) VALUES (1, 1001, 'new'), (2, 1002, 'it''s'), (3, 1003, " +
			"'back\\\\slash')",
		"INSERT INTO orders SET customer_id = 8, id = 1008, a = 'set'",
		"INSERT INTO orders (customer_id, id, b) VALUES (1, 1001, 1), (4, 1004, 2) ON DUPLICATE KEY UPDATE b = 17",
		"INSERT IGNORE INTO orders (customer_id, id, b) VALUES (1, 1001, 9), (6, 1006, 2)",
		"REPLACE INTO orders (customer_id, id, b) VALUES (1, 1001, 44), (7, 1007, 45)",
		"INSERT INTO page (path, hits) VALUES ('/a', 1), ('/b', 2), ('/c', 3), ('/d', 4)",
		"INSERT INTO item (customer_id, id, label) SELECT customer_id, id + 5000, 'sel' FROM orders WHERE b > 40",
		"INSERT INTO orders (customer_id, id, c, dt, bn, e, d) SELECT customer_id + 1, id + 9000, c, dt, bn, e, d " +
			"FROM orders WHERE id < 30",
	} {
		want, err := oracle(t.Context(), oracleConn, sql)
		if err != nil {
			t.Fatalf("oracle: %s: %v", sql, err)
		}
		got, _, err := f.run(t.Context(), sql)
		if err != nil {
			t.Errorf("%s: %v", sql, err)
			continue
		}
		if got.ok.Affected != want.ok.Affected {
			t.Errorf("%s: %d rows affected, want %d", sql, got.ok.Affected, want.ok.Affected)
		}
		if got.ok.Info != want.ok.Info {
			t.Errorf("%s: info %q, want %q", sql, got.ok.Info, want.ok.Info)
		}
	}
	for _, sql := range []string{
		"SELECT * FROM orders", "SELECT * FROM item", "SELECT * FROM country", "SELECT * FROM page",
	} {
		expectSame(t, f, oracleConn, sql)
	}
}
