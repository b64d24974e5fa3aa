# Statements that name a missing table, or need a database that the session has dropped.
CREATE TABLE shop.t1 (id INT PRIMARY KEY, k INT, s VARCHAR(9)) /*!999999 SHARD BY (id) */
CREATE DATABASE scratch CHARACTER SET utf8mb4
USE scratch
CREATE TABLE shop.t3 LIKE t1
CREATE TABLE side.t4 LIKE t2
DROP DATABASE scratch
PREPARE q FROM 'UPDATE t1 SET k = ? WHERE id = 4'
