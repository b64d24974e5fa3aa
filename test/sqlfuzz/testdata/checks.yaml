# Transactions whose participant testChecks replays. Each line of a field is a statement. $ makes a name
# unique, and $many is a table with 12,100 numbers i, which is more than a check may read for an unknown key.
#
# flavor       limits the case to mysql or mariadb.
# unchecked    is true if no check covers the rows, so that the agent must refuse every replay.
# unsafe       is true if the gateway must refuse the transaction, because a replay would not repeat it.
# rows         runs on the participant's server first.
# harmless     runs there while the transaction is prepared, and must not affect its replay.
# conflict     runs there after the locks are lost, and must make the agent refuse the replay.
# stable       has queries whose results in the transaction must be those after an accepted replay.
# cleanup      runs there last, and must succeed. Some fail on purpose if the stored rows disagree.

- name: moved child
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES $a (id) ON DELETE CASCADE)
    CREATE TABLE $c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES $b (id) ON DELETE CASCADE)
  rows: |
    INSERT INTO $a VALUES (1), (2)
    INSERT INTO $b VALUES (5, 1)
  transaction: |
    UPDATE $b SET p = 2 WHERE id = 5
    DELETE FROM $a WHERE id = 2
  conflict: INSERT INTO $c VALUES (9, 5)

- name: renamed parent with a binary key
  schema: |
    CREATE TABLE $a (id BINARY(2) PRIMARY KEY, k INT UNIQUE)
    CREATE TABLE $b (id INT PRIMARY KEY, p BINARY(2), FOREIGN KEY (p) REFERENCES $a (id) ON DELETE CASCADE)
  rows: |
    INSERT INTO $a VALUES (x'ff80', 1)
    INSERT INTO $b VALUES (1, x'ff80')
  transaction: |
    UPDATE $a SET k = 2 WHERE k = 1
    DELETE FROM $a WHERE k = 2
  conflict: INSERT INTO $b VALUES (9, x'ff80')

- name: unchanged row
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER UPDATE ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.id, NEW.n)
  rows: INSERT INTO $a VALUES (1, 1, 1)
  transaction: UPDATE $a SET p = 1 WHERE id IN (1, 2)
  conflict: REPLACE INTO $a VALUES (1, 1, 50)

- name: unchanged row of a trigger
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TABLE $c (id INT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = n WHERE id = NEW.p
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.id, NEW.n)
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1, 1)
  harmless: DELETE FROM $b WHERE id = 9
  conflict: REPLACE INTO $b VALUES (1, 50)

- name: type of a parameter
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, at DATETIME)
    CREATE TABLE $b (k DATE PRIMARY KEY, n INT)
    CREATE PROCEDURE $p(x DATE) UPDATE $b SET n = 7 WHERE k = x
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW CALL $p(NEW.at)
  rows: INSERT INTO $b VALUES ('2030-01-01', 0)
  transaction: INSERT INTO $a VALUES (1, '2030-01-01 10:00:00')
  conflict: UPDATE $b SET n = 50

- name: generated keys
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.n > 0 THEN UPDATE $b SET n = n + NEW.n WHERE id = NEW.p; END IF
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: |
    INSERT INTO $a (p, n) VALUES (1, 1), (1, 1)
    UPDATE $a SET n = 2 WHERE id = 1
  harmless: INSERT INTO $a (p, n) VALUES (2, 1)
  conflict: UPDATE $b SET n = 50

- name: delete before inserts
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER DELETE ON $a FOR EACH ROW DELETE FROM $b WHERE id = OLD.id
  rows: |
    INSERT INTO $a VALUES (1, 1, 1)
    INSERT INTO $b SELECT i, 0 FROM $many
  transaction: |
    DELETE FROM $a WHERE id = 1
    INSERT INTO $a (n) VALUES (1), (2)
  conflict: UPDATE $b SET n = 50

- name: row that is deleted again
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.n > 0 THEN UPDATE $b SET n = n + NEW.n WHERE id = NEW.p; END IF
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: |
    INSERT INTO $a (p, n) VALUES (3, 1)
    DELETE FROM $a WHERE id = 1
  conflict: UPDATE $b SET n = 50

- name: daily total
  schema: CREATE TABLE $b (d DATE, p INT, n INT, PRIMARY KEY (d, p))
  rows: INSERT INTO $b SELECT '2020-01-01', i, 0 FROM $many
  transaction: INSERT INTO $b VALUES (CURDATE(), 1, 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: INSERT INTO $b VALUES (CURDATE() - INTERVAL 1 DAY, 1, 50), (CURDATE(), 1, 50)

- name: daily total of a trigger
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (d DATE, p INT, n INT, PRIMARY KEY (d, p))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (DATE(NOW()), NEW.p, 1) ON DUPLICATE KEY UPDATE n = 7
  rows: INSERT INTO $b SELECT '2020-01-01', i, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1, 1)
  conflict: INSERT INTO $b VALUES (CURDATE() - INTERVAL 1 DAY, 1, 50), (CURDATE(), 1, 50)

- name: day of a timestamp
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, at TIMESTAMP)
    CREATE TABLE $b (d DATE, p INT, n INT, PRIMARY KEY (d, p))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (DATE(NEW.at), NEW.id, 1) ON DUPLICATE KEY UPDATE n = 7
  rows: INSERT INTO $b SELECT '2020-01-01', i, 0 FROM $many
  transaction: |
    SET time_zone = '+09:00'
    INSERT INTO $a VALUES (1, '2020-01-01 01:00:00')
  conflict: UPDATE $b SET n = 50

- name: two collations
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, s VARCHAR(9) COLLATE utf8mb4_unicode_ci)
    CREATE TABLE $b (k VARCHAR(9) COLLATE utf8mb4_bin PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.s, 1) ON DUPLICATE KEY UPDATE n = 7
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1, '1')
  conflict: UPDATE $b SET n = 50

- name: number as text in a trigger
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (k VARCHAR(9) PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.id, 1) ON DUPLICATE KEY UPDATE n = 7
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1, 1)
  conflict: UPDATE $b SET n = 50

- name: number in a trigger
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.id, 1) ON DUPLICATE KEY UPDATE n = 7
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1, 1)
  conflict: UPDATE $b SET n = 50

- name: timestamp key
  schema: CREATE TABLE $b (k TIMESTAMP PRIMARY KEY, n INT)
  rows: INSERT INTO $b SELECT FROM_UNIXTIME(3600 * i), 0 FROM $many
  transaction: |
    SET time_zone = '+09:00'
    INSERT INTO $b VALUES ('1970-06-01', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE $b SET n = 50, k = k

- name: number as text
  schema: CREATE TABLE $b (k VARCHAR(9) PRIMARY KEY, n INT)
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $b VALUES (5, 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE $b SET n = 50

- name: hash
  schema: CREATE TABLE $b (k CHAR(56) PRIMARY KEY, n INT)
  rows: INSERT INTO $b SELECT SHA2(i, 224), 0 FROM $many
  transaction: INSERT INTO $b VALUES (SHA2('5', 224), 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE $b SET n = 50

- name: padded key
  schema: CREATE TABLE $b (k BINARY(8) PRIMARY KEY, n INT)
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $b VALUES ('5', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE $b SET n = 50

- name: cut key
  schema: CREATE TABLE $b (k VARCHAR(2) PRIMARY KEY, n INT)
  rows: INSERT INTO $b VALUES ('ab', 0)
  transaction: |
    SET sql_mode = ''
    INSERT INTO $b VALUES ('abc', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE IGNORE $b SET n = 50

- name: clipped key
  schema: CREATE TABLE $b (k TINYINT PRIMARY KEY, n INT)
  rows: INSERT INTO $b VALUES (127, 0)
  transaction: |
    SET sql_mode = ''
    INSERT INTO $b VALUES (300, 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE IGNORE $b SET n = 50

- name: invalid date
  schema: CREATE TABLE $b (k DATE PRIMARY KEY, n INT)
  rows: INSERT IGNORE INTO $b VALUES (0, 0)
  transaction: |
    SET sql_mode = ''
    INSERT INTO $b VALUES ('none', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE IGNORE $b SET n = 50

- name: year
  schema: CREATE TABLE $b (k YEAR PRIMARY KEY, n INT)
  rows: INSERT INTO $b VALUES (2020, 0)
  transaction: INSERT INTO $b VALUES ('2020', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: UPDATE $b SET n = 50

- &types
  name: all types
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT, n INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT, s VARCHAR(9), l VARCHAR(9) CHARSET latin1, b BINARY(2), j JSON, x TEXT, f FLOAT, ts TIMESTAMP(3) NULL, e ENUM('a'), bi BIT(3), g POINT, c CHAR(4), z INT, d DATE)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.n > 0 THEN UPDATE $b SET n = n + NEW.n WHERE id = NEW.p; END IF
  rows: INSERT INTO $b VALUES (1, 0, 'é''😀', 'é', x'ff80', '["é"]', 'é', 1.1, NOW(), 'a', 1, POINT(1, 1.3), '', NULL, '2030-01-01')
  transaction: INSERT INTO $a VALUES (1, 1, 1)
  conflict: UPDATE $b SET b = x'fe81'

- <<: *types
  name: all types in latin1
  transaction: |
    SET NAMES latin1
    INSERT INTO $a VALUES (1, 1, 1)

- <<: *types
  name: all types in utf16
  transaction: |
    SET character_set_connection = utf16
    INSERT INTO $a VALUES (1, 1, 1)

- <<: *types
  name: all types in other modes
  transaction: |
    SET time_zone = '+05:00', sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH', sql_select_limit = 0
    INSERT INTO $a VALUES (1, 1, 1)

- name: bit string
  schema: |
    CREATE TABLE $b (k BIT(8) PRIMARY KEY, n INT)
  rows: |
    INSERT INTO $b VALUES (1, 0)
  transaction: |
    INSERT INTO $b VALUES (_binary x'01', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: bit text
  schema: |
    CREATE TABLE $b (k BIT(8) PRIMARY KEY, n INT)
  rows: |
    INSERT INTO $b VALUES (65, 0)
  transaction: |
    INSERT INTO $b VALUES ('A', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: set order
  schema: |
    CREATE TABLE $b (k SET('a','b') PRIMARY KEY, n INT)
  rows: |
    INSERT INTO $b VALUES ('a,b', 0)
  transaction: |
    INSERT INTO $b VALUES ('b,a', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: enum quoted number
  schema: |
    CREATE TABLE $b (k ENUM('a','b') PRIMARY KEY, n INT)
  rows: |
    INSERT INTO $b VALUES ('b', 0)
  transaction: |
    INSERT INTO $b VALUES ('2', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: datetime offset
  flavor: mysql
  schema: |
    CREATE TABLE $b (k DATETIME PRIMARY KEY, n INT)
  rows: |
    INSERT INTO $b VALUES ('2030-01-01 19:00:00', 0)
  transaction: |
    SET time_zone = '+09:00'
    INSERT INTO $b VALUES ('2030-01-01 10:00:00+00:00', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: truncate fraction
  flavor: mysql
  schema: |
    CREATE TABLE $b (k DATETIME PRIMARY KEY, n INT)
  rows: |
    INSERT INTO $b VALUES ('2030-01-01 10:00:00', 0)
  transaction: |
    SET sql_mode = 'TIME_TRUNCATE_FRACTIONAL'
    INSERT INTO $b VALUES ('2030-01-01 10:00:00.7', 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: set null chain
  schema: |
    CREATE TABLE $b (id INT PRIMARY KEY, p INT, n INT, FOREIGN KEY (p) REFERENCES $b (id) ON DELETE SET NULL)
  rows: |
    INSERT INTO $b SELECT i, NULLIF(i - 1, 0), 0 FROM $many WHERE i < 80 ORDER BY i
  transaction: |
    DELETE FROM $b WHERE id = 1
  conflict: |
    UPDATE $b SET n = 50

- name: upsert assigns own key
  schema: |
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TABLE $c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES $b (id) ON DELETE CASCADE ON UPDATE CASCADE)
  rows: |
    INSERT INTO $b VALUES (1, 0), (2, 0)
    INSERT INTO $c SELECT i, 1 FROM $many
  transaction: |
    INSERT INTO $b VALUES (1, 1) ON DUPLICATE KEY UPDATE id = VALUES(id), n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: update one delete another
  schema: |
    CREATE TABLE $b (id INT PRIMARY KEY, n INT)
    CREATE TABLE $c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES $b (id) ON DELETE CASCADE ON UPDATE CASCADE)
  rows: |
    INSERT INTO $b VALUES (1, 0), (2, 0)
    INSERT INTO $c SELECT i, 1 FROM $many
  transaction: |
    UPDATE $b SET n = 7 WHERE id = 1
    DELETE FROM $b WHERE id = 2
  conflict: |
    UPDATE $b SET n = 50

- name: guarded date
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, s VARCHAR(36))
    CREATE TABLE $b (k DATE PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.s <> '' THEN UPDATE $b SET n = 7 WHERE k = NEW.s; END IF
  rows: |
    INSERT INTO $b VALUES ('2030-01-01', 0)
  transaction: |
    INSERT INTO $a VALUES (1, '2030-01-01'), (2, '')
  conflict: |
    UPDATE $b SET n = 50

- name: date plus zero
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, s DATE)
    CREATE TABLE $b (k INT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = 7 WHERE k = NEW.s + 0
  rows: |
    INSERT INTO $b VALUES (20300101, 0)
  transaction: |
    INSERT INTO $a VALUES (1, '2030-01-01')
  conflict: |
    UPDATE $b SET n = 50

- name: param charset
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, s VARCHAR(9) CHARSET latin1)
    CREATE TABLE $b (k BINARY(32) PRIMARY KEY, n INT)
    CREATE PROCEDURE $p(x VARCHAR(9) CHARSET utf8mb4) UPDATE $b SET n = 7 WHERE k = MD5(x)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW CALL $p(NEW.s)
  rows: |
    INSERT INTO $b VALUES (MD5('é'), 0)
  transaction: |
    INSERT INTO $a VALUES (1, 'é')
  conflict: |
    UPDATE $b SET n = 50

- name: concat latin1
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, s VARCHAR(9) CHARSET latin1)
    CREATE TABLE $b (k VARCHAR(32) CHARSET latin1 PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = 7 WHERE k = MD5(CONCAT('u:', NEW.s))
  rows: |
    INSERT INTO $b VALUES (MD5(CONVERT('u:é' USING latin1)), 0)
  transaction: |
    INSERT INTO $a VALUES (1, 'é')
  conflict: |
    UPDATE $b SET n = 50

- name: default in key
  schema: |
    CREATE TABLE $b (site INT NOT NULL DEFAULT 1, k INT, n INT, PRIMARY KEY (site, k))
  rows: |
    INSERT INTO $b SELECT 1, i, 0 FROM $many
  transaction: |
    INSERT INTO $b (k, n) VALUES (1, 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50 LIMIT 2

- name: date as int upsert
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, s DATE)
    CREATE TABLE $b (k BIGINT PRIMARY KEY, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.s, 1) ON DUPLICATE KEY UPDATE n = 7
  rows: |
    INSERT INTO $b VALUES (20300101, 0), (20300101000000, 0)
  transaction: |
    INSERT INTO $a VALUES (1, '2030-01-01')
  conflict: |
    UPDATE $b SET n = 50

- name: polyfill
  flavor: mariadb
  schema: |
    CREATE FUNCTION IF NOT EXISTS `UUID_TO_BIN`(s CHAR(36)) RETURNS BINARY(16) DETERMINISTIC RETURN UNHEX(REPLACE(s, '-', ''))
    CREATE TABLE $b (k BINARY(16) PRIMARY KEY, n INT)
  rows: |
    INSERT INTO $b VALUES (`UUID_TO_BIN`('123e4567-e89b-12d3-a456-426655440000'), 0)
  transaction: |
    INSERT INTO $b VALUES (UUID_TO_BIN('123e4567-e89b-12d3-a456-426655440000'), 1) ON DUPLICATE KEY UPDATE n = 7
  conflict: |
    UPDATE $b SET n = 50

- name: counter at its maximum outside strict mode
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n TINYINT NOT NULL, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    SET sql_mode = ''
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = n + 1 WHERE id = NEW.p
    SET sql_mode = DEFAULT
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.id, NEW.v)
  rows: INSERT INTO $b VALUES (1, 127, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: REPLACE INTO $b VALUES (1, 127, 50)

- name: counter that is assigned twice
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, p INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT NOT NULL, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = n + 1, n = LEAST(n, 3) WHERE id = NEW.p
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.id, NEW.v)
  rows: INSERT INTO $b VALUES (1, 3, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: REPLACE INTO $b VALUES (1, 3, 50)

- name: counter up and down
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n TINYINT NOT NULL, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = n + 1 WHERE id = NEW.v
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW IF NEW.n > OLD.n THEN INSERT INTO $c VALUES (NEW.id, NEW.v); END IF
    CREATE TRIGGER $w AFTER DELETE ON $a FOR EACH ROW UPDATE $b SET n = n - 1 WHERE id = OLD.v
  rows: INSERT INTO $b VALUES (1, 1, 5)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    DELETE FROM $a WHERE id = 1
  conflict: UPDATE $b SET v = 50

- name: skipped delete
  schema: |
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES $b (id))
    CREATE TRIGGER $t BEFORE DELETE ON $b FOR EACH ROW INSERT INTO $c VALUES (OLD.id, OLD.v)
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $d VALUES (1)
  transaction: DELETE IGNORE FROM $b WHERE id = 1
  conflict: UPDATE $b SET v = 50

- name: query and changed key
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t BEFORE UPDATE ON $a FOR EACH ROW BEGIN DECLARE x INT; SELECT v INTO x FROM $b WHERE id = 1 FOR UPDATE; SET NEW.v = x; END
  rows: |
    INSERT INTO $a VALUES (1, 1, 1)
    INSERT INTO $b VALUES (1, 5)
  transaction: UPDATE $a SET k = 2 WHERE k = 1
  conflict: UPDATE $b SET v = 50

- name: query and keyless row
  schema: |
    CREATE TABLE $a (id INT, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t BEFORE UPDATE ON $a FOR EACH ROW BEGIN DECLARE x INT; SELECT v INTO x FROM $b WHERE id = 1 FOR UPDATE; SET NEW.v = x; END
  rows: |
    INSERT INTO $a VALUES (1, 1)
    INSERT INTO $b VALUES (1, 5)
  transaction: UPDATE $a SET v = 2 WHERE id = 1
  conflict: UPDATE $b SET v = 50

- name: query in later trigger
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, s INT, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $c SET s = 1 WHERE id = NEW.id AND s = 0
    CREATE TRIGGER $u BEFORE UPDATE ON $c FOR EACH ROW BEGIN DECLARE x INT; SELECT v INTO x FROM $b WHERE id = 1 FOR UPDATE; SET NEW.v = x; END
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $c VALUES (1, 0, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: unchanged row copied by update
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n TINYINT NOT NULL, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, s INT, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = 1 WHERE id = NEW.id
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW UPDATE $c SET s = 1, v = NEW.v WHERE id = NEW.id AND s = 0
  rows: |
    INSERT INTO $b VALUES (1, 1, 5)
    INSERT INTO $c VALUES (1, 0, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: REPLACE INTO $b VALUES (1, 1, 50)

- name: keyless unchanged
  schema: |
    CREATE TABLE $b (id INT, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.id, NEW.v)
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: UPDATE $b SET v = 5 WHERE id = 1
  conflict: DELETE FROM $b

- name: keyless returning
  flavor: mariadb
  schema: CREATE TABLE $b (id INT, v INT)
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: DELETE FROM $b WHERE id = 1 RETURNING v
  conflict: UPDATE $b SET v = 50

- name: keyless collation
  schema: CREATE TABLE $b (s VARCHAR(9), v INT)
  rows: INSERT INTO $b VALUES ('a', 1)
  transaction: UPDATE $b SET v = 2 WHERE v = 1
  conflict: UPDATE $b SET s = 'A'

- name: keyless parent
  schema: |
    CREATE TABLE $b (id INT UNIQUE, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES $b (id) ON DELETE CASCADE)
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: |
    UPDATE $b SET v = 6 WHERE id = 1
    DELETE FROM $b WHERE v = 6
  conflict: INSERT INTO $c VALUES (9, 1)

- name: ignore with inexact key
  schema: CREATE TABLE $b (id INT, d DATE, v INT, PRIMARY KEY (id, d))
  rows: INSERT INTO $b VALUES (1, CURDATE(), 5)
  transaction: INSERT IGNORE INTO $b VALUES (1, CURDATE(), 1), (2, CURDATE(), 2)
  conflict: UPDATE $b SET id = 2

- name: query into numbered audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c (v) VALUES ((SELECT v FROM $b WHERE id = 1))
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: unchanged into numbered audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n TINYINT NOT NULL, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = 1 WHERE id = NEW.id
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c (v) VALUES (NEW.v)
  rows: INSERT INTO $b VALUES (1, 1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: REPLACE INTO $b VALUES (1, 1, 50)

- name: query into uuid audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c VALUES (UUID(), (SELECT v FROM $b WHERE id = 1))
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: query of earlier statement
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t BEFORE INSERT ON $a FOR EACH ROW BEGIN DECLARE x INT; SELECT v INTO x FROM $b WHERE id = 1 FOR UPDATE; SET NEW.v = x; END
    CREATE TRIGGER $u AFTER UPDATE ON $a FOR EACH ROW INSERT INTO $c VALUES (OLD.id, OLD.v)
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    UPDATE $a SET v = 0 WHERE id = 1
  conflict: UPDATE $b SET v = 50

- name: decremented then deleted
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n TINYINT NOT NULL, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW DELETE FROM $b WHERE id = NEW.id AND n = 0
  rows: INSERT INTO $b VALUES (1, 1, 5)
  transaction: |
    UPDATE $b SET n = n - 1 WHERE id = 1
    INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: clamped sum
  schema: CREATE TABLE $b (id INT PRIMARY KEY, n TINYINT NOT NULL, v INT)
  rows: INSERT INTO $b VALUES (1, 120, 5)
  transaction: UPDATE IGNORE $b SET n = n + 10 WHERE id = 1
  conflict: UPDATE $b SET n = n - 2

- name: stored zero id
  schema: CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
  rows: |
    SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'
    INSERT INTO $c VALUES (0, 5)
  transaction: |
    SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'
    INSERT INTO $c VALUES (0, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE $c SET v = 50

- name: upsert null first key
  schema: CREATE TABLE $b (k INT UNIQUE, j INT UNIQUE, v INT)
  rows: INSERT INTO $b VALUES (NULL, 1, 5)
  transaction: INSERT INTO $b VALUES (NULL, 1, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE $b SET v = 50

- name: upsert second key
  schema: CREATE TABLE $b (id INT PRIMARY KEY, j INT UNIQUE, v INT)
  rows: INSERT INTO $b VALUES (1, 1, 5)
  transaction: INSERT INTO $b VALUES (2, 1, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE $b SET v = 50

- name: double into int
  schema: CREATE TABLE $b (k INT PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (2, 5)
  transaction: INSERT INTO $b VALUES (2.5e0, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: negative into unsigned decimal
  schema: CREATE TABLE $b (k DECIMAL(5,2) UNSIGNED PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (0, 5)
  transaction: |
    SET sql_mode = ''
    INSERT INTO $b VALUES (-1, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: february 30
  schema: CREATE TABLE $b (k DATE PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (0, 5)
  transaction: |
    SET sql_mode = ''
    INSERT INTO $b VALUES ('2030-02-30', 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: fraction into year
  schema: CREATE TABLE $b (k YEAR PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (2020, 5)
  transaction: INSERT INTO $b VALUES (2020.4, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: bit overflow
  schema: CREATE TABLE $b (k BIT(2) PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (3, 5)
  transaction: |
    SET sql_mode = ''
    INSERT INTO $b VALUES (9, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: invalid time
  schema: CREATE TABLE $b (k TIME PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (0, 5)
  transaction: |
    SET sql_mode = ''
    INSERT INTO $b VALUES ('x', 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: connection charset
  schema: CREATE TABLE $b (k VARBINARY(9) PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (x'e9', 5)
  transaction: |
    SET character_set_connection = latin1
    INSERT INTO $b VALUES ('é', 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: connection charset of the database
  schema: CREATE TABLE $b (k VARBINARY(9) PRIMARY KEY, v INT)
  rows: INSERT IGNORE INTO $b VALUES (x'c383c2a9', 5)
  transaction: |
    SET CHARACTER SET latin1
    INSERT INTO $b VALUES ('é', 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE IGNORE $b SET v = 50

- name: char parameter
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (k VARBINARY(9) PRIMARY KEY, v INT)
    CREATE PROCEDURE $p(x CHAR(5)) UPDATE $b SET v = v + 1 WHERE k = x
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW CALL $p('a ')
  rows: INSERT INTO $b VALUES ('a', 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: out parameter
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE PROCEDURE $p(OUT x INT) SET x = 1
    CREATE TRIGGER $t BEFORE INSERT ON $b FOR EACH ROW CALL $p(NEW.id)
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $b VALUES (7, 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: UPDATE $b SET v = 50

- name: skipped delete in a trigger
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES $b (id))
    CREATE TRIGGER $t BEFORE DELETE ON $b FOR EACH ROW INSERT INTO $c VALUES (OLD.id, OLD.v)
    CREATE TRIGGER $u AFTER INSERT ON $a FOR EACH ROW DELETE IGNORE FROM $b WHERE id = NEW.id
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $d VALUES (1)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: counter undone by replace
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT NOT NULL, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN UPDATE $b SET n = n + 1 WHERE id = 1; REPLACE INTO $b VALUES (1, 1, 5); END
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.id, NEW.v)
  rows: INSERT INTO $b VALUES (1, 1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: REPLACE INTO $b VALUES (1, 1, 50)

- name: ignore with timestamp key
  schema: CREATE TABLE $b (id INT, d TIMESTAMP NOT NULL DEFAULT '2020-01-01', v INT, PRIMARY KEY (id, d))
  rows: INSERT INTO $b VALUES (1, '2030-01-01', 5)
  transaction: INSERT IGNORE INTO $b VALUES (1, '2030-01-01', 1), (2, '2030-01-01', 2)
  conflict: UPDATE $b SET id = 2

- name: ignore returning
  flavor: mariadb
  schema: CREATE TABLE $b (id INT, d DATE, v INT, PRIMARY KEY (id, d))
  transaction: INSERT IGNORE INTO $b VALUES (1, CURDATE(), 1) RETURNING v
  conflict: INSERT INTO $b VALUES (1, CURDATE(), 50)

- name: replace with inexact key
  schema: CREATE TABLE $b (id INT, d DATE, v INT, PRIMARY KEY (id, d))
  transaction: REPLACE INTO $b VALUES (1, CURDATE(), 1)
  conflict: INSERT INTO $b VALUES (1, CURDATE(), 50)

- name: trigger double into int
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.v + '1.5', 1) ON DUPLICATE KEY UPDATE v = v + 1
  rows: INSERT INTO $b VALUES (2, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: upsert meets row by trigger id
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c VALUES (NEW.v, 1) ON DUPLICATE KEY UPDATE v = v + 1
  rows: INSERT INTO $c VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $c SET v = 50

- name: cascade into other database
  unchecked: true
  schema: CREATE TABLE $b (id INT PRIMARY KEY, v INT)
  rows: |
    INSERT INTO $b VALUES (1, 5)
    CREATE DATABASE $x
    SET @s = CONCAT('CREATE TABLE $x.c (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES ', DATABASE(), '.$b (id) ON DELETE CASCADE)')
    PREPARE s FROM @s
    EXECUTE s
  transaction: DELETE FROM $b WHERE id = 1
  conflict: INSERT INTO $x.c VALUES (1)
  cleanup: DROP DATABASE $x

- name: query into a large table
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c VALUES ((SELECT v FROM $b WHERE id = NEW.id))
  rows: |
    INSERT INTO $b VALUES (1, 5), (2, 5)
    INSERT INTO $c SELECT i FROM $many
  transaction: INSERT INTO $a VALUES (1)
  harmless: UPDATE $b SET v = 6 WHERE id = 2
  conflict: UPDATE $b SET v = 50

- name: skipped row of a numbered table
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT IGNORE INTO $b (k) VALUES (NEW.id)
  rows: INSERT INTO $b VALUES (1, 1)
  transaction: INSERT INTO $a VALUES (1), (2)
  conflict: DELETE FROM $b

- name: collation of a parameter
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (k VARCHAR(9) COLLATE latin1_bin PRIMARY KEY, v INT)
    CREATE PROCEDURE $p(x VARCHAR(9) CHARSET utf8mb4) UPDATE $b SET v = 7 WHERE k = x
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW CALL $p('a')
  rows: INSERT INTO $b VALUES ('A', 5)
  transaction: INSERT INTO $a VALUES (1)
  conflict: UPDATE $b SET v = 50

- name: string parameter
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (k VARCHAR(9) PRIMARY KEY, v INT)
    CREATE PROCEDURE $p(x VARCHAR(9)) UPDATE $b SET v = 7 WHERE k = x
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW CALL $p(NEW.id)
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1)
  conflict: UPDATE $b SET v = 50

- name: whole double
  schema: CREATE TABLE $b (k INT PRIMARY KEY, v INT)
  rows: INSERT INTO $b SELECT i, 0 FROM $many
  transaction: INSERT INTO $b VALUES (5e0, 1) ON DUPLICATE KEY UPDATE v = 7
  conflict: UPDATE $b SET v = 50

- name: inserted output moved by a sum
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, g INT, v INT, KEY (g))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c VALUES (NEW.id, 0, (SELECT v FROM $b WHERE id = NEW.id))
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    UPDATE $c SET g = g + 1 WHERE id = 1
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: updated output moved by a sum
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, g INT, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $c SET v = (SELECT v FROM $b WHERE id = NEW.id) WHERE id = NEW.id AND g = 0
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $c VALUES (1, 0, 0)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    UPDATE $c SET g = g + 1 WHERE id = 1
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: input marked and unmarked
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, g INT, v INT, KEY (g))
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN UPDATE $b SET g = 1 WHERE id = NEW.id; INSERT INTO $c (v) VALUES ((SELECT SUM(v) FROM $b WHERE g = 1)); UPDATE $b SET g = 0 WHERE id = NEW.id; END
  rows: INSERT INTO $b VALUES (1, 0, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: ignored orphan of a trigger
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT, FOREIGN KEY (v) REFERENCES $b (id))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT IGNORE INTO $c (v) VALUES (NEW.v)
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: DELETE FROM $b

- name: ignored keyless orphan
  schema: |
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (v INT, FOREIGN KEY (v) REFERENCES $b (id))
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT IGNORE INTO $c VALUES (1), (2)
  conflict: UPDATE $b SET id = 2

- name: other skipped row of a numbered table
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT, k INT UNIQUE)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT IGNORE INTO $b (k, v) VALUES (NEW.id, NEW.v)
  rows: INSERT INTO $b VALUES (1, 0, 1)
  transaction: INSERT INTO $a VALUES (1, 10), (2, 20)
  conflict: UPDATE $b SET k = 2

- name: get or create
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT UNIQUE)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (v) VALUES (NEW.v) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id); INSERT INTO $c VALUES (NEW.id, LAST_INSERT_ID()); END
  rows: INSERT INTO $b VALUES (7, 1)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: REPLACE INTO $b VALUES (50, 1)

- name: update that reads into insert id
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN UPDATE $b SET v = LAST_INSERT_ID(v) WHERE id = NEW.id; INSERT INTO $c VALUES (NEW.id, LAST_INSERT_ID()); END
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: update that reads into a variable
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN UPDATE $b SET v = (@x := v) WHERE id = NEW.id; INSERT INTO $c VALUES (NEW.id, @x); END
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: outer column in a subquery
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, g INT, v INT, KEY (g))
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $c SET v = (SELECT SUM($b.v) FROM $b WHERE $b.g = NEW.v AND $c.id = NEW.v) WHERE id = NEW.v AND v = 0
    CREATE TRIGGER $u AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d (v) VALUES (NEW.v)
  rows: |
    INSERT INTO $b VALUES (7, 1, 5)
    INSERT INTO $c VALUES (1, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: generated key leads to a delete
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT, KEY (v))
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (v) VALUES (NEW.v)
    CREATE TRIGGER $u AFTER INSERT ON $b FOR EACH ROW DELETE FROM $c WHERE id = NEW.id
  transaction: INSERT INTO $a VALUES (1, 1)

- name: generated key leads to an upsert
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT, KEY (v))
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (v) VALUES (NEW.v)
    CREATE TRIGGER $u AFTER INSERT ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.id, 1) ON DUPLICATE KEY UPDATE v = v + 1
  transaction: INSERT INTO $a VALUES (1, 1)

- name: correlated total with audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, g INT, v INT, KEY (g))
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $c SET v = (SELECT SUM($b.v) FROM $b WHERE $b.g = $c.id) WHERE id = NEW.v
    CREATE TRIGGER $u AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d (v) VALUES (NEW.v)
  rows: |
    INSERT INTO $b SELECT i, i, 5 FROM $many
    INSERT INTO $c VALUES (1, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: audit with user variable
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d (v) VALUES ((SELECT v FROM $b WHERE id = @who))
  rows: INSERT INTO $b SELECT i, 5 FROM $many
  transaction: |
    SET @who = 1
    INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: audit with user variable and small table
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d (v) VALUES ((SELECT v FROM $b WHERE id = @who))
  rows: INSERT INTO $b VALUES (1, 5), (2, 5)
  transaction: |
    SET @who = 1
    INSERT INTO $a VALUES (1, 1)
  harmless: UPDATE $b SET v = 6 WHERE id = 2
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: audit with two lookups
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN DECLARE x INT; SELECT v INTO x FROM $b WHERE id = NEW.v FOR UPDATE; INSERT INTO $d (v) VALUES ((SELECT v FROM $b WHERE id = x)); END
  rows: INSERT INTO $b SELECT i, 5 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 5

- name: audit with covered count
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, g INT, v INT, KEY (g))
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d (v) VALUES ((SELECT COUNT(*) FROM $b WHERE g = NEW.v))
  rows: INSERT INTO $b SELECT i, i, 5 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1)
  harmless: |
    SET innodb_lock_wait_timeout = 1
    UPDATE $b SET v = 50 WHERE id = 1
  conflict: DELETE FROM $b WHERE id = 1

- name: audit with maximum
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d (v) VALUES ((SELECT MAX(id) FROM $b))
  rows: |
    INSERT INTO $b SELECT i, 5 FROM $many
    INSERT INTO $b SELECT id + 20000, v FROM $b
    INSERT INTO $b SELECT id + 40000, v FROM $b
  transaction: INSERT INTO $a VALUES (1, 1)
  harmless: UPDATE $b SET v = 50 WHERE id = 1
  conflict: INSERT INTO $b VALUES (99999, 1)

- name: variable key beside a known term
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, g INT, v INT, KEY (g))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN DECLARE x INT DEFAULT NEW.id; UPDATE $b SET v = 7 WHERE id = x AND g = NEW.v; END
    CREATE TRIGGER $u BEFORE UPDATE ON $b FOR EACH ROW SET NEW.v = ABS(NEW.v)
  rows: INSERT INTO $b SELECT i, i, 5 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: ignore with generated unique column
  schema: CREATE TABLE $b (id INT PRIMARY KEY, e VARCHAR(40), l VARCHAR(40) AS (LOWER(e)) STORED, UNIQUE (l))
  rows: INSERT INTO $b (id, e) SELECT i, i FROM $many
  transaction: INSERT IGNORE INTO $b (id, e) VALUES (1, '1'), (20000, 'x')
  conflict: DELETE FROM $b WHERE id = 1

- name: ignore with normalizing trigger
  schema: |
    CREATE TABLE $b (id INT PRIMARY KEY, e VARCHAR(40) UNIQUE)
    CREATE TRIGGER $t BEFORE INSERT ON $b FOR EACH ROW SET NEW.e = LOWER(NEW.e)
  rows: INSERT INTO $b (id, e) SELECT i, i FROM $many
  transaction: INSERT IGNORE INTO $b (id, e) VALUES (1, '1'), (20000, 'x')
  conflict: DELETE FROM $b WHERE id = 1

- name: ignore with uuid audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (UUID(), NEW.v)
  rows: INSERT INTO $b SELECT i, 5 FROM $many
  transaction: INSERT IGNORE INTO $a VALUES (1, 1)
  conflict: INSERT INTO $a VALUES (1, 1)

- name: upsert of new rows with normalizing trigger
  unchecked: true
  schema: |
    CREATE TABLE $b (e VARCHAR(40) PRIMARY KEY, v INT)
    CREATE TRIGGER $t BEFORE INSERT ON $b FOR EACH ROW SET NEW.e = LOWER(NEW.e)
  rows: INSERT INTO $b SELECT i, 5 FROM $many
  transaction: INSERT INTO $b VALUES ('x', 1), ('y', 1) ON DUPLICATE KEY UPDATE v = v + 1
  conflict: INSERT INTO $b VALUES ('x', 50)

- name: large keyless table
  schema: CREATE TABLE $b (id INT, v INT)
  rows: INSERT INTO $b SELECT i, 5 FROM $many
  transaction: DELETE FROM $b WHERE id = 1 LIMIT 1
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: midnight
  schema: CREATE TABLE $b (k TIME PRIMARY KEY, v INT)
  rows: INSERT INTO $b VALUES ('00:00', 1), ('10:00', 1)
  transaction: INSERT INTO $b VALUES ('10:00:00', 1) ON DUPLICATE KEY UPDATE v = v + 1
  harmless: UPDATE $b SET v = 2 WHERE k = '00:00:00'
  conflict: UPDATE $b SET v = 50

- name: total with binary collation
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v VARCHAR(9) CHARSET utf8mb4)
    CREATE TABLE $b (id VARCHAR(9) COLLATE utf8mb4_bin PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET v = v + 1 WHERE id = NEW.v
  rows: INSERT INTO $b SELECT i, 5 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: set null beside a query
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT, FOREIGN KEY (v) REFERENCES $b (id) ON DELETE SET NULL)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d VALUES (NEW.id, (SELECT v FROM $b WHERE id = NEW.id))
  rows: |
    INSERT INTO $b VALUES (1, 5), (2, 5)
    INSERT INTO $c SELECT i, IF(i = 1, 2, 1) FROM $many WHERE i < 9900
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    DELETE FROM $b WHERE id = 2
  conflict: UPDATE $b SET v = 50 WHERE id = 1

- name: index beside a cascade into another database
  unchecked: true
  schema: CREATE TABLE $b (id INT PRIMARY KEY, g INT, v INT, KEY (g))
  rows: |
    INSERT INTO $b VALUES (1, 1, 5)
    CREATE DATABASE $x
    SET @s = CONCAT('CREATE TABLE $x.c (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES ', DATABASE(), '.$b (id) ON UPDATE CASCADE)')
    PREPARE s FROM @s
    EXECUTE s
  transaction: UPDATE $b SET g = 2 WHERE id = 1
  conflict: UPDATE $b SET v = 50 WHERE id = 1
  cleanup: DROP DATABASE $x

- name: total with a large numbered audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT, u CHAR(36), at TIMESTAMP(6) DEFAULT NOW(6))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.v >= 0 THEN UPDATE $b SET n = n + NEW.v WHERE id = NEW.id; END IF
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c (v, u) VALUES (NEW.v, UUID())
  rows: |
    INSERT INTO $b VALUES (1, 0, 5), (2, 0, 5)
    INSERT INTO $c (v) SELECT i FROM $many
  transaction: INSERT INTO $a VALUES (1, 0), (2, -1)
  harmless: UPDATE $b SET v = 6 WHERE id = 2
  conflict: UPDATE $b SET v = 50

- name: total with a large uuid audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, n INT, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET n = n + NEW.v WHERE id = NEW.id
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (UUID(), NEW.v)
  rows: |
    INSERT INTO $b VALUES (1, 0, 5), (2, 0, 5)
    INSERT INTO $c SELECT i, i FROM $many
  transaction: INSERT INTO $a VALUES (1, 0)
  harmless: UPDATE $b SET v = 6 WHERE id = 2
  conflict: UPDATE $b SET v = 50

- name: swapped values of old rows
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.v < 0 THEN INSERT INTO $c (v) VALUES (0); ELSE UPDATE $c SET v = (SELECT v FROM $b WHERE id = NEW.id) WHERE id = NEW.id; END IF
  rows: |
    INSERT INTO $b VALUES (1, 5), (2, 6)
    INSERT INTO $c VALUES (1, 0), (2, 0)
  transaction: INSERT INTO $a VALUES (1, 1), (2, 1)
  conflict: UPDATE $b SET v = 11 - v

- name: default keeps a copy
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT, first INT DEFAULT (v))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $c (k, v) VALUES (NEW.id, (SELECT v FROM $b WHERE id = NEW.id)); UPDATE $c SET v = 0 WHERE k = NEW.id; END
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: keyed input marked and unmarked
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, g INT, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN UPDATE $b SET g = 1 WHERE id = NEW.id; INSERT INTO $c VALUES (UUID(), (SELECT v FROM $b WHERE id = NEW.id AND g = 1)); UPDATE $b SET g = 0 WHERE id = NEW.id; END
  rows: |
    INSERT INTO $b VALUES (1, 0, 5)
    INSERT INTO $c SELECT i, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: given keys beside generated ones
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c (v) VALUES (NEW.v)
  rows: INSERT INTO $c VALUES (1, 0), (9, 0)
  transaction: |
    INSERT IGNORE INTO $c VALUES (1, 7), (2, 7)
    INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $c SET id = 2 WHERE id = 1

- name: given value beside a default
  schema: CREATE TABLE $c (id INT, at DATETIME DEFAULT (CURRENT_DATE), v INT, PRIMARY KEY (id, at))
  rows: INSERT INTO $c VALUES (1, '2020-01-01', 0)
  transaction: |
    INSERT IGNORE INTO $c VALUES (1, '2020-01-01', 7), (1, '2020-01-02', 7)
    INSERT INTO $c (id, v) VALUES (2, 2)
  conflict: UPDATE $c SET at = '2020-01-02'

- name: rewritten uuid key
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36) DEFAULT (UUID()) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT IGNORE INTO $c (v) VALUES (NEW.v)
    CREATE TRIGGER $u BEFORE INSERT ON $c FOR EACH ROW SET NEW.id = NEW.v
  transaction: INSERT INTO $a VALUES (1, 1)

- name: default that may be a uuid
  flavor: mysql
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (k INT, id VARCHAR(36) DEFAULT (IFNULL(k, UUID())) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT IGNORE INTO $c (k, v) VALUES (NEW.id, NEW.v)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: INSERT INTO $c VALUES (1, 1, 50)

- name: truncated audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF (SELECT v FROM $b WHERE id = NEW.id FOR UPDATE) > 9 THEN INSERT INTO $c (v) VALUES (NEW.v); END IF
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $c VALUES (9, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: |
    UPDATE $b SET v = 50
    TRUNCATE $c

- name: decision by insert id
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (v) VALUES (1); IF LAST_INSERT_ID() = 1 THEN INSERT INTO $c VALUES (NEW.id, 7); END IF; END
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: copy of a partly generated column
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (k INT PRIMARY KEY, u CHAR(36))
    CREATE TABLE $c (id INT PRIMARY KEY, v CHAR(36))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $d VALUES (1, UUID()), (2, (SELECT v FROM $b WHERE id = NEW.id)); DELETE FROM $d; END
    CREATE TRIGGER $u AFTER INSERT ON $d FOR EACH ROW INSERT INTO $c VALUES (NEW.k, NEW.u)
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)

- name: ignore with a default in the key
  schema: CREATE TABLE $c (id INT, g INT DEFAULT (0), v INT, PRIMARY KEY (id, g))
  rows: INSERT INTO $c VALUES (1, 1, 0)
  transaction: INSERT IGNORE INTO $c VALUES (1, 1, 7), (1, 2, 7), (2, DEFAULT, 7)
  conflict: UPDATE $c SET g = 2

- name: client copies into a default column
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT, w INT DEFAULT (0))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c (k, v) VALUES (NEW.id, (SELECT v FROM $b WHERE id = NEW.id))
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    UPDATE $c SET w = v, v = 0 WHERE k = 1
  conflict: UPDATE $b SET v = 50

- name: audit whose trigger sets a uuid
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET v = v + NEW.v WHERE id = NEW.id
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c (v) VALUES (NEW.v)
    CREATE TRIGGER $w BEFORE INSERT ON $c FOR EACH ROW SET NEW.id = UUID()
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: audit with a uuid in a variable
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET v = v + NEW.v WHERE id = NEW.id
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW BEGIN DECLARE x CHAR(36) DEFAULT UUID(); INSERT INTO $c VALUES (x, NEW.v); END
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: upsert total with trigger uuid
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36), k INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c (k, v) VALUES (NEW.id, 1) ON DUPLICATE KEY UPDATE v = v + 1
    CREATE TRIGGER $w BEFORE INSERT ON $c FOR EACH ROW SET NEW.id = UUID()
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: INSERT INTO $c VALUES (1, 1, 1)

- name: numbered upsert total with audit
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, b INT, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (k, v) VALUES (NEW.id, 1) ON DUPLICATE KEY UPDATE v = v + NEW.v
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c (b, v) VALUES (NEW.id, NEW.v)
    CREATE TRIGGER $w AFTER INSERT ON $b FOR EACH ROW INSERT INTO $c (b, v) VALUES (NEW.id, NEW.v)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: INSERT INTO $b VALUES (1, 1, 1)

- name: ignore with a uuid from a trigger
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c (v) VALUES (NEW.v)
    CREATE TRIGGER $w BEFORE INSERT ON $c FOR EACH ROW SET NEW.id = UUID()
  transaction: INSERT IGNORE INTO $a VALUES (1, 1)
  conflict: INSERT INTO $a VALUES (1, 1)

- name: large uuid audit beside a unique column
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT, e INT UNIQUE)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER UPDATE ON $a FOR EACH ROW UPDATE $b SET v = v + NEW.v WHERE id = NEW.id
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (UUID(), NEW.v)
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $c SELECT i, 1 FROM $many
    INSERT INTO $a VALUES (1, 1, 1)
  transaction: UPDATE $a SET v = 2, e = 1 WHERE id = 1
  conflict: UPDATE $b SET v = 50

- name: ignore with a large uuid audit and a parent
  unchecked: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, v INT, FOREIGN KEY (v) REFERENCES $b (id))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c VALUES (UUID(), NEW.v)
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $c SELECT i, 1 FROM $many
  transaction: INSERT IGNORE INTO $a VALUES (1, 1)
  conflict: INSERT INTO $a VALUES (1, 1)

- name: client ignore with a trigger uuid
  schema: |
    CREATE TABLE $c (id CHAR(36), k INT PRIMARY KEY)
    CREATE TRIGGER $w BEFORE INSERT ON $c FOR EACH ROW SET NEW.id = UUID()
  rows: INSERT INTO $c (k) VALUES (1)
  transaction: INSERT IGNORE INTO $c (k) VALUES (1), (2)
  conflict: DELETE FROM $c

- name: choice between two formulas
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v CHAR(50))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF (SELECT v FROM $b WHERE id = NEW.id FOR UPDATE) > 9 THEN INSERT INTO $c VALUES (NEW.id, CONCAT('gold-', UUID())); ELSE INSERT INTO $c VALUES (NEW.id, CONCAT('basic-', UUID())); END IF
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: function that passes on an input
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE FUNCTION $f() RETURNS INT NO SQL RETURN LAST_INSERT_ID()
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $d (v) VALUES (0); DO LAST_INSERT_ID((SELECT v FROM $b WHERE id = NEW.id FOR UPDATE)); INSERT INTO $c (v) VALUES ($f()); END
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: children that swap generated parents
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (parent INT, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $d (v) VALUES (NEW.id)
    CREATE TRIGGER $u AFTER INSERT ON $d FOR EACH ROW INSERT INTO $c VALUES (NEW.id, (SELECT v FROM $b WHERE id = NEW.v))
  rows: INSERT INTO $b VALUES (1, 5), (2, 6)
  transaction: INSERT INTO $a VALUES (1, 1), (2, 1)
  conflict: UPDATE $b SET v = 11 - v

- name: swapped rows of the client
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t BEFORE INSERT ON $a FOR EACH ROW SET NEW.v = (SELECT v FROM $b WHERE id = NEW.v FOR UPDATE)
  rows: INSERT INTO $b VALUES (1, 5), (2, 6)
  transaction: INSERT INTO $a (v) VALUES (0), (1), (2)
  conflict: UPDATE $b SET v = 11 - v

- name: rotated values of old rows
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.v < 0 THEN INSERT INTO $c (v) VALUES (0); ELSE UPDATE $c SET v = (SELECT v FROM $b WHERE id = NEW.id) WHERE id = NEW.id; END IF
  rows: |
    INSERT INTO $b VALUES (1, 2), (2, 3), (3, 1)
    INSERT INTO $c VALUES (1, 1), (2, 2), (3, 3)
  transaction: INSERT INTO $a VALUES (1, 1), (2, 1), (3, 1)
  conflict: UPDATE $b SET v = v % 3 + 1

- name: swapped old rows without a key
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT, v INT, KEY (id))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.v < 0 THEN INSERT INTO $c (v) VALUES (0); ELSE UPDATE $c SET v = (SELECT v FROM $b WHERE id = NEW.id) WHERE id = NEW.id; END IF
  rows: |
    INSERT INTO $b VALUES (1, 5), (2, 6)
    INSERT INTO $c VALUES (1, 0), (2, 0)
  transaction: INSERT INTO $a VALUES (1, 1), (2, 1)
  conflict: UPDATE $b SET v = 11 - v

- name: default of another column
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()), x INT DEFAULT 1, y INT DEFAULT 2)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF (SELECT v FROM $b WHERE id = NEW.id FOR UPDATE) > 9 THEN INSERT INTO $c (id, u) VALUES (1, DEFAULT(x)); ELSE INSERT INTO $c (id, u) VALUES (1, DEFAULT(y)); END IF
  rows: INSERT INTO $b VALUES (1, 5)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: ignore with a key that may be a uuid
  schema: |
    CREATE TABLE $c (id CHAR(36) PRIMARY KEY, k INT)
    CREATE TRIGGER $t BEFORE INSERT ON $c FOR EACH ROW SET NEW.id = IFNULL(NEW.k, CONCAT(UUID())), NEW.k = 0
  rows: INSERT INTO $c (k) VALUES (1)
  transaction: INSERT IGNORE INTO $c (k) VALUES (1), (2)
  conflict: UPDATE $c SET id = '2'

- name: audits whose names differ in case
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $C (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c (v) VALUES (0)
    CREATE TRIGGER $u AFTER INSERT ON $a FOR EACH ROW INSERT INTO $C (v) VALUES ((SELECT v FROM $b WHERE id = NEW.id))
  rows: |
    INSERT INTO $b VALUES (1, 5)
    INSERT INTO $c VALUES (1, 0)
    INSERT INTO $C VALUES (1, 0)
  transaction: INSERT INTO $a VALUES (1, 1)
  conflict: UPDATE $b SET v = 50

- name: decision by an argument
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE PROCEDURE $p(x INT) IF x = 1 THEN INSERT INTO $c VALUES (1, 7); END IF
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (v) VALUES (1); CALL $p(LAST_INSERT_ID()); END
  transaction: INSERT INTO $a VALUES (1, 1)

- name: decision by an out parameter
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE PROCEDURE $p(OUT x INT) BEGIN INSERT INTO $b (v) VALUES (1); SET x = LAST_INSERT_ID(); END
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN DECLARE x INT; CALL $p(x); IF x = 1 THEN INSERT INTO $c VALUES (1, 7); END IF; END
  transaction: INSERT INTO $a VALUES (1, 1)

- name: decision by a copied key
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (v) VALUES (1); INSERT INTO $d VALUES (1, LAST_INSERT_ID()); END
    CREATE TRIGGER $u AFTER INSERT ON $d FOR EACH ROW IF NEW.v = 1 THEN INSERT INTO $c VALUES (1, 7); END IF
  transaction: INSERT INTO $a VALUES (1, 1)

- name: decision before a copied key is stored
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (v) VALUES (1); INSERT INTO $d VALUES (1, LAST_INSERT_ID()); END
    CREATE TRIGGER $u BEFORE INSERT ON $d FOR EACH ROW IF NEW.v = 1 THEN INSERT INTO $c VALUES (1, 7); END IF
  transaction: INSERT INTO $a VALUES (1, 1)

- name: decision in the next pass
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN DECLARE x, n INT DEFAULT 0; WHILE n < 2 DO IF x = 1 THEN INSERT INTO $c VALUES (1, 7); END IF; INSERT INTO $b (v) VALUES (1); SET x = LAST_INSERT_ID(), n = n + 1; END WHILE; END
  transaction: INSERT INTO $a VALUES (1, 1)

- name: shared column of the row
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW IF NEW.v > 4 THEN INSERT INTO $c VALUES (NEW.id, 7); END IF
    CREATE TRIGGER $u BEFORE INSERT ON $a FOR EACH ROW SET NEW.v = RAND() * 9
  transaction: INSERT INTO $a VALUES (1, 1), (2, 1)

- name: shared user variable
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t BEFORE INSERT ON $a FOR EACH ROW SET @r = RAND() * 9
    CREATE TRIGGER $u AFTER INSERT ON $a FOR EACH ROW IF @r > 4 THEN INSERT INTO $c VALUES (NEW.id, 7); END IF
  transaction: INSERT INTO $a VALUES (1, 1), (2, 1)

- name: shared with the next row
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t BEFORE INSERT ON $a FOR EACH ROW IF @r > 4 THEN INSERT INTO $c VALUES (NEW.id, 7); END IF
    CREATE TRIGGER $u AFTER INSERT ON $a FOR EACH ROW DO @r := RAND() * 9
  transaction: INSERT INTO $a VALUES (1, 1), (2, 1)

- name: shared with an update trigger
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (k) VALUES (NEW.id); UPDATE $b SET v = 1 WHERE k = NEW.id; END
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.k, NEW.id)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

- name: shared with an insert trigger
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (k) VALUES (NEW.id); END
    CREATE TRIGGER $u AFTER INSERT ON $b FOR EACH ROW INSERT INTO $c VALUES (NEW.k, NEW.id)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

- name: handed to a nested trigger as the insert id
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (v) VALUES (1); INSERT INTO $c (id) VALUES (NEW.id); END
    CREATE TRIGGER $u BEFORE INSERT ON $c FOR EACH ROW SET NEW.v = LAST_INSERT_ID()
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

- name: handed back through a table
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE TABLE $d (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b (k) VALUES (NEW.id); UPDATE $b SET v = 1 WHERE k = NEW.id; INSERT INTO $c VALUES (NEW.id, (SELECT v FROM $d WHERE id = 1)); END
    CREATE TRIGGER $u AFTER UPDATE ON $b FOR EACH ROW UPDATE $d SET v = NEW.id WHERE id = 1
  rows: INSERT INTO $d VALUES (1, 0)
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

- name: handed back in an updated row
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT, u CHAR(36))
    CREATE TABLE $c (id INT PRIMARY KEY, u CHAR(36))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN UPDATE $b SET v = 1 WHERE id = 1; INSERT INTO $c VALUES (NEW.id, (SELECT u FROM $b WHERE id = 1)); END
    CREATE TRIGGER $u BEFORE UPDATE ON $b FOR EACH ROW SET NEW.u = UUID()
  rows: INSERT INTO $b VALUES (1, 0, '')
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

- name: handed to a delete trigger
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT, u CHAR(36))
    CREATE TABLE $c (id INT PRIMARY KEY, u CHAR(36))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN UPDATE $b SET v = 1 WHERE id = 1; DELETE FROM $b WHERE id = 1; END
    CREATE TRIGGER $u BEFORE UPDATE ON $b FOR EACH ROW SET NEW.u = UUID()
    CREATE TRIGGER $w AFTER DELETE ON $b FOR EACH ROW INSERT INTO $c VALUES (OLD.id, OLD.u)
  rows: INSERT INTO $b VALUES (1, 0, '')
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

# The gateway inserts one row at a time, so the record has the variable's value as a constant.
- name: shared with the statement
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW SET @r = RAND() * 999999
  rows: INSERT INTO $a VALUES (9, 0)
  transaction: |
    INSERT INTO $a VALUES (1, 0), (2, @r)
    INSERT INTO $a VALUES (3, @r)
    UPDATE $a SET v = v + 1 WHERE id = 9
  conflict: UPDATE $a SET v = 7 WHERE id = 9
  stable: SELECT * FROM $a ORDER BY id

- name: handed back in a variable
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, u CHAR(36))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN INSERT INTO $b VALUES (NEW.id, 1); INSERT INTO $c VALUES (NEW.id, @r); END
    CREATE TRIGGER $u AFTER INSERT ON $b FOR EACH ROW SET @r = UUID()
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

- name: handed on by the second call of a function
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TABLE $c (id INT PRIMARY KEY, v INT)
    CREATE FUNCTION $f() RETURNS INT NO SQL RETURN LAST_INSERT_ID()
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW BEGIN DECLARE x INT DEFAULT $f(); INSERT INTO $b (v) VALUES (1); INSERT INTO $c VALUES (1, $f()); END
  transaction: |
    INSERT INTO $a VALUES (1, 1)
    SELECT * FROM $c

- name: default that copies a random default
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()), w CHAR(8) DEFAULT (LEFT(u, 8)))
  transaction: |
    INSERT INTO $a (id) VALUES (1)
  stable: SELECT * FROM $a
  conflict: INSERT INTO $a (id) VALUES (1)

- name: assignment that copies a random default
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()), w CHAR(36))
  rows: INSERT INTO $a VALUES (1, '', '')
  transaction: |
    UPDATE $a SET u = DEFAULT, w = u WHERE id = 1
  stable: SELECT * FROM $a
  conflict: UPDATE $a SET w = 'x'

- name: invisible random default
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, w CHAR(36), u CHAR(36) DEFAULT (UUID()) INVISIBLE)
    CREATE TRIGGER $t BEFORE INSERT ON $a FOR EACH ROW SET NEW.w = UUID()
  transaction: |
    INSERT INTO $a VALUES (1, '')
  stable: SELECT id, u FROM $a
  conflict: INSERT INTO $a (id) VALUES (1)

- name: cascade by a random reference
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT PRIMARY KEY)
    CREATE TABLE $c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES $b (id) ON DELETE CASCADE)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $c VALUES (NEW.id, 1 + FLOOR(RAND() * 2))
  rows: INSERT INTO $b VALUES (1), (2)
  transaction: |
    INSERT INTO $a VALUES (1), (2), (3), (4), (5), (6), (7), (8)
    DELETE FROM $b WHERE id = 1
    SELECT id FROM $c ORDER BY id

- name: generated key read as _rowid
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (v) VALUES (NEW.id)
  transaction: |
    INSERT INTO $a VALUES (1)
  stable: SELECT _rowid FROM $b
  conflict: INSERT INTO $a (id) VALUES (1)

- name: table named like a function
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT PRIMARY KEY, u CHAR(36))
    CREATE FUNCTION $b() RETURNS INT NO SQL RETURN 1
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (id, u) VALUES (NEW.id, UUID())
  transaction: |
    INSERT INTO $a VALUES (1)
  stable: SELECT * FROM $b
  conflict: INSERT INTO $a VALUES (1)

- name: copy of a random virtual column
  flavor: mariadb
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, r DOUBLE AS (RAND()) VIRTUAL)
    CREATE TABLE $b (id INT PRIMARY KEY, v DOUBLE)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.id, NEW.r)
  transaction: |
    INSERT INTO $a (id) VALUES (1)
    SELECT * FROM $b

- name: trigger that assigns a random default
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW UPDATE $b SET u = DEFAULT WHERE id = 1
  rows: INSERT INTO $b VALUES (1, '')
  transaction: |
    INSERT INTO $a VALUES (1)
    SELECT * FROM $b

- name: cascade of a random key
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, n INT, u CHAR(36) NOT NULL UNIQUE)
    CREATE TABLE $b (id INT PRIMARY KEY, u CHAR(36), FOREIGN KEY (u) REFERENCES $a (u) ON UPDATE CASCADE)
    CREATE TRIGGER $t BEFORE UPDATE ON $a FOR EACH ROW SET NEW.u = UUID()
  rows: |
    INSERT INTO $a VALUES (1, 0, 'x')
    INSERT INTO $b VALUES (1, 'x')
  transaction: UPDATE $a SET n = 1 WHERE id = 1

- name: hidden key read by LAST_INSERT_ID
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, n INT)
    CREATE TABLE $c (id INT PRIMARY KEY)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (k, n) VALUES (NEW.id, 0)
  transaction: |
    INSERT INTO $a VALUES (1)
    UPDATE $b SET n = 1, id = LAST_INSERT_ID(id) WHERE k = 1
    INSERT INTO $c VALUES (LAST_INSERT_ID())

- name: hidden key reported by an upsert
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, n INT)
    CREATE TABLE $c (id INT PRIMARY KEY)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (k, n) VALUES (NEW.id, 0)
  transaction: |
    INSERT INTO $a VALUES (1)
    INSERT INTO $b (k, n) VALUES (1, 1) ON DUPLICATE KEY UPDATE n = 1, id = LAST_INSERT_ID(id)
    INSERT INTO $c VALUES (LAST_INSERT_ID())

- name: restored copy of a value that is not restored
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, tok CHAR(36), w CHAR(36), u CHAR(36) DEFAULT (UUID()))
    CREATE TRIGGER $t BEFORE INSERT ON $a FOR EACH ROW SET NEW.tok = UUID()
  transaction: |
    INSERT INTO $a (u) VALUES (''), ('')
    UPDATE $a SET u = DEFAULT, w = tok WHERE id = 1
  conflict: INSERT INTO $a (id) VALUES (1)
  cleanup: INSERT INTO $a (id) SELECT id FROM $a WHERE w <> tok

- name: system variable as a default in a table without a key
  flavor: mariadb
  schema: CREATE TABLE $a (v INT, n BIGINT DEFAULT (@@pseudo_thread_id))
  transaction: INSERT INTO $a (v) VALUES (1)
  stable: SELECT * FROM $a
  conflict: ALTER TABLE $a ADD CHECK (v > 1)

- name: database as a default
  schema: CREATE TABLE $a (id INT PRIMARY KEY, n VARCHAR(300) DEFAULT (DATABASE()))
  transaction: INSERT INTO $a (id) VALUES (1)
  stable: SELECT * FROM $a
  conflict: INSERT INTO $a (id) VALUES (1)

- name: ORM upsert and read-back in a large table
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()), v INT, changed DATETIME)
    CREATE TRIGGER $t BEFORE UPDATE ON $a FOR EACH ROW SET NEW.changed = NOW()
  rows: INSERT INTO $a (id, u, v) SELECT i, i, 0 FROM $many
  transaction: INSERT INTO $a (id, u, v) VALUES (1, '1', 1) ON DUPLICATE KEY UPDATE id = VALUES(id), v = VALUES(v)
  stable: SELECT * FROM $a WHERE id = 1
  conflict: UPDATE $a SET v = 5 WHERE id = 1

- name: SET NULL and read-back in a large table
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()))
    CREATE TABLE $b (id INT PRIMARY KEY, p INT, changed DATETIME, FOREIGN KEY (p) REFERENCES $a (id) ON DELETE SET NULL)
    CREATE TRIGGER $t BEFORE UPDATE ON $b FOR EACH ROW SET NEW.changed = NOW()
  rows: |
    INSERT INTO $a VALUES (1, 'x'), (2, 'y')
    INSERT INTO $b (id, p) SELECT i, LEAST(i, 2) FROM $many
  transaction: DELETE FROM $a WHERE id = 1
  stable: SELECT * FROM $b WHERE id = 1
  conflict: UPDATE $b SET p = 1 WHERE id = 2

- name: large audit table with UUID keys
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id CHAR(36) PRIMARY KEY, kind INT NOT NULL, v INT, KEY (kind))
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (UUID(), 1, NEW.id)
  rows: INSERT INTO $b SELECT i, 1, 0 FROM $many
  transaction: INSERT INTO $a VALUES (1)
  stable: SELECT COUNT(*) FROM $b WHERE v = 1
  conflict: INSERT INTO $a VALUES (1)

- name: unrelated view beside a large log
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()), v INT)
    CREATE TABLE $b (p INT, v INT)
    CREATE VIEW $v AS SELECT id, v FROM $a
    CREATE TRIGGER $t AFTER UPDATE ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.id, NEW.v)
  rows: |
    INSERT INTO $a VALUES (1, 'x', 0)
    INSERT INTO $b SELECT i, 0 FROM $many
  transaction: UPDATE $a SET v = 1 WHERE id = 1
  stable: SELECT * FROM $v
  conflict: UPDATE $a SET v = 5

- name: audit rows indexed by a hidden UUID
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, u CHAR(36))
    CREATE TABLE $b (id CHAR(36) PRIMARY KEY, entity CHAR(36), v INT, KEY (entity))
    CREATE TRIGGER $s BEFORE INSERT ON $a FOR EACH ROW SET NEW.u = UUID()
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (UUID(), NEW.u, NEW.id)
  transaction: INSERT INTO $a (id) VALUES (1)
  stable: SELECT v FROM $b
  conflict: INSERT INTO $a (id) VALUES (1)

- name: drained outbox
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (v) VALUES (NEW.id)
  rows: INSERT INTO $b VALUES (5, 0)
  transaction: INSERT INTO $a VALUES (1)
  stable: SELECT v FROM $b WHERE v = 1
  harmless: DELETE FROM $b WHERE id = 5
  conflict: INSERT INTO $a VALUES (1)

- name: cascade of a copy of a random default
  unchecked: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()), k CHAR(36) UNIQUE)
    CREATE TABLE $b (id INT PRIMARY KEY, k CHAR(36), FOREIGN KEY (k) REFERENCES $a (k) ON UPDATE CASCADE)
  rows: |
    INSERT INTO $a VALUES (1, '', 'x')
    INSERT INTO $b VALUES (1, 'x')
  transaction: UPDATE $a SET u = DEFAULT, k = u WHERE id = 1

# Here the conflict changes the definition, which no analysis can foresee. Only the comparison of the
# columns that the client has read notices it.
- name: other value in a column that the client has read
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY)
    CREATE TABLE $b (id INT PRIMARY KEY, u CHAR(36), n INT DEFAULT 1)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b (id, u) VALUES (NEW.id, UUID())
  transaction: INSERT INTO $a VALUES (1)
  stable: SELECT id, n FROM $b
  conflict: ALTER TABLE $b ALTER n SET DEFAULT 2

- name: trigger copies a hidden value in a write that sets LAST_INSERT_ID
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, n INT, u CHAR(36))
    CREATE TABLE $b (p INT, u CHAR(36))
    CREATE TRIGGER $s BEFORE INSERT ON $a FOR EACH ROW SET NEW.u = UUID()
    CREATE TRIGGER $t AFTER UPDATE ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.id, NEW.u)
  rows: INSERT INTO $b SELECT 0, '' FROM $many
  transaction: |
    INSERT INTO $a (n) VALUES (0), (0)
    UPDATE $a SET n = LAST_INSERT_ID(n + 1) WHERE id = 1
    SELECT u FROM $b WHERE p = 1

- name: upsert copies a trigger's value, and a later write hides the table
  schema: |
    CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, tok CHAR(36), w CHAR(36), made DATETIME)
    CREATE TABLE $c (id INT PRIMARY KEY, w CHAR(36))
    CREATE TRIGGER $t BEFORE INSERT ON $a FOR EACH ROW SET NEW.tok = UUID()
  rows: INSERT INTO $a (id) VALUES (1)
  transaction: |
    INSERT INTO $a (id, tok) VALUES (1, '') ON DUPLICATE KEY UPDATE w = VALUES(tok)
    SELECT w INTO @w FROM $a WHERE id = 1
    INSERT INTO $c VALUES (1, @w)
    INSERT INTO $a (made) VALUES (NOW()), (NOW())
  conflict: UPDATE $a SET w = 'x' WHERE id = 1
  cleanup: INSERT INTO $c (id) SELECT c.id FROM $c c JOIN $a a ON a.id = c.id WHERE a.w <> c.w

- name: LAST_INSERT_ID shows a value of its own statement
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT UNIQUE, r BIGINT DEFAULT (CRC32(UUID())), n BIGINT)
    CREATE TABLE $c (id BIGINT PRIMARY KEY)
  rows: INSERT INTO $a VALUES (1, 0, 0)
  transaction: |
    UPDATE $a SET r = DEFAULT, n = LAST_INSERT_ID(r) WHERE id = 1
    INSERT INTO $c VALUES (LAST_INSERT_ID())

- name: upsert reports a key that a NULL expression has generated
  unsafe: true
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, wanted INT)
    CREATE TABLE $b (id INT AUTO_INCREMENT PRIMARY KEY, k INT UNIQUE, n INT)
    CREATE TRIGGER $t AFTER INSERT ON $a FOR EACH ROW INSERT INTO $b VALUES (NEW.wanted, NEW.id, 0)
  transaction: |
    INSERT INTO $a VALUES (1, NULL)
    INSERT INTO $b (k, n) VALUES (1, 1) ON DUPLICATE KEY UPDATE n = 1

- name: update that does not use the session default
  schema: |
    CREATE TABLE $a (id INT PRIMARY KEY, v INT, creator VARCHAR(300) DEFAULT (CURRENT_USER()))
    CREATE TABLE $b (id INT AUTO_INCREMENT, made DATETIME, v INT, PRIMARY KEY (id, made))
    CREATE TRIGGER $t AFTER UPDATE ON $a FOR EACH ROW INSERT INTO $b (made, v) VALUES (NOW(), NEW.v)
  rows: INSERT INTO $a VALUES (1, 0, 'x')
  transaction: UPDATE $a SET v = 1 WHERE id = 1
  conflict: UPDATE $a SET v = 5

- name: several rows with generated keys and a session default
  schema: CREATE TABLE $a (id INT AUTO_INCREMENT PRIMARY KEY, v INT, origin VARCHAR(300) DEFAULT (DATABASE()))
  transaction: INSERT INTO $a (v) VALUES (1), (2)
  stable: SELECT * FROM $a
  conflict: INSERT INTO $a (id) VALUES (1)
