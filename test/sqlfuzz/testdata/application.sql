@vschema shop {"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {"t1": {"column_vindexes": [{"column": "id", "name": "h"}]}, "t2": {"column_vindexes": [{"column": "k", "name": "h"}]}}}
CREATE TABLE t1 (id int PRIMARY KEY, parent int, price decimal(20,2), KEY (parent))
CREATE TABLE t2 (id int, k int, n int, PRIMARY KEY (k, id))
CREATE TABLE main.t5 (id int PRIMARY KEY)
CREATE TRIGGER t2_update BEFORE UPDATE ON t2 FOR EACH ROW SET NEW.n = NEW.n + OLD.n
INSERT INTO main.t5 VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9), (10), (11), (12), (13), (14)
INSERT INTO t1 SELECT n, n DIV 3, n MOD 7 / 10 FROM (SELECT 1 + a.id + 15 * b.id + 225 * c.id AS n FROM main.t5 a, main.t5 b, main.t5 c) d
INSERT INTO t2 VALUES (1, 1, 10), (2, 1, 20), (3, 4, 30), (3000, 4, 40)

# Generated tables are too small for a deep offset, or for a join that needs several pages.
SELECT * FROM t1 ORDER BY price DESC, id LIMIT 5 OFFSET 3000
@exec SELECT id, price * ?{'3'} FROM t1 ORDER BY id DESC LIMIT ?{'3'} OFFSET ?{'2500'}
SELECT a.id, b.price FROM t1 a JOIN t1 b ON b.id = a.parent WHERE b.price = 0.3 ORDER BY a.price, a.id LIMIT 20
SELECT a.id, b.n FROM t1 a JOIN t2 b ON b.id = a.id ORDER BY a.id DESC LIMIT 3
WITH RECURSIVE r AS (SELECT id, parent FROM t1 WHERE id = 3000 UNION ALL SELECT a.id, a.parent FROM r JOIN t1 a ON a.id = r.parent) SELECT * FROM r

# Both shards run a write that has a LIMIT and a trigger.
BEGIN
UPDATE t2 SET n = 1 WHERE k = 1 AND n = 10 LIMIT 1
UPDATE t2 SET n = 2 WHERE k = 4 AND n = 30 LIMIT 1
COMMIT
