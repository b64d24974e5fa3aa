# MySQL mishandles the optional side of an outer join in plans that only a final query gets.
@vschema shop {"sharded":true,"vindexes":{"h":{"type":"xxhash"}},"tables":{"t1":{"column_vindexes":[{"column":"kn","name":"h"}]},"t2":{"column_vindexes":[{"column":"id","name":"h"}]},"t3":{"column_vindexes":[{"column":"id","name":"h"}]}}}
CREATE TABLE t1 (id bigint NOT NULL, kn int NOT NULL, w varchar(12) NOT NULL, PRIMARY KEY (kn, id))
CREATE TABLE t2 (id int NOT NULL PRIMARY KEY, a int, b int NOT NULL)
CREATE TABLE t3 (id bigint NOT NULL, kn smallint NULL, n tinyint NULL)
CREATE TABLE main.t4 (id bigint NOT NULL, kn tinyint NOT NULL, PRIMARY KEY (id))
CREATE VIEW v1 AS SELECT COALESCE(b.n, 9) AS c FROM t3 a LEFT JOIN t3 b ON a.id = b.id WHERE ABS(a.id) NOT IN (7, 8, 3)
INSERT INTO t1 VALUES (2, 7, 'ab'), (6, 6, 'a')
INSERT INTO t2 VALUES (1, 1, 3), (2, 3, 1), (5, NULL, 1), (6, NULL, 2)
INSERT INTO t3 VALUES (1, 1, 6)
# A duplicate weedout drops the row without a match.
@mysql WITH cte AS (SELECT 0 AS c FROM t1 a WHERE EXISTS (SELECT 0 FROM v1 v JOIN main.t4 b ON v.c = b.kn WHERE b.id >= a.w)) SELECT 0, x.kn, x.id FROM t3 x LEFT JOIN LATERAL (SELECT y.c FROM cte y) z ON x.n = z.c ORDER BY x.id, x.kn, 1
# An IN that is no semijoin loses the condition on the outer table.
SELECT x.id, y.id FROM t2 x LEFT JOIN t2 y ON y.id = x.b AND y.a IN (SELECT d.a FROM (SELECT DISTINCT b, a FROM t2) d WHERE 2 = y.b)
