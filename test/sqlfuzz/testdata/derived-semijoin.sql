# If the final query materializes a semijoin, MySQL omits the comparison with a derived expression.
@vschema shop {"sharded":true,"vindexes":{"xxhash":{"type":"xxhash"}},"tables":{"t1":{"column_vindexes":[{"columns":["id"],"name":"xxhash"}]}}}
CREATE TABLE t1 (id int NOT NULL, n int NOT NULL, s text NULL)
CREATE VIEW v1 AS SELECT ABS(n) AS c FROM t1 WHERE id >= 9
INSERT INTO t1 VALUES (2, 9, NULL), (9, 0, 'b')
SELECT id FROM t1 a WHERE CHAR_LENGTH(a.s) IN (SELECT c FROM (SELECT ABS(n) AS c FROM t1 WHERE id >= 9) d)
SELECT id FROM t1 a WHERE CHAR_LENGTH(a.s) = ANY (SELECT * FROM (SELECT c FROM v1) d)
SELECT id FROM t1 a WHERE CHAR_LENGTH(a.s) IN (WITH d AS (SELECT c FROM v1) SELECT c FROM d)
SELECT id FROM t1 a WHERE CHAR_LENGTH(a.s) IN (SELECT /*+ QB_NAME(q) */ c FROM v1)
SELECT id FROM t1 a WHERE EXISTS (SELECT /* comment */ 1 FROM v1 WHERE c = CHAR_LENGTH(a.s))
@mysql SELECT id FROM t1 a WHERE EXISTS (SELECT 1 FROM (SELECT 1 FROM v1 WHERE c = CHAR_LENGTH(a.s)) d)
@mysql SELECT id FROM t1 a WHERE CHAR_LENGTH(a.s) IN (TABLE v1)
# It also omits the conditions of an IN that reads the derived table of a small join.
SELECT id FROM t1 a WHERE (a.id, a.n) NOT IN (SELECT 0, b.n FROM t1 b)
SELECT id FROM t1 a WHERE a.n NOT IN (SELECT b.n FROM t1 b WHERE b.id > a.id)
SELECT id, a.n IN (SELECT b.n FROM t1 b WHERE a.id = 0) FROM t1 a
SELECT STRAIGHT_JOIN id FROM t1 a WHERE a.n IN (SELECT b.n FROM t1 b WHERE a.id = 2)
SELECT a.id, c.id FROM t1 a LEFT JOIN t1 c ON c.id = a.id AND a.n IN (SELECT b.n FROM t1 b WHERE a.id = 2)
