@vschema shop {"sharded": true}
CREATE TABLE source (id int PRIMARY KEY) /*!999999 SHARD BY (id) */
CREATE TABLE ignoring (id int AUTO_INCREMENT PRIMARY KEY, u int UNIQUE)
CREATE TABLE main.upserted (id int AUTO_INCREMENT PRIMARY KEY, u int UNIQUE, n int)
CREATE TABLE watched (id int AUTO_INCREMENT PRIMARY KEY, n int) /*!999999 SHARD BY (id) */
CREATE TRIGGER watcher BEFORE UPDATE ON watched FOR EACH ROW SET NEW.n = 1
CREATE TABLE parent (id int PRIMARY KEY) /*!999999 SHARD BY REFERENCE */
CREATE TABLE child (id int PRIMARY KEY, k int NOT NULL, early int, u int, late int, remote int, UNIQUE (early, k), UNIQUE (u), FOREIGN KEY (early) REFERENCES parent (id), FOREIGN KEY (late) REFERENCES parent (id), FOREIGN KEY (remote) REFERENCES source (id)) /*!999999 SHARD BY (k) */
INSERT INTO source VALUES (1), (2), (3), (4), (5)

# In an unsharded table too, a duplicate passes its generated value to the next row.
INSERT IGNORE INTO ignoring (u) SELECT id DIV 2 FROM source ORDER BY id
BEGIN
DELETE FROM source WHERE id = 5
INSERT INTO main.upserted (u) SELECT id DIV 2 FROM source ORDER BY id ON DUPLICATE KEY UPDATE n = 1
COMMIT

# With any trigger, a query reports only a generated ID.
INSERT INTO watched (n) SELECT id FROM source ORDER BY id
INSERT INTO watched SELECT id + 10, 0 FROM source ORDER BY id
INSERT IGNORE INTO watched SELECT id + 12, 0 FROM source ORDER BY id
REPLACE INTO watched SELECT 4, 0 FROM source ORDER BY id LIMIT 1
INSERT INTO watched SELECT id + 20, @n := id FROM source ORDER BY id
INSERT INTO watched SELECT id, 0 FROM source ORDER BY id ON DUPLICATE KEY UPDATE n = LAST_INSERT_ID(8)
INSERT INTO watched VALUES (41, 0), (44, 0)
# Without one, an upsert also reports the argument of LAST_INSERT_ID(x).
INSERT INTO main.upserted (u) SELECT id FROM source WHERE id < 3 ORDER BY id ON DUPLICATE KEY UPDATE n = LAST_INSERT_ID(8)
INSERT INTO main.upserted (u) SELECT id FROM source WHERE id < 3 ORDER BY id ON DUPLICATE KEY UPDATE n = (@n := 9)

# A row lacks a local parent, and has a duplicate on another shard. The order of the indexes decides.
INSERT INTO parent VALUES (1)
INSERT INTO child (id, k, u) VALUES (1, 1, 1)
INSERT INTO child (id, k, early) VALUES (1, 4, 9)
INSERT INTO child (id, k, late, remote) VALUES (1, 4, 9, 9)
INSERT INTO child (id, k, u, early, late) VALUES (2, 4, 1, 1, 9)
INSERT INTO child (id, k, u, early, late) VALUES (2, 4, 1, 9, 1)
INSERT INTO child (id, k, late) VALUES (2, 1, 1), (2, 4, 9)
INSERT INTO child (id, k, late) VALUES (2, 4, 9)
