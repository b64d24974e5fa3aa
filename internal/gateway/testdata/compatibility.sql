# See insertPair.script. The keys 1, 2, 3 and 5 are on one shard, and 4, 6, 7 and 8 on the other.

# An upsert that becomes an UPDATE tests CHECK on the new row, and reads a SET or ENUM as a number.
@table t (k INT PRIMARY KEY, u VARCHAR(9) UNIQUE, n INT, flags SET('x', 'y'), e ENUM('a', 'b'), CONSTRAINT positive CHECK (n > 0))
INSERT INTO t VALUES (1, 'a', 1, 'x', 'a'), (4, 'b', 1, 'x', 'a')
INSERT INTO t (k, u, n) VALUES (1, 'c', -1) ON DUPLICATE KEY UPDATE u = VALUES(u)
INSERT IGNORE INTO t (k, u, n) VALUES (1, 'c', -1) ON DUPLICATE KEY UPDATE u = VALUES(u)
INSERT IGNORE INTO t (k, u, n) VALUES (1, 'c', -1), (4, 'd', 2) ON DUPLICATE KEY UPDATE u = VALUES(u)
INSERT INTO t VALUES (1, 'e', 1, 'y', 'b') ON DUPLICATE KEY UPDATE u = VALUES(u), flags = flags | VALUES(flags), n = VALUES(e)
INSERT INTO t VALUES (1, 'f', 1, 'y', 'b') ON DUPLICATE KEY UPDATE u = CONCAT(VALUES(e), VALUES(e) = 2, VALUES(e) = 'b')
@gateway 1235 INSERT INTO t VALUES (1, 'f', 1, 'y', 'b') ON DUPLICATE KEY UPDATE u = 'f2', n = VALUES(e) + 10 * LENGTH(VALUES(flags)) + 100 * FIND_IN_SET('y', VALUES(flags))
INSERT INTO t VALUES (1, 'f', 1, 'y', 'b') ON DUPLICATE KEY UPDATE u = 'f2', n = (VALUES(e) | 0) + 10 * LENGTH(VALUES(flags)) + 100 * FIND_IN_SET('y', VALUES(flags))
INSERT INTO t VALUES (1, 'f', 1, 'y', 'b') ON DUPLICATE KEY UPDATE u = 'f3', n = 1 + (VALUES(e) > e) + 10 * (VALUES(e) IN ('b', 'c')), e = IF(VALUES(n) > 0, VALUES(e), e)
@gateway 1235 INSERT INTO t VALUES (1, 'f', 1, 'y', 'b') ON DUPLICATE KEY UPDATE u = 'f4', n = 1 + IF(n > 0, VALUES(e), e)
@gateway 1235 INSERT INTO t VALUES (1, 'f', 1, 'y', 'b') ON DUPLICATE KEY UPDATE u = 'f4', n = ABS(VALUES(e))
@table s (k INT PRIMARY KEY, e ENUM('7', '5'))
INSERT INTO s VALUES (6, '5')
INSERT INTO t (k) SELECT 1 FROM s ON DUPLICATE KEY UPDATE t.n = s.e

# RETURNING has the updated row, also if it has moved or has not changed.
@mariadb INSERT INTO t (k, u, n) VALUES (1, 'g', 5), (2, 'h', 5), (4, 'i', 5) ON DUPLICATE KEY UPDATE u = VALUES(u) RETURNING k, u, n + 1
@mariadb INSERT INTO t (k, u, n) VALUES (6, 'g', 5) ON DUPLICATE KEY UPDATE k = VALUES(k) RETURNING *
@mariadb INSERT INTO t (k, u, n) VALUES (6, 'z', 5) ON DUPLICATE KEY UPDATE u = LOWER(u) RETURNING t.k
@mariadb INSERT IGNORE INTO t (k, u, n) VALUES (6, 'h', 5), (3, 'j', 5) ON DUPLICATE KEY UPDATE u = VALUES(u) RETURNING k
@mariadb INSERT INTO t (k, n) VALUES (4, 5) ON DUPLICATE KEY UPDATE n = (SELECT 7 FROM main.seq_1_to_1) RETURNING n
@find t k

# BEFORE INSERT triggers change the new row, or reject it. UPDATE triggers fire once.
@table t (k INT PRIMARY KEY, u VARCHAR(9) UNIQUE, note VARCHAR(9), n INT NOT NULL DEFAULT 2, changes INT DEFAULT 0)
CREATE TRIGGER shout BEFORE INSERT ON t FOR EACH ROW SET NEW.note = UPPER(NEW.note), NEW.n = EXP(NEW.n)
CREATE TRIGGER counts BEFORE UPDATE ON t FOR EACH ROW SET NEW.changes = OLD.changes + 1
INSERT INTO t (k, u, note) VALUES (1, 'a', 'one'), (4, 'b', 'two')
INSERT INTO t (k, u, note) VALUES (1, 'c', 'three'), (2, 'd', 'four'), (4, 'e', NULL) ON DUPLICATE KEY UPDATE u = VALUES(u), note = VALUES(note), n = n + VALUES(n)
@gateway 1690 INSERT INTO t (k, u, n) VALUES (1, 'f', 1000) ON DUPLICATE KEY UPDATE u = VALUES(u)
SELECT * FROM t ORDER BY k

# A staged TIMESTAMP keeps its instant in the hour that repeats. The second one starts at 1729990800.
@table t (k INT PRIMARY KEY, ts TIMESTAMP(2) NULL DEFAULT CURRENT_TIMESTAMP(2), other TIMESTAMP NULL)
SET time_zone = 'Europe/Berlin', timestamp = 1729992600.25
INSERT INTO t (k) VALUES (0 + 1), (0 + 4)
SET timestamp = 1729989000
INSERT INTO t (k) VALUES (0 + 2)
INSERT INTO t (k, ts) SELECT k + 10, ts FROM t
SELECT k, UNIX_TIMESTAMP(ts) FROM t ORDER BY k

# So does one in a join, an upsert or a row that moves. MariaDB has no literal for it. Under
# NO_ZERO_DATE, MySQL itself moves a TIMESTAMP that it copies.
SET sql_mode = 'STRICT_ALL_TABLES'
@table s (k INT PRIMARY KEY, ts TIMESTAMP(2) NULL DEFAULT CURRENT_TIMESTAMP(2))
@table t (k INT PRIMARY KEY, u INT UNIQUE, ts TIMESTAMP(2) NULL DEFAULT CURRENT_TIMESTAMP(2), g INT AS (u + 1))
INSERT INTO t (k, u, ts) VALUES (1, 1, NULL), (2, 2, NULL), (3, 3, NULL), (4, 4, NULL), (5, 5, NULL)
INSERT INTO s (k) VALUES (7)
SET timestamp = 1729992600.25
INSERT INTO s (k) VALUES (6)
INSERT INTO t (k, u) VALUES (4, 14) ON DUPLICATE KEY UPDATE u = VALUES(u), ts = NOW(2)
@mysql INSERT INTO t (k, u) VALUES (1, 11) ON DUPLICATE KEY UPDATE u = VALUES(u), ts = VALUES(ts)
@mysql INSERT INTO t (k) SELECT 2 FROM s WHERE s.k = 6 ON DUPLICATE KEY UPDATE t.ts = s.ts
@mysql UPDATE t, s SET t.ts = s.ts WHERE t.k = 3 AND s.k = 6
@mysql INSERT INTO t (k, u) VALUES (0 + 8, 8)
@mysql UPDATE t SET k = 9 WHERE k = 4
@mariadb @gateway 1235 INSERT INTO t (k, u) VALUES (1, 11) ON DUPLICATE KEY UPDATE u = VALUES(u), ts = VALUES(ts)
@mariadb @gateway 1235 INSERT INTO t (k, ts) SELECT 2, NULL FROM s WHERE s.k = 6 ON DUPLICATE KEY UPDATE t.ts = s.ts
@mariadb @gateway 1235 UPDATE t, s SET t.ts = s.ts WHERE t.k = 3 AND s.k = 6
@mariadb @gateway 1235 UPDATE t SET ts = (SELECT MAX(ts) FROM s) WHERE k = 3
@mariadb @gateway 1235 INSERT INTO t (k, u) VALUES (0 + 8, 8)
@mariadb @gateway 1235 UPDATE t SET k = 9 WHERE k = 4
@gateway 1235 INSERT INTO t (k, u) VALUES (5, 15) ON DUPLICATE KEY UPDATE u = UNIX_TIMESTAMP(VALUES(ts))
@mysql INSERT INTO t (k, u) VALUES (5, 15) ON DUPLICATE KEY UPDATE u = VALUES(u), ts = COALESCE(ts, VALUES(ts))
UPDATE t, s SET t.ts = s.ts WHERE t.k = 5 AND s.k = 7
SELECT k, UNIX_TIMESTAMP(ts) FROM t ORDER BY k
@mysql UPDATE t SET ts = (SELECT ts FROM s WHERE k = 6) WHERE k = 5
SELECT k, UNIX_TIMESTAMP(ts) FROM t ORDER BY k
SET time_zone = DEFAULT, timestamp = DEFAULT, sql_mode = DEFAULT

# With REPLACE, LOCAL does not imply IGNORE.
@table t (k INT PRIMARY KEY, a VARCHAR(3), n INT)
@file "1\ta\t1\n4\tb\n"
LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE t
@file "1\ta\t1\n4\tb\t2\t3\n"
LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE t
SET sql_mode = ''
LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE t
SET sql_mode = DEFAULT

# The checksums of the shards add up. A reference table counts once.
INSERT INTO t VALUES (2, 'c', NULL), (3, NULL, 3), (6, 'd', 6), (7, 'e', 7)
@table main.currency (id INT PRIMARY KEY)
@table ref (id INT PRIMARY KEY)
INSERT INTO ref VALUES (1), (2)
CHECKSUM TABLE t, ref
CHECKSUM TABLE t QUICK

# CREATE TABLE ... SELECT from another keyspace, with definitions of its own.
DROP TABLE IF EXISTS main.plain
CREATE TABLE main.plain (A CHAR(9) NULL DEFAULT 'q', id INT AUTO_INCREMENT, PRIMARY KEY (id), w INT) SELECT k, a, n FROM t ORDER BY k
SHOW COLUMNS FROM main.plain
SELECT * FROM main.plain ORDER BY id

# MariaDB reports the table, and MySQL the database.
@mariadb @gateway 1146 SELECT * FROM nowhere.t
@mariadb @gateway 1146 DESCRIBE nowhere.t
@mariadb @gateway 1146 LOCK TABLES nowhere.t READ
@mysql @gateway 1049 SELECT * FROM nowhere.t
@gateway 1049 CREATE TABLE nowhere.t (a INT)
@gateway 1049 DROP TABLE IF EXISTS nowhere.t

# A row that moves keeps its values, although its INSERT and DELETE triggers fire.
@table t (k INT PRIMARY KEY, token CHAR(36), slug VARCHAR(9), made DATETIME, changed TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6), n INT)
SET timestamp = 1700000000
CREATE TRIGGER fills BEFORE INSERT ON t FOR EACH ROW SET NEW.token = IFNULL(NEW.token, CONCAT(UUID())), NEW.slug = LOWER(NEW.slug), NEW.made = NOW()
CREATE TRIGGER protects BEFORE DELETE ON t FOR EACH ROW IF OLD.n = 9 THEN SIGNAL SQLSTATE '45000'; END IF
INSERT INTO t (k, token, slug, n) VALUES (1, 'a', 'One', 1), (2, 'b', 'Two', 2), (3, 'c', 'Three', 9)
UPDATE t SET k = 4 WHERE k = 1
SET timestamp = 1700009999
UPDATE t SET k = 6, slug = 'UP', token = NULL WHERE k = 2
BEGIN
UPDATE t SET k = k - 3, changed = changed WHERE k = 4
ROLLBACK
@gateway 1235 UPDATE t SET k = 7 WHERE k = 3
@gateway 1235 UPDATE t SET k = 3 WHERE k = 4
CREATE TRIGGER counts BEFORE UPDATE ON t FOR EACH ROW SET NEW.n = OLD.n + 1
@gateway 1235 UPDATE t SET k = 1 WHERE k = 4
DROP TRIGGER fills
UPDATE t SET k = 1 WHERE k = 4
@table s (k INT)
CREATE TRIGGER audits AFTER INSERT ON t FOR EACH ROW INSERT INTO s VALUES (NEW.k)
@gateway 1235 UPDATE t SET k = 4 WHERE k = 1
SELECT * FROM t ORDER BY k
SET timestamp = DEFAULT
