package exec_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// trickyQueries return wrong results if the planner infers too much from equality predicates. Each
// must match the result of a single server.
var trickyQueries = []string{
	"SELECT o.id, i.id FROM orders o LEFT JOIN item i ON i.customer_id = 5",
	"SELECT o.id, i.id FROM orders o LEFT JOIN item i ON o.customer_id = i.customer_id AND o.customer_id = 5",
	"SELECT o.id, i.id FROM orders o LEFT JOIN item i ON o.customer_id = i.customer_id AND i.customer_id = 5",
	"SELECT COUNT(*) FROM orders o RIGHT JOIN item i ON o.customer_id = i.customer_id AND i.customer_id = 5",
	"SELECT COUNT(*) FROM orders o LEFT JOIN item i ON i.customer_id = 5 WHERE o.customer_id = 6",
	"SELECT c.id, o.id FROM country c LEFT JOIN orders o ON o.country = c.id",
	"SELECT c.id, COUNT(o.id) FROM country c LEFT JOIN orders o ON o.country = c.id GROUP BY c.id",
	"SELECT c.id, COUNT(*) FROM orders o RIGHT JOIN country c ON o.country = c.id GROUP BY c.id",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.id = b.id",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.customer_id = b.id",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.customer_id = 5 AND b.customer_id = 6",
	"SELECT COUNT(*) FROM orders WHERE customer_id = NULL AND customer_id = 5",
	"SELECT COUNT(*) FROM orders a JOIN orders b ON a.customer_id = b.customer_id WHERE a.customer_id = NULL AND " +
		"a.customer_id = 5",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.customer_id = NULL AND b.customer_id = NULL",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.customer_id = TRUE AND b.customer_id = 1",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.customer_id IN (5, 6) AND b.customer_id IN (5, 6)",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.customer_id = b.customer_id OR a.id = 3",
	"SELECT COUNT(*) FROM orders a, orders b WHERE NOT (a.customer_id = b.customer_id) AND a.id < 20 AND b.id < 20",
	"SELECT id FROM orders a WHERE EXISTS (SELECT 1 FROM item i WHERE i.customer_id = 5)",
	"SELECT id FROM orders a WHERE NOT EXISTS (SELECT 1 FROM item i WHERE i.customer_id = a.customer_id AND " +
		"i.customer_id = 5)",
	"SELECT COUNT(*) FROM orders a, orders b WHERE a.id < 9 AND b.id < 9 AND NOT EXISTS (SELECT 1 FROM item i WHERE " +
		"i.customer_id = a.customer_id AND i.customer_id = b.customer_id)",
	"SELECT id FROM orders WHERE customer_id NOT IN (SELECT customer_id FROM item WHERE qty = 8)",
	"SELECT id FROM orders WHERE customer_id IN (SELECT MAX(customer_id) FROM item)",
	"SELECT id FROM orders WHERE customer_id IN (SELECT customer_id FROM item WHERE qty > 2 GROUP BY customer_id " +
		"HAVING COUNT(*) > 3)",
	"SELECT id FROM orders WHERE customer_id = (SELECT MAX(customer_id) FROM item)",
	"SELECT id FROM orders WHERE id IN (SELECT customer_id FROM item)",
	"SELECT id FROM orders WHERE (customer_id, id) IN (SELECT customer_id, order_id FROM item WHERE qty = 2)",
	"SELECT id FROM orders WHERE (customer_id, id) IN ((1, 1), (2, 2))",
	"SELECT id FROM orders WHERE (customer_id, b) = (5, 7)",
	"SELECT id, (SELECT SUM(qty) FROM item) FROM orders",
	"SELECT id, (SELECT SUM(qty) FROM item i WHERE i.customer_id = 5) FROM orders WHERE customer_id = 5",
	"SELECT id, (SELECT SUM(qty) FROM item i WHERE i.customer_id = 6) FROM orders WHERE customer_id = 5",
	"SELECT * FROM (SELECT COUNT(*) AS n FROM orders) x",
	"SELECT * FROM (SELECT customer_id, COUNT(*) AS n FROM orders GROUP BY customer_id) x WHERE customer_id = 5",
	"SELECT * FROM (SELECT id FROM orders ORDER BY id LIMIT 3) x",
	"SELECT COUNT(*) FROM (SELECT DISTINCT a FROM orders) x",
	"SELECT COUNT(*) FROM (SELECT a FROM orders UNION ALL SELECT label FROM item) x",
	"SELECT COUNT(*) FROM (SELECT customer_id, id FROM orders) x JOIN (SELECT customer_id, order_id FROM item) y ON " +
		"x.customer_id = y.customer_id AND x.id = y.order_id",
	"SELECT COUNT(*) FROM (SELECT customer_id + 1 AS customer_id FROM orders) x JOIN item i ON i.customer_id = " +
		"x.customer_id",
	"SELECT COUNT(*) FROM (SELECT id AS customer_id FROM orders) x WHERE x.customer_id = 5",
	"SELECT COUNT(*) FROM (SELECT id AS customer_id, customer_id AS id FROM orders) x WHERE x.customer_id = 5",
	"SELECT COUNT(*) FROM (SELECT id AS customer_id, customer_id AS id FROM orders) x WHERE x.id = 5",
	"WITH x AS (SELECT MAX(id) AS m FROM orders) SELECT o.id FROM orders o JOIN x ON o.id = x.m",
	"WITH x AS (SELECT customer_id, id FROM orders) SELECT COUNT(*) FROM x a JOIN x b ON a.customer_id = b.customer_id",
	"WITH x AS (SELECT customer_id FROM orders WHERE customer_id = 5) SELECT COUNT(*) FROM x, item i WHERE " +
		"i.customer_id = 5",
	"SELECT id FROM country UNION ALL SELECT id FROM orders WHERE id < 5",
	"SELECT COUNT(*) FROM orders UNION ALL SELECT COUNT(*) FROM item",
	"(SELECT id FROM orders ORDER BY id LIMIT 2) UNION ALL (SELECT id FROM item ORDER BY id LIMIT 2)",
	"SELECT a FROM orders UNION SELECT a FROM orders UNION ALL SELECT 'z'",
	"SELECT id FROM orders WHERE customer_id = 5 UNION ALL SELECT id FROM item WHERE customer_id = 6",
	"SELECT o.a, COUNT(*) FROM orders o JOIN item i ON i.customer_id = o.customer_id AND i.order_id = o.id GROUP BY " +
		"o.a HAVING COUNT(*) > (SELECT 1)",
	"SELECT a, SUM(b) OVER (PARTITION BY customer_id) FROM orders",
	"SELECT a, b, COUNT(*) FROM orders GROUP BY a, b WITH ROLLUP",
	"SELECT customer_id, a, COUNT(*) FROM orders GROUP BY customer_id, a",
	"SELECT DISTINCT a, COUNT(*) FROM orders GROUP BY a, b",
	"SELECT DISTINCT * FROM orders",
	"SELECT DISTINCT * FROM orders ORDER BY id",
	"SELECT DISTINCT o.* FROM orders o JOIN item i ON i.customer_id = o.customer_id ORDER BY LOWER(o.a), o.id",
	"SELECT COUNT(*) FROM orders HAVING COUNT(*) > 1000000",
	"SELECT COUNT(*) c FROM orders HAVING c > 1",
	"SELECT 1 FROM orders HAVING COUNT(*) > 1",
	"SELECT MAX(b) - MIN(b) AS r FROM orders GROUP BY a ORDER BY r",
	"SELECT a, MAX(b) FROM orders GROUP BY a ORDER BY MAX(b) - MIN(b), a",
	"SELECT a, MAX(b) FROM orders GROUP BY a ORDER BY COUNT(*), a",
	"SELECT IF(a = 'apple', 1, 0) AS k, COUNT(*) FROM orders GROUP BY k ORDER BY k",
	"SELECT CASE WHEN b > 5 THEN 'big' ELSE 'small' END, COUNT(*) FROM orders GROUP BY 1 ORDER BY 1",
	"SELECT SUM(CASE WHEN b > 5 THEN 1 ELSE 0 END), COUNT(IF(a = 'a', 1, NULL)) FROM orders",
	"SELECT a, COUNT(*) FROM orders WHERE b > 0 GROUP BY a HAVING SUM(c) > 5 OR MIN(d) < 0",
	"SELECT a AS b, COUNT(*) FROM orders GROUP BY orders.a ORDER BY 2, 1",
	"SELECT o.customer_id AS id, COUNT(*) FROM orders o GROUP BY o.customer_id ORDER BY COUNT(*) DESC, 1 LIMIT 5",
	"SELECT id FROM orders ORDER BY (SELECT name FROM country c WHERE c.id = orders.country), id LIMIT 12",
	"SELECT id, a IS NULL AS n FROM orders ORDER BY n, id",
	"SELECT id FROM orders ORDER BY b IS NULL, b DESC, id",
	"SELECT id FROM orders ORDER BY FIELD(e, 'm', 'a', 'z'), id LIMIT 30",
	"SELECT id FROM orders ORDER BY a COLLATE utf8mb4_bin, id",
	"SELECT id FROM orders ORDER BY -b, id",
	"SELECT id FROM orders WHERE customer_id = '5'",
	"SELECT id FROM orders WHERE 5 = customer_id",
	"SELECT id FROM orders WHERE customer_id = 5 OR customer_id = 6",
	"SELECT id FROM orders WHERE NOT customer_id = 5",
	"SELECT id FROM orders WHERE customer_id IN (5, NULL, 7)",
	"SELECT id FROM orders WHERE customer_id IN (5, 5, 6, 6)",
	"SELECT id FROM orders WHERE customer_id IN (5, 6) AND customer_id IN (6, 7)",
	"SELECT id FROM orders WHERE customer_id <=> 5",
	"SELECT o.id FROM orders o STRAIGHT_JOIN item i ON o.customer_id = i.customer_id WHERE i.customer_id IN (3, 4)",
	"SELECT o.id FROM orders o NATURAL JOIN item",
	"SELECT SQL_CALC_FOUND_ROWS id FROM orders ORDER BY id LIMIT 4",
	"TABLE country",
	"SELECT COUNT(*), COUNT(DISTINCT a), MAX(a) FROM orders WHERE customer_id IN (1, 2)",
	"SELECT COUNT(DISTINCT customer_id) FROM orders",
	"SELECT e, MAX(b) FROM orders GROUP BY e ORDER BY MAX(b), e",
	"SELECT LEFT(a, 1) AS l, COUNT(*), AVG(b) FROM orders GROUP BY l HAVING l > 'a' ORDER BY l",
	"SELECT DATE(dt), MAX(tm), SUM(d) FROM orders GROUP BY DATE(dt) ORDER BY DATE(dt)",
	"SELECT bn, COUNT(*) FROM orders GROUP BY bn HAVING COUNT(*) > 5",
	"SELECT MAX(dt) AS m, MIN(dt) FROM orders HAVING m > '2020-01-01'",
}

func tricky(t *testing.T, f *serverSession, oracleConn *client.Conn) {
	for _, sql := range trickyQueries {
		if strings.HasPrefix(sql, "TABLE") && f.mariadb {
			continue // MariaDB has no such statement
		}
		expectSame(t, f, oracleConn, sql)
	}
}
