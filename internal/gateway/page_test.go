package gateway

import (
	"math"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/orders"
)

const salesWithBuyers = " FROM sale s JOIN buyer b ON b.id = s.buyer_id "

// activeSales needs several attempts under a LIMIT, because one buyer in ten is active.
const activeSales = "SELECT s.id" + salesWithBuyers + "WHERE b.active "

// proportionalQueries have one correct result, whose cost must not depend on the sizes of the
// tables of orders.LoadSales.
var proportionalQueries = []string{
	orders.FirstPage,
	"SELECT s.id, b.email" + salesWithBuyers + "WHERE b.active ORDER BY s.id LIMIT 5, 10",
	"SELECT s.id, UPPER(b.email)" + salesWithBuyers + "WHERE b.active ORDER BY s.id DESC LIMIT 10",
	// The ordered scan would be the worse plan.
	"SELECT s.id" + salesWithBuyers + "WHERE b.email = 'buyer7@example.com' ORDER BY s.id DESC LIMIT 20",
	"SELECT s.id" + salesWithBuyers + "WHERE b.email LIKE 'absent%' ORDER BY s.id LIMIT 20",
	"SELECT s.id, b.email FROM sale s LEFT JOIN buyer b ON b.id = s.buyer_id AND b.active ORDER BY s.id LIMIT 20",
	"SELECT s.id FROM sale s LEFT JOIN buyer b ON b.id = s.buyer_id AND b.active WHERE b.id IS NULL " +
		"ORDER BY s.id LIMIT 20",
	"SELECT id FROM sale s WHERE EXISTS (SELECT 1 FROM buyer b WHERE b.id = s.buyer_id AND b.active) " +
		"ORDER BY id LIMIT 10",
	"SELECT id FROM sale s WHERE NOT EXISTS (SELECT 1 FROM buyer b WHERE b.id = s.buyer_id AND b.active) " +
		"ORDER BY id LIMIT 20",
	"SELECT id FROM sale WHERE buyer_id IN (SELECT id FROM buyer WHERE active) ORDER BY id LIMIT 10",
	"SELECT DISTINCT b.id, b.email" + salesWithBuyers + "WHERE s.state = 'paid' ORDER BY b.id LIMIT 10",
	"SELECT b.id, COUNT(*), MAX(s.id)" + salesWithBuyers + "GROUP BY b.id ORDER BY b.id LIMIT 10",
	"SELECT b.id, s.id" + salesWithBuyers + "ORDER BY b.id, s.id DESC LIMIT 20",
	"SELECT buyer_id, COUNT(*) FROM sale GROUP BY buyer_id ORDER BY buyer_id LIMIT 3, 5",
	"SELECT COUNT(*) FROM (SELECT 1 AS one" + salesWithBuyers + "LIMIT 20) AS counted",
	"SELECT x.id, o.email FROM (SELECT s.id, s.buyer_id" + salesWithBuyers + "WHERE b.active ORDER BY s.id " +
		"LIMIT 10) x LEFT JOIN buyer o ON o.id = x.buyer_id ORDER BY x.id",
	"SELECT DISTINCT x.n FROM (SELECT s.id AS n, b.email" + salesWithBuyers + ") x ORDER BY x.n LIMIT 20",
	// Each limited block has its own driving route.
	"(" + activeSales + "ORDER BY s.id LIMIT 5) UNION ALL (" + activeSales + "ORDER BY s.id DESC LIMIT 5) ORDER BY 1",
	"(SELECT s.id" + salesWithBuyers + "ORDER BY s.id LIMIT 5) UNION (" + activeSales + "ORDER BY s.id LIMIT 9) " +
		"ORDER BY 1",
	activeSales + "UNION ALL SELECT s.id" + salesWithBuyers + "WHERE s.state = 'paid' ORDER BY 1 DESC LIMIT 4, 10",
	"SELECT (" + activeSales + "ORDER BY s.id DESC LIMIT 1) AS latest",
	"SELECT (" + activeSales + "AND s.id < 900 ORDER BY s.id DESC LIMIT 1) AS earlier, (" +
		activeSales + "AND s.id > 900 ORDER BY s.id LIMIT 1) AS later",
	"SELECT id, tag FROM sale WHERE id = (" + activeSales + "ORDER BY s.id DESC LIMIT 1)",
	"SELECT id, tag FROM sale WHERE id IN (SELECT id FROM (" + activeSales + "ORDER BY s.id DESC LIMIT 5) x) " +
		"ORDER BY id LIMIT 3",
	"SELECT id FROM sale WHERE id > (" + activeSales + "ORDER BY s.id LIMIT 2, 1) ORDER BY id LIMIT 5",
	"WITH x AS (" + activeSales + "ORDER BY s.id LIMIT 5) SELECT a.id, b.id FROM x a JOIN x b ON b.id > a.id " +
		"ORDER BY 1, 2",
	"WITH x AS (" + activeSales + ") (SELECT id FROM x ORDER BY id LIMIT 3) UNION ALL " +
		"(SELECT id FROM x ORDER BY id DESC LIMIT 3) ORDER BY 1",
}

// fetchQueries are proportionalQueries in a syntax that only MariaDB has.
var fetchQueries = []string{
	activeSales + "ORDER BY s.id DESC FETCH FIRST 10 ROWS ONLY",
	activeSales + "ORDER BY s.id OFFSET 5 ROWS FETCH NEXT ROW ONLY",
	"SELECT (" + activeSales + "ORDER BY s.id DESC FETCH FIRST 1 ROW ONLY) AS latest",
	"SELECT id, tag FROM sale ORDER BY id OFFSET 5 ROWS FETCH FIRST 10 ROWS ONLY",
	"SELECT id, tag FROM sale ORDER BY id OFFSET 150 ROWS FETCH FIRST 10 ROWS ONLY",
}

// edgeQueries have one correct result, which depends on where a page is cut.
var edgeQueries = []string{
	"SELECT s.id" + salesWithBuyers + "ORDER BY s.day DESC, b.email, s.id LIMIT 30",
	"SELECT s.id" + salesWithBuyers + "ORDER BY s.state, b.id DESC, s.id LIMIT 20",
	"SELECT s.id" + salesWithBuyers + "ORDER BY s.tag DESC, b.id, s.id LIMIT 20",
	"SELECT s.id, b.id" + salesWithBuyers + "ORDER BY s.score, s.tag, s.id LIMIT 25, 20",
	"SELECT s.id" + salesWithBuyers + "WHERE b.active ORDER BY s.id % 9 DESC, s.id LIMIT 20",
	"SELECT s.day, COUNT(*)" + salesWithBuyers + "GROUP BY s.day HAVING SUM(b.active) > 0 ORDER BY s.day LIMIT 30",
	"SELECT DISTINCT s.day" + salesWithBuyers + "WHERE b.active ORDER BY s.day DESC LIMIT 30",
	"SELECT s.id" + salesWithBuyers + "WHERE b.id + s.id = 0 ORDER BY s.id LIMIT 20",
	"SELECT s.id" + salesWithBuyers + "ORDER BY s.id LIMIT 0",
	"SELECT s.id, b.id" + salesWithBuyers + "ORDER BY s.id LIMIT 2990, 20",
	"SELECT * FROM sale WHERE id > 9 OR id = 1 ORDER BY tag DESC, id LIMIT 20 OFFSET 1000",
	"SELECT * FROM sale ORDER BY score, id LIMIT 2990, 20",
	"SELECT * FROM sale ORDER BY id LIMIT 5000, 20",
	"SELECT s.*, b.email" + salesWithBuyers + "WHERE b.active ORDER BY s.id LIMIT 200, 20",
	"SELECT DISTINCT b.*" + salesWithBuyers + "ORDER BY b.email LIMIT 150, 20",
	"SELECT b.id, COUNT(*)" + salesWithBuyers + "GROUP BY b.id ORDER BY b.id DESC LIMIT 150, 20",
	"SELECT * FROM line ORDER BY qty, pos, sale_id LIMIT 500, 20",
	"(" + activeSales + "AND b.id + s.id = 0 ORDER BY s.id LIMIT 5) UNION ALL (" + activeSales +
		"ORDER BY s.day DESC, b.email, s.id LIMIT 5) ORDER BY 1",
	"SELECT (" + activeSales + "AND b.id + s.id = 0 ORDER BY s.id LIMIT 1) AS absent",
	"SELECT s.day, b.id, s.id" + salesWithBuyers + "WHERE b.active UNION ALL SELECT day, 0, id FROM sale " +
		"ORDER BY 1 DESC, 2 DESC, 3 LIMIT 20, 20",
}

// TestPages tests joins under LIMIT, and large offsets.
func TestPages(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(*Config) {})
		w := b.twin(t)
		for sql := range orders.LoadSales(3000) {
			w.exec(sql)
		}
		w.exec("CREATE TABLE line (sale_id int, pos varchar(9), qty int, note text, PRIMARY KEY (sale_id, pos))",
			"INSERT INTO line (sale_id, pos, qty, note) SELECT buyer_id, CONCAT('é', id), id % 7, tag FROM sale")

		proportional := proportionalQueries
		if flavor == "mariadb" {
			proportional = slices.Concat(proportional, fetchQueries)
		}

		t.Run("results", func(t *testing.T) {
			w := b.twin(t)
			for _, queries := range [][]string{proportional, edgeQueries} {
				for _, sql := range queries {
					w.same(sql, "@exec "+sql)
				}
			}
			for sql, want := range map[string]string{
				"SELECT s.id" + salesWithBuyers + "ORDER BY s.id LIMIT 5, 10": "15",
				"SELECT * FROM sale ORDER BY id LIMIT 500, 10":                "510",
				"SELECT * FROM sale ORDER BY id LIMIT 5000, 10":               "3000",
			} {
				mustExec(t, w.sharded, sql)
				_, rows, err := w.sharded.QueryAll(t.Context(), "SELECT FOUND_ROWS()")
				if err != nil || rows[0][0].String() != want {
					t.Errorf("FOUND_ROWS() after %s: %v, %v, want %s", sql, rows, err, want)
				}
			}
		})
		t.Run("own writes", func(t *testing.T) {
			w := b.twin(t)
			for _, level := range []string{"REPEATABLE READ", "READ COMMITTED"} {
				w.exec("SET SESSION TRANSACTION ISOLATION LEVEL "+level, "BEGIN", "DELETE FROM sale WHERE id > 2950",
					"UPDATE buyer SET active = NOT active WHERE id < 50")
				w.same(proportional...)
				w.same(edgeQueries...)
				w.exec("ROLLBACK")
			}
		})
		t.Run("offsets transfer keys", func(t *testing.T) {
			w := b.twin(t)
			for _, sql := range []string{
				"SELECT * FROM sale ORDER BY id LIMIT 2000, 20",
				"SELECT s.*, b.email" + salesWithBuyers + "ORDER BY s.id LIMIT 2000, 20",
			} {
				const skippedNotes = 2000 * 300
				if sent := b.statusCost(t, w.sharded, "Bytes_sent", sql); sent > skippedNotes/3 {
					t.Errorf("%s: the servers sent %d bytes", sql, sent)
				}
			}
		})
		t.Run("tenfold", func(t *testing.T) {
			w := b.twin(t)
			var before []int
			for _, sql := range proportional {
				before = append(before, b.statusCost(t, w.sharded, "Handler_read%", sql))
			}
			for sql := range orders.LoadSales(30_000) {
				w.exec(sql)
			}
			for i, sql := range proportional {
				w.same(sql)
				// The margin is for an attempt of the ordinary plan, whose limit the smaller buyer
				// table did not reach. It is far below the size of sale.
				after := b.statusCost(t, w.sharded, "Handler_read%", sql)
				if after > 2*before[i]+5000 {
					t.Errorf("%s: %d rows were read, and %d in tables of a tenth of the size", sql, after, before[i])
				}
			}
		})
	})
}

// statusCost returns by how much a query raises the status variables that match pattern, on all
// servers. It takes the least of several runs, because background work counts too.
func (b *fixture) statusCost(t *testing.T, c *client.Conn, pattern, sql string) int {
	t.Helper()
	var admins []*client.Conn
	for _, s := range b.servers {
		admin := connect(t, s.Addr, "main")
		defer admin.Close()
		admins = append(admins, admin)
	}
	total := func() (sum int) {
		for _, admin := range admins {
			_, rows, err := admin.QueryAll(t.Context(), "SHOW GLOBAL STATUS LIKE '"+pattern+"'")
			if err != nil {
				t.Fatal(err)
			}
			for _, row := range rows {
				n, err := strconv.Atoi(row[1].String())
				if err != nil {
					t.Fatal(err)
				}
				sum += n
			}
		}
		return sum
	}
	cost := math.MaxInt
	ownCost := math.MaxInt // SHOW STATUS reads a temporary table
	for range 3 {
		first, second := total(), total()
		mustExec(t, c, sql)
		cost = min(cost, total()-second)
		ownCost = min(ownCost, second-first)
	}
	return cost - ownCost
}
