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
# A server converts a literal to the type of the column that it is compared with, but not a variable.
CREATE TABLE sbtest1 (id BIGINT PRIMARY KEY, y YEAR, d DATE, dt DATETIME, t TIME, big BIGINT, hit INT DEFAULT 0)
INSERT INTO sbtest1 (id, y, d, dt, t, big) VALUES (1, 2020, '2020-01-01', '2020-01-01', '00:00:20', 9007199254740992), (4, 1999, NULL, NULL, NULL, 9007199254740993)
SET @id = 1, @y = 20, @text = '20', @short = 200101, @day = 20200101, @long = '9007199254740993', @double = 9007199254740992e0
SELECT y = @y, y = @text, d = @short, dt = @day, t = @text, big = @long, big = @double FROM sbtest1 ORDER BY id
SELECT y = @y, y = @text, d = @short, dt = @day, t = @text, big = @long FROM sbtest1 WHERE id = @id
SELECT id FROM (SELECT id, y AS renamed FROM sbtest1) c WHERE renamed = @y
UPDATE sbtest1 SET hit = (y = @y) + 2 * (y < @y + 1) + 4 * (d BETWEEN @short AND @short) WHERE id = @id
UPDATE sbtest1 SET hit = hit + 8 WHERE (id, y) = (@id, @y)
INSERT INTO sbtest1 (id) VALUES (@id) ON DUPLICATE KEY UPDATE hit = hit + 16 * (y = @text) + 32
SELECT id, hit FROM sbtest1 ORDER BY id
# Nor a parameter, or a key that it finds without an index.
PREPARE short_year FROM 'SELECT id FROM sbtest1 WHERE y = ?'
EXECUTE short_year USING @y
SELECT id FROM sbtest1 WHERE hit = (SELECT id / 10e0 FROM sbtest1 WHERE id = 4)
DROP TABLE IF EXISTS sbtest1
