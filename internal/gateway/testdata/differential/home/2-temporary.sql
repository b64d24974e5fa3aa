# Temporary tables together with the sharded table fee.
CREATE TEMPORARY TABLE picked (id int PRIMARY KEY, total int NOT NULL DEFAULT 0)
INSERT INTO picked (id) SELECT DISTINCT member_id FROM fee WHERE member_id < 5
SELECT p.id, f.amount FROM picked p JOIN fee f ON f.member_id = p.id ORDER BY 2
@exec SELECT p.id, f.amount FROM picked p JOIN fee f ON f.member_id = p.id ORDER BY 2
SELECT amount FROM fee WHERE member_id NOT IN (SELECT id FROM picked)
UPDATE picked p JOIN fee f ON f.member_id = p.id AND f.id = 1 SET p.total = f.amount
SELECT * FROM picked ORDER BY id
BEGIN
UPDATE fee f JOIN picked p ON p.id = f.member_id SET f.amount = f.amount + p.total
SELECT SUM(amount) FROM fee
ROLLBACK
@loose CREATE TEMPORARY TABLE sums AS SELECT member_id, SUM(amount) AS total FROM fee GROUP BY member_id
SELECT * FROM sums ORDER BY member_id
@loose CREATE TABLE kept AS SELECT * FROM sums
SELECT * FROM kept ORDER BY member_id
DROP TABLE kept
DROP TABLE sums, picked
SELECT * FROM sums

# One that hides fee, whose plans are cached by now.
SELECT COUNT(*) FROM fee
SELECT amount FROM fee WHERE member_id = 1 AND id = 1
@loose CREATE TEMPORARY TABLE fee SELECT * FROM fee WHERE amount > 15
SELECT COUNT(*) FROM fee
SELECT amount FROM fee WHERE member_id = 1 AND id = 1
@exec SELECT COUNT(*) FROM fee
INSERT INTO fee VALUES (1, 2, 3), (1, 2, 3), (4, 5, 6)
UPDATE fee SET member_id = member_id + 1
SELECT * FROM fee ORDER BY 1, 2, 3
@conn b
SELECT COUNT(*) FROM fee
@conn a
ALTER TABLE fee ADD note int
TRUNCATE fee
SELECT COUNT(note) FROM fee
ALTER TABLE fee RENAME TO aside
SELECT COUNT(*) FROM fee
ALTER TABLE aside RENAME TO fee
SELECT COUNT(*) FROM fee
DROP TABLE fee
SELECT * FROM fee ORDER BY 1, 2
CREATE TEMPORARY TABLE member (id int)
SELECT COUNT(*) FROM member
@reset
SELECT COUNT(*) FROM member

# DDL on a temporary table that a procedure has made leaves the permanent one alone.
CREATE PROCEDURE shadow() CREATE TEMPORARY TABLE log (n int)
CALL shadow()
SELECT * FROM log
DROP TABLE log
SELECT * FROM log
