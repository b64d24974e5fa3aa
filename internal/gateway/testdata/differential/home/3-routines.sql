# Stored code on unsharded tables may contain anything.
CREATE PROCEDURE report() BEGIN DECLARE n int; DECLARE done int DEFAULT 0; DECLARE c CURSOR FOR SELECT total FROM balance ORDER BY member_id; DECLARE CONTINUE HANDLER FOR NOT FOUND SET done = 1; DROP TEMPORARY TABLE IF EXISTS result; CREATE TEMPORARY TABLE result (v int); OPEN c; l: LOOP FETCH c INTO n; IF done THEN LEAVE l; END IF; INSERT INTO result SELECT n + COUNT(*) FROM member; END LOOP; CLOSE c; TRUNCATE log; INSERT INTO log (what) VALUES ('reported'); SELECT SUM(v) FROM result; END
CALL report()
SELECT LAST_INSERT_ID()
SELECT * FROM result ORDER BY v
@exec CALL report()
DROP TABLE result
CREATE PROCEDURE note(v int) INSERT INTO log (what) VALUES (v)
CALL note((SELECT MAX(total) FROM balance))
SELECT * FROM log ORDER BY id

# A function that reads them, called for the rows of a sharded table.
CREATE FUNCTION balance_of(who int) RETURNS int READS SQL DATA RETURN (SELECT total FROM balance WHERE member_id = who)
SELECT balance_of(1), balance_of(4)
SELECT member_id, id, balance_of(member_id) FROM fee ORDER BY 1, 2
SELECT balance_of(member_id) FROM fee WHERE member_id = 1 AND id = 1
SELECT COUNT(*) FROM fee WHERE balance_of(member_id) > amount
@exec SELECT SUM(balance_of(member_id)) FROM fee
BEGIN
UPDATE balance SET total = total + 1
SELECT SUM(balance_of(member_id)) FROM fee
INSERT INTO fee VALUES (1, 7, balance_of(1)), (4, 7, balance_of(4))
SELECT amount FROM fee WHERE id = 7 ORDER BY 1
ROLLBACK
