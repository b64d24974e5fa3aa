package gateway

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// leastPrivilege runs writes across shards with the grants that a single server needs. It uses the
// tables of testdata/modify.sql.
func (b *fixture) leastPrivilege(t *testing.T) {
	root := connect(t, b.addr, "shop")
	user := func(name string, grants ...string) *client.Conn {
		b.newUser(t, name, grants...)
		return b.login(t, name, "")
	}
	lacks := func(c *client.Conn, sql, privilege string) {
		t.Helper()
		if _, err := c.Exec(t.Context(), sql); insertErrno(err) != 1142 ||
			!strings.Contains(err.Error(), privilege+" command denied") || !strings.Contains(err.Error(), "grant it") {
			t.Errorf("%s: got %v, want a request for %s", sql, err, privilege)
		}
	}
	expectAll(t, root, "CREATE TABLE ticket (id BIGINT AUTO_INCREMENT PRIMARY KEY, k INT, code INT UNIQUE, n INT)",
		"CREATE TABLE main.fee (code INT PRIMARY KEY, n INT)", "INSERT INTO main.fee VALUES (1, 10), (2, 20)",
		"CREATE VIEW tags AS SELECT * FROM by_tag")

	expectAll(t, user("truncater", "DROP ON shop.account", "DROP ON main.unit"),
		"TRUNCATE shop.account", "TRUNCATE main.unit", "1142 TRUNCATE shop.by_tag", "1142 DROP TABLE shop.unit_copy")
	expectAll(t, root, "SELECT COUNT(*) FROM by_tag => 0", "SELECT COUNT(*) FROM unit_copy => 0")

	inserter := user("inserter", "INSERT ON shop.ticket", "INSERT ON shop.account", "SELECT ON main.fee")
	expectAll(t, inserter, "USE shop", "INSERT INTO ticket (k, code) VALUES (1, 1), (4, 2)",
		"1062 INSERT INTO ticket (k, code) VALUES (4, 1)", "INSERT INTO ticket (k, code) VALUES (ABS(-6), 1 + 2)",
		"INSERT INTO ticket (k, code) SELECT code, n FROM main.fee",
		"INSERT INTO account (k, email, tag, n) VALUES (1, 'a', 1, 1), (4, 'b', 4, 2)",
		"1142 INSERT INTO ticket (k) SELECT tag FROM by_tag", "1142 REPLACE INTO ticket (k, code) VALUES (4, 1)",
		"1142 PREPARE s FROM 'SELECT * FROM by_tag WHERE tag = 1'", "1044 LOCK TABLES main.fee READ",
		"1142 SELECT * FROM main.fee FOR UPDATE", "1044 CREATE TEMPORARY TABLE main.x (a INT)")
	lacks(inserter, "INSERT IGNORE INTO ticket (k, code) VALUES (4, 1)", "SELECT")

	updater := user("updater", "SELECT, UPDATE ON shop.ticket", "SELECT ON main.fee")
	expectAll(t, updater, "USE shop", "UPDATE ticket t JOIN main.fee f USING (code) SET t.n = f.n",
		"UPDATE ticket SET n = n + (SELECT MAX(n) FROM main.fee) ORDER BY code LIMIT 1",
		"1062 UPDATE ticket SET code = 2 WHERE code = 1",
		"1142 UPDATE ticket t JOIN main.fee f USING (code) SET f.n = 0")
	const move = "UPDATE ticket SET k = 4 WHERE code = 1"
	for _, missing := range []string{"DELETE", "INSERT"} {
		lacks(updater, move, missing)
		expectAll(t, root, "SELECT k FROM ticket WHERE code = 1 => 1", "GRANT "+missing+" ON shop.ticket TO updater")
	}
	expectAll(t, updater, move, "SELECT n FROM ticket WHERE k = 4 AND code = 1 => 30")

	expectAll(t, user("source", "SELECT, INSERT, UPDATE, DELETE ON main.unit"), "USE main",
		"INSERT INTO unit VALUES (1, UUID()), (2, 'b')", "UPDATE unit SET s = 'c'", "DELETE FROM unit WHERE id = 2")
	expectAll(t, user("copy", "ALL ON shop.unit_copy", "SELECT ON main.unit"), "USE shop",
		"1142 TRUNCATE unit_copy", "1142 DELETE FROM unit_copy", "1142 INSERT INTO unit_copy VALUES (3, 'x')",
		"SELECT s FROM unit_copy => c")

	// The server account may write the lookup table, but a view must not open it to the user.
	expectAll(t, user("indirect", "INSERT ON shop.account", "SELECT, INSERT, DELETE ON shop.tags"), "USE shop",
		"1142 INSERT INTO tags VALUES (7, 'x'), (1, 'x')", "1142 DELETE FROM tags ORDER BY tag LIMIT 1",
		"1142 INSERT INTO account (k, tag) SELECT tag + 50, 1 FROM tags")

	loader := user("loader", "SELECT, INSERT ON shop.ticket", "SELECT ON main.fee")
	expectAll(t, loader, "USE shop", "INSERT IGNORE INTO ticket (k, code) VALUES (1, 1), (1, 77)",
		"SELECT COUNT(*) FROM ticket WHERE code IN (1, 77) => 2",
		"1142 LOAD DATA LOCAL INFILE 'x' REPLACE INTO TABLE ticket",
		"1142 LOAD DATA LOCAL INFILE 'x' INTO TABLE by_tag")
	expectAll(t, updater, "REPLACE INTO ticket (k, code) VALUES (4, 77)",
		"INSERT INTO ticket (k, code) SELECT 1, code FROM main.fee f ON DUPLICATE KEY UPDATE ticket.n = f.n + 1",
		"SELECT n FROM ticket WHERE code = 2 => 21")

	const create = "CREATE TABLE shop.ticket_copy SELECT code AS k FROM "
	creator := user("creator", "CREATE ON shop.ticket_copy", "SELECT ON main.fee")
	expectAll(t, creator, "1142 "+create+"main.fee")
	expectAll(t, root, "GRANT INSERT ON shop.ticket_copy TO creator")
	expectAll(t, creator, "1142 "+create+"shop.ticket", create+"main.fee")
	expectAll(t, root, "SELECT COUNT(*) FROM ticket_copy => 2")
	lacks(user("indexer", "INDEX ON shop.ticket"), "CREATE UNIQUE INDEX n ON shop.ticket (n)", "SELECT")

	// A probe relies on this to keep the shared account away from views.
	expectAll(t, connect(t, b.servers[0].Addr, "shop"), "1176 SELECT 1 FROM tags FORCE INDEX (`PRIMARY`)")
}
