# MySQL repeats a row if the final query has a semijoin within an outer join.
@vschema shop {"sharded":true,"vindexes":{"binary":{"type":"binary"},"t1_lookup":{"type":"lookup","params":{"from":"b,id","ignore_nulls":"true","table":"shop.t1_lookup","to":"keyspace_id"},"owner":"t1"},"xxhash":{"type":"xxhash"}},"tables":{"t1":{"column_vindexes":[{"columns":["ku"],"name":"xxhash"},{"columns":["b","id"],"name":"t1_lookup"}]},"t1_lookup":{"column_vindexes":[{"column":"b","name":"binary"}]},"t3":{"column_vindexes":[{"columns":["ku"],"name":"xxhash"}]}}}
CREATE TABLE t1 (id bigint NOT NULL AUTO_INCREMENT, ku int unsigned NOT NULL, b varbinary(8) NULL, e enum('z','m','a','k') NULL, s varchar(12) NULL, z int(4) zerofill NULL DEFAULT 1, PRIMARY KEY (id))
CREATE TABLE shop.t1_lookup (b varbinary(8) NOT NULL, id bigint NOT NULL, keyspace_id varbinary(32), PRIMARY KEY (b, id))
CREATE TABLE t3 (id bigint NOT NULL, ku tinyint unsigned NOT NULL, s text NULL, u int unsigned NOT NULL, n mediumint NULL, b varbinary(8) NULL DEFAULT x'41', g int AS (id MOD 3) STORED)
CREATE TABLE main.t5 (id bigint NOT NULL, ku bigint unsigned NOT NULL, n mediumint NULL, z int(4) zerofill NULL)
INSERT INTO t1 (ku, b, e, s, z) VALUES (2, x'', 'k', 'a b', 0), (3, x'c3a9ff', 'k', NULL, 12345)
INSERT INTO t3 (id, ku, s, u, n, b) VALUES (7, 4, NULL, 200, NULL, x'80'), (8, 6, 'a ', 200, 0, x'')
INSERT INTO main.t5 (id, ku, n, z) VALUES (5, 1, 0, NULL), (2, 7, 7, 2)
SELECT 0 AS c6, 0 AS c7, a1.ku AS c8 FROM t3 a1 LEFT JOIN main.t5 a2 ON a1.id >= a2.id AND (IFNULL(a1.g, a2.id)) IN (SELECT a3.id AS c5 FROM t1 a3 JOIN t3 a4 ON a3.b = a4.b WHERE a4.g = a1.g) WHERE a1.u >= 0
