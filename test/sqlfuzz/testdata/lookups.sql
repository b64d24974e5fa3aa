# An owner can store values that the session's sql_mode would reject in its lookup table.
@vschema shop {"sharded":true,"vindexes":{"x":{"type":"xxhash"},"by_n":{"type":"lookup","owner":"t1","params":{"table":"main.t1_lookup","from":"n,id,at","to":"keyspace_id"}},"by_day":{"type":"lookup","owner":"t2","params":{"table":"shop.t2_lookup","from":"day,id","to":"keyspace_id"}},"by_e":{"type":"lookup","owner":"t3","params":{"table":"main.t3_lookup","from":"id,e,ts","to":"keyspace_id"}}},"tables":{"t1":{"column_vindexes":[{"column":"at","name":"x"},{"columns":["n","id","at"],"name":"by_n"}]},"t2":{"column_vindexes":[{"column":"id","name":"x"},{"columns":["day","id"],"name":"by_day"}]},"t2_lookup":{"column_vindexes":[{"column":"day","name":"x"}]},"t3":{"column_vindexes":[{"column":"k","name":"x"},{"columns":["id","e","ts"],"name":"by_e"}]}}}
CREATE TABLE t1 (id bigint NOT NULL, at datetime NOT NULL, n int NOT NULL, PRIMARY KEY (id, at))
CREATE TABLE main.t1_lookup (n int NOT NULL, id bigint NOT NULL, at datetime NOT NULL, keyspace_id varbinary(32), PRIMARY KEY (n, id, at))
CREATE TABLE t2 (id bigint NOT NULL PRIMARY KEY, day date NOT NULL)
CREATE TABLE t2_lookup (day date NOT NULL, id bigint NOT NULL, keyspace_id varbinary(32), PRIMARY KEY (day, id))
CREATE TABLE t3 (k int NOT NULL PRIMARY KEY, id int NOT NULL, e enum('a','b') NOT NULL, ts timestamp NOT NULL DEFAULT '2024-02-29 12:00:00')
CREATE TABLE main.t3_lookup (id int NOT NULL, e enum('a','b') NOT NULL, ts timestamp NOT NULL DEFAULT '2024-02-29 12:00:00', keyspace_id varbinary(32), PRIMARY KEY (id, e, ts))
INSERT IGNORE INTO t1 VALUES (1, NULL, 8), (2, NULL, 9), (3, '2024-01-02', 8)
UPDATE t1 SET n = 7 WHERE n = 8
DELETE FROM t1 WHERE n = 9
SELECT id FROM t1 WHERE n = 7
INSERT IGNORE INTO t3 VALUES (1, 1, 'no', '2024-01-01'), (2, 2, 'a', 'never'), (3, 3, 'no', 'never')
UPDATE t3 SET id = id + 10 WHERE k < 3
DELETE FROM t3 WHERE k > 1
SET sql_mode = 'ALLOW_INVALID_DATES'
INSERT INTO t2 VALUES (1, '0000-00-00'), (2, '2024-00-00'), (3, '2024-02-30'), (4, '2024-01-01'), (5, '2024-02-30')
SET sql_mode = DEFAULT
UPDATE IGNORE t2 SET day = NULL WHERE id = 4
UPDATE t2 SET id = id + 10 WHERE id < 4
DELETE FROM t2 WHERE id IN (5, 11)
