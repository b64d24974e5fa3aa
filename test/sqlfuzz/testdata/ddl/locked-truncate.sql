# TRUNCATE under LOCK TABLES must also reset the counter and the global index.
CREATE TABLE t2 (id INT PRIMARY KEY) /*!999999 SHARD BY REFERENCE */
CREATE TABLE t1 (id INT AUTO_INCREMENT PRIMARY KEY, k INT, p INT, UNIQUE KEY uk (k), CONSTRAINT fk1 FOREIGN KEY (p) REFERENCES t2 (id) ON DELETE SET NULL) /*!999999 SHARD BY (id) */
INSERT INTO t1 (k) VALUES (1), (2), (3)
LOCK TABLES t2 WRITE, t1 WRITE
TRUNCATE t1
INSERT INTO t1 (k) VALUES (2)
INSERT INTO t1 (k) VALUES (3)
INSERT INTO t1 (k) VALUES (4)
UNLOCK TABLES
# MariaDB shows the truncated child of a locked table to no other connection, so the journal cannot check it.
LOCK TABLES t2 WRITE, t1 WRITE
TRUNCATE t1
@mysql ALTER TABLE t1 ADD s INT
@mariadb ALTER TABLE t1 ADD s INT /* refused */
UNLOCK TABLES
