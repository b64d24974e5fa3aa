# A statement has the same result and side effects when its plan comes from the cache.
CREATE TABLE one (id int PRIMARY KEY AUTO_INCREMENT, n int, v varchar(5))
CREATE TABLE two (id int PRIMARY KEY AUTO_INCREMENT, pid bigint)
INSERT INTO one (n) VALUES (1); INSERT INTO two (id) VALUES (7); INSERT INTO two (pid) VALUES (LAST_INSERT_ID())
SELECT * FROM two ORDER BY id
INSERT INTO one (n) VALUES (2)
INSERT INTO two (id) VALUES (20)
SELECT LAST_INSERT_ID()
@exec INSERT INTO two (id) VALUES (21)
SELECT LAST_INSERT_ID()
INSERT INTO two (id) VALUES (@x := 22)
SELECT LAST_INSERT_ID()
INSERT IGNORE INTO one (id, v) VALUES (5, 'too long')
SHOW WARNINGS
SELECT LAST_INSERT_ID()
# DDL commits the transaction, even if another session cached its plan.
@conn b
BEGIN
INSERT INTO two (pid) VALUES (1)
@discards TRUNCATE one
INSERT INTO two (pid) VALUES (2)
ROLLBACK
SELECT pid FROM two ORDER BY id
@conn c
BEGIN
INSERT INTO two (pid) VALUES (3)
@discards TRUNCATE one
INSERT INTO two (pid) VALUES (4)
ROLLBACK
SELECT pid FROM two ORDER BY id
# A temporary table is private to its session, even if another session cached the plan.
@conn b
CREATE TEMPORARY TABLE one (a int)
@conn c
CREATE TEMPORARY TABLE one (a int)
INSERT INTO one VALUES (1)
@conn d
INSERT INTO one (n) VALUES (5)
SELECT n FROM one
@conn c
SELECT * FROM one
# PREPARE and EXECUTE.
PREPARE s FROM 'EXECUTE s'
EXECUTE s
PREPARE s FROM 'PREPARE s FROM ''SELECT 1'''
PREPARE s FROM 'DEALLOCATE PREPARE s'
@mariadb EXECUTE IMMEDIATE 'EXECUTE IMMEDIATE ''SELECT 1'''
PREPARE s FROM 'SELECT 1'
EXECUTE s
SET @text = 'SELECT ''a\\\\b'''
PREPARE s FROM @text
EXECUTE s
@mariadb EXECUTE IMMEDIATE 'SELECT ''a\\b'''
@conn d
@discards DROP TABLE one, two
