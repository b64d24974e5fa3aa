# See insertPair.script. The keys 1, 2, 3 and 5 are on one shard, and 4, 6, 7 and 8 on the other.

# An upsert that assigns the sharding key.
@table s (k BIGINT PRIMARY KEY, name VARCHAR(20), f FLOAT, n INT NOT NULL DEFAULT 7)
INSERT INTO s VALUES (1, 'Ann', 1.1, 1), (4, 'Di', 1000001.5, 2), (2, 'Bö', NULL, 3), (6, 'it''s', 0, 4)
INSERT INTO s (k, name) VALUES (1, 'Anna') ON DUPLICATE KEY UPDATE k = VALUES(k), name = VALUES(name)
INSERT INTO s (k, name) VALUES (1, 'A'), (4, 'Di'), (3, 'Cy') ON DUPLICATE KEY UPDATE k = VALUES(k), name = VALUES(name)
INSERT INTO s (k, name) VALUES (3, 'x') ON DUPLICATE KEY UPDATE k = k + 4, name = CONCAT(name, VALUES(name), k)
INSERT INTO s (k) VALUES (7) ON DUPLICATE KEY UPDATE k = 1
@mysql INSERT INTO s (k, n) VALUES (7, 5), (8, 1) AS new (a, b) ON DUPLICATE KEY UPDATE k = b, n = new.a
INSERT INTO s (k) VALUES (1), (4) ON DUPLICATE KEY UPDATE nope = 1
@find s k

# Values of the sharding key.
@table t (a INT DEFAULT 3, k INT DEFAULT 4, b VARCHAR(5), h INT INVISIBLE DEFAULT 1)
INSERT INTO t VALUES ()
INSERT INTO t () VALUES (), ()
INSERT INTO t VALUES (1, DEFAULT, 'a'), (2, NULL, 'b'), (5, a + 1, 'c'), (0, DEFAULT(a), t.k)
INSERT INTO t SET a = 2, k = t.a * 4, b = k
INSERT INTO t VALUES (1, (SELECT MAX(k) FROM s), DEFAULT), ((SELECT COUNT(*) FROM s), 1, (SELECT name FROM s WHERE k = 4))
INSERT INTO t VALUES ((SELECT n FROM s WHERE k = 4), 4, 'z')
INSERT INTO t (k) VALUES ((SELECT k FROM s))
INSERT INTO t (k) VALUES ((SELECT MAX(k) FROM t))
INSERT INTO t (k) VALUES ((SELECT m FROM (SELECT MAX(k) m FROM t) d))
INSERT INTO t (k, b) VALUES (1, 'a'), (4, 'b'), (6, 'too long'), ('x', 'c')
INSERT IGNORE INTO t (k, b) VALUES (1, 'a'), (4, 'b'), (6, 'too long'), ('x', 'c'), (1 / 0, 'd')
INSERT INTO t (k, nope) VALUES (1 + 1, 1)
INSERT INTO t (k, k) VALUES (1, 4), (2, 3)
INSERT INTO t VALUES (1, 2)
INSERT INTO t (k, a) VALUES (1, @v := 5), (4, @v := @v + 1), (2, LAST_INSERT_ID(@v))
SELECT k, COUNT(*), @v FROM t GROUP BY k ORDER BY k
@mariadb INSERT INTO t (k) VALUES (4), (1), (3 + 3) RETURNING k, a + 1
@mariadb INSERT INTO t (k) SELECT n FROM s ORDER BY k RETURNING *
@mariadb INSERT INTO t (k) SELECT n FROM s WHERE n < 0 RETURNING k AS z
@find t k
@table t (a INT, k INT AS (a * 2) STORED, d INT DEFAULT (a + 1), UNIQUE (d))
INSERT INTO t (a) VALUES (1), (2), (3)
INSERT INTO t VALUES (4, DEFAULT, 2)
INSERT INTO t VALUES (4, 1, 9)
INSERT INTO t (a) VALUES (1) ON DUPLICATE KEY UPDATE a = 4
@find t k

# INSERT ... SELECT.
@table t (k BIGINT PRIMARY KEY, name VARCHAR(30) CHARACTER SET latin1, f DOUBLE, n DECIMAL(20,9))
INSERT INTO t SELECT * FROM s
INSERT INTO t SELECT k + 10, f, f, n / 7 FROM s ORDER BY k
@exec INSERT INTO t SELECT k + 100, name, f, n FROM t
INSERT INTO t (k, n) SELECT 50, AVG(n) FROM s
INSERT INTO t (k, n) SELECT 51, 1 FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM t WHERE n = 77)
INSERT INTO t (k) (SELECT 52) UNION SELECT n + 60 FROM s
INSERT INTO t (k) SELECT k, n FROM s
INSERT INTO t (k) SELECT n FROM s WHERE n < 0
INSERT INTO t (k) SELECT n FROM s ORDER BY k
INSERT INTO t (k) SELECT n FROM s ORDER BY k ON DUPLICATE KEY UPDATE name = s.name, f = t.f + s.f
INSERT INTO t (k) SELECT n FROM s ON DUPLICATE KEY UPDATE name = name
INSERT INTO t (k) SELECT g FROM (SELECT n % 2 g, SUM(k) total FROM s GROUP BY 1) d ON DUPLICATE KEY UPDATE n = total
INSERT INTO t (k) VALUES (1), (4), (70) ON DUPLICATE KEY UPDATE n = (SELECT SUM(n) FROM s WHERE s.k > t.k)
REPLACE INTO t (k, n) SELECT a.k, COUNT(*) FROM s a JOIN s b ON a.n >= b.n GROUP BY a.k
@mysql REPLACE INTO t TABLE s
@mysql INSERT INTO t (k) VALUES ROW(80), ROW(81 + 1)
@find t k
@table main.plain (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(20))
INSERT INTO main.plain (name) VALUES ((SELECT MAX(name) FROM s))
INSERT INTO main.plain (name) SELECT name FROM s ORDER BY k
INSERT INTO t (k, name) SELECT id + 200, name FROM main.plain
CREATE TEMPORARY TABLE main.tmp (k INT, name VARCHAR(20) DEFAULT 'none')
INSERT INTO main.tmp (k) SELECT k FROM s
INSERT INTO t (k, name) SELECT k + 300, name FROM main.tmp
DROP TEMPORARY TABLE main.tmp
CREATE VIEW v AS SELECT name AS label, k AS id FROM t WHERE k < 5
INSERT INTO v VALUES ('one', 1), ('new', 400) ON DUPLICATE KEY UPDATE label = CONCAT(v.label, VALUES(label))
DROP VIEW v
@table t (k INT, id INT AUTO_INCREMENT PRIMARY KEY, e ENUM('b','a','1'), j JSON, ts TIMESTAMP(3) NULL, b BLOB, bits BIT(9) DEFAULT b'101', z VARBINARY(3) DEFAULT 'x', d DATE)
INSERT IGNORE INTO t (k, e, j, ts, b, d) VALUES (1 + 0, '1', '{"a": 1.50}', '2020-01-02 03:04:05.678', x'00ff27', 0), (4, 'no', NULL, NULL, '', '2020-01-01')
INSERT INTO t (k, e, j, ts, b, bits) SELECT k + 3, e, j, ts, b, bits FROM t WHERE k = 1
INSERT INTO t (k) WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 60) SELECT a.n * b.n FROM c a, c b ORDER BY 1
INSERT INTO t (k) VALUES (1)

# Unique keys without the sharding key.
@table t (k BIGINT PRIMARY KEY, email VARCHAR(40) UNIQUE, n INT)
INSERT INTO t (k, email) VALUES (1, 'a@example.org')
INSERT INTO t (k, email) VALUES (4, 'a@example.org')
INSERT INTO t (k, email) VALUES (4, 'b'), (6, NULL), (3, NULL), (2, 'B')
INSERT IGNORE INTO t (k, email) VALUES (4, 'b'), (6, NULL), (3, NULL), (2, 'B')
UPDATE t SET email = 'b' WHERE k = 3
REPLACE INTO t VALUES (1, 'b', 1)
BEGIN
DELETE FROM t WHERE k = 1
INSERT INTO t VALUES (7, 'b', 2)
INSERT INTO t VALUES (5, 'c', 2), (2, 'b', 2)
COMMIT
LOCK TABLES t WRITE
ALTER TABLE t DISABLE KEYS
INSERT INTO t VALUES (2, 'b', 2)
INSERT INTO t VALUES (2, 'c', 2), (8, CONCAT('d'), 1)
UNLOCK TABLES
@table t (k BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY, name VARCHAR(191) NOT NULL DEFAULT '' UNIQUE, value LONGTEXT NOT NULL)
INSERT INTO t (name, value) VALUES ('a', '1'), ('b', '2'), ('c', '3')
INSERT INTO t (name, value) VALUES ('a', '4') ON DUPLICATE KEY UPDATE name = VALUES(name), value = VALUES(value)
INSERT INTO t (name, value) VALUES ('B', '2'), ('d', '5'), ('d', '6') ON DUPLICATE KEY UPDATE name = VALUES(name), value = VALUES(value)
INSERT INTO t (name, value) VALUES ('c', '') ON DUPLICATE KEY UPDATE k = LAST_INSERT_ID(k)
@mysql INSERT INTO t (name, value) VALUES ('c', '9') AS n ON DUPLICATE KEY UPDATE value = n.value + k
@mariadb INSERT INTO t (name, value) VALUES ('c', '9'), ('e', '') ON DUPLICATE KEY UPDATE value = 8 RETURNING *
@mariadb INSERT IGNORE INTO t (name, value) VALUES ('c', '9'), ('f', '') RETURNING *
@mariadb INSERT INTO t (name, value) VALUES ('g', '9'), ('g', ''), ('h', '') ON DUPLICATE KEY UPDATE value = 8 RETURNING *
# A server counts a row as inserted if NULL replaces NULL in a column with a default.
@table t (id BIGINT AUTO_INCREMENT, k INT NOT NULL, u INT, n INT DEFAULT 2, PRIMARY KEY (id, k), UNIQUE (k, u))
INSERT INTO t (k, u, n) VALUES (1, 1, NULL)
INSERT INTO t (k, u, n) VALUES (1, 1, NULL) ON DUPLICATE KEY UPDATE n = VALUES(n)
INSERT INTO t (k, u, n) VALUES (1, 1, NULL) ON DUPLICATE KEY UPDATE n = NULL, id = LAST_INSERT_ID(id)
INSERT INTO t (k, u, n) VALUES (1, 3, NULL), (1, 4, 1), (4, 2, 5) ON DUPLICATE KEY UPDATE n = VALUES(n)
# The gateway does not count that row here. The error shows that a row has the insert ID.
@gateway 0 INSERT INTO t (k, u, n) VALUES (1, 1, NULL), (1, 2, NULL), (4, 1, 5) ON DUPLICATE KEY UPDATE n = NULL
@gateway 1062 INSERT INTO t (id, k) VALUES (LAST_INSERT_ID(), 1)
@table t (k INT, a VARCHAR(20), b BLOB, f FLOAT, e ENUM('x','y'), d DATETIME, UNIQUE (a(3)), UNIQUE (b(2)), UNIQUE (f, e, d))
INSERT INTO t VALUES (1, 'a|%def', x'00ff01', 1.1, 'y', '2020-01-01')
INSERT INTO t (k, a) VALUES (4, 'A|%xyz')
INSERT INTO t (k, a) VALUES (4, 'a|'), (6, 'a_%')
INSERT INTO t (k, b) VALUES (4, x'00ff02')
INSERT INTO t (k, f, e, d) VALUES (4, 1.1, 2, 20200101)
@table t (k INT, a INT, b INT, c INT NOT NULL, n INT, UNIQUE z (a), UNIQUE y (b), UNIQUE zz (c))
INSERT INTO t VALUES (1, 1, 1, 1, 0), (4, 2, 2, 2, 0)
INSERT INTO t VALUES (2, 2, 1, 3, 0), (2, 9, 2, 1, 0) ON DUPLICATE KEY UPDATE n = n + VALUES(a)
INSERT INTO t VALUES (2, 2, 1, 3, 0)
@mysql @table t (k INT, a VARCHAR(9) COLLATE utf8mb4_bin, UNIQUE low ((LOWER(a))))
@mariadb @table t (k INT, a TEXT UNIQUE)
INSERT INTO t VALUES (1, 'Ab'), (6, NULL), (2, NULL)
INSERT INTO t VALUES (4, 'aB')
REPLACE INTO t VALUES (4, 'aB')
@table t (k INT, a INT PRIMARY KEY) ENGINE=MyISAM
INSERT INTO t VALUES (1, 1), (4, 2), (6, 1), (2, 3)
REPLACE INTO t VALUES (1, 2), (4, 1)
@table x (k VARCHAR(9) PRIMARY KEY, n INT)
INSERT IGNORE INTO x VALUES ('abc', 1), ('ABC', 2), ('Abc', 3), ('aBc', 4), ('abC', 5)
INSERT INTO x VALUES ('ABC', 2), ('Abc', 3), ('aBc', 4), ('abC', 5) ON DUPLICATE KEY UPDATE k = VALUES(k), n = n + 1
@table loose (k INT, a INT PRIMARY KEY)
@gateway 0 INSERT INTO loose VALUES (1, 1), (4, 1)

# Owners of lookup vindexes.
@table owner (k INT PRIMARY KEY, u VARCHAR(4) UNIQUE, v INT)
INSERT INTO owner VALUES (1, 'a', 1), (4, 'b', 1), (2, NULL, NULL)
INSERT INTO owner VALUES (6, 'a', 2)
INSERT IGNORE INTO owner VALUES (6, 'a', 2), (1, 'c', 2), (7, 'c', 3)
REPLACE INTO owner VALUES (1, 'b', 5), (8, 'a', 1)
INSERT INTO owner VALUES (3, 'c', 9) ON DUPLICATE KEY UPDATE v = VALUES(v), u = 'd'
@find owner u
@find owner v
DELETE FROM owner WHERE k = 2

# Reference tables.
@table main.currency (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(40))
@table ref (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(40))
INSERT INTO ref (name) SELECT name FROM s ORDER BY k
INSERT INTO ref VALUES (1, 'x'), (NULL, 'y') ON DUPLICATE KEY UPDATE name = CONCAT(ref.name, VALUES(name))
SELECT k, ref.name FROM s JOIN ref ON ref.id = s.n ORDER BY k

# Unique keys on existing rows.
@table t (k INT PRIMARY KEY, a VARCHAR(9) COLLATE utf8mb4_bin, b INT, c DECIMAL(4,2))
INSERT INTO t VALUES (1, 'abc', 1, 1.1), (4, 'abC', 1, 1.2), (2, NULL, NULL, NULL), (6, NULL, NULL, NULL)
ALTER TABLE t ADD UNIQUE (b)
CREATE UNIQUE INDEX p ON t (a(2))
ALTER TABLE t ADD UNIQUE (a), ADD UNIQUE (b, c), ADD d INT UNIQUE
ALTER TABLE t MODIFY a VARCHAR(9) COLLATE utf8mb4_general_ci
ALTER TABLE t MODIFY c INT
ALTER TABLE t ADD e INT NOT NULL, ADD UNIQUE (e, b)
ALTER TABLE t ADD UNIQUE (nope)
@mysql ALTER TABLE t ADD UNIQUE ((LOWER(a)))
@mysql ALTER TABLE t DROP c
INSERT INTO t (k, a) VALUES (7, 'abc')

# CREATE TABLE ... SELECT.
DROP TABLE IF EXISTS t
DROP TABLE main.plain
CREATE TABLE t (UNIQUE (z)) AS SELECT n AS k, 1 AS z FROM s
CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY) SELECT n AS k, name, n / 3 FROM s ORDER BY s.k LIMIT 4
CREATE TABLE IF NOT EXISTS t SELECT 1 AS k
SELECT * FROM t ORDER BY id
SHOW COLUMNS FROM t
CREATE TABLE main.plain (PRIMARY KEY (n)) IGNORE SELECT n, f, CONCAT(name, k) c FROM s ORDER BY k
SELECT * FROM main.plain
SHOW COLUMNS FROM main.plain
CREATE TEMPORARY TABLE main.tmp AS SELECT COUNT(*) AS n FROM s
SELECT * FROM main.tmp
DROP TEMPORARY TABLE main.tmp

# LOAD DATA.
@table t (k INT PRIMARY KEY, a VARCHAR(3) UNIQUE, n INT NOT NULL DEFAULT 5)
@file "1\ta\t1\n4\ta\t2\n6\tlong\t3\textra\n2\tb\n"
LOAD DATA LOCAL INFILE 'f' INTO TABLE t
@file "1\ta\n4\tx\n"
LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE t (@k, a) SET k = @k + 3, n = LENGTH(a) + k
SELECT @k
@find t k
@file "90\tloaded\n"
@gateway 0 LOAD DATA LOCAL INFILE 'f' INTO TABLE main.currency
@gateway 1062 INSERT INTO t (k) SELECT k FROM s JOIN ref ON ref.id = 90 WHERE k = 4

# Session settings, triggers, foreign keys and partitions.
@table x (k VARCHAR(9) CHARACTER SET latin1 COLLATE latin1_bin PRIMARY KEY, é VARCHAR(9) UNIQUE DEFAULT 'ü', n INT NOT NULL)
INSERT IGNORE INTO x VALUES ('日本', 'ä', 1), ('ö', DEFAULT, NULL), ('a', 'Ü', 1), ('b', 'Ü', 1)
SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES', sql_select_limit = 50, sql_safe_updates = 1
INSERT INTO x VALUES ('c\', 'c\', NULL), ('d' || 'e', 'f', 1), ('本', 'g', 2)
INSERT INTO x (k, é) VALUES ('h', 'c\'), ('i', 'i') ON DUPLICATE KEY UPDATE "k" = VALUES(k) || '\'
REPLACE INTO x SELECT k || 'z', é, n FROM x
SET sql_mode = DEFAULT, sql_select_limit = DEFAULT, sql_safe_updates = DEFAULT
@find x k
@table x (k VARCHAR(9) CHARACTER SET greek COLLATE greek_bin PRIMARY KEY)
INSERT IGNORE INTO x VALUES ('日本')
INSERT IGNORE INTO x VALUES ('本α')
@find x k
@table t (k INT, ts TIMESTAMP NULL UNIQUE, d DATE UNIQUE, c INT NOT NULL CHECK (c < 50), g INT AS (c + 1) VIRTUAL, UNIQUE (g), note TEXT NOT NULL)
CREATE TRIGGER fill BEFORE INSERT ON t FOR EACH ROW SET NEW.note = IFNULL(NEW.note, 'filled')
SET time_zone = '+05:00', autocommit = 0
INSERT INTO t (k, ts, c, note) VALUES (1, '2020-01-01', 1, NULL), (4, NULL, 2, 'a')
INSERT INTO t (k, ts, c, note) VALUES (6, '2020-01-01', 3, NULL)
INSERT INTO t (k, c, note) VALUES (6, 1, NULL) ON DUPLICATE KEY UPDATE note = CONCAT(note, VALUES(note))
INSERT IGNORE INTO t (k, c, note) VALUES (6, 99, ''), (2, 2, ''), (7, 7, '')
INSERT INTO t (k, c, note) SELECT n, n + 10, NULL FROM s ORDER BY s.k LIMIT 4
SET time_zone = DEFAULT, autocommit = 1
DROP TRIGGER fill
INSERT IGNORE INTO t (k, d, c, note) VALUES (1, 0, 20, ''), (4, 0, 21, '')
@table t (k BIGINT, id INT PRIMARY KEY, FOREIGN KEY (k) REFERENCES s (k))
INSERT IGNORE INTO t VALUES (1, 1), (99, 2), (4, 1), (4, 2)
INSERT INTO t VALUES (4, 1) ON DUPLICATE KEY UPDATE k = VALUES(k)
@table t (k INT, id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2
INSERT LOW_PRIORITY INTO t PARTITION (p0) VALUES (1, 2), (2 + 2, 4) /* end */;
INSERT INTO t PARTITION (p0) VALUES (1, 6), (4, 7)
CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n
INSERT INTO t VALUES (twice(2), twice(5))
INSERT INTO t SELECT twice(k), id + 100 FROM t
SET @i = 200
@mariadb INSERT INTO t SELECT k, @i := @i + 1 FROM s ORDER BY k
INSERT INTO t SELECT k, ROW_NUMBER() OVER (ORDER BY k) + 300 FROM s
INSERT INTO t SELECT 1, COUNT(*) + 400 FROM information_schema.tables WHERE table_schema = 'shop' AND table_name = 's'
@mariadb INSERT INTO t SELECT seq, seq + 500 FROM main.seq_1_to_5
PREPARE p FROM 'INSERT INTO t SELECT n + ?, ? + k + 500 FROM s ON DUPLICATE KEY UPDATE t.k = ?'
EXECUTE p USING @i, @i, @i
EXECUTE p USING @i, @i, @i
@gateway 0 EXPLAIN INSERT INTO t SELECT n, k FROM s
@find t k
# Table locks outlive writes that need a transaction. Reading s fails for as long as they are held.
@table t (id INT AUTO_INCREMENT PRIMARY KEY, k BIGINT, u INT UNIQUE)
LOCK TABLES t WRITE, owner WRITE
ALTER TABLE t DISABLE KEYS
INSERT INTO t VALUES (1, 1, 1), (2, 4, 2)
SELECT COUNT(*) FROM s WHERE k = 1
INSERT INTO t (k, u) VALUES (1 + 1, 3), (6, 4)
INSERT INTO t VALUES (5, 1, 5), (6, 4, 1)
# The shards commit in turn, so no row may move between them.
@gateway 1235 REPLACE INTO t VALUES (7, 4, 1)
@gateway 1235 UPDATE t SET k = k + 1 ORDER BY id LIMIT 3
REPLACE INTO t VALUES (7, 2, 1)
UPDATE t SET k = IF(k IN (4, 6), 7, 3) ORDER BY id LIMIT 3
DELETE FROM t ORDER BY id LIMIT 1
INSERT INTO owner (k, u, v) VALUES (901, 'lk1', 1), (902, 'lk2', 2), (903, 'lk3', 3)
@find owner u
DELETE FROM owner WHERE u = 'lk1'
SELECT @@autocommit
SET autocommit = 0
UPDATE t SET u = u + 100
COMMIT
SET autocommit = 1
SELECT COUNT(*) FROM s WHERE k = 4
BEGIN
SELECT COUNT(*) FROM s
COMMIT

# An upsert that stores its generated value in an existing row has used that value.
@table t (k INT AUTO_INCREMENT PRIMARY KEY, u VARCHAR(4) NOT NULL UNIQUE)
INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')
INSERT INTO t VALUES (NULL, 'a'), (NULL, 'x'), (NULL, 'b'), (NULL, 'c'), (NULL, 'y') ON DUPLICATE KEY UPDATE k = VALUES(k)
@table t (k INT NOT NULL, u VARCHAR(4) UNIQUE, v INT AUTO_INCREMENT PRIMARY KEY)
INSERT INTO t VALUES (1, 'a', 1), (2, 'b', 2), (4, 'c', 3)
INSERT INTO t (k, u) VALUES (1, 'a'), (4, 'x'), (4, 'b'), (4, 'c'), (1, 'y') ON DUPLICATE KEY UPDATE v = VALUES(v)
@table t (k INT NOT NULL, u VARCHAR(4), v INT AUTO_INCREMENT, PRIMARY KEY (v, k), UNIQUE (k, u))
INSERT INTO t VALUES (1, 'a', 1), (4, 'b', 2)
INSERT INTO t (k, u) VALUES (1, 'a'), (1, 'x'), (4, 'b'), (4, 'y') ON DUPLICATE KEY UPDATE v = VALUES(v)

# MySQL warns once about NULL in a NOT NULL column, however many shards store it.
@table t (k INT PRIMARY KEY, a INT NOT NULL, b INT NOT NULL)
INSERT IGNORE INTO t VALUES (1, NULL, NULL), (4, NULL, 1), (2, 1, NULL), (6, NULL, NULL)
INSERT IGNORE INTO t VALUES (1, 1, 1), (4, 1, 1) ON DUPLICATE KEY UPDATE a = NULL
