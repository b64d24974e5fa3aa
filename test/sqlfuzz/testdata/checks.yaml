# Transactions whose participant testChecks replays. Each line of a field is a statement. $ makes a name
# unique, and $many is a table with 12,100 numbers i, which is more than a check may read for an unknown key.
#
# flavor       limits the case to mysql or mariadb.
# rows         runs on the participant's server first.
# harmless     runs there while the transaction is prepared, and must not affect its replay.
# conflict     runs there after the locks are lost, and must make the agent refuse the replay.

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
