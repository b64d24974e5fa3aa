@vschema shop {"sharded": true, "vindexes": {"x": {"type": "xxhash"}}, "tables": {"t1": {"column_vindexes": [{"column": "k", "name": "x"}]}, "t2": {"column_vindexes": [{"column": "k", "name": "x"}]}, "t3": {"column_vindexes": [{"column": "k", "name": "x"}]}}}
CREATE TABLE t1 (id bigint PRIMARY KEY, k int unsigned NOT NULL, b varbinary(8))
CREATE TABLE t2 (id int PRIMARY KEY, k decimal(40,20), day date)
CREATE TABLE t3 (id bigint NOT NULL, k tinyint unsigned NOT NULL, b varbinary(8), g int)
CREATE TABLE main.t5 (id bigint NOT NULL, day date)
INSERT INTO t1 VALUES (1, 2, x''), (2, 3, x'c3a9ff')
INSERT INTO t2 VALUES (1, 12345678901234567890.5, NULL), (2, 1.5, NULL)
INSERT INTO t3 VALUES (7, 4, x'80', 1), (8, 6, x'', 2)
INSERT INTO main.t5 VALUES (5, NULL), (2, NULL)

# A semijoin within an outer join.
SELECT a1.k FROM t3 a1 LEFT JOIN main.t5 a2 ON a1.id >= a2.id AND IFNULL(a1.g, a2.id) IN (SELECT a3.id FROM t1 a3 JOIN t3 a4 ON a3.b = a4.b WHERE a4.g = a1.g)

# The gateway's own expressions must not cause warnings that strict mode turns into errors.
UPDATE t2 a JOIN t1 b ON a.id * 2 = b.id SET a.k = -7.5
DELETE FROM main.t5 WHERE day < (SELECT MAX(a.day) FROM t2 a WHERE a.k = t5.id + 0.5)
DELETE FROM main.t5 WHERE (day, id) IN (SELECT MIN(day), MIN(k IS NULL) FROM t2)
