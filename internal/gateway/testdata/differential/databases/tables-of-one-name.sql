# Only its database tells such a table from the other. ta-2 has the shard of ta, and tb that of wide.
CREATE TABLE wide.same (id INT PRIMARY KEY, n INT)
CREATE TABLE same (id INT PRIMARY KEY, n INT)
CREATE TABLE `ta-2`.same (id INT PRIMARY KEY, n INT)
CREATE TABLE tb.same (id INT PRIMARY KEY, n INT)
CREATE TABLE wide.spread (id INT PRIMARY KEY, n INT) /*!999999 SHARD BY (id) */
CREATE TABLE tb.spread (id INT PRIMARY KEY, n INT)
INSERT INTO wide.same VALUES (1, 1), (6, 3)
INSERT INTO same VALUES (1, 1), (6, 3)
INSERT INTO `ta-2`.same VALUES (1, 2)
INSERT INTO tb.same VALUES (1, 2)
INSERT INTO wide.spread VALUES (1, 1), (4, 1), (6, 1)
INSERT INTO tb.spread VALUES (1, 20), (7, 70)

# A shard gets the subquery together with the outer table.
SELECT x.id FROM wide.spread x JOIN same ON x.n + 5 = same.id WHERE NOT EXISTS (SELECT 1 FROM `ta-2`.same WHERE `ta-2`.same.id = ta.same.id) ORDER BY 1
UPDATE wide.spread SET n = (SELECT COUNT(*) FROM same WHERE EXISTS (SELECT 1 FROM `ta-2`.same WHERE `ta-2`.same.id = ta.same.id))
SELECT * FROM wide.spread ORDER BY id
UPDATE wide.spread SET n = (SELECT SUM(ta.same.n + tb.same.n) FROM ta.same JOIN tb.same ON ta.same.id = tb.same.id)
SELECT * FROM wide.spread ORDER BY id

USE wide
SELECT id FROM spread WHERE EXISTS (SELECT 1 FROM tb.spread GROUP BY tb.spread.id HAVING tb.spread.id = wide.spread.id) ORDER BY 1
WITH spread AS (SELECT * FROM same) SELECT id FROM wide.spread WHERE EXISTS (SELECT 1 FROM spread WHERE spread.id = wide.spread.id) ORDER BY 1
INSERT INTO spread SELECT * FROM tb.spread ON DUPLICATE KEY UPDATE n = wide.spread.n * 100 + tb.spread.n
SELECT * FROM spread ORDER BY id
CREATE TRIGGER spread_changed AFTER UPDATE ON spread FOR EACH ROW UPDATE same SET n = NEW.n WHERE id = 1
INSERT INTO spread SELECT * FROM tb.spread ON DUPLICATE KEY UPDATE n = tb.spread.n + 1
SELECT * FROM spread ORDER BY id
DROP TRIGGER spread_changed
