@vschema shop {"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {"t1": {"column_vindexes": [{"column": "id", "name": "h"}]}}}
CREATE TABLE t1 (id int PRIMARY KEY, n smallint, m smallint, e enum('z','a'), f enum('z','a'), s char(3), d date, KEY (n), KEY (e), KEY (s), KEY (d))
CREATE TABLE main.t2 (id int PRIMARY KEY)
INSERT INTO t1 VALUES (1, 1, 1, 'z', 'z', 'a', '2024-01-02'), (2, 2, 2, 'a', 'a', 'b', NULL), (4, 1, 1, 'a', 'a', 'a', '2024-01-02'), (6, NULL, NULL, NULL, NULL, NULL, '2020-01-01')
INSERT INTO main.t2 VALUES (1), (4)

# MariaDB opens the tables of an unused common table expression.
WITH c AS (SELECT * FROM main.t2) SELECT id FROM t1
@exec WITH c AS (SELECT * FROM t1 LIMIT ?{1}) SELECT id FROM main.t2 WHERE id > ?{2}

# Types that depend on the plan.
SELECT id, COUNT(*) FROM t1 GROUP BY id WITH ROLLUP
SELECT n, COUNT(*) FROM t1 GROUP BY n WITH ROLLUP
SELECT m, SUM(n), MAX(n) FROM t1 GROUP BY m WITH ROLLUP
SELECT e, s, d, COUNT(*) FROM t1 GROUP BY e, s, d WITH ROLLUP
SELECT a.m, a.s, COUNT(*) FROM t1 a JOIN t1 b ON a.id = b.id GROUP BY a.m, a.s WITH ROLLUP
SELECT a.m, b.s, b.e, COUNT(*) FROM t1 a JOIN t1 b ON a.id = b.id GROUP BY a.m, b.s, b.e WITH ROLLUP
SELECT MIN(f), MAX(f) FROM t1
SELECT n, MIN(f), MAX(s) FROM t1 GROUP BY n
SELECT m, MIN(f), MAX(s) FROM t1 GROUP BY m
SELECT id, MIN(f) FROM t1 GROUP BY id

# MySQL accepts the subquery only because of its equality.
SELECT id FROM main.t2 WHERE id IN (SELECT IF(6 > m, n, m) FROM t1 WHERE n = m GROUP BY IF(6 > m, n, m), n HAVING COUNT(n) IN (2))
