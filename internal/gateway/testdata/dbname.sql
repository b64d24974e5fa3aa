CREATE TABLE legacy.notes (id INT PRIMARY KEY, v VARCHAR(20))
CREATE TABLE legacy.legacy (legacy INT, CONSTRAINT fk FOREIGN KEY (legacy) REFERENCES legacy.notes (id))
INSERT INTO legacy.notes VALUES (1, 'legacy.notes'), (2, 'olddb')
INSERT legacy.legacy SELECT legacy.notes.id FROM notes
SELECT legacy.notes.*, legacy.notes.id + 1, DATABASE() FROM `legacy`.notes
SELECT legacy.legacy, legacy.*, legacy.legacy.legacy FROM legacy.legacy
@exec SELECT legacy.id FROM legacy.notes legacy
@exec SELECT * FROM notes
SELECT SQL_CALC_FOUND_ROWS * FROM legacy.notes LIMIT 1
BEGIN; UPDATE legacy.legacy SET legacy.legacy = 1; DELETE legacy.legacy FROM legacy.legacy, legacy.notes; COMMIT
LOCK TABLES legacy.notes READ
UNLOCK TABLES
SHOW TABLES
SHOW FULL TABLES WHERE Tables_in_legacy = 'notes'
SHOW CREATE DATABASE legacy
ALTER DATABASE legacy CHARACTER SET utf8mb4
CHECK TABLE legacy.notes
SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema = DATABASE() ORDER BY 2
@exec SELECT * FROM information_schema.key_column_usage WHERE referenced_table_schema = 'legacy'
SELECT schema_name FROM information_schema.schemata WHERE schema_name IN ('legacy', 'olddb')
SELECT c.table_schema, COUNT(*) FROM information_schema.columns c JOIN information_schema.tables t USING (table_schema, table_name) WHERE t.table_schema = 'legacy' GROUP BY 1
USE main
CREATE TABLE near (id INT PRIMARY KEY)
INSERT INTO near VALUES (1)
SELECT legacy.notes.v FROM near JOIN legacy.notes USING (id)
CREATE FUNCTION legacy.total() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM legacy.notes)
CREATE PROCEDURE legacy.report() SELECT legacy.total() AS n, @v AS v
CREATE TRIGGER legacy.mark BEFORE INSERT ON legacy.notes FOR EACH ROW SET @v = NEW.id
CREATE VIEW legacy.recent AS SELECT id FROM legacy.notes
INSERT INTO legacy.recent VALUES (3)
CALL legacy.report()
SELECT legacy.total()
SELECT * FROM legacy.recent JOIN near USING (id)
@exec SHOW TABLES FROM legacy LIKE 'n%'
SHOW COLUMNS FROM notes FROM legacy
SHOW CREATE TABLE legacy.notes
DESCRIBE legacy.notes
RENAME TABLE legacy.legacy TO legacy.other
DROP TRIGGER legacy.mark
DROP TABLE legacy.other
