@vschema shop {"sharded":true,"vindexes":{"xxhash":{"type":"xxhash"}},"tables":{"t1":{"column_vindexes":[{"columns":["id"],"name":"xxhash"}]},"t2":{"column_vindexes":[{"columns":["kn"],"name":"xxhash"}]}}}
CREATE TABLE t1 (id int NOT NULL PRIMARY KEY, ts timestamp(6) NOT NULL DEFAULT '2024-02-29 12:00:00')
CREATE TABLE t2 (id bigint NOT NULL PRIMARY KEY, kn int NOT NULL UNIQUE, ts timestamp(6) NULL)
CREATE TABLE main.t5 (id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, u int UNIQUE, n int)
INSERT INTO t1 (id) VALUES (1), (2), (3)
INSERT INTO t2 (id, kn, ts) VALUES (1, 1, '2030-06-15 01:02:03')
# MySQL warns about a zero date when it selects these rows.
DELETE FROM t1 WHERE (t1.ts) IN (SELECT MIN(CASE WHEN a1.ts < '1999-12-31 23:59:59' THEN a1.ts END) AS c2 FROM t2 a1 GROUP BY a1.kn)
# An upsert that only updates rows generates no ID.
INSERT INTO main.t5 (u, n) VALUES (9, 0), (1, 0), (2, 0)
INSERT INTO main.t5 (u) SELECT id FROM t1 WHERE id = 1 ON DUPLICATE KEY UPDATE n = 6
SELECT LAST_INSERT_ID() + 0
INSERT INTO main.t5 (u) SELECT id FROM t1 WHERE id < 3 ORDER BY id ON DUPLICATE KEY UPDATE n = 6
SELECT LAST_INSERT_ID() + 0
