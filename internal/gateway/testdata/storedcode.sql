-- See storedCodeScript. The IDs 1, 2, 3 and 5 are on one shard, and 4, 6, 7 and 8 on the other.

@section versioned comments
CREATE TABLE vc (id int PRIMARY KEY, a int, b varchar(20)) /*!999999 SHARD BY (id) */
CREATE TABLE vc_log (n int)
CREATE TRIGGER vc_in BEFORE INSERT ON vc FOR EACH ROW INSERT INTO vc_log VALUES (NEW.a)
CREATE TRIGGER vc_up BEFORE UPDATE ON vc FOR EACH ROW INSERT INTO vc_log VALUES (NEW.a)
CREATE TRIGGER vc_out AFTER DELETE ON vc FOR EACH ROW INSERT INTO vc_log VALUES (OLD.a)
CREATE FUNCTION vc_above(k int) RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM vc WHERE id > k)
CREATE PROCEDURE vc_add(k int) UPDATE vc SET a = a + k /*!50000 WHERE id > 1 */
CREATE VIEW vc_view AS SELECT id, a FROM vc
INSERT /*!50000 INTO vc */ VALUES (1, 1 /*!50000 + 1, '/*! x */'), (4, 2 */ + 3, _latin1 'y' 'z')
INSERT INTO vc VALUES (1, 0, '') /*!50000 ON DUPLICATE KEY UPDATE a = a */ + 1
INSERT INTO vc SELECT id + 5, a, b FROM vc /*!50000 ORDER BY id */
/*!50000 REPLACE vc SET id = 2, a = 3 */ * 2
UPDATE vc SET a = 1 /*!50000 WHERE id = 1 */
UPDATE /*+ NO_ICP(vc) */ vc SET a = a /*!50000 + 1 WHERE id */ > 1 /*!99999 AND 0 */ /*M! AND id < 9 */
UPDATE vc_view SET a = a /*! + 1 WHERE id = 4 */
CALL vc_add(1 /*!50000 + 1) */
SELECT vc_above(id /*!50000 + 1) AS n FROM */ vc /*!50000 ORDER BY id */
SET @vc = vc_above(1 /*!50000 + 1) */
DO vc_above(1 /*!50000 + 1) */
SELECT @vc
SHOW DATABASES WHERE 1 /*!50000 = 0 */
SET div_precision_increment = 3 /*!50000 + 1 */
DELETE FROM vc WHERE id > 1 /*!50000 AND a > 0 ORDER BY id LIMIT 1 */
@mariadb DELETE FROM vc WHERE id = 4 /*M! RETURNING a */ + 1 AS n

@section audit and reports
CREATE TABLE ticket (id int PRIMARY KEY, team int, title varchar(20), cost decimal(8,2) NOT NULL DEFAULT 0)
  /*!999999 SHARD BY (id) */
CREATE TABLE team (id int PRIMARY KEY, name varchar(20))
INSERT INTO team VALUES (1, 'red'), (2, 'blue'), (3, 'none')
INSERT INTO ticket VALUES (1, 1, 'a', 1.5), (4, 1, 'b', 2), (2, 2, 'c', 4), (6, 1, 'd', 0.25)
CREATE FUNCTION load_of(t int) RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM ticket WHERE team = t)
CREATE PROCEDURE report(IN t int, OUT total decimal(10,3)) BEGIN
  DECLARE done bool DEFAULT FALSE; DECLARE c decimal(8,2); DECLARE titles text DEFAULT ''; DECLARE n varchar(20);
  DECLARE tickets CURSOR FOR SELECT title, cost FROM ticket WHERE team = t ORDER BY id;
  DECLARE CONTINUE HANDLER FOR NOT FOUND SET done = TRUE;
  SET total = 0; OPEN tickets;
  next_row: LOOP FETCH tickets INTO n, c; IF done THEN LEAVE next_row; END IF;
  SET total = total + c, titles = CONCAT(titles, n); END LOOP;
  CLOSE tickets; SELECT titles, total / load_of(t) AS mean; SELECT id FROM ticket ORDER BY id LIMIT t; END
CALL report(1, @total)
@exec CALL report(2, @other)
SELECT @total, @other, load_of(1)
SELECT name, load_of(id) FROM team WHERE load_of(id) > 0 ORDER BY load_of(id)
CREATE TABLE log (id int AUTO_INCREMENT PRIMARY KEY, what varchar(60))
CREATE TRIGGER ticket_in AFTER INSERT ON ticket FOR EACH ROW INSERT INTO log (what) VALUES (CONCAT('+', NEW.title))
CREATE TRIGGER ticket_up AFTER UPDATE ON ticket FOR EACH ROW IF NEW.cost <> OLD.cost OR NEW.id <> OLD.id THEN
  INSERT INTO log (what) VALUES (CONCAT(OLD.id, '>', NEW.id, ' ', OLD.cost, '>', NEW.cost)); END IF
CREATE TRIGGER ticket_out BEFORE DELETE ON ticket FOR EACH ROW BEGIN
  IF OLD.cost > 10 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'too costly'; END IF;
  INSERT INTO log (what) VALUES (CONCAT('-', OLD.title)); END
INSERT INTO ticket (id, team, title) VALUES (3, 2, 'e'), (7, 2, 'f')
UPDATE ticket SET cost = cost * 3 WHERE team = 2
UPDATE ticket SET id = 8 WHERE id = 1
BEGIN
DELETE FROM ticket WHERE id = 4
DELETE FROM ticket ORDER BY id DESC
COMMIT

@section tables without keys
CREATE TABLE heap (k int, s varchar(9), c char(3) CHARACTER SET latin1, f float, d double(8,2), j json, b bit(3),
  e enum('x', 'y'), day date, raw blob, u int UNIQUE) /*!999999 SHARD BY (k) */
CREATE TABLE heap_log (k int, what varchar(40)) /*!999999 SHARD BY (what) */
CREATE TABLE pick (k int)
CREATE TRIGGER heap_up AFTER UPDATE ON heap FOR EACH ROW INSERT INTO heap_log VALUES (NEW.k, CONCAT_WS('>', OLD.s, NEW.s))
CREATE TRIGGER heap_out BEFORE DELETE ON heap FOR EACH ROW INSERT INTO heap_log VALUES (OLD.k, CONCAT_WS('', '-', OLD.s))
INSERT INTO heap (k, s, j) VALUES (1, 'a', '1'), (1, 'A', '1'), (1, 'a ', '1'), (1, 'a', '1.0'), (4, 'b', NULL),
  (4, 'b', NULL), (4, 'bb', NULL), (NULL, 'n', NULL)
INSERT IGNORE INTO heap VALUES (6, 'é', 'é', 1.1, 0.1, '{"a": "é"}', 5, 'y', '0000-00-00', x'00ff', 1),
  (2, '', '', 16777217, -3, 'null', 0, 'x', '2020-01-01', '', 2)
INSERT INTO pick VALUES (4), (4), (4), (4), (9)
UPDATE heap SET f = 1 WHERE HEX(s) = '41'
UPDATE heap SET f = 2 WHERE LENGTH(s) = 2 AND k = 1
UPDATE heap SET f = 3 WHERE LENGTH(j) = 3
UPDATE heap SET s = CONCAT(s, 'b')
UPDATE heap SET s = s
UPDATE pick LEFT JOIN heap ON heap.k = pick.k SET s = CONCAT(s, 'b')
UPDATE heap SET k = 3 WHERE k = 4 ORDER BY s LIMIT 1
INSERT INTO heap (k, u) VALUES (7, 2) ON DUPLICATE KEY UPDATE s = 'again'
REPLACE INTO heap (k, u) VALUES (7, 2)
DELETE heap FROM heap JOIN pick USING (k)
@mariadb DELETE FROM heap WHERE k = 6 RETURNING s, f
DELETE FROM heap

@section forms of writes
CREATE TABLE box (id int AUTO_INCREMENT PRIMARY KEY, label varchar(20) DEFAULT 'new', size int, hidden int DEFAULT 0)
  /*!999999 SHARD BY (id) */
CREATE TABLE part (id int PRIMARY KEY, box int, hidden int, note varchar(9)) /*!999999 SHARD BY (id) */
CREATE TABLE box_log (what varchar(60))
CREATE TRIGGER box_in AFTER INSERT ON box FOR EACH ROW INSERT INTO box_log SELECT CONCAT(NEW.id, ' of ', COUNT(*)) FROM box
CREATE TRIGGER box_up AFTER UPDATE ON box FOR EACH ROW INSERT INTO box_log VALUES (CONCAT_WS(' ', OLD.id, NEW.id, NEW.label))
CREATE TRIGGER box_out AFTER DELETE ON box FOR EACH ROW INSERT INTO box_log VALUES (-OLD.id)
CREATE TRIGGER part_up BEFORE UPDATE ON part FOR EACH ROW INSERT INTO box_log VALUES (CONCAT('part ', NEW.hidden))
INSERT INTO box (size) VALUES (1), (2), (3), (4)
INSERT INTO box (id, size) VALUES (NULL, 5), (7, 7), (NULL, 8), (6, 6)
INSERT INTO part VALUES (1, 4, 0, 'p'), (2, 4, 0, 'q'), (4, 1, 0, 'r'), (6, 2, 0, 's'), (7, 99, 0, 't')
-- The text has all that the triggers need, or nearly.
UPDATE box SET label = 'x' WHERE id = 1
UPDATE box SET label = 'x' WHERE (id = '1')
UPDATE box SET label = 'y' WHERE id = 1 AND size = 2
UPDATE box SET label = 'y' WHERE id = 1 OR id = 4
UPDATE box SET label = 'z', label = UPPER(label) WHERE id = 4
UPDATE box SET label = 1e1 WHERE id = 4
DELETE FROM box WHERE id = 3
DELETE FROM box WHERE id = 3
UPDATE box SET label = 'moved', id = 3 WHERE id = 6
-- Several tables.
UPDATE box b JOIN part p ON p.box = b.id SET p.hidden = b.size, b.label = 'full', p.note = 'in'
UPDATE part p LEFT JOIN box b ON p.box = b.id SET p.hidden = p.hidden + 1, b.size = b.size + 1
@refused UPDATE box b JOIN part p ON p.box = b.id SET p.hidden = b.size, b.size = 0
@refused UPDATE box a JOIN box b ON a.id = b.size SET a.label = 'a', b.hidden = 1
DELETE p, b FROM part p LEFT JOIN box b ON p.box = b.id WHERE p.id > 4
-- Views.
CREATE VIEW big (n, size, label) AS SELECT id, label, size FROM box WHERE size > 4 OR size IS NULL
CREATE VIEW doubled AS SELECT n, size AS title, label + label AS twice FROM big WHERE n <> 7
CREATE VIEW packed AS SELECT b.label, p.id, p.hidden FROM box b JOIN part p ON p.box = b.id
CREATE VIEW guarded AS SELECT id, size FROM box WHERE size > 4 WITH CHECK OPTION
INSERT INTO big VALUES (NULL, 'by view', 9)
INSERT INTO big (label) VALUES (10), (1)
INSERT INTO big SET size = 'set'
@mysql INSERT INTO big (n) VALUES (4) ON DUPLICATE KEY UPDATE label = label + 2
@mariadb INSERT INTO big (n, label) VALUES (4, 2) ON DUPLICATE KEY UPDATE label = label + VALUES(label)
UPDATE big SET size = label
UPDATE big v SET v.label = label + 1 WHERE n = 1 OR label > n ORDER BY n DESC LIMIT 1
@exec UPDATE doubled SET title = twice * 2 WHERE EXISTS (SELECT 1 FROM part WHERE box < n)
UPDATE big JOIN part ON part.box = n SET size = hidden
UPDATE packed SET label = 'packed' WHERE id < 3
CREATE FUNCTION limit_of_size() RETURNS int DETERMINISTIC RETURN 4
CREATE VIEW calling AS SELECT id, size FROM box WHERE size > limit_of_size()
@refused UPDATE calling SET size = 0
@refused UPDATE guarded SET size = 0
@refused DELETE FROM big WHERE hidden = 0
DELETE FROM doubled WHERE twice = 18
DELETE big FROM big, part WHERE n = part.id + 6 AND part.id = 2
DELETE FROM guarded WHERE id = 5
DELETE FROM guarded
-- Columns of the query in an upsert.
INSERT INTO box (id) SELECT p.box FROM part p ORDER BY p.id
  ON DUPLICATE KEY UPDATE label = CONCAT(label, note = 'IN', note), size = p.hidden
INSERT INTO box (id, size) SELECT k, n FROM (SELECT box AS k, COUNT(*) AS n, MAX(note) AS m FROM part GROUP BY box) AS d
  ORDER BY k ON DUPLICATE KEY UPDATE size = size + d.n, label = m
@mariadb INSERT INTO box (size) VALUES (1), (2) RETURNING box.id, label, size * 2, id AS again
@mariadb @exec INSERT INTO box (size) VALUES (3) RETURNING *
@mariadb SELECT LAST_INSERT_ID()
@mariadb INSERT IGNORE INTO box (id) VALUES (1), (40) RETURNING id
@mariadb INSERT IGNORE INTO box (id) VALUES (1) RETURNING id
@mariadb INSERT INTO box (id) VALUES (1), (41), (1) ON DUPLICATE KEY UPDATE size = 50 RETURNING id, size
@mariadb REPLACE INTO box (id) VALUES (1) RETURNING *
@mariadb INSERT INTO box (id) VALUES (42) RETURNING missing
@mariadb DELETE FROM box WHERE id > 4 ORDER BY id DESC RETURNING id, label
INSERT INTO box (id) SELECT 50
-- A trigger outlives its column.
ALTER TABLE part CHANGE hidden shown int
UPDATE part SET note = ''
ALTER TABLE part CHANGE shown hidden int
UPDATE part SET note = ''

@section rows that look alike
CREATE TABLE twin (k int, n int, f float(7,3), d double, e enum('', '2', '1'), s set('', 'a'), y year, t time(2),
  g point, b binary(2), w varchar(3) CHARACTER SET cp932, j json) /*!999999 SHARD BY (k) */
CREATE TABLE twin_log (n int) /*!999999 SHARD BY (n) */
CREATE TRIGGER twin_up AFTER UPDATE ON twin FOR EACH ROW INSERT INTO twin_log VALUES (NEW.n)
INSERT INTO twin (k, d) VALUES (1, 0), (1, -0e0)
UPDATE twin SET n = 1 WHERE ATAN2(d, -1) < 0
SELECT n, ATAN2(d, -1) FROM twin ORDER BY 2
DELETE FROM twin
INSERT IGNORE INTO twin (k, e) VALUES (1, 'none'), (1, 1), (1, 2), (1, 3), (4, 1), (4, 'none')
UPDATE twin SET n = 2 WHERE e + 0 IN (1, 3)
SELECT k, n, e + 0 FROM twin ORDER BY 1, 3
DELETE FROM twin
INSERT INTO twin (k, s) VALUES (1, 0), (1, 1), (1, 2), (1, 3)
UPDATE twin SET n = 3 WHERE s + 0 IN (1, 3)
SELECT n, s + 0 FROM twin ORDER BY 2
DELETE FROM twin
INSERT INTO twin (k, w) VALUES (1, x'81E0'), (1, x'8790')
UPDATE twin SET n = 4 WHERE HEX(w) = '8790'
SELECT n, HEX(w) FROM twin ORDER BY 2
DELETE FROM twin
INSERT INTO twin (k, j) VALUES (1, JSON_ARRAY('2020-01-01')), (1, JSON_ARRAY(DATE '2020-01-01'))
UPDATE twin SET n = 5 WHERE JSON_TYPE(JSON_EXTRACT(j, '$[0]')) = 'DATE'
SELECT n, JSON_TYPE(JSON_EXTRACT(j, '$[0]')) FROM twin ORDER BY 1
DELETE FROM twin
CREATE FUNCTION first_type(j json) RETURNS varchar(20) DETERMINISTIC RETURN JSON_TYPE(JSON_EXTRACT(j, '$[0]'))
INSERT INTO twin (k, j) VALUES (1, JSON_ARRAY(1.5e0)), (1, JSON_ARRAY(1.5)), (4, JSON_ARRAY(1.5)), (4, JSON_ARRAY(1.5e0))
UPDATE twin SET n = 5 WHERE LENGTH(first_type(j)) = LENGTH('DECIMAL')
SELECT k, n, first_type(j) FROM twin ORDER BY 1, 2
INSERT INTO twin (k, j) VALUES (2, JSON_OBJECT('', 1, 'é"<*\\', JSON_ARRAY(JSON_ARRAY(), CAST(2 AS UNSIGNED), 3e0))), (2, '7')
UPDATE twin SET n = 1 WHERE k = 2
UPDATE twin SET k = 6 WHERE k = 1
DELETE FROM twin
INSERT INTO twin (k, j) VALUES (1, JSON_ARRAY(1.50))
UPDATE IGNORE twin SET n = 6
DELETE FROM twin
INSERT INTO twin (k, f, d, y, t, g, b) VALUES (1, 1234.567, 1e-320, 0, '-00:00:00.01', POINT(1, 2), 'a')
UPDATE IGNORE twin SET n = 7
UPDATE twin SET n = 8
CREATE TABLE glyph (w varchar(3) CHARACTER SET cp932 PRIMARY KEY, n int)
CREATE TRIGGER glyph_out AFTER DELETE ON glyph FOR EACH ROW INSERT INTO twin_log VALUES (ORD(OLD.w))
INSERT INTO glyph VALUES (x'81E0', 1), (x'8790', 2)
DELETE FROM glyph WHERE n = 2

@section rows with a DECIMAL variable
CREATE TABLE counted (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE PROCEDURE compare_rows(x decimal(24,10)) SELECT (x, 1) = ('12345678901234', 1) a,
  ROW(1, '12345678901234') < ROW(1, x) b, (1, (x, 2)) <=> (1, ('12345678901234', 2)) c,
  (x, 1) IN (('12345678901234', 1)) d, (x, 1) IN (('12345678901234', 1), ('2', 2)) e, COUNT(*) FROM counted
CALL compare_rows(12345678901234.0000000001)

@section names in writes
CREATE TABLE bin (id int PRIMARY KEY, v int, secret int, raw varbinary(3) NOT NULL DEFAULT '') /*!999999 SHARD BY (id) */
CREATE TABLE lid (id int PRIMARY KEY, v int, secret int)
CREATE TABLE bin_log (id int)
CREATE TRIGGER bin_in AFTER INSERT ON bin FOR EACH ROW INSERT INTO bin_log VALUES (LENGTH(NEW.raw))
CREATE TRIGGER bin_up AFTER UPDATE ON bin FOR EACH ROW INSERT INTO bin_log VALUES (OLD.id)
CREATE VIEW bins AS SELECT id AS n, v FROM bin WHERE secret = 0
CREATE VIEW covered AS SELECT id, v FROM bin WHERE id IN (SELECT id FROM lid)
INSERT INTO bin (id, v, secret) VALUES (1, 1, 0), (2, 2, 1), (4, 4, 0)
INSERT INTO lid VALUES (1, 1, 7), (2, 4, 7)
@refused UPDATE bins NATURAL JOIN lid SET bins.v = 9
UPDATE bin SET v = 1 WHERE id = 1 AND v < 0 XOR 1
UPDATE bin SET v = 3 WHERE 1 BETWEEN 0 AND id = 1
UPDATE bin SET v = 4 WHERE id = 1 IS FALSE
UPDATE bins SET v = 8 WHERE /*!50000 n = 1 OR */ n = 2
UPDATE bins SET v = (SELECT MAX(id) FROM lid HAVING MAX(id) > n)
UPDATE bins SET v = (SELECT id FROM lid ORDER BY ABS(id - n) LIMIT 1)
@refused INSERT INTO bins VALUES (4, 0) ON DUPLICATE KEY UPDATE v = (SELECT COUNT(*) FROM lid AS bin WHERE bin.id < n)
@refused INSERT INTO bins SELECT 4, 0 FROM lid AS bin WHERE id = 1 ON DUPLICATE KEY UPDATE bins.v = n
@refused INSERT INTO bins VALUES (4, 0) ON DUPLICATE KEY UPDATE bin.secret = 5
@refused INSERT INTO bins VALUES (4, 0) ON DUPLICATE KEY UPDATE secret = 6
UPDATE bin SET v = 0, secret = 0
CREATE VIEW ranked AS SELECT id, v, secret, 1 AS one, v + 1 AS more FROM bin
UPDATE ranked SET v = 7, secret = more
@refused UPDATE ranked SET v = 0 ORDER BY one, id DESC LIMIT 1
@refused UPDATE bin SET v = 0 ORDER BY +1, id DESC LIMIT 1
@refused UPDATE bin SET v = 0 ORDER BY -(-1), id DESC LIMIT 1
@refused UPDATE bin SET id = id + 20, v = _rowid
@refused INSERT INTO bin (id) VALUES (1) ON DUPLICATE KEY UPDATE v = VALUES(_rowid)
@refused INSERT INTO bin (id) VALUES (1) ON DUPLICATE KEY UPDATE id = 30, v = (SELECT _rowid)
CREATE TEMPORARY TABLE lid (id int)
INSERT INTO lid VALUES (4)
@refused UPDATE covered SET v = 10
DROP TEMPORARY TABLE lid
UPDATE covered SET v = 10
INSERT INTO bins (n, v) SELECT bin.id + 10, v FROM bin

@section rows that a server adds or changes
@mariadb CREATE TABLE lease_log (id int) /*!999999 SHARD BY (id) */
@mariadb CREATE FUNCTION leases() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM lease_log)
@mariadb CREATE TABLE shifted (id int PRIMARY KEY, v int)
@mariadb INSERT INTO shifted VALUES (1, 77)
@mariadb CREATE TRIGGER shifts BEFORE INSERT ON shifted FOR EACH ROW SET NEW.id = NEW.id + 100
@mariadb @refused INSERT INTO shifted VALUES (1, leases()) RETURNING id, v
@mariadb CREATE TABLE lease (id int AUTO_INCREMENT PRIMARY KEY, v int, s date, e date, PERIOD FOR p(s, e))
@mariadb CREATE TRIGGER lease_in AFTER INSERT ON lease FOR EACH ROW INSERT INTO lease_log VALUES (NEW.id)
@mariadb CREATE TRIGGER lease_up AFTER UPDATE ON lease FOR EACH ROW INSERT INTO lease_log VALUES (-OLD.id)
@mariadb INSERT INTO lease VALUES (1, 0, '2020-01-01', '2030-01-01')
@mariadb @refused UPDATE lease FOR PORTION OF p FROM '2021-01-01' TO '2025-01-01' SET v = 1 WHERE id = 1
@mariadb @refused DELETE FROM lease FOR PORTION OF p FROM '2022-01-01' TO '2023-01-01'
@mariadb CREATE PROCEDURE cut() DELETE FROM lease FOR PORTION OF p FROM '2022-01-01' TO '2023-01-01'
@mariadb @refused CALL cut()
@mariadb @refused DELETE FROM lease FOR /*M!100400 PORTION */ OF p FROM '2022-01-01' TO '2023-01-01'

@section control flow
CREATE TABLE n (id int PRIMARY KEY, v int, s varchar(10)) /*!999999 SHARD BY (id) */
INSERT INTO n VALUES (1, 10, 'a'), (4, 40, 'B'), (6, NULL, 'b')
CREATE PROCEDURE flow(k int) BEGIN DECLARE i, total int DEFAULT 0;
  outer_loop: WHILE i < k DO SET i = i + 1; IF i = 2 THEN ITERATE outer_loop; END IF;
  REPEAT SET total = total + i; UNTIL total > 3 END REPEAT;
  CASE i WHEN 1 THEN INSERT INTO n VALUES (100 + k, total, 'x'); WHEN 3 THEN LEAVE outer_loop; END CASE; END WHILE;
  CASE (SELECT COUNT(*) FROM n) WHEN 4 THEN SELECT 'four', i, total; WHEN 5 THEN SELECT 'five'; END CASE; END
CALL flow(5)
CALL flow(1)
CALL flow(2)
CALL flow()
CREATE PROCEDURE handled() BEGIN DECLARE x int DEFAULT 7; DECLARE code char(5); DECLARE number int;
  DECLARE duplicate CONDITION FOR 1062;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
  GET DIAGNOSTICS CONDITION 1 code = RETURNED_SQLSTATE, number = MYSQL_ERRNO; SELECT code, number, x; END;
  BEGIN DECLARE CONTINUE HANDLER FOR duplicate SET @duplicates = IFNULL(@duplicates, 0) + 1;
  INSERT INTO n VALUES (4, 0, ''); INSERT INTO n VALUES (2, 0, ''); END;
  BEGIN DECLARE CONTINUE HANDLER FOR NOT FOUND SET x = x + 1; SELECT v INTO x FROM n WHERE v = -1; END;
  SELECT x; SELECT v INTO x FROM n WHERE id IN (1, 4) ORDER BY id; SELECT 'unreachable'; END
CALL handled()
SELECT @duplicates
CREATE PROCEDURE transfer(a int, b int, amount int) BEGIN
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL SET MYSQL_ERRNO = 5001; END;
  START TRANSACTION; UPDATE n SET v = v + amount WHERE id = b; UPDATE n SET v = v - amount WHERE id = a AND v >= amount;
  IF ROW_COUNT() = 0 THEN SIGNAL SQLSTATE '45001' SET MESSAGE_TEXT = 'not enough'; END IF; COMMIT; END
CALL transfer(4, 1, 15)
CALL transfer(4, 1, 500) /* and */
GET DIAGNOSTICS CONDITION 1 @text = MESSAGE_TEXT
SELECT @text
CREATE PROCEDURE depth(k int, INOUT total int) IF k > 0 THEN
  SET total = total + (SELECT COUNT(*) FROM n); CALL depth(k - 1, total); END IF
SET @total = 0
CALL depth(2, @total)
SET max_sp_recursion_depth = 5
CALL depth(3, @total)
CALL depth(1, 5)
PREPARE s FROM 'CALL depth(?, ?)'
SET @k = 1
EXECUTE s USING @k, @total
SELECT @total
CREATE PROCEDURE dynamic(c varchar(10)) BEGIN SET @q = CONCAT('SELECT MAX(', c, ') FROM n');
  PREPARE q FROM @q; EXECUTE q; DEALLOCATE PREPARE q; END
CALL dynamic('v')
CALL dynamic('missing')
CREATE PROCEDURE scratch() BEGIN CREATE TEMPORARY TABLE kept (id int, v int); INSERT INTO kept SELECT id, v FROM n;
  DELETE FROM kept WHERE v IS NULL; END
CALL scratch()
SELECT * FROM kept ORDER BY id
CREATE PROCEDURE migrate() BEGIN
  IF NOT EXISTS (SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = 'n'
  AND column_name = 'w') THEN ALTER TABLE n ADD COLUMN w int; UPDATE n SET w = v * 2; END IF; END
CALL migrate()
CALL migrate()
@mariadb BEGIN NOT ATOMIC DECLARE c int; SELECT COUNT(*) INTO c FROM n; SELECT c; END
@refused CREATE PROCEDURE distributed() BEGIN XA START 'a'; SELECT COUNT(*) FROM n; END

@section types
CREATE TABLE typed (id int PRIMARY KEY, f float, d double, m decimal(6,2), at datetime(3), e enum('x','y'), b bit(3),
  j json, l varchar(5) CHARSET latin1, bin varchar(5) COLLATE utf8mb4_bin, u bigint unsigned) /*!999999 SHARD BY (id) */
INSERT INTO typed VALUES (1, 1234567.9, 0.1, 1.25, '2024-02-29 10:00:00.5', 'y', 5, '{"a": 1.5}', 'é', 'a', 0),
  (4, 0.1, 1e300, -3, NULL, NULL, NULL, NULL, NULL, 'A', 18446744073709551615)
CREATE PROCEDURE copy() BEGIN DECLARE done int DEFAULT 0; DECLARE vid int; DECLARE vf float; DECLARE vd double;
  DECLARE vm decimal(6,2); DECLARE vat datetime(3); DECLARE ve enum('x','y'); DECLARE vb bit(3); DECLARE vj json;
  DECLARE vl varchar(5) CHARSET latin1; DECLARE vbin varchar(5); DECLARE vu bigint unsigned;
  DECLARE c CURSOR FOR SELECT * FROM typed ORDER BY id DESC; DECLARE EXIT HANDLER FOR NOT FOUND BEGIN END;
  OPEN c; LOOP FETCH c INTO vid, vf, vd, vm, vat, ve, vb, vj, vl, vbin, vu;
  SELECT vf, vd, vm, vat, ve, ve + 0, vb, vj, vl, HEX(vl), vu, vf + 0e0;
  SELECT COUNT(*) FROM typed WHERE bin = vbin AND id < 10;
  INSERT INTO typed VALUES (vid + 10, vf, vd, vm, vat, ve, vb, vj, vl, vbin, vu); END LOOP; END
CALL copy()
SELECT id, f + 0e0 FROM typed ORDER BY id
CREATE PROCEDURE conversions() BEGIN DECLARE wide decimal(20,10); DECLARE s varchar(40); DECLARE i tinyint;
  DECLARE day date; DECLARE dbl double; DECLARE u int unsigned DEFAULT 1;
  DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN GET DIAGNOSTICS CONDITION 1 @n = MYSQL_ERRNO; SELECT @n, i, s; END;
  SET wide = 1/3, s = 2/3; SELECT wide, s;
  SELECT AVG(id) / 7, MAX(at), MAX(f) INTO wide, day, dbl FROM typed; SELECT wide, day, dbl;
  SELECT e INTO i FROM typed WHERE id = 1; SELECT i;
  SET i = 2.5; SET s = i; SELECT i, s; SET i = 300; SET i = 'x'; SET i = 1/0; SET s = REPEAT('a', 41); SET i = u - 2;
  SET i = x'41'; SELECT i, s IS NULL, 'A' = CONCAT('a'); END
CALL conversions()
SET sql_mode = ''
CALL conversions()
CREATE PROCEDURE lenient() BEGIN DECLARE i tinyint; SET i = 1000; SET @i = i; SET i = '1x';
  SELECT COUNT(*) * 100 INTO i FROM typed; END
SET sql_mode = DEFAULT
CALL lenient() /* and */
GET DIAGNOSTICS CONDITION 1 @n = MYSQL_ERRNO
SELECT @n
SELECT @i, @@sql_mode = @@global.sql_mode
SET NAMES latin1
CALL copy()

@section functions
CREATE TABLE item (id int PRIMARY KEY, grp int, price decimal(6,2), code varchar(8)) /*!999999 SHARD BY (id) */
CREATE TABLE grp (id int PRIMARY KEY, total decimal(8,2))
CREATE TABLE counter (n int NOT NULL)
INSERT INTO counter VALUES (100)
INSERT INTO grp (id) VALUES (1), (2), (3)
INSERT INTO item VALUES (1, 1, 1.5, 'a'), (4, 1, 2.5, 'B'), (2, 2, 7, 'c'), (6, NULL, 1, NULL)
CREATE FUNCTION total_of(g int) RETURNS decimal(8,2) READS SQL DATA RETURN (SELECT SUM(price) FROM item WHERE grp = g)
CREATE FUNCTION codes(c varchar(8)) RETURNS varchar(30) READS SQL DATA BEGIN DECLARE r varchar(30);
  IF c = 'c' THEN SIGNAL SQLSTATE '45000'; END IF;
  SELECT GROUP_CONCAT(code ORDER BY id) INTO r FROM item WHERE code >= c; RETURN r; END
CREATE FUNCTION next_id() RETURNS int MODIFIES SQL DATA BEGIN UPDATE counter SET n = n + 1;
  RETURN (SELECT n FROM counter) + (SELECT COUNT(*) FROM item WHERE id < 0); END
CREATE FUNCTION silent(k int) RETURNS int READS SQL DATA BEGIN IF k > (SELECT COUNT(*) FROM item) THEN RETURN 1; END IF; END
CREATE VIEW totals AS SELECT id, total_of(id) AS total FROM grp
SELECT id, total_of(grp), price / total_of(grp) FROM item ORDER BY id
@exec SELECT total_of(grp) AS t, COUNT(*) FROM item GROUP BY t ORDER BY t
SELECT grp, total_of(MAX(grp)) FROM item GROUP BY grp HAVING total_of(grp) > 5
SELECT id FROM grp WHERE EXISTS (SELECT 1 FROM item WHERE price * 2 > total_of(grp.id)) ORDER BY id
SELECT total_of(total_of(id) - 3) FROM grp ORDER BY id
SELECT * FROM totals WHERE total > 1 ORDER BY id
SELECT code, codes(code), codes(code) = codes(UPPER(code)) FROM item WHERE id <> 2 ORDER BY id
SELECT IF(code = 'c', '-', codes(code)) FROM item ORDER BY id
SELECT codes(code) FROM item WHERE id = 2
CREATE TABLE word (w varchar(30) COLLATE utf8mb4_unicode_ci)
INSERT INTO word VALUES ('C,B')
SELECT CONCAT(w, codes('b')) FROM word WHERE w = codes('b') AND codes(w) IS NULL
SELECT silent(9), IF(FALSE, silent(0), 2)
SELECT silent(0)
SET @t = total_of(1), @id = next_id()
DO next_id()
SELECT @t, @id, next_id(), next_id() + next_id(), IF(@id < 0, next_id(), 0)
SELECT next_id(), silent(0)
UPDATE grp SET total = total_of(id) WHERE total_of(id) IS NOT NULL
INSERT INTO item VALUES (next_id(), 3, total_of(3), 'n'), (next_id(), 3, total_of(3), 'm')
UPDATE item SET price = total_of(grp), code = next_id() WHERE grp = 1 ORDER BY id
INSERT INTO grp SELECT id + 10, total_of(grp) FROM item WHERE id < 10 ORDER BY id
DELETE FROM grp WHERE total_of(id) IS NULL
CREATE TABLE summary AS SELECT id, total_of(id) AS t FROM grp
SELECT * FROM summary ORDER BY id
@refused SELECT next_id() FROM item
@refused DELETE FROM item WHERE price < total_of(grp)

@section triggers
CREATE TABLE account (id int AUTO_INCREMENT PRIMARY KEY, email varchar(20) NOT NULL, region int NOT NULL, visits int DEFAULT 1,
  twice int AS (visits * 2), UNIQUE KEY (email)) /*!999999 SHARD BY (region) */
CREATE TABLE trail (id int AUTO_INCREMENT PRIMARY KEY, what varchar(60)) /*!999999 SHARD BY (id) */
CREATE TRIGGER account_new BEFORE INSERT ON account FOR EACH ROW
  SET NEW.email = LOWER(NEW.email), NEW.region = IFNULL(NEW.region, LENGTH(NEW.email))
CREATE TRIGGER account_in AFTER INSERT ON account FOR EACH ROW
  INSERT INTO trail (what) VALUES (CONCAT_WS(' ', 'in', NEW.id, NEW.email, NEW.region, NEW.visits, NEW.twice))
CREATE TRIGGER account_change BEFORE UPDATE ON account FOR EACH ROW IF NEW.visits > 5 THEN SET NEW.region = 4; END IF
CREATE TRIGGER account_up AFTER UPDATE ON account FOR EACH ROW
  INSERT INTO trail (what) VALUES (CONCAT_WS(' ', 'up', OLD.id, OLD.visits, NEW.visits, NEW.region, NEW.twice))
CREATE TRIGGER account_out AFTER DELETE ON account FOR EACH ROW
  INSERT INTO trail (what) VALUES (CONCAT_WS(' ', 'out', OLD.id, (SELECT COUNT(*) FROM account)))
INSERT INTO account (email) VALUES ('A'), ('Bbbb'), (CONCAT('c', 'C')) /* and */
SELECT LAST_INSERT_ID(), ROW_COUNT()
@exec INSERT INTO account SET email = 'D', region = 6, visits = DEFAULT
INSERT INTO account (email, visits, region) SELECT CONCAT(email, 'X'), id, 7 FROM account WHERE id < 3 ORDER BY id
UPDATE account SET visits = visits + 3, email = CONCAT(email, visits) WHERE id < 7 ORDER BY id
UPDATE account SET visits = visits * 2 ORDER BY id DESC LIMIT 3
UPDATE account SET visits = visits WHERE id = 1
UPDATE account SET email = 'same' ORDER BY id
UPDATE account SET email = 'same' WHERE id = 1
INSERT IGNORE INTO account (id, email) VALUES (1, 'q'), (20, 'SAME'), (21, 'r')
@mysql INSERT INTO account (id, email, visits) VALUES (23, 'Same', 9), (24, 'u', 1), (21, 'v', 0) AS new
  ON DUPLICATE KEY UPDATE visits = account.visits + new.visits
@mariadb INSERT INTO account (id, email, visits) VALUES (23, 'Same', 9), (24, 'u', 1), (21, 'v', 0)
  ON DUPLICATE KEY UPDATE visits = visits + VALUES(visits)
REPLACE INTO account (id, email) VALUES (21, 'same'), (25, 'w')
DELETE a FROM account a JOIN trail t ON t.id = a.id WHERE a.id = 2
CREATE TABLE chosen (id int PRIMARY KEY)
INSERT INTO chosen VALUES (3), (4)
UPDATE account JOIN chosen USING (id) SET visits = chosen.id WHERE id = 3
DELETE a FROM account a JOIN chosen c ON c.id = a.id WHERE a.id = 4
SET sql_safe_updates = 1
DELETE FROM account
DELETE FROM account WHERE id = 24
SET sql_safe_updates = 0
DELETE FROM account ORDER BY id
CREATE TABLE line (id int PRIMARY KEY, v int) /*!999999 SHARD BY (id) */
CREATE TRIGGER line_new BEFORE INSERT ON line FOR EACH ROW
  SET NEW.v = NEW.v + (SELECT COUNT(*) FROM line), @last = NEW.id
SET @last = 0
INSERT INTO line VALUES (1, @last), (4, @last), (6, @last)
CREATE TRIGGER line_up AFTER UPDATE ON line FOR EACH ROW INSERT INTO trail (what) VALUES (CONCAT(OLD.id, '>', NEW.id))
@mariadb UPDATE IGNORE line SET id = 4 ORDER BY id
@mariadb INSERT IGNORE INTO line VALUES (1, 0) ON DUPLICATE KEY UPDATE id = 4
-- The failures use up different numbers of the IDs of trail, so they come last.
INSERT INTO account (id, email) VALUES (30, 'y'), (31, 'z')
INSERT INTO account (id, email) VALUES (22, 's'), (30, 't')
@mariadb @refused UPDATE IGNORE account SET email = 'same' ORDER BY id

@section cascades fire no trigger
CREATE TABLE project (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE task (id int PRIMARY KEY, project int, up int, FOREIGN KEY (project) REFERENCES project (id) ON DELETE CASCADE,
  FOREIGN KEY (up) REFERENCES task (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
CREATE TABLE removed (id int AUTO_INCREMENT PRIMARY KEY, what int)
CREATE TRIGGER task_gone BEFORE DELETE ON task FOR EACH ROW INSERT INTO removed (what) VALUES (OLD.id)
INSERT INTO project VALUES (1), (4)
INSERT INTO task VALUES (1, 1, NULL), (4, 1, 1), (2, 4, NULL), (6, 4, 2), (7, 4, NULL)
DELETE FROM project WHERE id = 1
DELETE FROM task WHERE id > 0

@section effects happen once
CREATE TABLE e (id int PRIMARY KEY, v int, w int) /*!999999 SHARD BY (id) */
CREATE TABLE tally (id int PRIMARY KEY, n int)
INSERT INTO e VALUES (1, 1, 10), (4, 4, 40), (6, 6, 60)
INSERT INTO tally VALUES (1, 0)
CREATE FUNCTION rows_of_e() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM e)
CREATE FUNCTION tallied() RETURNS int READS SQL DATA RETURN (SELECT n FROM tally)
CREATE FUNCTION tick() RETURNS int READS SQL DATA BEGIN UPDATE tally SET n = n + 1; RETURN 1; END
CREATE FUNCTION raise_all() RETURNS int DETERMINISTIC BEGIN UPDATE e SET w = w + 1; RETURN 1; END
CREATE PROCEDURE once() BEGIN DECLARE x int DEFAULT rows_of_e(); DECLARE y double;
  SELECT a INTO x FROM (SELECT tick() a) d;
  SET @i = 0; SELECT a INTO x FROM (SELECT @i := @i + 1 a) d;
  SELECT a / 4 INTO y FROM (SELECT @i := @i + 1 a) d; SELECT x, y, @i, n FROM tally; DO 0; END
@mysql CALL once()
@refused SHOW TABLES WHERE rows_of_e() = 3
@refused SHOW INDEX FROM tally WHERE raise_all()
@refused EXPLAIN SELECT * FROM tally WHERE id = raise_all()
CREATE PROCEDURE listed() SHOW TABLES WHERE rows_of_e() = 3
@refused CALL listed()
CREATE TRIGGER e_up AFTER UPDATE ON e FOR EACH ROW UPDATE tally SET n = n + 1
@refused UPDATE e SET v = 100 WHERE tallied() < 3
SET @r = 0
@refused UPDATE e SET v = (@r := @r + 1) WHERE @r < 2
SET @r = 0, @least = 2
UPDATE e SET v = 0 * @r + id + 1 WHERE id > @least
UPDATE e SET v = MAX(w)
@mariadb SET sql_mode = 'SIMULTANEOUS_ASSIGNMENT'
UPDATE e SET v = w, w = v
INSERT INTO e VALUES (1, 0, 0) ON DUPLICATE KEY UPDATE v = w + 1, w = v
SET sql_mode = DEFAULT
CREATE TABLE accent (id int PRIMARY KEY, e enum('a', 'é')) /*!999999 SHARD BY (id) */
CREATE TRIGGER accent_in AFTER INSERT ON accent FOR EACH ROW UPDATE tally SET n = n + LENGTH(NEW.e)
SET NAMES latin1
INSERT IGNORE INTO accent VALUES (1, _latin1 x'e9'), (4, 2)
SET NAMES utf8mb4
@mariadb CREATE TABLE flat (id int PRIMARY KEY, v int) ENGINE=MyISAM
@mariadb INSERT INTO flat VALUES (1, 1)
@mariadb CREATE TRIGGER flat_up AFTER UPDATE ON flat FOR EACH ROW SET @rows = rows_of_e()
SET sql_safe_updates = 1
@mariadb @refused UPDATE flat SET v = v + 1 WHERE id IN (1, 2)
@mariadb UPDATE flat SET v = v + 1 WHERE id = 1

@section two minus signs
CREATE TABLE dash (id int PRIMARY KEY, a int) /*!999999 SHARD BY (id) */
CREATE TABLE dash_log (n int)
CREATE TRIGGER dash_up AFTER UPDATE ON dash FOR EACH ROW INSERT INTO dash_log VALUES (1--NEW.id)
CREATE FUNCTION dash_count() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM dash)
CREATE PROCEDURE dash_add(k int) UPDATE dash SET a = a--k WHERE id = 1
CREATE VIEW dash_view AS SELECT id, a FROM dash
INSERT INTO dash VALUES (1, 10), (4, 20)
UPDATE dash SET a = a--/*!1*/ WHERE id = 1
UPDATE dash SET a = a---/* c */1 /*!50000 WHERE id = 1 */
SET @dash = 5--/*!1*/+2
SELECT @dash
CALL dash_add(3)
CALL dash_add(-5)
SELECT 5--dash_count() AS n, 5---dash_count() AS m
UPDATE dash_view SET a = 1--a WHERE id = 4
INSERT INTO dash VALUES (1, 7) ON DUPLICATE KEY UPDATE a = 2--a

@section generated values of a refused row
CREATE TABLE refused (id int AUTO_INCREMENT PRIMARY KEY, u int UNIQUE, v int, twice int AS (u * 2))
CREATE TABLE refused_log (id int, n int) /*!999999 SHARD BY (id) */
CREATE TRIGGER refused_up AFTER UPDATE ON refused FOR EACH ROW INSERT INTO refused_log VALUES (NEW.u, NEW.id)
INSERT INTO refused (u) VALUES (1), (4)
@refused INSERT INTO refused (id, u) VALUES (NULL, 4) ON DUPLICATE KEY UPDATE id = VALUES(id)
@refused INSERT INTO refused (u) VALUES (4) ON DUPLICATE KEY UPDATE v = VALUES(twice)
@mysql @refused INSERT INTO refused (u) VALUES (4) AS n ON DUPLICATE KEY UPDATE v = n.id
@mysql INSERT INTO refused (id, u) VALUES (9, 4) AS n ON DUPLICATE KEY UPDATE id = n.id, v = refused.twice
@mariadb INSERT INTO refused (id, u) VALUES (9, 4) ON DUPLICATE KEY UPDATE id = VALUES(id), v = twice

@section widest DECIMAL
CREATE TABLE widest (id int PRIMARY KEY, price decimal(65,30) NOT NULL, rebate decimal(65,30)) /*!999999 SHARD BY (id) */
CREATE TABLE widest_log (price decimal(65,30), rebate decimal(65,30))
CREATE TRIGGER widest_up AFTER UPDATE ON widest FOR EACH ROW INSERT INTO widest_log VALUES (NEW.price, OLD.rebate)
INSERT INTO widest VALUES (1, 0, 3), (2, 7.5, NULL), (4, 0.000000000000000000000000000001, 0), (6, -2, 1.25)
UPDATE widest SET price = price + 1 WHERE id = 2
UPDATE widest SET price = price * 2
UPDATE widest SET rebate = price - 3 ORDER BY rebate DESC LIMIT 3

@section rows that a join or a cascade could lose
CREATE TABLE lost_log (id int, n int) /*!999999 SHARD BY (id) */
CREATE TABLE lost_owner (id int PRIMARY KEY)
CREATE TABLE lost_item (owner int, n int, FOREIGN KEY (owner) REFERENCES lost_owner (id) ON DELETE SET NULL)
CREATE TRIGGER lost_item_out AFTER DELETE ON lost_item FOR EACH ROW INSERT INTO lost_log VALUES (4, OLD.n)
INSERT INTO lost_owner VALUES (1)
INSERT INTO lost_item VALUES (1, 5)
@refused DELETE o, i FROM lost_owner o STRAIGHT_JOIN lost_item i ON i.owner = o.id
CREATE TABLE lost_bytes (c varchar(4) CHARSET ascii, n int)
CREATE TABLE lost_tree (c varchar(4) CHARSET ascii PRIMARY KEY, n int UNIQUE, up int,
  FOREIGN KEY (up) REFERENCES lost_tree (n))
CREATE TRIGGER lost_bytes_out AFTER DELETE ON lost_bytes FOR EACH ROW INSERT INTO lost_log VALUES (4, OLD.n)
CREATE TRIGGER lost_tree_out AFTER DELETE ON lost_tree FOR EACH ROW INSERT INTO lost_log VALUES (4, OLD.n)
-- MariaDB stores bytes above 127 in such a column, and sends them as question marks.
@mariadb INSERT INTO lost_bytes VALUES (x'e9', 1), ('?', 1), (x'ea', 2)
@mariadb INSERT INTO lost_tree (c, n) VALUES ('a', 1), (x'e9', 2)
DELETE FROM lost_bytes WHERE HEX(c) = 'E9'
SELECT HEX(c) FROM lost_bytes ORDER BY n
DELETE lost_bytes FROM lost_bytes, lost_owner
DELETE IGNORE FROM lost_tree

@section upserts that name their ID
CREATE TABLE orm (id int AUTO_INCREMENT PRIMARY KEY, u int UNIQUE, v int)
CREATE TABLE orm_log (id int, n int) /*!999999 SHARD BY (id) */
CREATE TRIGGER orm_up AFTER UPDATE ON orm FOR EACH ROW INSERT INTO orm_log VALUES (NEW.u, NEW.id)
INSERT INTO orm (u) VALUES (1), (4)
INSERT INTO orm (u) VALUES (4) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), v = 1
SELECT LAST_INSERT_ID()
@mariadb INSERT INTO orm VALUES (1, 1, 5), (20, 6, 6) ON DUPLICATE KEY UPDATE id = VALUES(id), v = VALUES(v)
@mariadb INSERT INTO orm VALUES ('2', 4, 7) ON DUPLICATE KEY UPDATE id = VALUES(id), v = VALUES(v)
@mariadb INSERT INTO orm SELECT 20, 6, 8 ON DUPLICATE KEY UPDATE id = VALUES(id), v = VALUES(v)
@mysql INSERT INTO orm VALUES (1, 1, 5), (20, 6, 6) AS n ON DUPLICATE KEY UPDATE id = n.id, v = n.v

@section ascii keys
CREATE TABLE token (k char(4) CHARSET ascii PRIMARY KEY, b varchar(8) CHARSET ascii COLLATE ascii_bin,
  e enum('x', 'y') CHARSET ascii, n int) /*!999999 SHARD BY (k) */
CREATE TABLE token_log (k varchar(20), b varchar(8) CHARSET ascii, e varchar(4))
CREATE TRIGGER token_in BEFORE INSERT ON token FOR EACH ROW INSERT INTO token_log VALUES (NEW.k, NEW.b, NEW.e)
CREATE TRIGGER token_up AFTER UPDATE ON token FOR EACH ROW INSERT INTO token_log VALUES (OLD.k, NEW.b, NEW.e)
CREATE FUNCTION token_last() RETURNS char(4) CHARSET ascii READS SQL DATA RETURN (SELECT MAX(k) FROM token)
CREATE PROCEDURE token_once() BEGIN DECLARE s varchar(40) CHARSET ascii; SELECT CONCAT(k, @t := 1) INTO s FROM
  (SELECT k FROM token ORDER BY k LIMIT 1) d; SET s = UUID(); SELECT LENGTH(s); END
INSERT INTO token VALUES ('a', 'A', 'x', 1), ('b', '', 'y', 2), ('c', NULL, NULL, 3), (CONCAT('d', 1), 7, 2, 4)
UPDATE token SET b = CONCAT(b, k), n = n + 1
UPDATE token SET b = n * 15 WHERE k = 'A'
INSERT INTO token VALUES ('B', 'q', 'x', 0) ON DUPLICATE KEY UPDATE b = CONCAT(b, 'q')
INSERT INTO token SELECT CONCAT(k, 'z'), b, e, n FROM token ORDER BY k
SELECT n FROM token WHERE k = token_last()
CALL token_once()

@section minus signs before other edits
CREATE TABLE minus (id int PRIMARY KEY, a int) /*!999999 SHARD BY (id) */
CREATE PROCEDURE minus_all(k int, s char(2)) SELECT 1--k, 1-k, 1---k, 1--s, 2--@minus, 3--COUNT(*), 1--SUM(a--k) FROM minus
INSERT INTO minus VALUES (1, 10), (4, 20)
SET @minus = -3
CALL minus_all(-2, '4')
CALL minus_all(NULL, NULL)
SELECT 1--@minus, 1--AVG(a), 1--/*!MAX(a)*/ AS m FROM minus

@section product in a string
CREATE TABLE scaled (id int PRIMARY KEY, n int, s varchar(20)) /*!999999 SHARD BY (id) */
CREATE TABLE scaled_log (s varchar(20))
CREATE TRIGGER scaled_up AFTER UPDATE ON scaled FOR EACH ROW INSERT INTO scaled_log VALUES (NEW.s)
INSERT INTO scaled (id, n) VALUES (1, 2), (4, 3), (6, 0)
UPDATE scaled SET s = n * 1.5
UPDATE scaled SET s = n * 2.50 + 1
UPDATE scaled SET s = 2.0 - n
CREATE PROCEDURE scaled_sum() BEGIN DECLARE t varchar(20); SELECT SUM(CAST(n - 1 AS decimal(4,1))) INTO t FROM scaled
  WHERE id IN (1, 6); SELECT t; SELECT SUM(n * 1.5) INTO t FROM scaled; SELECT t; END
CALL scaled_sum()

@section digits from other queries
CREATE TABLE digit (id int PRIMARY KEY, n int, s varchar(60)) /*!999999 SHARD BY (id) */
CREATE VIEW digit_view AS SELECT id, n / 3 AS q, n * 1.5 AS p FROM digit
CREATE FUNCTION digit_text(t varchar(60)) RETURNS varchar(60) READS SQL DATA RETURN CONCAT(t, (SELECT MIN('') FROM digit))
INSERT INTO digit VALUES (1, 2, ''), (4, 1, ''), (6, 0, '')
CREATE PROCEDURE digit_values() BEGIN DECLARE t varchar(60); DECLARE w decimal(20,12);
  SELECT MIN(n * 1.5) INTO t FROM digit; SELECT t;
  SELECT MIN(COALESCE(n, 0.5)) INTO t FROM digit; SELECT t;
  SELECT x INTO t FROM (SELECT n * 1.5 AS x FROM digit WHERE id = 6) d; SELECT t;
  SELECT q, q INTO t, w FROM digit_view WHERE id = 1; SELECT t, w;
  SELECT SUM(n * 1.5) OVER (ORDER BY id) INTO t FROM digit ORDER BY id DESC LIMIT 1; SELECT t;
  SELECT SUM(n) / 7 INTO t FROM digit GROUP BY id ORDER BY id LIMIT 1; SELECT t;
  SELECT SUM(n * 1.5) INTO t FROM digit WHERE id > 100; SELECT t;
  SET t = -1 * 0.0; SELECT t; SET t = GREATEST(1, 0.25); SELECT t; SET w = 0; SET t = -w; SELECT t; END
CALL digit_values()
CREATE PROCEDURE digit_rows() BEGIN DECLARE t varchar(60); DECLARE k int;
  SELECT n * 5.5 AS a, id INTO t, k FROM digit ORDER BY a DESC LIMIT 1; SELECT t, k;
  SELECT id, n * 5.5 INTO k, t FROM digit ORDER BY 2 DESC LIMIT 1; SELECT t, k;
  SELECT n * 5.5 AS a, CAST(id AS float) + 0 INTO t, k FROM digit HAVING a > '6'; SELECT t, k;
  SELECT n * 5.5 AS a INTO t FROM digit GROUP BY a ORDER BY a DESC LIMIT 1; SELECT t;
  SELECT SUM(n * 5.5) AS a INTO t FROM digit GROUP BY id ORDER BY a DESC LIMIT 1; SELECT t; END
CALL digit_rows()
@mysql CREATE PROCEDURE digit_enclosed() BEGIN DECLARE t varchar(60); DECLARE w decimal(20,12);
  (SELECT n / 3, n / 3 FROM digit WHERE id = 1) INTO t, w; SELECT t, w, COUNT(*) FROM digit; END
@mysql CALL digit_enclosed()
CREATE PROCEDURE digit_star() BEGIN DECLARE k int; DECLARE w, x decimal(20,12);
  SELECT * INTO k, w, x FROM digit_view ORDER BY id LIMIT 1; END
@refused CALL digit_star()
@refused SELECT digit_text(n * 1.5) FROM digit
SELECT digit_text(n * 2), digit_text(COALESCE(s, n)) FROM digit ORDER BY id

@section members in other places
CREATE TABLE member (id int PRIMARY KEY, n int, e enum('3', '1', 'z'), s varchar(9)) /*!999999 SHARD BY (id) */
CREATE TABLE member_log (n int, s varchar(9))
CREATE FUNCTION member_of(k int) RETURNS enum('3', '1', 'z') READS SQL DATA RETURN (SELECT e FROM member WHERE id = k)
CREATE FUNCTION member_int(k int) RETURNS int READS SQL DATA RETURN k + (SELECT MIN(0) FROM member)
INSERT INTO member VALUES (1, 1, '3', '1'), (4, 3, '1', '3'), (6, 2, 'z', '2')
CREATE PROCEDURE member_uses(v enum('3', '1', 'z'), m set('8', '9')) BEGIN DECLARE i int;
  DECLARE c CURSOR FOR SELECT v FROM member;
  INSERT INTO member_log SELECT v, v; INSERT INTO member_log (s, n) SELECT m, m FROM member;
  INSERT INTO member_log SELECT v, v UNION ALL SELECT m, m; INSERT INTO member_log VALUES (IF(1, v, v), 'if');
  SELECT v INTO i FROM member WHERE id = 1; SELECT i; OPEN c; FETCH c INTO i; SELECT i;
  SELECT MIN(id) FROM (SELECT id, n FROM member) d WHERE n = v;
  SELECT MIN(id) FROM (SELECT id, s FROM member) d WHERE s = v;
  SELECT MIN(id) FROM member GROUP BY n HAVING n = v;
  SELECT MIN(id) FROM member WHERE v IN (SELECT s FROM member WHERE id = 4) AND e IN (v, 'z');
  CREATE TEMPORARY TABLE member_tmp (n int, s char(3)); INSERT INTO member_tmp VALUES (v, v);
  SELECT n, s FROM member_tmp WHERE n = v; DROP TEMPORARY TABLE member_tmp;
  SELECT member_int(e) INTO i FROM member WHERE id = 1; SELECT i;
  SELECT member_of(1) INTO i; SELECT i; END
CALL member_uses('3', '9')
CREATE PROCEDURE member_doubts(k int, v enum('3', '1', 'z')) CASE k
  WHEN 1 THEN INSERT INTO member_log SELECT * FROM (SELECT v AS a, v AS b FROM member) d;
  WHEN 2 THEN SELECT MIN(id) FROM member WHERE n IN (SELECT v);
  WHEN 3 THEN SELECT MIN(id) FROM member WHERE v IN (SELECT n FROM member WHERE id = 1);
  WHEN 4 THEN SELECT MIN(id) FROM member WHERE n BETWEEN v AND 2;
  WHEN 5 THEN WITH c AS (SELECT id, n FROM member) SELECT MIN(id) FROM c WHERE n = v;
  WHEN 6 THEN SELECT IF(1, v, v) + 0, NULLIF(v, 'z') + 0, CASE WHEN 1 THEN v END = 1; END CASE
@refused CALL member_doubts(1, '3')
@refused CALL member_doubts(2, '3')
@refused CALL member_doubts(3, '3')
@refused CALL member_doubts(4, '3')
@refused CALL member_doubts(5, '3')
@mysql @refused CALL member_doubts(6, '3')
@mariadb CALL member_doubts(6, '3')
CREATE TRIGGER member_up AFTER UPDATE ON member FOR EACH ROW INSERT INTO member_log SELECT NEW.e, OLD.e
UPDATE member SET n = e WHERE id < 5

@section the hour that repeats
-- Under NO_ZERO_DATE, MySQL itself moves a TIMESTAMP that it copies.
SET sql_mode = 'STRICT_ALL_TABLES'
CREATE TABLE fold (id int PRIMARY KEY, n int, made timestamp(2) NULL DEFAULT CURRENT_TIMESTAMP(2),
  changed timestamp(2) NULL ON UPDATE CURRENT_TIMESTAMP(2), seen timestamp NULL) /*!999999 SHARD BY (id) */
CREATE TABLE fold_log (at timestamp(2) NULL, n int)
CREATE TRIGGER fold_in BEFORE INSERT ON fold FOR EACH ROW BEGIN SET NEW.seen = NOW();
  INSERT INTO fold_log VALUES (NEW.made, 0); END
CREATE TRIGGER fold_up BEFORE UPDATE ON fold FOR EACH ROW
  INSERT INTO fold_log VALUES (NEW.changed, NEW.made <=> OLD.made)
CREATE PROCEDURE fold_uses(k int) BEGIN DECLARE v timestamp(2); SELECT made INTO v FROM fold WHERE id = 1; CASE k
  WHEN 1 THEN SELECT v, CONCAT(v), COUNT(*) FROM fold;
  WHEN 2 THEN SELECT UNIX_TIMESTAMP(v);
  WHEN 3 THEN INSERT INTO fold_log SELECT v, 5;
  WHEN 4 THEN SET v = COALESCE(v); SELECT v; END CASE; END
SET time_zone = 'Europe/Berlin', timestamp = 1729992600.25
INSERT INTO fold (id, n) VALUES (1, 0), (4, 0)
UPDATE fold SET n = 1, seen = NOW() WHERE id > 1
CALL fold_uses(1)
@refused CALL fold_uses(2)
@refused CALL fold_uses(3)
@mysql CALL fold_uses(4)
@mariadb @refused CALL fold_uses(4)
SET timestamp = 1729989000
INSERT INTO fold (id, n) VALUES (2, 0)
SET time_zone = '+00:00'
-- Rows with the same local time must not share one UPDATE.
-- MySQL itself keeps the instant only if the target is the first table of its plan.
CREATE TABLE fold_copy (id int PRIMARY KEY, fold int, made timestamp(2) NULL) /*!999999 SHARD BY (id) */
INSERT INTO fold_copy (id, fold) VALUES (1, 1), (2, 2), (3, 1), (4, 2), (5, 1), (6, 2), (7, 1), (8, 2)
UPDATE fold SET made = IF(id = 1, '2024-10-27 01:30:00', '2024-10-27 00:30:00')
SET time_zone = 'Europe/Berlin'
@mysql UPDATE fold_copy c STRAIGHT_JOIN fold f ON f.id = c.fold SET c.made = f.made
@mariadb @refused UPDATE fold_copy c JOIN fold f ON f.id = c.fold SET c.made = f.made
SET time_zone = '+00:00'
SELECT id, made FROM fold_copy ORDER BY id

@section triggers and the actions of remote keys
CREATE TABLE club (id int PRIMARY KEY, code int UNIQUE)
CREATE TABLE player (id int PRIMARY KEY, club int,
  FOREIGN KEY (club) REFERENCES club (code) ON DELETE CASCADE ON UPDATE CASCADE)
CREATE TABLE goal (id int PRIMARY KEY, player int, club int, FOREIGN KEY (player) REFERENCES player (id) ON DELETE CASCADE,
  FOREIGN KEY (club) REFERENCES club (code) ON DELETE SET NULL ON UPDATE SET NULL) /*!999999 SHARD BY (id) */
CREATE TABLE club_log (n int)
CREATE TRIGGER club_out AFTER DELETE ON club FOR EACH ROW INSERT INTO club_log SELECT COUNT(*) FROM player
INSERT INTO club VALUES (1, 1), (2, 2), (3, 3)
INSERT INTO player VALUES (1, 1), (2, 1), (3, 2)
INSERT INTO goal VALUES (1, 1, 1), (4, 3, 2)
DELETE FROM club WHERE id = 1
CREATE TABLE league (id int PRIMARY KEY)
CREATE TABLE side (id int PRIMARY KEY, league int, FOREIGN KEY (league) REFERENCES league (id)) /*!999999 SHARD BY (id) */
CREATE TRIGGER league_out BEFORE DELETE ON league FOR EACH ROW INSERT INTO club_log VALUES (OLD.id + 100)
INSERT INTO league VALUES (1), (2)
INSERT INTO side VALUES (4, 1)
@refused DELETE IGNORE FROM league
DELETE FROM league WHERE id = 2

@section collations of user variables
CREATE TABLE spelled (id int PRIMARY KEY, l varchar(9) CHARSET latin1 COLLATE latin1_bin,
  c varchar(9) COLLATE utf8mb4_unicode_ci, b varchar(9) COLLATE utf8mb4_bin, n int) /*!999999 SHARD BY (id) */
INSERT INTO spelled VALUES (1, 'a', 'a', 'a', 0), (4, 'A', 'A', 'A', 0)
SET NAMES utf8mb4 COLLATE utf8mb4_general_ci
SET @w = 'a'
SELECT id FROM spelled WHERE l = @w ORDER BY id
UPDATE spelled SET n = n + 1 WHERE l = @w
UPDATE spelled SET n = n + 1 WHERE l LIKE @w
UPDATE spelled SET n = n + 1 WHERE b = @w
UPDATE spelled SET n = n + 1 WHERE c = @w
UPDATE spelled SET c = @w WHERE c = 'x'
SET NAMES utf8mb4 COLLATE utf8mb4_bin
SET @w = 'a'
DELETE FROM spelled WHERE c = @w

@section members and digits in joins, upserts and variables
CREATE TABLE pa (id int PRIMARY KEY, n int, m int, u varchar(60), w varchar(60), e enum('3', '1', 'z'), f set('8', '9'), d decimal(20,12), b bit(8), y year) /*!999999 SHARD BY (id) */
CREATE TABLE pb (id int PRIMARY KEY, k int UNIQUE, n int, u varchar(60), e enum('3', '1', 'z'), f set('8', '9'), d decimal(20,12), fl float) /*!999999 SHARD BY (id) */
CREATE TABLE pl (n int, u varchar(60), d decimal(20,12))
INSERT INTO pa (id, n, m, u, e, f) VALUES (1, 1, 0, '9', '3', '9'), (4, 2, 0, '9', '1', '8,9')
INSERT INTO pb VALUES (6, 1, 1, 'x', '3', '9', 0, 0.1), (2, 4, 2, 'y', '1', '8', 0, 0.1)
@refused UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.u = CONCAT(pa.u), pa.m = FIND_IN_SET(pa.u, pb.f)
UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.n = pa.n + 0, pa.w = pa.n | pb.f
@refused UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.n = pa.n + 0, pa.w = pa.n + pb.e
UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.n = pa.n + 0, pa.m = CONCAT(pa.n, pb.e)
UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.n = pa.n + 0, pa.w = (pa.n = pb.e)
@mysql UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.u = CONCAT(3), pa.m = (pa.u = pb.e)
UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.n = pa.n + 0, pa.m = IF(pa.n, pb.e, 0)
@refused UPDATE pa STRAIGHT_JOIN pb ON pb.k = pa.id SET pa.n = pa.n + 0, pa.w = GREATEST(pa.n * 0, pb.fl)
UPDATE pa JOIN pb ON pb.k = pa.id SET pa.m = COALESCE(pb.e)
UPDATE pa JOIN pb ON pb.k = pa.id SET pa.m = IF(pb.n, pb.e, pb.e)
UPDATE pa JOIN pb ON pb.k = pa.id SET pa.m = pb.e, pa.b = pb.e, pa.y = pb.e, pa.e = pb.e, pa.f = pb.f
UPDATE pa SET m = (SELECT e FROM pb WHERE k = pa.id)
UPDATE pa SET m = (SELECT MAX(e) FROM pb WHERE k = pa.id)
UPDATE pa JOIN pb ON pb.k = pa.id SET pa.w = (pb.n - 1) * 1.5, pa.u = COALESCE(pb.n, 0.5), pa.d = pb.n / 3
UPDATE pa JOIN pb ON pb.k = pa.id SET pa.w = COALESCE(pb.n / 3), pa.u = -(pb.n / 3), pa.d = ABS(pb.n / 3)
INSERT INTO pl SELECT COALESCE(e), n / 3, n / 3 FROM pb ORDER BY id
INSERT INTO pl SELECT e, (n - 1) * 1.5, fl FROM pb ORDER BY id
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE n = COALESCE(VALUES(e), 0) + 0, u = IFNULL(VALUES(f), '') | 0
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE n = IF(1, VALUES(e), e)
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE n = CASE WHEN n THEN VALUES(e) ELSE e END
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE n = NULLIF(VALUES(e), 'z') + 0
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE n = GREATEST(VALUES(e), e) + 0
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE u = TRIM(VALUES(e)) = 1, d = VALUES(e) / 7
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE n = CAST(VALUES(e) AS UNSIGNED)
INSERT INTO pb (id, k, e, f) VALUES (1, 1, '3', '9') ON DUPLICATE KEY UPDATE n = (VALUES(e) = n - n + 1), u = (VALUES(e) = @nothing)
INSERT INTO pb (id, k, fl) VALUES (1, 1, 0.1) ON DUPLICATE KEY UPDATE u = VALUES(fl), d = VALUES(fl)
CREATE PROCEDURE pp(k int, v enum('3', '1', 'z'), s set('8', '9')) BEGIN DECLARE i int; DECLARE t varchar(60); DECLARE w decimal(20,12); DECLARE x enum('1', '3');
  SELECT COUNT(*) INTO i FROM pa; CASE k
  WHEN 1 THEN SELECT CAST(v AS UNSIGNED), CAST(s AS SIGNED), CONVERT(v, SIGNED), HEX(v);
  WHEN 2 THEN SELECT COALESCE(v) + 0, IFNULL(v, 0) + 0;
  WHEN 3 THEN SET i = v; SET w = s; SET x = v; SET @u = v; SELECT i, w, x, @u;
  WHEN 4 THEN CASE v WHEN 1 THEN SELECT 'one'; WHEN 3 THEN SELECT 'three'; END CASE;
  WHEN 5 THEN INSERT INTO pb (id, k) VALUES (6, 1) ON DUPLICATE KEY UPDATE n = v, u = v;
  WHEN 6 THEN UPDATE pa SET m = v, b = v, y = v, d = s, e = v;
  WHEN 7 THEN SELECT MAX(v) + 0, SUM(v), COUNT(DISTINCT v) FROM pa;
  WHEN 8 THEN SET i = (v); SELECT i; SET i = +v; SELECT i;
  WHEN 9 THEN SET i = (SELECT e FROM pa WHERE id = 1); SELECT i; SELECT MAX(e) INTO i FROM pa; SELECT i;
  WHEN 10 THEN SELECT SUBSTRING('abcdef', v), REPEAT('a', s), LEFT('abc', v), ELT(v, 'a', 'b', 'c');
  WHEN 12 THEN SET @q = 1 / 3; SET w = @q; SET t = @q; SELECT w, t;
  WHEN 13 THEN SET t = (SELECT n / 3 FROM pa WHERE id = 1); SET w = (SELECT AVG(n) / 7 FROM pa); SELECT t, w;
  WHEN 14 THEN SELECT n * 5.5 AS a INTO t FROM pa ORDER BY a + 0 DESC LIMIT 1; SELECT t;
  WHEN 15 THEN SELECT n * 5.5 AS a INTO t FROM pa ORDER BY (SELECT a) DESC LIMIT 1; SELECT t;
  WHEN 17 THEN SELECT n * 5.5 AS a INTO t FROM pa ORDER BY +1 DESC LIMIT 1; SELECT t;
  WHEN 18 THEN SELECT n * 5.5 AS a INTO t FROM pa ORDER BY 01 DESC LIMIT 1; SELECT t;
  WHEN 19 THEN SELECT n / 3 AS a INTO w FROM pa HAVING a = 0.3333; SELECT w;
  WHEN 20 THEN SELECT n / 3 INTO t FROM pa GROUP BY n/3 ORDER BY 1 LIMIT 1; SELECT t;
  WHEN 21 THEN INSERT INTO pl SET n = v, u = s; REPLACE INTO pl (n) VALUES ((v));
  WHEN 22 THEN IF v = 1 THEN SELECT 'a'; END IF; IF v IN (1, 5) THEN SELECT 'b'; END IF; SELECT id FROM pa WHERE e = v;
  WHEN 23 THEN SELECT JSON_ARRAY(v), CAST(v AS CHAR) + 0, BINARY v, v LIKE 3, v COLLATE utf8mb4_bin = 1;
  WHEN 24 THEN SELECT (SELECT v) + 0;
  WHEN 25 THEN SELECT (@z := v) + 0;
  END CASE; END
CALL pp(1, '3', '9')
CALL pp(2, '3', '9')
CALL pp(3, '3', '9')
CALL pp(4, '3', '9')
CALL pp(5, '3', '9')
CALL pp(6, '3', '9')
CALL pp(7, '3', '9')
CALL pp(8, '3', '9')
CALL pp(9, '3', '9')
@refused CALL pp(10, '3', '9')
CALL pp(12, '3', '9')
CALL pp(13, '3', '9')
CALL pp(14, '3', '9')
CALL pp(15, '3', '9')
CALL pp(17, '3', '9')
CALL pp(18, '3', '9')
CALL pp(19, '3', '9')
CALL pp(20, '3', '9')
CALL pp(21, '3', '9')
CALL pp(22, '3', '9')
CALL pp(23, '3', '9')
@refused CALL pp(24, '3', '9')
CALL pp(25, '3', '9')

@section calls that commit
CREATE TABLE tc (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE tu (id int PRIMARY KEY)
CREATE PROCEDURE commits(k int) BEGIN INSERT INTO tu VALUES (k); COMMIT; END
BEGIN
INSERT INTO tc VALUES (1), (4)
PREPARE c FROM 'CALL commits(1)'
EXECUTE c
ROLLBACK
BEGIN
INSERT INTO tc VALUES (2), (6)
@exec CALL commits(2)
ROLLBACK
SET autocommit = 0
INSERT INTO tc VALUES (3), (7)
/*!50000 CALL commits(3) */
INSERT INTO tc VALUES (5), (8)
@mariadb SET STATEMENT max_statement_time = 9 FOR CALL commits(4)
@mariadb EXECUTE IMMEDIATE 'CALL commits(5)'
@mariadb BEGIN NOT ATOMIC CALL commits(6); END
CALL missing()
ROLLBACK
SET autocommit = 1

@section operands from another shard
CREATE TABLE qa (id int PRIMARY KEY, n int, m int, u varchar(60), w varchar(60), d decimal(30,12), db double, j json, e enum('b','a','2'), ts datetime(3)) /*!999999 SHARD BY (id) */
CREATE TABLE qb (id int PRIMARY KEY, k int UNIQUE, n int, u varchar(60), ub varchar(60) COLLATE utf8mb4_bin, e enum('3', '1', 'a'), f set('8', '9'), d decimal(10,2), fl float, db double, fx double(8,2), z int(5) zerofill, b bit(8), y year, dt date) /*!999999 SHARD BY (id) */
INSERT INTO qa (id, n, m, u) VALUES (1, 1, 0, '9'), (4, 2, 0, '9')
INSERT INTO qb VALUES (6, 1, 1, 'x', 'x', '3', '9', 0, 0.1, 0.1, 1.5, 7, 65, 2020, '2020-01-02'), (2, 4, 2, 'y', 'y', 'a', '8', 1.5, 0.1, 1e20, 1.5, 7, 66, 2021, '2020-01-03')
-- MariaDB reads the old values here, unless it finds the row by a unique key.
@mysql UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 1, qa.m = qa.n + qb.n
@mysql UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.u = CONCAT('X'), qa.w = CONCAT(qa.u, qb.u)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.u = CONCAT(qa.u), qa.m = (qa.u = qb.ub)
UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.m = 10 + (IF(qa.n, qb.ub, '') = 'X')
UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.m = 20 + (qa.u = qb.u)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.db = CONCAT(qa.n, qb.fl)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.w = CONCAT(qa.n, qb.fl, ' ', qb.db)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.w = CONCAT(qa.n, qb.fx)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.w = CONCAT(qa.n, qb.z)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.w = CONCAT(qa.n, qb.b, qb.y, qb.dt)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.w = IF(qa.n, qb.b, 0)
UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.d = CONCAT(qa.n, COALESCE(qb.n / 3))
UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.w = ROUND(qa.n + COALESCE(qb.n / 3), 7)
UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.w = ROUND(IF(qa.n, COALESCE(qb.n / 3), 0), 7)
UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.j = JSON_ARRAY(qa.n, qb.n > 0)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = qb.z
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = qb.fx
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = qb.db
@refused UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = qb.b
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = COALESCE(qb.fl)
@refused UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = -qb.fl
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = (SELECT fl FROM qb x WHERE x.id = 2)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = COALESCE((qb.n - 1) / 3)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = IF(qb.n = 1, qb.n / 3, 1)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = (SELECT SUM(d) FROM qb x WHERE x.k = qa.id)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.d = IF(qb.n, CONCAT(qb.n / 3), 0)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.d = COALESCE(qb.fl)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.e = qb.e WHERE qa.id = 4
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.e = qb.n
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.ts = qb.dt
@refused UPDATE qa JOIN qb ON qb.k = qa.id SET qa.m = qb.e + 0.5 * qb.f
-- MariaDB adds a note when it rounds a quotient for its own temporary table.
@mariadb UPDATE qa JOIN (SELECT k, n / 4 AS q FROM qb) x ON x.k = qa.id SET qa.d = x.q, qa.w = x.q
@mysql UPDATE qa JOIN (SELECT k, n / 3 AS q, e, fl FROM qb) x ON x.k = qa.id SET qa.d = x.q, qa.w = x.q, qa.db = x.fl
CREATE VIEW qv AS SELECT k, n / 7 AS q, e, COALESCE(fl) AS fl FROM qb
UPDATE qa JOIN qv ON qv.k = qa.id SET qa.d = qv.q
UPDATE qa JOIN qv ON qv.k = qa.id SET qa.d = qv.q * 2
UPDATE qa JOIN qv ON qv.k = qa.id SET qa.d = qv.fl
UPDATE qa JOIN (SELECT k, SUM(d) AS s, AVG(d) AS a, MAX(u) AS u FROM qb GROUP BY k) x ON x.k = qa.id SET qa.n = qa.n + x.s, qa.d = x.a * 3, qa.w = CONCAT(x.u, x.s)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.m = IF(qa.n > qb.fl AND qb.b, qb.z + qa.n, 0), qa.w = IF(qa.n, UPPER(qb.ub), qb.y)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.j = JSON_ARRAY(qa.n, EXISTS (SELECT 1 FROM qb x WHERE x.id = 2), qb.dt, qb.d)
UPDATE qa JOIN qb ON qb.k = qa.id SET qa.w = CASE qb.e WHEN 'a' THEN qb.d * 2 ELSE 'none' END, qa.u = CONCAT(qb.n / 3, qb.z, qb.fx)
@refused UPDATE qa JOIN qv ON qv.k = qa.id SET qa.w = qv.fl
UPDATE qa JOIN qv ON qv.k = qa.id SET qa.w = qv.q
UPDATE qa SET d = (SELECT q FROM qv WHERE k = qa.id)
@refused UPDATE qa JOIN qb ON qb.k = qa.id SET qa.m = IF(qb.n, qb.e, 0) + 0
@refused UPDATE qa JOIN qb ON qb.k = qa.id SET qa.m = 10 + (SELECT e FROM qb x WHERE x.id = 6)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.m = qa.n + IF(qb.n, qb.e, qb.e)
@refused UPDATE qa STRAIGHT_JOIN qb ON qb.k = qa.id SET qa.n = qa.n + 0, qa.m = qa.n | (SELECT e FROM qb x WHERE x.id = 6)

@section operands from the new row
CREATE TABLE ra (id int PRIMARY KEY, k int UNIQUE, n int, u varchar(60), ub varchar(60) COLLATE utf8mb4_bin, f set('8', '9'), fx double(8,2), z int(5) zerofill, b bit(8)) /*!999999 SHARD BY (id) */
INSERT INTO ra VALUES (6, 1, 1, 'x', 'x', '9', 1.5, 7, 65)
-- An assignment to the sharding key makes the gateway run the upsert as an UPDATE.
INSERT INTO ra (id, k, f) VALUES (1, 1, '9') ON DUPLICATE KEY UPDATE id = id + 0, n = 10 + FIND_IN_SET('9', VALUES(f))
@refused INSERT INTO ra (id, k, u) VALUES (1, 1, 'X') ON DUPLICATE KEY UPDATE id = id + 0, n = 20 + (ub = VALUES(u))
@refused INSERT INTO ra (id, k, ub) VALUES (1, 1, 'X') ON DUPLICATE KEY UPDATE id = id + 0, n = 30 + (u = VALUES(ub))
@refused INSERT INTO ra (id, k, fx) VALUES (1, 1, 1.5) ON DUPLICATE KEY UPDATE id = id + 0, u = CONCAT(VALUES(fx))
@refused INSERT INTO ra (id, k, z) VALUES (1, 1, 7) ON DUPLICATE KEY UPDATE id = id + 0, u = CONCAT(VALUES(z))
@refused INSERT INTO ra (id, k, z) VALUES (1, 1, 8) ON DUPLICATE KEY UPDATE id = id + 0, u = VALUES(z)
@refused INSERT INTO ra (id, k, b) VALUES (1, 1, 66) ON DUPLICATE KEY UPDATE id = id + 0, u = CONCAT(VALUES(b)), n = VALUES(b) + 1
INSERT INTO ra (id, k, b, fx, z) VALUES (1, 1, 67, 2.5, 9) ON DUPLICATE KEY UPDATE id = id + 0, b = IF(VALUES(fx) > fx, VALUES(b), b), fx = GREATEST(VALUES(fx), fx), z = z + VALUES(z)
INSERT INTO ra (id, k, u, ub) VALUES (1, 1, 'X', 'Y') ON DUPLICATE KEY UPDATE id = id + 0, ub = IF(VALUES(u) = 'x', VALUES(ub), ub)
CREATE PROCEDURE rp(k int, s set('8', '9'), z int(5) zerofill, fx double(8,2)) BEGIN DECLARE i int; SELECT COUNT(*) INTO i FROM ra; CASE k
  WHEN 1 THEN SELECT FIND_IN_SET('9', s);
  WHEN 2 THEN SELECT CONCAT(z), CONCAT(fx);
  END CASE; END
CALL rp(1, '9', 7, 1.5)
@refused CALL rp(2, '9', 7, 1.5)
CREATE TABLE rb (id int PRIMARY KEY, f set('8','9'), u varchar(9), n int) /*!999999 SHARD BY (id) */
CREATE TRIGGER rbt BEFORE INSERT ON rb FOR EACH ROW SET NEW.n = FIND_IN_SET('9', NEW.f) + (SELECT COUNT(*) FROM ra)
INSERT INTO rb (id, f) VALUES (1, '9')

@section the client in the definition of a column
CREATE TABLE sa (id int PRIMARY KEY, a varchar(200) DEFAULT (USER()))
CREATE TABLE sb (id int PRIMARY KEY, a varchar(200))
INSERT INTO sa VALUES (1, 'x')
INSERT INTO sb VALUES (1, 'x')
@refused SELECT DEFAULT(a) FROM sa
@mariadb @refused INSERT INTO sa VALUES (2, IGNORE)
@mariadb @refused SET STATEMENT max_statement_time = 9 FOR INSERT INTO sa (id) VALUES (3)
@mysql @refused INSERT INTO sa VALUES ROW(4, DEFAULT)
@mariadb @refused ANALYZE INSERT INTO sa (id) VALUES (6)
@refused ALTER TABLE sb ADD b varchar(200) DEFAULT (USER())
@refused CREATE TABLE sc (b varchar(200) DEFAULT (USER())) SELECT 1 AS id
@refused CREATE TEMPORARY TABLE sd (id int, b varchar(200) DEFAULT (USER()))
@mariadb CREATE TABLE se (id int PRIMARY KEY, a varchar(9) DEFAULT @who) /*!999999 SHARD BY (id) */
@mariadb SET @who = 'ann'
@mariadb @refused INSERT INTO se (id) VALUES (1), (4)
@mariadb INSERT INTO se VALUES (1, @who)
@mariadb @refused UPDATE se SET a = DEFAULT
CREATE FUNCTION sq() RETURNS bigint NO SQL RETURN `connection_id`()
SELECT sq() = CONNECTION_ID(), `connection_id`() = CONNECTION_ID()
CREATE PROCEDURE sdyn(q text) BEGIN SET @q = q; PREPARE sp FROM @q; EXECUTE sp; END
CALL sdyn('SELECT LEFT(USER(), 5)')

@section numbers and bytes in JSON documents
CREATE TABLE ja (id int PRIMARY KEY, m decimal(20,2), d double, n decimal(30,18), r text, j json) /*!999999 SHARD BY (id) */
CREATE TABLE jb (id int PRIMARY KEY, f bit(1), u binary(2), l blob, v varbinary(3), g point) /*!999999 SHARD BY (id) */
CREATE TABLE j_log (id int PRIMARY KEY, r text)
CREATE TRIGGER ja_in BEFORE INSERT ON ja FOR EACH ROW BEGIN SET NEW.r = JSON_OBJECT('m', NEW.m, 'd', NEW.d);
  SET NEW.n = JSON_EXTRACT(JSON_ARRAY(1.123456789012345678), '$[0]'); REPLACE INTO j_log VALUES (NEW.id, NEW.r); END
CREATE TRIGGER ja_up AFTER UPDATE ON ja FOR EACH ROW REPLACE INTO j_log VALUES (NEW.id, NEW.r)
INSERT INTO ja (id, m, d) VALUES (1, 19.90, 10e0 / 11), (4, 12345678901234567.89, 1e0 / 70000)
UPDATE ja SET r = JSON_ARRAY(d, m), j = JSON_OBJECT('d', d, 'm', m)
UPDATE ja SET r = j
CREATE PROCEDURE j_read(OUT o text) BEGIN DECLARE v text; DECLARE w blob; DECLARE c CURSOR FOR SELECT j FROM ja ORDER BY id;
  SELECT j, j, r COLLATE utf8mb4_bin INTO v, @j, @r FROM ja WHERE m < 100; OPEN c; FETCH c INTO w; SET o = JSON_ARRAY(1.50);
  SELECT v, w, @j, COLLATION(@j), COLLATION(@r); END
CALL j_read(@o)
SELECT @o
@mysql CREATE FUNCTION j_text(j json) RETURNS text READS SQL DATA RETURN CONCAT(j, (SELECT COUNT(*) FROM ja))
@mysql SELECT id, j_text(j), j_text(j->'$.m'), j_text(CONCAT('[', id, '.50]')) FROM ja ORDER BY id
@mysql SELECT j_text(JSON_ARRAY(m, d, 2.0, 2e0, 1e-20, 0.00001, 0.00001e0, 1e15, ~0, -0e0, JSON_OBJECT('n', n))) FROM ja ORDER BY id
@mysql SELECT j_text(j), COUNT(*) FROM ja GROUP BY j_text(j) ORDER BY 1
@mysql SELECT j_text(JSON_ARRAYAGG(m)) FROM ja WHERE id = 1
@mysql WITH q AS (SELECT * FROM ja) SELECT j_text(JSON_ARRAY(id, j_text(j))), j_text(JSON_ARRAY(ROW_NUMBER() OVER (ORDER BY id))) FROM q ORDER BY id
CREATE FUNCTION j_word(s text) RETURNS text READS SQL DATA RETURN CONCAT(LEFT(s, 1), (SELECT COUNT(*) FROM ja))
SELECT j_word(r), COUNT(*) FROM ja GROUP BY j_word(r) ORDER BY j_word(r)
@mysql CREATE TRIGGER jb_in AFTER INSERT ON jb FOR EACH ROW
  REPLACE INTO j_log VALUES (NEW.id, JSON_SET(JSON_ARRAY(NEW.f, NEW.u, NEW.l, NEW.v, NEW.g, IF(NEW.id > 0, NEW.f, NULL), IFNULL(NEW.u, NEW.u), IFNULL(NEW.f, 0)), '$[9]', NEW.f))
INSERT INTO jb VALUES (2, 1, 'a', REPEAT('b', 100), 'c', POINT(1, 2)), (6, 0, NULL, '', NULL, NULL)

@section a failed statement undoes its functions
CREATE TABLE fa (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE fh (id int PRIMARY KEY)
CREATE FUNCTION fa_add(n int) RETURNS int DETERMINISTIC MODIFIES SQL DATA BEGIN INSERT INTO fa VALUES (n), (n + 3); RETURN 1000; END
CREATE FUNCTION fh_add(n int) RETURNS int DETERMINISTIC MODIFIES SQL DATA BEGIN INSERT INTO fh VALUES (n); RETURN 1000; END
CREATE FUNCTION fa_word() RETURNS varchar(9) READS SQL DATA RETURN (SELECT CONCAT('abc', COUNT(*)) FROM fa)
CREATE PROCEDURE fa_tiny(a tinyint) INSERT INTO fa VALUES (50), (51)
CREATE PROCEDURE fa_twice(a int, b int) BEGIN INSERT INTO fa VALUES (a + b); INSERT INTO fa VALUES (a + b); END
@plain CALL fa_tiny(fa_add(1))
@plain CALL fa_twice(fa_add(1), fa_add(1))
@plain CALL fa_twice(fa_add(1), fa_add(2))
@plain SET @a = fh_add(1), @b = fh_add(1)
@plain SET @a = fa_add(11), @b = fa_add(11)
@plain SET sql_mode = CONCAT('x', fa_add(11))
@mysql @plain DO fh_add(1), fa_add(11), fh_add(1)
@plain SET @a = fh_add(2), @b = fa_add(21)
BEGIN
@plain INSERT INTO fh VALUES (7)
@plain SET @a = fh_add(1), @b = fa_add(11), @c = fa_add(11)
@plain DO fh_add(3), fa_add(31)
COMMIT
@mariadb PREPARE fa_two FROM 'SELECT ?, ?'
@mariadb @plain EXECUTE fa_two USING fa_add(71), fa_add(71)
CREATE FUNCTION fa_next(n int) RETURNS int DETERMINISTIC RETURN n + 1
SET TRANSACTION READ ONLY
SET @a = fa_next(1), @b = 2
BEGIN
@plain INSERT INTO fh VALUES (8)
COMMIT
@mysql CREATE VIEW fh_added AS SELECT fh_add(4) AS x
@mariadb CREATE VIEW fh_added AS SELECT 1000 AS x
CREATE PROCEDURE fa_goes_on() BEGIN DECLARE s tinyint; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @errors = @errors + 1;
  SET @errors = 0; SELECT COUNT(*) INTO s FROM fa; SELECT x INTO s FROM fh_added; DO fa_add(41), fa_add(41); CALL fa_tiny(fa_add(61));
  SET s = fa_word() + 1; SELECT s, @errors; END
CALL fa_goes_on()

@section long strings in the gateway's derived tables
CREATE TABLE la (id int PRIMARY KEY, d double, s varchar(10), at timestamp NULL) /*!999999 SHARD BY (id) */
CREATE TABLE lb (id int PRIMARY KEY, t text, b blob, at timestamp NULL) /*!999999 SHARD BY (id) */
CREATE TABLE l_log (id int PRIMARY KEY, t text)
CREATE VIEW l_view AS SELECT id, REPLACE(s, ',', ', ') AS r, CONCAT(d) AS c, at FROM la
CREATE TRIGGER la_in AFTER INSERT ON la FOR EACH ROW REPLACE INTO l_log VALUES (NEW.id, CONCAT_WS('|', NEW.d, CAST(NEW.d AS CHAR)))
CREATE TRIGGER la_up AFTER UPDATE ON la FOR EACH ROW REPLACE INTO l_log VALUES (NEW.id, NEW.d)
CREATE TRIGGER lb_in AFTER INSERT ON lb FOR EACH ROW REPLACE INTO l_log VALUES (NEW.id, NEW.t)
CREATE TRIGGER lb_up AFTER UPDATE ON lb FOR EACH ROW REPLACE INTO l_log VALUES (NEW.id, NEW.t)
INSERT INTO la VALUES (1, -1.2345678901234568e-15, 'a,b,c,d,e,', '2020-01-01'), (4, -1e0 / 7000, ',,,,,,,,,,', NULL)
UPDATE la SET at = NULL
CREATE PROCEDURE l_read() BEGIN DECLARE v, u text; DECLARE b blob; DECLARE i int; DECLARE t timestamp;
  SELECT r, c INTO v, b FROM l_view WHERE id = 1 HAVING r > '' ORDER BY r; SET u = (SELECT r FROM l_view WHERE id = 4); SELECT v, u, b;
  SELECT * INTO i, v, b, t FROM l_view ORDER BY id LIMIT 1; SELECT v, b;
  SELECT x.*, y.* INTO i, v, b, t, i, u FROM l_view x JOIN l_log y ON y.id = x.id WHERE x.id = 4; SELECT v, b, u; END
CALL l_read()
SET NAMES latin1
CALL l_read()
INSERT INTO lb SELECT * FROM l_view
INSERT INTO lb (id, t) VALUES (2, JSON_EXTRACT('{"a":[1,2,3,4,5,6,7,8,9]}', '$.a')), (6, JSON_REMOVE('{"a":1,"b":2,"c":3,"d":4,"e":5,"f":6}', '$.a'))
UPDATE lb SET t = JSON_SET('{}', '$.some_long_key_name', id), b = CONCAT(-1e0 / 7000 / id)
@mysql @refused UPDATE l_log JOIN la ON la.id = 5 - l_log.id SET t = la.d

@section FOUND_ROWS after a cursor or INTO
CREATE TABLE na (id int PRIMARY KEY, s varchar(9)) /*!999999 SHARD BY (id) */
INSERT INTO na VALUES (1, 'a'), (4, 'b'), (6, 'c'), (7, 'd'), (8, 'e')
CREATE PROCEDURE na_counts() BEGIN DECLARE n, i int; DECLARE b blob; DECLARE whole CURSOR FOR SELECT id FROM na;
  DECLARE part CURSOR FOR SELECT SQL_CALC_FOUND_ROWS s FROM na LIMIT 2; DECLARE later CURSOR FOR SELECT s FROM na LIMIT 1, 2;
  SELECT 1 INTO i; OPEN whole; SELECT FOUND_ROWS() INTO n; SELECT n; OPEN part; FETCH part INTO b; SELECT FOUND_ROWS();
  OPEN later; FETCH later INTO b; SELECT FOUND_ROWS();
  SELECT SQL_CALC_FOUND_ROWS id, s INTO i, b FROM na ORDER BY id LIMIT 1; SET n = FOUND_ROWS(); SELECT n, i, b;
  SELECT id, s INTO i, b FROM na ORDER BY id LIMIT 2, 1; SELECT FOUND_ROWS();
  SELECT SQL_CALC_FOUND_ROWS id INTO @i FROM na ORDER BY id LIMIT 1; SELECT FOUND_ROWS(); END
CALL na_counts()
CREATE FUNCTION na_size() RETURNS int READS SQL DATA BEGIN DECLARE c CURSOR FOR SELECT id FROM na; OPEN c; RETURN FOUND_ROWS(); END
SELECT na_size()
CREATE TABLE nb (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE nc (id int PRIMARY KEY)
CREATE TABLE nd (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TRIGGER nd_in AFTER INSERT ON nd FOR EACH ROW INSERT INTO nc VALUES (NEW.id + 100)
CREATE PROCEDURE na_pages() BEGIN
  INSERT INTO nb SELECT SQL_CALC_FOUND_ROWS id FROM na ORDER BY id LIMIT 2; SELECT FOUND_ROWS();
  INSERT INTO nc SELECT SQL_CALC_FOUND_ROWS id FROM na WHERE id > 1 ORDER BY id LIMIT 2; SELECT FOUND_ROWS();
  INSERT INTO nd SELECT SQL_CALC_FOUND_ROWS id FROM na WHERE id > 4 ORDER BY id LIMIT 2; SELECT FOUND_ROWS();
  CREATE TEMPORARY TABLE na_page (id int); INSERT INTO na_page SELECT SQL_CALC_FOUND_ROWS id FROM na ORDER BY id LIMIT 1; SELECT FOUND_ROWS(); END
CALL na_pages()
@mariadb CREATE TEMPORARY TABLE na_copy SELECT SQL_CALC_FOUND_ROWS id FROM na ORDER BY id LIMIT 2
@mariadb SELECT FOUND_ROWS()
CREATE PROCEDURE na_page_of(who int) SELECT SQL_CALC_FOUND_ROWS b.id FROM na a JOIN (SELECT 1 AS id UNION SELECT 2) b WHERE a.id = who ORDER BY 1 LIMIT 1
CREATE PROCEDURE na_first(who int) BEGIN DECLARE n int;
  SELECT SQL_CALC_FOUND_ROWS b.id INTO n FROM na a JOIN (SELECT 1 AS id UNION SELECT 2) b WHERE a.id = who ORDER BY 1 LIMIT 1; END
CREATE PROCEDURE na_nested() BEGIN DECLARE n int; SELECT COUNT(*) INTO n FROM na; CALL na_page_of(4); SELECT FOUND_ROWS();
  CALL na_page_of(-1); SELECT FOUND_ROWS(); CALL na_first(4); SELECT FOUND_ROWS(); END
CREATE PROCEDURE na_touch(who int) DELETE FROM nb WHERE id = who
CREATE PROCEDURE na_keeps() BEGIN SELECT SQL_CALC_FOUND_ROWS id FROM na ORDER BY id LIMIT 1; CALL na_touch(-4); SELECT FOUND_ROWS(); END
@mariadb CALL na_keeps()
CALL na_nested()
CALL na_first(4) /* and */
SELECT FOUND_ROWS()

@section one time for a statement
CREATE TABLE ta (id int PRIMARY KEY, n int, created datetime(6), updated datetime(6), first datetime(6) DEFAULT NOW(6),
  second datetime(6) DEFAULT NOW(6) ON UPDATE NOW(6)) /*!999999 SHARD BY (id) */
CREATE TABLE ta_log (id int, seen datetime(6), own datetime(6) DEFAULT NOW(6))
@uncompared
CREATE TRIGGER ta_added AFTER INSERT ON ta FOR EACH ROW INSERT INTO ta_log (id, seen) VALUES (NEW.id, NEW.first)
CREATE TRIGGER ta_in BEFORE INSERT ON ta FOR EACH ROW BEGIN SET NEW.created = NOW(6); SET NEW.updated = CURRENT_TIMESTAMP(6); SET @at = NOW(6); END
CREATE TRIGGER ta_up BEFORE UPDATE ON ta FOR EACH ROW SET NEW.updated = NOW(6)
CREATE TRIGGER ta_changed AFTER UPDATE ON ta FOR EACH ROW UPDATE ta_log SET seen = NEW.second, own = NOW(6) WHERE id = NEW.id
CREATE FUNCTION ta_is_constant() RETURNS int READS SQL DATA BEGIN DECLARE before_query datetime(6) DEFAULT NOW(6); DECLARE n int;
  SELECT COUNT(*) INTO n FROM ta; IF before_query <> NOW(6) THEN RETURN 0; END IF; RETURN before_query = NOW(6); END
INSERT INTO ta (id) VALUES (1), (4), (6)
SELECT COUNT(DISTINCT created), SUM(created = updated), SUM(created = first), SUM(first = second), SUM(created = @at) FROM ta
SELECT COUNT(*) FROM ta JOIN ta_log USING (id) WHERE seen = first AND own = first
UPDATE ta SET n = 1
SELECT COUNT(DISTINCT updated), SUM(updated = second), SUM(updated > created) FROM ta
SELECT COUNT(*) FROM ta JOIN ta_log USING (id) WHERE seen = second AND own = second
SELECT ta_is_constant()
SELECT NOW(6) > MAX(updated) FROM ta WHERE id = 4
SET @a = NOW(6), @b = NOW(6)
SELECT @a = @b, NOW(6) > @a
CREATE PROCEDURE ta_compare(a datetime(6), b datetime(6)) SELECT COUNT(*), a = b, NOW(6) > b FROM ta
CALL ta_compare(NOW(6), NOW(6))
CREATE TEMPORARY TABLE ta_seen (n int, seen datetime(6) DEFAULT NOW(6))
CREATE TRIGGER ta_gone AFTER DELETE ON ta FOR EACH ROW INSERT INTO ta_seen (n) SELECT COUNT(*) FROM ta_log
DELETE FROM ta
SELECT COUNT(*), COUNT(DISTINCT seen) FROM ta_seen

@section time passes in a procedure
CREATE TABLE timed (id int, at datetime(6), PRIMARY KEY (id, at)) /*!999999 SHARD BY (id) */
CREATE TABLE stamped (id int, step int, at datetime(6) DEFAULT NOW(6), PRIMARY KEY (id, step)) /*!999999 SHARD BY (id) */
@uncompared
CREATE PROCEDURE timed_twice(who int) BEGIN INSERT IGNORE INTO timed VALUES (who, NOW(6)); INSERT IGNORE INTO timed VALUES (who, NOW(6)); END
CREATE PROCEDURE stamped_twice(who int) BEGIN INSERT INTO stamped (id, step) VALUES (who, 1); INSERT INTO stamped (id, step) VALUES (who, 2); END
BEGIN
CALL timed_twice(4)
CALL timed_twice(1)
COMMIT
BEGIN
CALL stamped_twice(4)
CALL stamped_twice(1)
COMMIT
SELECT id, COUNT(*) FROM timed GROUP BY id ORDER BY id
SELECT id, COUNT(DISTINCT at) FROM stamped GROUP BY id ORDER BY id

@section named locks in a procedure for one shard
CREATE TABLE ka (id int PRIMARY KEY, n int) /*!999999 SHARD BY (id) */
INSERT INTO ka VALUES (1, 0), (4, 0)
CREATE PROCEDURE ka_add(who int) BEGIN IF GET_LOCK(CONCAT('ka', who), 5) THEN UPDATE ka SET n = n + 1 WHERE id = who; END IF; END
CALL ka_add(1)
CALL ka_add(4)
SELECT IS_FREE_LOCK('ka1'), IS_FREE_LOCK('ka4'), RELEASE_ALL_LOCKS()

@section counts of the caller
CREATE TABLE ic (id int PRIMARY KEY, n int) /*!999999 SHARD BY (id) */
CREATE TABLE ic_seen (id int, step int, n int, PRIMARY KEY (id, step)) /*!999999 SHARD BY (id) */
CREATE TABLE ic_plain (n int PRIMARY KEY)
INSERT INTO ic_plain VALUES (1)
INSERT INTO ic VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0)
CREATE PROCEDURE ic_maybe(who int, counts int) BEGIN DECLARE c int;
  IF counts THEN SELECT SQL_CALC_FOUND_ROWS id INTO c FROM ic WHERE id = who; END IF; END
SELECT id FROM ic ORDER BY id LIMIT 6, 1
CALL ic_maybe(4, 0)
SELECT FOUND_ROWS()
CALL ic_maybe(4, 1)
SELECT FOUND_ROWS()
CREATE PROCEDURE ic_found(who int) BEGIN DELETE FROM ic_seen WHERE id = who AND step = 1; INSERT INTO ic_seen VALUES (who, 1, FOUND_ROWS()); END
SELECT id FROM ic ORDER BY id LIMIT 6, 1
CALL ic_found(4)
CREATE PROCEDURE ic_changed(who int, writes int) BEGIN IF writes THEN UPDATE ic SET n = n + 1 WHERE id = who; END IF;
  INSERT INTO ic_seen VALUES (who, 2 + writes, ROW_COUNT()); END
UPDATE ic SET n = n + 1
CALL ic_changed(4, 0)
CALL ic_changed(4, 1)
CREATE PROCEDURE ic_first() BEGIN DECLARE n int; GET DIAGNOSTICS n = ROW_COUNT; SELECT n, ROW_COUNT(); END
UPDATE ic SET n = n + 1
CALL ic_first()
CREATE FUNCTION ic_last() RETURNS int READS SQL DATA RETURN ROW_COUNT()
UPDATE ic SET n = n + 1
SELECT ic_last()
UPDATE ic SET n = n + 1
SET @a = ic_last(), @b = ic_last(), @c = ROW_COUNT()
SELECT @a, @b, @c
CREATE VIEW ic_count AS SELECT ROW_COUNT() AS n
@refused SELECT * FROM ic_count
DROP VIEW ic_count
CREATE VIEW ic_size AS SELECT FOUND_ROWS() AS n
SELECT a.id FROM ic a, ic b, ic c ORDER BY 1 LIMIT 256, 1
SELECT n + 0 FROM ic_size
DROP VIEW ic_size
CREATE PROCEDURE ic_handled(who int) BEGIN DECLARE CONTINUE HANDLER FOR SQLSTATE '01000' INSERT INTO ic_seen VALUES (who, 5, FOUND_ROWS());
  SIGNAL SQLSTATE '01000'; END
SELECT a.id FROM ic a, ic b ORDER BY 1 LIMIT 15, 1
CALL ic_handled(4)
SELECT id FROM ic WHERE id < 0
CALL ic_handled(1)
CREATE PROCEDURE ic_failed() BEGIN DECLARE a int; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
  SELECT n INTO a FROM ic_plain WHERE missing; SELECT FOUND_ROWS(); END
SELECT a.id FROM ic a, ic b ORDER BY 1 LIMIT 16, 1
SET sql_big_selects = 0, max_join_size = 10
CALL ic_failed()
SET max_join_size = DEFAULT, sql_big_selects = DEFAULT
@mariadb CREATE PROCEDURE ic_each() BEGIN FOR r IN (SELECT 1 + 1 AS m) DO UPDATE ic_plain SET n = r.m; SET @c = ROW_COUNT(); END FOR; END
@mariadb CALL ic_each()
@mariadb SELECT @c
SET @a = NULL, @b = NULL, @c = NULL
CREATE TRIGGER ic_added AFTER INSERT ON ic FOR EACH ROW INSERT INTO ic_seen VALUES (NEW.id, 4, ROW_COUNT())
UPDATE ic SET n = n + 1
INSERT INTO ic VALUES (8, 0)

@section ROW_COUNT after a function
CREATE TABLE rf (id int PRIMARY KEY, n int) /*!999999 SHARD BY (id) */
INSERT INTO rf VALUES (1, 0), (4, 0), (6, 0)
CREATE FUNCTION rf_first() RETURNS int READS SQL DATA BEGIN DECLARE v int; SELECT n INTO v FROM rf WHERE id = 1; RETURN v; END
CREATE FUNCTION rf_outer() RETURNS int READS SQL DATA RETURN rf_first()
CREATE FUNCTION rf_size() RETURNS int READS SQL DATA BEGIN DECLARE v int; SET v = (SELECT COUNT(*) FROM rf); RETURN v; END
CREATE PROCEDURE rf_known() BEGIN DECLARE v int; UPDATE rf SET n = n + 1; SET v = rf_size(); SELECT ROW_COUNT();
  SET v = rf_first(); UPDATE rf SET n = n + v; SELECT ROW_COUNT();
  UPDATE rf SET n = n + 1; SET v = ROW_COUNT() + rf_first(); SELECT v; END
CALL rf_known()
CREATE PROCEDURE rf_assigned() BEGIN DECLARE v int; DELETE FROM rf WHERE n < 0; SET v = rf_outer(); SELECT ROW_COUNT(); END
@refused CALL rf_assigned()
CREATE PROCEDURE rf_tested() BEGIN DECLARE v int; DELETE FROM rf WHERE n < 0; IF rf_first() THEN GET DIAGNOSTICS v = ROW_COUNT; END IF; END
@refused CALL rf_tested()
CALL rf_known()

@section one time beside a named lock
SET @a = NOW(6), @b = IF(GET_LOCK('one time', 0), NOW(6), 0), @c = IF(RELEASE_LOCK('one time'), NOW(6), 0)
SELECT @a = @b, @a = @c, @a < NOW(6)
SET @a = NULL, @b = NULL, @c = NULL

@section a long TIME in JSON
CREATE TABLE lt (id int PRIMARY KEY, spent time) /*!999999 SHARD BY (id) */
CREATE TABLE lt_log (id int PRIMARY KEY, doc json) /*!999999 SHARD BY (id) */
CREATE TRIGGER lt_added AFTER INSERT ON lt FOR EACH ROW INSERT INTO lt_log VALUES (NEW.id + 101, JSON_OBJECT('t', NEW.spent))
INSERT INTO lt VALUES (1, '31:59:59'), (4, '-31:59:59'), (5, NULL)
@mysql @refused INSERT INTO lt VALUES (2, '32:00:00')
@mysql @refused INSERT INTO lt VALUES (2, '-100:00:01')
@mysql @refused INSERT INTO lt_log SELECT id + 200, JSON_ARRAY(spent) FROM lt
@mysql @refused INSERT INTO lt_log SELECT * FROM (SELECT id + 200, JSON_ARRAY(spent) FROM lt) AS d
@mysql @refused INSERT INTO lt_log VALUES (1, (SELECT JSON_ARRAY(spent) FROM lt WHERE id = 4))
INSERT INTO lt_log SELECT id + 200, JSON_ARRAY(CAST(spent AS CHAR)) FROM lt
INSERT INTO lt_log (id) SELECT id + 300 FROM lt WHERE JSON_LENGTH(JSON_ARRAY(spent))
@mysql @refused INSERT INTO lt_log SELECT id + 400, CAST(spent AS JSON) FROM lt
@mysql @refused INSERT INTO lt_log SELECT id + 400, JSON_ARRAY(SEC_TO_TIME(id * 100000)) FROM lt
CREATE PROCEDURE lt_since(who int, since datetime) BEGIN SET who = who + (SELECT COUNT(*) FROM lt);
  INSERT INTO lt_log VALUES (who, JSON_OBJECT('t', TIMEDIFF('2024-01-05 00:00:00', since))); END
CALL lt_since(500, '2024-01-04 00:00:00')
@mysql @refused CALL lt_since(600, '2024-01-01 00:00:00')

@section a floating NULL as a date
CREATE TABLE fn (id int PRIMARY KEY, f float) /*!999999 SHARD BY (id) */
CREATE PROCEDURE fn_next(f float, d double, scaled double(6, 2)) BEGIN DECLARE n int; DECLARE day datetime;
  DECLARE CONTINUE HANDLER FOR SQLWARNING, SQLEXCEPTION SELECT 'handled'; SELECT COUNT(*) INTO n FROM fn;
  SET day = f + INTERVAL 1 DAY; SET day = d + INTERVAL 1 DAY; SET day = scaled + INTERVAL 1 DAY;
  INSERT INTO fn VALUES (n, f); SELECT day, IFNULL(f, 1 / 3), IFNULL(d, 1 / 3), IFNULL(scaled, 1 / 3), f <=> NULL; END
CALL fn_next(NULL, NULL, NULL)

@section FLOAT and DOUBLE with a scale
CREATE TABLE sk (id int PRIMARY KEY, f float(8,2), d double(8,2)) /*!999999 SHARD BY (id) */
CREATE TABLE sk_log (id int, step int, v varchar(200), t text, x double, PRIMARY KEY (id, step))
CREATE TABLE sk_total (id int PRIMARY KEY, f float(8,2), d double(8,2), c decimal(8,2), s varchar(40)) /*!999999 SHARD BY (id) */
INSERT INTO sk_total VALUES (1, 0.1, 0.1, 0.1, ''), (4, 0.1, 0.1, 0.1, ''), (6, 2, 2, 2, '')
CREATE TRIGGER sk_added AFTER INSERT ON sk FOR EACH ROW INSERT INTO sk_log VALUES
  (NEW.id, 1, CONCAT(NEW.f, ' ', NEW.d), IFNULL(NEW.d, 'none'), NEW.f), (NEW.id, 2, NEW.f, NEW.f, NEW.d / 3),
  (NEW.id, 3, CONCAT(NEW.d + 1, ' ', NEW.f * 2, ' ', NEW.d / 3), JSON_OBJECT('f', NEW.f), IFNULL(NEW.f, 1 / 3)),
  (NEW.id, 4, CAST(NEW.f AS CHAR), NEW.f = 0.1, NEW.d * 3 = 0.3)
INSERT INTO sk VALUES (1, 1.5, 1.5), (4, 0.1, 0.1), (5, NULL, NULL)
CREATE TRIGGER sk_changed AFTER UPDATE ON sk FOR EACH ROW BEGIN
  UPDATE sk_total SET f = f + NEW.f - OLD.f, s = CONCAT(NEW.f) WHERE id = NEW.id + 3;
  UPDATE sk_total SET s = CONCAT(s, NEW.d) WHERE c = NEW.f; UPDATE sk_total SET d = d + NEW.d;
  DELETE FROM sk_total WHERE d > NEW.d * 1000; END
UPDATE sk SET f = 0.1, d = 0.3 ORDER BY id
CREATE FUNCTION sk_plus(x float(6,2)) RETURNS float(6,2) READS SQL DATA RETURN x + (SELECT COUNT(*) FROM sk)
SELECT id, CONCAT(sk_plus(f)), sk_plus(0.1) = 3.1, sk_plus(f) / 3 FROM sk ORDER BY id
CREATE PROCEDURE sk_shown(f float(6,2)) BEGIN DECLARE t varchar(30); SELECT COUNT(*) INTO t FROM sk; SET t = f;
  SELECT t, f, f + 1, f / 3, -f, SUM(c = f) FROM sk_total; SET t = f * 2; SELECT t; END
CALL sk_shown(0.1)

@section JSON_TABLE beside locks
CREATE TABLE jl (id int PRIMARY KEY, n int) /*!999999 SHARD BY (id) */
CREATE TABLE jl_pick (id int PRIMARY KEY)
INSERT INTO jl VALUES (1, 0), (2, 0), (4, 0), (6, 0)
INSERT INTO jl_pick VALUES (1), (4)
UPDATE jl SET n = 1 WHERE id IN (SELECT p.id FROM jl_pick p JOIN JSON_TABLE('[1, 4, 6]', '$[*]' COLUMNS (v int PATH '$')) j ON j.v = p.id)
DELETE FROM jl WHERE id IN (SELECT v FROM JSON_TABLE('[2]', '$[*]' COLUMNS (v int PATH '$')) j)
DELETE jl FROM jl JOIN JSON_TABLE('[6]', '$[*]' COLUMNS (v int PATH '$')) j ON j.v = jl.id
CREATE PROCEDURE jl_count() BEGIN DECLARE n int;
  SET n = (SELECT COUNT(*) FROM jl, JSON_TABLE('[1, 2]', '$[*]' COLUMNS (v int PATH '$')) j); SELECT n; END
CALL jl_count()
CREATE TRIGGER jl_changed AFTER UPDATE ON jl FOR EACH ROW DELETE FROM jl_pick WHERE id = NEW.id
UPDATE jl JOIN JSON_TABLE('[1, 4]', '$[*]' COLUMNS (v int PATH '$')) j ON j.v = jl.id SET jl.n = 5

@section the ends of a scale
CREATE TABLE ends (id int PRIMARY KEY, f float(8,2), fine double(18,15), wide double(16,4)) /*!999999 SHARD BY (id) */
CREATE TABLE ends_log (id int PRIMARY KEY, f double, fine varchar(60), wide double(16,4))
CREATE TRIGGER ends_added AFTER INSERT ON ends FOR EACH ROW INSERT INTO ends_log VALUES
  (NEW.id, GREATEST(NEW.f, 0), CONCAT('at ', NEW.fine), GREATEST(NEW.wide, 0))
INSERT INTO ends VALUES (1, 999999.99, 13.405, 922289323650.0579), (4, -999999.99, 52.52, 0.1)
CREATE PROCEDURE ends_row(v float(8,2)) UPDATE ends SET fine = 1 WHERE (wide, id) = (v, 4) OR id = 6
@mysql @refused CALL ends_row(0.1)

@section columns of a view with their database
CREATE TABLE qualified (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
INSERT INTO qualified VALUES (1), (4)
CREATE FUNCTION qualified_plus(x int) RETURNS int READS SQL DATA RETURN x + (SELECT COUNT(*) FROM qualified)
CREATE VIEW qualified_view AS SELECT id, qualified_plus(id) AS z FROM qualified
SELECT code.qualified_view.id, code.qualified_view.z FROM code.qualified_view ORDER BY 1

@section a long value under IGNORE in a strict write
CREATE TABLE overlong (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE overlong_bits (id int PRIMARY KEY, b bit(10))
CREATE TRIGGER overlong_added BEFORE INSERT ON overlong FOR EACH ROW INSERT IGNORE INTO overlong_bits VALUES (NEW.id, 1024)
INSERT INTO overlong VALUES (4)

@section warnings of several shards for different handlers
CREATE TABLE unordered (id int PRIMARY KEY, k int NOT NULL, s char(1)) /*!999999 SHARD BY (id) */
CREATE TABLE unordered_source (id int PRIMARY KEY)
CREATE TRIGGER unordered_fills AFTER INSERT ON unordered_source FOR EACH ROW BEGIN
  DECLARE CONTINUE HANDLER FOR 1048 SET @last = 'null'; DECLARE CONTINUE HANDLER FOR 1265 SET @last = 'long';
  INSERT IGNORE INTO unordered VALUES (NEW.id, 1, 'ab'), (4, NULL, 'a'), (NEW.id + 1, 1, 'ab'); END
@refused INSERT INTO unordered_source VALUES (1)
CREATE PROCEDURE unordered_add(n int)
  INSERT IGNORE INTO unordered VALUES (n, 1, 'ab'), (4, NULL, 'a'), (n + 1, 1, 'ab')
CREATE PROCEDURE unordered_caller() BEGIN
  DECLARE CONTINUE HANDLER FOR 1048 SET @last = 'null'; DECLARE CONTINUE HANDLER FOR 1265 SET @last = 'long';
  START TRANSACTION; CALL unordered_add(1); ROLLBACK; END
@refused CALL unordered_caller()
CREATE TABLE unordered_reader (id int PRIMARY KEY)
CREATE TRIGGER unordered_reads AFTER INSERT ON unordered_reader FOR EACH ROW BEGIN DECLARE e int;
  INSERT IGNORE INTO unordered VALUES (NEW.id, 1, 'ab'), (4, NULL, 'a'), (NEW.id + 1, 1, 'ab');
  GET DIAGNOSTICS CONDITION 2 e = MYSQL_ERRNO; UPDATE unordered SET k = e; END
@refused INSERT IGNORE INTO unordered_reader VALUES (1)
CREATE PROCEDURE unordered_alike() BEGIN DECLARE CONTINUE HANDLER FOR SQLWARNING
  GET DIAGNOSTICS CONDITION 1 @number = MYSQL_ERRNO;
  INSERT IGNORE INTO unordered VALUES (1, 1, 'ab'), (4, 1, 'ab'), (2, 1, 'ab'); SELECT @number; END
CALL unordered_alike()
CREATE PROCEDURE unordered_anyhow() BEGIN DECLARE a, b, c text; UPDATE IGNORE unordered SET s = 'ab' LIMIT 3;
  GET DIAGNOSTICS CONDITION 1 a = MESSAGE_TEXT; SELECT LEFT(a, 30); END
CALL unordered_anyhow()
CREATE PROCEDURE unordered_query() BEGIN
  DECLARE CONTINUE HANDLER FOR 1365 SET @last = 'zero'; DECLARE CONTINUE HANDLER FOR 1292 SET @last = 'number';
  SELECT id, IF(id = 4, 1 / (k - 1), 0), IF(id = 1, s + 0, 0) FROM unordered ORDER BY id DESC; END
@refused CALL unordered_query()

@section generated IDs of a temporary table
CREATE TABLE numbered (id int PRIMARY KEY, n int) /*!999999 SHARD BY (id) */
INSERT INTO numbered VALUES (1, 10), (4, 40)
CREATE TEMPORARY TABLE counted (id int AUTO_INCREMENT PRIMARY KEY, n int)
INSERT INTO counted (n) SELECT n FROM numbered ORDER BY id
SELECT LAST_INSERT_ID()
INSERT INTO counted SELECT id + 50, n FROM numbered ORDER BY id
SELECT LAST_INSERT_ID()
INSERT INTO counted VALUES (NULL, (SELECT MAX(n) FROM numbered))
SELECT LAST_INSERT_ID()
INSERT INTO counted VALUES (4, 40)
CREATE TEMPORARY TABLE renumbered (i int AUTO_INCREMENT PRIMARY KEY) SELECT * FROM counted JOIN numbered USING (id, n)
SELECT LAST_INSERT_ID()
CREATE PROCEDURE counted_read() BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION ROLLBACK;
  START TRANSACTION READ ONLY; SELECT COUNT(*) FROM counted JOIN numbered USING (n); COMMIT; END
@refused CALL counted_read()

@section the BIT of a function beside a string
CREATE TABLE lettered (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE FUNCTION letter() RETURNS bit(8) READS SQL DATA RETURN (SELECT 65 + COUNT(*) FROM lettered)
CREATE PROCEDURE letters() BEGIN DECLARE k int DEFAULT 1; DECLARE v varchar(9) DEFAULT 'A'; DECLARE n, m varchar(9);
  SET n = IF(k, letter(), v) + 0, m = HEX(GREATEST(letter(), v)); SELECT n, m; END
@mysql CALL letters()

@section the last value of a sequence
@mariadb CREATE SEQUENCE tickets NOCACHE
@mariadb CREATE TABLE ticketed (id int PRIMARY KEY DEFAULT NEXTVAL(tickets), seen int)
@mariadb CREATE PROCEDURE takes_ticket() BEGIN DO NEXTVAL(tickets); SELECT LASTVAL(tickets); END
@mariadb CREATE FUNCTION last_ticket() RETURNS int READS SQL DATA RETURN LASTVAL(tickets)
@mariadb CREATE PROCEDURE repeats_ticket() INSERT INTO ticketed (seen) VALUES (LASTVAL(tickets))
@mariadb CREATE PROCEDURE adds_ticket() BEGIN INSERT INTO ticketed (seen) VALUES (0); SELECT LASTVAL(tickets); END
@mariadb CREATE TRIGGER ticket_taken AFTER INSERT ON ticketed FOR EACH ROW SET @taken = LASTVAL(tickets)
@mariadb SELECT LASTVAL(tickets)
@mariadb SELECT NEXTVAL(tickets), LASTVAL(tickets)
@mariadb CALL adds_ticket()
@mariadb INSERT INTO ticketed (seen) VALUES (0)
@mariadb UPDATE ticketed SET seen = @taken
@mariadb @refused CALL repeats_ticket()
@mariadb SET sql_mode = ORACLE
@mariadb @refused SELECT tickets.nextval
@mariadb @refused SELECT code.tickets.nextval
@mariadb SET sql_mode = DEFAULT
@mariadb CREATE TABLE ticket_holder (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
@mariadb INSERT INTO ticket_holder VALUES (1), (4)
@mariadb INSERT INTO ticketed (seen) SELECT id FROM ticket_holder ORDER BY id
@mariadb INSERT INTO ticketed (seen) SELECT id FROM ticket_holder ORDER BY id DESC
@mariadb INSERT INTO ticketed (seen) SELECT id FROM ticket_holder WHERE id = 4
@mariadb INSERT INTO ticketed (seen) VALUES ((SELECT MAX(id) FROM ticket_holder)), (7)
@mariadb INSERT INTO ticketed (seen) VALUES ((SELECT MIN(id) FROM ticket_holder)), (8)
@mariadb CALL takes_ticket()
@mariadb @refused SELECT LASTVAL(tickets)
@mariadb @refused SET @ticket = PREVIOUS VALUE FOR code.tickets
@mariadb @refused SELECT last_ticket()
@mariadb @refused INSERT INTO ticketed (seen) VALUES (LASTVAL(tickets))
@mariadb BEGIN
@mariadb @refused SELECT LASTVAL(tickets)
@mariadb INSERT INTO ticketed (seen) VALUES (0)
@mariadb INSERT INTO ticketed (seen) VALUES (LASTVAL(tickets))
@mariadb SELECT last_ticket(), PREVIOUS VALUE FOR tickets
@mariadb COMMIT

@section state that would stay on a pooled connection
@mysql @refused EXPLAIN FORMAT=JSON INTO @plan SELECT 1
CREATE TABLE divided (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
INSERT INTO divided VALUES (1), (4)
@refused CREATE TEMPORARY TABLE divided (q double) SELECT id / 3 AS q FROM divided

@section defaults of copied columns
CREATE TABLE preset (id int AUTO_INCREMENT PRIMARY KEY, n int DEFAULT 7, s varchar(9) DEFAULT 'it''s')
  /*!999999 SHARD BY (id) */
INSERT INTO preset (id) VALUES (1), (4)
CREATE TEMPORARY TABLE preset_brief (a int DEFAULT 9, b varchar(9) DEFAULT '(a + 1)', c int DEFAULT (a + 1), d int)
CREATE TABLE preset_copy SELECT * FROM preset_brief
INSERT INTO preset_copy (d) VALUES (1)
CREATE TABLE preset_joined SELECT * FROM preset_brief JOIN preset
INSERT INTO preset_joined (d) VALUES (1)
CREATE TEMPORARY TABLE preset_listed SELECT a, b, n, CONCAT('x', id) AS e FROM preset_brief JOIN preset
INSERT INTO preset_listed (e) VALUES ('')
SELECT * FROM preset_listed
CREATE TABLE preset_keys (u binary(16) NOT NULL, j json NOT NULL, a int, b int DEFAULT (a + 1))
INSERT INTO preset_keys (u, j) VALUES ('', '[]')
CREATE TABLE preset_united SELECT u, j FROM preset_keys, preset_brief UNION ALL SELECT u, j FROM preset_keys, preset
SELECT preset_brief.*, n FROM preset JOIN preset_brief LIMIT 0
CREATE TEMPORARY TABLE preset_timed (k int, at timestamp NULL DEFAULT '2020-01-01' ON UPDATE CURRENT_TIMESTAMP,
  raw binary(2) DEFAULT 'ab', path varchar(9) DEFAULT 'C:\\x', name varchar(9) DEFAULT 'é')
CREATE TABLE preset_kept SELECT * FROM preset_timed
INSERT INTO preset_kept (k) VALUES (1), (2)
SET timestamp = 1700000000
UPDATE preset_kept SET k = 3 WHERE k = 2
SET timestamp = DEFAULT, sql_mode = 'NO_BACKSLASH_ESCAPES'
@refused CREATE TABLE preset_misread SELECT k, path FROM preset_timed
SET sql_mode = DEFAULT, character_set_client = latin1
CREATE TABLE preset_latin SELECT k, name FROM preset_timed
SET character_set_client = utf8mb4
INSERT INTO preset_latin (k) VALUES (1)
SELECT k, HEX(name) FROM preset_latin
DROP TEMPORARY TABLE preset_brief, preset_listed, preset_timed
@refused SELECT DEFAULT(k) FROM (SELECT n AS k, d FROM preset_joined) AS x JOIN preset ON preset.id = x.d

@section NULL in a column with a default
-- An upsert that assigns such a column to itself counts the row as inserted.
CREATE TABLE nulls_log (k int, what varchar(20)) /*!999999 SHARD BY (k) */
CREATE TABLE nulls (k int PRIMARY KEY, status varchar(10) DEFAULT 'new', v int) /*!999999 SHARD BY (k) */
CREATE TRIGGER nulls_in AFTER INSERT ON nulls FOR EACH ROW INSERT INTO nulls_log VALUES (NEW.k + 3, 'insert')
CREATE TRIGGER nulls_out AFTER DELETE ON nulls FOR EACH ROW INSERT INTO nulls_log VALUES (OLD.k + 3, 'delete')
INSERT INTO nulls VALUES (1, NULL, 1), (4, NULL, 1)
INSERT INTO nulls VALUES (1, 'a', 5) ON DUPLICATE KEY UPDATE v = v + 10
REPLACE INTO nulls VALUES (4, 'b', 7)
SELECT * FROM nulls ORDER BY k
CREATE TABLE nulls_only (k int DEFAULT 1 UNIQUE, d double DEFAULT 2, at timestamp NOT NULL DEFAULT '2020-01-01' ON UPDATE CURRENT_TIMESTAMP)
CREATE TRIGGER nulls_only_in AFTER INSERT ON nulls_only FOR EACH ROW INSERT INTO nulls_log VALUES (NEW.k, 'only')
INSERT INTO nulls_only (k, d) VALUES (1, NULL)
INSERT INTO nulls_only (k, d) VALUES (1, 5) ON DUPLICATE KEY UPDATE d = 6, at = at
SELECT * FROM nulls_only
SELECT * FROM nulls_log ORDER BY k, what

@section values that only look like dates or long numbers
CREATE TABLE lk (id bigint PRIMARY KEY, k int, dt datetime, de decimal(22,2)) /*!999999 SHARD BY (id) */
CREATE TABLE lk_text (id varchar(40) PRIMARY KEY, other bigint, dt time) /*!999999 SHARD BY (id) */
INSERT INTO lk VALUES (1, 1, '2024-01-01 10:00', 30000), (4, 2, '2024-01-02 08:00', 5)
INSERT INTO lk_text VALUES ('12345678901234567890', 1, '10:00'), ('b', 4, '08:00')
CREATE PROCEDURE lk_totals(x int) SELECT k, SUM(de) AS total FROM lk GROUP BY k HAVING total > x ORDER BY k
CALL lk_totals(10230)
CREATE PROCEDURE lk_find(x varchar(40), t time) SELECT other FROM lk_text WHERE id = x AND dt >= t AND other IN (SELECT id FROM lk)
CALL lk_find('12345678901234567890', '09:00')
CREATE PROCEDURE lk_times(t time) SELECT id FROM (SELECT id, TIME(dt) AS dt FROM lk) z WHERE z.dt >= t ORDER BY id
CALL lk_times('09:00')

@section insert ID of an unsharded table with NULL in a column with a default
CREATE TABLE nu (id bigint AUTO_INCREMENT PRIMARY KEY, u int UNIQUE, n int DEFAULT 2)
CREATE TABLE nu_keys (k int PRIMARY KEY) /*!999999 SHARD BY (k) */
INSERT INTO nu (u, n) VALUES (1, NULL), (2, NULL)
CREATE PROCEDURE nu_fill() BEGIN
  START TRANSACTION;
  INSERT INTO nu_keys VALUES (1), (2), (4);
  INSERT INTO nu (u, n) SELECT k, NULL FROM nu_keys ORDER BY k ON DUPLICATE KEY UPDATE n = NULL;
  SELECT u FROM nu WHERE id = LAST_INSERT_ID();
  ROLLBACK;
  END
CALL nu_fill()

@section a key that an index would round
CREATE TABLE ro_log (k int, what varchar(20)) /*!999999 SHARD BY (k) */
CREATE TABLE ro (k int PRIMARY KEY, v int, at datetime, n int, de decimal(5,1) DEFAULT 1.1, KEY (at), KEY (n), KEY (de)) /*!999999 SHARD BY (k) */
INSERT INTO ro (k, v, at, n) VALUES (1, 0, '2020-01-01 10:00:00', 2), (4, 0, '2020-01-01 10:00:00', 2), (2, 0, NULL, 3)
UPDATE ro SET v = v + 1 WHERE at = '2020-01-01 10:00:00.4'
UPDATE ro SET v = v + 2 WHERE at = '2020-01-01 10:00:00.4' OR at IS NULL
UPDATE ro SET v = v + 4 WHERE at = '2020-01-01 10:00:00.0'
DELETE FROM ro WHERE at IN ('2020-01-01 10:00:00.4') ORDER BY k LIMIT 1
DELETE FROM ro WHERE at BETWEEN '2020-01-01 10:00:00.4' AND '2020-01-01 10:00:00.4'
UPDATE ro SET v = v + 256 WHERE at BETWEEN '2020-01-01' AND '2020-01-02'
UPDATE ro SET v = v + 512 WHERE NOT (at <> '2020-01-01 10:00:00.4')
CREATE FUNCTION ro_late() RETURNS datetime(3) READS SQL DATA RETURN (SELECT MAX(at) + INTERVAL 0.4 SECOND FROM ro)
SELECT k FROM ro WHERE at = ro_late()
UPDATE ro SET v = v + 16 WHERE de = 1.14
UPDATE ro SET v = v + 32 WHERE n = 2.4
UPDATE ro SET v = v + 64 WHERE (de, n) = (1.1, 2)
INSERT INTO ro_log VALUES (1, ''), (2, ''), (4, '')
DELETE FROM ro WHERE n = (SELECT AVG(k) FROM ro_log)
CREATE TRIGGER ro_up AFTER UPDATE ON ro FOR EACH ROW INSERT INTO ro_log VALUES (NEW.k + 3, 'update')
CREATE PROCEDURE ro_touch(t datetime(3)) UPDATE ro SET v = v + 8 WHERE at = t
CALL ro_touch('2020-01-01 10:00:00.4')
CALL ro_touch('2020-01-01 10:00:00')
SELECT * FROM ro ORDER BY k

@section an upsert whose probe changes the row
CREATE TABLE pr_log (k int, what varchar(20)) /*!999999 SHARD BY (k) */
@mysql CREATE TABLE pr_day (k int PRIMARY KEY, v int, at timestamp NULL, day date AS (DATE(at)) STORED) /*!999999 SHARD BY (k) */
@mysql CREATE TRIGGER pr_day_in AFTER INSERT ON pr_day FOR EACH ROW INSERT INTO pr_log VALUES (NEW.k + 3, 'insert')
@mysql SET time_zone = '+00:00'
@mysql INSERT INTO pr_day (k, v, at) VALUES (1, 1, '2020-01-01 23:00')
@mysql SET time_zone = '+05:00'
@mysql INSERT INTO pr_day (k, v) VALUES (1, 1) ON DUPLICATE KEY UPDATE v = v + 1
@mysql SET time_zone = DEFAULT
CREATE TABLE pr_enum (e enum('a', 'b') DEFAULT 'a', k int DEFAULT 1 UNIQUE, v int DEFAULT 5) /*!999999 SHARD BY (k) */
CREATE TRIGGER pr_enum_in AFTER INSERT ON pr_enum FOR EACH ROW INSERT INTO pr_log VALUES (NEW.k + 3, 'insert')
INSERT IGNORE INTO pr_enum VALUES ('none', 1, NULL)
INSERT INTO pr_enum (k) VALUES (1) ON DUPLICATE KEY UPDATE v = 7

@section the JSON operators on variables
CREATE TABLE ar_log (k int, what varchar(30)) /*!999999 SHARD BY (k) */
CREATE TABLE ar (k int PRIMARY KEY, j json, name varchar(30)) /*!999999 SHARD BY (k) */
@mysql CREATE TRIGGER ar_in AFTER INSERT ON ar FOR EACH ROW BEGIN
  DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
  IF NEW.j->'$.count' > 1 THEN INSERT INTO ar_log VALUES (NEW.k + 3, NEW.j->>'$.n'); END IF;
  END
@mysql CREATE TRIGGER ar_up AFTER UPDATE ON ar FOR EACH ROW INSERT INTO ar_log VALUES (NEW.k + 3, OLD.j -> '$.n')
@mysql INSERT INTO ar VALUES (1, '{"n": "é", "count": 2}', NULL), (4, '{"n": "b", "count": 1}', NULL), (2, NULL, NULL)
@mysql UPDATE ar SET j = JSON_SET(j, '$.n', 'c'), name = j->>'$.n' WHERE k = 1
@mysql INSERT INTO ar VALUES (4, '{"n": "d"}', NULL) AS added ON DUPLICATE KEY UPDATE name = added.j->>'$.n'
@mysql CREATE PROCEDURE ar_name(doc json, raw text) BEGIN
  UPDATE ar SET name = CONCAT(doc->>'$.n', raw->'$[1]') WHERE k < 5 ORDER BY k;
  SELECT doc->>'$.n', doc->'$.n' AS quoted, raw->>'$[0]' = 'X' FROM ar ORDER BY k;
  END
@mysql CALL ar_name('{"n": "p"}', '["x", 2.5]')

@section the argument of LAST_INSERT_ID
CREATE TABLE li_log (k int) /*!999999 SHARD BY (k) */
CREATE TABLE li (k int PRIMARY KEY, n int) /*!999999 SHARD BY (k) */
CREATE TRIGGER li_in AFTER INSERT ON li FOR EACH ROW INSERT INTO li_log VALUES (NEW.k + 3)
INSERT INTO li VALUES (1, 0), (4, 0)
INSERT INTO li VALUES (4, 0) ON DUPLICATE KEY UPDATE k = LAST_INSERT_ID(k)
INSERT INTO li VALUES (4, 0) ON DUPLICATE KEY UPDATE k = LAST_INSERT_ID(k)
INSERT INTO li VALUES (4, 0) ON DUPLICATE KEY UPDATE k = IF(n > 0, LAST_INSERT_ID(k), k)
SELECT LAST_INSERT_ID()
INSERT INTO li VALUES (2, LAST_INSERT_ID(7))
CREATE TRIGGER li_up AFTER UPDATE ON li FOR EACH ROW INSERT INTO li_log VALUES (NEW.k + 3)
UPDATE li SET n = LAST_INSERT_ID(n + 1) WHERE k = 1
UPDATE li SET n = LAST_INSERT_ID(@@last_insert_id + 1) WHERE k = 1
SELECT LAST_INSERT_ID()

@section a user variable that the values share with a trigger
CREATE TABLE sv_source (k int PRIMARY KEY)
INSERT INTO sv_source VALUES (1), (2), (4)
CREATE TABLE sv (k int PRIMARY KEY, n int) /*!999999 SHARD BY (k) */
CREATE TRIGGER sv_in BEFORE INSERT ON sv FOR EACH ROW SET NEW.n = @n
CREATE FUNCTION sv_next() RETURNS int NO SQL BEGIN SET @n = @n + 1; RETURN @n; END
CREATE FUNCTION sv_value() RETURNS int NO SQL RETURN @n
SET @n = 0
@refused INSERT INTO sv SELECT @n := @n + 1, 0 FROM sv_source
INSERT INTO sv VALUES (sv_next(), 0), (sv_next(), 0)
CREATE TABLE sv_fired (k int PRIMARY KEY, n int) /*!999999 SHARD BY (k) */
CREATE TRIGGER sv_fired_in AFTER INSERT ON sv_fired FOR EACH ROW BEGIN
  SET @n = @n + 1;
  INSERT INTO sv_source VALUES (NEW.k + 10);
  END
@refused INSERT INTO sv_fired SELECT k, sv_value() FROM sv ORDER BY k
@refused INSERT INTO sv_fired SELECT k, @n := k FROM sv ORDER BY k

@section sessions with unusual strings
CREATE TABLE bs_log (k int, what varchar(30) CHARACTER SET latin1) /*!999999 SHARD BY (k) */
CREATE TABLE bs (k int PRIMARY KEY, name varchar(30), n int) /*!999999 SHARD BY (k) */
CREATE TRIGGER bs_up AFTER UPDATE ON bs FOR EACH ROW INSERT INTO bs_log VALUES (NEW.k + 3, UPPER(OLD.name))
CREATE VIEW bs_empty AS SELECT * FROM bs WHERE name = ''
INSERT INTO bs VALUES (1, '', 0), (4, 'é', 0)
SET NAMES binary
UPDATE bs SET n = 1
SELECT @@character_set_results
SET NAMES utf8mb4
@mariadb SET sql_mode = 'EMPTY_STRING_IS_NULL'
@mariadb @refused UPDATE bs_empty SET n = 2

@section a parent that DELETE IGNORE skips within its LIMIT
CREATE TABLE di (k int PRIMARY KEY) /*!999999 SHARD BY (k) */
CREATE TABLE di_child (k int PRIMARY KEY, parent int, FOREIGN KEY (parent) REFERENCES di (k)) /*!999999 SHARD BY (k) */
INSERT INTO di VALUES (1), (2), (4), (5)
INSERT INTO di_child VALUES (1, 2)
@mysql DELETE IGNORE FROM di ORDER BY k LIMIT 3
@mariadb @refused DELETE IGNORE FROM di ORDER BY k LIMIT 3
