# DROP TABLE of temporary and permanent tables.
CREATE TABLE stage (id INT)
CREATE TEMPORARY TABLE work (id INT)
DROP TABLE stage, work, work
DROP TABLE stage, work
SELECT * FROM stage
SELECT * FROM work
CREATE TABLE stage (id INT)
CREATE TEMPORARY TABLE work (id INT)
DROP TABLE stage, work, missing
SELECT * FROM stage
SELECT * FROM work
@loose DROP TABLE IF EXISTS work, stage, missing
CREATE TEMPORARY TABLE fee (id INT)
CREATE TEMPORARY TABLE side.work (id INT)
CREATE TABLE side.stage (id INT)
DROP TABLE fee, side.work, side.stage
SELECT COUNT(*) FROM fee
SELECT * FROM side.work
SELECT * FROM side.stage
CREATE TEMPORARY TABLE work (id INT)
CREATE TEMPORARY TABLE side.work (id INT)
DROP TEMPORARY TABLE IF EXISTS work, side.work
SELECT * FROM work
SELECT * FROM side.work

# MySQL renames the permanent table, and MariaDB the temporary one.
CREATE TEMPORARY TABLE fee (id INT)
RENAME TABLE fee TO aside
SELECT COUNT(*) FROM aside
RENAME TABLE aside TO fee
DROP TEMPORARY TABLE fee
SELECT COUNT(*) FROM fee
CREATE TEMPORARY TABLE work (id INT)
RENAME TABLE work TO aside
