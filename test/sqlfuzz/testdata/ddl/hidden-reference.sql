# A view still means a reference table that a temporary table hides.
CREATE TABLE shop.t1 (id INT PRIMARY KEY, k INT, s VARCHAR(9)) /*!999999 SHARD BY REFERENCE */
CREATE OR REPLACE VIEW view1 AS SELECT id, k FROM shop.t1 WHERE id > 1
CREATE TEMPORARY TABLE IF NOT EXISTS shop.t1 (id INT PRIMARY KEY, k INT)
UPDATE view1 SET k = 3 WHERE id = 6 /* refused */
