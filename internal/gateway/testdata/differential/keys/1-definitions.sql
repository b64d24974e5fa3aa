# The keys to member, and that of doc to itself, are remote. The others are on the servers.
CREATE TABLE member (id INT AUTO_INCREMENT PRIMARY KEY, region INT, code VARCHAR(9), UNIQUE KEY place (region, code)) /*!999999 SHARD BY (id) */
CREATE TABLE kind (id INT PRIMARY KEY)
CREATE TABLE doc (id INT AUTO_INCREMENT PRIMARY KEY, member_id INT, reply INT, FOREIGN KEY (member_id) REFERENCES member (id) ON DELETE CASCADE, FOREIGN KEY (reply) REFERENCES doc (id)) /*!999999 SHARD BY (id) */
CREATE TABLE note (id INT PRIMARY KEY, kind_id INT, `order` INT, region INT, code VARCHAR(9), CONSTRAINT mm FOREIGN KEY (kind_id) REFERENCES kind (id), CONSTRAINT Zz FOREIGN KEY (`order`) REFERENCES member (id) ON DELETE RESTRICT ON UPDATE NO ACTION, CONSTRAINT `a b` FOREIGN KEY (region, code) REFERENCES member (region, code) ON DELETE SET NULL, CONSTRAINT positive CHECK (id > 0))
CREATE TABLE tag (doc_id INT, label VARCHAR(9), CONSTRAINT tagged FOREIGN KEY (doc_id) REFERENCES doc (id)) /*!999999 SHARD BY (doc_id) */
INSERT INTO member (region, code) VALUES (1, 'a'), (1, 'b'), (2, 'a'), (2, 'b')
INSERT INTO doc (member_id) VALUES (4), (1), (NULL), (2)
INSERT INTO kind VALUES (1)
INSERT INTO note VALUES (1, 1, 4, 1, 'A')
SHOW CREATE TABLE note
@exec SHOW CREATE TABLE note
SET sql_mode = 'ANSI_QUOTES'
SHOW CREATE TABLE note
SET sql_mode = 'ANSI'
SHOW CREATE TABLE note
SET sql_mode = DEFAULT, sql_quote_show_create = 0
# MariaDB quotes some short names without need.
@mysql SHOW CREATE TABLE note
SET sql_quote_show_create = 1
CREATE TEMPORARY TABLE note (id INT)
SHOW CREATE TABLE note
DROP TEMPORARY TABLE note
