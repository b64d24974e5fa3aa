# Each section runs in a database of its own, in one session. The lines are those of the SQL
# fuzzer's scripts, and also:
#
#   @fails SQL    a statement that must fail
#   @compare      wait until the replica has the same rows, as at the end of each section
#
# The IDs 1, 2, 3 and 5 are on the first shard, and 4, 6, 7 and 8 on the second.

## statements on both shards in turn
CREATE TABLE node (id INT PRIMARY KEY, up INT, name VARCHAR(9) UNIQUE, FOREIGN KEY (up) REFERENCES node (id)) SHARD BY (id)
BEGIN
INSERT INTO node VALUES (1, NULL, 'a')
INSERT INTO node VALUES (4, 1, 'b')
INSERT INTO node VALUES (2, 4, 'c')
INSERT INTO node VALUES (6, 2, 'd')
COMMIT
BEGIN
UPDATE node SET name = 'spare' WHERE id = 1
UPDATE node SET name = 'a' WHERE id = 4
UPDATE node SET name = 'b' WHERE id = 1
COMMIT
@compare
BEGIN
DELETE FROM node WHERE id = 6
DELETE FROM node WHERE id = 2
DELETE FROM node WHERE id = 4
COMMIT

## prepared statements
CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE child (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) REFERENCES parent (id)) SHARD BY (id)
BEGIN
@exec INSERT INTO parent VALUES (?{1})
@exec INSERT INTO child VALUES (?{4}, ?{1})
@exec INSERT INTO parent VALUES (?{4})
@exec INSERT INTO child VALUES (?{1}, ?{4})
@exec INSERT INTO parent VALUES (?{2})
@exec INSERT INTO child VALUES (?{6}, ?{2})
COMMIT
@compare
# The children are deleted by forwarded statements, which have no stamps.
SET autocommit = 0
@exec DELETE FROM child WHERE id = ?{4}
@exec DELETE FROM parent WHERE id = ?{1}
@exec DELETE FROM child WHERE id = ?{1}
@exec DELETE FROM parent WHERE id = ?{4}
@exec DELETE FROM child WHERE id = ?{6}
@exec DELETE FROM parent WHERE id = ?{2}
COMMIT
@compare
# Nothing follows the parents on their shards.
@exec INSERT INTO parent VALUES (?{7})
INSERT INTO child VALUES (2, 7)
COMMIT
@exec INSERT INTO parent VALUES (?{3})
INSERT INTO child VALUES (7, 3)
COMMIT

## savepoints
CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE child (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) REFERENCES parent (id)) SHARD BY (id)
BEGIN
@exec INSERT INTO parent VALUES (?{4})
INSERT INTO child VALUES (1, 4)
SAVEPOINT s
@exec INSERT INTO parent VALUES (?{6})
INSERT INTO child VALUES (2, 6)
ROLLBACK TO s
@fails INSERT INTO child VALUES (3, 4), (7, 4), (8, 99)
@exec INSERT INTO parent VALUES (?{1})
INSERT INTO child VALUES (4, 1)
COMMIT

## stored code
CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE audit (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE home (id INT PRIMARY KEY)
CREATE TABLE child (id INT PRIMARY KEY, parent INT, home INT, FOREIGN KEY (parent) REFERENCES parent (id), FOREIGN KEY (home) REFERENCES home (id)) SHARD BY (id)
# A server logs the statement of this trigger in place of the client's.
CREATE TRIGGER audited BEFORE INSERT ON parent FOR EACH ROW INSERT INTO audit VALUES (NEW.id)
CREATE PROCEDURE add_home(n INT) INSERT INTO home VALUES (n)
CREATE FUNCTION added_home(n INT) RETURNS INT DETERMINISTIC MODIFIES SQL DATA BEGIN INSERT INTO home VALUES (n); RETURN n; END
CREATE PROCEDURE begin_home(n INT) BEGIN START TRANSACTION; INSERT INTO home VALUES (n); END
BEGIN
INSERT INTO parent VALUES (4)
INSERT INTO child VALUES (1, 4, NULL)
INSERT INTO parent VALUES (1)
INSERT INTO child VALUES (4, 1, NULL)
COMMIT
BEGIN
INSERT INTO child VALUES (2, NULL, NULL), (6, NULL, NULL)
CALL add_home(1)
UPDATE child SET home = 1 WHERE id = 2
CALL add_home(2)
UPDATE child SET home = 2 WHERE id = 6
CALL add_home(3)
INSERT INTO child VALUES (3, NULL, 3), (7, NULL, 3)
COMMIT
BEGIN
SELECT added_home(4)
INSERT INTO child VALUES (8, NULL, 4)
COMMIT
CALL begin_home(5)
UPDATE child SET home = 5 WHERE id = 8
COMMIT

## LOAD DATA
CREATE TABLE home (id INT PRIMARY KEY)
CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES home (id)) SHARD BY (id)
BEGIN
LOAD DATA LOCAL INFILE 'Reader::ids' INTO TABLE parent
LOAD DATA LOCAL INFILE 'Reader::ids' INTO TABLE home
LOAD DATA LOCAL INFILE 'Reader::ids' INTO TABLE child
COMMIT

## reference tables
CREATE TABLE country (id INT PRIMARY KEY, name VARCHAR(9) UNIQUE) SHARD BY REFERENCE
CREATE TABLE city (id INT PRIMARY KEY, country INT, FOREIGN KEY (country) REFERENCES country (id) ON DELETE CASCADE ON UPDATE CASCADE) SHARD BY REFERENCE
CREATE TABLE person (id INT PRIMARY KEY, city INT, country INT, FOREIGN KEY (city) REFERENCES city (id) ON DELETE CASCADE, FOREIGN KEY (country) REFERENCES country (id) ON DELETE SET NULL ON UPDATE CASCADE) SHARD BY (id)
INSERT INTO country VALUES (1, 'a'), (2, 'b'), (3, 'c')
@exec INSERT INTO city VALUES (?{1}, 1), (2, 2)
INSERT INTO person VALUES (1, 1, 2), (4, 1, 2), (2, 2, 1), (6, 2, 1), (3, NULL, 3), (7, NULL, 3)
UPDATE country SET id = 20 WHERE id = 2
DELETE FROM country WHERE id = 1
@compare
INSERT INTO country VALUES (3, 'x') ON DUPLICATE KEY UPDATE name = 'y'
REPLACE INTO country VALUES (30, 'y')
SET foreign_key_checks = 0
INSERT INTO city VALUES (9, 99)
SET foreign_key_checks = 1
# This is how a dump is loaded. The shards then commit in turn.
LOCK TABLES country WRITE
ALTER TABLE country DISABLE KEYS
INSERT INTO country VALUES (4, 'd'), (5, 'e')
UNLOCK TABLES

## a trigger of a reference table
CREATE TABLE rate (id INT PRIMARY KEY) SHARD BY REFERENCE
CREATE TABLE history (id INT PRIMARY KEY) SHARD BY REFERENCE
CREATE TRIGGER kept BEFORE INSERT ON rate FOR EACH ROW INSERT INTO history VALUES (NEW.id)
INSERT INTO rate VALUES (1), (2)

## remote cascades
CREATE TABLE team (id INT PRIMARY KEY, code INT UNIQUE) SHARD BY (id)
CREATE TABLE member (id INT PRIMARY KEY, team INT, FOREIGN KEY (team) REFERENCES team (code) ON DELETE CASCADE ON UPDATE CASCADE) SHARD BY (id)
CREATE TABLE doc (id INT PRIMARY KEY, owner INT, reader INT, FOREIGN KEY (owner) REFERENCES member (id) ON DELETE CASCADE, FOREIGN KEY (reader) REFERENCES member (id) ON DELETE SET NULL) SHARD BY (id)
CREATE TABLE page (doc INT, n INT, PRIMARY KEY (doc, n), FOREIGN KEY (doc) REFERENCES doc (id) ON DELETE CASCADE) SHARD BY (doc)
INSERT INTO team VALUES (1, 10), (4, 40), (2, 20)
INSERT INTO member VALUES (1, 10), (4, 10), (2, 40), (6, 40), (3, 20)
INSERT INTO doc VALUES (1, 4, 2), (4, 1, 6), (2, 6, 1), (6, 2, 4), (7, 3, 3)
INSERT INTO page VALUES (1, 1), (4, 1), (2, 1), (6, 1), (7, 1)
UPDATE team SET code = 11 WHERE id = 1
DELETE FROM team WHERE id = 1
@compare
# The actions of this user go through a procedure.
CREATE USER narrow
GRANT SELECT, DELETE ON team TO narrow
@as narrow DELETE FROM team WHERE id = 4
SET transaction_mode = 'multi'
DELETE FROM team WHERE id = 2

## a client turns the logging of statements off
@mysql @fails SET binlog_rows_query_log_events = OFF
@mariadb @fails SET binlog_annotate_row_events = OFF

## a cascade of several parts
CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE child (id INT AUTO_INCREMENT PRIMARY KEY, parent INT, pad MEDIUMBLOB, FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE) SHARD BY (id)
INSERT INTO parent VALUES (1), (2)
INSERT INTO child (parent) VALUES (1), (1), (1), (1), (1), (1), (1), (1), (1), (1), (1), (1), (1), (1), (1), (1), (2)
UPDATE child SET pad = REPEAT('x', 1500000) WHERE parent = 1
DELETE FROM parent WHERE id = 1

## lookup rows of a cascade
CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE child (id INT PRIMARY KEY, parent INT, code INT, FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE) SHARD BY (id)
CREATE TABLE codes (code INT PRIMARY KEY, keyspace_id VARBINARY(16)) SHARD BY (code)
ALTER VSCHEMA ON child ADD VINDEX by_code (code) USING consistent_lookup_unique WITH owner = child, `table` = `$DB.codes`, `from` = code, `to` = keyspace_id
INSERT INTO parent VALUES (1), (4)
INSERT INTO child VALUES (1, 4, 6), (4, 4, 2), (2, 1, 7)
DELETE FROM parent WHERE id = 4
UPDATE child SET id = 8 WHERE id = 2

## rows that move
CREATE TABLE owner (id INT PRIMARY KEY, name VARCHAR(9) UNIQUE) SHARD BY (id)
CREATE TABLE near (owner INT PRIMARY KEY, FOREIGN KEY (owner) REFERENCES owner (id) ON DELETE CASCADE ON UPDATE CASCADE) SHARD BY (owner)
CREATE TABLE far (id INT PRIMARY KEY, owner INT, FOREIGN KEY (owner) REFERENCES owner (id) ON UPDATE CASCADE) SHARD BY (id)
INSERT INTO owner VALUES (1, 'a'), (2, 'b'), (7, 'c')
INSERT INTO near VALUES (1)
INSERT INTO far VALUES (1, 1), (4, 1)
UPDATE owner SET id = 4 WHERE id = 1
INSERT INTO owner VALUES (3, 'b') ON DUPLICATE KEY UPDATE id = 6

## a row that moves to another parent
CREATE TABLE tenant (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE item (tenant INT, n INT, PRIMARY KEY (tenant, n), FOREIGN KEY (tenant) REFERENCES tenant (id)) SHARD BY (tenant)
CREATE TABLE link (id INT PRIMARY KEY, tenant INT, n INT, FOREIGN KEY (tenant, n) REFERENCES item (tenant, n) ON UPDATE CASCADE) SHARD BY (id)
INSERT INTO tenant VALUES (1), (4)
INSERT INTO item VALUES (1, 1)
INSERT INTO link VALUES (1, 1, 1), (4, 1, 1)
UPDATE item SET tenant = 4 WHERE tenant = 1

## batches
CREATE TABLE node (id INT PRIMARY KEY, up INT, n INT UNIQUE, FOREIGN KEY (up) REFERENCES node (id) ON DELETE CASCADE) SHARD BY (id)
CREATE TABLE tag (id INT PRIMARY KEY, node INT, FOREIGN KEY (node) REFERENCES node (id) ON DELETE CASCADE) SHARD BY (id)
INSERT INTO node VALUES (4, NULL, 1), (1, 4, 2), (6, 1, 3), (2, 6, 4), (3, 2, 5), (7, NULL, 6), (5, 7, 7)
INSERT INTO tag VALUES (1, 4), (4, 1), (2, 6), (6, 5)
UPDATE node SET n = n + 1 ORDER BY n DESC
@compare
DELETE node, tag FROM node JOIN tag ON tag.node = node.id WHERE node.id = 5
DELETE FROM node WHERE id IN (6, 2, 3)

## batches of a tree
CREATE TABLE node (id INT PRIMARY KEY, up INT, guard INT, link INT, FOREIGN KEY (up) REFERENCES node (id) ON DELETE CASCADE, FOREIGN KEY (guard) REFERENCES node (id), FOREIGN KEY (link) REFERENCES node (id) ON DELETE SET NULL) SHARD BY (id)
INSERT INTO node (id, up) VALUES (1, NULL), (2, 1), (4, 2), (5, 4), (8, NULL), (7, 8), (3, 7)
DELETE FROM node
INSERT INTO node (id, up) VALUES (1, NULL), (2, 1), (4, 2), (5, 4), (8, NULL), (7, 8), (3, 7)
DELETE FROM node ORDER BY id DESC
INSERT INTO node (id, guard) VALUES (1, NULL), (2, 1), (4, 2), (5, 4), (6, 1)
@fails DELETE FROM node
DELETE FROM node ORDER BY id DESC
INSERT INTO node (id, link) VALUES (1, NULL), (2, 1), (4, 2), (3, 4), (6, 1)
DELETE FROM node WHERE id < 6

## a remote key before a local one
CREATE TABLE firm (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE office (id INT PRIMARY KEY, firm INT, FOREIGN KEY (firm) REFERENCES firm (id), FOREIGN KEY (id) REFERENCES firm (id) ON DELETE CASCADE) SHARD BY (id)
CREATE TABLE lease (id INT PRIMARY KEY, firm INT, FOREIGN KEY (firm) REFERENCES firm (id) ON DELETE CASCADE, FOREIGN KEY (id) REFERENCES firm (id)) SHARD BY (id)
INSERT INTO firm VALUES (1), (2), (3), (4), (6)
INSERT INTO office VALUES (1, 1)
INSERT INTO lease VALUES (2, 4), (3, 3), (4, 4), (6, 6)
@fails DELETE FROM firm WHERE id = 1
REPLACE INTO firm VALUES (6)
DELETE FROM firm WHERE id IN (2, 4) ORDER BY id DESC
DELETE IGNORE FROM firm

## duplicates on another shard
CREATE TABLE account (id INT PRIMARY KEY, email VARCHAR(9) UNIQUE, n INT) SHARD BY (id)
CREATE TABLE visit (id INT PRIMARY KEY, account INT, FOREIGN KEY (account) REFERENCES account (id) ON DELETE CASCADE) SHARD BY (id)
CREATE TABLE mail (id INT PRIMARY KEY, email VARCHAR(9), FOREIGN KEY (email) REFERENCES account (email) ON DELETE CASCADE) SHARD BY (id)
INSERT INTO account VALUES (1, 'a', 0), (2, 'b', 0), (7, 'c', 0)
INSERT INTO visit VALUES (1, 1), (4, 1), (2, 2), (6, 2), (3, 7)
INSERT INTO mail VALUES (1, 'a'), (4, 'a'), (2, 'b'), (6, 'b'), (3, 'c')
REPLACE INTO account VALUES (4, 'a', 1)
@compare
REPLACE INTO account VALUES (2, 'b', 1)
@compare
REPLACE INTO account VALUES (7, 'b', 1), (3, 'a', 2)
INSERT INTO account VALUES (8, 'a', 0), (5, 'b', 0) ON DUPLICATE KEY UPDATE n = n + 1
INSERT IGNORE INTO account VALUES (6, 'a', 0), (6, 'z', 0)

## a client imitates the gateway
CREATE TABLE t (id INT PRIMARY KEY) SHARD BY (id)
CREATE TABLE home (id INT PRIMARY KEY)
INSERT INTO t VALUES (1) $NEWLINE/* pelorus root:7fffffffffffff.9 */
@exec INSERT INTO t VALUES (?{2}) $NEWLINE/* pelorus root:7fffffffffffff.9 */
DELETE FROM t WHERE id = 1 AND IS_FREE_LOCK('x') $NEWLINE/* pelorus root:7fffffffffffff.9 */
CREATE PROCEDURE p() BEGIN INSERT INTO home VALUES (2) $NEWLINE/* pelorus root:7fffffffffffff.9 */; END
CALL p()
BEGIN
INSERT INTO t VALUES (4)
@fails SAVEPOINT _pelorus_commit_7fffffffffffff
@fails SAVEPOINT `_pelorus_run_1`
COMMIT
