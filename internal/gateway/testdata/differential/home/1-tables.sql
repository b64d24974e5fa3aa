# Tables without vschema entries, in a database that also has the sharded table fee and the reference
# table member. An installer first probes for its tables.
SELECT * FROM author
SHOW CREATE TABLE author
DESCRIBE author
INSERT INTO author (name) VALUES ('a')
@exec SELECT * FROM author
CREATE TABLE fee (member_id int, id int, amount int, PRIMARY KEY (member_id, id))
CREATE TABLE member (id int PRIMARY KEY, name varchar(9))
INSERT INTO fee VALUES (1, 1, 10), (1, 2, 20), (4, 1, 40), (6, 1, 60)
INSERT INTO member VALUES (1, 'one'), (4, 'four'), (6, 'six')
CREATE TABLE author (id int AUTO_INCREMENT PRIMARY KEY, name varchar(20) UNIQUE, posts int NOT NULL DEFAULT 0)
CREATE TABLE post (id int AUTO_INCREMENT PRIMARY KEY, author_id int, body varchar(200), FULLTEXT (body), CONSTRAINT by_author FOREIGN KEY (author_id) REFERENCES author (id) ON DELETE CASCADE ON UPDATE CASCADE)
CREATE TABLE log (id int AUTO_INCREMENT PRIMARY KEY, what varchar(40))

# The server's own AUTO_INCREMENT, with its gaps.
INSERT INTO author (name) VALUES ('ann'), ('bob')
SELECT LAST_INSERT_ID()
INSERT INTO author (name) VALUES ('ann')
INSERT IGNORE INTO author (name) VALUES ('bob'), ('cy')
INSERT INTO author (name) VALUES ('cy') ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id)
SELECT LAST_INSERT_ID()
REPLACE INTO author (name) VALUES ('cy')
@exec INSERT INTO author (name) VALUES ('dee')
SHOW CREATE TABLE author
SELECT auto_increment FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'author'

# Foreign keys and triggers.
CREATE TRIGGER counted AFTER INSERT ON post FOR EACH ROW BEGIN UPDATE author SET posts = posts + 1 WHERE id = NEW.author_id; INSERT INTO log (what) VALUES (CONCAT('by ', COALESCE(@actor, '?'))); END
SET @actor = 'me'
INSERT INTO post (author_id, body) VALUES (1, 'green tea and black tea'), (2, 'coffee beans'), (2, 'green coffee')
# MySQL may or may not reuse the value that a failed insert has generated.
INSERT INTO post VALUES (50, 99, 'orphan')
UPDATE author SET id = 20 WHERE id = 2
SELECT p.id, a.id, a.posts FROM post p JOIN author a ON a.id = p.author_id ORDER BY 1
SELECT * FROM log ORDER BY id

# Whatever only one server can do.
SELECT id, MATCH (body) AGAINST ('green coffee') > 0 AS good FROM post ORDER BY MATCH (body) AGAINST ('green coffee') DESC, id
@bag SELECT id FROM post WHERE MATCH (body) AGAINST ('beans' WITH QUERY EXPANSION)
SELECT SQL_CALC_FOUND_ROWS id FROM post ORDER BY id LIMIT 1
SELECT FOUND_ROWS()
SET @n = 0
UPDATE post SET body = CONCAT(body, ' ', @n := @n + 1) ORDER BY id
SELECT @n, body FROM post ORDER BY id
SELECT a.name, m.name FROM author a JOIN member m ON m.id = a.id
HANDLER author OPEN
HANDLER author READ `PRIMARY` LAST
HANDLER author CLOSE
CHECKSUM TABLE author, log
CHECK TABLE author, post
ANALYZE TABLE author, log
OPTIMIZE TABLE log
REPAIR TABLE log
@loose EXPLAIN SELECT * FROM author WHERE id = 1
SELECT * FROM author WHERE
@mariadb INSERT INTO log (what) VALUES ('x') RETURNING id, UPPER(what)
@mariadb DELETE FROM log WHERE what = 'x' RETURNING id
@mariadb SET STATEMENT sql_mode = '' FOR INSERT INTO author (name) VALUES (REPEAT('z', 30))
@mariadb BEGIN NOT ATOMIC DECLARE n int; SELECT COUNT(*) INTO n FROM member; INSERT INTO log (what) VALUES (n); SELECT n; END
@mariadb SELECT LAST_INSERT_ID()
@mariadb CREATE TABLE price (id int PRIMARY KEY, v int) WITH SYSTEM VERSIONING
@mariadb INSERT INTO price VALUES (1, 1)
@mariadb UPDATE price SET v = 2
@mariadb SELECT v FROM price FOR SYSTEM_TIME ALL ORDER BY v

# Only the home's copy of a sequence counts.
@mariadb CREATE SEQUENCE ids START WITH 100
@mariadb SELECT NEXTVAL(ids), NEXT VALUE FOR ids
@mariadb INSERT INTO log VALUES (NEXTVAL(ids), 'drawn')
@mariadb INSERT INTO fee VALUES (1, NEXTVAL(ids), 0), (4, NEXTVAL(ids), 0)
@mariadb SELECT member_id, id FROM fee WHERE amount = 0 ORDER BY id
@mariadb DELETE FROM fee WHERE amount = 0

# Views, including those that the gateway could not write through.
DROP TRIGGER counted
CREATE VIEW written AS SELECT p.id, p.author_id, p.body, a.name FROM post p JOIN author a ON a.id = p.author_id
CREATE VIEW busy AS SELECT id, name, posts FROM author WHERE posts > 0 WITH CHECK OPTION
INSERT INTO written (author_id, body) VALUES (NULL, 'through a view')
INSERT INTO busy (name, posts) VALUES ('idle', 0)
UPDATE written SET body = 'edited' WHERE name = 'ann'
SELECT * FROM written ORDER BY id
CREATE TABLE gone (id int)
CREATE VIEW broken AS SELECT id FROM gone
DROP TABLE gone
SELECT * FROM broken

# As a dump loads a table.
LOCK TABLES log WRITE
/*!40000 ALTER TABLE log DISABLE KEYS */
INSERT INTO log VALUES (500, 'loaded')
/*!40000 ALTER TABLE log ENABLE KEYS */
SELECT * FROM author
UNLOCK TABLES
TRUNCATE log
INSERT INTO log (what) VALUES ('first')
TRUNCATE author
DELETE FROM author WHERE id = 20
SELECT id FROM post ORDER BY id

# Copies between placements.
@loose CREATE TABLE balance AS SELECT member_id, SUM(amount) AS total FROM fee GROUP BY member_id
SELECT * FROM balance ORDER BY member_id
@loose CREATE TABLE balance2 AS SELECT o.total, m.name FROM balance o JOIN member m ON m.id = o.member_id
SELECT * FROM balance2 ORDER BY total
INSERT INTO fee SELECT member_id, 9, total FROM balance
INSERT INTO balance SELECT member_id + 10, amount FROM fee WHERE id = 9
DELETE FROM fee WHERE id = 9
SELECT * FROM balance ORDER BY member_id
