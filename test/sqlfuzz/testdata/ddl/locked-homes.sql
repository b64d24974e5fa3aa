# The two databases can have different homes. Each home then has a lock, and so must also lock its
# copy of a table that DDL changes.
CREATE TABLE shop.t1 (id INT PRIMARY KEY)
CREATE DATABASE scratch CHARACTER SET utf8mb4
CREATE TABLE scratch.t1 (id INT PRIMARY KEY)
CREATE TABLE side.t1 (id INT PRIMARY KEY)
LOCK TABLES shop.t1 WRITE, side.t1 WRITE, scratch.t1 WRITE
DROP TABLE shop.t1
UNLOCK TABLES
CREATE TABLE shop.t1 (id INT PRIMARY KEY)
