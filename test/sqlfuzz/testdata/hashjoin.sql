# MySQL loses rows if the final query repeats a hash join whose hashed input is an outer hash join.
@shards 2
@vschema shop {"sharded":true,"vindexes":{"t2_lookup":{"type":"consistent_lookup","params":{"from":"n,id,ks","ignore_nulls":"true","table":"main.t2_lookup","to":"keyspace_id"},"owner":"t2"},"xxhash":{"type":"xxhash"}},"tables":{"t2":{"column_vindexes":[{"columns":["ks"],"name":"xxhash"},{"columns":["n","id","ks"],"name":"t2_lookup"}]},"t3":{"column_vindexes":[{"columns":["ks"],"name":"xxhash"}]},"t4":{"type":"reference"}}}
CREATE TABLE t2 (id int NOT NULL, ks varchar(12) COLLATE latin1_swedish_ci NOT NULL, n bigint NULL, w varchar(12) COLLATE utf8mb4_unicode_520_ci NULL, bits bit(10) NULL, PRIMARY KEY (id, ks))
CREATE TABLE main.t2_lookup (n bigint NOT NULL, id int NOT NULL, ks varchar(12) COLLATE latin1_swedish_ci NOT NULL, keyspace_id varbinary(32), PRIMARY KEY (n, id, ks))
CREATE TABLE t3 (id bigint NOT NULL, ks varchar(40) COLLATE latin1_swedish_ci NOT NULL, n mediumint NULL, bits bit(10) NULL, g int AS (id MOD 3) STORED, UNIQUE KEY (n, ks))
CREATE TABLE t4 (id int NOT NULL, ks varchar(12) COLLATE latin1_swedish_ci NOT NULL, z int(4) zerofill NULL DEFAULT 1, n smallint NULL DEFAULT 2)
CREATE TABLE main.t5 (id bigint NOT NULL, ks varchar(12) COLLATE latin1_swedish_ci NULL, w varchar(40) COLLATE utf8mb4_unicode_520_ci NOT NULL, bits bit(10) NULL, PRIMARY KEY (id))
INSERT INTO t2 (id, ks, n, w, bits) VALUES (4, 'ab', 2, '10', 0), (8, 'it''s', 1, 'a', 0)
INSERT INTO t3 (id, ks, n, bits) VALUES (11, 'e', 5, 1023), (8, '9', 8, 5), (6, 'B', 4, 5)
INSERT INTO t4 (id, ks, z, n) VALUES (5, 'á', NULL, 9)
SELECT 0 AS c7 FROM t3 a1 WHERE (EXISTS (SELECT a3.id AS c5, a2.w AS c6 FROM t2 a2 LEFT JOIN main.t5 a3 USING (ks) JOIN t4 a4 ON a2.w = a4.ks WHERE a2.id = a1.n) OR a1.n >= NULL)
SELECT a1.n, (SELECT COUNT(*) FROM t2 a2 LEFT JOIN main.t5 a3 USING (ks) JOIN t4 a4 ON a2.w = a4.ks WHERE a2.id = a1.n) AS c FROM t3 a1
WITH d AS (SELECT a2.id FROM t2 a2 LEFT JOIN main.t5 a3 USING (ks) JOIN t4 a4 ON a2.w = a4.ks) SELECT a1.n, (SELECT COUNT(*) FROM d WHERE d.id = a1.n) AS c FROM t3 a1
