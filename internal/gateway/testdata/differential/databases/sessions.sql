# The session starts in ta. ta and ta-2 are on one shard, tb and tc on the other. wide is spread.
CREATE TABLE t (id INT PRIMARY KEY, v VARCHAR(20))
CREATE TABLE `ta-2`.t (id INT PRIMARY KEY, v VARCHAR(20))
CREATE TABLE tb.t (id INT PRIMARY KEY, v VARCHAR(20))
CREATE TABLE tc.t (id INT PRIMARY KEY, v VARCHAR(20))
CREATE TABLE wide.s (id INT PRIMARY KEY, v VARCHAR(20))
CREATE TABLE wide.u (id INT PRIMARY KEY AUTO_INCREMENT, v VARCHAR(20))
INSERT INTO t VALUES (1, 'ta'), (4, 'ta')
INSERT INTO `ta-2`.t VALUES (1, 'ta-2'), (2, 'ta-2')
INSERT INTO tb.t VALUES (1, 'tb'), (4, 'tb')
INSERT INTO tc.t VALUES (1, 'tc')
INSERT INTO wide.s VALUES (1, 's'), (4, 's')
INSERT INTO wide.u (v) VALUES ('u'), ('u')

# The same text means another table in each database, also when a server has prepared it.
SELECT DATABASE(), v FROM t WHERE id = 1
@exec SELECT v FROM t WHERE id = 1
USE `ta-2`
SELECT DATABASE(), v FROM t WHERE id = 1
@exec SELECT v FROM t WHERE id = 1
PREPARE p FROM 'SELECT v FROM t WHERE id = 1'
@init tb
@exec SELECT v FROM t WHERE id = 1
EXECUTE p
@fields t
@change ta
SELECT v FROM t WHERE id = 1
SHOW TABLES FROM wide
SHOW TABLES FROM `ta-2` LIKE 't'
SHOW TRIGGERS FROM tb
SHOW DATABASES LIKE 'ta%'
@bag SHOW DATABASES WHERE `Database` IN ('tb', 'wide', 'missing')

# Joins on one shard and across shards.
SELECT t.v, o.v FROM t JOIN `ta-2`.t AS o USING (id)
@exec SELECT t.v, o.v FROM `ta-2`.t AS o JOIN t USING (id)
SELECT t.v, o.v FROM t JOIN tb.t AS o USING (id) ORDER BY id
SELECT u.v, o.v FROM wide.u JOIN tb.t AS o USING (id)
@exec SELECT u.v, o.v FROM wide.u JOIN tb.t AS o USING (id)
SELECT s.id, t.v, o.v FROM `ta-2`.t AS o JOIN t ON t.id = o.id JOIN wide.s ON s.id >= t.id ORDER BY 1
SELECT id FROM t WHERE id IN (SELECT id FROM tc.t)
CREATE FUNCTION f(n INT) RETURNS INT DETERMINISTIC RETURN n + 1
CREATE FUNCTION `ta-2`.f(n INT) RETURNS INT DETERMINISTIC RETURN n + 2
CREATE FUNCTION tb.f(n INT) RETURNS INT DETERMINISTIC RETURN n + 3
SELECT f(id) AS a, `ta-2`.f(id) AS b FROM `ta-2`.t ORDER BY id
SELECT f(id) AS a FROM tb.t ORDER BY id

# A transaction changes databases on its connections.
BEGIN
UPDATE t SET v = 'x' WHERE id = 1
SAVEPOINT s
UPDATE `ta-2`.t SET v = 'y' WHERE id = 1
UPDATE tb.t SET v = 'z' WHERE id = 1
SELECT t.v, o.v FROM t JOIN `ta-2`.t AS o USING (id)
SELECT f(o.id) AS a, o.v, b.v FROM `ta-2`.t AS o JOIN tb.t AS b ON b.id >= o.id ORDER BY o.id, b.id
ROLLBACK TO s
INSERT INTO `ta-2`.t SELECT id + 10, v FROM t
UPDATE t JOIN `ta-2`.t AS o USING (id) SET t.v = 'both', o.v = 'both'
DELETE t FROM t JOIN `ta-2`.t AS o ON o.id = t.id + 10 WHERE t.id = 4
COMMIT
@loose INSERT INTO tc.t SELECT id + 20, v FROM t
SELECT * FROM t ORDER BY id
SELECT * FROM `ta-2`.t ORDER BY id
SELECT * FROM tb.t ORDER BY id
SELECT * FROM tc.t ORDER BY id

# A temporary table stays in its database.
CREATE TEMPORARY TABLE scratch (id INT PRIMARY KEY)
INSERT INTO scratch VALUES (1), (2)
SELECT o.v FROM `ta-2`.t AS o WHERE id = 2
SELECT o.v FROM scratch JOIN `ta-2`.t AS o USING (id) ORDER BY id
SELECT o.v, b.v FROM scratch AS x JOIN `ta-2`.t AS o ON o.id = x.id JOIN tb.t AS b ON b.id = x.id
@loose SELECT * FROM `ta-2`.scratch
@reset

LOCK TABLES t WRITE, `ta-2`.t AS o READ /*!32311 LOCAL */, tb.t WRITE
ALTER TABLE t DISABLE KEYS
UPDATE t SET v = 'locked'
SELECT v FROM `ta-2`.t AS o WHERE id = 2
UPDATE tb.t SET v = 'locked' WHERE id = 4
@loose SELECT * FROM tc.t
LOCK TABLES t READ
@conn b
SELECT * FROM tb.t ORDER BY id
@conn a
UNLOCK TABLES

CREATE TABLE `ta-2`.copy AS SELECT * FROM t
CREATE TABLE `ta-2`.empty_copy LIKE t
@loose CREATE TABLE tb.copy AS SELECT * FROM t
SELECT * FROM `ta-2`.copy
SELECT * FROM tb.copy
DROP TABLE `ta-2`.copy, `ta-2`.empty_copy
CREATE VIEW tb.both_tables AS SELECT b.v AS b, c.v AS c FROM tb.t AS b JOIN tc.t AS c USING (id)
SELECT * FROM tb.both_tables
RENAME TABLE tb.copy TO tc.copy
SELECT * FROM tc.copy

# Each database appears once.
@bag SELECT schema_name AS s FROM information_schema.schemata WHERE schema_name LIKE 'ta%' OR LENGTH(schema_name) = 2 OR schema_name = 'wide'
@bag SELECT table_schema AS s, COUNT(*) AS n FROM information_schema.tables WHERE table_name IN ('t', 's', 'u') GROUP BY 1
@bag SELECT t.table_schema AS s, c.column_name AS c FROM information_schema.tables t JOIN information_schema.columns c ON c.table_schema = t.table_schema AND c.table_name = t.table_name WHERE t.table_schema IN ('ta', 'tb', 'wide')
@bag SELECT table_schema AS s, auto_increment AS n FROM information_schema.tables WHERE table_name = 'u'
