# Writes of a session that has temporary tables on both shards.
CREATE TABLE shop.t2 (id INT PRIMARY KEY, k INT, s VARCHAR(9)) /*!999999 SHARD BY (id) */
INSERT INTO shop.t2 VALUES (1, 4, 'one'), (2, 1, '02'), (4, 0, '4'), (6, 300, NULL)
CREATE TABLE side.t1 (id INT PRIMARY KEY, k INT, s VARCHAR(9))
CREATE TEMPORARY TABLE IF NOT EXISTS t4 (id INT PRIMARY KEY, k INT)
CREATE TEMPORARY TABLE side.t1 (id INT PRIMARY KEY, k INT)
INSERT INTO side.t1 (id) VALUES (1), (4)
INSERT INTO t4 (id) VALUES (1), (4)
UPDATE t2 AS a JOIN side.t1 AS b ON b.id = a.id + 2 SET a.k = NULL, b.k = '7' WHERE a.id = 2
UPDATE t4 AS a JOIN side.t1 AS b ON b.id = a.id SET a.k = 5, b.k = 6
DELETE FROM shop.t2 WHERE id > 1 ORDER BY id
INSERT IGNORE INTO shop.t2 (id, s) VALUES (8, 5), (2, 0), (4, 1)
INSERT INTO t2 (id, k) SELECT id, k FROM side.t1 ON DUPLICATE KEY UPDATE k = 9
CREATE TRIGGER tr1 BEFORE UPDATE ON t2 FOR EACH ROW SET NEW.s = NEW.id + 10
UPDATE t2 SET k = 3
BEGIN
UPDATE t2 SET k = 4
UPDATE t2 AS a JOIN side.t1 AS b ON b.id = a.id SET a.k = 1, b.k = 2
UPDATE t4 SET k = 8
COMMIT
# Only the connection to its home has a temporary table.
CREATE TABLE side.t3 LIKE t4 /* refused */
CREATE TABLE shop.t3 LIKE side.t1 /* refused */
CREATE TEMPORARY TABLE shop.t3 LIKE side.t1 /* refused */
CREATE TEMPORARY TABLE side.t3 LIKE shop.t2
CREATE TABLE side.t2 LIKE side.t1
CREATE TEMPORARY TABLE shop.t3 LIKE side.t2 /* refused */
