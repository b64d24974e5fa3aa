# See modifyScript. The keys 1, 2, 3 and 5 are on the first shard; 4, 6, 7 and 8 are on the second.
SET timestamp = 1700000000
CREATE TABLE customer (id BIGINT PRIMARY KEY, name VARCHAR(20), city VARCHAR(20))
CREATE TABLE orders (id BIGINT PRIMARY KEY, customer_id BIGINT, amount INT, qty INT DEFAULT 9)
CREATE TABLE main.price (qty INT PRIMARY KEY, p DECIMAL(8,2))
CREATE TABLE by_email (email VARCHAR(20) PRIMARY KEY, ksid VARBINARY(16))
CREATE TABLE by_tag (tag INT, ksid VARBINARY(16), PRIMARY KEY (tag, ksid))
CREATE TABLE account (k INT PRIMARY KEY, email VARCHAR(20) UNIQUE, tag INT, n INT, code INT AS (n * 2) STORED, UNIQUE (code))
CREATE TABLE typed (k INT PRIMARY KEY, f FLOAT, d DOUBLE, m DECIMAL(20,10), u BIGINT UNSIGNED, s VARCHAR(40), l VARCHAR(9) CHARSET latin1, x BLOB, e ENUM('b','a','1'), z SET('p','q'), b BIT(9), day DATE, t TIME(2), y YEAR, j JSON, g POINT, at TIMESTAMP(3) NULL ON UPDATE NOW(3), twice INT AS (k * 2))
CREATE TABLE heap (k INT, s VARCHAR(9), f FLOAT, j JSON, at TIMESTAMP NULL, e ENUM('b','a'), b BIT(3), day DATE, y YEAR)
CREATE TABLE parent (k INT PRIMARY KEY, n INT)
CREATE TABLE child (id INT PRIMARY KEY, k INT, FOREIGN KEY (k) REFERENCES parent (k) ON UPDATE CASCADE ON DELETE CASCADE)
CREATE TABLE fired (k INT PRIMARY KEY, n INT)
CREATE TABLE word (k VARCHAR(4) PRIMARY KEY, n INT)
CREATE TABLE rate (id INT PRIMARY KEY, v INT, s VARCHAR(40) DEFAULT (UUID()), at TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6))
CREATE TABLE main.unit (id INT PRIMARY KEY, s VARCHAR(40))
CREATE TABLE unit_copy (id INT PRIMARY KEY, s VARCHAR(40))
INSERT INTO customer VALUES (1,'Ann','Oslo'), (2,'Bob','Rome'), (3,'Cy','Oslo'), (4,'Di','Rome'), (6,'Ed',NULL)
INSERT INTO orders VALUES (1,1,10,3), (12,4,11,3), (13,2,20,7), (14,6,5,7), (15,9,8,4)
INSERT INTO main.price VALUES (3,1.5), (7,2.25), (8,9)
INSERT INTO account (k, email, tag, n) VALUES (1,'a@x',1,1), (2,'b@x',1,2), (4,'é@x',4,3), (6,NULL,6,NULL)
INSERT INTO typed (k,f,d,m,u,s,l,x,e,z,b,day,t,y,j,g,at) VALUES (1,1.2345678,0.1,-1.5,18446744073709551615,'😀 ''\\','é',x'00ff','a','p,q',300,'2020-02-29','-10:11:12.13',1999,'{"a": [1, 2.5]}',POINT(1,2),'2021-03-04 05:06:07.891')
INSERT INTO typed (k) VALUES (4)
INSERT INTO heap VALUES (1,'a',1.1,'[1]','2020-01-01','a',5,'2020-01-01',2001), (1,'a',1.1,'[1]','2020-01-01','a',5,'2020-01-01',2001), (1,'A',1.1,'[1]','2020-01-01','a',5,'2020-01-01',2001)
INSERT INTO heap (k) VALUES (3), (4), (4), (5)
INSERT INTO parent VALUES (1,0), (2,0), (4,0)
INSERT INTO child VALUES (1,1), (2,1), (3,4)
INSERT INTO fired VALUES (1,0), (4,0), (5,0)
INSERT INTO word VALUES ('a',1), ('b',2), ('é',3), ('dd',4)
INSERT INTO rate (id, v, s) VALUES (1,10,'a'), (2,20,'b'), (3,30,'c')
INSERT INTO main.unit VALUES (1,'m'), (2,'kg'), (4,'s')

# ORDER BY and LIMIT
DELETE FROM orders ORDER BY amount DESC LIMIT 1
DELETE FROM orders ORDER BY amount DESC LIMIT 3
DELETE FROM orders LIMIT 2
DELETE FROM orders LIMIT 0
DELETE FROM orders WHERE customer_id IN (1, 4, 6) ORDER BY amount / qty LIMIT 2
DELETE FROM shop.orders WHERE shop.orders.qty = 7 ORDER BY orders.id DESC LIMIT 1
UPDATE orders o SET o.amount = o.amount + 1, qty = amount ORDER BY qty DESC, id LIMIT 3
UPDATE orders SET qty = 3 LIMIT 3
UPDATE orders SET qty = DEFAULT, amount = DEFAULT(qty) + 1 LIMIT 2
UPDATE customer SET city = name ORDER BY name DESC LIMIT 3
UPDATE orders SET amount = amount * 150000000 LIMIT 4
UPDATE IGNORE orders SET amount = amount * 250000000 LIMIT 4
UPDATE orders SET amount = RAND(3) * 100 ORDER BY id
DELETE FROM customer WHERE name = 0 AND id < 5 ORDER BY city LIMIT 9
UPDATE customer SET city = '' WHERE name = 0 LIMIT 9
SET @n = 0
BEGIN
@plain UPDATE orders SET qty = (@n := @n + 1) ORDER BY amount
@plain UPDATE rate SET v = (@n := @n + 1) ORDER BY id DESC
SELECT @n
ROLLBACK
UPDATE orders SET qty = LAST_INSERT_ID(amount) ORDER BY id LIMIT 2
SELECT LAST_INSERT_ID()

# Subqueries
DELETE FROM customer WHERE id IN (SELECT qty FROM orders)
DELETE FROM customer WHERE NOT EXISTS (SELECT 1 FROM orders WHERE qty = customer.id)
DELETE FROM customer WHERE id IN (SELECT qty FROM orders UNION SELECT qty - 1 FROM main.price)
DELETE FROM orders WHERE amount > (SELECT AVG(amount) FROM orders)
DELETE FROM orders WHERE id NOT IN (SELECT m FROM (SELECT MIN(id) m FROM orders GROUP BY qty) d)
DELETE FROM main.price WHERE qty IN (SELECT qty FROM orders)
UPDATE orders SET amount = (SELECT MAX(amount) FROM orders), qty = amount
UPDATE orders SET amount = amount * (SELECT p FROM main.price WHERE price.qty = orders.qty)
UPDATE orders SET amount = 2, qty = amount + (SELECT COUNT(*) FROM customer) WHERE customer_id = 4
UPDATE orders SET amount = (SELECT id FROM customer)
UPDATE orders SET amount = 1 / (SELECT COUNT(*) - 5 FROM customer)
UPDATE orders SET amount = (SELECT MIN(name) FROM customer)
UPDATE orders SET amount = qty > ALL (SELECT id FROM customer), qty = (qty, 'Cy') IN (SELECT id, name FROM customer)
UPDATE customer SET city = (SELECT GROUP_CONCAT(id ORDER BY id) FROM orders WHERE qty = customer.id)
UPDATE main.price SET p = (SELECT AVG(amount) FROM orders WHERE qty = price.qty)
UPDATE typed SET d = (SELECT AVG(k) FROM parent), m = (SELECT AVG(k) FROM parent), s = (SELECT SUM(k) FROM parent) / 3
UPDATE orders SET qty = 4, amount = (SELECT COUNT(*) FROM customer WHERE id < qty)
UPDATE orders SET customer_id = 4, amount = (SELECT LENGTH(name) FROM customer WHERE id = customer_id) WHERE id = 1
@refused UPDATE orders SET qty = qty / 2, amount = (SELECT COUNT(*) FROM customer WHERE id < qty)
@mysql WITH big AS (SELECT qty FROM orders WHERE amount > 9) DELETE FROM customer WHERE id IN (SELECT * FROM big)
@mysql WITH RECURSIVE r AS (SELECT MIN(qty) n FROM orders UNION ALL SELECT n + 1 FROM r WHERE n < 5) UPDATE customer, r SET name = CONCAT('n', n) WHERE id = n

# Joins
UPDATE orders o JOIN customer c ON c.id = o.qty SET o.amount = LENGTH(c.name) + o.amount
UPDATE orders o JOIN customer c ON c.id = o.qty SET o.amount = 0, c.name = CONCAT(c.name, '!')
UPDATE orders o LEFT JOIN customer c ON c.id = o.qty SET o.amount = c.id, c.city = 'x'
UPDATE orders o RIGHT JOIN customer c ON c.id = o.qty SET c.city = 'none' WHERE o.id IS NULL
UPDATE orders JOIN main.price USING (qty) SET amount = amount * p
UPDATE orders, main.price SET amount = 0, main.price.p = p + 1 WHERE orders.qty = main.price.qty
UPDATE orders JOIN (SELECT qty, SUM(amount) total FROM orders GROUP BY qty) d USING (qty) SET amount = total
UPDATE orders JOIN (SELECT id, ROW_NUMBER() OVER (ORDER BY amount) n FROM orders) d USING (id) SET qty = n
UPDATE customer a, customer b SET a.name = b.name, b.name = a.name WHERE a.id = 1 AND b.id = 4
UPDATE customer a JOIN customer b ON a.id = b.id + 1 SET a.name = b.name, a.city = a.name
UPDATE customer c JOIN orders o ON o.customer_id = c.id SET o.customer_id = c.id + 1
DELETE o FROM orders o JOIN customer c ON c.id = o.qty
DELETE o, c FROM orders o LEFT JOIN customer c ON c.id = o.qty WHERE amount < 15
DELETE FROM a USING customer a, customer b WHERE a.city = b.city AND a.id > b.id
DELETE a, b FROM customer a, customer b WHERE a.id = b.id + 1
DELETE orders.*, main.price FROM orders NATURAL JOIN main.price

# Invalid statements
UPDATE orders SET nothing = 1
UPDATE orders SET qty = nothing LIMIT 1
UPDATE orders SET customer_id = SUM(qty) WHERE id = 0
UPDATE orders, customer SET id = 1
UPDATE orders, (SELECT 1 n FROM customer) d SET n = 1
UPDATE orders o JOIN customer c ON c.id = o.qty SET amount = 0 ORDER BY o.id LIMIT 1
UPDATE typed SET twice = 1 LIMIT 1
DELETE x FROM orders, customer
DELETE FROM orders ORDER BY 1 LIMIT 1
DELETE FROM orders LIMIT 1, 1
DELETE FROM orders WHERE nothing LIMIT 1
SET sql_safe_updates = 1, sql_select_limit = 1000
DELETE FROM account
UPDATE orders SET customer_id = 4 WHERE id = 1
UPDATE orders SET customer_id = 4 WHERE qty = 3
SET sql_safe_updates = 0, sql_select_limit = DEFAULT

# Values from another shard
UPDATE typed a, typed b SET a.f=b.f, a.d=b.d, a.m=b.m, a.u=b.u, a.s=b.s, a.l=b.l, a.x=b.x, a.e=b.e, a.z=b.z, a.b=b.b, a.day=b.day, a.t=b.t, a.y=b.y, a.j=b.j, a.g=b.g, a.at=b.at WHERE a.k + b.k = 5
UPDATE typed a, typed b SET a.f=b.e, a.d=b.f, a.m=b.day, a.u=b.b, a.s=b.f, a.l=b.e, a.x=b.l WHERE a.k + b.k = 5
UPDATE typed a, typed b SET a.f=b.e, a.d=b.f, a.m=b.day, a.u=b.b, a.s=b.f, a.l=b.e, a.x=b.l, a.y=b.day WHERE a.k + b.k = 5
# MySQL takes the year of a constant date, but not of a column.
UPDATE typed a, typed b SET a.y=b.at WHERE a.k + b.k = 5
@refused UPDATE typed a, typed b SET a.y=b.t WHERE a.k + b.k = 5
UPDATE IGNORE typed a, typed b SET a.y=b.day WHERE a.k + b.k = 5
UPDATE typed a, typed b SET a.y=COALESCE(b.day) WHERE a.k + b.k = 5
@refused UPDATE typed a, typed b SET a.y=b.day + INTERVAL 1 YEAR WHERE a.k + b.k = 5
UPDATE typed a, typed b SET a.d=COALESCE(b.f, 0), a.m=b.m/7, a.u=b.u-1, a.s=UPPER(b.s), a.x=CONCAT(b.x, 1), a.j=JSON_SET(b.j, '$.b', b.s), a.day=b.day + INTERVAL a.k DAY WHERE a.k + b.k = 5
SET NAMES latin1
UPDATE typed a, typed b SET a.s = CONCAT(b.s, b.l) WHERE a.k + b.k = 5
UPDATE typed SET k = 7 WHERE k = 1
UPDATE account SET k = k + 10
SET NAMES utf8mb4

# Sharding keys and unique keys
UPDATE orders SET customer_id = 4 WHERE id = 1
UPDATE orders SET customer_id = customer_id + 2
UPDATE orders SET qty = qty + 1, customer_id = qty, amount = customer_id
UPDATE orders SET customer_id = 3.6 WHERE customer_id = 1
UPDATE orders SET customer_id = NULL WHERE qty = 3
UPDATE orders SET customer_id = (SELECT MAX(id) FROM customer)
UPDATE orders SET id = 12 WHERE customer_id = 1
UPDATE orders SET id = id + 1
UPDATE orders SET id = id + 1 ORDER BY id DESC
UPDATE IGNORE orders SET id = id + 1
UPDATE customer SET id = id + 1 WHERE id > 2
UPDATE customer SET id = id + 1 ORDER BY id DESC
UPDATE customer SET id = id - 1
UPDATE customer SET id = id * 7, name = id, id = id + 1
UPDATE customer SET id = 4, name = 'same' WHERE id = 4
UPDATE customer SET id = NULL WHERE id = 4
UPDATE IGNORE customer SET id = NULL WHERE id = 1
UPDATE IGNORE customer SET id = id + 1
UPDATE typed SET k = k + 6
UPDATE word SET k = CONCAT(k, 'ü')
UPDATE word SET k = UPPER(k)
UPDATE IGNORE word SET k = CONCAT(k, 'long')
UPDATE word SET k = 'B' WHERE n <> 2

# Lookup vindexes
UPDATE account SET email = CONCAT(k, email), tag = tag + 3
UPDATE account SET tag = tag * 4
UPDATE account SET n = n + 10, email = n ORDER BY k DESC LIMIT 3
UPDATE account SET k = 7 WHERE email = 'a@x'
UPDATE account SET email = 'A@x' WHERE email = 'a@x'
UPDATE account SET email = 'b@x' WHERE k = 4
UPDATE IGNORE account SET email = 'new'
UPDATE account SET n = 3 WHERE k = 1
UPDATE account a JOIN customer c ON c.id = a.n SET email = name
DELETE FROM account WHERE tag = 1
DELETE IGNORE FROM account ORDER BY n DESC LIMIT 2
DELETE a, c FROM account a JOIN customer c ON c.id = a.tag

# A lookup as the primary vindex
CREATE TABLE by_login (login VARCHAR(40) PRIMARY KEY, ksid VARBINARY(16))
CREATE TABLE by_pin (pin INT PRIMARY KEY, ksid VARBINARY(16))
CREATE TABLE member (id BIGINT PRIMARY KEY, login VARCHAR(40) NOT NULL UNIQUE, n INT)
CREATE TABLE visit (login VARCHAR(40), page INT, hits INT, PRIMARY KEY (login, page))
CREATE TABLE click (login VARCHAR(40), n INT)
CREATE TABLE badge (id INT PRIMARY KEY, login VARCHAR(40), pin INT UNIQUE)
INSERT INTO member VALUES (1,'ann',5), (2,'bo',2), (4,'di',6)
INSERT INTO visit VALUES ('ann',1,0), ('ANN',2,3), ('di',1,0), ('Di',3,1)
INSERT INTO click VALUES ('ann',1), ('ann',1), ('di',1), ('di',2)
INSERT INTO badge VALUES (1,'ann',11), (2,'di',12), (3,'di',NULL)
UPDATE visit v JOIN member m ON m.login = v.login SET v.hits = m.n
UPDATE member m LEFT JOIN visit v ON m.login = v.login SET v.hits = m.n
UPDATE visit SET hits = hits + 1 ORDER BY page DESC LIMIT 2
UPDATE visit SET hits = (SELECT MAX(n) FROM member) WHERE login = 'di'
UPDATE click c JOIN member m ON m.login = c.login SET c.n = m.n
DELETE FROM visit ORDER BY page, login LIMIT 3
DELETE FROM click ORDER BY n, login LIMIT 1
DELETE v FROM visit v JOIN member m ON m.n = v.page + 4
DELETE c FROM member m LEFT JOIN click c ON m.login = c.login
UPDATE visit SET login = 'di' WHERE login = 'ann' AND page = 2
UPDATE visit SET login = 'di' WHERE login = 'ann' AND page = 1
UPDATE IGNORE visit SET login = 'ann'
UPDATE visit SET login = UPPER(login)
UPDATE click SET login = 'di'
UPDATE badge SET pin = pin + 10
UPDATE badge SET login = 'bo', pin = id
UPDATE badge SET pin = 11 WHERE id = 2
DELETE FROM badge WHERE id > 1
UPDATE member SET id = 6 WHERE id = 1
UPDATE member SET id = id + 4 ORDER BY id DESC
@plain INSERT INTO visit VALUES ('ann',1,1), ('DI',1,1), ('bo',1,1) ON DUPLICATE KEY UPDATE hits = hits + 1
@plain INSERT INTO visit VALUES ('ann',2,0) ON DUPLICATE KEY UPDATE login = 'di'
@plain INSERT INTO badge VALUES (1,'di',13) ON DUPLICATE KEY UPDATE login = VALUES(login), pin = VALUES(pin)
@plain REPLACE INTO badge VALUES (2,'ann',12)
@plain REPLACE INTO member VALUES (6,'ann',5)

# No primary key
DELETE FROM heap ORDER BY k DESC LIMIT 2
DELETE FROM heap WHERE s = 'a' ORDER BY HEX(s) LIMIT 2
UPDATE heap SET k = k + 1
UPDATE heap SET k = k + 3, f = f * 3, s = 'b', j = '{}', at = NOW(), e = 'b', b = 1, day = '2001-01-01', y = 5
UPDATE heap, customer SET f = IFNULL(f, 0) + 1 WHERE k <= id - 2
DELETE heap FROM orders LEFT JOIN heap ON k = qty
SET sql_mode = ''
@plain UPDATE heap SET day = 0, at = 0, e = 'no', y = 0 WHERE k = 3
SET sql_mode = 'TRADITIONAL'
UPDATE heap SET k = 8 WHERE k = 3
SET sql_mode = DEFAULT

# Foreign keys and triggers
UPDATE child SET k = 4 WHERE id = 1
UPDATE child SET k = 7 WHERE id = 1
UPDATE child SET k = 3 WHERE id = 1
UPDATE IGNORE child SET k = id + 3
UPDATE parent SET k = 7 WHERE k = 1
UPDATE parent SET k = k + 10
DELETE FROM parent ORDER BY k DESC LIMIT 2
CREATE TRIGGER counts BEFORE UPDATE ON fired FOR EACH ROW SET @n = @n + 1, NEW.n = @n
UPDATE fired SET k = k + 6
UPDATE fired SET n = 0
CREATE TRIGGER resets BEFORE INSERT ON fired FOR EACH ROW SET NEW.n = 0
UPDATE fired SET k = 2 WHERE k = 1
@refused UPDATE fired SET k = 7 WHERE k = 1

# Views
CREATE VIEW big_orders (who, total, q, unit) AS SELECT customer_id, amount, qty, amount / qty FROM orders WHERE amount > 5
CREATE VIEW few_orders AS SELECT who AS w, total FROM big_orders WHERE q < 5
CREATE VIEW customer_orders AS SELECT c.name, o.amount FROM orders o JOIN customer c ON c.id = o.qty
CREATE VIEW checked_orders AS SELECT * FROM orders WHERE amount > 5 WITH CHECK OPTION
CREATE VIEW summed_orders AS SELECT qty, SUM(amount) total FROM orders GROUP BY qty
CREATE VIEW low_rate AS SELECT v FROM rate WHERE id < 3
UPDATE big_orders SET total = total + 1
UPDATE big_orders SET total = unit WHERE who = 4
BEGIN
@plain UPDATE big_orders SET total = unit * 3, q = total ORDER BY total LIMIT 2
ROLLBACK
UPDATE big_orders SET unit = 1
UPDATE few_orders SET w = w + 3
DELETE FROM few_orders
BEGIN
@plain DELETE FROM few_orders ORDER BY total LIMIT 2
ROLLBACK
DELETE b FROM big_orders b JOIN customer c ON c.id = b.q
UPDATE customer_orders SET amount = LENGTH(name)
UPDATE customer_orders SET name = 'x' WHERE amount > 9
UPDATE customer_orders SET name = 'x', amount = 1
DELETE FROM customer_orders
UPDATE checked_orders SET amount = amount - 4
UPDATE checked_orders SET amount = amount - 4 ORDER BY amount LIMIT 2
UPDATE checked_orders SET customer_id = 4
UPDATE summed_orders SET qty = 1
DELETE FROM summed_orders
CREATE ALGORITHM = TEMPTABLE VIEW copied_orders AS SELECT * FROM orders
CREATE VIEW nested_orders AS SELECT * FROM copied_orders
CREATE VIEW outer_orders AS SELECT o.amount, c.name FROM orders o LEFT JOIN customer c ON c.id = o.qty
UPDATE nested_orders SET customer_id = 4
DELETE FROM nested_orders LIMIT 1
UPDATE outer_orders SET amount = 0 WHERE name IS NULL
@refused DELETE IGNORE FROM orders WHERE qty = (SELECT id FROM customer)
UPDATE low_rate SET v = v + 1

# Reference tables
UPDATE rate SET id = id + 1 ORDER BY id DESC
UPDATE rate SET v = (SELECT SUM(amount) FROM orders WHERE qty = rate.id)
UPDATE rate r JOIN customer c USING (id) SET r.s = c.name, c.city = 'rated'
DELETE r FROM rate r LEFT JOIN orders o ON o.customer_id = r.id WHERE o.id IS NULL
DELETE FROM main.unit WHERE id IN (SELECT qty FROM orders)
@refused UPDATE rate SET s = DEFAULT

# RETURNING
@mariadb DELETE FROM orders RETURNING *
@mariadb DELETE FROM orders WHERE qty > 3 ORDER BY amount LIMIT 2 RETURNING orders.id, amount * 2, 'a' AS b
@mariadb DELETE FROM orders WHERE qty = 0 RETURNING id
@mariadb DELETE FROM orders RETURNING id, (SELECT name FROM customer WHERE customer.id = qty)
@mariadb DELETE FROM account WHERE k > 1 RETURNING email
@mariadb DELETE FROM rate WHERE id = 2 RETURNING v
@mysql DELETE FROM orders RETURNING id

# Autocommit
@plain UPDATE account SET k = k + 10, email = CONCAT(email, k)
@plain UPDATE customer SET id = id + 2 WHERE id <> 3 ORDER BY id DESC
@plain UPDATE IGNORE customer SET id = id + 1
@plain UPDATE child SET k = 5 - k

BEGIN
@plain UPDATE orders SET amount = amount + 2 WHERE customer_id = 2 ORDER BY id LIMIT 1
@plain UPDATE orders SET amount = amount + 2 WHERE customer_id = 4 ORDER BY qty, id LIMIT 1
@plain UPDATE customer SET city = 1 WHERE id = 1 LIMIT 1
@plain DELETE FROM customer WHERE id = 8 LIMIT 1
COMMIT
@mariadb ALTER TABLE word ADD ip INET6
@mariadb UPDATE word a JOIN word b ON a.n = b.n + 1 SET a.ip = COALESCE(b.ip, '::1')

# Settings
SET time_zone = '+05:30'
UPDATE heap SET k = k + 3
UPDATE typed SET k = k + 6, at = at
SET time_zone = DEFAULT, sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES', sql_select_limit = 50
UPDATE "typed" SET k = k + 6, s = s || '\'
SET sql_mode = DEFAULT, sql_select_limit = DEFAULT
@plain UPDATE orders SET customer_id = 3 WHERE id = 1
UPDATE orders SET qty = 7, amount = (SELECT COUNT(*) FROM customer WHERE id = qty) WHERE qty = customer_id
SET foreign_key_checks = 0
ALTER TABLE parent ADD r INT, ADD FOREIGN KEY (r) REFERENCES rate (id)
SET foreign_key_checks = 1
@plain UPDATE parent SET r = 2 WHERE k = 4
DELETE FROM rate WHERE id = 2
@refused DELETE IGNORE FROM rate WHERE id = 2

# Spelling
UPDATE /*+ NO_ICP(o) */ LOW_PRIORITY orders AS o FORCE INDEX (PRIMARY) SET`qty`=(SELECT`id`FROM`customer`ORDER BY 1 LIMIT 1)-1 WHERE(amount)>5 LIMIT 2 -- end
DELETE QUICK FROM orders /*!40000 ORDER BY amount */ /*!40000 LIMIT 2 */;
DELETE FROM orders WHERE amount > 5 /*!40000 AND qty = 3 */ LIMIT 2
UPDATE orders SET qty = 1 ORDER BY NULL LIMIT 9
UPDATE orders SET qty = 1 ORDER BY (SELECT p FROM main.price WHERE qty = orders.qty) DESC, id LIMIT 1
UPDATE main.price p, orders o SET o.amount = p.p WHERE p.qty = o.qty
UPDATE (orders o JOIN customer c ON c.id = o.qty) LEFT JOIN main.price p ON p.qty = c.id SET amount = CASE WHEN p IS NULL THEN -c.id ELSE amount - p END
UPDATE orders o, customer c SET o.qty = DEFAULT, o.amount = DEFAULT(o.qty) WHERE c.id = o.qty
UPDATE orders, JSON_TABLE('[1,12]', '$[*]' COLUMNS (n INT PATH '$')) j SET customer_id = n + 3 WHERE id = n
UPDATE orders SET amount = (SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'orders')
UPDATE orders SET qty = 1 WHERE id IN (SELECT id FROM customer LIMIT 1)
UPDATE orders SET amount = 1 WHERE amount / (qty - 4) > 0 LIMIT 9
UPDATE customer SET name = (SELECT MIN(k) FROM word) COLLATE utf8mb4_bin, city = CONCAT(name, (SELECT MAX(l) FROM typed))
UPDATE customer SET name = (SELECT AVG(k) FROM parent), city = (SELECT NULL FROM orders LIMIT 1)
UPDATE typed SET e = (SELECT MAX(e) FROM heap), b = (SELECT b FROM heap WHERE k = 1 LIMIT 1), j = (SELECT JSON_ARRAYAGG(k > 0) FROM parent), at = (SELECT MAX(at) FROM heap)
UPDATE orders SET customer_id = 'x' WHERE customer_id = '1.0'
DELETE FROM account WHERE k = 11.0
DELETE FROM customer WHERE id IN (SELECT q FROM big_orders)
@mysql DELETE FROM orders o WHERE o.qty IN (SELECT id FROM (TABLE customer) c) LIMIT 1
@mariadb SET sql_mode = 'SIMULTANEOUS_ASSIGNMENT'
@mariadb @refused UPDATE orders SET qty = 5, amount = (SELECT COUNT(*) FROM customer WHERE id < qty)
UPDATE orders SET qty = customer_id, customer_id = qty
