# Keys on CHAR columns under PAD_CHAR_TO_FULL_LENGTH, with a collation that sees the padding.
@mysql CREATE TABLE region (id INT PRIMARY KEY, code CHAR(5) UNIQUE, tag CHAR(6), UNIQUE (tag(3))) CHARSET utf8mb4 COLLATE utf8mb4_0900_ai_ci /* SHARD BY (id) */
@mysql CREATE TABLE town (id INT PRIMARY KEY, code CHAR(8), FOREIGN KEY (code) REFERENCES region (code) ON UPDATE CASCADE ON DELETE CASCADE) CHARSET utf8mb4 COLLATE utf8mb4_0900_ai_ci /* SHARD BY (id) */
@mysql CREATE TABLE label (code CHAR(5) PRIMARY KEY, k INT) CHARSET utf8mb4 COLLATE utf8mb4_0900_ai_ci /* SHARD BY (k) */
@mariadb CREATE TABLE region (id INT PRIMARY KEY, code CHAR(5) UNIQUE, tag CHAR(6), UNIQUE (tag(3))) CHARSET utf8mb4 COLLATE utf8mb4_general_nopad_ci /* SHARD BY (id) */
@mariadb CREATE TABLE town (id INT PRIMARY KEY, code CHAR(8), FOREIGN KEY (code) REFERENCES region (code) ON UPDATE CASCADE ON DELETE CASCADE) CHARSET utf8mb4 COLLATE utf8mb4_general_nopad_ci /* SHARD BY (id) */
@mariadb CREATE TABLE label (code CHAR(5) PRIMARY KEY, k INT) CHARSET utf8mb4 COLLATE utf8mb4_general_nopad_ci /* SHARD BY (k) */
INSERT INTO region VALUES (1,'a','t'), (2,'b','u')
INSERT INTO town VALUES (1,'a'), (4,'a')
INSERT INTO label VALUES ('a',1), ('b',4)
SET sql_mode = 'STRICT_ALL_TABLES,PAD_CHAR_TO_FULL_LENGTH'
@undone town INSERT INTO town VALUES (6,'a')
@undone town INSERT INTO town VALUES (6,CONCAT('b','')), (2,'a')
@undone town INSERT INTO town VALUES (6,'z')
@undone town UPDATE town SET code = 'b' WHERE id = 4
@undone town UPDATE region SET code = 'c' WHERE id = 1
@undone town DELETE FROM region WHERE id = 1
@undone town REPLACE INTO region VALUES (4,'a','v')
@undone region INSERT INTO region VALUES (4,'a','v')
@undone region INSERT INTO region VALUES (4,'c','t')
@undone region UPDATE region SET id = 4 WHERE id = 1
@undone region UPDATE region SET id = 4, code = 'a' WHERE id = 2
@undone label INSERT INTO label VALUES ('a',4)
@undone label INSERT INTO label VALUES ('a',4) ON DUPLICATE KEY UPDATE k = 6
@undone label UPDATE label SET k = 4 WHERE code = 'a    '
@undone label UPDATE label SET code = 'c', k = 6 WHERE k = 1
@undone label UPDATE label SET code = 'b' WHERE k = 1
@undone label DELETE FROM label ORDER BY k LIMIT 1
SELECT k FROM label WHERE code = 'b    '
SET sql_mode = DEFAULT
@undone town UPDATE region SET code = 'c' WHERE id = 1
@undone region INSERT INTO region VALUES (4,'a','v')
@undone region INSERT INTO region VALUES (4,'c','t')
@undone label INSERT INTO label VALUES ('a',4) ON DUPLICATE KEY UPDATE k = 6

# A character set whose spaces have two bytes.
@mariadb CREATE TABLE wide (id INT PRIMARY KEY, code CHAR(5) COLLATE utf16_general_nopad_ci UNIQUE) /* SHARD BY (id) */
@mariadb INSERT INTO wide VALUES (1,'a')
@mariadb SET sql_mode = 'STRICT_ALL_TABLES,PAD_CHAR_TO_FULL_LENGTH'
@mariadb @undone wide INSERT INTO wide VALUES (4,'a')
@mariadb @undone wide INSERT INTO wide VALUES (4,'b')
