-- The life of a tool library's application; see TestApplication.

@section install
CREATE TABLE branch (id smallint unsigned AUTO_INCREMENT PRIMARY KEY, name varchar(40) NOT NULL UNIQUE,
  loans int NOT NULL DEFAULT 0)
CREATE TABLE member (id int AUTO_INCREMENT PRIMARY KEY, branch_id smallint unsigned NOT NULL, name varchar(60) NOT NULL,
  email varchar(80), balance decimal(9,2) NOT NULL DEFAULT 0, level enum('basic', 'gold') NOT NULL DEFAULT 'basic',
  touched timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP,
  CONSTRAINT member_branch FOREIGN KEY (branch_id) REFERENCES branch (id) ON UPDATE CASCADE)
CREATE TABLE tool (id int PRIMARY KEY, title varchar(60) NOT NULL, about text, rate decimal(5,2) NOT NULL DEFAULT 1.25,
  weight float, features set('cordless', 'loud'), made year)
CREATE TABLE tool_text (id int PRIMARY KEY, title varchar(60) NOT NULL, about text, FULLTEXT KEY words (title, about))
CREATE TABLE loan (id int AUTO_INCREMENT PRIMARY KEY, member_id int NOT NULL, tool_id int NOT NULL, days int NOT NULL,
  returned bool NOT NULL DEFAULT FALSE, touched datetime NOT NULL,
  CONSTRAINT loan_member FOREIGN KEY (member_id) REFERENCES member (id) ON DELETE CASCADE,
  CONSTRAINT loan_tool FOREIGN KEY (tool_id) REFERENCES tool (id) ON UPDATE CASCADE)
CREATE TABLE payment (id int PRIMARY KEY, member_id int NOT NULL, amount decimal(7,2) NOT NULL, KEY (member_id))
CREATE TABLE reading (tool_id int NOT NULL, clock int NOT NULL DEFAULT 0, hours double(16,4) NOT NULL DEFAULT 0,
  KEY reading_1 (tool_id, clock))
CREATE TABLE audit (serial bigint AUTO_INCREMENT PRIMARY KEY, entity varchar(20) NOT NULL, entity_id bigint,
  what varchar(200), actor int, touched timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP)
CREATE TABLE version (n int NOT NULL)
CREATE TRIGGER member_in AFTER INSERT ON member FOR EACH ROW
  INSERT INTO audit (entity, entity_id, what, actor) VALUES ('member', NEW.id, NEW.name, @actor)
CREATE TRIGGER member_up AFTER UPDATE ON member FOR EACH ROW BEGIN
  IF @no_audit IS NULL AND (NOT OLD.name <=> NEW.name OR OLD.balance <> NEW.balance) THEN
  INSERT INTO audit (entity, entity_id, what, actor)
  VALUES ('member', NEW.id, CONCAT_WS(' ', NEW.name, NEW.level, OLD.balance, NEW.balance), @actor); END IF; END
CREATE TRIGGER tool_in AFTER INSERT ON tool FOR EACH ROW INSERT INTO tool_text VALUES (NEW.id, NEW.title, NEW.about)
CREATE TRIGGER tool_up AFTER UPDATE ON tool FOR EACH ROW
  UPDATE tool_text SET id = NEW.id, title = NEW.title, about = NEW.about WHERE id = OLD.id
CREATE TRIGGER tool_out AFTER DELETE ON tool FOR EACH ROW DELETE FROM tool_text WHERE id = OLD.id
CREATE TRIGGER loan_time BEFORE INSERT ON loan FOR EACH ROW SET NEW.touched = NOW()
CREATE TRIGGER loan_in AFTER INSERT ON loan FOR EACH ROW
  UPDATE branch SET loans = loans + 1 WHERE id = (SELECT branch_id FROM member WHERE id = NEW.member_id)
CREATE TRIGGER loan_out AFTER DELETE ON loan FOR EACH ROW
  UPDATE branch b JOIN member m ON m.branch_id = b.id SET b.loans = b.loans - 1 WHERE m.id = OLD.member_id
CREATE TRIGGER payment_in AFTER INSERT ON payment FOR EACH ROW
  UPDATE member SET balance = balance + NEW.amount WHERE id = NEW.member_id
CREATE FUNCTION owed(who int) RETURNS decimal(9,2) READS SQL DATA BEGIN DECLARE fees, paid decimal(9,2);
  SELECT IFNULL(SUM(l.days * t.rate), 0) INTO fees FROM loan l, tool t WHERE t.id = l.tool_id AND l.member_id = who;
  SELECT IFNULL(SUM(amount), 0) INTO paid FROM payment WHERE member_id = who; RETURN fees - paid; END
CREATE FUNCTION is_free(what int) RETURNS bool READS SQL DATA
  RETURN NOT EXISTS (SELECT 1 FROM loan WHERE tool_id = what AND NOT returned)
CREATE PROCEDURE free_tools(OUT total int) READS SQL DATA BEGIN SELECT id FROM tool WHERE is_free(id) ORDER BY id;
  SELECT FOUND_ROWS() INTO total; END
CREATE PROCEDURE best_members(at_least decimal(7,2)) BEGIN CREATE TEMPORARY TABLE best (id int PRIMARY KEY);
  INSERT INTO best SELECT member_id FROM payment GROUP BY member_id HAVING SUM(amount) >= at_least;
  SELECT m.id, m.balance FROM best JOIN member m USING (id) ORDER BY m.id; DROP TABLE best; END
CREATE PROCEDURE give_back(what int) BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  START TRANSACTION; UPDATE loan SET returned = TRUE WHERE id = what;
  INSERT INTO payment SELECT id, member_id, days FROM loan WHERE id = what; COMMIT; END
CREATE VIEW revenue AS SELECT b.name, SUM(p.amount) AS total FROM payment p JOIN member m ON m.id = p.member_id
  JOIN branch b ON b.id = m.branch_id GROUP BY b.name
CREATE VIEW account AS SELECT id, name, owed(id) AS due FROM member
CREATE VIEW gold AS SELECT id, name AS full_name, branch_id, level, balance FROM member WHERE level = 'gold'
INSERT INTO version VALUES (1)
INSERT INTO branch (name) VALUES ('north'), ('south')
INSERT INTO member (branch_id, name, email) VALUES (1, 'Ada Ash', 'a@x'), (2, 'Bo Birch', 'b@x'), (1, 'Cy Cedar', NULL),
  (2, 'Di Dill', 'd@x'), (1, 'Éva Elm', 'e@x'), (2, 'Flo Fir', 'a@x'), (1, 'Gus Gum', 'g@x'), (2, 'Hal Hay', 'h@x')
INSERT INTO tool (id, title, about, weight, features, made) VALUES (1, 'drill', 'makes holes', 1.1, 'cordless', 2019),
  (2, 'saw', NULL, 3.3, 'cordless,loud', 2020), (4, 'ladder', 'three meters', 9, '', NULL), (6, 'sander', '', NULL, 'loud', 2001)
INSERT INTO loan (member_id, tool_id, days) VALUES (3, 1, 2), (5, 4, 1), (6, 4, 7), (7, 2, 3), (8, 2, 4)
INSERT INTO reading VALUES (1, 10, 0.5), (1, 20, 1.5), (4, 10, 2), (6, 30, 0.1), (6, 30, 0.1)
CALL give_back(1)

@section shard
ALTER TABLE loan SHARD BY (member_id)
ALTER TABLE member SHARD BY (id), payment SHARD BY (id), tool SHARD BY (id), reading SHARD BY (tool_id)
ALTER TABLE audit SHARD BY (serial)

@section reports
SELECT * FROM revenue ORDER BY name
SELECT * FROM account ORDER BY due, id
CALL free_tools(@total)
SELECT @total
CALL best_members(2)
SET @actor = 7
DELETE FROM loan WHERE id > 1010 AND id % 1000 > 5
DELETE FROM payment WHERE id > 1010 AND id % 1000 > 5

@section guarded changes
CREATE PROCEDURE add_column(t varchar(64), c varchar(64), definition text) BEGIN
  IF NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = t
  AND COLUMN_NAME = c) THEN SET @ddl = CONCAT('ALTER TABLE `', t, '` ADD `', c, '` ', definition);
  PREPARE s FROM @ddl; EXECUTE s; DEALLOCATE PREPARE s; END IF; END
CALL add_column('member', 'surname', 'varchar(40) NOT NULL DEFAULT '''' AFTER name')
CALL add_column('member', 'surname', 'int')
CREATE PROCEDURE upgrade() BEGIN DECLARE CONTINUE HANDLER FOR 1060, 1061, 1091 BEGIN END;
  ALTER TABLE loan ADD fee decimal(7,2); ALTER TABLE loan ADD fee int; DROP INDEX missing ON loan;
  IF (SELECT COUNT(*) FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = SCHEMA() AND INDEX_NAME = 'by_fee') = 0
  THEN CREATE INDEX by_fee ON loan (fee); END IF;
  UPDATE loan l JOIN tool t ON t.id = l.tool_id SET l.fee = l.days * t.rate WHERE l.fee IS NULL;
  ALTER TABLE loan MODIFY fee decimal(7,2) NOT NULL DEFAULT 0; UPDATE version SET n = n + 1; END
CALL upgrade()
DROP PROCEDURE upgrade
SET @s = (SELECT IF(COUNT(*), 'DO 0', 'ALTER TABLE tool ADD uses int') FROM information_schema.COLUMNS
  WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'tool' AND COLUMN_NAME = 'uses')
PREPARE s FROM @s
EXECUTE s
CREATE FUNCTION has_key(n varchar(64)) RETURNS bool READS SQL DATA RETURN (SELECT COUNT(*)
  FROM information_schema.TABLE_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = DATABASE() AND CONSTRAINT_NAME = n)
SELECT has_key('loan_tool'), has_key('loan_member'), has_key('other')

@section backfills
CREATE PROCEDURE split_names() BEGIN DECLARE done bool DEFAULT FALSE; DECLARE who int; DECLARE whole varchar(60);
  DECLARE members CURSOR FOR SELECT id, name FROM member WHERE surname = '';
  DECLARE CONTINUE HANDLER FOR NOT FOUND SET done = TRUE; OPEN members;
  REPEAT FETCH members INTO who, whole; IF NOT done THEN
  UPDATE member SET surname = SUBSTRING_INDEX(whole, ' ', -1), name = SUBSTRING_INDEX(whole, ' ', 1) WHERE id = who;
  END IF; UNTIL done END REPEAT; CLOSE members; END
CALL split_names()
UPDATE tool t LEFT JOIN (SELECT tool_id, COUNT(*) AS n FROM loan GROUP BY tool_id) l ON l.tool_id = t.id
  SET t.uses = IFNULL(l.n, 0)
SET @bonus = 2, @south = 'south'
UPDATE member m JOIN branch b ON b.id = m.branch_id SET m.level = 'gold', m.balance = m.balance + @bonus WHERE b.name = @south
UPDATE gold SET full_name = UPPER(full_name) WHERE id > 4
UPDATE member m JOIN loan l ON l.member_id = m.id SET m.balance = m.balance - 1, l.returned = TRUE WHERE l.id IN (2, 3)
INSERT INTO tool (id, title, uses) SELECT l.tool_id, 'unknown', l.days FROM loan l WHERE l.id <= 2 ORDER BY l.id
  ON DUPLICATE KEY UPDATE uses = uses + l.days
CREATE TEMPORARY TABLE prices SELECT id, rate * 2 AS rate FROM tool
UPDATE tool JOIN prices USING (id) SET tool.rate = prices.rate
DROP TEMPORARY TABLE prices
CREATE PROCEDURE in_batches() REPEAT UPDATE tool SET made = 2000 WHERE made IS NULL OR made > 2000 LIMIT 3;
  UNTIL ROW_COUNT() = 0 END REPEAT
CALL in_batches()

@section new keys
@1062 ALTER TABLE member ADD UNIQUE KEY (email)
DELETE later FROM member later JOIN member earlier ON earlier.email = later.email AND earlier.id < later.id
ALTER TABLE member ADD UNIQUE KEY (email), ADD sponsor_id int,
  ADD CONSTRAINT member_sponsor FOREIGN KEY (sponsor_id) REFERENCES member (id) ON DELETE SET NULL
ALTER TABLE payment ADD CONSTRAINT payment_member FOREIGN KEY (member_id) REFERENCES member (id),
  ADD CONSTRAINT is_positive CHECK (amount > 0)
@1062 UPDATE member SET email = 'a@x' WHERE id = 4
@1452 INSERT INTO payment VALUES (90, 90, 1)
UPDATE member SET sponsor_id = 8 WHERE id < 3
DELETE FROM member WHERE id = 8
UPDATE tool SET id = 7 WHERE id = 2
UPDATE branch SET id = 3 WHERE id = 2

@section renamed columns
ALTER TABLE tool RENAME COLUMN about TO description
@1054 INSERT INTO tool (id, title) VALUES (8, 'rake')
ALTER TABLE tool_text CHANGE about description mediumtext
DROP TRIGGER IF EXISTS tool_in
CREATE TRIGGER tool_in AFTER INSERT ON tool FOR EACH ROW INSERT INTO tool_text VALUES (NEW.id, NEW.title, NEW.description)
DROP TRIGGER tool_up
CREATE TRIGGER tool_up AFTER UPDATE ON tool FOR EACH ROW REPLACE INTO tool_text VALUES (NEW.id, NEW.title, NEW.description)
INSERT INTO tool (id, title) VALUES (8, 'rake')
ALTER TABLE reading CHANGE tool_id item_id int NOT NULL
RENAME TABLE audit TO history
@1146 UPDATE member SET balance = 5 WHERE id = 3
ALTER TABLE history RENAME TO audit
CREATE TRIGGER payment_out AFTER DELETE ON payment FOR EACH ROW CALL refund(OLD.id, OLD.amount)
CREATE PROCEDURE refund(what int, total decimal(7,2)) INSERT INTO refunds VALUES (what, total)
CREATE TABLE refunds (id int, amount decimal(7,2))
DELETE FROM payment WHERE id = 1

@section wider IDs
CREATE PROCEDURE drop_keys(parent varchar(64)) BEGIN DECLARE t, c varchar(64);
  DECLARE children CURSOR FOR SELECT TABLE_NAME, CONSTRAINT_NAME FROM information_schema.KEY_COLUMN_USAGE
  WHERE TABLE_SCHEMA = DATABASE() AND REFERENCED_TABLE_NAME = parent; DECLARE EXIT HANDLER FOR NOT FOUND BEGIN END;
  OPEN children; LOOP FETCH children INTO t, c; SET @ddl = CONCAT('ALTER TABLE ', t, ' DROP FOREIGN KEY ', c);
  PREPARE s FROM @ddl; EXECUTE s; END LOOP; END
CALL drop_keys('member')
ALTER TABLE member MODIFY id bigint unsigned NOT NULL AUTO_INCREMENT, DROP sponsor_id
ALTER TABLE loan MODIFY member_id bigint unsigned NOT NULL
ALTER TABLE loan ADD CONSTRAINT loan_member FOREIGN KEY (member_id) REFERENCES member (id) ON DELETE CASCADE
INSERT INTO member (id, branch_id, name) VALUES (5000000000, 1, 'Ivy')
INSERT INTO loan (id, member_id, tool_id, days) VALUES (20, 5000000000, 1, 1)
DELETE FROM member WHERE id = 5000000000

@section table without a key
CREATE TRIGGER reading_out BEFORE DELETE ON reading FOR EACH ROW
  INSERT INTO audit (entity, entity_id, what) VALUES ('reading', OLD.item_id, OLD.clock)
DELETE FROM reading WHERE clock = 30 LIMIT 1
RENAME TABLE reading TO reading_old
CREATE TABLE reading (item_id bigint unsigned NOT NULL, clock int NOT NULL DEFAULT 0, hours double NOT NULL DEFAULT 0,
  PRIMARY KEY (item_id, clock))
INSERT IGNORE INTO reading SELECT * FROM reading_old
DROP TABLE reading_old
ALTER TABLE payment DROP PRIMARY KEY
ALTER TABLE payment ADD PRIMARY KEY (id, member_id)

@section rebuild
CREATE TABLE audit_new (serial bigint unsigned AUTO_INCREMENT PRIMARY KEY, entity varchar(40) NOT NULL, entity_id bigint,
  what text, actor int, touched datetime(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6), KEY (entity, entity_id))
INSERT INTO audit_new SELECT * FROM audit
RENAME TABLE audit TO audit_old, audit_new TO audit
DROP TABLE audit_old
UPDATE member SET balance = balance + 1

@section copy with triggers
CREATE TABLE `app`.`_loan_new` (id int AUTO_INCREMENT PRIMARY KEY, member_id bigint unsigned NOT NULL, tool_id int NOT NULL,
  days int NOT NULL, returned bool NOT NULL DEFAULT FALSE, touched datetime NOT NULL,
  CONSTRAINT _loan_member FOREIGN KEY (member_id) REFERENCES member (id) ON DELETE CASCADE,
  CONSTRAINT _loan_tool FOREIGN KEY (tool_id) REFERENCES tool (id) ON UPDATE CASCADE)
ALTER TABLE `app`.`_loan_new` ADD note varchar(20)
CREATE TRIGGER copy_del AFTER DELETE ON `app`.`loan` FOR EACH ROW BEGIN DECLARE CONTINUE HANDLER FOR 1146 BEGIN END;
  DELETE IGNORE FROM `app`.`_loan_new` WHERE `app`.`_loan_new`.`id` <=> OLD.`id`; END
CREATE TRIGGER copy_upd AFTER UPDATE ON `app`.`loan` FOR EACH ROW BEGIN DECLARE CONTINUE HANDLER FOR 1146 BEGIN END;
  DELETE IGNORE FROM `app`.`_loan_new` WHERE !(OLD.`id` <=> NEW.`id`) AND `app`.`_loan_new`.`id` <=> OLD.`id`;
  REPLACE INTO `app`.`_loan_new` (id, member_id, tool_id, days, returned, touched)
  VALUES (NEW.id, NEW.member_id, NEW.tool_id, NEW.days, NEW.returned, NEW.touched); END
CREATE TRIGGER copy_ins AFTER INSERT ON `app`.`loan` FOR EACH ROW BEGIN DECLARE CONTINUE HANDLER FOR 1146 BEGIN END;
  REPLACE INTO `app`.`_loan_new` (id, member_id, tool_id, days, returned, touched)
  VALUES (NEW.id, NEW.member_id, NEW.tool_id, NEW.days, NEW.returned, NEW.touched); END
INSERT INTO loan (id, member_id, tool_id, days) VALUES (21, 3, 1, 1), (22, 4, 4, 2)
UPDATE loan SET days = days + 1 WHERE id < 3
INSERT LOW_PRIORITY IGNORE INTO `app`.`_loan_new` (id, member_id, tool_id, days, returned, touched)
  SELECT id, member_id, tool_id, days, returned, touched FROM `app`.`loan` FORCE INDEX (`PRIMARY`) WHERE id >= 1 LOCK IN SHARE MODE
UPDATE loan SET id = 23, member_id = 4 WHERE id = 21
DELETE FROM loan WHERE id = 22
RENAME TABLE `app`.`loan` TO `app`.`_loan_old`, `app`.`_loan_new` TO `app`.`loan`
UPDATE _loan_old SET days = 0 WHERE id = 1
DROP TABLE IF EXISTS `app`.`_loan_old`
DROP TRIGGER IF EXISTS `app`.`copy_del`

@section triggers under locks
CREATE TRIGGER loan_time BEFORE INSERT ON loan FOR EACH ROW SET NEW.touched = NOW()
CREATE TRIGGER loan_in AFTER INSERT ON loan FOR EACH ROW UPDATE tool SET uses = uses + 1 WHERE id = NEW.tool_id
LOCK TABLES tool WRITE
DROP TRIGGER tool_out
CREATE TRIGGER tool_out BEFORE DELETE ON tool FOR EACH ROW DELETE FROM tool_text WHERE id = OLD.id
UNLOCK TABLES
INSERT INTO tool (id, title) VALUES (3, 'hoe'), (11, 'axe')

@section other definitions
ALTER TABLE member CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci, ROW_FORMAT = DYNAMIC
ALTER TABLE member MODIFY level enum('basic', 'silver', 'gold') NOT NULL DEFAULT 'basic',
  ADD initial char(1) AS (LEFT(name, 1)) STORED, ADD settings json
CREATE TRIGGER member_out AFTER DELETE ON member FOR EACH ROW INSERT INTO audit (entity, entity_id, what)
  VALUES ('member', OLD.id, JSON_OBJECT('name', OLD.name, 'initial', OLD.initial))
ALTER TABLE loan ADD serial char(36)
UPDATE loan SET serial = UUID()
ALTER TABLE loan ADD UNIQUE KEY (serial), ALGORITHM = INPLACE, LOCK = NONE
ALTER TABLE reading PARTITION BY RANGE (clock) (PARTITION early VALUES LESS THAN (15), PARTITION late VALUES LESS THAN (99))
ALTER TABLE reading DROP PARTITION early
ALTER TABLE reading REMOVE PARTITIONING
ALTER TABLE reading DROP PRIMARY KEY, ADD serial bigint AUTO_INCREMENT PRIMARY KEY FIRST
CREATE TABLE dues AS SELECT id, owed(id) AS due FROM member
CREATE OR REPLACE VIEW account AS SELECT id, surname, owed(id) AS due FROM member WHERE owed(id) > 0
DROP FUNCTION owed
CREATE FUNCTION owed(who bigint) RETURNS int READS SQL DATA RETURN (SELECT SUM(days) FROM loan WHERE member_id <= who)
ALTER TABLE member DROP COLUMN initial
DROP TRIGGER member_out

@section trigger above a sharded leaf
CREATE TABLE org (id int PRIMARY KEY)
CREATE TABLE project (id int PRIMARY KEY, org int, FOREIGN KEY (org) REFERENCES org (id) ON DELETE CASCADE)
CREATE TABLE task (id int PRIMARY KEY, project int, up int, FOREIGN KEY (project) REFERENCES project (id) ON DELETE CASCADE,
  FOREIGN KEY (up) REFERENCES task (id) ON DELETE CASCADE)
CREATE TABLE note (id int PRIMARY KEY, task int, FOREIGN KEY (task) REFERENCES task (id) ON DELETE CASCADE)
  /*!999999 SHARD BY (task) */
CREATE TRIGGER gone BEFORE DELETE ON project FOR EACH ROW INSERT INTO refunds (id) VALUES (OLD.id)
INSERT INTO org VALUES (1), (2)
INSERT INTO project VALUES (1, 1), (2, 2), (3, 2)
INSERT INTO task VALUES (1, 1, NULL), (4, 2, NULL), (6, 3, 4), (7, 3, NULL)
INSERT INTO note VALUES (1, 1), (2, 4), (3, 6), (4, 7)
DELETE FROM org WHERE id = 1
DELETE FROM project WHERE id = 2

@section log in another database
CREATE DATABASE logs COLLATE utf8mb4_general_ci
CREATE TABLE logs.tool (id int, title varchar(60), weight float, features set('cordless', 'loud'), serial varchar(40),
  action enum('Initial', 'Update'), touched timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP)
INSERT INTO logs.tool (id, title, serial, action) SELECT id, title, CONNECTION_ID(), 'Initial' FROM tool
CREATE TRIGGER tool_log AFTER UPDATE ON tool FOR EACH ROW IF IFNULL(OLD.title, '') <> IFNULL(NEW.title, '') COLLATE utf8mb4_bin
  THEN INSERT INTO logs.tool (id, title, weight, features, serial, action) VALUES (NEW.id, NEW.title, NEW.weight, NEW.features,
  COALESCE(@request, LEFT(CONCAT(USER(), UNIX_TIMESTAMP() / 3600, CONNECTION_ID()), 17)), 'Update'); END IF
UPDATE tool SET title = UPPER(title)
SELECT * FROM logs.tool ORDER BY id, action

@section signed rows in a compact database
CREATE DATABASE signed
CREATE TABLE signed.note (id int PRIMARY KEY, author varchar(99))
CREATE TRIGGER signed.signs BEFORE INSERT ON signed.note FOR EACH ROW SET NEW.author = SUBSTRING_INDEX(USER(), '@', 1)
INSERT INTO signed.note (id) VALUES (1)
SELECT author FROM signed.note

@section reports in temporary tables
CREATE TEMPORARY TABLE summary (id int PRIMARY KEY, due int)
INSERT INTO summary SELECT id, owed(id) FROM member
INSERT INTO summary VALUES (99, owed(4))
UPDATE summary SET due = owed(id + 1)
DELETE FROM summary WHERE is_free(id)
SELECT * FROM summary ORDER BY id
CREATE TEMPORARY TABLE available AS SELECT id FROM tool WHERE is_free(id)
SELECT * FROM available ORDER BY id
UPDATE tool SET uses = 0 WHERE id IN (SELECT id FROM summary)
INSERT INTO tool (id, title) SELECT id + 100, 'spare' FROM summary
DROP TEMPORARY TABLE IF EXISTS summary, available

@section a plugin
CREATE TABLE tag (id int NOT NULL, name varchar(200), tool_id int, kind int) /*!999999 SHARD BY (id) */
CREATE TABLE kind (id int PRIMARY KEY, name varchar(20)) /*!999999 SHARD BY REFERENCE */
INSERT INTO tag VALUES (1, 'one', 4, 1), (4, 'four', 1, 1)
INSERT INTO kind VALUES (1, 'plain')
ALTER TABLE tag ADD PRIMARY KEY (id), ADD UNIQUE KEY (name(20))
ALTER TABLE tag MODIFY id int NOT NULL AUTO_INCREMENT, AUTO_INCREMENT = 10
ALTER TABLE kind ADD touched timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, ADD serial char(36)
CREATE TRIGGER kind_in BEFORE INSERT ON kind FOR EACH ROW SET NEW.serial = UUID()
INSERT INTO kind (id) VALUES (2)
ALTER TABLE tag ADD folded varchar(200) AS (LOWER(name)) STORED, ADD UNIQUE KEY (folded), ADD data json, ADD spot point
CREATE TRIGGER tag_up BEFORE UPDATE ON tag FOR EACH ROW SET NEW.name = TRIM(NEW.name)
CREATE TRIGGER tag_in AFTER INSERT ON tag FOR EACH ROW
  INSERT INTO audit (entity, what) VALUES ('tag', CONCAT_WS(' ', NEW.folded, NEW.data, ST_AsText(NEW.spot)))
INSERT INTO tag (name, data, spot) VALUES ('Ten', '{"a": [1]}', POINT(1, 2))
INSERT INTO tag (id, name) VALUES (1, 'One') ON DUPLICATE KEY UPDATE kind = 2
INSERT INTO tag SET id = 20, name = 'twenty'
ALTER TABLE tag ADD FULLTEXT KEY (name)
ALTER TABLE tag ADD CONSTRAINT tag_tool FOREIGN KEY (tool_id) REFERENCES tool (id)
LOCK TABLES tag WRITE
ALTER TABLE tag ADD extra int UNIQUE
UNLOCK TABLES
ALTER TABLE tag ADD CONSTRAINT tag_kind FOREIGN KEY (kind) REFERENCES kind (id) ON DELETE SET NULL ON UPDATE CASCADE
SET foreign_key_checks = 0
TRUNCATE kind
DROP TABLE kind
CREATE TABLE kind (id int PRIMARY KEY)
SET foreign_key_checks = 1
INSERT INTO kind VALUES (1), (2)
ALTER TABLE tag ADD wide bigint NOT NULL
UPDATE tag SET wide = id
ALTER TABLE tag DROP PRIMARY KEY, CHANGE id narrow int NULL, CHANGE wide id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY
INSERT INTO tag (id, name) VALUES (30, 'wide')
OPTIMIZE TABLE tag
CREATE TABLE tag_backup LIKE tag
CREATE TABLE logs.tag LIKE tag
RENAME TABLE tag_backup TO logs.tag_backup
CREATE VIEW logs.tags AS SELECT id FROM app.tag
DROP TABLE tag, kind

@section after the upgrade
INSERT INTO loan (id, member_id, tool_id, days) VALUES (30, 3, 4, 5)
CALL give_back(30)
SELECT * FROM revenue ORDER BY name
SELECT * FROM account ORDER BY id
CALL best_members(2)
SELECT TRIGGER_NAME, EVENT_OBJECT_TABLE, ACTION_ORDER, ACTION_STATEMENT FROM information_schema.TRIGGERS
  WHERE TRIGGER_SCHEMA = DATABASE() ORDER BY 1
SELECT TABLE_NAME, CONSTRAINT_NAME, CONSTRAINT_TYPE FROM information_schema.TABLE_CONSTRAINTS
  WHERE TABLE_SCHEMA = DATABASE() ORDER BY 1, 2, 3
SELECT TABLE_NAME, COLUMN_NAME, COLUMN_TYPE FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() ORDER BY 1, 2
