# An UPDATE that names one table twice. The keys 1, 2, 3 and 5 are on one shard, and 4 and 6 on the
# other.
CREATE TABLE staff (id INT PRIMARY KEY, boss INT, team INT, n INT, code INT UNIQUE) /* SHARD BY (team) */
CREATE VIEW everyone AS SELECT id, boss, team, n FROM staff
INSERT INTO staff VALUES (1,NULL,4,0,1), (2,1,4,0,2), (3,2,4,0,3), (4,3,1,0,4)
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET a.team = 1, b.n = 7
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET b.n = 7, a.team = 1
@undone staff UPDATE staff b JOIN staff a ON a.boss = b.id SET a.team = 1, b.n = 7
@undone staff UPDATE IGNORE staff a JOIN staff b ON a.boss = b.id SET a.team = 1, b.n = 7
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET a.team = 2, b.code = b.code + 10
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET a.team = 2, b.team = 6
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id JOIN staff c ON c.id = a.id SET a.team = 2, b.team = 6, c.n = 9
@undone staff UPDATE everyone a JOIN staff b ON a.boss = b.id SET a.team = 2, b.n = 7
# Every value is computed from the old rows, and the later alias in FROM wins.
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET a.team = 2, b.n = b.team
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET a.n = a.n + 1, b.n = b.n + 10
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET b.n = b.n + 10, a.n = a.n + 1
@undone staff UPDATE staff a JOIN staff b ON a.boss = b.id SET a.id = a.id + 10, b.n = 7

# A child follows its parent to another shard before its own assignment.
CREATE TABLE folder (k INT PRIMARY KEY) /* SHARD BY (k) */
CREATE TABLE sheet (id INT PRIMARY KEY, k INT, v INT, FOREIGN KEY (k) REFERENCES folder (k) ON UPDATE CASCADE) /* SHARD BY (k) */
INSERT INTO folder VALUES (1)
INSERT INTO sheet VALUES (1,1,0)
@undone sheet UPDATE folder f STRAIGHT_JOIN sheet s ON s.id = 1 SET f.k = 4, s.v = 9

CREATE TABLE heap (k INT, v INT) /* SHARD BY (k) */
INSERT INTO heap VALUES (1,4), (4,1)
@refused UPDATE heap a JOIN heap b ON a.v = b.k SET a.v = 0, b.k = 2

# A DELETE of a parent and its child, which a remote key would also delete.
CREATE TABLE album (id INT PRIMARY KEY) /* SHARD BY (id) */
CREATE TABLE song (id INT PRIMARY KEY, album INT, FOREIGN KEY (album) REFERENCES album (id) ON DELETE CASCADE) /* SHARD BY (id) */
INSERT INTO album VALUES (1), (2), (3)
INSERT INTO song VALUES (4,1), (2,2), (3,3), (6,3)
@undone song DELETE a, s FROM album a JOIN song s ON s.album = a.id WHERE a.id = 1
@undone song DELETE a, s FROM album a JOIN song s ON s.album = a.id
