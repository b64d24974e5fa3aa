# A server underestimates the length of some strings, and its temporary tables would cut them off.
CREATE TABLE brief (id INT PRIMARY KEY, k INT, v VARCHAR(4)) /* SHARD BY (id) */
CREATE TABLE ample (id INT PRIMARY KEY, k INT, v VARCHAR(40), u VARCHAR(40) UNIQUE) /* SHARD BY (id) */
INSERT INTO brief VALUES (1, 4, 'a"b"'), (4, 1, '""""')
INSERT INTO ample (id, k) VALUES (1, 4), (4, 1)
UPDATE ample JOIN brief ON brief.id = ample.k SET ample.v = REPLACE(brief.v, '"', '""')
SELECT id, v FROM ample ORDER BY id
UPDATE ample SET v = (SELECT REPLACE(brief.v, '"', '<>') FROM brief WHERE brief.id = ample.k)
SELECT id, v FROM ample ORDER BY id
UPDATE ample JOIN brief ON brief.id = ample.k SET ample.v = COALESCE(UPPER(REPLACE(brief.v, '"', 'xy')), 1)
SELECT id, v FROM ample ORDER BY id
UPDATE ample JOIN (SELECT id, REPLACE(v, '"', '()') r FROM brief) b ON b.id = ample.k SET ample.v = b.r
SELECT id, v FROM ample ORDER BY id
UPDATE ample JOIN brief ON brief.id = ample.k SET ample.v = NULLIF(REPLACE(brief.v, '"', '{}'), '')
SELECT id, v FROM ample ORDER BY id
UPDATE ample JOIN brief ON brief.id = ample.k SET ample.v = CAST(REPLACE(brief.v, '"', '--') AS CHAR)
SELECT id, v FROM ample ORDER BY id
UPDATE ample JOIN brief ON brief.id = ample.k SET ample.v = CAST(REPLACE(brief.k, '4', '44') AS DECIMAL(9, 2))
SELECT id, v FROM ample ORDER BY id
UPDATE ample SET v = (SELECT COUNT(*) FROM brief WHERE REPLACE(brief.v, '"', '') = 'ab' AND brief.id = ample.k)
SELECT id, v FROM ample ORDER BY id
INSERT INTO ample (id) SELECT k FROM (SELECT k, REPLACE(v, '"', '//') r FROM brief) d ON DUPLICATE KEY UPDATE v = d.r
SELECT id, v FROM ample ORDER BY id
INSERT INTO ample (id, v) SELECT id + 10, REPLACE(v, '"', '""') FROM brief
INSERT INTO ample (id, u) SELECT id + 20, REPLACE(v, '"', '""') FROM brief
INSERT INTO ample (id, v) SELECT a.id + 30, REPLACE(b.v, '"', '""') FROM brief a JOIN brief b ON b.id = a.k
INSERT INTO ample (id) SELECT k FROM brief ON DUPLICATE KEY UPDATE v = REPLACE(brief.v, '"', '[]')
SELECT id, v, u FROM ample ORDER BY id
SELECT REPLACE(v, '"', '""') FROM brief ORDER BY k
SELECT id, (SELECT REPLACE(b.v, '"', '""') FROM brief b WHERE b.id = a.k) FROM brief a ORDER BY id
SELECT MAX(REPLACE(v, '"', '""')) FROM brief
DROP TABLE brief, ample
# The text of a DOUBLE can be longer than its type says.
CREATE TABLE rate (id INT PRIMARY KEY, d DOUBLE) /* SHARD BY (id) */
CREATE TABLE label (id INT PRIMARY KEY, v VARCHAR(60)) /* SHARD BY (id) */
INSERT INTO rate VALUES (1, -1.2345678901234568e-15), (4, -1e0 / 7000)
INSERT INTO label (id) VALUES (1), (4)
UPDATE label JOIN rate ON rate.id = 5 - label.id SET v = CONCAT('rate ', d)
SELECT id, v FROM label ORDER BY id
UPDATE label JOIN rate ON rate.id = 5 - label.id SET v = ELT(1, d, 'a')
SELECT id, v FROM label ORDER BY id
UPDATE label JOIN rate ON rate.id = 5 - label.id SET v = CONCAT_WS('/', 1, CONVERT(d USING latin1))
SELECT id, v FROM label ORDER BY id
INSERT INTO label (id) SELECT 5 - id FROM (SELECT id, CONCAT(d) x FROM rate) q ON DUPLICATE KEY UPDATE v = x
SELECT id, v FROM label ORDER BY id
DROP TABLE rate, label
