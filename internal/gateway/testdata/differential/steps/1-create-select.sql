# The session starts in app, where fee is sharded. The database side is compact, on the other shard.
CREATE TABLE fee (member_id INT PRIMARY KEY, amount INT)
INSERT INTO fee VALUES (1, 10), (4, 40)
CREATE TABLE item (id INT PRIMARY KEY, v INT)
INSERT INTO item VALUES (1, 10), (4, 40), (5, 50)
CREATE TABLE side.item (id INT PRIMARY KEY)
INSERT INTO side.item VALUES (1), (4)
CREATE VIEW items AS SELECT * FROM item
CREATE FUNCTION item_count() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM item)
CREATE TEMPORARY TABLE wanted (id INT)
INSERT INTO wanted VALUES (1), (4)

# A query must not read the table that it replaces.
CREATE OR REPLACE TABLE item AS SELECT item.* FROM item JOIN wanted USING (id)
CREATE OR REPLACE TABLE item AS SELECT items.* FROM items JOIN wanted USING (id)
CREATE OR REPLACE TABLE item AS SELECT id FROM side.item WHERE id IN (SELECT id FROM app.item)
CREATE OR REPLACE TABLE item AS WITH x AS (SELECT * FROM item) SELECT x.* FROM x JOIN wanted USING (id)
CREATE OR REPLACE TABLE item AS SELECT item.* FROM item JOIN fee ON member_id = id
@loose CREATE OR REPLACE TABLE item AS SELECT id, item_count() AS v FROM wanted
CREATE OR REPLACE TABLE item AS SELECT missing FROM wanted
SELECT * FROM item ORDER BY id
CREATE OR REPLACE TABLE fee AS SELECT fee.* FROM fee JOIN wanted ON id = member_id
SELECT * FROM fee ORDER BY member_id
CREATE OR REPLACE TABLE side.item AS SELECT id FROM side.item JOIN fee ON member_id = id
SELECT * FROM side.item ORDER BY id

# A table that exists gets no rows, and is not dropped, even if the server keeps no notes.
SET sql_notes = 0
@loose CREATE TABLE IF NOT EXISTS side.item SELECT member_id AS id FROM fee
@loose CREATE TEMPORARY TABLE IF NOT EXISTS wanted SELECT member_id AS id FROM fee
@loose CREATE TABLE IF NOT EXISTS item SELECT member_id + 10 AS id, amount AS v FROM fee
SET sql_notes = 1
SELECT * FROM side.item ORDER BY id
SELECT * FROM wanted ORDER BY id
SELECT * FROM item ORDER BY id
@loose CREATE TABLE IF NOT EXISTS fresh SELECT * FROM fee
SELECT * FROM fresh ORDER BY member_id
DROP TABLE fresh

# Session values and parameters give columns their own types.
SET @rate = 1.5, @tag = 'ab', @n = 3, @f = 1e0
@loose CREATE TABLE report AS SELECT @rate AS rate, @tag AS tag, @n AS n, @f AS f, DATABASE() AS d, USER() AS u
SHOW COLUMNS FROM report
UPDATE report SET rate = 2.25
SELECT rate, tag, n, f, d FROM report
@loose CREATE TABLE joined AS SELECT @rate * amount AS total, @tag AS tag FROM fee WHERE member_id > @n
SHOW COLUMNS FROM joined
SELECT * FROM joined
@loose CREATE TABLE side.report AS SELECT @rate AS rate, @tag AS tag, @n AS n, 'text' AS s, 1.5 AS d FROM fee
SHOW COLUMNS FROM side.report
SELECT * FROM side.report
@loose CREATE TABLE blank AS SELECT @rate AS rate FROM fee LIMIT 0
SHOW COLUMNS FROM blank
PREPARE p FROM 'CREATE TABLE bound AS SELECT ? AS rate, ? AS n, ? AS f FROM fee WHERE member_id > ?'
@loose EXECUTE p USING @rate, @n, @f, @n
SHOW COLUMNS FROM bound
SELECT * FROM bound
@mysql PREPARE p FROM 'CREATE TABLE side.bound AS SELECT ? AS tag, ? + 1 AS n'
@mysql @loose EXECUTE p USING @tag, @n
@mysql SHOW COLUMNS FROM side.bound
DROP TABLE report, joined, blank, bound

# Strict mode also applies to the parts of the query that other shards evaluate. MariaDB does not
# apply it to the select list of an INSERT with a column list, which the staging table needs.
CREATE TABLE side.word (id INT PRIMARY KEY, s VARCHAR(9))
INSERT INTO side.word VALUES (1, 'one')
@mysql CREATE TABLE strict AS SELECT id, s + 1 AS k FROM side.word
@mysql SELECT * FROM strict
@mysql INSERT INTO fee SELECT id + 1, s + 1 FROM side.word
INSERT INTO fee SELECT id + 1, 1 FROM side.word WHERE s + 1 = 1
@loose INSERT IGNORE INTO fee SELECT id, s + 1 FROM side.word
SET sql_mode = ''
@loose CREATE TABLE lax AS SELECT id, s + 1 AS k FROM side.word
SET sql_mode = DEFAULT
SELECT * FROM lax

@loose CREATE TABLE dst (WITH x AS (SELECT * FROM fee) SELECT * FROM x)
SELECT * FROM dst ORDER BY member_id
@loose CREATE TABLE side.dst (WITH x AS (SELECT * FROM fee) SELECT * FROM x)
SELECT * FROM side.dst ORDER BY member_id

# The name of a table that a procedure has dropped is free.
CREATE PROCEDURE drop_dst() DROP TABLE dst
CALL drop_dst()
CREATE TABLE dst (a INT)
CALL drop_dst()
@loose CREATE TABLE IF NOT EXISTS dst SELECT * FROM fee
SELECT * FROM dst ORDER BY member_id
CALL drop_dst()
CREATE TABLE spare (b INT)
RENAME TABLE spare TO dst
DROP TABLE dst

CREATE VIEW numbers AS SELECT * FROM JSON_TABLE('[1, 2]', '$[*]' COLUMNS (n INT PATH '$')) AS j
SELECT * FROM numbers ORDER BY n
