CREATE TABLE a (id INT)
CREATE TABLE b (id INT)
INSERT INTO b VALUES (1)

# Dropping the last locked table ends LOCK TABLES. Only on MySQL does UNLOCK TABLES still commit.
LOCK TABLES a WRITE
@loose DROP TABLE a
SELECT COUNT(*) FROM fee
SET autocommit = 0
INSERT INTO b VALUES (2)
UNLOCK TABLES
ROLLBACK
SET autocommit = 1
SELECT * FROM b ORDER BY id

# So does a transaction that a chain or a procedure begins.
LOCK TABLES b WRITE, fee WRITE
COMMIT AND CHAIN
DELETE FROM b
SELECT COUNT(*) FROM item
UNLOCK TABLES
ROLLBACK
SELECT * FROM b ORDER BY id
CREATE PROCEDURE begins() START TRANSACTION
LOCK TABLES b WRITE, fee WRITE
CALL begins()
DELETE FROM b
SELECT COUNT(*) FROM side.item
UNLOCK TABLES
ROLLBACK
SELECT * FROM b ORDER BY id

# A table that is not locked cannot be used, on whichever shard it is.
LOCK TABLES b WRITE
SELECT * FROM fee WHERE member_id = 1
SELECT * FROM fee WHERE member_id = 4
DELETE FROM fee WHERE member_id = 1
UPDATE side.item SET id = id + 10
ALTER TABLE fee ADD UNIQUE (member_id, amount)
SELECT * FROM b ORDER BY id
UNLOCK TABLES
SELECT COUNT(*) FROM fee

# Implicit commits reach every shard.
BEGIN
UPDATE fee SET amount = amount + 1
FLUSH TABLES
ROLLBACK
SELECT * FROM fee ORDER BY member_id
@mariadb BEGIN
@mariadb UPDATE fee SET amount = amount + 1
@mariadb SET STATEMENT lock_wait_timeout = 60 FOR CREATE TABLE side.a (id INT)
@mariadb ROLLBACK
SELECT * FROM fee ORDER BY member_id

# A transaction that a procedure begins covers every shard.
CALL begins()
UPDATE fee SET amount = 0 WHERE member_id = 1
UPDATE fee SET amount = 0 WHERE member_id = 4
ROLLBACK
SELECT * FROM fee ORDER BY member_id
CALL begins()
UPDATE fee SET amount = amount + 1
COMMIT

# Autocommit resumes on every shard after procedures have begun and committed a transaction.
CREATE PROCEDURE commits() COMMIT
CALL begins()
SELECT COUNT(*) FROM fee
CALL commits()
UPDATE fee SET amount = amount + 1
@conn b
SELECT * FROM fee ORDER BY member_id
