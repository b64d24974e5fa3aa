# A write that the gateway takes apart must work if its table is locked only under an alias.
CREATE TABLE t1 (id INT PRIMARY KEY, k INT, n INT, UNIQUE KEY uk (k)) /*!999999 SHARD BY (id) */
INSERT INTO t1 VALUES (1, 1, 0), (2, 2, 0), (4, 4, 0), (6, 6, 0)
SET foreign_key_checks = 0
LOCK TABLES t1 AS a WRITE
UPDATE t1 a SET n = 2 ORDER BY id LIMIT 3
UPDATE t1 a SET k = 9 WHERE id = 4
@mysql DELETE FROM t1 a ORDER BY id DESC LIMIT 1
# The table's own name stays unlocked for the client.
UPDATE t1 SET n = 5 WHERE id = 1
INSERT INTO t1 VALUES (7, 7, 0)
UNLOCK TABLES
SET foreign_key_checks = 1
UPDATE t1 SET n = n + 1
CREATE TEMPORARY TABLE t9 (id INT PRIMARY KEY)
LOCK TABLES t9 AS b WRITE
UNLOCK TABLES
