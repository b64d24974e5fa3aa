# Variables and parameters that the gateway writes as literals.
CREATE TABLE item (id INT PRIMARY KEY, v INT DEFAULT 7, s VARCHAR(60), d DATE) /* SHARD BY (id) */
INSERT INTO item VALUES (1,1,'a','2020-01-01'), (2,2,'A','2020-01-02'), (4,4,'b','2020-01-04')
PREPARE trim_items FROM 'DELETE FROM item ORDER BY id LIMIT ?'
SET @minus = -1, @text = '-1', @two = '2', @half = -1.5, @tiny = -0.4, @huge = 1e30, @wide = '18446744073709551615'
SET @bytes = x'32', @yes = TRUE, @most = 18446744073709551615, @none = NULL
@undone item EXECUTE trim_items USING @minus
@undone item EXECUTE trim_items USING @text
@undone item EXECUTE trim_items USING @two
@undone item EXECUTE trim_items USING @half
@undone item EXECUTE trim_items USING @tiny
@undone item EXECUTE trim_items USING @huge
@undone item EXECUTE trim_items USING @wide
@undone item EXECUTE trim_items USING @bytes
@undone item EXECUTE trim_items USING @yes
@undone item EXECUTE trim_items USING @most
@undone item EXECUTE trim_items USING @none
@mariadb @undone item EXECUTE trim_items USING -1
@mariadb @undone item EXECUTE trim_items USING 1 - 2
@mariadb @undone item EXECUTE trim_items USING DATE'2020-01-01'
@mariadb @undone item EXECUTE trim_items USING DEFAULT
@mariadb @undone item EXECUTE IMMEDIATE 'DELETE FROM item LIMIT ?' USING @minus

SET @u = CAST(5 AS UNSIGNED), @dec = CAST(5 AS DECIMAL), @day = DATE'2020-01-01', @path = 'a\\b'
PREPARE minus FROM 'SELECT ? - 6'
EXECUTE minus USING @u
EXECUTE minus USING @dec
PREPARE plus FROM 'SELECT ? + 0'
EXECUTE plus USING @day
PREPARE store FROM 'UPDATE item SET s = ? WHERE id = 4'
@undone item EXECUTE store USING @path
@undone item EXECUTE store USING @bytes
@undone item EXECUTE store USING @day
@mariadb EXECUTE plus USING DATE'2020-01-01'
@mariadb EXECUTE plus USING CAST('10:11:12.5' AS TIME(1))
@mariadb EXECUTE plus USING TIMESTAMP'2020-01-01 10:00:00' + INTERVAL 1 DAY
@mariadb EXECUTE plus USING x'32'
@mariadb EXECUTE minus USING CAST(5 AS UNSIGNED)
@mariadb @undone item EXECUTE IMMEDIATE 'UPDATE item SET v = ? WHERE id = 1' USING DATE'2020-01-01'
@mariadb @undone item EXECUTE IMMEDIATE 'UPDATE item SET s = ?, v = ? WHERE id = 1' USING DEFAULT, IGNORE
@mariadb @undone item EXECUTE IMMEDIATE 'UPDATE item SET v = ?, s = ? ORDER BY id LIMIT 2' USING DEFAULT, IGNORE
@mariadb @undone item EXECUTE IMMEDIATE 'INSERT INTO item (id, v) VALUES (5, ?), (6, ?)' USING IGNORE, DEFAULT
@mariadb @undone item EXECUTE IMMEDIATE 'UPDATE item SET v = ? + 1' USING DEFAULT

@undone item UPDATE item SET s = @day + 0
@undone item UPDATE item SET s = @dec / 3
@undone item UPDATE item SET s = @u - 6
# A variable's collation counts as much as a column's, and a literal's does not.
SET NAMES utf8mb4
CREATE TABLE word (id INT PRIMARY KEY, s VARCHAR(9) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci) /* SHARD BY (id) */
INSERT INTO word VALUES (1,'a'), (4,'A')
SET @exact = 'a' COLLATE utf8mb4_bin, @binary = x'61'
@undone word DELETE FROM word WHERE s = @exact
@undone word DELETE FROM word WHERE s = @binary
@undone word DELETE FROM word WHERE s IN (@exact)
@undone word DELETE FROM word WHERE s LIKE @exact
@undone word DELETE FROM word WHERE id = 4 AND s = @exact
@undone word UPDATE word SET s = IF(@exact = 'A', 'same', @exact)
SELECT id FROM word WHERE s = @exact ORDER BY id

# A row reads what the trigger of the row before has assigned.
CREATE TABLE link (id INT PRIMARY KEY, previous INT) /* SHARD BY (id) */
CREATE TRIGGER remember AFTER INSERT ON link FOR EACH ROW SET @last = NEW.id
CREATE TRIGGER recall AFTER UPDATE ON link FOR EACH ROW SET @last = NEW.id
SET @last = 0
@undone link INSERT INTO link VALUES (1,@last), (2,@last)
@undone link INSERT INTO link VALUES (1,@last), (4,@last), (2,@last)
@undone link INSERT INTO link VALUES (3,0), (@last + 1,@last), (@last + 1,@last)
@refused INSERT INTO link SELECT id + 10, @last FROM item
INSERT INTO link VALUES (1,0), (2,0), (4,0)
@undone link UPDATE link SET previous = @last ORDER BY id

# Repeating a large variable does not repeat its value.
SET @large = REPEAT('x', 700000)
@undone item UPDATE item SET v = LENGTH(@large) + LENGTH(@large) + LENGTH(@large) + LENGTH(@large)
