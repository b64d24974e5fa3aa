# Keys that a server compares or stores differently from how they are written.
@vschema shop {"sharded": true, "vindexes": {"h": {"type": "hash"}, "x": {"type": "xxhash"}, "l": {"type": "unicode_loose_md5"}}, "tables": {"t4": {"column_vindexes": [{"column": "k", "name": "x"}]}, "t5": {"column_vindexes": [{"column": "k", "name": "x"}]}, "t6": {"column_vindexes": [{"column": "k", "name": "x"}]}, "t1": {"column_vindexes": [{"column": "id", "name": "h"}]}, "t2": {"column_vindexes": [{"column": "k", "name": "l"}]}, "t3": {"column_vindexes": [{"column": "k", "name": "l"}]}}}
CREATE TABLE t1 (id bigint)
CREATE TABLE t2 (k varchar(9) COLLATE utf8mb4_general_ci)
CREATE TABLE t3 (k varchar(9) COLLATE greek_bin)
CREATE TABLE t4 (k date)
CREATE TABLE t5 (k double)
@mariadb CREATE TABLE t6 (k year(2))

INSERT INTO t1 VALUES (1), (90071992547409920), (90071992547409921), (90071992547409922), (90071992547409923), (90071992547409924), (90071992547409925)
SELECT id FROM t1 WHERE id IN ('90071992547409921', 1)
SELECT id FROM t1 WHERE id IN ('90071992547409921', '1')
SELECT id FROM t1 WHERE id IN ('90071992547409921', 'x')
SELECT id FROM t1 WHERE id IN ('90071992547409921', NULL)
SELECT id FROM t1 WHERE id IN ('90071992547409921', 1.5)
SELECT id FROM t1 WHERE id IN (90071992547409921, 1e0)
SELECT id FROM t1 WHERE id IN (90071992547409921, '1')
SELECT id FROM t1 WHERE (id, 1) IN (('90071992547409921', 1), ('1', 1))
@exec SELECT id FROM t1 WHERE id IN (?{'90071992547409921'}, ?{'1'})

INSERT INTO t2 VALUES ('s'), ('ß'), ('as'), ('aß'), ('bs'), ('bß'), ('😀'), ('😁'), ('😂'), ('a')
SELECT k FROM t2 WHERE k = 's'
@exec SELECT k FROM t2 WHERE k = ?{'aß'}
SELECT k FROM t2 WHERE k IN ('A', 'bs', '😀')
SELECT COUNT(*) FROM t2 GROUP BY k
SELECT * FROM t2 a JOIN t2 b ON a.k = b.k
DELETE FROM t2 WHERE k = 'as'

INSERT INTO t3 VALUES ('α'), ('β')
INSERT INTO t3 VALUES ('я')
INSERT IGNORE INTO t3 VALUES ('я')
INSERT IGNORE INTO t3 VALUES ('ю')
INSERT IGNORE INTO t3 VALUES ('é')
INSERT IGNORE INTO t3 VALUES ('ж')
SET sql_mode = ''
INSERT INTO t3 VALUES ('aя')
INSERT INTO t3 VALUES ('bя')
INSERT INTO t3 VALUES ('cя')
INSERT INTO t3 VALUES ('dя')
INSERT INTO t3 VALUES ('aю'), ('aé'), ('aж')
UPDATE t3 SET k = 'γя' WHERE k = 'α'
SELECT k FROM t3 WHERE k IN ('?', 'a?', 'β')

INSERT INTO t4 VALUES ('2024-00-00')
INSERT INTO t4 VALUES ('2024-01-00'), ('2024-02-30'), ('x'), ('2024-1-2')
SELECT k FROM t4 WHERE k = '2024-01-00'
INSERT INTO t5 VALUES (9e100), ('1e-200'), (-1.5e300)
SELECT k FROM t5 WHERE k = 9e100
@mariadb INSERT INTO t6 VALUES (2000), (1999), (1), (70)
@mariadb SELECT k FROM t6 WHERE k IN (2000, 99)
