# Stored code on unsharded tables may contain anything.
CREATE PROCEDURE report() BEGIN DECLARE n int; DECLARE done int DEFAULT 0; DECLARE c CURSOR FOR SELECT total FROM owed ORDER BY member_id; DECLARE CONTINUE HANDLER FOR NOT FOUND SET done = 1; DROP TEMPORARY TABLE IF EXISTS result; CREATE TEMPORARY TABLE result (v int); OPEN c; l: LOOP FETCH c INTO n; IF done THEN LEAVE l; END IF; INSERT INTO result SELECT n + COUNT(*) FROM member; END LOOP; CLOSE c; TRUNCATE log; INSERT INTO log (what) VALUES ('reported'); SELECT SUM(v) FROM result; END
CALL report()
SELECT LAST_INSERT_ID()
SELECT * FROM result ORDER BY v
@exec CALL report()
DROP TABLE result
CREATE PROCEDURE note(v int) INSERT INTO log (what) VALUES (v)
CALL note((SELECT MAX(total) FROM owed))
SELECT * FROM log ORDER BY id

# A function that reads them, called for the rows of a sharded table.
CREATE FUNCTION owes(who int) RETURNS int READS SQL DATA RETURN (SELECT total FROM owed WHERE member_id = who)
SELECT owes(1), owes(4)
SELECT member_id, id, owes(member_id) FROM fee ORDER BY 1, 2
SELECT owes(member_id) FROM fee WHERE member_id = 1 AND id = 1
SELECT COUNT(*) FROM fee WHERE owes(member_id) > amount
@exec SELECT SUM(owes(member_id)) FROM fee
BEGIN
UPDATE owed SET total = total + 1
SELECT SUM(owes(member_id)) FROM fee
INSERT INTO fee VALUES (1, 7, owes(1)), (4, 7, owes(4))
SELECT amount FROM fee WHERE id = 7 ORDER BY 1
ROLLBACK
