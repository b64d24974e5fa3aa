# Queries that need cross-shard evaluation, and literals that a cached plan must not reuse.
CREATE TABLE orders (customer_id bigint NOT NULL, id int, a int, b int, PRIMARY KEY (customer_id, id))
INSERT INTO orders (customer_id, id, a) VALUES (6, 1, 1)
INSERT INTO orders (customer_id, id, a) VALUES (2.0, 1, 2)
INSERT INTO orders (customer_id, id, a) VALUES (4e0, 1, 3)
INSERT INTO orders (customer_id, id, a) VALUES (3.0, 2, 3), (7e0, 2, 3)
REPLACE INTO orders (customer_id, id, a) VALUES (4.0, 1, 4)
SELECT COUNT(*) FROM orders
SELECT customer_id, id, a FROM orders ORDER BY customer_id
@bag SELECT a FROM orders WHERE customer_id = 2
@bag SELECT a FROM orders WHERE customer_id = 4
@bag SELECT a FROM orders WHERE customer_id = 7
DELETE FROM orders
CREATE TABLE item (k bigint NOT NULL, v int, PRIMARY KEY (k, v))
INSERT INTO item (k, v) VALUES (1, 1)
INSERT INTO item (k, v) VALUES (2.0, 2)
INSERT INTO item (k, v) VALUES (3.0, 3), (4e0, 4), (5.4, 5), (2 * 3.0, 6)
INSERT INTO item SET k = 7.0, v = 7
SELECT k, v FROM item ORDER BY k
@bag SELECT v FROM item WHERE k = 2
@bag SELECT v FROM item WHERE k = 3
@bag SELECT v FROM item WHERE k = 4
@bag SELECT v FROM item WHERE k = 5
@bag SELECT v FROM item WHERE k = 6
@bag SELECT v FROM item WHERE k = 7
DROP TABLE IF EXISTS item
CREATE TABLE country (code char(2) PRIMARY KEY)
INSERT INTO country VALUES ('de'), ('fr')
CREATE TABLE sbtest1 (id bigint PRIMARY KEY, v int)
INSERT INTO sbtest1 VALUES (1, 10), (2, 20), (6, 60)
INSERT INTO orders (customer_id, id, a) VALUES (1, 50, (SELECT v FROM sbtest1 WHERE id = 1)), (6, 50, (SELECT v FROM sbtest1 WHERE id = 6))
@exec INSERT INTO orders (customer_id, id, a) VALUES (2, 51, (SELECT v FROM sbtest1 WHERE id = 2))
SELECT customer_id, a FROM orders WHERE id >= 50 ORDER BY 1
DELETE FROM orders WHERE id >= 50
# AVG inside an expression, GROUP BY, and ORDER BY with cached plans.
INSERT INTO orders VALUES (1, 1, 1, 5), (2, 1, 0, 4), (4, 1, 0, 3), (6, 1, 2, -2), (7, 1, 2, -1)
SELECT AVG(a) * 100, AVG(a) FROM orders WHERE customer_id < 6
SELECT AVG(DISTINCT a) * 100, AVG(a) + AVG(b) FROM orders
SELECT b > 0 AS p, AVG(a) * 1000, AVG(a) FROM orders GROUP BY p HAVING AVG(a) > 0.33331 ORDER BY p
SELECT AVG(a) * 100 FROM orders WHERE customer_id > 100
SELECT b > 0 AS p, AVG(a) AS r FROM orders GROUP BY p HAVING r > 0.33331 ORDER BY p
SELECT b > 0 AS p, AVG(a) AS r FROM orders GROUP BY p ORDER BY AVG(a) * 3
SELECT AVG(a) * 1000000, ROUND(AVG(a), 6), IFNULL(AVG(a), '-'), CONCAT(AVG(a)), IFNULL(AVG(a), 0), AVG(a) > 0.33331, -AVG(a), AVG(a) / 3, AVG(a) + 1 FROM orders WHERE customer_id < 6
SELECT AVG(a) * 2 > 0.66661, AVG(a) * 2 > 0.66668, AVG(a) + 0 > 0.33331, AVG(a) BETWEEN 0.33331 AND 1, AVG(a) IN (0.3333), IFNULL(AVG(a), 0) > 0.33331, ROUND(IFNULL(AVG(a), 0) * 100, 3) FROM orders WHERE customer_id < 6
SELECT CONCAT(AVG(a) * 100, '%'), IFNULL(AVG(a) * 100, '-'), CONCAT(ROUND(AVG(a) * 100, 1), '%'), GREATEST(AVG(a), 0.33331), AVG(a * 1e0) * 3, CAST(AVG(a) * 1000 AS SIGNED) FROM orders WHERE customer_id < 6
SELECT b > 0 AS p, AVG(a) * 100 AS r FROM orders GROUP BY p HAVING r > 33.333 AND AVG(a) * 3 > 0.9999 ORDER BY r
SELECT AVG(a * 2) * 1000000, CASE WHEN AVG(a) > 0.33332 THEN 1 ELSE 2 END, AVG(a) * SUM(b) FROM orders WHERE customer_id < 6
SELECT AVG(b / 2) * 3, AVG(a * 1.5) * 3, AVG(a * 1e0) * 3 FROM orders
SELECT id, b + 1, b * -1 FROM orders ORDER BY b + 1
SELECT id, b + 1, b * -1 FROM orders ORDER BY b + 2
SELECT b % 2, b % 3 FROM orders ORDER BY b % 2, b
SELECT b % 2, b % 3 FROM orders ORDER BY b % 3, b
SELECT b % 3, b % 2 FROM orders ORDER BY b % 3, b
SELECT b % 2, COUNT(*) FROM orders GROUP BY b % 2 ORDER BY b % 2
SELECT b % 3, COUNT(*) FROM orders GROUP BY b % 3 ORDER BY b % 3
SELECT DISTINCT a AS id, id AS nr FROM orders ORDER BY 1, 2
SELECT DISTINCT a AS b, b AS a FROM orders ORDER BY 1, 2
@mariadb SELECT a + 10 AS a, COUNT(*) FROM orders GROUP BY a ORDER BY a
SELECT ABS(b) AS b, COUNT(*) FROM orders GROUP BY b ORDER BY b
SELECT MAX(b) AS a, COUNT(*) AS n FROM orders WHERE a >= 0 GROUP BY a ORDER BY n, a
SELECT 1, a FROM orders UNION SELECT 2, b FROM orders ORDER BY 1, 2
SELECT 3, a FROM orders UNION SELECT 4, b FROM orders ORDER BY 1, 2
SELECT 'x', a FROM orders UNION SELECT 'y', b FROM orders ORDER BY 2, 1
SELECT 'z', a FROM orders UNION SELECT 'y', b FROM orders ORDER BY 2, 1
@exec SELECT id FROM orders ORDER BY customer_id LIMIT 2
INSERT INTO orders (customer_id, id, a) VALUES (1, 20, (SELECT COUNT(*) FROM country)), (6, 20, 0)
INSERT INTO orders (customer_id, id, a) VALUES (1, 21, (SELECT COUNT(*) FROM sbtest1 WHERE id = 1))
INSERT INTO orders SET customer_id = 6, id = 20 ON DUPLICATE KEY UPDATE a = (SELECT SUM(v) FROM sbtest1 WHERE id = 6)
INSERT INTO orders (customer_id, id) VALUES (1, 20), (7, 20) ON DUPLICATE KEY UPDATE a = (SELECT v FROM sbtest1 WHERE sbtest1.id = orders.customer_id)
SELECT customer_id, id, a FROM orders WHERE id >= 20 ORDER BY customer_id, id
DROP TABLE IF EXISTS country, sbtest1
DROP TABLE IF EXISTS orders
# Generated IDs when the row already exists.
CREATE TABLE main.customer_seq (id bigint PRIMARY KEY, next_id bigint, cache bigint)
INSERT INTO main.customer_seq VALUES (0, 1, 100)
CREATE TABLE customer (id bigint PRIMARY KEY AUTO_INCREMENT, name varchar(20) UNIQUE, n int)
INSERT INTO customer (name, n) VALUES ('a', 1)
SELECT LAST_INSERT_ID()
INSERT IGNORE INTO customer (name, n) VALUES ('a', 2)
SELECT LAST_INSERT_ID()
INSERT INTO customer (name, n) VALUES ('a', 3) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), n = 3
SELECT LAST_INSERT_ID()
INSERT INTO customer (id, name, n) VALUES (1, 'a', 4) ON DUPLICATE KEY UPDATE n = 4
REPLACE INTO customer (id, name, n) VALUES (1, 'a', 5)
SELECT * FROM customer
DROP TABLE IF EXISTS customer
DROP TABLE IF EXISTS main.customer_seq
# Types that do not sort like their text representation.
@mariadb CREATE TABLE sbtest1 (id bigint PRIMARY KEY, u uuid, i inet6)
@mariadb INSERT INTO sbtest1 VALUES (1, '10000000-0000-1000-8000-000000000001', '::1'), (2, '00000000-0000-1000-8000-000000000009', '1::'), (4, '20000000-0000-1000-8000-000000000000', '::ffff:1.2.3.4'), (6, '00000000-0000-2000-8000-000000000000', 'a::')
@mariadb INSERT INTO sbtest1 VALUES (3, 'ffffffff-0000-4000-8000-000000000001', 'ff::'), (7, '00000000-0000-4000-8000-000000000002', '::2'), (5, '01890000-0000-7000-8000-000000000000', NULL), (8, '01880000-0000-7000-9000-ffffffffffff', '10::')
@mariadb INSERT INTO sbtest1 VALUES (9, '00000000-0000-0000-0000-000000000000', '::'), (10, NULL, '1.2.3.4'), (11, '99999999-9999-9999-1999-000000000003', '::f')
@mariadb SELECT id FROM sbtest1 ORDER BY u
@mariadb SELECT id, u FROM sbtest1 ORDER BY u DESC LIMIT 3
@mariadb SELECT id FROM sbtest1 ORDER BY i
@mariadb SELECT u, COUNT(*) FROM sbtest1 GROUP BY u ORDER BY u
@mariadb SELECT COUNT(DISTINCT u), MIN(u), MAX(u), MIN(i), MAX(i) FROM sbtest1
@mariadb DROP TABLE IF EXISTS sbtest1
