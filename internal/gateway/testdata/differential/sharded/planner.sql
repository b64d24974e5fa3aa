# Queries that combine rows of several shards.
@loose DROP TABLE IF EXISTS customer, orders, item, country
CREATE TABLE customer (id BIGINT PRIMARY KEY, name VARCHAR(20), city VARCHAR(20), score FLOAT)
CREATE TABLE orders (id BIGINT NOT NULL, customer_id BIGINT, amount INT, qty INT, PRIMARY KEY (id))
CREATE TABLE item (k INT PRIMARY KEY, note TEXT, price DECIMAL(6,2) DEFAULT 1.5, secret INT INVISIBLE, FULLTEXT (note))
CREATE TABLE country (city VARCHAR(20) PRIMARY KEY, code CHAR(2))
CREATE TABLE main.ledger (id INT PRIMARY KEY, due DATE, memo VARCHAR(9))
CREATE TABLE main.item (k INT)
@loose INSERT INTO customer (id, name, city, score) VALUES (1,'Ann','Oslo',1000001), (2,'Bob','Rome',1000002), (3,'Cy','Oslo',1000003), (4,'Di','Rome',1000004), (6,'Ed',NULL,1000006)
@loose INSERT INTO orders (id, customer_id, amount, qty) VALUES (1,1,10,3), (12,4,10,3), (13,2,20,7), (14,6,5,7), (15,4,12,3), (16,1,1,NULL)
@loose INSERT INTO item (k, note, secret) VALUES (1,'1',5), (2,'04',6), (3,'apple',7), (7,NULL,8)
@loose INSERT INTO country VALUES ('Oslo','NO'), ('ROME','IT'), ('Bern','CH')
INSERT INTO main.ledger VALUES (1,'2020-01-02','a'), (4,NULL,'b')
INSERT INTO main.item VALUES (2)
CREATE VIEW totals AS SELECT COUNT(*) AS n FROM orders
CREATE VIEW by_qty (id, total) AS SELECT qty, SUM(amount) FROM orders GROUP BY qty
CREATE VIEW bought AS SELECT c.id, name, amount FROM customer c JOIN orders o ON o.customer_id = c.id WHERE name <> 'Bob'
CREATE VIEW ranked AS SELECT name FROM customer ORDER BY name DESC
# Name resolution.
@bag SELECT id FROM customer WHERE EXISTS (SELECT 1 FROM orders o, (SELECT 1) d WHERE o.customer_id = id)
@bag SELECT (SELECT MAX(c.id)) FROM customer c
@bag SELECT city, (SELECT COUNT(*) FROM orders WHERE amount > SUM(c.id)) FROM customer c GROUP BY city
@bag SELECT city FROM customer c GROUP BY city HAVING EXISTS (SELECT 1 FROM orders WHERE qty < MAX(c.id))
@bag SELECT id AS x, (SELECT COUNT(*) FROM orders WHERE customer_id = x) FROM customer
SELECT id AS qty, qty AS id FROM orders ORDER BY id, qty
SELECT -id AS id FROM orders ORDER BY id + 0
SELECT id AS x FROM orders ORDER BY -x
@bag SELECT qty % 2 AS qty, COUNT(*) FROM orders GROUP BY qty
@bag SELECT qty AS q FROM orders GROUP BY q HAVING qty > 3
SELECT * FROM orders ORDER BY 3 DESC, 1
SELECT * FROM orders ORDER BY 9
@bag SELECT id FROM customer JOIN orders ON qty = 3
@bag SELECT nosuch FROM customer c JOIN orders o ON o.qty = c.id
@bag SELECT 1 FROM customer c JOIN orders c ON qty = 3
@bag SELECT 1 FROM customer c, orders o JOIN item i ON i.k = c.id
@bag SELECT shop.customer.name, shop.orders.* FROM shop.customer JOIN shop.orders ON shop.orders.qty = shop.customer.id + 1
# Views and common table expressions.
@bag SELECT n FROM totals
@bag SELECT * FROM by_qty
@bag SELECT * FROM by_qty a JOIN by_qty b ON a.total < b.total
@bag SELECT * FROM bought WHERE id = 4
@bag SELECT name, SUM(amount) FROM bought GROUP BY name
@bag SELECT b.*, q.total FROM bought b LEFT JOIN by_qty q ON q.id = b.id
SELECT * FROM ranked
@bag WITH orders AS (SELECT amount FROM orders WHERE amount > 0) SELECT SUM(amount) FROM orders
@bag WITH a (q, s) AS (SELECT qty, SUM(amount) FROM orders GROUP BY qty), b AS (SELECT * FROM a), u AS (SELECT * FROM item) SELECT * FROM b x, b y, a WHERE x.q = 3 AND y.q = 7
@bag WITH a AS (SELECT * FROM customer) SELECT x.name, y.name FROM a x, a y WHERE x.id = 1 AND y.id = 4
@bag WITH RECURSIVE r AS (SELECT id, 0 d FROM customer WHERE id = 1 UNION ALL SELECT c.id, d + 1 FROM r JOIN customer c ON c.id = r.id + 1) SELECT * FROM r, r s WHERE r.id = 4
@bag WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 7) SELECT n, name FROM r LEFT JOIN customer ON id = n
# Joins.
@bag SELECT a.id, b.id FROM customer a JOIN customer b ON a.city = b.city AND a.id < b.id
@bag SELECT o.ID, c.name FROM orders o JOIN customer c ON c.id = o.qty WHERE o.id = 12
@bag SELECT * FROM orders o LEFT JOIN customer c ON c.id = o.qty AND c.city = 'oslo'
@bag SELECT * FROM orders o LEFT JOIN customer c ON c.id = o.qty AND o.id > 1 WHERE c.id IS NULL
@bag SELECT * FROM orders o LEFT JOIN customer c ON c.id = o.qty AND 1 = 0
@bag SELECT * FROM orders o LEFT JOIN customer c ON c.id = 4
@bag SELECT * FROM orders NATURAL JOIN customer
@bag SELECT * FROM orders RIGHT JOIN customer USING (id)
@bag SELECT * FROM orders o JOIN item i ON i.k = o.qty NATURAL RIGHT JOIN (customer c JOIN country n USING (city))
@bag SELECT city, name, code, qty FROM customer JOIN country USING (city) JOIN orders ON qty > customer.id
@bag SELECT n.code, c.name FROM country n LEFT JOIN customer c USING (city)
@bag SELECT n.code, COUNT(*), COUNT(c.id), SUM(c.id), MIN(name) FROM country n LEFT JOIN customer c USING (city) GROUP BY n.code
@bag SELECT c.*, o.amount + 1, i.* FROM customer c LEFT JOIN orders o ON o.customer_id = c.id LEFT JOIN item i ON i.k = o.qty
@bag SELECT c.name, i.k FROM item i LEFT JOIN (customer c JOIN orders o ON o.customer_id = c.id) ON i.k = o.qty AND c.id > 1
SELECT name, amount FROM customer c JOIN orders o ON o.customer_id = c.id JOIN item ON k = qty HAVING name > 'a' AND o.amount > 5 ORDER BY name, amount
@bag SELECT c.id, o.id FROM customer c, orders o WHERE c.id = o.qty AND name = 'Cy' OR c.id = o.qty AND amount = 5
@bag SELECT c.id, i.k FROM customer c JOIN item i ON i.note = c.id
@bag SELECT c.id, o.id FROM customer c FORCE INDEX (PRIMARY) STRAIGHT_JOIN orders o USE INDEX () ON o.qty > c.id
@bag SELECT c.name, l.* FROM customer c JOIN main.ledger l ON l.id = c.id
@exec SELECT c.name, l.* FROM customer c JOIN main.ledger l ON l.id = c.id ORDER BY 1
@bag SELECT shop.item.k, main.item.k FROM item, main.item WHERE main.item.k < shop.item.k
@bag SELECT c.id, t.table_name AS t FROM customer c JOIN information_schema.tables t ON t.table_name = 'orders' AND t.table_schema = 'shop'
@bag SELECT table_name AS t FROM information_schema.tables WHERE table_schema = 'shop' AND table_name = 'orders' UNION SELECT table_name FROM information_schema.tables WHERE table_schema = 'main' AND table_name = 'ledger'
@mysql @bag SELECT c.id, l.* FROM customer c, LATERAL (SELECT id FROM orders WHERE qty > c.id ORDER BY id LIMIT 1) l
@bag SELECT o.id, v FROM orders o, customer c, JSON_TABLE(JSON_ARRAY(c.id, 7), '$[*]' COLUMNS (v INT PATH '$')) j WHERE v = qty
@bag SELECT i.*, o.id FROM item i JOIN orders o ON qty = k WHERE MATCH (note) AGAINST ('apple' IN BOOLEAN MODE) OR o.id = 13
@bag SELECT i.*, secret, DEFAULT(price) FROM item i JOIN orders o ON qty = k + 0
# Subqueries.
@bag SELECT id FROM orders WHERE amount > (SELECT AVG(amount) FROM orders)
@bag SELECT id FROM orders WHERE amount = (SELECT MAX(amount) FROM orders)
@bag SELECT id FROM orders WHERE amount < (SELECT MAX(amount) FROM orders WHERE qty > 99)
@bag SELECT id FROM customer WHERE name >= (SELECT MAX(name) FROM customer)
@bag SELECT id FROM customer WHERE id = (SELECT qty FROM orders ORDER BY id LIMIT 1)
@bag SELECT id FROM customer WHERE id IN (SELECT qty FROM orders)
@bag SELECT id FROM customer WHERE id NOT IN (SELECT qty FROM orders)
@bag SELECT id FROM customer WHERE id NOT IN (SELECT id FROM orders)
@bag SELECT id, id IN (SELECT customer_id FROM orders), id > ALL (SELECT k FROM item WHERE k < 4) FROM customer
@bag SELECT id FROM customer c WHERE NOT EXISTS (SELECT * FROM orders WHERE qty = c.id)
@bag SELECT id FROM customer c WHERE EXISTS (SELECT COUNT(*) FROM orders WHERE qty = c.id)
@bag SELECT id, (SELECT COUNT(*) FROM orders WHERE qty = c.id), (SELECT AVG(amount) FROM orders WHERE qty > c.id) FROM customer c
@bag SELECT k FROM item WHERE k IN (SELECT customer_id FROM orders GROUP BY customer_id HAVING SUM(amount) > 10)
@bag SELECT EXISTS (SELECT * FROM orders), EXISTS (SELECT 1 FROM orders WHERE qty = 99)
@bag SELECT * FROM (SELECT id FROM customer ORDER BY id LIMIT 2) d WHERE id = 4
@bag SELECT * FROM (SELECT id, ROW_NUMBER() OVER (ORDER BY id) n FROM customer) d WHERE id = 4
@bag SELECT * FROM (SELECT COUNT(*), SUM(qty) + 1 FROM orders) d
@bag SELECT n, COUNT(*) FROM (SELECT customer_id, COUNT(*) n FROM orders GROUP BY customer_id) d GROUP BY n
# Aggregates and windows.
@bag SELECT COUNT(*) FROM (SELECT DISTINCT city FROM customer) d
@bag SELECT GROUP_CONCAT(name ORDER BY name), COUNT(DISTINCT score), STD(id) FROM customer
@bag SELECT SUM(id / 7) * 7, SUM(score), MAX(score) FROM customer
@bag SELECT MAX(score) - 1000000 FROM customer
@bag SELECT AVG(qty) * 1000, IFNULL(AVG(amount), 0) * 3, CONCAT(AVG(amount)), AVG(amount) = 9.6667, AVG(amount) + 0e0 FROM orders
SELECT qty, AVG(amount) * 1000, IFNULL(AVG(amount), 0) * 3, AVG(amount) = 10.6667, ROUND(AVG(amount), 7), SQRT(AVG(amount)) FROM orders GROUP BY qty ORDER BY 2, 1
@bag SELECT a * 3, a + 0e0 FROM (SELECT AVG(amount) a FROM orders GROUP BY qty) d
@bag SELECT qty, AVG(amount) a FROM orders GROUP BY qty HAVING a = 10.6667
SELECT qty, COUNT(*) n, AVG(amount) a FROM orders GROUP BY qty HAVING n > 0 ORDER BY n + 1, -a
@bag SELECT qty, COUNT(*) n FROM orders GROUP BY qty HAVING (SELECT n) > 1
SELECT DISTINCT COUNT(*) FROM orders GROUP BY qty ORDER BY COUNT(*)
@bag SELECT COUNT(*) + 0, SUM(qty), MIN(c.id) FROM orders, customer c WHERE qty > 99
@bag SELECT qty, AVG(amount), ROUND(AVG(amount), 2), ROUND(AVG(amount)), IFNULL(AVG(amount), 0), AVG(amount) = 10.6667 FROM orders GROUP BY qty HAVING AVG(amount) < 10.6667
@bag SELECT 9.6667 = (SELECT AVG(amount) FROM orders), 9.6667 > (SELECT AVG(amount) FROM orders)
@bag SELECT SUM(amount * 1) + 1 FROM orders
@bag SELECT SUM(amount * 1.25) + 1 FROM orders
@bag SELECT qty, amount, COUNT(*), SUM(qty), AVG(amount) FROM orders GROUP BY qty, amount WITH ROLLUP
@bag SELECT c.id, c.name, SUM(amount) FROM customer c JOIN orders ON qty > c.id GROUP BY c.id
@bag SELECT o.id, c.name, COUNT(*) FROM orders o JOIN customer c ON c.id = o.customer_id JOIN item ON k < qty GROUP BY o.id
@bag SELECT name, COUNT(*) FROM customer GROUP BY city
@bag SELECT qty, COUNT(*) FROM orders WHERE qty = 3
@bag SELECT qty, RANK() OVER (ORDER BY COUNT(*)), SUM(SUM(amount)) OVER () FROM orders GROUP BY qty
SELECT id, SUM(amount) OVER (PARTITION BY customer_id ORDER BY id) FROM orders ORDER BY id
@bag SELECT id, LAG(amount) OVER w FROM orders WINDOW w AS (ORDER BY id)
@bag SELECT DISTINCT * FROM (SELECT qty FROM orders) d
# Set operations and limits.
SELECT qty, qty FROM orders UNION SELECT id, 0 FROM customer WHERE id = 4 ORDER BY 1
SELECT id FROM orders UNION ALL SELECT id FROM customer ORDER BY id DESC LIMIT 2, 5
@bag SELECT id FROM orders UNION ALL SELECT 5
@bag SELECT id FROM customer WHERE id = 1 UNION ALL SELECT id FROM customer WHERE id = 4
@bag SELECT qty FROM orders EXCEPT ALL SELECT id FROM customer
@bag SELECT qty FROM orders INTERSECT SELECT k FROM item
(SELECT id FROM orders ORDER BY id LIMIT 3) ORDER BY id DESC
(SELECT id FROM orders) ORDER BY id LIMIT 1
@bag (SELECT id FROM orders ORDER BY id LIMIT 2)
@mysql TABLE orders ORDER BY id LIMIT 2
@mysql @bag TABLE orders UNION TABLE orders
@mariadb SELECT qty FROM orders ORDER BY qty DESC FETCH FIRST 1 ROWS WITH TIES
SELECT id FROM customer ORDER BY score DESC LIMIT 1, 2
SELECT SQL_CALC_FOUND_ROWS c.id FROM customer c LEFT JOIN orders ON qty = c.id ORDER BY 1 LIMIT 1
@mariadb SELECT FOUND_ROWS()
SET sql_select_limit = 2
SELECT id FROM customer ORDER BY id
SELECT id FROM customer ORDER BY id LIMIT 4
@bag SELECT COUNT(DISTINCT name) FROM customer
SELECT name, COUNT(*) FROM customer GROUP BY name ORDER BY name DESC
SELECT c.id FROM customer c JOIN orders o ON o.qty > c.id ORDER BY 1 DESC FOR UPDATE
SET sql_select_limit = DEFAULT
# Session state.
SELECT id, RAND(1) FROM customer ORDER BY id
DO (SELECT COUNT(*) FROM orders)
SET @n = (SELECT COUNT(*) FROM orders)
@bag SELECT MAX(id) INTO @m FROM orders
@bag SELECT @n, @m
SELECT id, @n := @n + 1 FROM customer ORDER BY id
CREATE TEMPORARY TABLE main.picked (id INT, label CHAR(1))
INSERT INTO main.picked VALUES (1, 'a'), (4, 'b')
@bag SELECT name, label FROM customer NATURAL JOIN main.picked
DROP TEMPORARY TABLE main.picked
BEGIN
UPDATE orders SET qty = 4 WHERE id = 1
@bag (SELECT c.id, o.id FROM customer c JOIN orders o ON o.qty = c.id FOR UPDATE)
@mysql @bag SELECT c.id, o.id FROM customer c JOIN orders o ON o.qty > c.id FOR UPDATE OF c SKIP LOCKED FOR SHARE OF o
ROLLBACK
DROP VIEW totals, by_qty, bought, ranked
DROP TABLE IF EXISTS customer, orders, item, country
DROP TABLE IF EXISTS main.ledger, main.item
