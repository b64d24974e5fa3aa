# The columns that user variables give to CREATE TABLE ... SELECT, above all while they are NULL.
CREATE TABLE shop.t1 (id INT PRIMARY KEY, k INT, s VARCHAR(9)) /*!999999 SHARD BY (id) */
# On MySQL, a write creates the variables that it reads, even if it fails.
INSERT INTO t1 (id, k) VALUES (2, @w)
CREATE TABLE t4 (PRIMARY KEY (id)) /*!999999 SHARD BY REFERENCE */ AS SELECT a.id, a.s AS k, @w AS s FROM t1 AS a
INSERT INTO t1 (id, s) VALUES (12, @v), (10, 5), (10, 2.25) /* any violation */
SELECT k INTO @norow FROM t1 WHERE id = 99
CREATE TABLE IF NOT EXISTS t2 (PRIMARY KEY (id)) AS SELECT a.id, @v AS s, @unused AS u, @norow AS n FROM shop.t1 AS a
# NULL keeps the type of the earlier value, or has that of its expression.
SET @a = 3, @b = 1.5, @c = 1e0, @d = 'ab', @e = x'34', @f = _latin1'x', @g = NULL, @h = (SELECT s FROM t1 WHERE id = 2)
SET @a = NULL, @b = NULL, @c = NULL, @d = NULL, @e = NULL, @f = NULL, @g = NULL, @w = NULL
SELECT s INTO @i FROM t1 WHERE id = 2
CREATE TABLE t3 (PRIMARY KEY (id)) /*!999999 SHARD BY (id) */ AS SELECT id, @a AS a, @b AS b, @c AS c, @d AS d, @e AS e, @f AS f, @g AS g, @h AS h, @i AS i, @w AS w FROM t1
CREATE TABLE side.t3 (PRIMARY KEY (id)) AS SELECT id, @a AS a, @b AS b, @c AS c, @d AS d, @e AS e, @g AS g, @w AS w FROM t1
