# Programs for TestStoredPrograms, reduced from the differences that random programs have shown.
CREATE TABLE t (id INT PRIMARY KEY, k INT NOT NULL, b BIT(10), j JSON, d DATE) /*!999999 SHARD BY (id) */
CREATE TABLE u (id INT PRIMARY KEY, k INT NOT NULL, s VARCHAR(9)) /*!999999 SHARD BY (id) */
CREATE TABLE v (id INT PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE odd (id INT PRIMARY KEY, n INT UNIQUE, b BINARY(3) DEFAULT x'00ff80', f FLOAT NOT NULL DEFAULT 1.2345678, s VARCHAR(3) CHARACTER SET utf8mb4 DEFAULT '😀', at TIMESTAMP NOT NULL) /*!999999 SHARD BY (id) */
CREATE TABLE timed (id INT PRIMARY KEY, k INT, s VARCHAR(3) CHARACTER SET latin1, e ENUM('a', 'b') NOT NULL, d DATE, at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP) /*!999999 SHARD BY (id) */
CREATE TABLE flag (id INT PRIMARY KEY, k INT, b BIT(8)) /*!999999 SHARD BY (id) */
CREATE TABLE stamp (id INT PRIMARY KEY, k INT UNIQUE, at TIMESTAMP(3) NULL DEFAULT '2020-02-29 12:00:00.5', since TIMESTAMP NOT NULL DEFAULT '1970-01-02 00:00:01') /*!999999 SHARD BY (id) */
CREATE TABLE clock (id INT PRIMARY KEY, c TIME, y YEAR) /*!999999 SHARD BY (id) */
CREATE TABLE dated (id INT PRIMARY KEY, k INT, d DATE, dt DATETIME(3), at TIMESTAMP NULL) /*!999999 SHARD BY (id) */
CREATE TABLE choice (id INT PRIMARY KEY, digit ENUM('0', '1'), blank ENUM('a', '') UNIQUE, plain ENUM('a', 'b')) /*!999999 SHARD BY (id) */
CREATE TABLE parent (id INT PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE child (id INT PRIMARY KEY, p INT NOT NULL, k INT NOT NULL UNIQUE, FOREIGN KEY (p) REFERENCES parent (id)) /*!999999 SHARD BY (id) */
CREATE TABLE grade (id INT PRIMARY KEY, e ENUM('0', 'b', 'c', '') UNIQUE) /*!999999 SHARD BY (id) */
CREATE TABLE graded (id INT PRIMARY KEY, e ENUM('0', 'b', 'c', ''), FOREIGN KEY (e) REFERENCES grade (e) ON UPDATE CASCADE) /*!999999 SHARD BY (id) */
CREATE TABLE prize (id INT PRIMARY KEY, e ENUM('0', 'b', 'c', '') UNIQUE, FOREIGN KEY (e) REFERENCES grade (e) ON UPDATE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO parent VALUES (1), (4)
INSERT INTO child VALUES (1, 4, 1), (4, 1, 4)
INSERT INTO flag VALUES (1, 1, 49)
INSERT INTO timed (id, k, s) VALUES (1, 1, 'é'), (2, 1, 'é'), (3, 1, 'é'), (4, 1, 'é')
INSERT INTO t VALUES (1, 1, 65, '["é"]', '2020-02-29'), (4, 2, 1023, 'null', NULL), (6, 2, NULL, NULL, NULL)
INSERT INTO u VALUES (1, 1, 'a'), (4, 4, 'b')

@section handled errors leave earlier rows
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DECLARE CONTINUE HANDLER FOR 1062 SET @i = @i + 1; INSERT INTO u VALUES (2, 2, 'x'), (6, 6, 'x'), (1, 1, 'x'), (7, 7, 'x'); UPDATE u SET id = 9 ORDER BY id DESC; INSERT INTO v SELECT k FROM t ORDER BY id; RETURN 1; END
SELECT f()

@section handled errors leave the work of triggers
SET sql_mode = ''; CREATE TRIGGER g1 BEFORE INSERT ON u FOR EACH ROW INSERT INTO v VALUES (NEW.k + 10)
SET sql_mode = ''; CREATE TRIGGER g2 AFTER DELETE ON t FOR EACH ROW BEGIN DECLARE CONTINUE HANDLER FOR 1062 SET @i = @i + 1; INSERT INTO u VALUES (OLD.id, OLD.id, 'x'); END
DELETE FROM t ORDER BY id

@section IGNORE in a trigger
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW INSERT IGNORE INTO u VALUES (NEW.k, NULL, 'x')
SET sql_mode = 'TRADITIONAL'
UPDATE t SET k = 7 WHERE id = 1
UPDATE IGNORE t SET k = 8 WHERE id = 1
SET sql_mode = ''
UPDATE t SET k = 9 WHERE id = 1

@section BIT as a string
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(x BIT(10)) BEGIN DECLARE s VARCHAR(9) DEFAULT x; DECLARE l BLOB; SET l = x; UPDATE u SET s = x; SELECT s, l, CONCAT(x), LENGTH(x), HEX(x), LEFT('abc', x); END
SET sql_mode = ''; CREATE FUNCTION f(n INT) RETURNS BIT(10) READS SQL DATA RETURN (SELECT b FROM t WHERE id >= n ORDER BY id LIMIT 1)
SET sql_mode = ''; CREATE VIEW w AS SELECT id, f(id) AS x, b FROM t
CALL p(1023)
SELECT id, CONCAT(f(id)), LENGTH(f(1)) FROM t ORDER BY id
SELECT * FROM w ORDER BY id
@exec SELECT x FROM w WHERE id = 1

@section JSON as an argument
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(x JSON) RETURNS JSON READS SQL DATA RETURN IF((SELECT COUNT(*) FROM u) > 0, x, NULL)
SELECT id, f(j), CONCAT(f(j)) FROM t ORDER BY id

@section operand of CASE
SET sql_mode = ''; CREATE PROCEDURE p(x VARCHAR(9) CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci) CASE CONCAT('a', 'z') WHEN x'00ff' THEN SELECT 1; WHEN x THEN SELECT COUNT(*) FROM u; ELSE SELECT 3; END CASE
CALL p('AZ')

@section strict function in a lenient session
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(n INT) RETURNS INT READS SQL DATA BEGIN DECLARE x BINARY(3) DEFAULT CONCAT(x'00ff80', n); RETURN (SELECT COUNT(*) FROM u); END
SET sql_mode = ''
SELECT f(1)
SELECT id, f(id) FROM t ORDER BY id

@section strict trigger in a lenient session
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW BEGIN DECLARE x DATE DEFAULT NEW.d; INSERT INTO v VALUES (NEW.k); END
SET sql_mode = ''
INSERT INTO t (id, k, d) VALUES (9, 3, '0000-00-00')

@section conversions to DATE
SET sql_mode = 'STRICT_TRANS_TABLES'; CREATE PROCEDURE p() BEGIN DECLARE x DATE; DECLARE CONTINUE HANDLER FOR SQLWARNING BEGIN GET DIAGNOSTICS CONDITION 1 @i = MYSQL_ERRNO; SET @trace = CONCAT(@trace, ' w', @i); END; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN GET DIAGNOSTICS CONDITION 1 @i = MYSQL_ERRNO; SET @trace = CONCAT(@trace, ' e', @i); END; SET x = NOW() + INTERVAL 1 DAY; SET @trace = CONCAT(@trace, ' 1'); SET x = NOW(); SET @trace = CONCAT(@trace, ' 2'); SELECT id INTO x FROM t WHERE k = 1; SET @trace = CONCAT(@trace, ' 3'); SET x = (SELECT k FROM t WHERE k = 1); SELECT COUNT(*), x FROM u; END
CALL p()

@section collation of NULL
SET sql_mode = ''; CREATE PROCEDURE p(x TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci) BEGIN SET @a = COLLATION(x); SELECT COUNT(*), COLLATION(x) FROM u; END
CALL p('a')
CALL p(NULL)

@section DECIMAL operand of CASE
SET sql_mode = ''; CREATE PROCEDURE p(x DECIMAL(24,10)) CASE x + 3 WHEN 3 THEN SELECT 1; WHEN (SELECT COUNT(*) FROM t WHERE k <> 7) + 2 THEN SELECT 2; ELSE SELECT 3; END CASE
CALL p(0)
CALL p(2)
CALL p(0.0000000001)

@section numbers in JSON
SET sql_mode = ''; CREATE PROCEDURE p(i INT, d DECIMAL(4,2), f DOUBLE, n INT) SELECT COUNT(*), JSON_ARRAY(i, d, f, n, i + 1), JSON_OBJECT('a', i), JSON_SET('{}', '$.a', i) FROM u
CALL p(1, 2.5, 1e30, NULL)

@section counts of rows in a trigger
SET sql_mode = ''; CREATE TRIGGER g AFTER DELETE ON t FOR EACH ROW BEGIN UPDATE u SET k = k + 1; INSERT INTO v VALUES (OLD.id); SET @trace = CONCAT(@trace, ROW_COUNT()); SELECT COUNT(*) INTO @a FROM v; END
SET sql_mode = ''; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DECLARE n INT; UPDATE u SET k = k + 1; SELECT COUNT(*) INTO n FROM v; RETURN n; END
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN SET @b = f(); DELETE FROM t ORDER BY id; END
CALL p()

@section scale of the operand of CASE
SET sql_mode = ''; CREATE PROCEDURE p(d DECIMAL(5,2), f DOUBLE, s TEXT) BEGIN CASE d WHEN 3 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE d WHEN 3.4 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE d WHEN 3.4e0 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE f WHEN 3 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE f WHEN 3.4 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE f WHEN 3.4e0 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE s WHEN 3 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE s WHEN 3.4 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE s WHEN 3.4e0 THEN SELECT 1; ELSE SELECT 0; END CASE; SELECT COUNT(*) FROM t; END
CALL p(3.4, 3.4, 3.4)
CALL p(3.44, 3.44, 3.44)
CALL p(2.5, 2.5, 2.5)

@section subquery as the operand of CASE
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN CASE (SELECT MAX(d) FROM t) WHEN '2020-2-29' THEN SELECT 1; ELSE SELECT 0; END CASE; CASE (SELECT MAX(s) FROM u) WHEN 'B' THEN SELECT 1; ELSE SELECT 0; END CASE; CASE (@i := @i + 1) WHEN 1 THEN SELECT 1; ELSE SELECT 0; END CASE; CASE 10 / 3 WHEN 3.3333 THEN SELECT 1; ELSE SELECT 0; END CASE; END
CALL p()

@section conditions before an error
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE x INT; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION, SQLWARNING BEGIN GET DIAGNOSTICS @j = NUMBER; GET DIAGNOSTICS CONDITION 1 @i = MYSQL_ERRNO, @a = CLASS_ORIGIN, @b = SUBCLASS_ORIGIN; SELECT @j, @i, @a, @b; END; INSERT INTO u VALUES (2, 'x', ''), (4, 1, ''), (3, 1, 'much too long'); INSERT INTO u VALUES (1, 1, 'much too long'); INSERT INTO u VALUES (4, 1, ''), (3, 'x', ''); SIGNAL SQLSTATE '45000' SET CLASS_ORIGIN = 'mine'; END
CALL p()

@section conditions of RESIGNAL
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE q(n INT) BEGIN DECLARE EXIT HANDLER FOR 1062 CASE n WHEN 0 THEN RESIGNAL; WHEN 1 THEN RESIGNAL SQLSTATE '45001'; WHEN 2 THEN RESIGNAL SET MYSQL_ERRNO = 5; ELSE RESIGNAL SQLSTATE '01001'; END CASE; INSERT INTO u VALUES (1, 1, ''); END
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE x INT; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION, SQLWARNING BEGIN GET DIAGNOSTICS @j = NUMBER; GET DIAGNOSTICS CONDITION 1 @i = MYSQL_ERRNO, @a = CLASS_ORIGIN, @b = SUBCLASS_ORIGIN; SELECT @j, @i, @a, @b; END; CALL q(0); CALL q(1); CALL q(2); CALL q(3); SET x = 'a' + 'b'; END
CALL p()

@section SHOW WARNINGS keeps the conditions
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE x, y INT DEFAULT (@i := @i + 1); SELECT COUNT(*), x, y FROM t; DO 1 + 'a'; SHOW WARNINGS; SHOW COUNT(*) WARNINGS; GET DIAGNOSTICS @j = NUMBER; END
CALL p()

@section refused handler for a joined write
SET sql_mode = ''; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DECLARE CONTINUE HANDLER FOR 1062 BEGIN END; UPDATE u JOIN t USING (id) SET u.id = 9; RETURN 1; END
SELECT f()

@section joined write without a matching handler
SET sql_mode = ''; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END; UPDATE u JOIN t USING (id) SET u.id = 9; RETURN 1; END
SELECT f()

@section NULL in a NOT NULL column
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON u FOR EACH ROW BEGIN SET @trace = CONCAT(@trace, ' ', IFNULL(NEW.k, 'null'), (SELECT COUNT(*) FROM t)); IF NEW.id = 30 THEN SET NEW.k = NULL; END IF; END
SET sql_mode = ''
INSERT INTO u VALUES (10, NULL, ''), (11, 1, '')
INSERT INTO u VALUES (12, NULL, '')
INSERT INTO u VALUES (13, DEFAULT, '')
INSERT INTO u (id) SELECT id + 20 FROM t ORDER BY id
INSERT INTO u VALUES (30, 1, ''), (31, 1, '')
SET sql_mode = 'TRADITIONAL'
INSERT INTO u VALUES (14, 1, 'much too long')
INSERT INTO u VALUES (15, DEFAULT, '')
INSERT INTO u (id) SELECT id FROM v

@section UPDATE that fails for its second row
SET sql_mode = ''; CREATE TRIGGER g AFTER UPDATE ON u FOR EACH ROW SET @i = @i + (SELECT COUNT(*) FROM t)
SET sql_mode = 'TRADITIONAL'
UPDATE u SET k = 6 DIV (4 - id) ORDER BY id
UPDATE u SET s = 'much too long', s = 'a' ORDER BY id
UPDATE IGNORE u SET id = 9 ORDER BY id

@section BIT in a choice
SET sql_mode = ''; CREATE PROCEDURE p(x BIT(10)) BEGIN UPDATE t SET b = COALESCE(x, b'1'); SELECT IF(1, x, x), IF(1, x, 'a'), COALESCE(x), x + INTERVAL 1 DAY; END
CALL p(1023)

@section negated BIGINT UNSIGNED
SET sql_mode = ''; CREATE PROCEDURE p(x BIGINT UNSIGNED) SET @i = (SELECT COUNT(*) FROM t), @a = -x
CALL p(18446744073709551615)

@section collation of a function and a variable
SET sql_mode = ''; CREATE FUNCTION f() RETURNS TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci READS SQL DATA RETURN (SELECT MAX(s) FROM u)
SET sql_mode = ''; CREATE PROCEDURE p(x TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci) SELECT x = f()
CALL p('B')

@section string that a variable cannot have
SET sql_mode = ''; CREATE PROCEDURE p(x TEXT CHARACTER SET latin1) BEGIN SELECT COUNT(*) FROM t; SELECT x >= '😀' AS a; END
CALL p('a')

@section savepoints in a function
SET sql_mode = ''; CREATE FUNCTION f(n INT) RETURNS INT READS SQL DATA BEGIN DECLARE CONTINUE HANDLER FOR 1305 SET @i = @i + 1; ROLLBACK TO a; INSERT INTO v VALUES (n); SAVEPOINT a; DELETE FROM u; ROLLBACK TO a; SAVEPOINT b; RELEASE SAVEPOINT a; ROLLBACK TO b; SAVEPOINT c; RETURN 1; END
SELECT f(1)
BEGIN
SAVEPOINT a
SELECT f(4)
ROLLBACK TO c
ROLLBACK TO a
COMMIT

@section temporary table that is created again
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DROP TEMPORARY TABLE IF EXISTS tmp; CREATE TEMPORARY TABLE tmp (id INT PRIMARY KEY); INSERT INTO tmp VALUES (20); INSERT INTO tmp SELECT id FROM t; UPDATE u SET k = k + 1; DROP TEMPORARY TABLE tmp; CREATE TEMPORARY TABLE tmp AS SELECT id FROM t; SELECT COUNT(*) FROM tmp; END
BEGIN
CALL p()
CALL p()
COMMIT

@section FOR over numbers
@mariadb SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(n INT) BEGIN l: FOR i IN 1..n DO IF i = 2 THEN ITERATE l; END IF; INSERT INTO v VALUES (i); END FOR l; FOR n IN REVERSE n..6 DO SELECT n; SET n = n - 1; END FOR; FOR i IN 1..2 DO SELECT i; END FOR; END
@mariadb CALL p(4)
@mariadb CALL p(NULL)

@section FOR over cursors
@mariadb SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE c CURSOR (low INT) FOR SELECT u.*, t.d AS day FROM u JOIN t ON t.id = u.id WHERE u.id > low ORDER BY u.id; DECLARE EXIT HANDLER FOR NOT FOUND SELECT 'end'; FOR r IN (SELECT k, COUNT(*) AS n FROM t GROUP BY k ORDER BY k) DO l: FOR q IN c(r.k - 1) DO SELECT r.n, q.s, q.day + 0; IF q.id = 4 THEN LEAVE l; END IF; END FOR; END FOR; OPEN c(1); CLOSE c; END
@mariadb CALL p()

@section ROW and TYPE OF
@mariadb SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE x TYPE OF u.s DEFAULT 'much too long'; DECLARE y TYPE OF x DEFAULT 1.50; DECLARE r ROW TYPE OF u; DECLARE q ROW (a TINYINT, b DATE); SELECT * INTO r FROM u WHERE k = 4; SET q.a = r.k * 100; SELECT x, y, r.s, q.a, q.b; END
@mariadb CALL p()

@section handler for RETURN
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(x TEXT) RETURNS DECIMAL(3,1) READS SQL DATA BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION, 1265 BEGIN END; RETURN x; SET @i = @i + (SELECT COUNT(*) FROM t); END
SELECT f('1.25')
SELECT f('x')

@section warning of a lenient function in a strict statement
SET sql_mode = ''; CREATE FUNCTION f() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM t) + 'x'
INSERT INTO v VALUES (f())

@section handler for an assignment to NEW
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE UPDATE ON u FOR EACH ROW BEGIN DECLARE CONTINUE HANDLER FOR 1406 DELETE FROM t; SET NEW.s = 'much too long'; END
UPDATE u SET k = 2 ORDER BY id

@section GET DIAGNOSTICS keeps the row count
SET sql_mode = ''; CREATE PROCEDURE p(x DATETIME(3)) BEGIN DELETE FROM t; GET DIAGNOSTICS @i = ROW_COUNT; SELECT ROW_COUNT(), x + 0; END
SET sql_mode = ''
CALL p('0000-00-00')

@section aggregate into a string
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE a, b, c TEXT; SELECT SUM(k), AVG(k), SUM(k) / 3 INTO a, b, c FROM t WHERE id = 4; SELECT a, b, c; SELECT SUM(k), AVG(k), SUM(k) / 3 INTO a, b, c FROM t; SELECT a, b, c; END
CALL p()

@section JSON in a strict assignment
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(j JSON) BEGIN DECLARE n INT; SET n = JSON_EXTRACT(j, '$') + (SELECT COUNT(*) FROM t); END
CALL p('null')
CALL p('[')

@section copies of fields and of expressions
SET sql_mode = ''; CREATE PROCEDURE p(x DATE, f FLOAT) BEGIN DECLARE n, m BIGINT; DECLARE s, l BLOB; SET n = x, m = (SELECT MAX(d) FROM t), s = f, l = (SELECT b FROM t WHERE k = 1); SELECT n, m, s, l; END
CALL p('2020-02-29', 1.2345678)

@section function that writes the table of its statement
SET sql_mode = ''; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DELETE FROM u; RETURN 7; END
INSERT INTO u VALUES (f(), 1, '')

@section floating numbers as integers
SET sql_mode = ''; CREATE PROCEDURE p(f FLOAT, d DOUBLE) SELECT HEX(f), CAST(f AS SIGNED), CAST(d AS SIGNED), LEFT('abc', d), COUNT(*) FROM t
CALL p(1.7, 1.7)

@section character that no name can have
SET sql_mode = ''; CREATE PROCEDURE p(n INT) BEGIN DECLARE s TEXT DEFAULT CONCAT('😀', n); SELECT s, COUNT(*) FROM t; END
CALL p(1)

@section JSON columns in an audit record
SET sql_mode = ''; CREATE TRIGGER g AFTER UPDATE ON t FOR EACH ROW SET @trace = CONCAT(@trace, JSON_OBJECT('old', OLD.j, 'new', NEW.j, 'part', JSON_EXTRACT(NEW.j, '$.a')), JSON_SET('{}', '$.x', NEW.j), (SELECT COUNT(*) FROM u))
UPDATE t SET j = '{"a":  [1, "é"]}' ORDER BY id
UPDATE t SET j = ELT(k, '"it''s"', '1.50') ORDER BY id

@section collation of a function and a literal
SET sql_mode = ''; CREATE FUNCTION f() RETURNS TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci READS SQL DATA RETURN (SELECT MAX(s) FROM u)
SELECT f() = 'B'

@section defaults that information_schema changes
INSERT INTO odd VALUES (1, 1, '', 0, '', NOW())
INSERT INTO odd (id, n, at) SELECT id, 1, NOW() FROM u WHERE k = 4 ON DUPLICATE KEY UPDATE b = VALUES(b), f = VALUES(f), s = VALUES(s)
SELECT f + 0 FROM odd
SET sql_mode = 'TRADITIONAL'
REPLACE INTO odd (id) SELECT k FROM u
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON odd FOR EACH ROW SET @trace = CONCAT(HEX(NEW.b), NEW.f + 0, HEX(NEW.s), (SELECT COUNT(*) FROM t))
INSERT INTO odd (id, at) VALUES (4, NOW())

@section arguments that do not fit
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(n TINYINT) RETURNS INT READS SQL DATA RETURN n + (SELECT COUNT(*) FROM t)
SELECT f('x' + 1)
DO f(300)
@exec DO f(300)
INSERT IGNORE INTO v VALUES (f(300))

@section warning of a condition in a strict write
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE DELETE ON u FOR EACH ROW BEGIN CASE OLD.s WHEN 1 THEN SET @i = 1; ELSE SET @i = 2; END CASE; IF OLD.s = (SELECT COUNT(*) FROM t) THEN SET @j = 1; END IF; END
DELETE FROM u ORDER BY id
DELETE IGNORE FROM u ORDER BY id

@section string that is no date
SET sql_mode = ''; CREATE PROCEDURE p(x VARCHAR(9), y DATE) BEGIN SELECT x <> y; SELECT COUNT(*) FROM t WHERE d > x; END
CALL p('', '2020-01-01')

@section latin1 function beside Unicode
SET sql_mode = ''; CREATE FUNCTION f() RETURNS TEXT CHARACTER SET latin1 READS SQL DATA RETURN (SELECT MAX(s) FROM u)
SELECT CONCAT(f(), '😀') AS x

@section CHECK under IGNORE
SET sql_mode = ''; CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW INSERT INTO v VALUES (NEW.k)
@mariadb INSERT IGNORE INTO t (id, k, j) VALUES (8, 1, '['), (9, 2, '1')

@section ENUM beside a number
SET sql_mode = ''; CREATE PROCEDURE p(e ENUM('b', '12'), n INT) BEGIN SELECT e = n, e = n + 0, COUNT(*) FROM t; CASE e WHEN n THEN SELECT 1; WHEN 12 THEN SELECT 2; END CASE; END
CALL p('12', 2)

@section refused order of an ENUM
SET sql_mode = ''; CREATE FUNCTION f(n INT) RETURNS ENUM('b', 'a') READS SQL DATA RETURN (SELECT s FROM u WHERE k = n)
SELECT id, f(id) AS e FROM t ORDER BY e

@section the time of an update
SET sql_mode = ''; CREATE TRIGGER g1 BEFORE UPDATE ON timed FOR EACH ROW BEGIN SET @trace = CONCAT_WS(' ', @trace, NEW.at, (SELECT COUNT(*) FROM u)); CASE OLD.id WHEN 1 THEN SET NEW.k = OLD.k + 1; WHEN 2 THEN SET NEW.k = OLD.k; WHEN 3 THEN SET NEW.id = 6; ELSE BEGIN END; END CASE; END
SET sql_mode = ''; CREATE TRIGGER g2 AFTER UPDATE ON timed FOR EACH ROW SET @trace = CONCAT_WS(' ', @trace, NEW.at)
UPDATE timed SET k = k, s = 'é' ORDER BY id
SET timestamp = 1710000000
@exec UPDATE timed SET k = 7 ORDER BY id
SET timestamp = 1720000000
INSERT INTO timed (id, e) VALUES (1, 'a'), (2, 'a'), (4, 'a') ON DUPLICATE KEY UPDATE k = k
SET timestamp = 1730000000
INSERT INTO timed (id, e) VALUES (1, 'a'), (2, 'a'), (4, 'a') ON DUPLICATE KEY UPDATE k = 9

@section a zero date from a lenient trigger
SET sql_mode = ''; CREATE TRIGGER g1 BEFORE UPDATE ON timed FOR EACH ROW SET NEW.d = (SELECT COUNT(*) FROM v)
SET sql_mode = ''; CREATE TRIGGER g2 BEFORE INSERT ON timed FOR EACH ROW SET NEW.d = '2020-00-01'
SET sql_mode = 'TRADITIONAL'
UPDATE timed SET at = '0000-00-00' WHERE id = 1
UPDATE timed SET s = 'too long' WHERE id = 1
UPDATE timed SET k = 2 WHERE id = 1
INSERT INTO timed (id, e) VALUES (5, 'a'), (6, 'b')
SELECT @@sql_mode

@section an invalid ENUM from a lenient trigger
SET sql_mode = ''; CREATE TRIGGER g BEFORE UPDATE ON timed FOR EACH ROW SET NEW.e = (SELECT COUNT(*) + 7 FROM v)
UPDATE timed SET k = 2

@section an ENUM without a value
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON timed FOR EACH ROW SET @trace = CONCAT_WS(' ', @trace, NEW.e, (SELECT COUNT(*) FROM u))
INSERT INTO timed (id) VALUES (10)
INSERT INTO timed (id, e) VALUES (11, DEFAULT)
INSERT INTO timed (id) SELECT id + 20 FROM t ORDER BY id
SET sql_mode = ''
INSERT INTO timed (id) VALUES (12), (13)
INSERT INTO timed (id, e) VALUES (14, DEFAULT), (15, DEFAULT)
INSERT INTO timed (id) SELECT id + 30 FROM t ORDER BY id

@section FETCH after a failed FETCH
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE x, y TINYINT; DECLARE c CURSOR FOR SELECT id, IF(id = 1, 300, id) FROM timed ORDER BY id; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @i = @i + 1; OPEN c; FETCH c INTO x, y; SELECT x, y; FETCH c INTO x, y; SELECT x, y; FETCH c INTO x, y; SELECT x, y; END
CALL p()

@section an invalid date in a condition of a trigger
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW IF NEW.d = '2020-02-30' THEN DELETE FROM u; END IF
UPDATE t SET k = 3 WHERE id = 1
UPDATE IGNORE t SET k = 4 WHERE id = 1

@section an invalid date in an assignment
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(d DATETIME, s VARCHAR(10)) BEGIN DECLARE x INT DEFAULT (SELECT COUNT(*) FROM t); IF s IS NULL THEN SET x = d <> '2020-02-30'; ELSE SET x = d <> s; END IF; END
CALL p(NOW(), NULL)
CALL p(NOW(), '2020-02-30')

@section a function beside a narrower character set
SET sql_mode = ''; CREATE FUNCTION f() RETURNS VARCHAR(9) CHARACTER SET utf8mb4 READS SQL DATA RETURN (SELECT MAX(s) FROM u)
SET sql_mode = ''; CREATE PROCEDURE p(x VARCHAR(3) CHARACTER SET latin1) SELECT x <=> f()
CALL p('b')
SELECT s = f() FROM timed ORDER BY id
SELECT CONCAT(s, f()) FROM timed ORDER BY id
SELECT COALESCE(f(), s) FROM timed ORDER BY id

@section VALUES of a missing column
SET sql_mode = ''; CREATE TRIGGER g1 AFTER INSERT ON u FOR EACH ROW DELETE FROM v
SET sql_mode = ''; CREATE TRIGGER g2 BEFORE INSERT ON odd FOR EACH ROW DELETE FROM v
SET sql_mode = ''
INSERT INTO u (id) VALUES (1) ON DUPLICATE KEY UPDATE k = VALUES(k)
INSERT INTO odd (id, at) VALUES (1, '2020-01-01')
INSERT INTO odd (id) VALUES (1) ON DUPLICATE KEY UPDATE at = VALUES(at)

@section CASE of a binary literal
SET sql_mode = ''; CREATE PROCEDURE p() CASE x'41' WHEN (SELECT MIN(s) FROM u) THEN SELECT 1; ELSE SELECT 2; END CASE
CALL p()

@section a choice between a BIT and a number
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON u FOR EACH ROW DELETE FROM v
INSERT INTO u (id, k) SELECT id + 10, IF(id = 6, 5, b) FROM t ORDER BY id
INSERT INTO v SELECT IF(id = 6, 5, b) FROM t ORDER BY id

@section FETCH under IGNORE
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW BEGIN DECLARE x INT; DECLARE c CURSOR FOR SELECT s FROM u ORDER BY id; OPEN c; FETCH c INTO x; SET @a = x; END
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DECLARE x INT; DECLARE c CURSOR FOR SELECT s FROM u ORDER BY id; OPEN c; FETCH c INTO x; SET @b = x; RETURN 1; END
UPDATE t SET k = 5 WHERE id = 1
UPDATE IGNORE t SET k = 6 WHERE id = 1
SELECT f()
DO f()

@section a time compared with a choice
SET sql_mode = ''; CREATE PROCEDURE p(x DATETIME, n INT) SELECT x < COALESCE(n, x), IF(n > 1, 'soon', x) = x, (SELECT COUNT(*) FROM u)
CALL p('2020-01-01', 2)

@section an interval after a zero date
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW BEGIN DELETE FROM v; SET NEW.d = NEW.d + INTERVAL 1 DAY; END
SET sql_mode = ''
INSERT INTO t (id, k, d) VALUES (9, 9, 'soon')

@section a write after a missing value
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON u FOR EACH ROW DELETE FROM v
INSERT INTO u (id) VALUES (2)
UPDATE IGNORE u SET k = 5 ORDER BY id LIMIT 2

@section refused subquery on the table of an INSERT
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON u FOR EACH ROW DELETE FROM v
INSERT INTO u (id, k) VALUES (2, 2), (3, (SELECT n FROM (SELECT COUNT(*) AS n FROM u) AS x))

@section a DECIMAL compared with a string
SET sql_mode = ''; CREATE PROCEDURE p(x DECIMAL(24,10)) BEGIN DECLARE EXIT HANDLER FOR SQLWARNING SET @i = 1; SELECT x = '12345678901234', COUNT(*) FROM u; CASE x WHEN UPPER('') THEN SET @j = 1; ELSE SET @j = 2; END CASE; END
CALL p(12345678901234.0000000001)

@section a DECIMAL compared with a string in a write
SET sql_mode = ''; CREATE PROCEDURE p(x DECIMAL(24,10)) BEGIN SET @a = x = '12345678901234'; UPDATE u SET k = 7 WHERE x > '12345678901234'; INSERT INTO v VALUES (10 + ('12345678901235' < x + 1)); DELETE FROM t WHERE id = 1 AND x = '12345678901234'; SELECT x IN ('12345678901234'), NULLIF(x, '12345678901234') IS NULL; END
CALL p(12345678901234.0000000001)

@section the first error of a row
SET sql_mode = ''; CREATE TRIGGER g AFTER INSERT ON timed FOR EACH ROW DELETE FROM u WHERE s = NEW.e
INSERT INTO timed (id, e, d) VALUES (8, 0, '0000-00-00' + INTERVAL 1 DAY)
INSERT INTO timed (id, e) VALUES (8, '0')

@section a time compared with bytes
SET sql_mode = ''; CREATE PROCEDURE p(x DATETIME, b BINARY(3), e ENUM('a')) SELECT x <=> b, x = e, (SELECT COUNT(*) FROM u)
CALL p('2020-01-01', 'abc', 'a')

@section refused choice of a BIT in a view on MySQL
SET sql_mode = ''; CREATE VIEW w AS SELECT id, IF(id = 6, 5, b) AS x FROM t
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE n INT; SELECT x INTO n FROM w WHERE id = 6; SET @a = n; END
CALL p()

@section refused choice of a renamed BIT on MySQL
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE n INT; SELECT x INTO n FROM (SELECT i, IF(i = 6, 5, c) AS x FROM (SELECT id AS i, (b) AS c FROM flag) d) e WHERE i = 1; SET @a = n; END
CALL p()

@section refused choice of a BIT from a list of names on MySQL
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE n INT; WITH d (i, c) AS (SELECT id, b FROM flag), e AS (SELECT i, IF(i = 6, 5, c) AS x FROM d) SELECT x INTO n FROM e WHERE i = 1; SET @a = n; END
CALL p()

@section a choice of a BIT from an expression
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE m, n INT; SELECT IF(MAX(id) = 6, 5, MAX(b)) INTO m FROM flag WHERE id = 1; SELECT IF(id = 6, 5, k) INTO n FROM (SELECT id, b AS k FROM flag) d WHERE id = 1; SET @a = m, @b = n; END
CALL p()

@section a variable as the order of a write
SET sql_mode = ''; CREATE TRIGGER g BEFORE DELETE ON t FOR EACH ROW INSERT INTO v VALUES (OLD.id + 1)
SET sql_mode = ''; CREATE PROCEDURE p(n INT, d DECIMAL(3)) BEGIN SELECT id FROM t ORDER BY n DESC, (d) DESC, id; DELETE FROM t ORDER BY n DESC, id LIMIT 1; END
CALL p(1, 1)
SET @i = 1
DELETE FROM t ORDER BY @i DESC, id LIMIT 1

@section refused placeholder as the order of a write on MariaDB
SET sql_mode = ''; CREATE TRIGGER g BEFORE DELETE ON t FOR EACH ROW INSERT INTO v VALUES (OLD.id + 1)
SET @i = 1
PREPARE s FROM 'DELETE FROM t ORDER BY ? DESC, id LIMIT 1'
EXECUTE s USING @i

@section the time of an update after a trigger has assigned it
SET sql_mode = ''; CREATE TRIGGER g1 BEFORE UPDATE ON timed FOR EACH ROW BEGIN SET @trace = CONCAT_WS(' ', @trace, NEW.at, (SELECT COUNT(*) FROM u)); IF OLD.id = 2 THEN SET NEW.at = '2001-01-01'; END IF; END
SET sql_mode = ''; CREATE TRIGGER g2 AFTER UPDATE ON timed FOR EACH ROW SET @trace = CONCAT_WS(' ', @trace, NEW.at)
UPDATE timed SET k = 5 ORDER BY id
SET timestamp = 1710000000
INSERT INTO timed (id, e) VALUES (1, 'a'), (2, 'a'), (4, 'a') ON DUPLICATE KEY UPDATE k = 9
SET timestamp = 1720000000
UPDATE timed STRAIGHT_JOIN u ON u.id = 1 SET timed.k = 3
SET timestamp = 1730000000
UPDATE u STRAIGHT_JOIN timed ON u.k = 1 SET timed.k = 4

@section the time of an update in a later table of a join
SET sql_mode = ''; CREATE TRIGGER g1 BEFORE UPDATE ON timed FOR EACH ROW BEGIN SET @trace = CONCAT_WS(' ', @trace, NEW.at, (SELECT COUNT(*) FROM t)); SET NEW.k = OLD.k + (OLD.id = 1); END
SET sql_mode = ''; CREATE TRIGGER g2 AFTER UPDATE ON timed FOR EACH ROW SET @trace = CONCAT_WS(' ', @trace, NEW.at)
UPDATE u STRAIGHT_JOIN timed ON timed.id = u.id SET timed.k = u.k
SET timestamp = 1710000000
UPDATE timed STRAIGHT_JOIN u ON timed.id = u.id SET timed.k = u.k + 1

@section a warning before the error of an expression
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE n BIGINT DEFAULT (1e30 DIV 12); SET @b = (SELECT COUNT(*) FROM t); END
CALL p()

@section a trigger that fails before a later duplicate
SET sql_mode = ''; CREATE TRIGGER g AFTER INSERT ON u FOR EACH ROW INSERT INTO v VALUES (NULLIF(NEW.k, 0))
INSERT INTO u VALUES (2, 2, ''), (6, 0, ''), (1, 3, '')
BEGIN
INSERT INTO u VALUES (2, 2, ''), (6, 0, ''), (1, 3, '')
INSERT INTO u VALUES (2, 2, ''), (1, 3, ''), (6, 0, '')

@section a copy of an invalid ENUM
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE INSERT ON timed FOR EACH ROW BEGIN DECLARE e ENUM('a', 'b') DEFAULT NEW.e; INSERT INTO v VALUES (e + 0); END
INSERT INTO timed (id, e) VALUES (6, '0')

@section NULL of another collation
SET sql_mode = ''; CREATE PROCEDURE p(x TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_czech_ci) SELECT COUNT(*) FROM odd WHERE s = x
CALL p(NULL)

@section a warning before the first row
SET sql_mode = ''; CREATE PROCEDURE p(s TEXT) BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION GET DIAGNOSTICS CONDITION 1 @a = MYSQL_ERRNO; INSERT INTO t (id, k, d) VALUES (1, '1x', (s + INTERVAL 1 YEAR) + INTERVAL 90 MINUTE); INSERT INTO t (id, d) VALUES (1, NULL), (4, (s + INTERVAL 1 YEAR) + INTERVAL 90 MINUTE); END
CALL p('')

@section the collation of NULL after another string
SET sql_mode = ''; CREATE PROCEDURE p(x TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_czech_ci, y TEXT CHARACTER SET latin1) BEGIN UPDATE u SET s = LEFT(COLLATION(y), 9) WHERE id = 4; UPDATE u SET s = RIGHT(COLLATION(x), 9) WHERE id = 4; SELECT COUNT(*) FROM t; END
BEGIN
CALL p(NULL, 'a')

@section the collation of NULL after a call of a function
SET sql_mode = ''; CREATE FUNCTION f(n INT) RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM t)
SET sql_mode = ''; CREATE TRIGGER g AFTER INSERT ON timed FOR EACH ROW BEGIN DECLARE n INT DEFAULT f(NEW.id); INSERT INTO u VALUES (NEW.id, 1, LEFT(COLLATION(NEW.s), 9)); END
INSERT INTO timed (id, e) VALUES (9, 'a')
INSERT INTO timed (id, e) VALUES (10, 'a')
INSERT INTO timed (id, e) VALUES (11, 'a')

@section an ENUM variable as a number
SET sql_mode = ''; CREATE FUNCTION f(n INT) RETURNS BIT(10) READS SQL DATA RETURN (SELECT COUNT(*) FROM t) * n
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON timed FOR EACH ROW IF NEW.e <=> f(0) THEN INSERT INTO v VALUES (NEW.id); END IF
SET sql_mode = ''; CREATE PROCEDURE p(e ENUM('x', '7', 'z'), m SET('x', 'y'), b BIT(4)) BEGIN SET @i = 3; SELECT e = f(1), m = f(1), e = b, e = @i, e > -1, e = LENGTH('abc'), e = (SELECT COUNT(*) FROM t), e = TRIM('z'), e = NULL; SELECT e IN (ABS(3), NULL), ABS(3) IN (e, 9), e BETWEEN ABS(2) AND ABS(3), ABS(e), ROUND(m), IF(e, 1, 0), CAST(e AS SIGNED), HEX(e), LEFT('abcd', e); SELECT e IN (SELECT k + 1 FROM t), e = ANY (SELECT k FROM t), e IN (SELECT s FROM u), CASE e WHEN 3 THEN e WHEN 2 THEN 'two' END, CASE 3 WHEN e THEN 1 END; SELECT id FROM u WHERE ABS(k - 1) = e OR TRIM(s) = e ORDER BY id; UPDATE u SET s = 'hit' WHERE ABS(k - 1) = e; END
INSERT INTO timed (id, e) VALUES (9, 'b')
CALL p('z', 'x,y', 3)
CALL p('7', '', 2)
CALL p(NULL, NULL, NULL)

@section an ENUM result as a number
SET sql_mode = ''; CREATE FUNCTION f(n INT) RETURNS ENUM('x', 'y', 'z', '1') READS SQL DATA RETURN n + (SELECT COUNT(*) FROM v)
SELECT f(2) + 0, f(2) = 2, f(2) = 'y', f(4) = ABS(1), f(1) < f(4), f(2), CAST(f(2) AS SIGNED), f(2) IN (SELECT k FROM t)
SELECT id, f(id), f(id) * 2 FROM u WHERE f(id) = k ORDER BY id

@section an ENUM as a condition and as an argument
SET sql_mode = ''; CREATE FUNCTION f(n INT, s TEXT) RETURNS TEXT NO SQL RETURN CONCAT(n, s)
SET sql_mode = ''; CREATE FUNCTION g(n INT, s TEXT) RETURNS TEXT READS SQL DATA RETURN CONCAT(n, s, (SELECT COUNT(*) FROM t))
SET sql_mode = ''; CREATE PROCEDURE p(e ENUM('x', '0', 'z')) BEGIN SELECT e IS TRUE, e IS NULL, CASE WHEN e THEN 1 END, NULLIF(e, 'x'), f(e, e), g(e, e), CONCAT(e), COALESCE(e, 'a'), TRIM(e), SUBSTRING_INDEX(e, ',', 1); SELECT COUNT(*) FROM t WHERE e; IF e THEN UPDATE u SET s = 'true' WHERE e; END IF; END
CALL p('z')
CALL p('0')
CALL p(NULL)

@section refused ENUM in a row
SET sql_mode = ''; CREATE PROCEDURE p(e ENUM('x', 'y')) SELECT COUNT(*) FROM t WHERE (e, 1) = (2, 1)
CALL p('y')

@section refused ENUM in NULLIF with a number
SET sql_mode = ''; CREATE PROCEDURE p(e ENUM('x', 'y')) SELECT NULLIF(e, 2), COUNT(*) FROM t
CALL p('y')

@section refused ENUM in an unlisted function
SET sql_mode = ''; CREATE PROCEDURE p(e ENUM('x', 'y')) SELECT EXP(e), COUNT(*) FROM t
CALL p('y')

@section refused ENUM in a mixed list
SET sql_mode = ''; CREATE PROCEDURE p(e ENUM('x', 'y')) SELECT COUNT(*) FROM t WHERE e IN ('x', 2)
CALL p('y')

@section a duplicate before a rejected row of a query
SET sql_mode = 'STRICT_TRANS_TABLES'; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN INSERT INTO u (id, k) SELECT id + 0, NULLIF(id, 6) FROM t ORDER BY id; RETURN 1; END
SET @a = f()
INSERT INTO u (id, k) SELECT 8 - id, NULLIF(id, 6) FROM t ORDER BY id
INSERT INTO u (id, k) SELECT 8 - id, NULLIF(id, 6) FROM t ORDER BY id DESC
INSERT INTO u (id, k) SELECT 8 - id, NULLIF(id, 6) FROM t ORDER BY id LIMIT 2 OFFSET 1
@mysql INSERT INTO u (id, k) WITH c AS (SELECT id FROM t) SELECT 8 - id, NULLIF(id, 6) FROM c UNION SELECT 0, 0 ORDER BY 1 DESC
BEGIN
@exec INSERT INTO u (id, k) SELECT id + 10, NULLIF(id, 6) FROM t ORDER BY id
INSERT INTO u (id, k) SELECT id + 0, NULLIF(id, 6) FROM t ORDER BY id ON DUPLICATE KEY UPDATE s = 'x'
COMMIT

@section an invalid ENUM from a query
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE same ENUM('a', 'b'); DECLARE other ENUM('x'); DECLARE c CURSOR FOR SELECT e, e FROM timed WHERE k = 9 ORDER BY id; OPEN c; FETCH c INTO same, other; SELECT same, same + 0, other, other + 0; SELECT e INTO other FROM timed WHERE id = 6; SELECT other, other + 0; END
SET sql_mode = ''
INSERT INTO timed (id, k, e) VALUES (6, 9, 0)
CALL p()

@section comparisons of zero dates
SET sql_mode = ''; CREATE FUNCTION f(x DATETIME(3)) RETURNS DATETIME(3) READS SQL DATA RETURN IF((SELECT COUNT(*) FROM t) > 0, x, x)
SET sql_mode = ''; CREATE PROCEDURE p(x DATETIME(3), y DATE) BEGIN DECLARE z TIMESTAMP DEFAULT x; SELECT COUNT(*) INTO @i FROM t; SELECT x = '0000-00-00', x <> z, x = y, y IN ('0000-00-00 00:00:00', '2020-01-01'), x < '2020-01-01', NULLIF(x, y), f(x) = '0000-00-00'; IF x = '0000-00-00' THEN SELECT 'zero'; END IF; CASE x WHEN '0000-00-00' THEN SELECT 'zero'; ELSE SELECT 'other'; END CASE; END
SET sql_mode = ''
CALL p('0000-00-00', '0000-00-00')
CALL p('2020-00-00', '2020-00-00')

@section zero dates beside other types
SET sql_mode = ''; CREATE FUNCTION f(n INT) RETURNS DATETIME READS SQL DATA RETURN (SELECT d FROM t WHERE id + 0 = n)
SET sql_mode = ''; CREATE PROCEDURE p(x DATE, y DATETIME) BEGIN DECLARE i BIGINT; DECLARE c TIME; SELECT x INTO i FROM u LIMIT 1; SET c = y; UPDATE t SET d = x WHERE id = 4; SELECT id FROM u WHERE k * 20000000 > x ORDER BY id; SELECT id FROM t WHERE k > x ORDER BY id; SELECT i, c, CAST(x AS SIGNED), IFNULL(x, x) + 0, IFNULL(x, y), ABS(y), y > 20210101, y IN (0, 20200000), JSON_ARRAY(y); SELECT x UNION SELECT y; SELECT id, f(id) + 0 FROM t ORDER BY id; END
SET sql_mode = ''
CALL p('0000-00-00', '0000-00-00')
CALL p('2020-00-00', '2020-00-00')
CALL p('2020-01-02', '2020-01-02')
CALL p('0000-01-02', '0000-01-02')

@section a zero date beside a string column
SET sql_mode = ''; CREATE PROCEDURE p(x DATETIME) BEGIN UPDATE u SET s = '0-0-0'; DELETE FROM u WHERE s = x; END
CALL p('0000-00-00')

@section no warning for an interval after a compared zero date
SET sql_mode = ''; CREATE PROCEDURE p(x DATE) BEGIN DECLARE CONTINUE HANDLER FOR SQLWARNING SET @i = @i + 1; SELECT COUNT(*) INTO @a FROM u; IF x + INTERVAL 1 DAY > '2001-01-01' THEN SET @a = 0; END IF; END
@mysql CALL p('0000-00-00')

@section a zero date in a strict trigger
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER UPDATE ON t FOR EACH ROW SET @trace = CONCAT_WS(' ', OLD.d, IFNULL(OLD.d, 'none'), OLD.d IS NULL, OLD.d + 0, (SELECT COUNT(*) FROM u))
SET sql_mode = ''
UPDATE t SET d = '0000-00-00' WHERE id = 1
UPDATE t SET d = '2020-00-01' WHERE id = 1
UPDATE t SET d = NULL WHERE id = 1

@section a zero DATE in a strict audit trigger
@mysql SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER UPDATE ON dated FOR EACH ROW BEGIN DELETE FROM u WHERE k < 0; IF OLD.d <> NEW.d OR NOT OLD.d <=> NEW.d THEN INSERT INTO v SELECT COUNT(*) + 1 FROM v; END IF; SET @trace = CONCAT_WS(' ', OLD.d = NEW.d, OLD.d < NEW.d, NEW.d >= NOW(), OLD.d > '2020-01-01', OLD.d BETWEEN NEW.d AND CURDATE(), OLD.d = OLD.dt, YEAR(OLD.d), MONTH(OLD.d), DAY(OLD.d), HOUR(OLD.d), MINUTE(OLD.d), SECOND(OLD.d), TO_DAYS(OLD.d), DATEDIFF(NEW.d, OLD.d), TIMESTAMPDIFF(DAY, OLD.d, NEW.d), DATE_FORMAT(OLD.d, '%Y/%m/%d %H:%i:%s.%f'), UNIX_TIMESTAMP(OLD.d), JSON_OBJECT('old', OLD.d), JSON_ARRAY(NEW.d), IFNULL(OLD.d, '') <> IFNULL(NEW.d, '')); END
SET sql_mode = ''
INSERT INTO dated VALUES (1, 0, 0, 0, 0)
UPDATE dated SET k = 1
UPDATE dated SET d = NULL
UPDATE dated SET d = 0
UPDATE dated SET d = '2020-02-29 12:00:00'
UPDATE dated SET d = 0
SET sql_mode = 'TRADITIONAL'
UPDATE dated SET k = 2

@section a zero DATETIME in a strict audit trigger
@mysql SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER UPDATE ON dated FOR EACH ROW BEGIN DELETE FROM u WHERE k < 0; IF OLD.dt <> NEW.dt OR NOT OLD.dt <=> NEW.dt THEN INSERT INTO v SELECT COUNT(*) + 1 FROM v; END IF; SET @trace = CONCAT_WS(' ', OLD.dt = NEW.dt, OLD.dt < NEW.dt, NEW.dt >= NOW(), OLD.dt > '2020-01-01', OLD.dt BETWEEN NEW.dt AND CURDATE(), OLD.dt = OLD.d, YEAR(OLD.dt), MONTH(OLD.dt), DAY(OLD.dt), HOUR(OLD.dt), MINUTE(OLD.dt), SECOND(OLD.dt), TO_DAYS(OLD.dt), DATEDIFF(NEW.dt, OLD.dt), TIMESTAMPDIFF(DAY, OLD.dt, NEW.dt), DATE_FORMAT(OLD.dt, '%Y/%m/%d %H:%i:%s.%f'), JSON_OBJECT('old', OLD.dt), JSON_ARRAY(NEW.dt), IFNULL(OLD.dt, '') <> IFNULL(NEW.dt, '')); END
SET sql_mode = ''
INSERT INTO dated VALUES (1, 0, 0, 0, 0)
UPDATE dated SET k = 1
UPDATE dated SET dt = NULL
UPDATE dated SET dt = 0
UPDATE dated SET dt = '2020-02-29 12:00:00'
UPDATE dated SET dt = 0
SET sql_mode = 'TRADITIONAL'
UPDATE dated SET k = 2

@section a zero TIMESTAMP in a strict audit trigger
@mysql SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER UPDATE ON dated FOR EACH ROW BEGIN DELETE FROM u WHERE k < 0; IF OLD.at <> NEW.at OR NOT OLD.at <=> NEW.at THEN INSERT INTO v SELECT COUNT(*) + 1 FROM v; END IF; SET @trace = CONCAT_WS(' ', OLD.at = NEW.at, OLD.at < NEW.at, NEW.at >= NOW(), OLD.at > '2020-01-01', OLD.at BETWEEN NEW.at AND CURDATE(), OLD.at = OLD.d, YEAR(OLD.at), MONTH(OLD.at), DAY(OLD.at), HOUR(OLD.at), MINUTE(OLD.at), SECOND(OLD.at), TO_DAYS(OLD.at), DATEDIFF(NEW.at, OLD.at), TIMESTAMPDIFF(DAY, OLD.at, NEW.at), DATE_FORMAT(OLD.at, '%Y/%m/%d %H:%i:%s.%f'), UNIX_TIMESTAMP(OLD.at), JSON_OBJECT('old', OLD.at), JSON_ARRAY(NEW.at), IFNULL(OLD.at, '') <> IFNULL(NEW.at, '')); END
SET sql_mode = ''
INSERT INTO dated VALUES (1, 0, 0, 0, 0)
UPDATE dated SET k = 1
UPDATE dated SET at = NULL
UPDATE dated SET at = 0
UPDATE dated SET at = '2020-02-29 12:00:00'
UPDATE dated SET at = 0
SET sql_mode = 'TRADITIONAL'
UPDATE dated SET k = 2

@section refused choice of a zero date in a strict trigger
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER UPDATE ON t FOR EACH ROW SET @trace = CONCAT(COALESCE(OLD.d, NOW()), (SELECT COUNT(*) FROM u))
SET sql_mode = ''
UPDATE t SET d = '0000-00-00' WHERE id = 1
UPDATE t SET d = NULL WHERE id = 1

@section a routine that allows invalid dates
SET sql_mode = 'ALLOW_INVALID_DATES'; CREATE PROCEDURE p(x DATE) SELECT COUNT(*), x > '2020-02-29', IFNULL(x, x) + 0 FROM u
CALL p('2020-02-31')

@section a zero date that a statement with a trigger stores as a time
SET sql_mode = ''; CREATE TRIGGER g AFTER INSERT ON clock FOR EACH ROW DELETE FROM u
SET sql_mode = ''
UPDATE t SET d = '2020-00-00'
INSERT INTO clock SELECT id, d, d FROM t ORDER BY id

@section refused interval after an invalid date on MySQL
SET sql_mode = ''; CREATE TRIGGER g AFTER UPDATE ON t FOR EACH ROW SET @trace = CONCAT(OLD.d + INTERVAL 1 DAY, (SELECT COUNT(*) FROM u))
SET sql_mode = 'ALLOW_INVALID_DATES'
UPDATE t SET d = '2020-02-31' WHERE id = 1
UPDATE t SET d = NULL WHERE id = 1

@section dates and times as years
SET sql_mode = ''; CREATE PROCEDURE p(x DATE, z DATETIME, c TIME) BEGIN DECLARE a, b, e, f YEAR; SET a = x, b = z, e = c; SELECT z INTO f FROM u LIMIT 1; INSERT INTO clock (id, y) VALUES (10, x), (11, z), (12, c); INSERT INTO clock (id, y) SELECT id + 20, x FROM u ORDER BY id; SELECT a + 0, b + 0, e + 0, f + 0; END
SET sql_mode = ''
CALL p('2020-01-02', '2021-01-02 03:04:05', '00:00:05')
INSERT INTO clock SELECT id + 1, d, d FROM t ORDER BY id

@section refused text of the year without a date
SET sql_mode = ''; CREATE PROCEDURE p(y YEAR) SELECT CONCAT(y), COUNT(*) FROM u
CALL p(2020)
CALL p(0)

@section the default of a TIMESTAMP in a trigger in another time zone
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON stamp FOR EACH ROW SET @trace = CONCAT_WS(' ', NEW.at, NEW.since, (SELECT COUNT(*) FROM u))
SET time_zone = '+05:30'
INSERT INTO stamp (id) VALUES (1), (4)
UPDATE stamp SET at = DEFAULT, k = id

@section the default of a TIMESTAMP in a staged row in another time zone
SET time_zone = '-08:00'
INSERT INTO stamp (id, k) SELECT id, id FROM t ORDER BY id
INSERT INTO stamp (id, k) SELECT id + 1, 1 FROM u ORDER BY id ON DUPLICATE KEY UPDATE since = VALUES(at)

@section the default of a TIMESTAMP in a copy in another time zone
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN CREATE TEMPORARY TABLE copied SELECT id, at FROM stamp; INSERT INTO copied (id) VALUES (1); SELECT * FROM copied; DROP TEMPORARY TABLE copied; END
SET time_zone = '+03:00'
CALL p()

@section a quotient of a binary string
SET sql_mode = ''; CREATE PROCEDURE p(x BLOB) SELECT CONCAT(x / 3), CONCAT(IFNULL(x, x) / 3), COUNT(*) FROM u
CALL p('10')

@section refused FLOAT beyond BIGINT
SET sql_mode = ''; CREATE PROCEDURE p(x FLOAT) SELECT HEX(x), COUNT(*) FROM u
CALL p(3e20)

@section strings that outgrow their type in a procedure
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(x VARCHAR(4)) RETURNS VARCHAR(40) READS SQL DATA RETURN CONCAT(REPLACE(x, 'a', 'xy'), (SELECT COUNT(*) FROM u))
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(x VARCHAR(4)) BEGIN DECLARE y, z TEXT; DECLARE doc JSON; SET y = REPLACE(x, 'a', 'xy'); SET @trace = REPLACE(x, 'a', 'xy'); SELECT REPLACE(s, 'a', 'xy') INTO z FROM timed WHERE id = 4; SELECT REPLACE(timed.s, 'a', 'xy'), j INTO y, doc FROM timed JOIN t USING (id) WHERE id = 1; SELECT y, z, REPLACE(x, 'a', 'xy') = 'xyxyxyxy', COUNT(*) FROM u; SET z = (SELECT REPLACE(s, 'a', 'xy') FROM timed WHERE id = 4); CASE REPLACE(x, 'a', 'xy') WHEN 'xyxyxyxy' THEN SELECT 'whole', z; ELSE SELECT 'cut'; END CASE; END
UPDATE timed SET s = 'aaa', at = at
CALL p('aaaa')
SELECT f('aaaa'), REPLACE(f('a'), 'x', '--')
SELECT id, f(REPLACE(s, 'aa', 'a')), REPLACE(s, 'a', 'xy') FROM timed WHERE id = 1
UPDATE u SET s = f('aaaa') WHERE id = 1

@section strings that outgrow their type in a trigger
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g1 BEFORE INSERT ON u FOR EACH ROW BEGIN DELETE FROM v; SET @trace = CONCAT_WS(' ', @trace, NEW.s); END
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g2 BEFORE UPDATE ON u FOR EACH ROW BEGIN DELETE FROM v; SET @trace = CONCAT_WS(' ', @trace, NEW.s, REPLACE(OLD.s, 'y', 'zzz')); END
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g3 AFTER DELETE ON timed FOR EACH ROW INSERT INTO u VALUES (OLD.id + 30, 1, REPLACE(OLD.s, 'a', 'xy'))
UPDATE timed SET s = 'aaa', at = at
INSERT INTO u VALUES (9, 1, REPLACE('aaaa', 'a', 'xy'))
INSERT INTO u SELECT id + 10, k, REPLACE(s, 'a', 'xy') FROM timed ORDER BY id
UPDATE u SET s = (SELECT REPLACE(s, 'a', 'pq') FROM timed WHERE id = 2) WHERE id = 4
UPDATE u JOIN timed ON timed.id = 2 SET u.s = REPLACE(timed.s, 'a', 'rs') WHERE u.id = 1
INSERT INTO u SELECT id, k, NULL FROM timed WHERE id = 1 ON DUPLICATE KEY UPDATE s = REPLACE(timed.s, 'a', 'tu')
DELETE FROM timed WHERE id = 3
UPDATE u JOIN t ON t.id = 1 SET u.s = RIGHT(JSON_SET(t.j, '$[1]', REPEAT('"', 40)), 9) WHERE u.id = 1

@section a failed assignment undoes the writes of its function
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(x INT) RETURNS CHAR(5) READS SQL DATA BEGIN INSERT INTO v SELECT x + COUNT(*) FROM u; RETURN IF(x < 60, 'word', '7'); END
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(x INT) BEGIN DECLARE n INT DEFAULT 1; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @i = @i + 1; SET n = f(x + 10); SELECT f(x + 20) INTO n; BEGIN DECLARE m INT DEFAULT f(x + 30); END; SET n = f(x + 70); SELECT n; END
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE q(x INT) SET x = f(x)
CALL p(0)
BEGIN
CALL p(-200)
CALL q(40)
COMMIT
CALL q(50)

@section refused invalid text for a binary variable on MySQL
@mysql SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER INSERT ON u FOR EACH ROW BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION SET @i = 1; BEGIN DECLARE n INT DEFAULT 0; DECLARE b BINARY(3) DEFAULT IF(NEW.k <> NEW.k, CONCAT(NEW.s, n), COALESCE(x'00ff80', 'abc')); END; INSERT INTO v VALUES (NEW.id + 100); END
@mysql INSERT INTO u (id, k, s) VALUES (77, 1, '12')

@section a function's BIT beside a string variable
SET sql_mode = ''; CREATE FUNCTION f(a int) RETURNS bit(10) READS SQL DATA RETURN 5 + 0 * (SELECT COUNT(*) FROM t)
SET sql_mode = ''; CREATE PROCEDURE p(s varchar(8) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, l varchar(8) CHARACTER SET latin1, b varbinary(8)) BEGIN DECLARE r blob; SET r = COALESCE(f(1), s); SELECT HEX(r); SET r = COALESCE(f(1), l, s); SELECT HEX(r); SET r = COALESCE(f(1), b); SELECT HEX(r); END
CALL p('', 'a', 'b')

@section refused invalid text for a binary result without strict mode on MySQL
SET sql_mode = ''; CREATE FUNCTION f() RETURNS BINARY(3) READS SQL DATA BEGIN DECLARE e ENUM('b','a'); DECLARE x FLOAT DEFAULT 1.5; DO (SELECT COUNT(*) FROM t); RETURN IF(e <> e, IF(e <=> e, x, e), COALESCE(x'00ff80', 'a')); END
@mysql SELECT f()

@section a missing value does not make the shard reject later writes
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON odd FOR EACH ROW INSERT INTO u VALUES (NEW.n + 10, 1, 'x')
SET sql_mode = ''
BEGIN
INSERT INTO odd (id, n, at) VALUES (1, 1, '2020-02-29 12:00:00')
INSERT INTO odd (id, n) VALUES (1, 2) ON DUPLICATE KEY UPDATE n = 3
UPDATE odd SET at = '2021-01-01 00:00:00' WHERE id = 1
INSERT INTO odd (id, n) VALUES (2, 4), (3, 5)
UPDATE odd SET at = '2022-01-01 00:00:00' WHERE id = 2
COMMIT

@section refused handler for a REPLACE that lacks a parent
SET sql_mode = ''; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DECLARE CONTINUE HANDLER FOR 1452 BEGIN END; REPLACE INTO child VALUES (1, 9, 2); RETURN 1; END
SELECT f()

@section a procedure's handler for a REPLACE that lacks a parent
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE CONTINUE HANDLER FOR 1452 SET @i = 1; REPLACE INTO child VALUES (1, 9, 2); END
CALL p()

@section NULL beside a missing value
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON child FOR EACH ROW DELETE FROM v
SET sql_mode = 'STRICT_TRANS_TABLES'
INSERT INTO child (id, p) VALUES (2, NULL)
@mariadb INSERT INTO child (id, k) VALUES (2, NULL)
SET sql_mode = ''
INSERT INTO parent VALUES (0)
INSERT INTO child (id, p) VALUES (2, NULL)
INSERT INTO child (id, k) VALUES (2, NULL)

@section invalid JSON precedes the error of a trigger
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW INSERT INTO u VALUES (4, 4, 'b')
SET sql_mode = ''
INSERT INTO t (id, k, j) VALUES (2, 2, '{')

@section refused handler for a BLOB that is used as a number on MySQL
SET sql_mode = ''; CREATE PROCEDURE p(a INT, b INT, c BLOB) BEGIN DECLARE CONTINUE HANDLER FOR SQLWARNING SET a = 0; IF c >= b THEN DO 1; END IF; SELECT a, COUNT(*) FROM t; END
CALL p(1, NULL, x'275c')

@section refused handler of a caller for a TEXT in a strict assignment on MySQL
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE q(c TEXT) BEGIN DECLARE n INT; SET n = c + 1; SELECT n, COUNT(*) FROM t; END
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION SELECT 'failed'; CALL q('5 kg'); END
CALL p()

@section refused handler for a function's TEXT that is used as a number on MySQL
SET sql_mode = ''; CREATE FUNCTION f() RETURNS TEXT READS SQL DATA RETURN (SELECT MIN(s) FROM u)
SET sql_mode = ''; CREATE PROCEDURE p(a INT) BEGIN DECLARE CONTINUE HANDLER FOR SQLWARNING SET a = 0; SET @i = f() + 1; SELECT a; END
CALL p(1)

@section refused diagnostics of a VARCHAR with two letters on MySQL
SET sql_mode = ''; CREATE PROCEDURE p(c VARCHAR(9)) BEGIN DECLARE n INT; DO (SELECT COUNT(*) FROM t); SET @i = c + 1; GET DIAGNOSTICS n = NUMBER; SELECT n; END
CALL p('ab')

@section handlers for conversions that warn of a variable too
SET sql_mode = ''; CREATE PROCEDURE p(c TEXT, w VARCHAR(9)) BEGIN DECLARE a INT DEFAULT 0; DECLARE CONTINUE HANDLER FOR SQLWARNING SET a = a + 1; SET @i = CAST(c AS SIGNED); SET @i = w + 1; SET @i = CONCAT(c, 'x') + 1; SELECT a, COUNT(*) FROM t; END
CALL p('abc', 'abc')
CALL p('12', '12')

@section refused handler for a choice of a TEXT that is used as a number on MySQL
SET sql_mode = ''; CREATE PROCEDURE p(a INT, c TEXT) BEGIN DECLARE CONTINUE HANDLER FOR SQLWARNING SET a = 0; SET @i = -IF(1, IF(1, c, ''), ''); SELECT a, COUNT(*) FROM t; END
CALL p(1, '1x')

@section refused count of warnings after a TEXT is used as a number on MySQL
@mysql SET sql_mode = ''; CREATE PROCEDURE p(c TEXT) BEGIN DECLARE n INT; DO (SELECT COUNT(*) FROM t); DO c + 0; SET n = @@warning_count; SELECT n; END
@mysql CALL p('1x')

@section refused list of warnings after a TEXT is used as a number on MySQL
@mysql SET sql_mode = ''; CREATE PROCEDURE p(c TEXT) BEGIN DO (SELECT COUNT(*) FROM t); DO c + 0; SHOW WARNINGS; END
@mysql CALL p('1x')

@section handlers for usual conversions of a TEXT
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(c TEXT) BEGIN DECLARE a, n INT DEFAULT 0; DECLARE x DATE; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET a = a + 1; SET n = CAST(TRIM(c) AS UNSIGNED); SET n = CAST(SUBSTRING_INDEX(c, ',', 1) AS UNSIGNED); SET x = DATE(c); INSERT INTO dated (id, d) VALUES (1, NULLIF(c, '')); SELECT a, COUNT(*) FROM t; END
CALL p('2020-13-45')

@section a VARCHAR that is no number as a count
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(c VARCHAR(20)) BEGIN DECLARE a VARCHAR(99) DEFAULT ''; DECLARE x VARCHAR(99); DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET a = CONCAT(a, 'E'); DECLARE CONTINUE HANDLER FOR SQLWARNING SET a = CONCAT(a, 'W'); SET x = REPEAT('a', c); SET a = CONCAT(a, 1); SET x = LPAD('a', c, 'b'); SET a = CONCAT(a, 2); SET x = ELT(c, 'a'); SET a = CONCAT(a, 3); SET x = CHAR(c); SET a = CONCAT(a, 4); SET x = SEC_TO_TIME(c); SET a = CONCAT(a, 5); SET x = FROM_UNIXTIME(c); SET a = CONCAT(a, 6); SET x = CAST(c AS DECIMAL(9, 2)); SET a = CONCAT(a, 7); SET x = DATE'2020-01-01' + INTERVAL c SECOND; SET a = CONCAT(a, 8); SET x = LEFT('abc', IF(1, c, '')); SET a = CONCAT(a, 9); SET x = SUBSTRING('abc', c); SELECT a, x, COUNT(*) FROM t; END
CALL p('12abc')
CALL p('12')

@section a VARCHAR that is no number in a derived table or an aggregate
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(c VARCHAR(20)) BEGIN DECLARE a VARCHAR(99) DEFAULT ''; DECLARE x, y INT; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET a = CONCAT(a, 'E'); DECLARE CONTINUE HANDLER FOR SQLWARNING SET a = CONCAT(a, 'W'); SELECT n + 0 INTO x FROM (SELECT c AS n) d; SET a = CONCAT(a, 1); SELECT SUM(c) INTO y; SELECT a, x, y, COUNT(*) FROM t; END
CALL p('12abc')

@section refused handler for a VARCHAR in the list of a numeric column on MySQL
SET sql_mode = ''; CREATE PROCEDURE p(c VARCHAR(20)) BEGIN DECLARE n, a INT DEFAULT 0; DECLARE CONTINUE HANDLER FOR SQLWARNING SET a = 1; SELECT COUNT(*) INTO n FROM u WHERE k IN (c, 5); SELECT n, a; END
@mysql CALL p('4abc')

@section refused handler for a VARCHAR with a fraction as a count on MySQL
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(c VARCHAR(10)) BEGIN DECLARE x VARCHAR(99); DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET x = 'E'; SET x = LEFT('abcdef', c); SELECT x, COUNT(*) FROM t; END
@mysql CALL p('1.5')

@section choices of a VARCHAR with another collation as a count
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(c VARCHAR(10) CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci) BEGIN DECLARE x, y VARCHAR(99); SET x = LEFT('abcdef', NULLIF(c, _utf8mb4'x' COLLATE utf8mb4_unicode_ci)); SET x = LEFT(x, NULLIF(c, 'x')); SET y = LEFT('abcdef', IF(1, c, 'x')); SELECT x, y, COUNT(*) FROM t; END
CALL p('3')
CALL p(NULL)

@section refused NULLIF of a VARCHAR that is no integer as a count on MySQL
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(c VARCHAR(10)) BEGIN DECLARE x VARCHAR(99); SET x = LEFT('abcdef', NULLIF(c, 'x')); SELECT x, COUNT(*) FROM t; END
@mysql CALL p('2abc')

@section refused bit aggregate of a binary variable on MySQL
SET sql_mode = ''; CREATE PROCEDURE p(c VARBINARY(10)) SELECT HEX(BIT_OR(c)), COUNT(*) FROM t
@mysql CALL p(NULL)

@section an upsert omits a column that its UPDATE clause assigns
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW INSERT INTO v VALUES (NEW.id + NEW.k + 10)
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p(n INT) BEGIN DECLARE a INT DEFAULT 0; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET a = 1; INSERT INTO t (id) VALUES (n) ON DUPLICATE KEY UPDATE k = 5; SELECT a; END
CALL p(1)
CALL p(2)
SET sql_mode = ''
INSERT INTO t (id) VALUES (4), (5) ON DUPLICATE KEY UPDATE k = k + 1

@section a lenient trigger gives an ENUM an invalid value
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON choice FOR EACH ROW BEGIN SET NEW.digit = 'bad', NEW.blank = 'bad', NEW.plain = 'bad'; INSERT INTO v VALUES (NEW.id + 10); END
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @i = 1; INSERT INTO choice (id) VALUES (4); END
CALL p()
SELECT id, digit + 0, blank + 0, plain + 0 FROM choice ORDER BY id

@section a trigger reads the invalid value of an ENUM with an empty member
SET sql_mode = 'TRADITIONAL'; CREATE TRIGGER g BEFORE INSERT ON choice FOR EACH ROW INSERT INTO v VALUES (NEW.id * 10 + NEW.blank + NEW.digit)
SET sql_mode = ''
INSERT INTO choice VALUES (1, 'bad', 'bad', 'bad'), (4, '0', '', 'a')
SELECT id, digit + 0, blank + 0, plain + 0 FROM choice ORDER BY id

@section a variable has the invalid value of an ENUM
SET sql_mode = ''; CREATE PROCEDURE q(OUT e ENUM('a', '')) SET e = 'bad'
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE e ENUM('a', ''); DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @i = 1; CALL q(e); INSERT INTO choice VALUES (1, e, e, e), (4, e, NULL, e); END
CALL p()
SELECT id, digit + 0, blank + 0, plain + 0 FROM choice ORDER BY id

@section refused handler for a function that fails for a row which a view skips
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(n INT) RETURNS INT READS SQL DATA RETURN (SELECT id FROM t WHERE k = n DIV 2 OR id = n)
SET sql_mode = 'TRADITIONAL'; CREATE VIEW w AS SELECT id, f(k) AS x FROM u
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE n INT; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET n = -1; SELECT x INTO n FROM w WHERE id + 0 = 1; SELECT n; END
CALL p()

@section a handler for a function that fails for a selected row
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(n INT) RETURNS INT READS SQL DATA RETURN (SELECT id FROM t WHERE k = n DIV 2 OR id = n)
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE n INT; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET n = -1; SELECT SUM(f(k)) INTO n FROM u; SELECT n; END
CALL p()

@section an upsert tells the invalid value of an ENUM from its empty member
SET sql_mode = ''; CREATE TRIGGER g BEFORE INSERT ON choice FOR EACH ROW INSERT INTO v VALUES (NEW.id + 10)
SET sql_mode = ''
INSERT INTO choice (id, blank) VALUES (1, 'bad'), (4, '')
INSERT INTO choice (id, blank) VALUES (5, 'bad') ON DUPLICATE KEY UPDATE plain = 'a'
INSERT INTO choice (id, blank) VALUES (6, '') ON DUPLICATE KEY UPDATE plain = 'b'

@section the invalid value of an ENUM as an argument
SET sql_mode = ''; CREATE PROCEDURE q(OUT e ENUM('a', '')) SET e = 'bad'
SET sql_mode = 'TRADITIONAL'; CREATE FUNCTION f(e ENUM('a', '')) RETURNS INT READS SQL DATA RETURN e + (SELECT COUNT(*) FROM t)
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE e ENUM('a', ''); CALL q(e); INSERT INTO choice (id, blank, plain) VALUES (4, e, e); SELECT f(e); END
CALL p()
SELECT id, blank + 0, plain + 0, f(blank), f(plain) FROM choice

@section statements across shards copy the invalid value of an ENUM
INSERT IGNORE INTO choice VALUES (1, 'bad', NULL, 'bad'), (2, '1', NULL, 'b')
SET sql_mode = 'TRADITIONAL'
INSERT INTO choice (id, digit, plain) SELECT id + 3, digit, plain FROM choice
UPDATE choice a JOIN choice b ON a.id = b.id - 2 SET a.blank = b.plain, a.digit = b.digit WHERE a.id = 2
SELECT id, digit + 0, blank + 0, plain + 0 FROM choice ORDER BY id
UPDATE choice SET blank = NULL
INSERT IGNORE INTO choice (id, plain) VALUES (1, 'bad') ON DUPLICATE KEY UPDATE id = 6, blank = VALUES(plain)
SELECT id, digit + 0, blank + 0, plain + 0 FROM choice ORDER BY id

@section a foreign key cascades the invalid value of an ENUM
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE CONTINUE HANDLER FOR SQLWARNING SET @i = 1; UPDATE grade SET e = 'bad' WHERE id = 1; END
INSERT INTO grade VALUES (1, 'b'), (4, '0'), (6, '')
INSERT INTO graded VALUES (1, 'b'), (2, '0'), (4, 'b'), (6, '')
INSERT INTO prize VALUES (1, '0'), (4, 'b'), (6, '')
CALL p()
SELECT id, e + 0 FROM graded ORDER BY id
SELECT id, e + 0 FROM prize ORDER BY id
SET sql_mode = 'TRADITIONAL'
UPDATE grade SET e = 'c' WHERE id = 1
SELECT id, e + 0 FROM graded ORDER BY id
INSERT IGNORE INTO choice (id, plain) VALUES (4, 'bad')
UPDATE grade JOIN choice ON choice.id = grade.id + 3 SET grade.e = choice.plain
SELECT id, e + 0 FROM graded ORDER BY id
SELECT id, e + 0 FROM prize ORDER BY id

@section a row moves with the invalid value of an ENUM
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE EXIT HANDLER FOR SQLWARNING SET @i = 1; UPDATE choice SET id = 4 WHERE id = 1; SELECT @@warning_count; END
INSERT IGNORE INTO choice VALUES (1, 'bad', 'bad', 'bad')
CALL p()
SELECT id, digit + 0, blank + 0, plain + 0 FROM choice

@section refused handler for an expression of a row beyond the LIMIT
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE n INT; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET n = -1; SELECT k + 9223372036854775804 > 0 INTO n FROM u ORDER BY id LIMIT 1; SELECT n; END
CALL p()

@section refused handler for an expression of a row that EXISTS skips
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE n INT; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET n = -1; SET n = EXISTS (SELECT 1 FROM u WHERE k + 9223372036854775804 > 0); SELECT n; END
CALL p()

@section refused handler for an upsert across shards that omits a column on MariaDB
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @i = 1; INSERT INTO t (id) VALUES (1) ON DUPLICATE KEY UPDATE k = 7, id = 7; END
CALL p()

@section refused handler for a dynamic upsert across shards that omits a column on MariaDB
SET sql_mode = 'TRADITIONAL'; CREATE PROCEDURE p() BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @i = 1; PREPARE s FROM 'INSERT INTO t (id) VALUES (1) ON DUPLICATE KEY UPDATE k = 7, id = 7'; EXECUTE s; END
CALL p()

@section refused invalid value of an ENUM as an item
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN DECLARE e ENUM('a', ''); SET e = 'bad'; INSERT INTO choice (id, plain) SELECT id + 3, e AS x FROM u HAVING x = ''; END
CALL p()
