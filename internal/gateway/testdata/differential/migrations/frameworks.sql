# What frameworks and migration tools send to a new database, which is named site. It must not matter
# whether that is compact or spread.
SELECT DATABASE(), SCHEMA(), @@character_set_database, @@collation_database

# An installer probes for objects that do not exist yet.
SHOW TABLES
SHOW FULL TABLES WHERE Table_type = 'BASE TABLE'
SHOW TABLES LIKE 'schema\_migrations'
SELECT 1 FROM schema_migrations LIMIT 1
SHOW FULL FIELDS FROM `schema_migrations`
SHOW INDEX FROM nothing
SHOW KEYS FROM nothing FROM site
SHOW TABLE STATUS LIKE 'nothing'
TRUNCATE nothing
DROP TABLE nothing
DROP TABLE IF EXISTS nothing, nothing2
SHOW WARNINGS
ALTER TABLE nothing ADD a INT
RENAME TABLE nothing TO something
CREATE INDEX i ON nothing (a)
DROP VIEW nothing
DROP TRIGGER nothing
DROP PROCEDURE nothing
DROP FUNCTION IF EXISTS nothing
CALL nothing()
SELECT nothing(1)
LOCK TABLES nothing WRITE
UPDATE nothing SET a = 1
DELETE FROM nothing
INSERT INTO nothing VALUES (1)
INSERT INTO nothing SELECT 1
OPTIMIZE TABLE nothing
CHECK TABLE nothing
SHOW TABLES FROM nodb
USE nodb
CREATE TABLE nodb.t (a INT)

# The default collation.
ALTER DATABASE CHARACTER SET utf8mb4 COLLATE utf8mb4_bin
SELECT @@character_set_database, @@collation_database
SHOW CREATE DATABASE site
SELECT default_collation_name AS c FROM information_schema.schemata WHERE schema_name = DATABASE()
@conn b
SELECT @@collation_database
SHOW VARIABLES LIKE 'collation_database'
@conn a
ALTER DATABASE site COLLATE utf8mb4_general_ci
SELECT @@collation_database

# Migrations, some of which fail.
CREATE TABLE `schema_migrations` (`version` varchar(255) NOT NULL PRIMARY KEY) ENGINE=InnoDB
CREATE TABLE `schema_migrations` (`version` varchar(255) NOT NULL PRIMARY KEY)
CREATE TABLE IF NOT EXISTS `schema_migrations` (`version` varchar(255) NOT NULL PRIMARY KEY)
SHOW WARNINGS
SELECT GET_LOCK('123', 0)
BEGIN
CREATE TABLE users (id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, email varchar(99) NOT NULL, meta json, created datetime(6) DEFAULT CURRENT_TIMESTAMP(6), UNIQUE KEY e (email)) COMMENT 'people'
INSERT INTO schema_migrations VALUES ('1')
COMMIT
SELECT RELEASE_LOCK('123')
SET autocommit = 0
CREATE TABLE posts (id int AUTO_INCREMENT NOT NULL PRIMARY KEY, user_id bigint NOT NULL, title varchar(50), n int CHECK (n > 0), g int AS (n * 2))
INSERT INTO users (email) VALUES ('a'), ('b')
ALTER TABLE posts ADD CONSTRAINT posts_user FOREIGN KEY (user_id) REFERENCES users (id)
ROLLBACK
SELECT id, email FROM users ORDER BY id
SET autocommit = 1
INSERT INTO posts (user_id, title, n) VALUES (1, 'x', 1), (2, 'x', 2)
ALTER TABLE posts ADD UNIQUE (title)
ALTER TABLE posts MODIFY title int
ALTER TABLE posts ADD slug varchar(20) NOT NULL DEFAULT ''
ALTER TABLE posts ALTER COLUMN slug DROP DEFAULT
ALTER TABLE posts MODIFY title varchar(40) NOT NULL
ALTER TABLE posts CHANGE user_id author_id bigint NOT NULL
ALTER TABLE posts AUTO_INCREMENT = 100
INSERT INTO posts (author_id, title, slug) VALUES (1, 'y', 'y')
SHOW CREATE TABLE posts
SHOW FULL COLUMNS FROM posts LIKE 's%'
@loose SHOW INDEX FROM posts
CREATE INDEX by_title ON posts (title)
CREATE INDEX by_title ON posts (title)
DROP INDEX by_title ON posts
DROP INDEX by_title ON posts
DROP TABLE users
TRUNCATE users
SET FOREIGN_KEY_CHECKS = 0
TRUNCATE users
SET FOREIGN_KEY_CHECKS = 1
SELECT COUNT(*) FROM posts

# Introspection.
SELECT fk.referenced_table_name AS a, fk.referenced_column_name AS b, fk.column_name AS c, fk.constraint_name AS d, rc.update_rule AS e, rc.delete_rule AS f FROM information_schema.referential_constraints rc JOIN information_schema.key_column_usage fk USING (constraint_schema, constraint_name) WHERE fk.referenced_column_name IS NOT NULL AND fk.table_schema = database() AND fk.table_name = 'posts' AND rc.constraint_schema = database() AND rc.table_name = 'posts'
SELECT table_name FROM (SELECT * FROM information_schema.tables WHERE table_schema = database()) _subquery WHERE _subquery.table_name = 'posts' AND _subquery.table_type = 'BASE TABLE'
SELECT table_name, table_type, table_comment FROM information_schema.tables WHERE table_schema = DATABASE() ORDER BY 1
@exec SELECT column_name, data_type, extra FROM information_schema.columns WHERE table_name = 'posts' AND table_schema = DATABASE() ORDER BY ordinal_position
SELECT column_name FROM information_schema.statistics WHERE index_name = 'PRIMARY' AND table_schema = database() AND table_name = 'posts' ORDER BY seq_in_index
SELECT auto_increment AS a FROM information_schema.tables WHERE table_schema = 'site' AND table_name = 'posts'
SELECT COUNT(*) FROM posts WHERE EXISTS (SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() AND column_name = 'slug')

# Conditional DDL in SQL and in stored code.
SET @c = (SELECT COUNT(*) FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = 'posts' AND column_name = 'extra')
SET @s = IF(@c = 0, 'ALTER TABLE posts ADD extra INT', 'SELECT 1')
PREPARE st FROM @s
EXECUTE st
DEALLOCATE PREPARE st
SELECT extra FROM posts ORDER BY id
CREATE PROCEDURE mig() BEGIN IF NOT EXISTS (SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = 'posts' AND column_name = 'more') THEN ALTER TABLE posts ADD more INT; END IF; END
CALL mig()
DROP PROCEDURE mig
SELECT more FROM posts ORDER BY id
ALTER TABLE posts ADD KEY (more)
ALTER TABLE posts DROP more
CREATE PROCEDURE mk() CREATE TABLE made (id INT PRIMARY KEY)
CALL mk()
INSERT INTO made VALUES (1)
ALTER TABLE made ADD v INT
RENAME TABLE made TO made2
SELECT * FROM made2
DROP TABLE made2

# Prepared DDL, and DDL among other statements.
@exec CREATE TABLE prep (a INT)
@exec ALTER TABLE prep ADD b INT
@exec INSERT INTO prep VALUES (1, 2)
@exec SHOW TABLES LIKE 'prep'
@exec TRUNCATE prep
@exec RENAME TABLE prep TO prep2
@exec DROP TABLE prep2
CREATE TABLE m1 (a INT); INSERT INTO m1 VALUES (1); SELECT * FROM m1; DROP TABLE m1

# Copies and renames.
CREATE TABLE copy1 LIKE posts
INSERT INTO copy1 (id, author_id, title, slug) SELECT id, author_id, title, slug FROM posts
CREATE TABLE copy2 AS SELECT id, title FROM posts
CREATE TABLE copy3 (k INT AUTO_INCREMENT PRIMARY KEY) SELECT title FROM posts ORDER BY id
SELECT * FROM copy3 ORDER BY k
CREATE TABLE IF NOT EXISTS copy2 AS SELECT id, title FROM posts
SELECT COUNT(*) FROM copy2
CREATE TABLE bad (title VARCHAR(50) PRIMARY KEY) SELECT title FROM posts
SHOW TABLES LIKE 'bad'
RENAME TABLE copy1 TO tmp, copy2 TO copy1, tmp TO copy2
SELECT * FROM copy1 ORDER BY id
ALTER TABLE copy1 ADD n INT AUTO_INCREMENT PRIMARY KEY FIRST
SELECT * FROM copy1 ORDER BY id
ALTER TABLE copy1 ENGINE = MyISAM
ALTER TABLE copy1 CONVERT TO CHARACTER SET latin1
ALTER TABLE copy1 RENAME TO copy4, ADD z INT
SELECT COUNT(z) FROM copy4
LOCK TABLES copy4 WRITE
ALTER TABLE copy4 DROP z
INSERT INTO copy4 (id, title) VALUES (9, 'l')
TRUNCATE copy4
DROP TABLE copy4
UNLOCK TABLES
DROP TABLE copy2, nothing, copy3
SHOW TABLES LIKE 'copy%'
@mariadb CREATE OR REPLACE TABLE copy5 AS SELECT id FROM posts
@mariadb CREATE OR REPLACE TABLE copy5 AS SELECT title FROM posts
@mariadb SELECT * FROM copy5 ORDER BY 1

# Other engines, partitions, views and triggers.
CREATE TABLE mem (a INT) ENGINE = MEMORY
BEGIN
INSERT INTO mem VALUES (1)
ROLLBACK
SELECT * FROM mem
CREATE TABLE part (a INT) PARTITION BY RANGE (a) (PARTITION p0 VALUES LESS THAN (10), PARTITION p1 VALUES LESS THAN (20))
INSERT INTO part VALUES (1), (11)
CREATE TABLE swap (a INT)
ALTER TABLE part EXCHANGE PARTITION p0 WITH TABLE swap
SELECT * FROM swap
ALTER TABLE part TRUNCATE PARTITION p1
ALTER TABLE part DROP PARTITION p1
SELECT COUNT(*) FROM part PARTITION (p0)
CREATE VIEW v AS SELECT id, title FROM posts
CREATE OR REPLACE VIEW v AS SELECT id, title, slug FROM posts
@loose SHOW CREATE VIEW v
RENAME TABLE v TO v2
UPDATE v2 SET slug = 'q' ORDER BY id LIMIT 1
SELECT * FROM v2 ORDER BY id
DROP VIEW v2
CREATE TRIGGER tr BEFORE INSERT ON swap FOR EACH ROW SET NEW.a = NEW.a + (SELECT COUNT(*) FROM posts)
RENAME TABLE swap TO swapped
INSERT INTO swapped VALUES (1)
SELECT * FROM swapped ORDER BY 1
SELECT trigger_name, event_object_table FROM information_schema.triggers WHERE trigger_schema = DATABASE()
@loose SHOW TRIGGERS LIKE 'swapped'
@loose SHOW CREATE TRIGGER tr
@loose SHOW PROCEDURE STATUS WHERE Db = 'site'
@loose SHOW CREATE PROCEDURE mk
@loose SHOW EVENTS
@loose SHOW OPEN TABLES
@loose FLUSH TABLES posts

# A dump, a job queue and generated IDs.
SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ
START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */
SAVEPOINT sp
SELECT /*!40001 SQL_NO_CACHE */ id FROM posts ORDER BY id
ROLLBACK TO SAVEPOINT sp
RELEASE SAVEPOINT sp
COMMIT
BEGIN
SELECT id FROM posts ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
@conn b
BEGIN
SELECT id FROM posts ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
ROLLBACK
@conn a
ROLLBACK
SELECT id INTO @i FROM posts ORDER BY id LIMIT 1
SELECT @i, ROW_COUNT()
INSERT INTO users (email) VALUES ('z')
SELECT @@identity, LAST_INSERT_ID()
SET auto_increment_increment = 5
INSERT INTO users (email) VALUES ('z1'), ('z2')
SELECT id FROM users ORDER BY id
SET auto_increment_increment = 1
DELETE a, b FROM users a, users b WHERE a.email = 'z1' AND b.id = a.id
WITH RECURSIVE r AS (SELECT 1 n UNION ALL SELECT n + 1 FROM r WHERE n < 3) SELECT n, (SELECT COUNT(*) FROM users) AS c FROM r
SELECT site.users.email FROM site.users ORDER BY 1
DO (SELECT COUNT(*) FROM users)

# Unusual names.
CREATE TABLE `odd.name` (a INT)
INSERT INTO `odd.name` VALUES (1)
ALTER TABLE `odd.name` ADD b INT
SELECT * FROM `odd.name`
DROP TABLE `odd.name`
CREATE TABLE `Users` (a INT)
INSERT INTO Users VALUES (1)
SELECT * FROM Users
DROP TABLE Users
CREATE TABLE `größe` (a INT)
INSERT INTO `größe` VALUES (1)
SELECT * FROM `größe`
DROP TABLE `größe`
