# Values that are read on one shard and written as constants on another.
# An upsert that changes the unique key becomes an UPDATE.
CREATE TABLE origin (id INT PRIMARY KEY, i INT, de DECIMAL(30,20), f FLOAT, d DOUBLE, dm DOUBLE(10,3), z INT(5) ZEROFILL, b BIT(64), e ENUM('20','10'), bi VARBINARY(9), day DATE, at DATETIME(3), tm TIME, j JSON) /* SHARD BY (id) */
CREATE TABLE copy (id INT PRIMARY KEY, origin INT, n BIGINT DEFAULT 3, de DECIMAL(40,15) DEFAULT 1.25, d DOUBLE, v VARCHAR(99) DEFAULT 'B', bi VARBINARY(20), t TEXT, at DATETIME(2), ts TIMESTAMP(2) NULL, j JSON, UNIQUE KEY (origin)) /* SHARD BY (id) */
INSERT INTO origin VALUES (1, 7, 1.12345678901234567891, 1.1, 2.34567, 1.123, 42, 18446744073709551615, '10', 'b', '2020-01-02', '2020-01-02 03:04:05.6', '10:11:12', '{"a": 1}'), (4, 1, 1.5, 1e20, 0.5, 2.5, 1, 65, '20', 'B', '1999-12-31', '1999-12-31 23:59:59', '11:01:02', '[2]')
INSERT INTO copy (id, origin) VALUES (4, 1), (1, 4)

# A DOUBLE with a fixed number of decimals has more digits than it shows.
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.d = o.i * PI(), c.v = o.i * PI()
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.d = o.dm * o.dm, c.de = COALESCE(o.dm * o.dm, 0)
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.d = ROUND(o.d, 2) * 1.075
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.d = CAST(o.de AS FLOAT), c.v = CAST(o.de AS FLOAT)
@undone copy UPDATE copy SET d = (SELECT SUM(dm * dm) FROM origin), de = (SELECT STD(i / 3) FROM origin)
@refused INSERT INTO copy (id) SELECT id FROM (SELECT id, i * PI() AS q FROM origin) o ON DUPLICATE KEY UPDATE d = o.q
@refused INSERT INTO copy (id) SELECT id FROM (SELECT id, i / 3 AS q FROM origin) o ON DUPLICATE KEY UPDATE d = o.q
@undone copy INSERT INTO copy (id) SELECT id FROM (SELECT id, ROUND(i / 3, 2) AS q, d * 2 AS r FROM origin) o ON DUPLICATE KEY UPDATE de = o.q, d = o.r

# JSON keeps the types of its scalars, and its whole text.
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.j = JSON_OBJECT('a', o.de, 'f', o.f)
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.v = JSON_SET('{}', '$.a', o.day)
@undone copy UPDATE copy SET j = (SELECT JSON_ARRAYAGG(de) FROM origin WHERE id = copy.origin)
@mysql UPDATE origin SET j = JSON_OBJECT('a', de)
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.j = COALESCE(JSON_EXTRACT(o.j, '$.a'), o.j)
@undone copy UPDATE copy SET j = (SELECT j FROM origin WHERE id = copy.origin)
@mysql @refused UPDATE copy SET j = (SELECT j FROM origin WHERE id = 1 UNION ALL SELECT j FROM origin WHERE i = 99)
@mariadb @refused INSERT INTO copy (id, origin, j) VALUES (2, 1, '[1]') ON DUPLICATE KEY UPDATE j = JSON_ARRAY(VALUES(j)), origin = 7
@undone copy INSERT INTO copy (id, origin, j) VALUES (2, 1, '[1]') ON DUPLICATE KEY UPDATE j = JSON_SET(VALUES(j), '$[0]', 2), origin = 7

# BIT, ENUM and choices between numbers and strings.
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.d = o.b, c.de = o.b
@undone copy UPDATE copy c STRAIGHT_JOIN origin o ON o.id = c.origin SET c.n = c.n + 1, c.de = IF(c.n, o.b, 0)
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.d = COALESCE(o.f, o.bi)
@undone copy UPDATE copy c STRAIGHT_JOIN origin o ON o.id = c.origin SET c.n = c.n + 1, c.d = IF(c.n, o.f, c.v)
@refused UPDATE copy SET v = (SELECT MAX(b) FROM origin)

# A server has rules of its own for copying a column, and for the result of a subquery.
@refused UPDATE copy c JOIN origin o ON o.id = c.origin SET c.t = o.f
@refused UPDATE copy c JOIN origin o ON o.id = c.origin SET c.t = o.z
@refused INSERT INTO copy (id) SELECT id FROM origin o ON DUPLICATE KEY UPDATE t = o.f
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.t = CAST(o.f AS CHAR)
@mysql @refused UPDATE copy c JOIN origin o ON o.id = c.origin SET c.n = o.day
@mysql @refused UPDATE copy c JOIN origin o ON o.id = c.origin SET c.at = o.j
@undone copy UPDATE copy SET n = (SELECT day FROM origin WHERE id = copy.origin)
@mysql @undone copy UPDATE copy SET at = (SELECT tm FROM origin WHERE id = copy.origin)

# The decimals of a number that is stored as text.
@refused UPDATE copy c JOIN origin o ON o.id = c.origin SET c.v = o.at + 0
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.v = CAST(o.at + 0 AS CHAR)
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.d = ROUND(c.de, o.i), c.v = CONCAT(ROUND(o.de, o.i))
@refused UPDATE copy c JOIN origin o ON o.id = c.origin SET c.v = ROUND(c.de, o.i)
@refused INSERT INTO copy (id, origin, n) VALUES (2, 1, 1) ON DUPLICATE KEY UPDATE v = CONCAT(ROUND(de, VALUES(n))), origin = 7
@undone copy INSERT INTO copy (id, origin, de) VALUES (2, 1, NULL) ON DUPLICATE KEY UPDATE v = CONCAT(COALESCE(VALUES(de), n)), origin = 7
@undone copy INSERT INTO copy (id, origin) VALUES (2, 1) ON DUPLICATE KEY UPDATE v = COALESCE(VALUES(at), DATE'2020-01-02'), origin = 7

# Binary strings.
@undone copy UPDATE copy c STRAIGHT_JOIN origin o ON o.id = c.origin SET c.v = UPPER(c.v), c.n = (c.v = o.bi)
@undone copy INSERT INTO copy (id, origin, bi) VALUES (2, 1, 'b') ON DUPLICATE KEY UPDATE n = (v = VALUES(bi)), origin = 7
@refused INSERT INTO copy (id, origin, v) VALUES (2, 1, 'a') ON DUPLICATE KEY UPDATE bi = CONCAT(bi, VALUES(v)), origin = 7

SET sql_mode = ''
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.n = IF(o.i, o.e, NULL)
@undone copy INSERT INTO copy (id, origin, ts) VALUES (2, 1, 0) ON DUPLICATE KEY UPDATE v = VALUES(ts), origin = 7

# Only listed combinations of type, use and target are allowed, and some values are special.
CREATE TABLE odd (id INT PRIMARY KEY, day DATE, y YEAR, s VARCHAR(9), nothing VARCHAR(9), fixed BINARY(3), f FLOAT, u BIGINT UNSIGNED) /* SHARD BY (id) */
CREATE TABLE odd_copy (id INT PRIMARY KEY, odd INT, n INT DEFAULT 3, day DATE, y YEAR, v VARCHAR(99) DEFAULT 'a', fm FLOAT(7,2), flags SET('a','b'), b BIT(64), j JSON) /* SHARD BY (id) */
INSERT INTO odd VALUES (1, '0000-00-00', 0, 'b', NULL, 'A', 1234567.9, 18446744073709551615), (4, '2020-01-02', 2020, '1', NULL, 'B', 1.1, 1)
INSERT INTO odd_copy (id, odd) VALUES (4, 1), (1, 4)
@undone odd_copy UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.day = o.day, c.y = o.y, c.v = o.day
@undone odd_copy INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE day = COALESCE(o.day, odd_copy.day)
@refused UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.y = o.day
@refused INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE n = (o.day = v)
@undone odd_copy INSERT INTO odd_copy (id) SELECT id - 3 FROM odd o WHERE id = 4 ON DUPLICATE KEY UPDATE n = (o.day > '2019-01-01'), v = CONCAT(o.y)
@refused INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE v = CONCAT(o.y)
@refused UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.v = FROM_UNIXTIME(o.s)
@refused UPDATE copy c JOIN origin o ON o.id = c.origin SET c.v = UNIX_TIMESTAMP(o.at)
@refused INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE v = FROM_UNIXTIME(o.s)
@undone odd_copy UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.v = CAST(FROM_UNIXTIME(o.s) AS CHAR) WHERE o.id = 4
@undone odd_copy INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE v = (COALESCE(o.nothing, n) < '10')
@undone odd_copy UPDATE odd_copy c STRAIGHT_JOIN odd o ON o.id = c.odd SET c.n = c.n + 0, c.v = (COALESCE(o.nothing, c.n) < '10')
@refused INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE j = JSON_ARRAY(o.fixed)
@mysql @refused UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.fm = o.f
@undone odd_copy UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.fm = o.f WHERE o.id = 4
@refused UPDATE odd_copy c SET y = (SELECT CAST(s AS TIME) FROM odd WHERE id = c.odd)
@refused UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.flags = COALESCE(o.u, c.n)
@refused UPDATE copy SET n = +(SELECT tm FROM origin WHERE id = copy.origin)
@refused INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE n = (o.u > odd_copy.day)
@refused INSERT INTO odd_copy (id) SELECT id - 3 FROM odd o WHERE id = 4 ON DUPLICATE KEY UPDATE n = (o.y = 20)
@refused INSERT INTO odd_copy (id) SELECT id - 3 FROM odd o WHERE id = 4 ON DUPLICATE KEY UPDATE v = CAST(o.y AS TIME)
@refused INSERT INTO copy (id, origin) VALUES (2, 1) ON DUPLICATE KEY UPDATE n = UNIX_TIMESTAMP(VALUES(d)), origin = 7
@refused UPDATE odd_copy c SET v = UPPER((SELECT f FROM odd WHERE id = c.odd))
@refused UPDATE odd_copy c SET v = JSON_UNQUOTE((SELECT fixed FROM odd WHERE id = c.odd))
@mariadb @refused UPDATE copy c JOIN (SELECT id, CAST(de AS FLOAT) AS f FROM origin) o ON o.id = c.origin SET c.v = o.f
@refused UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.v = ~o.f
@refused INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE n = o.f | 0
@mysql @undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.n = GREATEST(o.e, o.bi)
@refused UPDATE copy c JOIN (SELECT id, +e AS e FROM origin) o ON o.id = c.origin SET c.n = o.e
@refused UPDATE odd_copy c JOIN odd o ON o.id = c.odd SET c.b = -o.day WHERE o.id = 4
@mariadb @refused UPDATE copy c JOIN (SELECT id, ROUND(d, 1) AS d FROM origin) o ON o.id = c.origin SET c.t = o.d
@refused INSERT INTO odd_copy (id, flags) VALUES (1, 'b') ON DUPLICATE KEY UPDATE v = VALUES(flags) / 3, id = 9
@undone odd_copy INSERT INTO odd_copy (id, flags) VALUES (1, 'b') ON DUPLICATE KEY UPDATE n = 1 | VALUES(flags), id = 9
@undone copy INSERT INTO copy (id, origin) VALUES (2, 1) ON DUPLICATE KEY UPDATE n = CAST(VALUES(d) AS TIME), origin = 7
@refused INSERT INTO odd_copy (id, b) VALUES (1, 18446744073709551615) ON DUPLICATE KEY UPDATE v = -VALUES(b), id = 9
@refused INSERT INTO odd_copy (id) SELECT id FROM odd o ON DUPLICATE KEY UPDATE v = -o.u
@refused UPDATE copy c JOIN origin o ON o.id = c.origin STRAIGHT_JOIN odd ON odd.id = o.id SET c.n = c.n + 0, c.de = c.n + o.e + odd.u

# What applications commonly write must stay allowed.
SET sql_mode = DEFAULT
@undone copy INSERT INTO copy (id, origin, n, de) VALUES (2, 1, -4, 0.5) ON DUPLICATE KEY UPDATE n = n + VALUES(n), de = ROUND((de * n + VALUES(de)) / (n + 2), 4), d = -VALUES(n), origin = 7
@undone copy INSERT INTO copy (id, origin, at, v) VALUES (2, 1, '2020-01-02', 'x') ON DUPLICATE KEY UPDATE v = IF(at IS NULL OR VALUES(at) > at, VALUES(v), v), at = GREATEST(COALESCE(at, VALUES(at)), VALUES(at)), origin = 7
@undone copy INSERT INTO copy (id, origin, v) VALUES (2, 1, '') ON DUPLICATE KEY UPDATE v = COALESCE(NULLIF(VALUES(v), ''), v), t = CONCAT_WS(',', t, LOWER(TRIM(VALUES(v)))), origin = 7
@undone copy INSERT INTO copy (id, origin, n, v) VALUES (2, 1, 5, 'x') ON DUPLICATE KEY UPDATE n = LEAST(n + VALUES(n), 100), d = CASE WHEN VALUES(v) <> v AND VALUES(v) LIKE 'x%' AND VALUES(n) IN (4, 5) THEN GREATEST(0, n - VALUES(n)) + 1 END, origin = 7
@undone copy INSERT INTO copy (id, origin, n, at) VALUES (2, 1, 5, '2020-01-02') ON DUPLICATE KEY UPDATE at = VALUES(at) + INTERVAL VALUES(n) DAY, n = IF(DATEDIFF(VALUES(at), at) < 2 AND LENGTH(VALUES(v)) > 0, n + 1, 1), origin = 7
@undone copy INSERT INTO copy (id, origin, j) VALUES (2, 1, '{"b": 2}') ON DUPLICATE KEY UPDATE j = JSON_MERGE_PATCH(COALESCE(j, '{}'), VALUES(j)), origin = 7
@undone copy INSERT INTO copy (id, origin, n, v) VALUES (2, 1, 5, 'x') ON DUPLICATE KEY UPDATE n = GREATEST(CAST(n AS SIGNED) - CAST(VALUES(n) AS SIGNED), 0), v = IF(LOCATE(VALUES(v), v) > 0, v, CONCAT(v, VALUES(v))), origin = 7
@mysql @undone copy INSERT INTO copy (id, origin, n) VALUES (2, 1, 7) ON DUPLICATE KEY UPDATE d = IF((VALUES(n), VALUES(de)) > (n, de), 1, 2), n = (SELECT MAX(id) FROM origin WHERE i = VALUES(n)), origin = 7
@mariadb @undone copy INSERT INTO copy (id, origin, n) VALUES (2, 1, 7) ON DUPLICATE KEY UPDATE d = IF((VALUE(n), VALUE(de)) > (n, de), 1, 2), n = (SELECT MAX(id) FROM origin WHERE i = VALUE(n)), origin = 7
@undone copy INSERT INTO copy (id) SELECT id FROM (SELECT 1 AS id, '2020-01-02' AS seen, NULL AS more) s ON DUPLICATE KEY UPDATE at = IF(at IS NULL OR s.seen > at, s.seen, at), n = n + COALESCE(s.more, 0)
@undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.de = JSON_EXTRACT(o.j, '$.a') / 100

# A server converts a constant to the type of the column that it is compared with.
@refused INSERT INTO odd_copy (id, n) VALUES (1, 20) ON DUPLICATE KEY UPDATE v = VALUES(n) IN (SELECT y FROM odd), id = 9
@refused INSERT INTO odd_copy (id, n) VALUES (1, 20) ON DUPLICATE KEY UPDATE v = NULLIF(y, VALUES(n)), id = 9
@refused INSERT INTO copy (id, origin, d) VALUES (2, 1, 9007199254740992) ON DUPLICATE KEY UPDATE v = (n = VALUES(d)), origin = 7

# Strict mode rejects what a query only warns of.
@mysql @undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.n = CAST(o.j AS SIGNED)
@mariadb @undone copy UPDATE copy c JOIN origin o ON o.id = c.origin SET c.v = JSON_EXTRACT(o.bi, '$.a')
