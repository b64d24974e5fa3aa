# See foreignKeyScript. With hash, the keys 1, 2, 3 and 5 are on -80, and 4, 6, 7 and 8 on 80-.
# MySQL 9.7 leaves orphans if IGNORE hides a RESTRICT below a cascade, so only MariaDB gets that.

@section checks and RESTRICT
CREATE TABLE member (id int PRIMARY KEY, v int) /*!999999 SHARD BY (id) */
CREATE TABLE doc (id int PRIMARY KEY, member_id int, v int NOT NULL DEFAULT 0, CONSTRAINT author FOREIGN KEY (member_id) REFERENCES member (id)) /*!999999 SHARD BY (id) */
CREATE VIEW docs AS SELECT id AS number, member_id AS author FROM doc
CREATE VIEW members AS SELECT id FROM member
INSERT INTO member VALUES (1, 0), (2, 0), (4, 0), (6, 0), (7, 0)
INSERT INTO doc VALUES (1, 4, 0)
INSERT INTO doc VALUES (4, 1, 0), (2, 1, 0), (6, NULL, 0)
INSERT INTO doc (id) VALUES (3)
INSERT INTO doc VALUES (5, 9, 0)
INSERT INTO doc VALUES (5, 1, 0), (7, 9, 0), (8, 4, 0)
INSERT INTO doc VALUES (5, 4 + 5, 0)
INSERT INTO doc VALUES (5, '2', 0)
INSERT INTO doc VALUES (1, 9, 0)
INSERT INTO doc VALUES (7, 9, NULL)
INSERT INTO doc SELECT id + 20, id + 1, 0 FROM member
INSERT INTO doc SELECT id + 20, id, 0 FROM member WHERE id < 5
INSERT IGNORE INTO doc VALUES (7, 9, 0)
INSERT IGNORE INTO doc VALUES (7, 9, 0), (8, 4, 0), (1, 1, 0), (9, 10, 0)
INSERT IGNORE INTO doc VALUES (1, 9, 0)
INSERT INTO doc VALUES (1, 9, 0) ON DUPLICATE KEY UPDATE v = v + 1
INSERT INTO doc VALUES (7, 9, 0) ON DUPLICATE KEY UPDATE v = v + 1
INSERT INTO doc VALUES (1, 4, 0) ON DUPLICATE KEY UPDATE member_id = 9
INSERT INTO doc VALUES (1, 9, 0) ON DUPLICATE KEY UPDATE member_id = VALUES(member_id)
@plain INSERT INTO doc VALUES (1, 2, 0) ON DUPLICATE KEY UPDATE member_id = VALUES(member_id)
INSERT IGNORE INTO doc VALUES (1, 4, 0) ON DUPLICATE KEY UPDATE member_id = 9
REPLACE INTO doc VALUES (1, 9, 0)
REPLACE INTO doc VALUES (1, 4, 7)
INSERT INTO docs VALUES (10, 9)
INSERT INTO docs VALUES (10, 2)
UPDATE doc SET member_id = 9 WHERE id = 1
UPDATE doc SET member_id = 4, v = 8 WHERE id = 1
UPDATE doc SET member_id = 4, v = 8 WHERE id = 1
UPDATE doc SET member_id = 4, v = 9 WHERE id = 99
UPDATE doc SET member_id = 2, v = 9 WHERE id = 1
UPDATE doc SET member_id = NULL WHERE id = 1
UPDATE doc SET member_id = member_id + 1
UPDATE IGNORE doc SET member_id = member_id + 1
UPDATE docs SET author = 9 WHERE number = 4
UPDATE doc JOIN member ON member.id = doc.member_id SET doc.member_id = member.id + 50
UPDATE doc SET id = 7, member_id = 9 WHERE id = 2
UPDATE doc SET id = 7 WHERE id = 2
UPDATE member SET id = 30 WHERE id = 4
UPDATE member SET id = 4, v = 1 WHERE id = 4
UPDATE member SET id = 3 WHERE id = 7
UPDATE IGNORE member SET id = id + 100
INSERT INTO member VALUES (4, 0) ON DUPLICATE KEY UPDATE id = 31
INSERT INTO member VALUES (4, 0) ON DUPLICATE KEY UPDATE v = 5
REPLACE INTO member VALUES (4, 6)
DELETE FROM member WHERE id = 4
DELETE FROM members WHERE id = 4
DELETE FROM member
DELETE member FROM member JOIN doc ON doc.member_id = member.id
DELETE IGNORE FROM member

@section a failed statement leaves the transaction open
@tables member doc
BEGIN
@plain INSERT INTO member VALUES (8, 0)
SAVEPOINT before_child
@plain INSERT INTO doc VALUES (40, 8, 0)
@plain INSERT INTO doc VALUES (41, 8, 0), (42, 9, 0)
@plain DELETE FROM member WHERE id = 8
ROLLBACK TO before_child
@plain DELETE FROM member WHERE id = 8
@plain INSERT INTO doc VALUES (40, 8, 0)
COMMIT
@tables doc
LOCK TABLES doc WRITE
ALTER TABLE doc DISABLE KEYS
@plain INSERT INTO doc VALUES (43, 4, 0), (44, 2, 0)
@plain INSERT INTO doc VALUES (45, 9, 0)
UNLOCK TABLES

@section foreign_key_checks
@tables member doc
SET @old = @@foreign_key_checks, foreign_key_checks = 0
INSERT INTO doc VALUES (50, 9, 0)
DELETE FROM member WHERE id = 4
SET foreign_key_checks = @old
INSERT INTO doc VALUES (51, 9, 0)
@mariadb @plain SET STATEMENT foreign_key_checks = 0 FOR INSERT INTO doc VALUES (52, 9, 0)

@section cascades through remote and local keys
CREATE TABLE team (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE post (id int PRIMARY KEY, team_id int, changed timestamp NOT NULL DEFAULT '2020-01-01 00:00:00' ON UPDATE CURRENT_TIMESTAMP, FOREIGN KEY (team_id) REFERENCES team (id) ON DELETE CASCADE ON UPDATE CASCADE) /*!999999 SHARD BY (id) */
CREATE TABLE tag (post_id int, n int, PRIMARY KEY (post_id, n), FOREIGN KEY (post_id) REFERENCES post (id) ON DELETE CASCADE) /*!999999 SHARD BY (post_id) */
CREATE TABLE pin (post_id int PRIMARY KEY, FOREIGN KEY (post_id) REFERENCES post (id)) /*!999999 SHARD BY (post_id) */
CREATE TABLE vote (id int PRIMARY KEY, post_id int, changed timestamp NOT NULL DEFAULT '2020-01-01 00:00:00' ON UPDATE CURRENT_TIMESTAMP, FOREIGN KEY (post_id) REFERENCES post (id) ON DELETE SET NULL ON UPDATE SET NULL) /*!999999 SHARD BY (id) */
CREATE TABLE seen (post_id int, who int, FOREIGN KEY (post_id) REFERENCES post (id) ON DELETE CASCADE) /*!999999 SHARD BY (who) */
INSERT INTO team VALUES (1), (2), (4), (6)
INSERT INTO post (id, team_id) VALUES (1, 4), (4, 4), (2, 1), (6, 1), (3, 2), (7, 6), (8, 6)
INSERT INTO tag VALUES (1, 1), (4, 1), (4, 2), (6, 1)
INSERT INTO pin VALUES (3)
INSERT INTO vote (id, post_id) VALUES (1, 4), (4, 1), (2, 6), (6, 7), (7, 3), (8, 8)
INSERT INTO seen VALUES (1, 4), (1, 4), (4, 1), (6, 1), (3, 6)
UPDATE team SET id = 5 WHERE id = 4
UPDATE team SET id = id + 10 ORDER BY id
UPDATE post SET id = 9, changed = changed WHERE id = 7
DELETE FROM team WHERE id = 15
DELETE FROM team
@mariadb DELETE IGNORE FROM team WHERE id < 13
@mysql DELETE IGNORE FROM team WHERE id < 12
REPLACE INTO team VALUES (16)
DELETE FROM pin
DELETE team FROM team JOIN post ON post.team_id = team.id

@section a cascade that moves its children
CREATE TABLE owner (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE pet (id int PRIMARY KEY, owner_id int, name varchar(9), FOREIGN KEY (owner_id) REFERENCES owner (id) ON DELETE SET NULL ON UPDATE CASCADE) /*!999999 SHARD BY (owner_id) */
CREATE TABLE visit (id int PRIMARY KEY, pet_id int, GLOBAL INDEX (pet_id), FOREIGN KEY (pet_id) REFERENCES pet (id) ON DELETE CASCADE ON UPDATE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO owner VALUES (1), (4)
INSERT INTO pet VALUES (1, 1, 'a'), (2, 1, 'b'), (3, 4, 'c')
INSERT INTO visit VALUES (1, 3), (4, 1), (6, 1), (2, 2)
INSERT INTO visit VALUES (3, 9)
UPDATE owner SET id = 6 WHERE id = 1
SELECT id FROM pet WHERE owner_id = 6 ORDER BY id
DELETE FROM owner WHERE id = 4
SELECT name FROM pet WHERE id = 3
UPDATE pet SET id = 7 WHERE id = 1
SELECT id FROM visit WHERE pet_id = 7 ORDER BY id
DELETE FROM pet WHERE id = 7

@section columns of different types
CREATE TABLE tariff (id int PRIMARY KEY, name varchar(10) UNIQUE, code char(3) UNIQUE, raw varbinary(5) UNIQUE, size enum('s', 'm') UNIQUE) CHARSET utf8mb4 /*!999999 SHARD BY (id) */
CREATE TABLE booking (id int PRIMARY KEY, name varchar(3), code varchar(3), raw binary(2), size enum('s', 'm', 'l'), FOREIGN KEY (name) REFERENCES tariff (name) ON UPDATE CASCADE, FOREIGN KEY (code) REFERENCES tariff (code) ON UPDATE CASCADE, FOREIGN KEY (raw) REFERENCES tariff (raw) ON UPDATE CASCADE, FOREIGN KEY (size) REFERENCES tariff (size) ON UPDATE CASCADE) CHARSET utf8mb4 /*!999999 SHARD BY (id) */
INSERT INTO tariff VALUES (1, 'a', 'abc', 'ab', 's')
INSERT INTO booking VALUES (1, 'a', 'abc', 'ab', 's'), (4, 'a', 'abc', 'ab', 's')
UPDATE tariff SET name = 'äöü'
UPDATE tariff SET name = 'abc '
UPDATE tariff SET name = 'abc\n'
UPDATE tariff SET name = 'abcd'
UPDATE tariff SET code = 'xyz'
UPDATE tariff SET raw = 'c'
UPDATE tariff SET raw = 'cde'
UPDATE tariff SET raw = 'cd'
UPDATE tariff SET size = 'm'
@mysql CREATE TABLE counter (id int PRIMARY KEY, name varchar(10) NOT NULL, FOREIGN KEY (name) REFERENCES tariff (name) ON UPDATE CASCADE) CHARSET utf8mb4 /*!999999 SHARD BY (id) */
@mysql INSERT INTO counter VALUES (4, 'äöü')
UPDATE tariff SET name = NULL

@section children with stored generated columns
CREATE TABLE gallery (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE picture (id int PRIMARY KEY, gallery int, w int, area int AS (w * w) STORED, FOREIGN KEY (gallery) REFERENCES gallery (id) ON UPDATE CASCADE ON DELETE SET NULL) /*!999999 SHARD BY (id) */
CREATE TABLE poster (id int, gallery int, w int, area int AS (w * w) STORED, PRIMARY KEY (id, gallery), FOREIGN KEY (gallery) REFERENCES gallery (id) ON UPDATE CASCADE ON DELETE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO gallery VALUES (1)
INSERT INTO picture (id, gallery, w) VALUES (1, 1, 2), (2, 1, NULL), (4, 1, 3), (6, 1, 3)
INSERT INTO poster (id, gallery, w) VALUES (1, 1, 2), (4, 1, 3)
UPDATE gallery SET id = 4
UPDATE picture SET id = 7 WHERE id = 1
DELETE FROM gallery

@section strings and composite keys
CREATE TABLE place (id int PRIMARY KEY, country char(2), code varchar(10), UNIQUE (country, code)) COLLATE utf8mb4_general_ci /*!999999 SHARD BY (id) */
CREATE TABLE trip (id int PRIMARY KEY, country char(2), code varchar(4), FOREIGN KEY (country, code) REFERENCES place (country, code) ON UPDATE CASCADE) COLLATE utf8mb4_general_ci /*!999999 SHARD BY (id) */
CREATE TABLE term (name varchar(9) PRIMARY KEY) COLLATE utf8mb4_general_ci /*!999999 SHARD BY (name) */
CREATE TABLE mention (id int PRIMARY KEY, name varchar(9), FOREIGN KEY (name) REFERENCES term (name) ON DELETE CASCADE) COLLATE utf8mb4_general_ci /*!999999 SHARD BY (id) */
INSERT INTO place VALUES (1, 'de', 'köln'), (4, 'fr', 'nice'), (6, 'fr', NULL)
INSERT INTO trip VALUES (1, 'FR', 'Nice'), (2, 'fr', 'nice'), (4, 'de', 'KOLN'), (6, 'xx', NULL)
INSERT INTO trip VALUES (3, 'de', 'nice')
UPDATE place SET code = 'lyon' WHERE id = 4
@mariadb UPDATE place SET code = 'Lyon' WHERE id = 4
UPDATE place SET code = 'marseille' WHERE id = 4
UPDATE place SET id = 7 WHERE id = 1
DELETE FROM place WHERE id = 7
DELETE FROM place WHERE id = 6
UPDATE place SET code = NULL WHERE id = 7
INSERT INTO term VALUES ('café'), ('tea'), ('water'), ('milk')
INSERT INTO mention VALUES (1, 'CAFE'), (4, 'café'), (2, 'Tea'), (6, 'MILK')
UPDATE mention SET name = 'TEA' WHERE id = 2
UPDATE mention SET name = 'beer' WHERE id = 2
@mariadb UPDATE term SET name = 'TEA' WHERE name = 'TEA'
DELETE FROM term WHERE name = 'Cafe'

@section a parent whose key is not unique
@mysql SET restrict_fk_on_non_standard_key = OFF
CREATE TABLE batch (id int PRIMARY KEY, lot int, KEY (lot)) /*!999999 SHARD BY (id) */
CREATE TABLE sample (id int PRIMARY KEY, lot int UNIQUE, FOREIGN KEY (lot) REFERENCES batch (lot) ON UPDATE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO batch VALUES (1, 7), (4, 7), (6, 8)
INSERT INTO sample VALUES (1, 8), (4, 7)
INSERT INTO sample VALUES (2, 9)
DELETE FROM batch WHERE id = 1
UPDATE batch SET lot = 8 WHERE id = 1
UPDATE batch SET lot = 9 WHERE id = 1

@section rows that refer to each other
CREATE TABLE node (id int PRIMARY KEY, up int, FOREIGN KEY (up) REFERENCES node (id) ON DELETE CASCADE ON UPDATE CASCADE) /*!999999 SHARD BY (id) */
CREATE TABLE chain (id int PRIMARY KEY, up int, FOREIGN KEY (up) REFERENCES chain (id)) /*!999999 SHARD BY (id) */
CREATE TABLE twig (id int PRIMARY KEY, up int, FOREIGN KEY (up) REFERENCES twig (id) ON DELETE SET NULL) /*!999999 SHARD BY (up) */
INSERT INTO node VALUES (1, 1)
INSERT INTO node VALUES (2, 4), (4, 1)
INSERT INTO node VALUES (4, 1), (2, 4), (6, 2)
INSERT IGNORE INTO node VALUES (7, 8), (8, 6), (3, 7), (5, 8)
UPDATE node SET id = 9 WHERE id = 4
UPDATE node SET id = 7 WHERE id = 5
DELETE FROM node ORDER BY id
INSERT INTO node VALUES (1, NULL), (2, 1), (3, 2), (4, 3), (5, 4), (6, 5), (7, 6), (8, 7), (9, 8), (10, 9), (11, 10), (12, 11), (13, 12), (14, 13), (15, 14), (16, 15)
DELETE FROM node WHERE id = 1
DELETE FROM node WHERE id = 2
INSERT INTO chain VALUES (1, NULL), (4, 1), (5, 4), (6, 6)
DELETE FROM chain WHERE id = 6
DELETE FROM chain WHERE id < 6 ORDER BY id
DELETE FROM chain WHERE id < 6 ORDER BY id DESC
INSERT INTO twig VALUES (4, NULL), (6, 4), (7, 6), (8, 7)
DELETE FROM twig WHERE id < 8 ORDER BY id

@section a local key that restricts within a cascade
CREATE TABLE board (id int PRIMARY KEY)
CREATE TABLE card (id int PRIMARY KEY, board int, up int, FOREIGN KEY (board) REFERENCES board (id) ON DELETE CASCADE, FOREIGN KEY (up) REFERENCES card (id))
CREATE TABLE sticker (id int PRIMARY KEY, card int, FOREIGN KEY (card) REFERENCES card (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO board VALUES (1), (2), (3), (4)
INSERT INTO card VALUES (2, 1, NULL), (1, 2, 2), (3, 4, NULL), (4, 3, 3)
DELETE FROM board WHERE id <= 2
DELETE FROM board WHERE id >= 3

@section the same, one row at a time
@tables board card
INSERT INTO board VALUES (5), (6)
INSERT INTO card VALUES (5, 5, NULL), (6, 5, NULL), (8, 6, NULL), (7, 6, 8)
CREATE TABLE tack (id int PRIMARY KEY, owner int, card int, CONSTRAINT tack_a FOREIGN KEY (owner) REFERENCES card (id) ON DELETE CASCADE, CONSTRAINT tack_b FOREIGN KEY (card) REFERENCES card (id))
INSERT INTO tack VALUES (1, 6, 5), (2, 7, 8)
REPLACE INTO board VALUES (5)
DELETE board, card FROM board JOIN card ON card.id = 1 WHERE board.id = 5
@mariadb DELETE FROM board WHERE id = 5 RETURNING id
DELETE IGNORE FROM board

@section a long and a short path to each row
CREATE TABLE question (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE answer (id int PRIMARY KEY, question int, up int, FOREIGN KEY (question) REFERENCES question (id) ON DELETE CASCADE, FOREIGN KEY (up) REFERENCES answer (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO question VALUES (1)
INSERT INTO answer VALUES (1, 1, NULL), (2, 1, 1), (3, 1, 2), (4, 1, 3), (5, 1, 4), (6, 1, 5), (7, 1, 6), (8, 1, 7), (9, 1, 8), (10, 1, 9), (11, 1, 10), (12, 1, 11), (13, 1, 12), (14, 1, 13), (15, 1, 14)
DELETE IGNORE FROM question
REPLACE INTO question VALUES (1)
CREATE TRIGGER question_deleted BEFORE DELETE ON question FOR EACH ROW BEGIN END
DELETE FROM question WHERE id = 1
DELETE FROM answer WHERE id = 15
DELETE FROM question WHERE id = 1

@section local and remote levels add up
CREATE TABLE site (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE menu (id int PRIMARY KEY, site int, up int, FOREIGN KEY (site) REFERENCES site (id) ON DELETE CASCADE, FOREIGN KEY (up) REFERENCES menu (id) ON DELETE CASCADE)
CREATE TABLE icon (id int PRIMARY KEY, menu int, FOREIGN KEY (menu) REFERENCES menu (id) ON DELETE SET NULL)
INSERT INTO site VALUES (1)
INSERT INTO menu VALUES (1, 1, NULL), (2, 1, 1), (3, 1, 2), (4, 1, 3), (5, 1, 4), (6, 1, 5), (7, 1, 6), (8, 1, 7), (9, 1, 8), (10, 1, 9), (11, 1, 10), (12, 1, 11), (13, 1, 12), (14, 1, 13), (15, 1, 14)
INSERT INTO icon VALUES (1, 14)
DELETE FROM site WHERE id = 1
DELETE FROM menu WHERE id = 15
DELETE FROM site WHERE id = 1
UPDATE icon SET menu = 13
DELETE FROM site WHERE id = 1

@section a remote key before a local one
CREATE TABLE firm (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE office (id int PRIMARY KEY, firm int, CONSTRAINT office_a FOREIGN KEY (firm) REFERENCES firm (id), CONSTRAINT office_b FOREIGN KEY (id) REFERENCES firm (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
CREATE TABLE lease (id int PRIMARY KEY, firm int, CONSTRAINT lease_a FOREIGN KEY (firm) REFERENCES firm (id) ON DELETE CASCADE, CONSTRAINT lease_b FOREIGN KEY (id) REFERENCES firm (id)) /*!999999 SHARD BY (id) */
CREATE TABLE debt (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES firm (id)) /*!999999 SHARD BY (id) */
INSERT INTO firm VALUES (1), (2), (3), (4)
INSERT INTO office VALUES (1, 1)
INSERT INTO lease VALUES (2, 2), (3, 3), (4, 4)
INSERT INTO debt VALUES (3)
DELETE FROM firm WHERE id = 1
DELETE FROM firm WHERE id = 2
DELETE IGNORE FROM firm

@section an ancestor restricts through a local key
CREATE TABLE album (id int PRIMARY KEY, cover int)
CREATE TABLE photo (id int PRIMARY KEY, album int, FOREIGN KEY (album) REFERENCES album (id) ON DELETE CASCADE)
CREATE TABLE face (id int PRIMARY KEY, photo int, FOREIGN KEY (photo) REFERENCES photo (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
ALTER TABLE album ADD FOREIGN KEY (cover) REFERENCES photo (id)
INSERT INTO album VALUES (1, NULL)
INSERT INTO photo VALUES (1, 1)
UPDATE album SET cover = 1
DELETE FROM album

@section siblings in the order of their index
CREATE TABLE recipe (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE stage (id varchar(9) PRIMARY KEY, recipe int, place decimal(4,1), up varchar(9), KEY (recipe, place DESC), FOREIGN KEY (recipe) REFERENCES recipe (id) ON DELETE CASCADE, FOREIGN KEY (up) REFERENCES stage (id)) /*!999999 SHARD BY (id) */
INSERT INTO recipe VALUES (1), (2), (3), (4)
INSERT INTO stage VALUES ('a', 1, 0, NULL), ('B', 1, 0, 'a'), ('D', 2, 0, NULL), ('c', 2, 0, 'D'), ('f', 3, 10, NULL), ('e', 3, 9, 'f'), ('g', 4, 9, NULL), ('h', 4, 10, 'g')
DELETE FROM recipe WHERE id = 1
DELETE FROM recipe WHERE id = 2
DELETE FROM recipe WHERE id = 3
DELETE FROM recipe WHERE id = 4

@section identical rows that restrict
CREATE TABLE peer (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE pairing (a int, b int, FOREIGN KEY (a) REFERENCES peer (id) ON DELETE CASCADE, FOREIGN KEY (b) REFERENCES peer (id))
INSERT INTO peer VALUES (1), (4)
INSERT INTO pairing VALUES (1, 4), (1, 4), (1, 1), (1, 1)
DELETE FROM peer ORDER BY id DESC
DELETE FROM peer ORDER BY id

@section rows that a cascade has deleted do not count
CREATE TABLE bough (id int PRIMARY KEY, up int, code int UNIQUE, FOREIGN KEY (up) REFERENCES bough (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO bough VALUES (1, NULL, 1), (2, 1, 2), (3, 2, 3), (4, NULL, 4), (5, 4, 5), (6, NULL, 6), (7, NULL, 7), (8, 7, 8)
REPLACE INTO bough VALUES (7, NULL, 8)
DELETE FROM bough WHERE id > 0 ORDER BY id LIMIT 3

@section rings of 14 and 15 rows
CREATE TABLE ring (id int PRIMARY KEY, up int, FOREIGN KEY (up) REFERENCES ring (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
INSERT INTO ring VALUES (1, NULL), (2, 1), (3, 2), (4, 3), (5, 4), (6, 5), (7, 6), (8, 7), (9, 8), (10, 9), (11, 10), (12, 11), (13, 12), (14, 13)
UPDATE ring SET up = 14 WHERE id = 1
DELETE FROM ring WHERE id = 1
INSERT INTO ring VALUES (21, NULL), (22, 21), (23, 22), (24, 23), (25, 24), (26, 25), (27, 26), (28, 27), (29, 28), (30, 29), (31, 30), (32, 31), (33, 32), (34, 33), (35, 34)
UPDATE ring SET up = 35 WHERE id = 21
DELETE FROM ring WHERE id = 21

@section a cycle of two tables
CREATE TABLE dept (id int PRIMARY KEY, head int) /*!999999 SHARD BY (id) */
CREATE TABLE staff (id int PRIMARY KEY, dept_id int, FOREIGN KEY (dept_id) REFERENCES dept (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
ALTER TABLE dept ADD FOREIGN KEY (head) REFERENCES staff (id)
INSERT INTO dept VALUES (1, NULL), (4, NULL)
INSERT INTO staff VALUES (4, 1), (6, 1), (1, 4)
UPDATE dept SET head = 4 WHERE id = 1
DELETE FROM dept WHERE id = 1
DELETE FROM dept WHERE id = 4

@section other placements
CREATE TABLE account (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE setting (id int AUTO_INCREMENT PRIMARY KEY, account_id int, FOREIGN KEY (account_id) REFERENCES account (id) ON DELETE CASCADE)
CREATE TABLE usage_log (id int AUTO_INCREMENT PRIMARY KEY, setting_id int, FOREIGN KEY (setting_id) REFERENCES setting (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */
CREATE TABLE banner (id int PRIMARY KEY, account_id int, FOREIGN KEY (account_id) REFERENCES account (id) ON DELETE SET NULL) /*!999999 SHARD BY REFERENCE */
CREATE TABLE tenant.note (id int PRIMARY KEY, account_id int, FOREIGN KEY (account_id) REFERENCES fk.account (id) ON DELETE CASCADE)
CREATE TABLE tenant.click (id int PRIMARY KEY, banner_id int, FOREIGN KEY (banner_id) REFERENCES fk.banner (id))
CREATE VIEW tenant.notes AS SELECT * FROM tenant.note
INSERT INTO account VALUES (1), (4), (6)
@plain INSERT INTO setting (account_id) VALUES (1), (4), (4), (6)
@plain INSERT INTO usage_log (setting_id) VALUES (1), (2), (3), (4)
@plain INSERT IGNORE INTO usage_log (setting_id) VALUES (1), (9), (2)
INSERT INTO setting VALUES (20, 9)
INSERT INTO banner VALUES (1, 4), (2, 1)
INSERT INTO banner VALUES (3, 9)
INSERT INTO tenant.note VALUES (1, 1), (2, 4)
INSERT INTO tenant.note VALUES (3, 9)
INSERT INTO tenant.notes VALUES (3, 9)
UPDATE tenant.notes SET account_id = 9
INSERT INTO tenant.click VALUES (1, 2)
INSERT INTO tenant.click VALUES (2, 9)
DELETE FROM banner WHERE id = 2
DELETE FROM account WHERE id = 4
SELECT a.id, b.id FROM account AS a JOIN banner AS b ON b.account_id IS NULL ORDER BY 1, 2
DELETE FROM setting WHERE account_id = 6

@section a parent that does not exist
SET foreign_key_checks = 0
CREATE TABLE early (id int PRIMARY KEY, late_id int, FOREIGN KEY (late_id) REFERENCES late (id)) /*!999999 SHARD BY (id) */
SET foreign_key_checks = 1
INSERT INTO early VALUES (1, NULL)
INSERT INTO early VALUES (2, 1)
