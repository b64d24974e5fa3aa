@vschema shop {"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {"t1": {"column_vindexes": [{"column": "id", "name": "h"}]}, "t2": {"column_vindexes": [{"column": "id", "name": "h"}]}, "t4": {"type": "reference"}}}
CREATE TABLE t1 (id int PRIMARY KEY, k int NOT NULL, n int NOT NULL)
CREATE TABLE t2 (id int PRIMARY KEY, n int NOT NULL)
CREATE TABLE t4 (id int PRIMARY KEY, n int NOT NULL)
# The rows 1, 2, 3 and 5 are on one shard, and 4, 6, 7 and 8 on the other.
INSERT INTO t1 VALUES (1, 1, 0), (2, 1, 0), (3, 4, 0), (4, 1, 0), (5, 6, 0), (6, 2, 0), (7, 3, 0), (8, 8, 0)
INSERT INTO t2 VALUES (1, 1), (2, 1), (3, 1), (4, 1), (6, 1), (8, 1)
INSERT INTO t4 VALUES (1, 1), (2, 1)

# A statement reads one snapshot of each shard.
@1 SELECT id FROM t1 WHERE n = (SELECT MAX(n) FROM t1) /* after 2: UPDATE t1 SET n = 1 WHERE id = 1 */
@1 SELECT id FROM t1 WHERE n = (SELECT MAX(n) FROM t1) /* after 2: UPDATE t1 SET n = 2 WHERE id = 4 */
@1 SELECT a.id, a.n, b.n FROM t1 a JOIN t1 b ON b.id = a.k /* after 2: UPDATE t1 SET n = 3 WHERE id = 1 */

# A locking read of a reference row excludes a locker on another shard.
@1 BEGIN
@1 SELECT r.id FROM t1 a JOIN t4 r ON r.id = a.k WHERE a.id = 4 FOR UPDATE
@2 BEGIN
@2 SELECT r.id FROM t1 a JOIN t4 r ON r.id = a.k WHERE a.id = 2 FOR UPDATE NOWAIT
@2 ROLLBACK
@1 COMMIT

# Transactions that lock in the order of their keys do not deadlock.
@1 BEGIN
@1 UPDATE t1 SET n = n + 1 WHERE id = 1
@2 @exec UPDATE t1 SET n = n * ?{'2'} WHERE id IN (?{'1'}, ?{'4'})
@1 UPDATE t1 SET n = n + 1 WHERE id = 4
@1 COMMIT

# Each worker of a queue gets a job.
@1 BEGIN
@1 SELECT a.id FROM t1 a STRAIGHT_JOIN t2 b ON b.id = a.id WHERE b.n ORDER BY a.id LIMIT 1 FOR UPDATE SKIP LOCKED
@2 BEGIN
@2 SELECT a.id FROM t1 a STRAIGHT_JOIN t2 b ON b.id = a.id WHERE b.n ORDER BY a.id LIMIT 1 FOR UPDATE SKIP LOCKED
@3 UPDATE t1 SET n = 9 WHERE id = 8
@1 COMMIT
@2 COMMIT

# KILL QUERY, which ends the second waiter, does not disconnect the client of a write.
@1 BEGIN
@1 UPDATE t1 SET n = 5 WHERE id IN (1, 4)
@2 UPDATE t1 SET n = 6 WHERE id = 1
@3 UPDATE t1 SET n = 7 WHERE id = 4
@1 COMMIT

# The implicit lock of a SERIALIZABLE read is on the copy that SKIP LOCKED asks.
@1 SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE
@1 BEGIN
@1 SELECT * FROM t1 WHERE id = 4
@1 SELECT * FROM t4 WHERE id = 1
@2 SELECT * FROM t4 WHERE id = 1 FOR UPDATE SKIP LOCKED
