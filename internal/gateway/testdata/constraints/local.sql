# Objects that each shard can run alone.
CREATE TABLE kind (id INT PRIMARY KEY, rate INT)
CREATE TABLE person (id BIGINT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(20), total INT DEFAULT 0)
CREATE TABLE ticket (owner BIGINT, n INT, kind INT, PRIMARY KEY (owner, n), FOREIGN KEY (owner) REFERENCES person (id) ON DELETE CASCADE ON UPDATE CASCADE, FOREIGN KEY (kind) REFERENCES kind (id) ON DELETE SET NULL)
CREATE TABLE trail (owner BIGINT, what VARCHAR(40))
CREATE PROCEDURE note(who BIGINT, what VARCHAR(40)) INSERT INTO trail VALUES (who, what)
CREATE TRIGGER upper_name BEFORE INSERT ON person FOR EACH ROW SET NEW.name = UPPER(NEW.name)
CREATE TRIGGER added AFTER INSERT ON person FOR EACH ROW CALL note(NEW.id, 'it''s; new')
/*!50003 CREATE*/ /*!50003 TRIGGER counted AFTER INSERT ON ticket FOR EACH ROW BEGIN IF NEW.n > 9 THEN SIGNAL SQLSTATE '45000'; END IF; UPDATE person SET total = total + (SELECT rate FROM kind WHERE id = NEW.kind) WHERE id = NEW.owner; END */
CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN n * 2
CREATE FUNCTION rate_of(k INT) RETURNS INT READS SQL DATA RETURN (SELECT rate FROM kind WHERE id = k)
CREATE FUNCTION tickets(who INT) RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM person p JOIN ticket t ON t.owner = p.id WHERE p.id = who)
CREATE PROCEDURE report(IN who BIGINT, OUT s INT) READS SQL DATA COMMENT 'x' b: BEGIN DECLARE done, x INT DEFAULT 0; DECLARE c CURSOR FOR SELECT n FROM ticket WHERE owner = who; DECLARE CONTINUE HANDLER FOR NOT FOUND, SQLSTATE '02001' SET done = 1; SET s = tickets(who); OPEN c; l: LOOP FETCH c INTO x; CASE WHEN done THEN LEAVE l; ELSE SET s = s + CASE x WHEN 0 THEN 0 ELSE x END; END CASE; END LOOP l; REPEAT SET x = x - 1; UNTIL IFNULL(x, 0) <= 0 END REPEAT; SELECT name FROM person WHERE id = who; SELECT s; END b
INSERT INTO kind VALUES (1, 10), (2, 20)
INSERT INTO person (name) VALUES ('a'), ('b'), ('c'), ('d')
INSERT INTO ticket VALUES (1, 1, 1), (4, 1, 1), (4, 2, 2), (2, 5, 2)
INSERT INTO ticket VALUES (1, 3, 1), (6, 1, 1)
INSERT INTO ticket VALUES (1, 3, 1), (4, 10, 1)
INSERT INTO ticket VALUES (4, 3, 3)
SELECT *, twice(total), rate_of(id), tickets(id) FROM person ORDER BY id
SELECT id FROM person WHERE tickets(id) > 1
SELECT tickets(1)
SELECT tickets(4)
SELECT tickets(3.6)
SELECT tickets('4'), tickets('4')
SELECT tickets(NULL)
SELECT tickets(1), tickets(4)
SELECT tickets(4) FROM person WHERE id = 2
SELECT tickets(total) FROM person ORDER BY id
SELECT tickets(a.id) FROM person a JOIN person b ON a.name = b.name ORDER BY a.id
BEGIN
UPDATE person SET total = tickets(id)
SELECT id, total FROM person ORDER BY id
ROLLBACK
SELECT tickets(4) FROM person WHERE id = 4
@exec SELECT tickets(4)
SET @who = 4
SET @n = tickets(@who)
SELECT @n
CALL report(1, @s)
CALL report(4, @s)
SELECT @s
CALL report(@who, @s)
@exec CALL report(4, @s)
CALL report(4)
CALL missing()
CALL note(LAST_INSERT_ID(), NULL)
CREATE VIEW busy AS SELECT id, tickets(id) AS n FROM person
SELECT * FROM busy WHERE id = 4
SELECT * FROM busy ORDER BY id
CALL note(@who, 'variable')
BEGIN
CALL note(4, 'undone')
CALL note(1, 'undone')
ROLLBACK
BEGIN
CALL note(4, 'kept')
UPDATE person SET total = twice(total) WHERE id = 1
COMMIT
UPDATE person SET total = tickets(id) WHERE id = 0
SELECT * FROM trail WHERE owner = 4 ORDER BY what
DELETE FROM kind WHERE id = 2
DELETE FROM person WHERE id = 1
SELECT * FROM ticket ORDER BY owner, n
CREATE EVENT tidy ON SCHEDULE EVERY 1 DAY DISABLE DO DELETE FROM trail WHERE what = ''
DROP EVENT tidy

# Triggers of a reference table run once per copy.
CREATE TRIGGER capped BEFORE UPDATE ON kind FOR EACH ROW SET NEW.rate = LEAST(NEW.rate + 1, 50)
UPDATE kind SET rate = rate * 2
SELECT id, rate_of(1) FROM person ORDER BY id
CREATE TRIGGER removed AFTER DELETE ON person FOR EACH ROW INSERT INTO trail VALUES (OLD.id, OLD.name)
CREATE TRIGGER renamed AFTER UPDATE ON person FOR EACH ROW INSERT INTO trail VALUES (NEW.id, OLD.name)
INSERT INTO person (id, name) VALUES (3, 'x'), (6, 'y'), (NULL, 'z') ON DUPLICATE KEY UPDATE name = VALUES(name)
REPLACE INTO person (id, name) VALUES (3, 'r'), (6, 's')
UPDATE person SET total = tickets(id) WHERE id = 2
UPDATE person SET total = tickets(id) WHERE id = 4
DELETE FROM person ORDER BY id DESC LIMIT 2
SELECT * FROM person ORDER BY id
SELECT * FROM trail ORDER BY owner, what
