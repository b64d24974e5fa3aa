# A DROP TABLE that names a table twice fails before its implicit commit.
CREATE TABLE shop.t1 (id INT PRIMARY KEY, k INT, s VARCHAR(9)) /*!999999 SHARD BY (id) */
BEGIN
INSERT INTO t1 (id) VALUES (1)
DROP TABLE t4, shop.t4
ROLLBACK
SELECT id FROM t1
