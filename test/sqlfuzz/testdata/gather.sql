@vschema shop {"sharded": true, "vindexes": {"x": {"type": "xxhash"}}, "tables": {"t1": {"column_vindexes": [{"column": "k", "name": "x"}]}, "t2": {"column_vindexes": [{"column": "k", "name": "x"}]}}}
CREATE TABLE t1 (id bigint PRIMARY KEY, k int unsigned NOT NULL, b varbinary(8))
CREATE TABLE t2 (id int PRIMARY KEY, k decimal(40,20), day date)
CREATE TABLE main.t5 (id bigint NOT NULL, day date, s varchar(9))
INSERT INTO t1 VALUES (1, 2, x''), (2, 3, x'c3a9ff')
INSERT INTO t2 VALUES (1, 12345678901234567890.5, NULL), (2, 1.5, NULL)
INSERT INTO main.t5 VALUES (5, NULL, 'a '), (2, NULL, 'A')

# The gateway's own expressions must not cause warnings that strict mode turns into errors.
UPDATE t2 a JOIN t1 b ON a.id * 2 = b.id SET a.k = -7.5
DELETE FROM main.t5 WHERE day < (SELECT MAX(a.day) FROM t2 a WHERE a.k = t5.id + 0.5)
DELETE FROM main.t5 WHERE (day, id) IN (SELECT MIN(day), MIN(k IS NULL) FROM t2)

# MariaDB caches a subquery by collation in a query, but not in an UPDATE.
UPDATE main.t5 SET id = id + 10 WHERE EXISTS (SELECT 0 FROM t1 WHERE (b IS NOT NULL) = CHAR_LENGTH(t5.s) GROUP BY b) ORDER BY id LIMIT 3
