@loose DROP TABLE IF EXISTS sbtest1
CREATE TABLE sbtest1 (id BIGINT PRIMARY KEY, who VARCHAR(20))
CREATE TRIGGER stamp BEFORE INSERT ON sbtest1 FOR EACH ROW SET NEW.who = @who
SET @who = 'ann', @k = 2 + 4, @n = 0
INSERT INTO sbtest1 (id) VALUES (1), (4)
BEGIN
INSERT INTO sbtest1 (id) VALUES (@k)
DO LAST_INSERT_ID(2)
INSERT INTO sbtest1 (id) VALUES (LAST_INSERT_ID())
COMMIT
ALTER TABLE sbtest1 FORCE, ALGORITHM = COPY
SET @u = CAST(1 AS UNSIGNED), @pos = 2, @s = 'a' COLLATE utf8mb4_bin
SELECT id, -id, @s = 'A', @u FROM sbtest1 ORDER BY @pos, id
SELECT @s = 'A', @u, @unset FROM sbtest1 WHERE id = @k
SELECT SUM(id * @pos), COUNT(*) + @u FROM sbtest1 WHERE id > @u
SELECT a.id, @s FROM sbtest1 a JOIN sbtest1 b ON a.id = b.id + @pos WHERE b.id > @u ORDER BY 1
SELECT id, who, @n := @n + 1 FROM sbtest1 ORDER BY id
SELECT SUM(id), LAST_INSERT_ID(MAX(id)) INTO @sum, @max FROM sbtest1
SET @avg = (SELECT AVG(id) FROM sbtest1)
SELECT @n, @sum, @max, @avg, LAST_INSERT_ID()
SELECT id FROM sbtest1 ORDER BY id LIMIT 1, 2
SELECT FOUND_ROWS()
DROP TABLE IF EXISTS sbtest1
