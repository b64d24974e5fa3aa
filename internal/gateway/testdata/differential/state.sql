# LAST_INSERT_ID()
CREATE TABLE job (id INT AUTO_INCREMENT PRIMARY KEY, owner VARCHAR(20))
CREATE TABLE step (n INT)
CREATE PROCEDURE add_step() INSERT INTO step VALUES (LAST_INSERT_ID())
CREATE PROCEDURE add_job() BEGIN INSERT INTO job (owner) VALUES (@who); CALL add_step(); END
CREATE VIEW last_job AS SELECT LAST_INSERT_ID() AS id
INSERT INTO job (owner) VALUES ('ann')
@conn b
INSERT INTO job (owner) VALUES ('bob')
@conn a
CALL add_step()
@exec CALL add_step()
SELECT * FROM last_job
CALL add_job(); SELECT LAST_INSERT_ID(), ROW_COUNT()
SELECT * FROM step
SELECT LAST_INSERT_ID(55)
SELECT LAST_INSERT_ID()
DO LAST_INSERT_ID(56)
SELECT LAST_INSERT_ID(), LAST_INSERT_ID(57), LAST_INSERT_ID()
SET @x = LAST_INSERT_ID(58)
SELECT LAST_INSERT_ID(), @x
UPDATE step SET n = LAST_INSERT_ID(0)
SELECT LAST_INSERT_ID()
# User variables in stored code
CREATE TABLE visit (who VARCHAR(20) PRIMARY KEY, prev VARCHAR(20))
CREATE TRIGGER visit_chain BEFORE INSERT ON visit FOR EACH ROW SET NEW.prev = @who, @who = NEW.who
CREATE TRIGGER step_visit AFTER DELETE ON step FOR EACH ROW INSERT INTO visit (who) VALUES ('step')
SET @who = 'first'
INSERT INTO visit (who) VALUES ('ann')
@conn b
INSERT INTO visit (who) VALUES ('bob')
INSERT INTO visit (who) VALUES ('ann')
SELECT @who
@conn a
BEGIN
@exec INSERT INTO visit (who) VALUES ('cy')
SET @who = NULL; INSERT INTO visit (who) VALUES ('di'); SELECT @who
DELETE FROM step LIMIT 1
COMMIT
SELECT *, @who FROM visit
CREATE FUNCTION bump() RETURNS INT DETERMINISTIC BEGIN SET @n = IFNULL(@n, 0) + 1; RETURN @n; END
CREATE VIEW bumped AS SELECT bump() AS n
SELECT * FROM bumped
SELECT bump(), @n
DO bump()
SET @m = bump()
SELECT @m, @n
CREATE PROCEDURE dyn(q TEXT) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END
CALL dyn('SELECT @n + 1 INTO @fresh')
SELECT @fresh
CREATE PROCEDURE twice(INOUT n INT) SET n = n * 2
PREPARE s FROM 'CALL twice(?)'
EXECUTE s USING @fresh
SELECT @fresh
@mariadb BEGIN NOT ATOMIC SET @n = @n + 10; END
SELECT @n
SET @x = (@nested := 5)
INSERT INTO job VALUES (@id := 50, 'z')
SELECT @nested, @id, LAST_INSERT_ID()
@conn b
SELECT @nested, @id, @n
@conn a
# Types
SET @d = 1e0 + 1, @u = CAST(1 AS UNSIGNED), @t = DATE '2020-01-02' + INTERVAL 1 DAY, @c = 'é' COLLATE utf8mb4_bin, @q = 1 / 3, @h = 0x41
SELECT @d / 3, @t, @t + 0, COLLATION(@c), HEX(@c), COERCIBILITY(@c), @q, @h + 0
SELECT @u - 2
SELECT @unset, @unset + 1, CHARSET(@unset)
SET @w = 1 + 'x'
SHOW WARNINGS
DO 1 / 0
SELECT CONNECTION_ID() * 0 - 1
SELECT LAST_INSERT_ID() * 0 - 1
SELECT * FROM (SELECT LAST_INSERT_ID()) d ORDER BY LAST_INSERT_ID()
# Settings, locks and temporary tables in stored code
CREATE PROCEDURE setup() BEGIN DECLARE n INT; SET n = 1, time_zone = '+03:00', @@session.div_precision_increment = 7; DO GET_LOCK('inner', 0); CREATE TEMPORARY TABLE scratch SELECT 1 AS a; END
CALL setup()
SELECT @@time_zone, 1 / 3, a, IS_USED_LOCK('inner') = CONNECTION_ID() FROM scratch
UPDATE step SET n = CONNECTION_ID()
@conn b
SELECT @@time_zone, 1 / 3, IS_USED_LOCK('inner') = CONNECTION_ID(), IS_USED_LOCK('inner') = n, IS_USED_LOCK('none') FROM step
SELECT * FROM scratch
DO GET_LOCK('import', 0)
SELECT IS_USED_LOCK('import') = CONNECTION_ID()
@reset
@conn a
@reset
@conn c
# Dynamic SQL can take a setting from anywhere, and shares its names with the client.
@conn dynamic
SET @zone = 'SET time_zone = ''+05:00'', div_precision_increment = 6'
CALL dyn(@zone)
SELECT @@time_zone, 1 / 3
PREPARE s FROM 'SELECT ''of the client'''
CALL dyn('SELECT ''of the procedure''')
EXECUTE s
CREATE PROCEDURE rewind() SET timestamp = 1000000000
CALL rewind()
SELECT NOW()
@conn c
# Transaction characteristics
SET completion_type = 1
BEGIN
COMMIT
DELETE FROM visit
ROLLBACK AND NO CHAIN
SELECT COUNT(*), @@completion_type FROM visit
SHOW VARIABLES LIKE 'completion_type'
START TRANSACTION READ ONLY
COMMIT
DELETE FROM visit
SET completion_type = 7
SET completion_type = DEFAULT
COMMIT
SET TRANSACTION READ ONLY
SET TRANSACTION READ WRITE
SET TRANSACTION READ ONLY
SELECT 1
BEGIN
DELETE FROM visit
BEGIN
DELETE FROM visit
ROLLBACK
@mysql SET @@transaction_isolation = 'SERIALIZABLE', @@transaction_read_only = 1
@mariadb SET @@tx_isolation = 'SERIALIZABLE', @@tx_read_only = 1
BEGIN
DELETE FROM visit
COMMIT
@mysql SELECT @@transaction_isolation, @@transaction_read_only
@mariadb SELECT @@tx_isolation, @@tx_read_only
@conn d
# Diagnostics
SELECT 1 + 'a', 1 + 'b' FROM visit LIMIT 1
@conn e
SELECT * FROM missing
@conn d
SHOW WARNINGS LIMIT 1, 1
GET DIAGNOSTICS @count = NUMBER
GET DIAGNOSTICS CONDITION @count @text = MESSAGE_TEXT, @code = MYSQL_ERRNO
SELECT @count, @text, @code
SET @a = 1
SHOW WARNINGS
@conn e
GET DIAGNOSTICS CONDITION 1 @state = RETURNED_SQLSTATE
SELECT @state
GET DIAGNOSTICS CONDITION 5 @code = MYSQL_ERRNO
# FOUND_ROWS()
SELECT who FROM visit ORDER BY who LIMIT 2 OFFSET 2
SELECT FOUND_ROWS()
SELECT who FROM visit ORDER BY who LIMIT 2 OFFSET 20
SELECT FOUND_ROWS()
@exec SELECT who FROM visit ORDER BY who LIMIT 1, 2
SELECT FOUND_ROWS()
SELECT who FROM visit ORDER BY who LIMIT 4, 2; SELECT FOUND_ROWS()
INSERT INTO job VALUES (1 + 1, 'x') ON DUPLICATE KEY UPDATE owner = 'y'
INSERT INTO job SELECT id + 100, owner FROM job
SELECT LAST_INSERT_ID()
@mariadb INSERT INTO job (owner) VALUES ('r') RETURNING id
SELECT LAST_INSERT_ID()
@mariadb INSERT INTO job (owner) VALUES ('r') RETURNING id + 1
SELECT LAST_INSERT_ID()
@mariadb EXECUTE IMMEDIATE 'SELECT ? + 1, ?' USING 2, CONCAT('a', 'b')
@mariadb PREPARE s FROM CONCAT('SELECT ', '?')
@mariadb EXECUTE s USING 1 + 1
SET NAMES latin1
SET @l = _latin1 x'e9', @j = JSON_OBJECT('a', 1), @big = 18446744073709551615 + 0, @none = NULL + 1
SET @l = CONCAT(@l, 'x'), @bits = b'101' + 0, @empty = LEFT('a', 0)
SET NAMES utf8mb4
SELECT @l, CHARSET(@l), @j, @big, @none, @bits, @empty
SET sql_select_limit = 0
SET @z = 1 + 1
SELECT @z LIMIT 1
SET sql_select_limit = DEFAULT, autocommit = 0
SET @z = @z + 1
SELECT 1 FROM job WHERE id < 0 INTO @z
SELECT @z, FOUND_ROWS(), ROW_COUNT()
SET autocommit = 1
CREATE TEMPORARY TABLE kept SELECT @z, LAST_INSERT_ID()
SET @z = (SELECT COUNT(*) FROM kept)
SELECT *, @z FROM kept
SET @z = (SELECT id FROM job)
SET @got = GET_LOCK(@l, 0)
SELECT @got, RELEASE_LOCK(@l)
DROP VIEW last_job, bumped
@discards DROP TABLE IF EXISTS job, step, visit
# An ID that an expression gives is not a generated one.
@conn computed
CREATE TABLE slip (id INT AUTO_INCREMENT PRIMARY KEY)
INSERT INTO slip VALUES (5 + 5)
SELECT LAST_INSERT_ID()
INSERT INTO slip SET id = 5 - 5
SELECT LAST_INSERT_ID()
# PREPARE checks its statement and keeps its database.
PREPARE p FROM 'SELECT nothing FROM slip'
PREPARE p FROM 'SELECT DATABASE(), COUNT(*) FROM slip'
USE information_schema
EXECUTE p
# An open handler belongs to its client.
@conn handler
HANDLER slip OPEN
@conn b
HANDLER slip READ FIRST
@conn handler
HANDLER slip READ FIRST
HANDLER slip READ NEXT
HANDLER slip CLOSE
@discards DROP TABLE slip
# An XPath expression can read user variables.
SET @i = 1, @j = 2
SELECT ExtractValue('<a><b>x</b><b>y</b></a>', '/a/b[$@i]') AS v
SELECT ExtractValue('<a><b>x</b><b>y</b></a>', '/a/b[$@j]') AS v
