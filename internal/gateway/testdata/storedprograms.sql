# Programs for TestStoredPrograms, reduced from the differences that random programs have shown.
CREATE TABLE t (id INT PRIMARY KEY, k INT NOT NULL, b BIT(10), j JSON, d DATE) /*!999999 SHARD BY (id) */
CREATE TABLE u (id INT PRIMARY KEY, k INT NOT NULL, s VARCHAR(9)) /*!999999 SHARD BY (id) */
CREATE TABLE v (id INT PRIMARY KEY) /*!999999 SHARD BY (id) */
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
@mysql CALL p(0.0000000001)

@section numbers in JSON
SET sql_mode = ''; CREATE PROCEDURE p(i INT, d DECIMAL(4,2), f DOUBLE, n INT) SELECT COUNT(*), JSON_ARRAY(i, d, f, n, i + 1), JSON_OBJECT('a', i), JSON_SET('{}', '$.a', i) FROM u
CALL p(1, 2.5, 1e30, NULL)

@section counts of rows in a trigger
SET sql_mode = ''; CREATE TRIGGER g AFTER DELETE ON t FOR EACH ROW BEGIN UPDATE u SET k = k + 1; INSERT INTO v VALUES (OLD.id); SET @trace = CONCAT(@trace, ROW_COUNT()); SELECT COUNT(*) INTO @a FROM v; END
SET sql_mode = ''; CREATE FUNCTION f() RETURNS INT READS SQL DATA BEGIN DECLARE n INT; UPDATE u SET k = k + 1; SELECT COUNT(*) INTO n FROM v; RETURN n; END
SET sql_mode = ''; CREATE PROCEDURE p() BEGIN SET @b = f(); DELETE FROM t ORDER BY id; END
CALL p()
